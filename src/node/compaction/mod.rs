//! Log compaction: decides when a node takes a snapshot, spills, trims its log, and removes cut
//! history.
//!
//! [`Compaction`] is told of applied commands, durable snapshots and ticks, and returns what the
//! node should do. It never waits for the disk. A new snapshot is a [`SnapshotJob`] for the driver,
//! which syncs the archive, then the snapshot, and reports [`Event::Kept`].
//!
//! A slot leaves the write-ahead log only once it is durable elsewhere: below the *older* of the
//! two stored snapshots, or in the spilled log. A witness trims by the snapshots of the replicas. A
//! trim spares a margin for lagging replicas. Within its size limit, the log or the spilled log
//! also retains the slots that the receiver of a transfer still needs.
//!
//! | file | subject |
//! |---|---|
//! | `log_limit` | when a snapshot is due; the size of the margin |
//! | `log_size` | the size of the log in memory |
//! | `snapshot_job` | the work of the snapshot writer |
//! | `trim` | how far the log may be trimmed, and in which steps |
//! | `spill` | the log of a large state, in files |
//! | `reclaim` | the removal of cut entries from the disk |
//! | `witness_log` | the log of a witness, which takes no snapshots |
//!
//! [`Event::Kept`]: super::Event::Kept

mod log_limit;
mod log_size;
mod reclaim;
mod snapshot_job;
mod spill;
#[cfg(test)]
mod tests;
mod trim;
mod witness_log;

use std::sync::Arc;

use super::transfer::Offered;
use crate::paxos::{AcceptorState, Command, Config, Input, NodeId, Replica, Retain, Slot};
use crate::rsm::executor::CHECKPOINT_SLOTS;
use crate::rsm::{Archive, ArchiveError, Extent, SnapshotBytes, SnapshotToken};
use log_limit::LogLimit;
use log_size::LogSize;
use reclaim::Reclaim;
use trim::Trim;
use witness_log::WitnessLog;

pub use log_limit::LOG_BYTES;
pub(super) use log_limit::{SMALL_SNAPSHOT_BYTES, weigh};
pub(crate) use snapshot_job::SnapshotJob;
pub(super) use spill::Spill;
pub(crate) use spill::{SpillJob, replay_spilled};

const CHUNK_BYTES: usize = 256 << 10;

/// The settings for snapshots, trims, transfers, and state comparisons between nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pace {
    /// The number of slots between snapshots; fewer if commands are large (see `LOG_BYTES`).
    pub snapshot_slots: u64,
    /// The number of slots to keep in the log below the older snapshot, for nodes that lag.
    pub margin_slots: u64,
    /// The bytes of snapshot or archive data per transfer message; a transfer uses at most 256 KiB.
    /// Buffered archive entries are also flushed when they exceed this size.
    pub chunk_bytes: usize,
    /// The number of slots between state hash comparisons, or 0 for none. Must be the same on all
    /// nodes.
    pub checkpoint_slots: u64,
    /// The maximum number of slots in the log of a witness. With a longer log, the witness fetches
    /// a replica's snapshot and archive.
    pub witness_log_slots: u64,
}

impl Pace {
    /// No snapshots: the log keeps everything.
    pub const NEVER: Pace = Pace {
        snapshot_slots: u64::MAX,
        margin_slots: 0,
        chunk_bytes: CHUNK_BYTES,
        checkpoint_slots: CHECKPOINT_SLOTS,
        witness_log_slots: u64::MAX,
    };

    fn takes_snapshots(&self) -> bool {
        self.snapshot_slots != u64::MAX
    }
}

impl Default for Pace {
    fn default() -> Pace {
        Pace {
            snapshot_slots: 10_000,
            margin_slots: 10_000,
            witness_log_slots: 100_000,
            ..Pace::NEVER
        }
    }
}

/// A node's snapshots, and the parts of its log and archive that they make obsolete.
#[derive(Clone, Debug)]
pub(super) struct Compaction {
    pace: Pace,
    /// The newest durable snapshot, which other nodes can fetch.
    newest: Option<Offered>,
    /// The snapshots that are being written to disk.
    pending: Vec<SnapshotJob>,
    /// The size up to which a snapshot is taken whenever it is due.
    small_bytes: u64,
    log_limit: LogLimit,
    log_size: LogSize,
    trim: Trim,
    spill: Spill,
    reclaim: Reclaim,
    witness_log: WitnessLog,
}

/// The start.
impl Compaction {
    pub(super) fn new(pace: Pace, small_bytes: u64, newest: Option<Offered>) -> Compaction {
        // A finite limit would make snapshots due by size, even with `Pace::NEVER`.
        let log_bytes = if pace.takes_snapshots() { LOG_BYTES } else { u64::MAX };
        Compaction {
            pace,
            newest,
            pending: Vec::new(),
            small_bytes,
            log_limit: LogLimit::new(pace, log_bytes, small_bytes),
            log_size: LogSize::default(),
            trim: Trim::default(),
            spill: Spill::default(),
            reclaim: Reclaim::default(),
            witness_log: WitnessLog::default(),
        }
    }

    /// Gives the spilled log its files.
    pub(super) fn spill_to(&mut self, spill: Spill) {
        self.spill = spill;
    }

    /// Sets the size limit of the log. The caller must [count](Compaction::count_log) it again.
    pub(super) fn limit_log(&mut self, log_bytes: u64) {
        self.log_limit = LogLimit::new(self.pace, log_bytes, self.small_bytes);
    }

    /// Counts the commands that were applied since the newest snapshot. Without them, the next
    /// snapshot would be due at another slot than on the replicas that have not restarted.
    pub(super) fn count_log(&mut self, log: &AcceptorState, archive: &Archive, applied: Slot) {
        self.log_limit.set_snapshot_bytes(self.newest_bytes());
        // The slots between the snapshot and the write-ahead log are in the spilled log. A file
        // that cannot be read ends their count, which only shifts this node's next snapshots.
        let mut slot = self.snapshot_slot();
        while slot < log.trimmed()
            && let Ok(commands) = archive.read_spilled(slot)
            && !commands.is_empty()
        {
            for command in commands.iter().take(log.trimmed().since(slot) as usize) {
                self.log_limit.count(slot, command);
                slot = slot.next();
            }
        }
        for (slot, vote) in log.votes(self.snapshot_slot()) {
            // Later commands are counted when they are applied.
            if slot >= applied {
                break;
            }
            self.log_limit.count(slot, &vote.command);
        }
    }

    /// Reads which entries of the archive the snapshots need with which this node has started.
    pub(super) fn find_bases(
        &mut self,
        stored: &[(Slot, SnapshotBytes)],
        archive: Extent,
    ) -> Result<(), ArchiveError> {
        self.reclaim.find_bases(stored, archive)
    }

    pub(super) fn pace(&self) -> &Pace {
        &self.pace
    }
}

/// Snapshots.
impl Compaction {
    pub(super) fn newest(&self) -> Option<&Offered> {
        self.newest.as_ref()
    }

    /// The slot of the newest durable snapshot.
    pub(super) fn snapshot_slot(&self) -> Slot {
        self.newest.as_ref().map_or(Slot(0), Offered::slot)
    }

    pub(super) fn newest_bytes(&self) -> u64 {
        self.newest.as_ref().map_or(0, Offered::length)
    }

    pub(super) fn is_writing(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Counts an applied command. Returns whether a snapshot is due after its slot.
    pub(super) fn count(&mut self, slot: Slot, command: &Command) -> bool {
        self.log_limit.count(slot, command)
    }

    /// Returns whether the node must take the snapshot that `command` has made due. `cut` is the
    /// part of the archive that is cut, and `growth` measures the state against the last snapshot.
    pub(super) fn on_due(
        &mut self,
        command: &Command,
        config: &Config,
        cut: Extent,
        growth: impl FnOnce() -> u64,
    ) -> bool {
        // Only a new snapshot frees the disk of the cut entries, however little the log has grown.
        if *command == Command::Retain(Retain::Snapshot) && self.holds_history_back(cut) {
            self.log_limit.force_next();
        }
        // The expected size includes the growth of the state, except in three cases. Before the
        // first snapshot it stays 0, so that a log is spilled only beside a snapshot that peers can
        // fetch. During a write, the growth counts from a snapshot of unknown size.
        // And a node that cannot spill may have a witness, which limits its log by the size of a
        // stored snapshot. Rarer snapshots could exceed that limit, and make it fetch copies.
        if self.newest.is_some() && !self.is_writing() && self.spill.is_possible(config) {
            self.log_limit.expect_growth(self.newest_bytes(), growth());
        }
        // The log of a large state leaves memory now, whether or not the snapshot is taken.
        let spills = self.spills(config);
        if spills {
            self.spill.schedule();
        }
        // Frozen states would pile up in memory behind a slow disk. And a large state that is
        // written whenever a snapshot is due would cost many times as much as the log.
        if self.is_writing() || !self.log_limit.has_grown(spills) {
            return false;
        }
        self.log_limit.restart();
        true
    }

    /// Registers a snapshot for the writer. The archive must be flushed.
    pub(super) fn begin_write(&mut self, job: SnapshotJob) {
        self.pending.push(job);
    }

    /// Records that the snapshot at `slot` is durable. The store has kept only it and `older`.
    pub(super) fn on_durable(&mut self, slot: Slot, older: Option<SnapshotToken>, now: u64) {
        // The slot comes from the node's caller. Only a pending snapshot has a job to offer.
        let Some(at) = self.pending.iter().position(|job| job.slot() == slot) else { return };
        let stored = self.pending.swap_remove(at).stored().expect("the job has run");
        self.log_limit.set_snapshot_bytes(stored.length());
        self.reclaim.on_stored(&stored, older, now);
        self.newest = Some(stored);
    }

    /// Records a received snapshot, below whose base the archive may have a gap.
    pub(super) fn on_installed(&mut self, base: Extent) {
        self.reclaim.on_installed(base);
    }

    /// Records that a received snapshot has replaced the state. The source has restarted its count
    /// at that slot, so the next snapshot is due at the same slot on both.
    pub(super) fn on_state_replaced(&mut self) {
        self.log_limit.restart();
    }

    /// Stops offering the snapshots and trimming by them, because the store has dropped them.
    pub(super) fn on_snapshots_dropped(&mut self) {
        self.newest = None;
        self.reclaim.on_dropped();
        self.trim.cancel();
    }
}

/// Trims.
impl Compaction {
    /// Allows a trim below the older of the two stored snapshots, except for the margin. The newer
    /// one does not count: if it is damaged, a restart needs the log from the older one on.
    pub(super) fn allow_trim(&mut self, older: Slot, log: &AcceptorState) {
        self.trim.allow(self.log_limit.margin(log, older));
    }

    /// Whether the log can retain the slots from `first` on for the receiver of a transfer. Without
    /// a limit, one slow receiver could fill this node's memory.
    pub(super) fn can_retain(&self, first: Slot, replica: &Replica) -> bool {
        // The spilled log has its own limit, and retains the slots for only one more snapshot.
        if first < self.first_served(replica) {
            return false;
        }
        // A receiver that holds no trim back costs no memory, however much it needs.
        first >= self.trim.allowed()
            || weigh(replica.state(), first, replica.decided()) <= self.log_limit.receiver_bytes()
    }

    /// Plans a trim that spares the slots from `needed` on, and returns its first step.
    pub(super) fn begin_trim(
        &mut self,
        needed: Option<Slot>,
        log: &AcceptorState,
        now: u64,
    ) -> Option<Input> {
        self.trim.begin(log.trimmed(), needed, self.log_limit.is_long(), now).map(Input::Trim)
    }

    /// Whether a trim, a spill or a removal of files is under way. Each advances with the ticks.
    pub(super) fn has_work_for_ticks(&self) -> bool {
        self.trim.has_steps() || self.spill.is_active() || self.reclaim.is_removing()
    }

    /// Returns the next step of a long trim, if it is due.
    pub(super) fn continue_trim(&mut self, now: u64) -> Option<Input> {
        self.trim.due_step(now).map(Input::Trim)
    }

    /// Updates and returns the size of the decided commands in the log, in bytes.
    pub(super) fn measure_log(&mut self, replica: &Replica) -> u64 {
        self.log_size.measure(replica)
    }

    /// Whether the log is larger than regular snapshots allow.
    pub(super) fn is_log_over_limit(&mut self, replica: &Replica) -> bool {
        self.measure_log(replica) > self.log_limit.bytes_max()
    }

    /// Whether the log exceeds its limit by half. A witness begins a copy at the limit itself, so
    /// only a long copy gets this far.
    pub(super) fn is_log_far_over_limit(&mut self, replica: &Replica) -> bool {
        let limit = self.log_limit.bytes_max();
        self.measure_log(replica) > limit.saturating_add(limit / 2)
    }

    /// Returns the trim of the slots that a quorum's snapshots cover, if a witness has such slots.
    pub(super) fn trim_witness(&mut self, replica: &Replica) -> Option<Input> {
        self.measure_log(replica);
        self.witness_log.trim(replica, &self.log_limit).map(Input::Trim)
    }

    /// Whether the log of a witness exceeds its maximum size.
    pub(super) fn is_witness_log_long(&self, replica: &Replica) -> bool {
        let slots = replica.decided().since(replica.state().trimmed());
        // The replicas of a large state skip snapshots, so a longer log is normal there.
        slots > self.pace.witness_log_slots.max(self.log_limit.witness_slots())
            || self.log_size.bytes() > self.log_limit.bytes_max()
    }
}

/// The spilled log.
impl Compaction {
    /// Whether the log between two snapshots goes to the spilled log.
    fn spills(&self, config: &Config) -> bool {
        self.spill.is_possible(config) && self.log_limit.is_state_large()
    }

    /// Lets the files below the older snapshot go, unless a receiver has `needed` them.
    pub(super) fn release_spilled(&mut self, older: Slot, needed: Option<Slot>) {
        self.spill.on_older_snapshot(older, needed);
    }

    /// Returns the next update of the spilled log, if one is due and none is running.
    pub(super) fn take_spill_job(&mut self, replica: &Replica, applied: Slot) -> Option<SpillJob> {
        // A state that has become small needs only the removal of its old files.
        let spill_below = self.spills(replica.config()).then_some(applied);
        self.spill.take_job(replica.state(), spill_below)
    }

    /// Returns the trim of the slots that a job has spilled since the last tick, if any.
    pub(super) fn trim_spilled(&mut self, log: &AcceptorState, now: u64) -> Option<Input> {
        let end = self.spill.tick(now)?;
        let mut below = self.log_limit.margin(log, end);
        // A transfer needs the configuration of its snapshot, which only the write-ahead log has.
        // Testing `end` is conservative, as `below <= end`: a reconfiguration within the margin is
        // harmless to this trim, but already forces the snapshot that a later trim needs.
        if spill::trim_drops_members(log, end, self.snapshot_slot()) {
            below = below.min(self.snapshot_slot());
            // The log stays in memory until a snapshot follows the reconfiguration. The one that is
            // being written may do so; if not, the next spill comes here again.
            if !self.is_writing() {
                self.log_limit.force_next();
            }
        }
        Some(Input::Trim(below))
    }

    /// The first slot from which this node can serve the whole log, and knows the members.
    pub(super) fn first_served(&self, replica: &Replica) -> Slot {
        self.spill.first_served(replica)
    }
}

/// Cut history.
impl Compaction {
    /// The slot from which the stored archive has no gap.
    pub(super) fn first_stored(&self) -> Slot {
        self.reclaim.first_stored()
    }

    /// The first slot of the archive that any stored snapshot needs.
    pub(super) fn first_needed_entry(&self) -> Slot {
        self.reclaim.first_needed()
    }

    /// See [`Reclaim::newest_cut_snapshot`].
    pub(super) fn newest_cut_snapshot(&self) -> Slot {
        self.reclaim.newest_cut_snapshot()
    }

    /// Removes a batch of the cut entries that no snapshot needs, nor a receiver from `needed` on.
    pub(super) fn remove_cut(
        &mut self,
        needed: Option<Slot>,
        archive: &mut Archive,
    ) -> Result<(), Arc<ArchiveError>> {
        self.reclaim.remove(needed, archive)
    }

    /// Returns the leader, if this node should now ask it to make a snapshot due. `cut` is the part
    /// of the archive that is cut.
    pub(super) fn request_snapshot(
        &mut self,
        cut: Extent,
        replica: &Replica,
        now: u64,
    ) -> Option<NodeId> {
        // The snapshot that is being written may be enough, and so may those that the log ahead of
        // a lagging node has ordered.
        if !self.holds_history_back(cut) || self.is_writing() || replica.is_behind() {
            return None;
        }
        let leader = replica.leader()?;
        let election_ticks = replica.config().timing.election_ticks;
        self.reclaim.may_ask(election_ticks, self.newest_bytes(), now).then_some(leader)
    }

    /// Returns the command that makes a snapshot due. Requests of several members within an
    /// election timeout share one.
    pub(super) fn order_snapshot(&mut self, config: &Config, now: u64) -> Option<Command> {
        let is_due = self.reclaim.may_propose(config.timing.election_ticks, now);
        is_due.then_some(Command::Retain(Retain::Snapshot))
    }

    /// Whether a stored snapshot needs entries that are cut by now, and a new one can replace it.
    fn holds_history_back(&self, cut: Extent) -> bool {
        self.pace.takes_snapshots() && self.reclaim.first_needed() < cut.end
    }
}
