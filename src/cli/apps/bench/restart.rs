//! `bench --restart`: kills and restarts nodes under load, and then checks their logs.

use std::time::{Duration, Instant};

use clap::ValueEnum;
use serde::Serialize;
use serde_json::json;

use super::Details;
use crate::apps::master::counted;
use crate::cli::common::exit::{Failure, Status};
use crate::paxos::{NodeId, Slot};
use crate::services::table;
use crate::tools::load::history::{History, Placement};
use crate::tools::local::restart::Restart;
use crate::tools::local::{self, LocalCluster};

/// Maximum wait for a leader, for the recovery of a node, and for each of its responses.
pub(super) const RECOVERY_TIMEOUT: Duration = Duration::from_secs(120);

/// The nodes to kill.
#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Target {
    Follower,
    Leader,
    All,
}

/// An outage whose nodes have caught up.
pub(super) struct Outage {
    target: Target,
    down: Duration,
    /// The slot after the last message that was acknowledged before the restart.
    end: Slot,
    restarts: Vec<Restart>,
}

impl Outage {
    /// Kills the target, restarts it after `down`, and waits until it has caught up.
    pub(super) async fn run(
        cluster: &mut LocalCluster,
        target: Target,
        down: Duration,
        history: &History,
    ) -> Result<Outage, Failure> {
        let no_leader = || Failure::new(Status::Unavailable, "the cluster has no leader");
        let leader = cluster.leader_within(RECOVERY_TIMEOUT).await.ok_or_else(no_leader)?;
        let members = cluster.cluster().members();
        let victims = match target {
            Target::Follower => vec![NodeId((leader.0 + 1) % members)],
            Target::Leader => vec![leader],
            Target::All => (0..members).map(NodeId).collect(),
        };
        // The clients run on this thread, so a wait for the exits would count as a pause.
        cluster.kill_without_waiting(&victims);
        tokio::time::sleep(down).await;
        cluster.kill_all(&victims);
        let end = history.end();
        let restarts = cluster.restart_timed(&victims, end, RECOVERY_TIMEOUT).await?;
        Ok(Outage { target, down, end, restarts })
    }

    /// Checks the log of each node after the load has ended, and adds the measurements since the
    /// end of the warm-up to `details`.
    pub(super) async fn report(
        &self,
        cluster: &mut LocalCluster,
        history: &History,
        warmed_up: Instant,
        details: &mut Details,
    ) -> Result<(), Failure> {
        check_logs(cluster, history).await?;
        let who = match self.target {
            Target::Follower => "a follower",
            Target::Leader => "the leader",
            Target::All => "all nodes",
        };
        let pause = history.longest_pause(warmed_up);
        details.lines.push(format!(
            "Killed {who} with SIGKILL for {}. The longest pause without an acknowledgment was {} \
             ms.",
            humantime::format_duration(self.down),
            pause.as_millis()
        ));
        let mut nodes = Vec::new();
        for restart in &self.restarts {
            let Restart { node: NodeId(node), serving, caught_up, .. } = *restart;
            let log = cluster.recovery_log(restart).await?;
            let missed = self.end.0.saturating_sub(log.stored_slots);
            details.lines.push(format!(
                "  Node {node} read {}, and was serving {} ms after its restart.\n  Node {node} \
                 had missed {}, and caught up {} ms after its restart, {} a snapshot.",
                counted(log.records, "log record"),
                serving.as_millis(),
                counted(missed, "slot"),
                caught_up.as_millis(),
                if log.needed_snapshot { "from" } else { "without" }
            ));
            nodes.push(json!({
                "node": node, "records": log.records, "serving_us": serving.as_micros() as u64,
                "missed_slots": missed, "caught_up_us": caught_up.as_micros() as u64,
                "needed_snapshot": log.needed_snapshot,
            }));
        }
        let verified = history.count();
        details.lines.push(format!(
            "Each node's log holds all {verified} acknowledged messages exactly once, including \
             those of the warm-up."
        ));
        details.fields["restart"] = json!({
            "target": self.target, "down_us": self.down.as_micros() as u64,
            "longest_pause_us": pause.as_micros() as u64, "nodes": nodes, "verified": verified,
        });
        Ok(())
    }
}

async fn check_logs(cluster: &mut LocalCluster, history: &History) -> Result<(), Failure> {
    cluster.ready(RECOVERY_TIMEOUT).await?;
    for node in (0..cluster.cluster().members()).map(NodeId) {
        history.check(read_log(cluster, node).await?).map_err(|mismatch| {
            let line = format!(
                "the log of node {} does not match the {} acknowledged messages: {mismatch}",
                node.0,
                history.count()
            );
            Failure::new(Status::Failed, line)
        })?;
    }
    Ok(())
}

/// Returns the messages of the load that a node has applied.
async fn read_log(
    cluster: &mut LocalCluster,
    node: NodeId,
) -> Result<Vec<Placement>, local::Error> {
    let Some(mut probe) = cluster.connect(node).await else { return Err(cluster.failure_of(node)) };
    let failed = |error| local::Error::NotReady(node, format!("did not return its log: {error}"));
    let end = probe.status().await.map_err(failed)?.applied;
    let message_of = table::of(cluster.cluster()).message_of_entry;
    let mut log = Vec::new();
    let mut next = Slot(0);
    while next < end {
        let page = probe.page_of_any_size(next).await.map_err(failed)?;
        let entries = page.entries.iter();
        log.extend(entries.filter_map(|it| Placement::of(it.slot, &message_of(&it.body)?.text)));
        next = page.next;
    }
    Ok(log)
}
