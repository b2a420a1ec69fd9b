//! The damage in a machine's store, and the slots that it has cost the node.

use std::ops::Range;

use super::Machine;
use crate::node::{self, StoredFiles};
use crate::paxos::{AcceptorState, Slot};
use crate::rsm::{ArchiveStore, SnapshotStore};
use crate::sim::world::state_machine::SimStateMachine;

impl Machine {
    /// Whether the log or a file was ever damaged other than by crashes.
    pub(crate) fn is_damaged(&self) -> bool {
        self.disk.is_rotten() || self.archive.is_rotten()
    }

    /// The trimmed slots that a running node has yet to learn again, because of a damaged file.
    fn slots_to_repair(&self) -> Range<Slot> {
        let replica = self.node.as_ref().map(|it| it.replica());
        replica.map_or(Slot(0)..Slot(0), |it| it.decided()..it.state().trimmed())
    }

    pub(crate) fn is_repairing(&self) -> bool {
        !self.slots_to_repair().is_empty()
    }

    /// Returns the first slot whose decision is not in the log, or was lost with a file.
    pub(crate) fn first_missing_slot(&self) -> Slot {
        if self.is_repairing() {
            return self.slots_to_repair().start;
        }
        self.disk.inspect(AcceptorState::known)
    }

    /// Whether a running node has lost a trimmed slot, so that only a peer can supply it.
    pub(crate) fn has_lost_slot(&self, slot: Slot) -> bool {
        self.slots_to_repair().contains(&slot)
            && !self.archive.read_spilled(slot).is_ok_and(|commands| !commands.is_empty())
    }

    /// Whether a fault of the files has cost the node its state, so that it counts as failed until
    /// the others have helped it. A full disk may make it drop that for a transfer.
    pub(crate) fn lacks_files(&self) -> bool {
        let has_dropped = || self.archive.has_dropped_snapshots().is_ok_and(|it| it);
        self.is_repairing() || self.was_ever_full && has_dropped()
    }

    /// Whether damage has left a gap below the log, which no snapshot covers yet.
    pub(crate) fn has_gap_in_files(&self) -> bool {
        if !self.archive.is_rotten() || self.is_witness {
            return false;
        }
        let Ok(archive) = self.archive.read_only() else { return false };
        let snapshots = archive.kept().unwrap_or_default();
        let files = StoredFiles::loaded(archive.clone_box(), snapshots);
        let machine = SimStateMachine::default();
        let replayed = self.disk.inspect(|log| node::replay::<_, ()>(log, files, machine));
        matches!(replayed, Err(node::Error::NoSnapshot(_)))
    }
}
