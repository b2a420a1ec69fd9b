//! Finds the reason why a leader has stepped down, for the log and the replay.
//!
//! The core drops its heartbeat state when it steps down, and cannot see a stalled thread. So the
//! event loop collects this evidence while the node leads.

use std::time::{Duration, Instant};

use crate::paxos::{Ballot, NodeId, Replica, Slot};
use crate::text;

/// The minimum interval between two checks for peers that do not answer.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(2);

/// The observations during one leadership.
#[derive(Debug, Default)]
pub(crate) struct Evidence {
    /// The time of the last sample.
    sampled: Option<Instant>,
    /// The end and the length of the last stall of the event loop.
    stall: Option<(Instant, Duration)>,
    /// The peers that did not answer heartbeats at the last sample.
    silent: Vec<NodeId>,
    is_handing_over: bool,
    /// The slot below which phase 1 found all slots decided.
    decided_by_quorum: Slot,
}

impl Evidence {
    /// Observes a leader after each step, including the one in which it steps down.
    pub(crate) fn observe(&mut self, replica: &Replica) {
        let now = Instant::now();
        let gap = self.sampled.map(|sampled| now - sampled);
        if let Some(gap) = gap.filter(|gap| *gap >= timeout(replica) / 2) {
            self.stall = Some((now, gap));
        }
        let Some(tenure) = replica.tenure() else { return };
        self.decided_by_quorum = tenure.first;
        self.is_handing_over = replica.is_handing_over();
        if gap.is_none_or(|gap| gap >= SAMPLE_INTERVAL) {
            self.sampled = Some(now);
            self.silent.clear();
            let peers = replica.config().peers();
            self.silent.extend(peers.filter(|peer| replica.lag_of(*peer).is_none()));
        }
    }

    /// Returns the reason why the leadership in this ballot has ended.
    pub(crate) fn reason(&self, ballot: Ballot, replica: &Replica) -> String {
        if replica.was_ordered_to_end(ballot) {
            return "the script ordered it to".to_owned();
        }
        let config = replica.config();
        let successor = replica.view().filter(|view| *view > ballot).map(|view| view.node.0);
        let stall = self.stall.filter(|(end, _)| end.elapsed() < timeout(replica));
        let has_majority = config.nodes().count() - self.silent.len() >= config.quorum();
        let missing = replica.decided().0..self.decided_by_quorum.0;
        // A stranded node has found a source: it steps down to fetch a snapshot.
        let lacks_source = !missing.is_empty() && !replica.is_stranded();
        match (successor, stall) {
            _ if config.configuration() > ballot.configuration() => {
                "the membership changed".to_owned()
            }
            (Some(node), _) if self.is_handing_over => {
                format!("it transferred leadership to node {node}")
            }
            (_, Some((_, stall))) if has_majority || successor.is_some() => format!(
                "its event loop stalled for {} ms. Look for a slow method of the state machine, a \
                 slow disk, a paused process or an overloaded machine",
                stall.as_millis()
            ),
            (Some(node), _) => format!("node {node} started an election with a higher ballot"),
            (None, _) if has_majority && lacks_source => format!(
                "no member has sent it the decided {} {}. If this repeats, a member with an \
                 intact copy must return",
                if missing.end - missing.start == 1 { "slot" } else { "slots" },
                text::inclusive(missing)
            ),
            (None, _) if has_majority => {
                "another member has a higher ballot or a more recent log".into()
            }
            (None, _) => {
                let silent: Vec<_> =
                    self.silent.iter().map(|it| format!("node {}", it.0)).collect();
                format!("it lost its quorum after receiving no response from {}", silent.join(", "))
            }
        }
    }
}

/// Returns the time without answers after which a leader steps down.
fn timeout(replica: &Replica) -> Duration {
    Duration::from_millis(replica.config().timing.reach_ticks)
}
