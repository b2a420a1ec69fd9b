//! Removes the entries that retention has cut from the disk.
//!
//! The executor decides what is cut (`rsm::retention`). A node removes cut entries only when no
//! stored snapshot needs them, and no receiver of a transfer. A restart may fall back to the older
//! snapshot, so the files of a cut go after two more snapshots.
//!
//! An idle cluster takes no snapshots. A replica whose snapshots hold cut entries back therefore
//! asks the leader to make a snapshot due, through the log, so that snapshots stay at equal slots.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::node::snapshot_codec::decode_head;
use crate::node::transfer::Offered;
use crate::paxos::Slot;
use crate::rsm::{Archive, ArchiveError, Extent, SnapshotBytes, SnapshotToken};

/// The least time between two snapshots for the sake of a cut: this many election timeouts, and a
/// tick for each [`SNAPSHOT_BYTES_PER_TICK`] of the snapshot.
const PAUSE_ELECTIONS: u64 = 2;
const SNAPSHOT_BYTES_PER_TICK: u64 = 8 << 10;

/// The entries that this node's snapshots need.
#[derive(Clone, Debug, Default)]
pub(super) struct Reclaim {
    /// The first slot of the archive that each stored snapshot needs, by the snapshot's slot.
    bases: BTreeMap<Slot, Slot>,
    /// The slot from which the stored archive has no gap.
    first_stored: Slot,
    /// The tick of this node's last snapshot, or of its last request for one.
    asked_at: u64,
    /// The tick before which this node proposes no further snapshot.
    proposes_at: u64,
    /// Whether the last removal has left entries for another batch.
    is_removing: bool,
}

impl Reclaim {
    /// Reads the bases of the snapshots with which this node has started.
    pub(super) fn find_bases(
        &mut self,
        stored: &[(Slot, SnapshotBytes)],
        archive: Extent,
    ) -> Result<(), ArchiveError> {
        for (slot, bytes) in stored {
            // Only a failed read is an error. Bytes that are no whole snapshot give `None`, and the
            // node has started without them.
            let base = match decode_head(bytes)? {
                Some((head, _)) if head.archive.entries <= archive.entries => head.base().end,
                // The snapshot cannot be decoded, or a witness has discarded the archive of this
                // copy. Such a snapshot is no evidence that any entry may go.
                Some(_) | None => Slot(0),
            };
            self.bases.insert(*slot, base);
            // The snapshot may be a received one, below whose base the archive may have a gap.
            self.first_stored = self.first_stored.max(base);
        }
        Ok(())
    }

    /// Records a new durable snapshot. The store has kept only it and `older`.
    pub(super) fn on_stored(&mut self, new: &Offered, older: Option<SnapshotToken>, now: u64) {
        self.bases.retain(|slot, _| Some(*slot) == older.map(SnapshotToken::slot));
        self.bases.insert(new.slot(), new.base().end);
        self.asked_at = now;
    }

    /// Records a received snapshot, below whose base the archive may have a gap.
    pub(super) fn on_installed(&mut self, base: Extent) {
        self.first_stored = self.first_stored.max(base.end);
    }

    /// Records that the store has no snapshots any more.
    pub(super) fn on_dropped(&mut self) {
        self.bases.clear();
    }

    pub(super) fn first_stored(&self) -> Slot {
        self.first_stored
    }

    /// The slot below which this node must not install a peer's snapshot. Once its own newest
    /// snapshot follows a cut, it removes the cut entries, which an older snapshot may still need.
    pub(super) fn newest_cut_snapshot(&self) -> Slot {
        match self.bases.last_key_value() {
            Some((slot, base)) if *base > Slot(0) => *slot,
            // No stored snapshot lets entries go. A node that has dropped its snapshots may have
            // removed some, but its next transfer begins with an empty archive.
            Some(_) | None => Slot(0),
        }
    }

    /// The first slot of the archive that any stored snapshot needs.
    pub(super) fn first_needed(&self) -> Slot {
        // A node without snapshots restarts from its log, which may need every entry.
        self.bases.values().copied().min().unwrap_or_default()
    }

    /// Removes a batch of the cut entries that no snapshot needs, nor a receiver from `needed` on.
    pub(super) fn remove(
        &mut self,
        needed: Option<Slot>,
        archive: &mut Archive,
    ) -> Result<(), Arc<ArchiveError>> {
        let for_snapshots = self.first_needed();
        let below = needed.map_or(for_snapshots, |needed| needed.min(for_snapshots));
        // No entry lies below slot 0. The test only saves a call to the store at each tick.
        if below > Slot(0) {
            archive.remove_before(below)?;
        }
        self.is_removing = below > Slot(0) && archive.has_removable(below);
        // Readers must not begin below this slot from the first batch on, or they would meet a gap.
        self.first_stored = self.first_stored.max(below);
        Ok(())
    }

    pub(super) fn is_removing(&self) -> bool {
        self.is_removing
    }

    /// Returns whether this node may ask for a snapshot now, and records the request if so.
    pub(super) fn may_ask(&mut self, election_ticks: u64, snapshot_bytes: u64, now: u64) -> bool {
        // A policy cuts all the time. Without a pause, the disk would do nothing but snapshots.
        let pause = election_ticks * PAUSE_ELECTIONS + snapshot_bytes / SNAPSHOT_BYTES_PER_TICK;
        if now < self.asked_at + pause {
            return false;
        }
        self.asked_at = now;
        true
    }

    /// Returns whether this leader may propose a snapshot now, and records the proposal if so.
    pub(super) fn may_propose(&mut self, election_ticks: u64, now: u64) -> bool {
        // All replicas ask after the same cut, and one snapshot serves them all.
        if now < self.proposes_at {
            return false;
        }
        self.proposes_at = now + election_ticks;
        true
    }
}
