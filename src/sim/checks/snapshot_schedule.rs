//! Computes from the decided log alone where snapshots are due. Nodes that restart, or continue
//! from another node's snapshot, must take their snapshots at the same slots.

use super::Checks;
use crate::paxos::{Command, NodeId, Retain, Slot};
use crate::sim::faults::scenario::Scenario;

/// The slots at which a snapshot is due, as far as the log was examined.
#[derive(Debug, Default)]
pub(crate) struct SnapshotSchedule {
    slots: Vec<Slot>,
    reached: Slot,
    /// The size of the commands since the last due snapshot, in bytes.
    bytes: u64,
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
        for (slot, command) in checks.log_from(self.reached).take_while(|(slot, _)| *slot < taken) {
            self.reached = slot.next();
            self.bytes += command.weight() as u64;
            let is_multiple = self.reached.0.is_multiple_of(scenario.snapshot_slots);
            let is_ordered = *command == Command::Retain(Retain::Snapshot);
            if is_multiple || is_ordered || self.bytes >= scenario.log_bytes / 4 {
                self.slots.push(self.reached);
                self.bytes = 0;
            }
        }
        let is_due = self.slots.binary_search(&taken).is_ok();
        assert!(is_due, "{node} takes a snapshot at slot {taken}, where others take none");
    }
}
