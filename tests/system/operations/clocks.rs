//! Tests of wrong clocks on real nodes. `faults.c` puts the clock of a node a year ahead.

use std::fs;

use indelible::cluster::Cluster;
use indelible::paxos::NodeId;
use indelible::services::poll::client::PollClient;
use indelible::tools::local::ports::Ports;
use indelible::tools::local::{LocalCluster, Place};
use libtest_mimic::{Failed, Trial};
use tempfile::TempDir;

use crate::support::faults::preloading;
use crate::support::http::get;
use crate::support::need::Need;
use crate::support::voters::poll_client;
use crate::support::{Run, TestCluster, data, exit, options, test_if, until};

pub(super) fn tests() -> Vec<Trial> {
    let gcc = &[Need::Program("gcc")];
    vec![
        test_if("operations::clocks::one_wrong_clock_is_named_and_ignored", gcc, one_wrong),
        test_if("operations::clocks::an_admin_or_a_restore_sets_log_time_back", gcc, set_back),
    ]
}

const FIRST: NodeId = NodeId(0);

/// A cluster of all services, whose first node has a clock that can leap, and serves metrics.
struct LeapingCluster {
    cluster: TestCluster,
    /// The port of the metrics, followed by those of the nodes.
    ports: Ports,
    faults: TempDir,
}

impl LeapingCluster {
    async fn running(nodes: u16) -> Result<LeapingCluster, Failed> {
        let (ports, faults) = (Ports::reserve(1 + usize::from(nodes))?, data()?);
        let preload = preloading(&faults)?;
        let place = |node: u16| {
            let port = ports.port(1 + usize::from(node));
            Place { enter: preload(node).into(), ..Place::loopback(port) }
        };
        let places = (0..nodes).map(place).collect();
        let mut cluster: TestCluster =
            LocalCluster::format_at(options(nodes), places, Cluster::with_all_services)?.into();
        cluster.set_flags_of(FIRST, &[&format!("--http=127.0.0.1:{}", ports.port(0))]);
        cluster.up_led_by_first().await?;
        Ok(LeapingCluster { cluster, ports, faults })
    }

    fn set_ahead(&self, is_ahead: bool) -> Result<(), Failed> {
        let path = self.faults.path().join("0-year-ahead");
        Ok(if is_ahead { fs::write(path, "") } else { fs::remove_file(path) }?)
    }

    /// Waits until the log and `status` have this warning, and a metric shows about a year.
    async fn reports(&self, warning: &str, metric: &str) -> Result<(), Failed> {
        self.cluster.wait_for_log(FIRST, warning).await?;
        until(warning, async || Ok(output(&self.cluster, "status")?.contains(warning))).await?;
        let line = format!("\nindelible_{metric}_seconds 3153");
        until(metric, async || Ok(get(self.ports.port(0), "/metrics")?.1.contains(&line))).await
    }
}

fn output(cluster: &TestCluster, line: &str) -> Result<String, Failed> {
    cluster.command(line).run()?.success()
}

/// Joins a voter that never answers, so that only a deadline closes a poll.
async fn silent_voter(cluster: &TestCluster) -> Result<PollClient, Failed> {
    let voter = poll_client(cluster);
    assert_eq!(voter.join(&"bob".into()).await?, Ok(()));
    Ok(voter)
}

async fn wait_until_closed(cluster: &TestCluster) -> Result<(), Failed> {
    until("the poll closes", async || Ok(output(cluster, "poll ls")?.contains("1 abstained"))).await
}

/// Fails if the leader's clock moves log time, so that the poll stays open for a year, or if the
/// node is not named.
async fn one_wrong() -> Result<(), Failed> {
    let leaping = LeapingCluster::running(3).await?;
    let cluster = &leaping.cluster;
    leaping.set_ahead(true)?;
    let _voter = silent_voter(cluster).await?;
    leaping
        .reports("the clock of node 0 is 365 days ahead of the majority", "clock_offset")
        .await?;
    leaping.set_ahead(false)?;
    cluster.wait_for_log(FIRST, "the clock of node 0 agrees again").await?;
    output(cluster, "poll open Lunch? --for 1s")?;
    wait_until_closed(cluster).await?;
    cluster.command("clock --set-back").run()?.prints(0, "nothing changes").map(drop)
}

/// Fails if a log time that is ahead is not reported, if `restore` blames its own clock, or if the
/// poll keeps its deadline of next year after `clock --set-back` or `restore`.
async fn set_back() -> Result<(), Failed> {
    let mut leaping = LeapingCluster::running(1).await?;
    leaping.set_ahead(true)?;
    let _voter = silent_voter(&leaping.cluster).await?;
    leaping.set_ahead(false)?;
    output(&leaping.cluster, "poll open Lunch? --for 1s")?;
    leaping.reports("log time is 365 days ahead", "log_time_ahead").await?;

    let cluster = &mut leaping.cluster;
    cluster.shut_down(FIRST).await?;
    output(cluster, "backup --to=cold.backup --from-store=node-0")?;
    let mut new = TestCluster::new(options(1), Cluster::with_all_services)?;
    new.wipe(FIRST)?;
    let restore = |flags: &str| {
        let line = format!("restore --id=0 --ballast=0 {flags}");
        new.on_store(FIRST, &line).arg(cluster.path("cold.backup")).run()
    };
    restore("")?.fails(exit::USAGE, "Add --first-slot ")?;
    let restored = restore("--first-slot=5000")?;
    assert!(restored.err.contains("365 days ahead of the time of the backup, and is set back"));
    new.up().await?;
    wait_until_closed(&new).await?;

    cluster.up().await?;
    assert!(!output(cluster, "poll ls")?.contains("abstained"));
    cluster.command("clock --set-back").run()?.prints(0, "log time is set back by 365 days")?;
    wait_until_closed(cluster).await?;
    cluster.kill(FIRST);
    cluster.up().await?;
    assert!(!output(cluster, "clock")?.contains("ahead"));
    cluster.kill(FIRST);
    output(cluster, "audit node-0").map(drop)
}
