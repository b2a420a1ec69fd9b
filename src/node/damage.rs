//! Carries out the repair of damaged files, and keeps the node going until that is done.
//!
//! | damage | until the repair | repair |
//! |---|---|---|
//! | archive entries | reads of those slots wait | copies from the peers: `history_repair` |
//! | a snapshot or a spilled file | transfers from that snapshot wait | a new snapshot |
//!
//! A cut of the history reads entries while its slot is applied. If one of them is damaged, the
//! executor stalls, and later commands wait in a backlog. The node goes on voting, as it does while
//! it installs a snapshot.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use super::condition::Condition;
use super::history_repair::{HistoryRepair, Lent, Progress, RepairMessage, Unrepaired};
use super::node_message::{Action, NodeMessage};
use super::transfer::Offered;
use super::{Node, Output, SnapshotJob};
use crate::paxos::{Command, NodeId, Replica, Slot, Wal};
use crate::rsm::repair::{Repairer, StoredFile};
use crate::rsm::{ArchiveError, Extent, StateMachine};
use crate::wire::client::Refusal;

/// What a node knows of damage in its files.
#[derive(Clone, Debug, Default)]
pub(super) struct Repairs {
    history: HistoryRepair,
    /// The decided commands that wait behind a stalled executor, beginning with the stalled one.
    pub(super) backlog: VecDeque<(Slot, Command)>,
    /// The first slot that was not decided at the start. Applying an earlier one is a replay.
    pub(super) replayed_below: Slot,
    /// The time at which a stalled slot is tried again, even without a repair.
    retry_at: u64,
    /// The number of peers that a stalled node has asked for a snapshot.
    sources_tried: usize,
    /// Whether a restart would need a damaged snapshot or spilled file.
    needs_snapshot: bool,
    /// The number of repairs since the start.
    count: u64,
}

impl Repairs {
    /// Whether a repair is under way or about to begin.
    pub(super) fn is_active(&self) -> bool {
        self.needs_snapshot || self.history.is_active()
    }

    /// Begins with the decided commands that the replay of the log has not applied.
    pub(super) fn after_replay(replica: &Replica, stalled_at: Option<Slot>) -> Repairs {
        let decided = replica.decided();
        let votes = replica.state().votes(stalled_at.unwrap_or(decided));
        let waiting = votes.take_while(|(slot, _)| *slot < decided);
        let backlog = waiting.map(|(slot, vote)| (slot, vote.command.clone())).collect();
        Repairs { backlog, replayed_below: decided, ..Repairs::default() }
    }
}

impl<W: Wal, M: StateMachine> Node<W, M> {
    /// The damaged parts of the history that this node has tried to repair in vain.
    pub(crate) fn unrepaired(&self) -> impl Iterator<Item = &Unrepaired> {
        self.repairs.history.unrepaired()
    }

    /// The number of repairs of files since the start.
    pub(crate) fn repair_count(&self) -> u64 {
        self.repairs.count
    }

    /// If no repair of this slot is in sight, returns the slots that a reader may skip.
    pub(super) fn lost_at(&self, slot: Slot) -> Option<Range<Slot>> {
        self.repairs.history.lost_at(slot)
    }

    /// Refuses a query whose page from this slot could not be read.
    pub(super) fn refuse_unread(&self, slot: Slot) -> Refusal {
        self.lost_at(slot).map_or(Refusal::Busy, Refusal::Lost)
    }

    /// The part of the archive that this node no longer needs.
    fn cut_entries(&self) -> Extent {
        // A witness applies no cuts, and has only the copy of a replica's snapshot.
        if self.is_witness() {
            return self.compaction.newest().map(Offered::base).unwrap_or_default();
        }
        self.executor.retention().base()
    }

    /// Looks at the files in which a read has failed, and advances the repairs.
    pub(super) fn tick_repairs(
        &mut self,
        actions: &mut Vec<Action>,
        outputs: &mut Vec<Output>,
    ) -> Result<(), Arc<ArchiveError>> {
        let Some(Repairer(files)) = self.executor.archive().repairer().cloned() else {
            return Ok(());
        };
        while let Some(file) = files.take_suspect() {
            match file {
                StoredFile::Segment(slot) => self.repairs.history.suspect(slot, self.cut_entries()),
                StoredFile::Snapshot(slot) => self.on_damaged_snapshot(slot),
                StoredFile::Spilled(first) => self.on_damaged_spill(first),
            }
        }
        self.replace_damaged_snapshot()?;
        // The entries of a dropped state are about to be replaced.
        if self.condition() == Condition::Dropped {
            self.repairs.history = HistoryRepair::default();
            return Ok(());
        }
        // A transfer removes the entries that its snapshot has cut, which would look like damage.
        if !self.transfers.is_receiving() || self.executor.is_stalled() {
            self.step_repair(actions, outputs, HistoryRepair::tick)?;
        }
        if self.executor.is_stalled() && self.now >= self.repairs.retry_at {
            self.repairs.retry_at = self.now + self.replica.config().timing.election_ticks;
            self.retry_stalled_slot(outputs)?;
        }
        Ok(())
    }

    /// Tries the ways out of a stall that no repair has ended.
    fn retry_stalled_slot(&mut self, outputs: &mut Vec<Output>) -> Result<(), Arc<ArchiveError>> {
        // The cause of the failed read may have passed. A retry would abort a transfer, though.
        if !self.transfers.is_receiving() {
            self.apply_backlog(outputs)?;
        }
        // The peers may have made the cut, and removed its entries. Their snapshots have passed the
        // stalled slot then.
        let is_stuck = self.transfers.is_receiving() || self.unrepaired().next().is_some();
        if self.executor.is_stalled() && is_stuck {
            let config = self.replica.config();
            let replicas = config.peers().filter(|peer| !config.witnesses.contains(peer));
            let replicas = Vec::from_iter(replicas);
            self.repairs.sources_tried += 1;
            if let Some(peer) = replicas.get(self.repairs.sources_tried % replicas.len().max(1)) {
                self.fetch_from(*peer);
            }
        }
        Ok(())
    }

    pub(super) fn on_repair_message(
        &mut self,
        from: NodeId,
        message: RepairMessage,
        actions: &mut Vec<Action>,
        outputs: &mut Vec<Output>,
    ) -> Result<(), Arc<ArchiveError>> {
        // The requested entries may not be in this node's files yet.
        if matches!(message, RepairMessage::Want(_)) {
            self.executor.archive_mut().flush()?;
        }
        let chunk_bytes = self.compaction.pace().chunk_bytes;
        self.step_repair(actions, outputs, |history, lent| {
            history.on_message(from, message, chunk_bytes, lent)
        })
    }

    fn step_repair(
        &mut self,
        actions: &mut Vec<Action>,
        outputs: &mut Vec<Output>,
        step: impl FnOnce(&mut HistoryRepair, Lent<'_>) -> Result<Option<Progress>, ArchiveError>,
    ) -> Result<(), Arc<ArchiveError>> {
        let Some(Repairer(files)) = self.executor.archive().repairer() else { return Ok(()) };
        let lent = Lent {
            files: &**files,
            base: self.cut_entries(),
            config: self.replica.config(),
            versions: &self.peers.versions,
            now: self.now,
        };
        match step(&mut self.repairs.history, lent)? {
            Some(Progress::Send(to, message)) => {
                actions.push(Action::Send(to, NodeMessage::Repair(message)));
            }
            Some(Progress::Repaired) => {
                self.repairs.count += 1;
                if self.executor.is_stalled() && !self.transfers.is_installing() {
                    self.apply_backlog(outputs)?;
                }
            }
            Some(Progress::Failed) | None => (),
        }
        Ok(())
    }

    /// Applies the commands that have waited, as far as the executor gets.
    fn apply_backlog(&mut self, outputs: &mut Vec<Output>) -> Result<(), Arc<ArchiveError>> {
        let mut backlog = std::mem::take(&mut self.repairs.backlog);
        while self.repairs.backlog.is_empty()
            && let Some((slot, command)) = backlog.pop_front()
        {
            self.apply_decided(slot, command, outputs)?;
        }
        self.repairs.backlog.append(&mut backlog);
        Ok(())
    }

    pub(super) fn on_damaged_snapshot(&mut self, slot: Slot) {
        let Some(Repairer(files)) = self.executor.archive().repairer() else { return };
        // A witness cannot take a snapshot, and its start checks the copies that it has.
        // The writer holds the lock of the snapshots while it syncs, and replaces one anyway.
        if !self.is_witness() && !self.compaction.is_writing() {
            files.condemn_snapshot(slot);
            self.repairs.needs_snapshot = true;
        }
    }

    fn on_damaged_spill(&mut self, first: Slot) {
        // The log still has the slots of a file that is torn, or is being written.
        let first = first.max(self.compaction.snapshot_slot());
        let is_needed = first < self.replica.state().trimmed() && !self.replica.lacks_state();
        let read = || self.executor.archive().read_spilled(first);
        if is_needed && !self.is_witness() && !read().is_ok_and(|commands| !commands.is_empty()) {
            self.repairs.needs_snapshot = true;
        }
    }

    /// Takes a snapshot, after which a restart needs no older file.
    fn replace_damaged_snapshot(&mut self) -> Result<(), Arc<ArchiveError>> {
        // A node that still fetches lost slots takes a snapshot when it has them.
        let is_possible = self.condition() == Condition::Whole
            && !self.compaction.is_writing()
            && !self.is_repairing()
            && !self.replica.is_behind_snapshot();
        if !self.repairs.needs_snapshot || !is_possible {
            return Ok(());
        }
        self.repairs.needs_snapshot = false;
        self.repairs.count += 1;
        self.executor.reset_growth();
        self.write_snapshot(SnapshotJob::own(self.executor.freeze()))
    }
}
