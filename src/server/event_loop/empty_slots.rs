//! Logs, for each slot of `--leave-slot-empty`, that the node left it empty or why it did not.

use std::collections::BTreeSet;

use super::LOG_TARGET;
use crate::paxos::{Replica, Slot};

/// The slots of `--leave-slot-empty` whose outcome is not logged yet.
#[derive(Debug)]
pub(super) struct EmptySlots(BTreeSet<Slot>);

impl EmptySlots {
    /// Reads the configured slots, and warns of those that were decided before the node started.
    pub(super) fn new(replica: &Replica) -> EmptySlots {
        let mut slots = EmptySlots(replica.config().skip_slots.clone());
        slots.log_passed(replica, "the slot was decided before this node started");
        slots
    }

    /// Logs the configured slots that were left empty or decided since the last call.
    pub(super) fn log(&mut self, replica: &Replica) {
        if self.0.is_empty() {
            return;
        }
        let holes = if replica.tenure().is_some() { replica.holes() } else { Vec::new() };
        for (from, to) in holes {
            for slot in self.0.extract_if(from..to, |_| true) {
                tracing::warn!(
                    target: LOG_TARGET,
                    "left slot {slot} empty (--leave-slot-empty); later slots are blocked until \
                     the next leader election"
                );
            }
        }
        self.log_passed(replica, "a different node was the leader when the log reached that slot");
    }

    fn log_passed(&mut self, replica: &Replica, why: &str) {
        for slot in self.0.extract_if(..replica.decided(), |_| true) {
            tracing::warn!(
                target: LOG_TARGET,
                "ignoring --leave-slot-empty for slot {slot}: {why}"
            );
        }
    }
}
