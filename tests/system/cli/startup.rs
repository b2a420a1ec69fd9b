//! Tests of what `node` and `local` report while they start.

use std::fs::{self, File};

use indelible::cluster::Service;
use indelible::internals::tools::local::Ports;
use indelible::paxos::NodeId;
use libtest_mimic::{Failed, Trial};
use rustix::process::Signal;

use super::local_command::start_with;
use super::terminal::Terminal;
use crate::support::need::Need::Network;
use crate::support::{
    Run, TIMEOUT, TestCluster, data, exit, indelible, only, options, test, test_if, until,
};

pub(super) fn tests() -> Vec<Trial> {
    vec![
        test("cli::startup::local_reports_why_its_nodes_exit", failed_local),
        test("cli::startup::node_reports_its_recovery_only_in_a_terminal", recovery),
        test("cli::startup::a_restored_cluster_counts_only_its_own_slots", restored),
        test("cli::startup::node_warns_if_it_reaches_no_peer", no_peer),
        test_if(
            "cli::startup::foreign_address_suggests_the_listen_flag",
            &[Network],
            foreign_address,
        ),
    ]
}

/// Fails if `local` hides the reason, announces a cluster without a majority, gives up on a
/// cluster that has one, or keeps serving the API although no node has started.
async fn failed_local() -> Result<(), Failed> {
    let (folder, ports) = (data()?, Ports::reserve(3)?);
    let line = format!("indelible local team --service all --port {}", ports.port(0));
    let (first, _, _output) = start_with(folder.path(), &line)?;
    first.stop(Signal::INT).await?;
    let local = |flags: &str| {
        let mut local = indelible(&format!("local team {flags}"));
        local.current_dir(&folder);
        local
    };

    let file = folder.path().join("team/cluster.toml");
    let original = fs::read_to_string(&file)?;
    fs::write(&file, original.replace("\"all\"", "\"lock\""))?;
    for flags in ["", "--log-format json", "--api 127.0.0.1:0"] {
        let output = local(flags).run_async().await?.fails(exit::UNAVAILABLE, "`all` service")?;
        assert!(output.out.lines().all(|line| line.contains(" is process ")), "{output:?}");
    }
    fs::write(&file, original)?;

    for (node, has_majority) in [(2, true), (1, false)] {
        fs::remove_dir_all(folder.path().join(format!("team/node-{node}")))?;
        let mut terminal = Terminal::start(local(""))?;
        let output = terminal.read_through(&format!("node {node} failed: "))?;
        assert_eq!(output.contains("In another terminal"), has_majority, "{output}");
        assert_eq!(output.contains("Only 1 of 3 nodes started"), !has_majority, "{output}");
        terminal.interrupt()?;
    }
    Ok(())
}

/// Fails if a count is wrong, if the node claims to be ready before it has caught up, if the
/// report appears in a log file, or if the log's own line about the recovery lacks the version.
async fn recovery() -> Result<(), Failed> {
    const NODE: NodeId = NodeId(2);
    let mut cluster = TestCluster::chat_alone(3, &[]).await?;
    cluster.command("chat").run_with("before\n".repeat(5))?.success()?;
    cluster.ready(TIMEOUT).await?;
    cluster.kill(NODE);
    let store = indelible("inspect --json").arg(cluster.store(NODE)).run()?.json();
    let votes = store["accepted"].as_array().map_or(0, Vec::len) as u64;
    let stored = store["decided"].as_u64().ok_or("no store")? + votes;
    cluster.command("chat").run_with("after\n".repeat(20))?.success()?;

    let mut node = Terminal::start(cluster.node(NODE, ""))?;
    let report = node.read_through("Node 2 is ready")?;
    node.interrupt()?;
    let number_after = |text: &str| {
        let number = report.split_once(text).and_then(|(_, rest)| rest.split(' ').next());
        number.and_then(|it| it.parse::<u64>().ok()).unwrap_or(0)
    };
    assert_eq!(number_after("Node 2 recovered "), stored, "{report}");
    assert!(number_after("Node 2 fetched ") >= 20, "{report}");
    assert!(!cluster.log(NodeId(0)).contains("Node 0 "));
    let log = cluster.log(NodeId(0));
    let line = log.lines().find(|line| line.contains(" recovered node=0 ")).ok_or(&log)?;
    assert!(line.ends_with(concat!(" version=", env!("CARGO_PKG_VERSION"))), "{line}");
    Ok(())
}

/// Fails if a starting node, `audit` or `backup --from-store` takes a slot number for a count.
async fn restored() -> Result<(), Failed> {
    const FIRST_SLOT: u64 = 634_850_893_150_000;
    const NODE: NodeId = NodeId(2);
    let old = TestCluster::chat_alone(1, &[]).await?;
    old.send("before\n")?;
    old.command("backup --to backup").run()?.success()?;
    let mut cluster = TestCluster::new(options(3), only(Service::Chat))?;
    let nodes = [0, 1, 2].map(NodeId);
    for node in nodes {
        cluster.wipe(node)?;
        let line = format!("restore --id={} --ballast=0 --first-slot={FIRST_SLOT}", node.0);
        cluster.on_store(node, &line).arg(old.path("backup")).run()?.success()?;
    }
    cluster.up().await?;
    cluster.send("after\n")?;
    cluster.ready(TIMEOUT).await?;
    for node in nodes {
        cluster.shut_down(node).await?;
    }
    let audit = cluster.offline("audit --json node-0 node-1 node-2").run()?.json();
    let ends = audit["stores"].as_array().into_iter().flatten().map(|it| it["decided"].as_u64());
    let count = ends.max().flatten().ok_or_else(|| audit.to_string())? - FIRST_SLOT;
    assert!(audit["slots"]["decided"] == count && audit["slots"]["proved"] == count, "{audit}");
    let mut backup = cluster.offline("backup --to again --from-store node-0 node-1 node-2");
    backup.run()?.prints(0, &format!(", {count} slots decided"))?;

    cluster.restart(&nodes[..2]).await?;
    let report_of = |command| -> Result<String, Failed> {
        let mut node = Terminal::start(command)?;
        let report = node.read_through("Node 2 is ready")?;
        node.interrupt().map(|_| report)
    };
    let count_after = |report: &str, text: &str| {
        let number = report.split_once(text).and_then(|(_, rest)| rest.split(' ').next());
        number.and_then(|it| it.parse::<u64>().ok()).unwrap_or(0)
    };
    // An election may add a slot, so the counts are not exact.
    let report = report_of(cluster.node(NODE, ""))?;
    assert!((1..100).contains(&count_after(&report, "Node 2 recovered ")), "{report}");
    assert!(count_after(&report, "Node 2 fetched ") < 100, "{report}");
    cluster.wipe(NODE)?;
    let report = report_of(cluster.on_store(NODE, "replace 2 --ballast=0 --yes"))?;
    assert!((1..100).contains(&count_after(&report, "Node 2 fetched ")), "{report}");
    Ok(())
}

/// Fails if the warning lacks an address or an error, or if the only member of a cluster warns.
async fn no_peer() -> Result<(), Failed> {
    const WARNING: &str = "cannot reach any peer";
    let (folder, ports) = (data()?, Ports::reserve(4)?);
    let address = |at| format!("127.0.0.1:{}", ports.port(at));
    let start = |name: &str, replicas: &str| {
        let flags = format!("--replicas {replicas} --id 0 --store {name}");
        indelible(&format!("format {flags} --ballast 0")).current_dir(&folder).run()?.success()?;
        let log = File::create(folder.path().join(format!("{name}.log")))?;
        indelible(&format!("node {flags}")).current_dir(&folder).stderr(log).start_tied()
    };
    let _single = start("single", &address(3))?;
    let _isolated = start("isolated", &[0, 1, 2].map(address).join(","))?;
    let log = |name: &str| fs::read_to_string(folder.path().join(format!("{name}.log")));
    until("the warning", async || Ok(log("isolated")?.contains(WARNING))).await?;
    for peer in [1, 2] {
        let expected = format!("node {peer} at {}: not connected: ", address(peer));
        assert!(log("isolated")?.contains(&expected), "{}", log("isolated")?);
    }
    assert!(!log("single")?.contains(WARNING));
    Ok(())
}

/// Fails if the error for an address that this machine does not have omits the remedy.
async fn foreign_address() -> Result<(), Failed> {
    let folder = data()?;
    let flags = "--replicas 192.0.2.1:7000 --id 0 --store store";
    indelible(&format!("format {flags} --ballast 0")).current_dir(&folder).run()?.success()?;
    let node = indelible(&format!("node {flags} --tls off")).current_dir(&folder).run()?;
    node.fails(exit::UNAVAILABLE, "pass --listen 0.0.0.0:7000").map(drop)
}
