//! The log of a witness: how far the snapshots of other members let it be trimmed.

use super::log_limit::LogLimit;
use crate::paxos::{Replica, Slot};

/// The first needed slot of a witness' log. It is cached, because finding it needs a pass over the
/// log, and ticks are frequent.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct WitnessLog {
    /// The slot up to which other nodes had snapshots when `below` was last computed.
    held: Slot,
    /// The first slot that the log must keep.
    below: Slot,
}

impl WitnessLog {
    /// Returns the slot below which the log should be trimmed now, if any.
    pub(super) fn trim(&mut self, replica: &Replica, limit: &LogLimit) -> Option<Slot> {
        let log = replica.state();
        let decided = replica.decided();
        let held = replica.held();
        // The log keeps a margin below `held` for lagging replicas. The margin depends on the size
        // of those slots, which a lagging witness is still learning.
        if self.held != held.min(decided) {
            self.held = held.min(decided);
            self.below = limit.margin(log, held);
        }
        // The core trims only decided slots, so any other request would repeat at each tick.
        (log.trimmed() < self.below.min(decided)).then_some(self.below)
    }
}
