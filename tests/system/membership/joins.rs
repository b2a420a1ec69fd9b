//! Tests of a `join` or a `replace` that cannot work, and of a `join` through a proxy.

use std::fs;
use std::net::TcpListener;
use std::time::Duration;

use indelible::cluster::Cluster;
use indelible::internals::tools::local::Ports;
use indelible::paxos::NodeId;
use libtest_mimic::{Failed, Trial};

use crate::support::exit::{CONFIG, DISK, EXISTS, MISSING, UNAVAILABLE, USAGE};
use crate::support::history::{ChatWriter, PACE};
use crate::support::throttle::Throttle;
use crate::support::{Child, Output, Run, TestCluster, entries, isolation, options, test, until};

pub(super) fn tests() -> Vec<Trial> {
    vec![
        test("membership::joins::bad_flags_change_nothing", bad_flags),
        test("membership::joins::an_unreachable_address_changes_nothing", unreachable),
        test("membership::joins::a_proxy_works_and_its_loss_is_reported", proxy),
        test("membership::joins::certificates_are_checked_before_joining", certificates),
    ]
}

/// The node that joins a cluster of one.
const NEW: NodeId = NodeId(1);

const VOTES: &str = "this node is now a voting member (promoted at slot ";

const UNCHANGED: &str = "the membership has never changed";

/// Checks that a command ends with this status and this error.
async fn expect(
    cluster: &TestCluster,
    line: &str,
    status: i32,
    text: &str,
) -> Result<Output, Failed> {
    // Each line is `join ID ..` or `replace ID ..`.
    let node = NodeId(line.split(' ').nth(1).ok_or("an id")?.parse()?);
    cluster.as_node(node, &mut cluster.command(line)).run_async().await?.fails(status, text)
}

/// Starts the node [`NEW`] with `join` and these flags.
fn join(cluster: &TestCluster, flags: &str) -> Result<Child, Failed> {
    cluster.spawn(NEW, &mut cluster.on_store(NEW, &format!("join 1 --ballast=0 {flags}")))
}

/// Fails if one of the checks is missing or comes after the change, or if it leaves a store.
async fn bad_flags() -> Result<(), Failed> {
    let cluster = TestCluster::running(3, &PACE).await?;
    let (ports, folder) = (Ports::reserve(2)?, cluster.folder());
    let (port, busy) = (ports.port(0), ports.port(1));
    let _in_use = TcpListener::bind(("127.0.0.1", busy))?;
    fs::write(folder.join("plain"), "no log\n")?;
    fs::create_dir_all(folder.join("used/archive"))?;
    std::os::unix::fs::symlink("gone", folder.join("dangling"))?;
    let before = entries(folder)?.len();

    let own = format!("--address=127.0.0.1:{port}");
    for (store, status, text) in [
        ("plain", DISK, "plain: cannot create a store here: not a directory"),
        ("plain/below", DISK, "Not a directory"),
        ("dangling", DISK, "dangling is a symbolic link to gone, which is missing"),
        ("/proc/self/new", DISK, "cannot create a store here"),
        ("used", EXISTS, "choose a different directory"),
        ("new --ballast=1000000000000000000", DISK, "pass a smaller --ballast"),
    ] {
        expect(&cluster, &format!("join 3 {own} --store={store}"), status, text).await?;
    }
    for (flags, status, text) in [
        (format!("--address=0.0.0.0:{port}"), USAGE, "--listen"),
        (format!("--address=[::]:{port} --listen=127.0.0.1:{port}"), USAGE, "wildcard"),
        ("--address=127.0.0.1:0".to_owned(), USAGE, "HOST:PORT"),
        (format!("{own} --listen=127.0.0.1:{busy}"), UNAVAILABLE, "is in use"),
        (format!("{own} --listen=192.0.2.1:{port}"), UNAVAILABLE, "cannot listen on"),
        (format!("{own} --http=127.0.0.1:{port}"), UNAVAILABLE, "--http: address"),
        (format!("{own} --log-file=none/a.log"), MISSING, "none/a.log"),
        (format!("{own} --log-file=plain"), CONFIG, "is not a node's log file"),
        (format!("{own} --trace=plain"), CONFIG, "not a node trace"),
        (format!("{own} --revive=7=node-0"), USAGE, "--revive"),
    ] {
        for command in ["join 3", "replace 2"] {
            expect(&cluster, &format!("{command} --store=new {flags}"), status, text).await?;
        }
    }
    let member = cluster.address(NodeId(1));
    let line = format!("join 3 --store=new --address={member} --listen=127.0.0.1:{port}");
    expect(&cluster, &line, USAGE, "is already used by node 1").await?;
    assert_eq!(entries(folder)?.len(), before, "{:?}", entries(folder)?);
    cluster.command("members").run()?.prints(0, UNCHANGED).map(drop)
}

/// Fails if a node becomes a learner although no member has reached it, or if the check leaves the
/// members with a wrong address for the next attempt.
async fn unreachable() -> Result<(), Failed> {
    let cluster = TestCluster::running(1, &PACE).await?;
    let ports = Ports::reserve(6)?;
    let at = |index| isolation::address(ports.port(index));
    let _silent = TcpListener::bind(at(4))?;
    // The member's address in another spelling: its host as one number.
    let host = isolation::host(NodeId(0));
    let member = cluster.address(NodeId(0)).replace(&host.to_string(), &host.to_bits().to_string());
    let refused = async |listen: usize, address: String, cause: &str| {
        let line = format!("join 1 --store=new --listen={} --address={address}", at(listen));
        let what =
            format!("the membership was not changed: node 0 cannot reach this node at {address}");
        let why = expect(&cluster, &line, UNAVAILABLE, &what).await?.fails(UNAVAILABLE, cause)?.err;
        assert!(!why.contains("replace"), "the advice for a member that is down: {why}");
        Ok::<_, Failed>(())
    };
    // Both commands wait for the same timeout, so they run concurrently.
    tokio::try_join!(
        refused(0, at(3), "is unavailable"),
        refused(1, at(4), "is unavailable"),
        refused(2, member, "That address is already used by node 0"),
    )?;
    assert!(!cluster.path("new").exists());
    cluster.command("members").run()?.prints(0, UNCHANGED)?;
    // The folder of the log file does not exist before the store.
    let _node = join(&cluster, &format!("--address={} --log-file=node-1/lines", at(5)))?;
    cluster.wait_for_log(NEW, VOTES).await
}

/// Fails if a slow proxy in front of the node counts as unreachable, if a learner that the leader
/// cannot reach claims to fetch, or if it gives up.
async fn proxy() -> Result<(), Failed> {
    let cluster = TestCluster::running(1, &PACE).await?;
    let ports = Ports::reserve(2)?;
    let (listen, public) = (ports.port(0), ports.port(1));
    // The learner cannot fetch these messages before the slow proxy is gone.
    ChatWriter::new(&cluster).say_long(30).await?;
    let slow = Throttle::start(public, listen, 10_000, Duration::from_millis(300))?;
    let _node =
        join(&cluster, &format!("--listen=127.0.0.1:{listen} --address={}", slow.address()))?;
    cluster.wait_for_log(NEW, "as a learner").await?;
    drop(slow);
    cluster
        .wait_for_log(NEW, &format!("no leader has contacted this node at 127.0.0.1:{public}"))
        .await?;
    let _fast = Throttle::start(public, listen, 100_000_000, Duration::ZERO)?;
    cluster.wait_for_log(NEW, VOTES).await
}

/// Fails if a node gets a place with a certificate that the members refuse, or if the check of the
/// address does not use TLS.
async fn certificates() -> Result<(), Failed> {
    let mut cluster = TestCluster::plaintext(options(1), Cluster::with_all_services)?;
    cluster.expect_warnings(&["this node requires TLS", "the handshake failed"]);
    // The member trusts only the first of these authorities.
    for out in ["certs", "foreign"] {
        cluster.command(&format!("certs make --out={out}")).run()?.success()?;
        let mut further = cluster.offline(&format!("certs node 1 --out={out}"));
        further.env("INDELIBLE_CLUSTER_FILE", cluster.cluster_file()).run()?.success()?;
    }
    let certs = format!("--certs={}", cluster.path("certs/node-0").display());
    cluster.set_flags(&[&certs]);
    cluster.start_all()?;
    let ports = Ports::reserve(1)?;
    let address = format!("--address=127.0.0.1:{}", ports.port(0));
    let members = || cluster.command("members").arg(&certs).run();
    until("the member answers", async || Ok(members()?.status == 0)).await?;
    for (flags, text) in [
        ("--tls=off", "requires TLS"),
        ("--certs=certs/node-0", "create one with `indelible certs node 1"),
        ("--certs=foreign/node-1", "certificate"),
    ] {
        expect(
            &cluster,
            &format!("join 1 --ballast=0 {address} --store=new {flags}"),
            CONFIG,
            text,
        )
        .await?;
    }
    members()?.prints(0, UNCHANGED)?;
    let _node = join(&cluster, &format!("{address} --certs=certs/node-1"))?;
    cluster.wait_for_log(NEW, VOTES).await
}
