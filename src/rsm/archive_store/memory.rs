//! An in-memory archive store for tests, the simulator and model checking. Writes never fail.
//!
//! Each clone is an independent store, so that a test can continue twice from the same state.

use std::path::Path;

use bytes::Bytes;

use super::{ArchiveError, ArchiveStore, Extent, SnapshotStore};
use crate::paxos::Slot;
use crate::rsm::HashSwitch;

/// An archive and up to two snapshots.
#[derive(Clone, Debug, Default)]
pub struct MemoryArchive {
    entries: Vec<(Slot, Bytes)>,
    extent: Extent,
    hash_switch: HashSwitch,
    /// The extents to which the archive has skipped, in ascending order.
    bases: Vec<Extent>,
    /// The truncated entries, which stay recoverable until the next append.
    above: Vec<(Slot, Bytes)>,
    /// The snapshots, oldest first.
    snapshots: Vec<StoredSnapshot>,
}

#[derive(Clone, Debug)]
struct StoredSnapshot {
    slot: Slot,
    archive: Extent,
    bytes: Bytes,
}

/// The number of entries that one call of `regain` recovers.
const REGAIN_BATCH: usize = 7;

impl ArchiveStore for MemoryArchive {
    fn append(&mut self, entries: &[(Slot, Bytes)]) -> Result<(), ArchiveError> {
        // New entries take the place of the truncated ones, which no longer continue the archive.
        if !entries.is_empty() {
            self.above.clear();
        }
        self.extent = self.extent.and_all(self.hash_switch, entries);
        self.entries.extend_from_slice(entries);
        Ok(())
    }

    fn extent(&self) -> Extent {
        self.extent
    }

    fn page(&self, from: Slot, bytes_max: usize) -> Result<Vec<(Slot, Bytes)>, ArchiveError> {
        let start = self.entries.partition_point(|(slot, _)| *slot < from);
        let rest = &self.entries[start..];
        let mut bytes = 0;
        let fits = |(_, body): &&(Slot, Bytes)| {
            bytes += body.len();
            bytes <= bytes_max
        };
        // An entry above the limit goes alone, or a reader would never get past it.
        let count = rest.iter().take_while(fits).count().max(1).min(rest.len());
        Ok(rest[..count].to_vec())
    }

    fn cut(&mut self, to: Extent) -> Result<(), ArchiveError> {
        let length = self.entries.partition_point(|(slot, _)| *slot < to.end);
        // The entries before a skip are incomplete, so the hash starts from the last base up to
        // `to`.
        let bases = self.bases.partition_point(|base| base.end <= to.end);
        let base = self.bases[..bases].last().copied().unwrap_or_default();
        let start = self.entries.partition_point(|(slot, _)| *slot < base.end);
        let held = base.and_all(self.hash_switch, &self.entries[start..length]);
        // Equal slots are not enough: the entries may belong to another history.
        if held != to {
            return Err(ArchiveError::damaged(
                Path::new("memory"),
                format!("expected the archive to contain {to}, but found {held}"),
            ));
        }
        let cut = self.entries.split_off(length);
        // These entries precede those of an earlier cut.
        self.above.splice(0..0, cut);
        // The cut has undone a skip, so the truncated entries have a gap and cannot be recovered.
        if !self.bases.split_off(bases).is_empty() {
            self.above.clear();
        }
        self.extent = to;
        // A snapshot cannot be restored without the entries that it covers.
        self.snapshots.retain(|stored| stored.archive.entries <= to.entries);
        Ok(())
    }

    fn regain(&mut self) -> Result<bool, ArchiveError> {
        let piece: Vec<_> = self.above.drain(..REGAIN_BATCH.min(self.above.len())).collect();
        self.extent = self.extent.and_all(self.hash_switch, &piece);
        self.entries.extend_from_slice(&piece);
        Ok(!piece.is_empty())
    }

    fn skip_to(&mut self, base: Extent) -> Result<(), ArchiveError> {
        // The truncated entries continue the old end, and not the base.
        self.above.clear();
        self.bases.push(base);
        self.extent = base;
        Ok(())
    }

    fn hash_switch(&self) -> Option<HashSwitch> {
        Some(self.hash_switch)
    }

    fn set_hash_switch(&mut self, switch: HashSwitch) {
        self.hash_switch = switch;
    }

    fn clone_box(&self) -> Box<dyn ArchiveStore> {
        Box::new(self.clone())
    }
}

#[cfg(test)]
impl MemoryArchive {
    /// Removes the last entry, as if it were damaged.
    pub(super) fn tear(&mut self) {
        let last = self.entries.pop();
        self.extent = Extent::default().and_all(self.hash_switch, &self.entries);
        assert!(last.is_some() && self.above.is_empty());
    }
}

impl SnapshotStore for MemoryArchive {
    fn store(&mut self, slot: Slot, archive: Extent, snapshot: &[u8]) -> Result<(), ArchiveError> {
        assert!(archive.entries <= self.extent.entries, "what a snapshot names is appended before");
        // One earlier snapshot stays, as a fallback for the new one. A later one must go, or a
        // restart would take it for the newest.
        self.snapshots.retain(|stored| stored.slot < slot);
        self.snapshots.drain(..self.snapshots.len().saturating_sub(1));
        self.snapshots.push(StoredSnapshot {
            slot,
            archive,
            bytes: Bytes::copy_from_slice(snapshot),
        });
        Ok(())
    }

    fn kept(&self) -> Result<Vec<(Slot, Bytes)>, ArchiveError> {
        let newest_first = self.snapshots.iter().rev();
        Ok(newest_first.map(|stored| (stored.slot, stored.bytes.clone())).collect())
    }
}
