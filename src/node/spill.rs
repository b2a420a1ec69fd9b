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
//! snapshot on, unless a peer's snapshot has replaced those slots.

use std::sync::{Arc, OnceLock};

use super::Node;
use super::recovery::StoredFiles;
use crate::paxos::{AcceptorState, Command, Input, NodeId, Slot, StoreMark, Wal};
use crate::rsm::{ArchiveError, ArchiveStore, Executor, SnapshotToken, StateMachine};

/// The number of ticks between two jobs while obsolete files remain.
const REMOVAL_PAUSE_TICKS: u64 = 100;

/// The result of a job once it has finished: whether obsolete files remain.
type JobResult = Arc<OnceLock<bool>>;

/// The state of the spilled log.
#[derive(Clone, Debug, Default)]
pub(super) struct Spill {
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
    /// Whether no files exist. An earlier process may have left some.
    is_empty: bool,
    is_due: bool,
    /// The tick at which a job is due because obsolete files remain.
    next_removal: Option<u64>,
    /// The end of the running job's commands, and its result.
    running: Option<(Slot, JobResult)>,
}

/// One update of the spilled log, which the caller of a streaming node runs on another thread.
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
    pub(super) fn on(files: &StoredFiles) -> Spill {
        let store = files.archive.can_spill().then(|| files.archive.clone_box());
        let older = SnapshotToken::of_older(&files.snapshots).map_or(Slot(0), SnapshotToken::slot);
        Spill { store, keep_from: older, older, is_due: older > Slot(0), ..Spill::default() }
    }

    /// Advances the first retained slot to the older snapshot. If the receiver of a transfer
    /// `needs` earlier slots, the files are retained for one more snapshot.
    pub(super) fn on_older_snapshot(&mut self, older: Slot, needs: Option<Slot>) {
        self.keep_from = needs.unwrap_or(older).max(self.older).min(older);
        self.older = older;
        self.is_due |= !self.is_empty;
    }
}

/// Applies the spilled commands below `to`, up to the first missing one.
pub(crate) fn replay_spilled<M: StateMachine>(
    executor: &mut Executor<M>,
    to: Slot,
) -> Result<(), Arc<ArchiveError>> {
    while executor.applied() < to {
        let commands = executor.archive().read_spilled(executor.applied())?;
        if commands.is_empty() {
            break;
        }
        for command in commands.iter().take(to.since(executor.applied()) as usize) {
            executor.check_version(command)?;
            executor.apply(executor.applied(), command);
        }
        executor.archive_mut().flush()?;
    }
    Ok(())
}

/// Whether a trim below `end` would drop the configuration of `slot`. Configurations after `end`
/// do not count: a joining node knows its own from the start, and must trim while it catches up.
fn trim_drops_members(state: &AcceptorState, end: Slot, slot: Slot) -> bool {
    state.members_at(end).is_some_and(|(since, _)| since > slot)
}

impl<W: Wal, M: StateMachine> Node<W, M> {
    /// Whether the log between two snapshots goes to the spilled log.
    pub(super) fn spills(&self) -> bool {
        self.can_spill() && self.schedule.log_limit.is_state_large()
    }

    fn can_spill(&self) -> bool {
        self.spill.store.is_some() && self.replica.config().witnesses.is_empty()
    }

    /// Adds the growth of the state to the expected size of the next snapshot. A node that cannot
    /// spill uses the size of the last snapshot, which is all that a witness knows.
    pub(super) fn estimate_snapshot(&mut self) {
        if let Some(newest) = &self.schedule.offered
            && self.schedule.pending.is_empty()
            && self.can_spill()
        {
            let bytes = newest.length().saturating_add(self.executor.growth());
            self.schedule.log_limit.set_snapshot_bytes(bytes);
        }
    }

    /// Adds the spilled commands since the newest snapshot to the log's byte count.
    pub(super) fn count_spilled(&mut self) {
        let (mut slot, trimmed) = (self.durable_slot(), self.replica.state().trimmed());
        while slot < trimmed
            && let Ok(commands) = self.executor.archive().read_spilled(slot)
            && !commands.is_empty()
        {
            for command in commands.iter().take(trimmed.since(slot) as usize) {
                self.schedule.log_limit.count(slot, command);
                slot = slot.next();
            }
        }
    }

    /// Schedules a job, because a snapshot is due.
    pub(super) fn spill_if_large(&mut self) {
        self.spill.is_due |= self.spills();
    }

    /// Returns a job that the caller of a [streaming](Node::open_streaming) node must run.
    pub(crate) fn take_spill_job(&mut self) -> Option<SpillJob> {
        if self.spill.running.is_some() || !std::mem::take(&mut self.spill.is_due) {
            return None;
        }
        let (store, state) = (self.spill.store.clone()?, self.replica.state());
        let first = self.spill.end.max(state.trimmed());
        let to = if self.spills() { self.executor.applied() } else { first };
        let commands: Vec<Command> = (first.0..to.0)
            .map_while(|slot| Some(state.vote(Slot(slot))?.command.clone()))
            .collect();
        let (keep_from, result) = (self.spill.keep_from, Arc::default());
        self.spill.is_empty = commands.is_empty() && (self.spill.is_empty || first <= keep_from);
        let end =
            if commands.is_empty() { self.spill.end } else { first.plus(commands.len() as u64) };
        self.spill.running = Some((end, Arc::clone(&result)));
        Some(SpillJob { store, first, commands, keep_from, result })
    }

    /// Trims the slots that a finished job has spilled, except for the margin. Schedules the next
    /// removal of obsolete files.
    pub(super) fn tick_spill(&mut self) {
        let now = self.schedule.now;
        self.spill.is_due |= self.spill.next_removal.take_if(|due| *due <= now).is_some();
        let done = self.spill.running.take_if(|(_, result)| result.get().is_some());
        let Some((end, result)) = done else { return };
        let has_obsolete = result.get() == Some(&true);
        self.spill.next_removal = has_obsolete.then_some(now + REMOVAL_PAUSE_TICKS);
        if end > self.spill.end {
            self.spill.end = end;
            // An earlier release would report the trimmed slots as lost.
            self.persister.mark_store(StoreMark::Versioned);
            let mut below = self.below_margin(end);
            // A transfer needs the configuration of its snapshot.
            if trim_drops_members(self.replica.state(), end, self.durable_slot()) {
                below = below.min(self.durable_slot());
                if self.schedule.pending.is_empty() {
                    self.schedule.log_limit.force_next();
                }
            }
            self.first.push(Input::Trim(below));
        }
    }

    /// Returns the first slot from which this node can serve the whole log to a peer, and knows the
    /// members.
    pub(super) fn first_served(&self) -> Slot {
        let (Spill { keep_from, gaps_below, .. }, state) = (&self.spill, self.replica.state());
        let trimmed = state.trimmed();
        let since = state.members_at(trimmed).map_or(Slot(0), |(since, _)| since);
        match self.is_witness() || self.spill.store.is_none() || self.spill.is_empty {
            true => trimmed,
            false => since.max(*keep_from).max(*gaps_below).min(trimmed),
        }
    }

    /// Prepares the answer to a catch-up request for a trimmed slot, if the files hold that slot.
    pub(super) fn load_spilled(&mut self, peer: NodeId, from: Slot) -> Result<(), ArchiveError> {
        let trimmed = self.replica.state().trimmed();
        if !(self.first_served()..trimmed).contains(&from) {
            return Ok(());
        }
        let mut commands = self.executor.archive().read_spilled(from)?;
        if commands.is_empty() && from >= self.durable_slot() {
            // The newest snapshot is of no use without the slots after it.
            self.spill.gaps_below = trimmed;
            self.schedule.log_limit.force_next();
        }
        commands.truncate(trimmed.since(from) as usize);
        self.replica.serve_trimmed(peer, from, commands);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::{Config, Incarnation, Members, Record, Timing};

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
