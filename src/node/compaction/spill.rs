//! Spills the log of a node with a large state: moves decided commands to plain files.
//!
//! Snapshots of a large state are rare, so the log between them is too long for memory and for the
//! tail file. Whenever a snapshot is due, such a node therefore copies its applied commands to the
//! *spilled log* on another thread, and then trims them from the write-ahead log. A restart replays
//! the spilled log after the snapshot, and lagging peers catch up from it.
//!
//! A cluster with witnesses does not spill, because a witness trims only by snapshots.
//!
//! Invariant: the spilled log and the write-ahead log together hold every slot from the older
//! snapshot on, unless a peer's snapshot has replaced those slots, or a file is damaged (`repair`).

use std::sync::{Arc, OnceLock};

use super::Compaction;
use crate::node::recovery::StoredFiles;
use crate::paxos::{AcceptorState, Command, Config, Replica, Slot};
use crate::rsm::{Archive, ArchiveError, ArchiveStore, Executor, SnapshotToken, StateMachine};

/// The number of ticks between two jobs while obsolete files remain.
const REMOVAL_PAUSE_TICKS: u64 = 100;

/// The result of a job once it has finished: whether obsolete files remain.
type JobResult = Arc<OnceLock<bool>>;

/// The state of the spilled log.
#[derive(Clone, Debug, Default)]
pub(in crate::node) struct Spill {
    /// The store of the files; `None` if it has none, or if nobody would run the jobs.
    store: Option<Box<dyn ArchiveStore>>,
    /// The slot after the last one that this process has spilled durably.
    end: Slot,
    /// The first slot that the files must retain.
    keep_from: Slot,
    /// The slot of the older snapshot.
    older: Slot,
    /// The slot below which damaged files have left gaps.
    gaps_below: Slot,
    /// The last slot that no intact file had. A retry would only read the damaged file again, and
    /// repeat its warning.
    missing: Option<Slot>,
    /// Whether no files exist. An earlier process may have left some.
    is_empty: bool,
    is_due: bool,
    /// The tick at which a job is due because obsolete files remain.
    next_removal: Option<u64>,
    running: Option<RunningJob>,
}

#[derive(Clone, Debug)]
struct RunningJob {
    /// The slot after the last spilled one, once the job has finished.
    end: Slot,
    result: JobResult,
}

/// One update of the spilled log, which the driver runs on another thread.
#[derive(Debug)]
pub(crate) struct SpillJob {
    store: Box<dyn ArchiveStore>,
    first: Slot,
    commands: Vec<Command>,
    keep_from: Slot,
    result: JobResult,
}

impl SpillJob {
    /// Writes and syncs the files. The node sees the result at its next tick.
    ///
    /// # Errors
    ///
    /// If the disk fails. The node must then stop.
    pub(crate) fn run(mut self) -> Result<(), ArchiveError> {
        let has_obsolete = self.store.spill(self.first, &self.commands, self.keep_from)?;
        self.result.get_or_init(|| has_obsolete);
        Ok(())
    }
}

impl Spill {
    /// Returns the state at a start, with a job that resumes any interrupted removal.
    pub(in crate::node) fn on(files: &StoredFiles) -> Spill {
        let store = files.archive.can_spill().then(|| files.archive.clone_box());
        let older = SnapshotToken::of_older(&files.snapshots).map_or(Slot(0), SnapshotToken::slot);
        // Files become obsolete only below an older snapshot, so without one no job is due.
        Spill { store, keep_from: older, older, is_due: older > Slot(0), ..Spill::default() }
    }

    /// Advances the first retained slot to the older snapshot. If the receiver of a transfer
    /// `needs` earlier slots, the files are retained for one more snapshot.
    pub(super) fn on_older_snapshot(&mut self, older: Slot, needs: Option<Slot>) {
        self.keep_from = needs.unwrap_or(older).max(self.older).min(older);
        self.older = older;
        // Only a job removes files.
        self.is_due |= !self.is_empty;
    }

    /// Whether this node could spill its log.
    pub(super) fn is_possible(&self, config: &Config) -> bool {
        self.store.is_some() && config.witnesses.is_empty()
    }

    /// Makes a job due.
    pub(super) fn schedule(&mut self) {
        self.is_due = true;
    }

    /// Returns a job if one is due. The job spills the slots below `spill_below`, if that is given,
    /// and removes obsolete files.
    pub(super) fn take_job(
        &mut self,
        log: &AcceptorState,
        spill_below: Option<Slot>,
    ) -> Option<SpillJob> {
        // Each job continues the files of the one before, so a due job waits for a running one.
        if self.running.is_some() || !std::mem::take(&mut self.is_due) {
            return None;
        }
        // A snapshot makes a job due even on a node without files.
        let store = self.store.clone()?;
        // After a restart or a transfer, the write-ahead log begins above `end`.
        let first = self.end.max(log.trimmed());
        // A file holds consecutive slots, so the job ends at the first one that the log lacks.
        let commands: Vec<Command> = (first.0..spill_below.unwrap_or(first).0)
            .map_while(|slot| Some(log.vote(Slot(slot))?.command.clone()))
            .collect();
        let mut end = self.end;
        if commands.is_empty() {
            // The job removes the files from `first` on. If no earlier slot must be retained
            // either, all files are obsolete.
            self.is_empty |= first <= self.keep_from;
        } else {
            self.is_empty = false;
            end = first.plus(commands.len() as u64);
        }
        let result = JobResult::default();
        self.running = Some(RunningJob { end, result: Arc::clone(&result) });
        Some(SpillJob { store, first, commands, keep_from: self.keep_from, result })
    }

    /// Whether a job is running, or more files wait for their removal.
    pub(super) fn is_active(&self) -> bool {
        self.running.is_some() || self.next_removal.is_some()
    }

    /// Advances the timer, and collects a finished job. Returns the new end of the spilled log.
    pub(super) fn tick(&mut self, now: u64) -> Option<Slot> {
        if self.next_removal.is_some_and(|due| due <= now) {
            self.next_removal = None;
            self.is_due = true;
        }
        // Until the files are synced, the write-ahead log has the only durable copy of the slots.
        let RunningJob { end, result } = self.running.take_if(|job| job.result.get().is_some())?;
        // A job removes only a few files, with a pause between jobs, to leave the disk to commits.
        let has_obsolete = result.get() == Some(&true);
        self.next_removal = has_obsolete.then_some(now + REMOVAL_PAUSE_TICKS);
        // The job has only removed files, which allows no further trim.
        if end <= self.end {
            return None;
        }
        self.end = end;
        Some(end)
    }

    /// Returns the first slot from which this node can serve the whole log to a peer, and knows the
    /// members.
    pub(super) fn first_served(&self, replica: &Replica) -> Slot {
        self.first_retained(replica).max(self.gaps_below).min(replica.state().trimmed())
    }

    /// Like [`first_served`](Spill::first_served), but damaged files may have left gaps after it.
    fn first_retained(&self, replica: &Replica) -> Slot {
        let log = replica.state();
        // Without files, only the write-ahead log can be served. A witness never spills, but
        // `is_empty` may not show that: only a job sets it.
        if replica.config().is_witness() || self.store.is_none() || self.is_empty {
            return log.trimmed();
        }
        // A trim keeps only the last configuration below it, so earlier members are unknown.
        let members_since = log.members_at(log.trimmed()).map_or(Slot(0), |(since, _)| since);
        members_since.max(self.keep_from).min(log.trimmed())
    }
}

/// Reads, and gaps below the write-ahead log.
impl Compaction {
    /// Reads the commands of one file from slot `from` on, up to the write-ahead log. Returns
    /// `None` if no intact file has that slot.
    pub(in crate::node) fn read_spilled(
        &mut self,
        from: Slot,
        replica: &Replica,
        archive: &Archive,
    ) -> Result<Option<Vec<Command>>, ArchiveError> {
        if self.spill.missing == Some(from) {
            return Ok(None);
        }
        let mut commands = archive.read_spilled(from)?;
        // The core continues with the write-ahead log, and would end its chunk at a repeated slot.
        commands.truncate(replica.state().trimmed().since(from) as usize);
        if commands.is_empty() {
            self.spill.missing = Some(from);
            return Ok(None);
        }
        Ok(Some(commands))
    }

    /// Reads the commands for a catch-up request, if only the spilled log has the slot `from`.
    /// Intact files are served despite a gap, because they may close a gap of the peer's.
    pub(in crate::node) fn serve_spilled(
        &mut self,
        from: Slot,
        replica: &Replica,
        archive: &Archive,
    ) -> Result<Option<Vec<Command>>, ArchiveError> {
        // The core serves no slot that it has yet to learn again.
        let end = replica.state().trimmed().min(replica.decided());
        // Outside this range, the core answers from the write-ahead log, or it reports its trim
        // point, so that the peer fetches a snapshot.
        if !(self.spill.first_retained(replica)..end).contains(&from) {
            return Ok(None);
        }
        let commands = self.read_spilled(from, replica, archive)?;
        // A file is damaged or missing. Below the newest snapshot, the peer fetches that instead.
        // But the snapshot is of no use without the slots after it, so a gap there needs a new one.
        if commands.is_none() && from >= self.snapshot_slot() {
            self.on_gap_below(replica.state());
        }
        Ok(commands)
    }

    /// Records that the files have lost some slot below the start of this log.
    pub(in crate::node) fn on_gap_below(&mut self, log: &AcceptorState) {
        self.spill.gaps_below = log.trimmed();
    }

    /// Returns whether the node must take a snapshot now, because it cannot serve the slots after
    /// its newest one.
    pub(in crate::node) fn on_repair_tick(&mut self, replica: &Replica, applied: Slot) -> bool {
        let first_served = self.first_served(replica);
        let closes_gap = self.snapshot_slot() < first_served && first_served <= applied;
        // The snapshot that is being written may close the gap too.
        if !closes_gap || self.is_writing() || !self.pace.takes_snapshots() {
            return false;
        }
        // As on a node that restarts from this snapshot, or receives it.
        self.log_limit.restart();
        true
    }
}

/// Applies the spilled commands below `to`, up to the first that is missing or stalls.
pub(crate) fn replay_spilled<M: StateMachine>(
    executor: &mut Executor<M>,
    to: Slot,
) -> Result<(), Arc<ArchiveError>> {
    while executor.applied() < to {
        let commands = executor.archive().read_spilled(executor.applied())?;
        // The caller decides whether the missing slots matter.
        if commands.is_empty() {
            break;
        }
        for command in commands.iter().take(to.since(executor.applied()) as usize) {
            // A program that is older than the log must stop, not apply commands by old rules.
            executor.check_version(command)?;
            if executor.try_apply(executor.applied(), command).is_none() {
                return Ok(());
            }
        }
        // The spilled log may be larger than memory, and so may the entries of its commands.
        executor.archive_mut().flush()?;
    }
    Ok(())
}

/// Whether a trim below `end` would drop the configuration of `slot`. Configurations after `end`
/// do not count: a joining node knows its own from the start, and must trim while it catches up.
pub(super) fn trim_drops_members(state: &AcceptorState, end: Slot, slot: Slot) -> bool {
    state.members_at(end).is_some_and(|(since, _)| since > slot)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::{Incarnation, Members, NodeId, Record, Timing};

    /// Fails if a configuration that the node has not reached keeps its log in memory.
    #[test]
    fn only_a_reconfiguration_between_snapshot_and_trim_blocks_the_trim() {
        let config = Config::new(NodeId(0), Incarnation(1), 3, Timing::from_election(400));
        let state = AcceptorState::replay([(1, 10), (2, 90)].map(|(number, at)| Record::Members {
            at: Slot(at),
            members: Members { number, ..Members::first(&config) },
        }));
        for (snapshot, end, drops) in
            [(5, 9, false), (5, 10, true), (10, 89, false), (10, 90, true), (90, 99, false)]
        {
            assert_eq!(trim_drops_members(&state, Slot(end), Slot(snapshot)), drops, "at {end}");
        }
    }
}
