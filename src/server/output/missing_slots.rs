//! Reports the decided slots that a node has lost to corruption, if no peer sends them.
//!
//! The node's decided mark keeps every leader from proposing anything in those slots. If no running
//! member has them, the cluster therefore waits, and only this node can tell why.

use std::time::{Duration, Instant};

use crate::paxos::{NodeId, Slot};
use crate::server::erased::ServerNode;
use crate::text;
use crate::wire::client::Alert;

const LOG_TARGET: &str = "indelible::server::repair";

/// The time without progress after which slots are reported. A reachable peer responds sooner.
const REPORT_DELAY: Duration = Duration::from_secs(2);

/// The maximum number of slot ranges in one message.
const RANGES_MAX: usize = 10;

/// The lost slots that a node is waiting for.
#[derive(Debug, Default)]
pub(in crate::server) struct MissingSlots {
    ranges: Vec<(Slot, Slot)>,
    /// The time since which `ranges` is unchanged; `None` if it is empty.
    since: Option<Instant>,
    is_reported: bool,
}

/// Returns the lost slots of a node, unless it has a source for them or cannot use one yet.
pub(in crate::server) fn awaited(node: &ServerNode) -> Vec<(Slot, Slot)> {
    let is_busy = node.transfer().is_some() || node.is_installing() || node.executor().is_stalled();
    if is_busy { Vec::new() } else { node.replica().lost_slots() }
}

impl MissingSlots {
    /// Records the slots that are [`awaited`] now, and logs them once they are overdue.
    pub(in crate::server) fn observe(&mut self, ranges: Vec<(Slot, Slot)>, now: Instant) {
        if ranges != self.ranges {
            let since = (!ranges.is_empty()).then_some(now);
            *self = MissingSlots { ranges, since, is_reported: false };
        }
        if !self.is_reported && self.since.is_some_and(|since| now > since + REPORT_DELAY) {
            self.is_reported = true;
            tracing::warn!(target: LOG_TARGET, "this node {}", self.describe());
        }
    }

    pub(in crate::server) fn alert(&self, NodeId(node): NodeId) -> Option<Alert> {
        let message = || format!("node {node} {}", self.describe());
        self.is_reported.then(|| Alert::new(Alert::SLOTS_MISSING, message()))
    }

    /// Returns the predicate of a sentence about the node: the slots, and the remedy.
    fn describe(&self) -> String {
        let listed = self.ranges.iter().take(RANGES_MAX);
        let mut listed = Vec::from_iter(listed.map(|(from, to)| text::inclusive(from.0..to.0)));
        let count: u64 = self.ranges.iter().map(|(from, to)| to.since(*from)).sum();
        if self.ranges.len() > RANGES_MAX {
            listed.push(format!("and more ({count} in total)"));
        }
        let noun = if count == 1 { "slot" } else { "slots" };
        format!(
            "lost decided {noun} {} to file corruption, and no reachable member has sent a copy. A \
             member with an intact copy must return: start or reconnect the other members. If none \
             has a copy, see \"A corrupted log\" in docs/recovery.md",
            listed.join(", ")
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if a repair that makes progress is reported, or if the alert outlasts the repair.
    #[test]
    fn slots_are_reported_only_while_no_copy_arrives() {
        let (mut missing, began) = (MissingSlots::default(), Instant::now());
        let steps = [
            (0, &[(1, 4), (7, 8)][..], None),
            (2, &[(2, 4), (7, 8)], None),
            (4, &[(2, 4), (7, 8)], None),
            (5, &[(2, 4), (7, 8)], Some("node 0 lost decided slots 2-3, 7")),
            (11, &[(7, 8)], None),
            (17, &[(7, 8)], Some("node 0 lost decided slot 7")),
            (18, &[], None),
            (99, &[], None),
        ];
        for (second, ranges, expected) in steps {
            let ranges = ranges.iter().map(|&(from, to)| (Slot(from), Slot(to))).collect();
            missing.observe(ranges, began + Duration::from_secs(second));
            let alert = missing.alert(NodeId(0));
            let subject = alert.as_ref().and_then(|it| it.message.split(" to file").next());
            assert_eq!(subject, expected, "after {second} s");
        }
    }
}
