//! Repairs the loss of slots below the start of the log, by a damaged snapshot or spilled file.
//!
//! The write-ahead log is intact, so the node has all its promises and votes, and goes on voting.
//! If it finds the gap at its start, it fetches the slots like those of a damaged log: by catch-up
//! or by a transfer. It does not lead until then. The slots after the gap come from its own spilled
//! files, because the only other copy may be on a member that is down.
//!
//! A node with a gap can bring no peer across it, and its next start would need the peers again.
//! The node therefore takes a snapshot once its state is beyond the gap. It cannot wait until one
//! is due: the next decision may need the vote of the peer that waits for this snapshot.

use std::sync::Arc;

use super::condition::Condition;
use super::node_message::Action;
use super::{Node, SnapshotJob};
use crate::paxos::Wal;
use crate::rsm::{ArchiveError, StateMachine};

impl<W: Wal, M: StateMachine> Node<W, M> {
    /// Whether this node still lacks slots that it has lost with a damaged file.
    pub(crate) fn is_repairing(&self) -> bool {
        self.replica.decided() < self.replica.state().trimmed()
    }

    /// Returns the next slots that this node lacks, if one of its spilled files has them.
    pub(super) fn relearn_spilled(&mut self) -> Result<Option<Action>, ArchiveError> {
        // A snapshot is about to replace the state, so the commands would be dropped or pile up.
        // They would also pile up behind a stalled slot.
        let awaits_snapshot =
            matches!(self.condition(), Condition::Dropped | Condition::Installing);
        if !self.is_repairing() || awaits_snapshot || !self.repairs.backlog.is_empty() {
            return Ok(None);
        }
        let first = self.replica.decided();
        let commands =
            self.compaction.read_spilled(first, &self.replica, self.executor.archive())?;
        Ok(commands.map(|commands| Action::Relearn(first, commands)))
    }

    /// Takes a snapshot if the stored one has lost the slots that lead from it to the log.
    pub(super) fn cover_lost_slots(&mut self) -> Result<(), Arc<ArchiveError>> {
        if self.condition() != Condition::Whole
            || !self.compaction.on_repair_tick(&self.replica, self.executor.applied())
        {
            return Ok(());
        }
        self.executor.reset_growth();
        self.write_snapshot(SnapshotJob::own(self.executor.freeze()))
    }
}
