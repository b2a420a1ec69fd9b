//! Tests of `node --init --replace-lost`. Each member has one command for all its starts.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use indelible::internals::tools::local::Ports;
use indelible::paxos::NodeId;
use indelible::storage::wal::Store;
use libtest_mimic::{Failed, Trial};

use crate::support::exit::{CONFIG, DISK, USAGE};
use crate::support::final_checks::kill_and_audit;
use crate::support::http::{get, wait_for};
use crate::support::{Run, TIMEOUT, TestCluster, isolation, test, until};

pub(crate) fn tests() -> Vec<Trial> {
    vec![
        test("membership::replace_lost::an_emptied_member_returns_within_one_start", returns),
        test("membership::replace_lost::replacement_survives_kills", kills),
        test("membership::replace_lost::a_lost_majority_waits", lost_majority),
        test("membership::replace_lost::replacement_works_after_membership_changes", reconfigured),
        test(
            "membership::replace_lost::running_and_formatted_stores_are_not_replaced",
            other_stores,
        ),
        test("membership::replace_lost::unusable_stores_are_set_aside", set_aside),
        test("membership::replace_lost::a_stray_process_replaces_nothing", stray),
        test("membership::replace_lost::stale_address_replaces_no_foreign_store", twin),
        test("membership::replace_lost::a_wrong_cluster_id_replaces_nothing", wrong_id),
    ]
}

const FLAGS: [&str; 3] = ["--init", "--replace-lost", "--ballast=0"];
const ALL: [NodeId; 3] = [NodeId(0), NodeId(1), NodeId(2)];
const VICTIM: NodeId = NodeId(1);

const LOST: &str = "Treating the store as lost";
const REPLACED: &str = "replaced the lost store of node";
const VOTES: &str = "caught up; this node is now a voting member";
const METRIC: &str = "indelible_store_replaced_timestamp_seconds ";

/// Returns a running cluster with the line `kept`, and the monitoring port of [`VICTIM`].
async fn running() -> Result<(TestCluster, Ports), Failed> {
    let mut cluster = TestCluster::without_stores(&FLAGS)?;
    let ports = Ports::reserve(1)?;
    let http = format!("--http=127.0.0.1:{}", ports.port(0));
    cluster.set_flags_of(VICTIM, &[&FLAGS[..], &[&http]].concat());
    cluster.up().await?;
    cluster.send("kept\n")?;
    Ok((cluster, ports))
}

fn replaced_at(port: u16) -> Result<Option<String>, Failed> {
    let (_, page) = get(port, "/metrics")?;
    Ok(page.lines().find_map(|line| line.strip_prefix(METRIC)).map(str::to_owned))
}

/// Waits until `/readyz` has this text, and checks that the node is live and has no server.
async fn waits_because(port: u16, reason: &str) -> Result<(), Failed> {
    let has_reason = |(status, text): (u16, String)| status == 503 && text.contains(reason);
    until(reason, async || Ok(get(port, "/readyz").is_ok_and(has_reason))).await?;
    assert_eq!(get(port, "/livez")?.0, 200);
    // The statistics of the refused server would fail the liveness check after 30 s.
    assert!(!get(port, "/metrics")?.1.contains("indelible_event_loop_lag_seconds"));
    Ok(())
}

/// Checks that a majority with [`VICTIM`] has the first line, and audits all stores.
async fn victim_counts(mut cluster: TestCluster) -> Result<(), Failed> {
    cluster.wait_for_vote(VICTIM).await?;
    cluster.kill(NodeId(0));
    assert!(cluster.send("after\n")?.contains("kept"));
    kill_and_audit(&mut cluster)
}

/// Fails if the node exits, if a restart replaces the store again or resets the metric, or if the
/// wait for a majority is silent. The second empty store has a lower incarnation than the first
/// replacement, and so is refused in the handshake.
async fn returns() -> Result<(), Failed> {
    let (mut cluster, ports) = running().await?;
    let port = ports.port(0);
    assert_eq!(replaced_at(port)?, None);
    cluster.wipe(VICTIM)?;
    cluster.start(VICTIM)?;
    cluster.wait_for_vote(VICTIM).await?;
    let time = replaced_at(port)?.ok_or("no metric")?;
    cluster.kill(VICTIM);
    cluster.up().await?;
    assert_eq!(replaced_at(port)?, Some(time));
    let log = cluster.log(VICTIM);
    let warnings = log.lines().filter(|line| line.contains("WARN") && line.contains(REPLACED));
    assert_eq!(warnings.count(), 1, "{log}");

    cluster.wipe(VICTIM)?;
    cluster.kill(NodeId(2));
    let reason = format!(
        "1 more member to be running and able to vote: node 2 at {}",
        cluster.address(ALL[2])
    );
    cluster.start(VICTIM)?;
    waits_because(port, &reason).await?;
    cluster.wait_for_log(VICTIM, &reason).await?;
    cluster.start(NodeId(2))?;
    wait_for(port, "/readyz", 200).await?;
    victim_counts(cluster).await
}

/// Fails if a store is replaced in a cluster with another id than the expected one, or if the log
/// blames members that run.
async fn wrong_id() -> Result<(), Failed> {
    let (mut cluster, _ports) = running().await?;
    for node in ALL {
        cluster.wait_for_log(node, "the cluster ID is").await?;
    }
    cluster.wipe(VICTIM)?;
    let wrong = "--cluster-id=0123456789abcdef0123456789abcdef";
    cluster.set_flags_of(VICTIM, &[&FLAGS[..], &[wrong]].concat());
    cluster.start(VICTIM)?;
    cluster.wait_for_log(VICTIM, "(or INDELIBLE_CLUSTER_ID) and the member addresses").await?;
    assert!(!cluster.store(VICTIM).join("replacement").exists());
    cluster.kill(VICTIM);
    assert!(!cluster.log(VICTIM).contains("Remove that setting"));
    cluster.set_flags_of(VICTIM, &FLAGS);
    cluster.start(VICTIM)?;
    victim_counts(cluster).await
}

/// Starts a node, and kills it soon after this file of its store appears.
async fn kill_after(cluster: &mut TestCluster, node: NodeId, file: &str) -> Result<(), Failed> {
    let file = cluster.store(node).join(file);
    let finished = cluster.store(node).join("replacement");
    cluster.start(node)?;
    // A marker may last for milliseconds only, so the finished replacement ends the wait, too.
    let began = Instant::now();
    while !file.exists() && !finished.exists() {
        if !cluster.is_alive(node) || began.elapsed() > TIMEOUT {
            return Err(cluster.with_log(node, &format!("no {}", file.display()).into()));
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    tokio::time::sleep(Duration::from_millis(fastrand::u64(0..5))).await;
    cluster.kill(node);
    Ok(())
}

/// Fails if an interrupted first start counts as a loss, if a founding store that has been refused
/// with an exit is not replaced, or if an unfinished replacement keeps the node from starting.
async fn kills() -> Result<(), Failed> {
    let mut cluster = TestCluster::without_stores(&FLAGS)?;
    let mut order = ALL;
    for file in ["lock", "identity", "members"] {
        fastrand::shuffle(&mut order);
        for node in order {
            cluster.kill(node);
            kill_after(&mut cluster, node, file).await?;
            cluster.start(node)?;
        }
    }
    cluster.up().await?;
    cluster.send("kept\n")?;
    assert!(ALL.iter().all(|node| !cluster.log(*node).contains(LOST)));

    cluster.wipe(VICTIM)?;
    let refused = cluster.node(VICTIM, "--init --ballast=0").run_async().await?;
    refused.fails(CONFIG, "reports that it has run before")?;
    kill_after(&mut cluster, VICTIM, "unfinished-replacement").await?;
    kill_after(&mut cluster, VICTIM, "replacement").await?;
    cluster.restart(&[VICTIM]).await?;
    cluster.kill(VICTIM);
    cluster.up().await?;

    // This is what a kill leaves right after the founding store was given up.
    cluster.wipe(VICTIM)?;
    cluster.node(VICTIM, "--init --ballast=0").run_async().await?.fails(CONFIG, "previous")?;
    fs::write(cluster.store(VICTIM).join("unfinished-replacement"), "")?;
    cluster.start(VICTIM)?;
    victim_counts(cluster).await
}

/// Fails if two emptied members found a cluster or replace their stores, with or without the
/// survivor. Fails also if they still wait after the operator has emptied the last folder.
async fn lost_majority() -> Result<(), Failed> {
    let (mut cluster, ports) = running().await?;
    let port = ports.port(0);
    let [first, _, survivor] = ALL;
    cluster.kill_all(&ALL);
    cluster.wipe(first)?;
    cluster.wipe(VICTIM)?;
    cluster.restart(&[first, VICTIM]).await?;
    cluster.wait_for_log(VICTIM, "waiting for node 2 at").await?;
    cluster.start(survivor)?;
    waits_because(port, "to be running and able to vote: node 0 at").await?;
    cluster.wait_for_log(first, "docs/recovery.md").await?;
    cluster.kill(survivor);
    cluster.wait_for_log(VICTIM, "not replacing the store").await?;
    assert!(ALL.iter().all(|node| !cluster.log(*node).contains(REPLACED)));
    assert!(!cluster.log(survivor).contains(LOST) && Store::exists(&cluster.store(survivor)));

    cluster.wipe(survivor)?;
    cluster.start(survivor)?;
    wait_for(port, "/readyz", 200).await?;
    assert_eq!(replaced_at(port)?, None);
    Ok(())
}

/// Fails if the replacement needs a certain list of members: the first one, a longer one, or the
/// file of `members --write`. Fails also if one listed address is believed by itself, if the wait
/// ignores SIGTERM, or if a node that is no member gets a store that replaces one.
async fn reconfigured() -> Result<(), Failed> {
    let (mut cluster, _http) = running().await?;
    let ports = Ports::reserve(1)?;
    let address = isolation::address(ports.port(0));
    let joined = NodeId(3);
    let flags = FLAGS.join(" ");
    cluster.node(joined, &flags).run_async().await?.fails(USAGE, "`indelible join 3")?;
    let mut join = cluster.on_store(joined, &format!("join 3 --ballast=0 --address={address}"));
    let mut process = cluster.spawn(joined, &mut join)?;
    cluster.wait_for_log(joined, "this node is now a voting member (promoted at slot").await?;

    let first = fs::read_to_string(cluster.cluster_file())?;
    fs::write(cluster.path("first.toml"), first)?;
    cluster.when_available("members --write=written.toml").await?.success()?;
    let written = fs::read_to_string(cluster.path("written.toml"))?;
    let longer = written.lines().filter(|line| !line.starts_with("configuration"));
    fs::write(cluster.path("longer.toml"), longer.collect::<Vec<_>>().join("\n"))?;
    for (count, file) in (1..).zip(["first", "longer", "written"]) {
        drop(process);
        fs::remove_dir_all(cluster.store(joined))?;
        let line = format!("node --id=3 --store=node-3 {flags} -f {file}.toml");
        process = cluster.spawn(joined, &mut cluster.offline(&line))?;
        let count_votes = || cluster.log(joined).matches(VOTES).count();
        let votes = until(file, async || Ok(count_votes() == count)).await;
        votes.map_err(|failed| cluster.with_log(joined, &failed))?;
    }

    let removed = NodeId(0);
    cluster.when_available("remove 0").await?.success()?;
    cluster.wait_for_exit(removed).await?;
    cluster.wipe(VICTIM)?;
    cluster.start(VICTIM)?;
    cluster.wait_for_log(VICTIM, "restart with an up-to-date cluster file").await?;
    cluster.shut_down(VICTIM).await?;
    cluster.when_available("members --write=written.toml").await?.success()?;
    let line = format!("node --id=1 --store=node-1 {flags} -f written.toml");
    let _victim = cluster.spawn(VICTIM, &mut cluster.offline(&line))?;
    cluster.wait_for_log(VICTIM, VOTES).await?;
    assert!(cluster.send("after\n")?.contains("kept"));

    let identity = fs::read(cluster.store(removed).join("identity"))?;
    cluster.start(removed)?;
    assert!(cluster.wait_for_exit(removed).await?.1.contains("was removed"));
    assert_eq!(fs::read(cluster.store(removed).join("identity"))?, identity);
    cluster.wipe(removed)?;
    cluster.start(removed)?;
    assert!(cluster.wait_for_exit(removed).await?.1.contains("was removed"));
    assert!(!cluster.log(removed).contains(REPLACED));
    Ok(())
}

/// Starts [`VICTIM`], and checks that it exits with this status and keeps its store. Returns its
/// last line.
async fn keeps_store(cluster: &mut TestCluster, status: i32) -> Result<String, Failed> {
    let identity = |store: &Path| fs::read(store.join("identity")).ok();
    let before = identity(&cluster.store(VICTIM));
    cluster.start(VICTIM)?;
    let (found, line) = cluster.wait_for_exit(VICTIM).await?;
    assert_eq!((found, identity(&cluster.store(VICTIM))), (status, before), "{line}");
    Ok(line)
}

/// Fails if a second process takes the place of a running member, or if a store of
/// `format --majority` is overwritten.
async fn other_stores() -> Result<(), Failed> {
    let (mut cluster, _http) = running().await?;
    cluster.node(VICTIM, "--replace-lost").run_async().await?.fails(USAGE, "--init")?;
    let ports = Ports::reserve(1)?;
    let flags = format!("{} --listen=127.0.0.1:{}", FLAGS.join(" "), ports.port(0));
    // With the line `configuration`, the process goes straight to the replacement.
    let file = fs::read_to_string(cluster.cluster_file())?;
    fs::write(cluster.path("later.toml"), format!("configuration = 1\n{file}"))?;
    let line = format!("node --id=1 --store=second -f later.toml {flags}");
    let second = cluster.spawn(VICTIM, &mut cluster.offline(&line))?;
    cluster.wait_for_log(VICTIM, "another process is already running as node 1").await?;
    assert!(!Store::exists(&cluster.path("second")));
    drop(second);

    cluster.wipe(VICTIM)?;
    cluster
        .on_store(VICTIM, "format --id=1 --ballast=0 --majority")
        .run_async()
        .await?
        .success()?;
    keeps_store(&mut cluster, CONFIG).await.map(drop)
}

/// Fails if a replaced or a damaged store keeps its member down, or is deleted; if it moves before
/// a majority is there; if a second store is set aside; or if `status` hides the first.
async fn set_aside() -> Result<(), Failed> {
    let (mut cluster, ports) = running().await?;
    let (store, aside) = (cluster.store(VICTIM), cluster.store(VICTIM).join("set-aside"));
    cluster.kill(VICTIM);
    fs::rename(&store, cluster.path("unmounted"))?;
    cluster.start(VICTIM)?;
    cluster.wait_for_vote(VICTIM).await?;
    cluster.wipe(VICTIM)?;
    fs::rename(cluster.path("unmounted"), &store)?;
    let identity = fs::read(store.join("identity"))?;
    let without_flag = cluster.node(VICTIM, "--init").run_async().await?;
    without_flag.fails(CONFIG, "run `indelible replace 1")?;
    cluster.start(VICTIM)?;
    until("a second replacement", async || Ok(cluster.log(VICTIM).matches(VOTES).count() == 2))
        .await?;
    assert_eq!(fs::read(aside.join("identity"))?, identity);
    assert!(!cluster.log(VICTIM).contains("move this directory away"), "it needs no operator");
    let alerts = || cluster.command("status --check --json --timeout=30s").run();
    alerts()?.prints(1, "StoreSetAside")?;
    fs::rename(&aside, cluster.path("kept"))?;
    assert!(!alerts()?.out.contains("StoreSetAside"));
    fs::rename(cluster.path("kept"), &aside)?;

    cluster.kill(VICTIM);
    fs::remove_file(store.join("high-water"))?;
    let line = keeps_store(&mut cluster, DISK).await?;
    assert!(line.contains("set-aside already contains an earlier store"), "{line}");
    fs::remove_dir_all(&aside)?;
    cluster.kill(NodeId(2));
    cluster.start(VICTIM)?;
    waits_because(ports.port(0), "1 more member to be running and able to vote").await?;
    assert!(store.join("log").exists() && !aside.exists());
    cluster.start(NodeId(2))?;
    wait_for(ports.port(0), "/readyz", 200).await?;
    assert!(aside.join("log").exists());
    victim_counts(cluster).await
}

/// Fails if a process that the members do not reach takes the restart of a member for a loss.
async fn stray() -> Result<(), Failed> {
    let (mut cluster, _http) = running().await?;
    let ports = Ports::reserve(1)?;
    let listen = format!("--listen=127.0.0.1:{}", ports.port(0));
    let line = format!("node --id=1 --store=stray {} {listen} {}", FLAGS.join(" "), cluster.flag);
    let _stray = cluster.spawn(VICTIM, &mut cluster.offline(&line))?;
    cluster.wait_for_log(VICTIM, "another process is already running as node 1").await?;
    cluster.kill(VICTIM);
    cluster.wait_for_log(VICTIM, "the other members cannot reach this process").await?;
    cluster.start(VICTIM)?;
    cluster.wait_for_vote(VICTIM).await?;
    assert!(!cluster.log(VICTIM).contains(REPLACED));
    victim_counts(cluster).await
}

/// The twin's member 1 is down, so the twin would accept a replacement. Fails if one of its nodes
/// is believed, alone or against a member of the real cluster.
async fn twin() -> Result<(), Failed> {
    let mut own = TestCluster::by_addresses(3)?;
    let mut twin = TestCluster::by_addresses(3)?;
    own.up().await?;
    twin.up().await?;
    own.send("own\n")?;
    twin.send("twin\n")?;
    twin.kill(VICTIM);
    own.wipe(VICTIM)?;

    let stale = own.flag.replace(own.address(NodeId(2)), twin.address(NodeId(2)));
    let line = format!("node --id=1 --store=node-1 {} {stale}", FLAGS.join(" "));
    let process = own.spawn(VICTIM, &mut own.offline(&line))?;
    own.wait_for_log(VICTIM, "addresses belong to several clusters").await?;
    own.kill_all(&[NodeId(0), NodeId(2)]);
    let waiting = "1 more member to be running and able to vote: node 0 at";
    own.wait_for_log(VICTIM, waiting).await?;
    assert!(!own.log(VICTIM).contains(REPLACED));
    drop(process);

    own.set_flags_of(VICTIM, &FLAGS);
    own.up().await?;
    twin.up().await?;
    assert!(own.send("after\n")?.contains("own"));
    Ok(())
}
