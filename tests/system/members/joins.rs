//! Tests of a `join` or a `replace` that cannot work, and of a `join` through a proxy.

use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use indelible::cluster::Cluster;
use indelible::local::Rig;
use indelible::local::ports::Ports;
use indelible::local::process::{Output, Process};
use indelible::paxos::NodeId;
use libtest_mimic::{Failed, Trial};
use tokio::process::Command;
use tokio::time::{sleep, timeout};

use crate::history::{self, PATIENCE, PROGRAM};
use crate::run;
use crate::transfers::throttle::Throttle;

pub(super) fn trials() -> Vec<Trial> {
    vec![
        history::trial("members::joins::bad_flags_change_nothing", bad_flags),
        history::trial("members::joins::an_unreachable_address_changes_nothing", unreachable),
        history::trial("members::joins::a_proxy_works_and_its_loss_is_reported", proxy),
        history::trial("members::joins::certificates_are_tried_first", certificates),
    ]
}

const USAGE: i32 = 64;

const MISSING: i32 = 66;

const UNAVAILABLE: i32 = 69;

const EXISTS: i32 = 73;

const DISK: i32 = 74;

const CONFIG: i32 = 78;

/// Runs a command line in the folder of the cluster. Returns its exit status and all its output.
async fn indelible(rig: &Rig, line: &str) -> Result<(i32, String), Failed> {
    let mut command = Command::new(PROGRAM);
    command.args(line.split(' ')).current_dir(rig.folder());
    command.env("INDELIBLE_CLUSTER_FILE", rig.cluster_file());
    let output = command.stdin(Stdio::null()).kill_on_drop(true).output();
    let output = timeout(PATIENCE, output).await.map_err(|_| format!("`{line}` runs on"))??;
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    Ok((output.status.code().ok_or("killed")?, text))
}

/// Checks that a command line ends with this status and this text.
async fn expect(rig: &Rig, line: &str, status: i32, text: &str) -> Result<(), Failed> {
    let told = indelible(rig, line).await?;
    assert!(told.0 == status && told.1.contains(text), "`{line}`: {told:?}");
    Ok(())
}

/// Starts a command that runs a member on the store `new`, with its log in `new.log`.
fn spawn(rig: &Rig, line: &str) -> Result<Process, Failed> {
    let (file, store) = (rig.cluster_file(), rig.folder().join("new"));
    let paths = [format!("-f={}", file.display()), format!("--store={}", store.display())];
    let words = line.split(' ').chain(paths.iter().map(String::as_str));
    Ok(Process::spawn(PROGRAM.as_ref(), words, Output::Nowhere, &store.with_extension("log"))?)
}

/// Waits until the log of [`spawn`] has this text.
async fn logs(rig: &Rig, text: &str) -> Result<(), Failed> {
    let start = Instant::now();
    loop {
        let log = fs::read_to_string(rig.folder().join("new.log"))?;
        if log.contains(text) {
            return Ok(());
        }
        assert!(start.elapsed() < PATIENCE, "no \"{text}\" in:\n{log}");
        sleep(Duration::from_millis(10)).await;
    }
}

/// Fails if one of the checks is missing or comes after the change, or if it leaves a store.
async fn bad_flags() -> Result<(), Failed> {
    let data = run::data()?;
    let rig = history::rig(3, data.path()).await?;
    let (ports, folder) = (Ports::reserve(2)?, rig.folder());
    let (port, busy) = (ports.port(0), ports.port(1));
    let _in_use = TcpListener::bind(("127.0.0.1", busy))?;
    fs::write(folder.join("plain"), "no log\n")?;
    fs::create_dir_all(folder.join("used/archive"))?;
    std::os::unix::fs::symlink("gone", folder.join("dangling"))?;
    let before = run::entries(folder)?.len();

    let own = format!("--address=127.0.0.1:{port}");
    for (store, status, text) in [
        ("plain", DISK, "plain: no store can be created here: it is a file"),
        ("plain/below", DISK, "Not a directory"),
        ("dangling", DISK, "dangling: no store can be created here"),
        ("/proc/self/new", DISK, "no store can be created here"),
        ("used", EXISTS, "choose another folder"),
        ("new --ballast=1000000000000000000", DISK, "give a smaller --ballast"),
    ] {
        expect(&rig, &format!("join 3 {own} --store={store}"), status, text).await?;
    }
    for (flags, status, text) in [
        (format!("--address=0.0.0.0:{port}"), USAGE, "--listen"),
        (format!("--address=[::]:{port} --listen=127.0.0.1:{port}"), USAGE, "wildcard"),
        ("--address=127.0.0.1:0".to_owned(), USAGE, "HOST:PORT"),
        (format!("{own} --listen=127.0.0.1:{busy}"), UNAVAILABLE, "is in use"),
        (format!("{own} --listen=192.0.2.1:{port}"), UNAVAILABLE, "cannot listen on"),
        (format!("{own} --http=127.0.0.1:{port}"), UNAVAILABLE, "--http: address"),
        (format!("{own} --log-file=none/a.log"), MISSING, "none/a.log"),
        (format!("{own} --log-file=plain"), CONFIG, "not the log of a node"),
        (format!("{own} --trace=plain"), CONFIG, "no trace of a node"),
        (format!("{own} --revive=0=node-0"), USAGE, "--revive"),
    ] {
        for command in ["join 3", "replace 2"] {
            expect(&rig, &format!("{command} --store=new {flags}"), status, text).await?;
        }
    }
    let member = &rig.cluster().nodes[1].address;
    let line = format!("join 3 --store=new --address={member} --listen=127.0.0.1:{port}");
    expect(&rig, &line, USAGE, "is the address of node 1").await?;
    assert_eq!(run::entries(folder)?.len(), before, "{:?}", run::entries(folder)?);
    expect(&rig, "members", 0, "the members have never changed").await
}

/// Fails if a node becomes a learner although no member has reached it, or if the check leaves the
/// members with a wrong address for the next attempt.
async fn unreachable() -> Result<(), Failed> {
    let data = run::data()?;
    let rig = history::rig(1, data.path()).await?;
    let ports = Ports::reserve(6)?;
    let at = |index| format!("127.0.0.1:{}", ports.port(index));
    let _silent = TcpListener::bind(at(4))?;
    let member = rig.cluster().nodes[0].address.replace("127.0.0.1", "localhost");
    let refused = async |listen: usize, address: String, cause: &str| {
        let line = format!("join 1 --store=new --listen={} --address={address}", at(listen));
        let (status, why) = indelible(&rig, &line).await?;
        let what = format!("nothing has changed: node 0 cannot reach this node at {address}");
        assert!(status == UNAVAILABLE && why.contains(&what) && why.contains(cause), "{why}");
        assert!(!why.contains("replace"), "the advice for a member that is down: {why}");
        Ok::<_, Failed>(())
    };
    // Each waits for the same timeout.
    tokio::try_join!(
        refused(0, at(3), "does not answer"),
        refused(1, at(4), "does not answer"),
        refused(2, member, "node 0 answers there"),
    )?;
    assert!(!rig.folder().join("new").exists());
    expect(&rig, "members", 0, "the members have never changed").await?;
    // The folder of the log file does not exist before the store.
    let log_file = rig.folder().join("new/lines");
    let line = format!("join 1 --ballast=0 --address={} --log-file={}", at(5), log_file.display());
    let _node = spawn(&rig, &line)?;
    logs(&rig, "this node votes from slot ").await
}

/// Fails if a slow proxy in front of the node counts as unreachable, if a learner that the leader
/// cannot reach claims to fetch, or if it gives up.
async fn proxy() -> Result<(), Failed> {
    let data = run::data()?;
    let rig = history::rig(1, data.path()).await?;
    let ports = Ports::reserve(2)?;
    let (listen, public) = (ports.port(0), ports.port(1));
    // The learner cannot fetch these messages before the slow proxy is gone.
    history::Teller::new(&rig).say_long(30).await?;
    let slow = Throttle::start(public, listen, 10_000, Duration::from_millis(300))?;
    let line =
        format!("join 1 --ballast=0 --listen=127.0.0.1:{listen} --address={}", slow.address());
    let _node = spawn(&rig, &line)?;
    logs(&rig, "this node is a learner").await?;
    drop(slow);
    logs(&rig, &format!("no leader has reached this node at 127.0.0.1:{public}")).await?;
    let _fast = Throttle::start(public, listen, 100_000_000, Duration::ZERO)?;
    logs(&rig, "this node votes from slot ").await
}

/// Fails if a node gets a place with a certificate that the members refuse, or if the check of the
/// address does not use TLS.
async fn certificates() -> Result<(), Failed> {
    let data = run::data()?;
    let mut rig = certified(data.path()).await?;
    rig.start_all()?;
    let ports = Ports::reserve(1)?;
    let join = format!("join 1 --ballast=0 --address=127.0.0.1:{}", ports.port(0));
    let (members, start) = ("members --certs=certs/node-0", Instant::now());
    while indelible(&rig, members).await?.0 != 0 {
        assert!(start.elapsed() < PATIENCE, "{}", rig.log(NodeId(0)));
    }
    for (flags, text) in [
        ("--tls=off", "requires TLS"),
        ("--certs=certs/node-0", "give the folder of node 1"),
        ("--certs=foreign/node-1", "certificate"),
    ] {
        expect(&rig, &format!("{join} --store=new {flags}"), CONFIG, text).await?;
    }
    expect(&rig, members, 0, "the members have never changed").await?;
    let certs = rig.folder().join("certs/node-1");
    let _node = spawn(&rig, &format!("{join} --certs={}", certs.display()))?;
    logs(&rig, "this node votes from slot ").await
}

/// Creates a cluster of one member that requires TLS, and two authorities with certificates for
/// nodes 0 and 1: `certs`, which the member trusts, and `foreign`.
async fn certified(data: &Path) -> Result<Rig, Failed> {
    let options = indelible::local::Options {
        nodes: 1,
        data: data.to_owned(),
        keep: false,
        program: PROGRAM.into(),
        allow_faults: false,
        log: "info".to_owned(),
    };
    // Names in certificates have lower case.
    let named = |cluster: Cluster| Cluster { name: cluster.name.to_lowercase(), ..cluster };
    let mut rig = Rig::format_as(options, named)?;
    for out in ["certs", "foreign"] {
        expect(&rig, &format!("certs make --out={out}"), 0, "").await?;
        expect(&rig, &format!("certs node 1 --out={out}"), 0, "").await?;
    }
    rig.set_flags(&[&format!("--certs={}", rig.folder().join("certs/node-0").display())]);
    Ok(rig)
}
