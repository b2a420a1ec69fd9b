//! Tests of what a node reports when it catches up: in its log output, its metrics and its store.

use indelible::internals::tools::local::Ports;
use indelible::paxos::NodeId;
use libtest_mimic::{Failed, Trial};

use super::value;
use crate::support::history::PACE;
use crate::support::http::get;
use crate::support::{Run, TIMEOUT, TestCluster, test, until};

pub(super) fn tests() -> Vec<Trial> {
    vec![
        test("operations::monitoring::catch_up::fetched_slots_are_reported", learner_sync),
        test("operations::monitoring::catch_up::a_transfer_logs_the_new_position", transfer),
    ]
}

/// The node that misses all messages.
const LATE: NodeId = NodeId(2);

/// Returns a cluster whose node [`LATE`] is down and has missed 200 messages.
async fn with_a_late_node(flags: &[&str]) -> Result<TestCluster, Failed> {
    let mut cluster = TestCluster::chat_alone(3, flags).await?;
    cluster.kill(LATE);
    cluster.command("chat --batch=200 --clients=4").run()?.success()?;
    cluster.ready(TIMEOUT).await?;
    Ok(cluster)
}

/// Fails if the log line, the metric and the learned slots on the disk disagree.
async fn learner_sync() -> Result<(), Failed> {
    let (mut cluster, ports) = (with_a_late_node(&[]).await?, Ports::reserve(1)?);
    cluster.set_flags_of(LATE, &[&format!("--http=127.0.0.1:{}", ports.port(0))]);
    let end = cluster.status(NodeId(0)).await.ok_or("no status")?.decided.0;
    cluster.restart(&[LATE]).await?;
    let line = format!("learner sync: fetched {end} slots (0-{}) from node", end - 1);
    cluster.wait_for_log(LATE, &line).await?;
    until("the metric counts the slots", async || {
        let (_, page) = get(ports.port(0), "/metrics")?;
        // The metric is absent until the node has published its first statistics.
        Ok(value(&page, "indelible_fetched_slots_total").is_ok_and(|count| count as u64 == end))
    })
    .await?;
    cluster.shut_down(LATE).await?;
    let records = cluster.offline("inspect --records node-2").run()?.success()?;
    assert_eq!(records.matches("Learned slot ").count() as u64, end, "{records}");
    Ok(())
}

/// Fails if the line is logged before the snapshot has replaced the state, or if the time of the
/// catch-up leaves out the transfer.
async fn transfer() -> Result<(), Failed> {
    let mut cluster = with_a_late_node(&PACE).await?;
    cluster.restart(&[LATE]).await?;
    cluster.wait_for_log(LATE, "snapshot transfer ended").await?;
    cluster.wait_for_log(LATE, "learner sync: fetched a snapshot from node ").await?;
    let log = cluster.log(LATE);
    assert!(!log.contains("applied all slots before 0 "), "{log}");
    Ok(())
}
