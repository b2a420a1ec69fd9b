//! Bounds the size of the log: decides when a snapshot is due, and how far the log is trimmed.
//!
//! The log is held in memory, so large commands trigger a snapshot after fewer slots. A snapshot is
//! due when the commands since the last one reach a quarter of the size limit. Another quarter is
//! retained below the older snapshot, for lagging replicas. The rest leaves room for commands that
//! are decided while a snapshot is written.
//!
//! A node with a large state skips due snapshots until the log has grown by the expected size of
//! the next one, or the state has doubled. Snapshots thus write no more than the log plus twice the
//! growth of the state, and the log that a start replays is at most twice as large as its snapshot.
//! A large state's log goes to disk (`spill`). For a node that cannot spill, memory caps the
//! interval: at the size limit plus a tenth of the state.
//!
//! Invariant: snapshots are due at the same slots on all replicas, so that stores can be compared.
//! The byte count therefore depends only on the log. The count restarts at each slot
//! where a snapshot is due, even if this node skips that snapshot. After a restart or a transfer,
//! the count begins at the slot of the restored snapshot. The exception is a snapshot that replaces
//! a damaged file: it may shift that node's snapshots until the next multiple of the slot interval.

use super::Pace;
use crate::paxos::{AcceptorState, Command, Retain, Slot};

/// The default maximum size of the commands in a log, in bytes.
pub const LOG_BYTES: u64 = 32 << 20;

/// The default size up to which a snapshot is taken whenever it is due.
pub(in crate::node) const SMALL_SNAPSHOT_BYTES: u64 = 1 << 20;

/// Counts the applied commands until the next snapshot is due.
#[derive(Clone, Copy, Debug)]
pub(super) struct LogLimit {
    /// A snapshot is due at each multiple of this number of slots.
    slots: u64,
    /// The number of slots that the log retains below the older snapshot, at most.
    margin_slots: u64,
    log_bytes: u64,
    /// The size of all commands since a snapshot was last due, in bytes.
    counted: u64,
    /// The size of all commands since a snapshot was last taken, or `u64::MAX` to force the next.
    uncovered: u64,
    /// The expected size of the next snapshot, or 0 if it is small.
    large_bytes: u64,
    /// The size up to which a snapshot is small.
    small_bytes: u64,
}

impl LogLimit {
    pub(super) fn new(pace: Pace, log_bytes: u64, small_bytes: u64) -> LogLimit {
        LogLimit {
            slots: pace.snapshot_slots,
            margin_slots: pace.margin_slots,
            log_bytes,
            counted: 0,
            uncovered: 0,
            large_bytes: 0,
            small_bytes,
        }
    }

    /// Counts an applied command. Returns whether a snapshot is due after its slot.
    pub(super) fn count(&mut self, slot: Slot, command: &Command) -> bool {
        self.counted += command.weight() as u64;
        self.uncovered = self.uncovered.saturating_add(command.weight() as u64);
        // An idle cluster reaches neither limit, but needs snapshots to remove cut history.
        let is_ordered = *command == Command::Retain(Retain::Snapshot);
        let is_due =
            is_ordered || slot.next().0.is_multiple_of(self.slots) || self.counted >= self.share();
        // Also if this node skips the snapshot: the next one must be due at the same slot on all.
        if is_due {
            self.counted = 0;
        }
        is_due
    }

    /// Restarts the counts at the slot of a snapshot that this node takes or installs.
    pub(super) fn restart(&mut self) {
        self.counted = 0;
        self.uncovered = 0;
    }

    /// Records the expected size of the next snapshot.
    pub(super) fn set_snapshot_bytes(&mut self, bytes: u64) {
        // With 0, the log has always grown enough, so no small snapshot is skipped.
        self.large_bytes = if bytes > self.small_bytes { bytes } else { 0 };
    }

    /// Records that the state has grown by `growth` bytes since a snapshot of `bytes`.
    pub(super) fn expect_growth(&mut self, bytes: u64, growth: u64) {
        self.set_snapshot_bytes(bytes.saturating_add(growth));
        // The log would never reach the size of a state that grows faster than it.
        if growth >= bytes {
            self.force_next();
        }
    }

    /// Whether the log has grown enough to take a snapshot that is due.
    pub(super) fn has_grown(&self, spills: bool) -> bool {
        // A log that stays in memory cannot grow to the size of a large state.
        let least = if spills { self.large_bytes } else { self.interval() };
        self.uncovered >= least
    }

    /// Makes the node take the next snapshot that is due.
    pub(super) fn force_next(&mut self) {
        self.uncovered = u64::MAX;
    }

    /// Whether a log as large as the state would exceed the size limit.
    pub(super) fn is_state_large(&self) -> bool {
        self.large_bytes > self.log_bytes
    }

    /// Whether the log between two snapshots is too long to be freed at once.
    pub(super) fn is_long(&self) -> bool {
        self.interval() > self.share()
    }

    /// The size of the commands that the log retains for the receiver of a transfer, at most. A
    /// transfer lasts longer with a larger state, and so needs more of the log.
    pub(super) fn receiver_bytes(&self) -> u64 {
        (self.log_bytes / 4 * 3).saturating_add(self.large_bytes)
    }

    /// The maximum size of the commands in memory while snapshots keep up with the log.
    pub(super) fn bytes_max(&self) -> u64 {
        // A log is trimmed below the older of two snapshots, so it spans two intervals, and more
        // while the next snapshot is written.
        self.log_bytes.saturating_add(self.interval().saturating_mul(3))
    }

    /// The number of slots that a witness' log may need, because the replicas skip snapshots.
    pub(super) fn witness_slots(&self) -> u64 {
        // No command is smaller than a no-op, so this is the most that three intervals can have.
        self.interval().saturating_mul(3) / Command::Noop.weight() as u64
    }

    /// The least size of the commands between two snapshots, for a log that stays in memory.
    fn interval(&self) -> u64 {
        self.large_bytes.min(self.log_bytes.saturating_add(self.large_bytes / 10))
    }

    /// Returns the first slot to retain when snapshots cover all slots below `held`. The log
    /// retains a margin below `held` for lagging replicas: at most `margin_slots` slots, and at
    /// most a quarter of the size limit.
    pub(super) fn margin(&self, state: &AcceptorState, held: Slot) -> Slot {
        let mut first = Slot(held.0.saturating_sub(self.margin_slots));
        let mut bytes = weigh(state, first, held);
        // The oldest slots go first, since the fewest replicas need them.
        for (slot, vote) in state.votes(first) {
            if bytes <= self.share() {
                break;
            }
            bytes -= vote.command.weight() as u64;
            first = slot.next();
        }
        first
    }

    fn share(&self) -> u64 {
        (self.log_bytes / 4).max(1)
    }
}

/// The size of the commands that the log holds in `from..to`, in bytes.
pub(in crate::node) fn weigh(state: &AcceptorState, from: Slot, to: Slot) -> u64 {
    state
        .votes(from)
        .take_while(|(slot, _)| *slot < to)
        .map(|(_, vote)| vote.command.weight() as u64)
        .sum()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::paxos::{Record, testing};

    fn command(weight: usize) -> Command {
        let Command::Request(mut request) = testing::command(1) else { unreachable!("a request") };
        request.body = Bytes::from(vec![0; weight - Command::Noop.weight()]);
        Command::Request(request)
    }

    /// The slots at which a snapshot is due, for commands of these weights.
    fn snapshot_slots(mut limit: LogLimit, weights: &[usize]) -> Vec<u64> {
        let is_due = |(slot, weight): &(u64, &usize)| limit.count(Slot(*slot), &command(**weight));
        (0..).zip(weights).filter(is_due).map(|(slot, _)| slot + 1).collect()
    }

    /// Fails if the length of commands does not count, or if the count continues after a snapshot
    /// at a multiple of the slots.
    #[test]
    fn a_snapshot_is_due_by_slots_or_by_bytes() {
        let limit =
            LogLimit::new(Pace { snapshot_slots: 4, ..Pace::NEVER }, 4000, SMALL_SNAPSHOT_BYTES);
        assert_eq!(snapshot_slots(limit, &[100; 9]), [4, 8]);
        assert_eq!(snapshot_slots(limit, &[500; 9]), [2, 4, 6, 8]);
        assert_eq!(snapshot_slots(limit, &[100, 100, 100, 900, 200, 900, 100]), [4, 6]);
        assert_eq!(snapshot_slots(limit, &[100, 5000, 5000]), [2, 3]);
    }

    /// Fails if a large state is written more often than its size allows, if the log of a huge one
    /// outgrows memory, or if a small one skips snapshots.
    #[test]
    fn snapshots_become_rarer_as_the_state_grows() {
        let megabyte = command(1 << 20);
        let in_memory = [(1, 8), (20, 24), (32, 32), (1000, 136)].map(|case| (false, case));
        for (spills, (state, interval)) in in_memory.into_iter().chain([(true, (900, 904))]) {
            let mut limit = LogLimit::new(Pace::NEVER, LOG_BYTES, SMALL_SNAPSHOT_BYTES);
            limit.set_snapshot_bytes(state << 20);
            let mut is_taken =
                |slot: &u64| limit.count(Slot(*slot), &megabyte) && limit.has_grown(spills);
            assert_eq!((1..1000).find(&mut is_taken), Some(interval), "{state} MiB");
        }
    }

    /// Fails if a state that outgrows its log gets no further snapshot, or gets one before it has
    /// doubled; or if one that grows slowly waits until then.
    #[test]
    fn a_growing_state_is_written_when_it_has_doubled() {
        let megabyte = command(1 << 20);
        for (growth_per_slot, expected) in [(4 << 20, [16, 48, 112]), (1 << 18, [88, 208, 368])] {
            let mut limit = LogLimit::new(Pace::NEVER, LOG_BYTES, SMALL_SNAPSHOT_BYTES);
            let mut stored = 64 << 20;
            let mut taken = Vec::new();
            for slot in 1..400 {
                let growth = (64 << 20) + slot * growth_per_slot - stored;
                if !limit.count(Slot(slot), &megabyte) {
                    continue;
                }
                limit.expect_growth(stored, growth);
                if limit.has_grown(true) {
                    limit.restart();
                    stored += growth;
                    taken.push(slot);
                }
            }
            assert_eq!(taken[..3], expected);
        }
    }

    /// Fails if the margin ignores the size of the commands, or is off by one slot.
    #[test]
    fn trim_margin_is_limited_by_command_size() {
        let weights = [100, 900, 600, 400, 100];
        let commands = weights.into_iter().map(command).collect();
        let state = AcceptorState::replay([Record::Learned { first: Slot(0), commands }]);
        let margin = |log_bytes, held, margin_slots| {
            let pace = Pace { margin_slots, ..Pace::NEVER };
            LogLimit::new(pace, log_bytes, SMALL_SNAPSHOT_BYTES).margin(&state, Slot(held)).0
        };
        assert_eq!(margin(u64::MAX, 4, 3), 1);
        assert_eq!(margin(4 * 2000, 4, 10), 0);
        assert_eq!(margin(4 * 1999, 4, 10), 1);
        assert_eq!(margin(4 * 1000, 4, 10), 2);
        assert_eq!(margin(4 * 399, 4, 10), 4, "none of it fits");
        assert_eq!(margin(4 * 1000, 9, 10), 3, "what is not logged yet weighs nothing");
    }
}
