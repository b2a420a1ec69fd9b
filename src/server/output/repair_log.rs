//! Describes the damage in the history that a node could not repair, and logs each change of it.

use std::collections::BTreeSet;

use crate::node::Unrepaired;
use crate::paxos::Slot;
use crate::server::erased::ServerNode;

const LOG_TARGET: &str = "indelible::server::repair";

/// The damaged parts that the log has named: the first slot of each, and whether it is lost.
#[derive(Debug, Default)]
pub(in crate::server) struct RepairLog(BTreeSet<(Slot, bool)>);

impl RepairLog {
    pub(in crate::server) fn log(&mut self, node: &ServerNode) {
        let key = |part: &Unrepaired| (part.slots.start, part.is_lost);
        for part in node.unrepaired().filter(|part| !self.0.contains(&key(part))) {
            tracing::warn!(target: LOG_TARGET, "{}. This node {}", part.what, describe(part));
        }
        self.0 = node.unrepaired().map(key).collect();
    }
}

/// Returns the predicate of a sentence about a node: its damage, and the remedy.
pub(in crate::server) fn describe(part: &Unrepaired) -> String {
    let first = part.holes.first().map_or(part.slots.start, |hole| hole.start);
    let end = part.holes.last().map_or(part.slots.end, |hole| hole.end);
    if part.is_lost {
        format!(
            "has lost the history in slots {first}..{end} and cannot repair it: see \"Corrupted \
             history\" in docs/troubleshooting.md"
        )
    } else {
        format!(
            "cannot read its history in slots {first}..{end} and is waiting for an intact copy: \
             start or upgrade the other members, and check that the node's disk has free space"
        )
    }
}
