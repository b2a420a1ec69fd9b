//! Computes from the decided log alone where snapshots are due, and checks the nodes against that.
//!
//! - Nodes that restart, or continue from another node's snapshot, must take their snapshots at the
//!   same slots.
//! - The replay at a start is bounded: a node may skip a due snapshot only while it writes another,
//!   or while the log since its newest one is less than twice as large as that.

use std::collections::BTreeMap;

use super::Checks;
use crate::paxos::{Command, NodeId, Retain, Slot};
use crate::sim::faults::scenario::Scenario;
use crate::sim::world::machine::Running;

/// The slots at which a snapshot is due, as far as the log was examined.
#[derive(Debug, Default)]
pub(crate) struct SnapshotSchedule {
    /// Each of those slots, with the size of all commands below it.
    due: BTreeMap<Slot, u64>,
    reached: Slot,
    /// The size of the commands below `reached`, in bytes.
    bytes: u64,
    /// For each node: the slot up to which the snapshots that it has skipped are checked.
    checked: BTreeMap<NodeId, Slot>,
}

impl SnapshotSchedule {
    /// Checks that a snapshot, which a node took itself or received, is at a slot where one is due.
    pub(crate) fn check(
        &mut self,
        node: NodeId,
        taken: Slot,
        checks: &Checks,
        scenario: &Scenario,
    ) {
        self.examine(taken, checks, scenario);
        let is_due = self.due.contains_key(&taken);
        assert!(is_due, "{node} took a snapshot at slot {taken}, where none is scheduled");
    }

    /// Excuses the slots that a node has replayed at its start, during which it takes no snapshot.
    pub(crate) fn on_restart(&mut self, node: &Running) {
        self.checked.insert(node.replica().config().node, node.applied());
    }

    /// Checks the replay that a start would need, if the node has skipped a snapshot in this turn.
    pub(crate) fn check_replay(&mut self, node: &Running, checks: &Checks, scenario: &Scenario) {
        let id = node.replica().config().node;
        let applied = node.applied();
        let checked = self.checked.insert(id, applied).unwrap_or_default();
        let Some(snapshot_bytes) = node.settled_snapshot_bytes() else { return };
        if applied <= checked || scenario.snapshot_slots == 0 {
            return;
        }
        self.examine(applied, checks, scenario);
        let Some((skipped, bytes)) = self.due.range(checked.next()..=applied).next_back() else {
            return;
        };
        let covered = match self.due.get(&node.snapshot_slot()) {
            Some(covered) => *covered,
            None if node.snapshot_slot() == Slot(0) => 0,
            // The snapshot after a repair is at a slot where none is due. The node counts its bytes
            // from there, so `skipped` need not be due on it.
            None => return,
        };
        let replayed = bytes.saturating_sub(covered);
        assert!(
            replayed <= 2 * snapshot_bytes,
            "{id} skipped the snapshot at slot {skipped}, so a restart would replay {replayed} \
             bytes, more than twice the snapshot size of {snapshot_bytes} bytes"
        );
    }

    /// Finds the slots up to `end` at which a snapshot is due.
    fn examine(&mut self, end: Slot, checks: &Checks, scenario: &Scenario) {
        for (slot, command) in checks.log_from(self.reached).take_while(|(slot, _)| *slot < end) {
            self.reached = slot.next();
            self.bytes += command.weight() as u64;
            let counted = self.bytes - self.due.last_key_value().map_or(0, |(_, bytes)| *bytes);
            let is_multiple = self.reached.0.is_multiple_of(scenario.snapshot_slots);
            let is_ordered = *command == Command::Retain(Retain::Snapshot);
            if is_multiple || is_ordered || counted >= scenario.log_bytes / 4 {
                self.due.insert(self.reached, self.bytes);
            }
        }
    }
}
