//! Tests of wrong clocks on real nodes. `faults.c` puts the clock of a node a year ahead.

use std::fs;
use std::path::Path;

use indelible::cluster::Cluster;
use indelible::internals::tools::local::Ports;
use indelible::paxos::NodeId;
use indelible::services::poll::client::PollClient;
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
        test_if("operations::clocks::a_bad_time_server_deletes_nothing", gcc, bad_time_server),
        test_if("operations::clocks::truncation_pauses_after_an_outage_or_restore", gcc, outage),
        test_if("operations::clocks::a_restore_keeps_the_times_of_the_members", gcc, times),
    ]
}

const FIRST: NodeId = NodeId(0);

/// A cluster of all services, whose first node has a clock that can leap, and serves metrics.
struct LeapingCluster {
    cluster: TestCluster,
    /// The port of the metrics.
    ports: Ports,
    faults: TempDir,
}

impl LeapingCluster {
    async fn running(nodes: u16) -> Result<LeapingCluster, Failed> {
        let (ports, faults) = (Ports::reserve(1)?, data()?);
        let mut cluster =
            TestCluster::wrapped(options(nodes), preloading(&faults)?, Cluster::with_all_services)?;
        cluster.expect_faults();
        cluster.set_flags_of(FIRST, &[&format!("--http=127.0.0.1:{}", ports.port(0))]);
        cluster.up_led_by_first().await?;
        Ok(LeapingCluster { cluster, ports, faults })
    }

    /// Restores a stopped cluster of one node, far above the slots of the backup. Also returns the
    /// messages of `restore`.
    async fn restored(backup: &Path) -> Result<(LeapingCluster, String), Failed> {
        let mut restored = LeapingCluster::running(1).await?;
        restored.cluster.kill(FIRST);
        restored.cluster.wipe(FIRST)?;
        let line = "restore --id=0 --ballast=0 --first-slot=900000000000";
        let said = restored.cluster.on_store(FIRST, line).arg(backup).run()?.err;
        Ok((restored, said))
    }

    fn set_ahead(&self, is_ahead: bool) -> Result<(), Failed> {
        self.set_ahead_of(FIRST, is_ahead)
    }

    fn set_ahead_of(&self, node: NodeId, is_ahead: bool) -> Result<(), Failed> {
        let path = self.faults.path().join(format!("{}-year-ahead", node.0));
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
    // The node warns once. Until it has heard both peers, it names one of them, not the majority.
    leaping.reports("the clock of node 0 is 365 days ahead of", "clock_offset").await?;
    let is_outvoted = async || Ok(output(cluster, "status")?.contains("ahead of the majority"));
    until("status names the majority", is_outvoted).await?;
    leaping.set_ahead(false)?;
    cluster.wait_for_log(FIRST, "the clock of node 0 is back in sync").await?;
    output(cluster, "poll open Lunch? --for 1s")?;
    wait_until_closed(cluster).await?;
    cluster.command("clock --set-back").run()?.prints(0, "nothing was changed").map(drop)
}

/// Fails if a log time that is ahead is not reported, if `restore` blames its own clock, or if the
/// poll keeps its deadline of next year after `clock --set-back` or `restore`.
async fn set_back() -> Result<(), Failed> {
    let mut leaping = LeapingCluster::running(1).await?;
    leaping.set_ahead(true)?;
    let _voter = silent_voter(&leaping.cluster).await?;
    leaping.set_ahead(false)?;
    output(&leaping.cluster, "poll open Lunch? --for 1s")?;
    leaping.reports("(log time) is 365 days ahead", "log_time_ahead").await?;

    let cluster = &mut leaping.cluster;
    cluster.shut_down(FIRST).await?;
    output(cluster, "backup --to=cold.backup --from-store=node-0")?;
    let mut new = TestCluster::new(options(1), Cluster::with_all_services)?;
    new.expect_faults();
    new.wipe(FIRST)?;
    let restore = |flags: &str| {
        let line = format!("restore --id=0 --ballast=0 {flags}");
        new.on_store(FIRST, &line).arg(cluster.path("cold.backup")).run()
    };
    restore("")?.fails(exit::USAGE, "Add --first-slot ")?;
    let restored = restore("--first-slot=5000")?;
    let warning = "365 days ahead of this machine's clock. The new cluster will correct";
    assert!(restored.err.contains(warning), "{}", restored.err);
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

const WAITS: &str = "the cluster's clock jumped forward by 365 days";

/// Fails if a leap of all clocks cuts the history, if the log, `status`, `retention` or the metric
/// is silent about the wait, or if an order by age is carried out while log time is ahead.
async fn bad_time_server() -> Result<(), Failed> {
    let leaping = LeapingCluster::running(3).await?;
    let cluster = &leaping.cluster;
    until("version 4", async || Ok(output(cluster, "status")?.contains("version 4 is active")))
        .await?;
    output(cluster, "retention --yes --max-age=90d")?;
    let lines = cluster.send("minutes\n")?;
    (0..3).try_for_each(|node| leaping.set_ahead_of(NodeId(node), true))?;
    leaping.reports(WAITS, "retention_waiting_step").await?;
    cluster.command("retention").run()?.prints(0, "truncation of the history before slot")?;

    (0..3).try_for_each(|node| leaping.set_ahead_of(NodeId(node), false))?;
    until("the clocks are back", async || Ok(output(cluster, "clock")?.contains("--set-back")))
        .await?;
    for order in ["--resume", "--max-age=80d"] {
        cluster
            .command(&format!("retention --yes {order}"))
            .run()?
            .fails(exit::CONFIG, "--set-back")?;
    }
    until("log time is set back", async || {
        Ok(cluster.command("clock --set-back").run()?.out.contains("is set back"))
    })
    .await?;
    cluster.command("retention --yes --resume").run()?.prints(0, "Truncation is not paused")?;
    assert_eq!(cluster.send("")?, lines);
    Ok(())
}

/// Fails if an outage or a restore cuts at once, if `restore` does not say how to resume, if
/// `--resume` does not cut, or if the cut is not logged.
async fn outage() -> Result<(), Failed> {
    let mut leaping = LeapingCluster::running(1).await?;
    let lines = leaping.cluster.send("minutes\n")?;
    output(&leaping.cluster, "retention --yes --max-age=30d")?;
    output(&leaping.cluster, "backup --to=old.backup")?;
    leaping.cluster.kill(FIRST);
    leaping.set_ahead(true)?;
    leaping.cluster.up().await?;
    leaping.reports(WAITS, "retention_waiting_step").await?;

    let (mut restored, said) =
        LeapingCluster::restored(&leaping.cluster.path("old.backup")).await?;
    assert!(said.contains("(--max-age 30d) is suspended") && said.contains(" --resume`"), "{said}");
    restored.set_ahead(true)?;
    restored.cluster.up().await?;
    restored.cluster.wait_for_log(FIRST, "suspended since the restore").await?;

    for cluster in [&leaping.cluster, &restored.cluster] {
        let new = cluster.send("new\n")?;
        assert!(new.starts_with(&lines), "{new}");
        let resumed = output(cluster, "retention --yes --resume")?;
        assert!(
            resumed.contains("will be deleted now: 1 of 2 entries")
                && !resumed.contains("--resume")
        );
        assert_eq!(cluster.send("")?, new[lines.len()..]);
        let first = lines.split(' ').next().ok_or("a slot")?.parse::<u64>()? + 1;
        let cut = format!("history in slots 0..{first}, because of --max-age");
        cluster.wait_for_log(FIRST, &cut).await?;
    }
    Ok(())
}

/// Here the members are right, and the machine that makes the backup is a year behind. Fails if its
/// clock sets log time back, so that the poll closes, or if the gap in the slots hides the age of
/// any line from a first policy.
async fn times() -> Result<(), Failed> {
    let leaping = LeapingCluster::running(1).await?;
    leaping.cluster.send("old\nold\nold\n")?;
    leaping.set_ahead(true)?;
    leaping.cluster.send("new\n")?;
    let _voter = silent_voter(&leaping.cluster).await?;
    output(&leaping.cluster, "poll open Lunch? --for 1h")?;
    output(&leaping.cluster, "backup --to=backup")?;

    let (mut restored, _) = LeapingCluster::restored(&leaping.cluster.path("backup")).await?;
    restored.set_ahead(true)?;
    restored.cluster.up().await?;
    let cluster = &restored.cluster;
    cluster.send("new\n")?;
    output(cluster, "retention --yes --max-age=30d")?;
    let kept = cluster.send("")?;
    assert_eq!((kept.matches("old").count(), kept.matches("new").count()), (0, 2), "{kept}");
    assert!(!output(cluster, "poll ls")?.contains("abstained"));
    Ok(())
}
