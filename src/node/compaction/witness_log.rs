//! The log of a witness: its size, and how far the snapshots of other members let it be trimmed.

use super::log_limit::{LogLimit, weigh};
use crate::paxos::{Command, Replica, Slot};

/// The size of a witness' log and its first needed slot. Both are cached, because each needs a pass
/// over the whole log, and ticks are frequent.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct WitnessLog {
    /// The size of the decided commands in the log, in bytes.
    bytes: u64,
    /// The first slot of the log when its size was last computed.
    from: Option<Slot>,
    /// The slot up to which other nodes had snapshots when `below` was last computed.
    held: Slot,
    /// The first slot that the log must keep.
    below: Slot,
}

impl WitnessLog {
    pub(super) fn count(&mut self, command: &Command) {
        self.bytes += command.weight() as u64;
    }

    /// Whether the log exceeds its size limit, or has more than `slots_max` slots.
    pub(super) fn is_long(&self, replica: &Replica, limit: &LogLimit, slots_max: u64) -> bool {
        let slots = replica.decided().since(replica.state().trimmed());
        // The replicas of a large state skip snapshots, so a longer log is normal there.
        slots > slots_max.max(limit.witness_slots()) || self.bytes > limit.witness_bytes()
    }

    /// Returns the slot below which the log should be trimmed now, if any.
    pub(super) fn trim(&mut self, replica: &Replica, limit: &LogLimit) -> Option<Slot> {
        let log = replica.state();
        let decided = replica.decided();
        let held = replica.held();
        // The log was trimmed, so the count includes commands that are gone.
        if self.from != Some(log.trimmed()) {
            self.from = Some(log.trimmed());
            self.bytes = weigh(log, log.trimmed(), decided);
        }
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
