//! Restarts the nodes of a local cluster, and measures their recovery.
//!
//! The parent measures the times by polling each node's status. A running node cannot report what
//! it found on its disk, so those facts come from the fields of its log.

use std::str::FromStr;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use super::local_cluster::{Error, LocalCluster};
use super::queries::Pause;
use crate::client::Probe;
use crate::paxos::{NodeId, Slot};
use crate::wire::client::{NodeStatus, Role};

/// The interval between two status queries to a node, which limits the precision of the times.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The interval between two checks whether a node has exited.
const EXIT_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// Maximum wait for a node's log, which a separate thread of the node writes.
const LOG_TIMEOUT: Duration = Duration::from_secs(10);

/// The restart of one node. The times count from the start of its process.
#[derive(Clone, Copy, Debug)]
pub struct Restart {
    /// The node.
    pub node: NodeId,
    /// The time until the node has first responded to a request.
    pub serving: Duration,
    /// The time until the node has caught up.
    pub caught_up: Duration,
    /// The length of the node's log before the restart.
    log_bytes: usize,
}

/// The figures that a node has logged about its recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RecoveryLog {
    /// The number of records that the node has read from its write-ahead log.
    pub(crate) records: u64,
    /// The number of slots in its store: decided ones, and votes.
    pub(crate) stored_slots: u64,
    /// Whether the node has needed a snapshot for the catch-ups that it has completed.
    pub(crate) needed_snapshot: bool,
}

impl LocalCluster {
    /// Starts dead nodes, and waits until each has applied all slots below `end` and no longer lags
    /// behind its peers. Call this on the main thread.
    ///
    /// # Errors
    ///
    /// If a node cannot be started, exits, or does not catch up within `limit`.
    pub async fn restart_timed(
        &mut self,
        nodes: &[NodeId],
        end: Slot,
        limit: Duration,
    ) -> Result<Vec<Restart>, Error> {
        let log_bytes = Vec::from_iter(nodes.iter().map(|node| self.log(*node).len()));
        let mut started = Vec::new();
        for node in nodes {
            started.push(Instant::now());
            self.start(*node)?;
        }
        let reached = self.wait_for_catch_up(nodes, end, limit).await?;
        let restart = |at: usize| Restart {
            node: nodes[at],
            serving: reached[at].serving - started[at],
            caught_up: reached[at].caught_up - started[at],
            log_bytes: log_bytes[at],
        };
        Ok((0..nodes.len()).map(restart).collect())
    }

    /// Waits until running nodes have caught up, as [`Self::restart_timed`] does.
    pub(crate) async fn wait_for_catch_up(
        &mut self,
        nodes: &[NodeId],
        end: Slot,
        limit: Duration,
    ) -> Result<Vec<Milestones>, Error> {
        // Each node is polled separately, so that a slow node does not delay the others' times.
        let watch = |node: &NodeId| timeout(limit, watch(self.connector(*node), end));
        let mut watching = join_all(nodes.iter().map(watch));
        let reached = loop {
            if let Ok(reached) = timeout(EXIT_CHECK_INTERVAL, &mut watching).await {
                break reached;
            }
            if let Some(dead) = nodes.iter().find(|node| !self.is_alive(**node)) {
                return Err(self.failure_of(*dead));
            }
        };
        let late = |node| Error::NotReady(node, format!("did not catch up within {limit:?}"));
        nodes.iter().zip(reached).map(|(node, it)| it.map_err(|_| late(*node))).collect()
    }

    /// Returns what a node has logged since its restart. The node's log level must be `info`.
    pub(crate) async fn recovery_log(&self, restart: &Restart) -> Result<RecoveryLog, Error> {
        let until = Instant::now() + LOG_TIMEOUT;
        let mut pause = Pause::default();
        while Instant::now() < until {
            let log = self.log(restart.node);
            if let Some(found) = log.get(restart.log_bytes..).and_then(RecoveryLog::parse) {
                return Ok(found);
            }
            pause.wait().await;
        }
        Err(Error::NotReady(restart.node, "did not log its recovery".to_owned()))
    }
}

/// The times at which a node has first responded, and at which it has caught up.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Milestones {
    serving: Instant,
    caught_up: Instant,
}

async fn watch<F: Future<Output = Option<Probe>>>(
    connect: impl Fn() -> F,
    end: Slot,
) -> Milestones {
    let mut first_response = None;
    loop {
        if let Some(mut probe) = connect().await {
            while let Ok(status) = probe.status().await {
                let now = Instant::now();
                let serving = *first_response.get_or_insert(now);
                if is_caught_up(&status, end) {
                    return Milestones { serving, caught_up: now };
                }
                sleep(POLL_INTERVAL).await;
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn is_caught_up(status: &NodeStatus, end: Slot) -> bool {
    // A leader knows of every decided slot. If its log is shorter, slots are lost, and the caller's
    // check of the log should report that instead of a timeout.
    let end = if status.role == Role::Leader { end.min(status.end) } else { end };
    status.applied >= end && !status.catching_up
}

impl RecoveryLog {
    fn parse(log: &str) -> Option<RecoveryLog> {
        // The last line may be incomplete.
        let mut lines = log.split_inclusive('\n').filter(|line| line.ends_with('\n'));
        let (records, stored_slots) =
            lines.find_map(|line| field(line, "records").zip(field(line, "stored_slots")))?;
        let needed_snapshot = lines.any(|line| field(line, "needed_snapshot") == Some(true));
        Some(RecoveryLog { records, stored_slots, needed_snapshot })
    }
}

/// Returns the value of a field `name=value` in a log line.
fn field<T: FromStr>(line: &str, name: &str) -> Option<T> {
    line.split_whitespace()
        .find_map(|word| word.strip_prefix(name)?.strip_prefix('=')?.parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if an incomplete line is read, or if a later catch-up hides an earlier snapshot.
    #[test]
    fn recovery_is_read_from_complete_log_lines() {
        let start = "INFO recovered node=1 records=7 cut=0 stored_slots=42";
        assert_eq!(RecoveryLog::parse(start), None);
        for needed_snapshot in [false, true] {
            let log = format!(
                "{start}\nINFO needed_snapshot={needed_snapshot}\nINFO needed_snapshot=false\n"
            );
            let expected = RecoveryLog { records: 7, stored_slots: 42, needed_snapshot };
            assert_eq!(RecoveryLog::parse(&log), Some(expected));
        }
    }

    /// Fails if a node counts as caught up while it lacks a slot or still fetches newer ones.
    #[test]
    fn a_node_has_caught_up_when_it_lacks_nothing() {
        let follower = NodeStatus::idle(1, 3, Some(0), Slot(5));
        assert!(is_caught_up(&follower, Slot(5)) && !is_caught_up(&follower, Slot(6)));
        assert!(!is_caught_up(&NodeStatus { catching_up: true, ..follower }, Slot(5)));
        let leader = NodeStatus::idle(0, 3, Some(0), Slot(5));
        assert!(is_caught_up(&leader, Slot(6)));
        assert!(!is_caught_up(&NodeStatus { end: Slot(6), ..leader }, Slot(6)));
    }
}
