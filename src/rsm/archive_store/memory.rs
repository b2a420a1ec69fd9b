//! An in-memory archive store for tests, the simulator and model checking. Writes never fail.
//!
//! Each clone is an independent store, so that a test can continue twice from the same state.

use std::path::Path;

use bytes::Bytes;

use super::{ArchiveError, ArchiveStore, Extent, SnapshotStore};
use crate::paxos::Slot;

/// An archive and up to two snapshots.
#[derive(Clone, Debug, Default)]
pub struct MemoryArchive {
    entries: Vec<(Slot, Bytes)>,
    extent: Extent,
    /// The extents to which the archive has skipped, in ascending order.
    bases: Vec<Extent>,
    /// The truncated entries, which stay recoverable until the next append.
    above: Vec<(Slot, Bytes)>,
    /// The snapshots, oldest first, each with its slot and the extent of its archive.
    snapshots: Vec<(Slot, Extent, Bytes)>,
}

/// The number of entries that one call of `regain` recovers.
const REGAIN_BATCH: usize = 7;

impl ArchiveStore for MemoryArchive {
    fn append(&mut self, entries: &[(Slot, Bytes)]) -> Result<(), ArchiveError> {
        if !entries.is_empty() {
            self.above.clear();
        }
        self.extent = extent(self.extent, entries);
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
        let count = rest.iter().take_while(fits).count().max(1).min(rest.len());
        Ok(rest[..count].to_vec())
    }

    fn cut(&mut self, to: Extent) -> Result<(), ArchiveError> {
        let length = self.entries.partition_point(|(slot, _)| *slot < to.end);
        let bases = self.bases.partition_point(|base| base.end <= to.end);
        let base = self.bases[..bases].last().copied().unwrap_or_default();
        let start = self.entries.partition_point(|(slot, _)| *slot < base.end);
        let held = extent(base, &self.entries[start..length]);
        if held != to {
            return Err(ArchiveError::damaged(Path::new("memory"), format!("{held}, not {to}")));
        }
        let cut = self.entries.split_off(length);
        self.above.splice(0..0, cut);
        if !self.bases.split_off(bases).is_empty() {
            self.above.clear();
        }
        self.extent = to;
        self.snapshots.retain(|(_, archive, _)| archive.entries <= to.entries);
        Ok(())
    }

    fn regain(&mut self) -> Result<bool, ArchiveError> {
        let piece: Vec<_> = self.above.drain(..REGAIN_BATCH.min(self.above.len())).collect();
        self.extent = extent(self.extent, &piece);
        self.entries.extend_from_slice(&piece);
        Ok(!piece.is_empty())
    }

    fn skip_to(&mut self, base: Extent) -> Result<(), ArchiveError> {
        self.above.clear();
        self.bases.push(base);
        self.extent = base;
        Ok(())
    }

    fn clone_box(&self) -> Box<dyn ArchiveStore> {
        Box::new(self.clone())
    }
}

fn extent(from: Extent, entries: &[(Slot, Bytes)]) -> Extent {
    entries.iter().fold(from, |extent, (slot, body)| extent.then(*slot, body))
}

#[cfg(test)]
impl MemoryArchive {
    /// Removes the last entry, as if it were damaged.
    pub(super) fn tear(&mut self) {
        let last = self.entries.pop();
        self.extent = extent(Extent::default(), &self.entries);
        assert!(last.is_some() && self.above.is_empty());
    }
}

impl SnapshotStore for MemoryArchive {
    fn store(&mut self, slot: Slot, archive: Extent, snapshot: &[u8]) -> Result<(), ArchiveError> {
        assert!(archive.entries <= self.extent.entries, "what a snapshot names is appended before");
        self.snapshots.retain(|(other, ..)| *other < slot);
        self.snapshots.drain(..self.snapshots.len().saturating_sub(1));
        self.snapshots.push((slot, archive, Bytes::copy_from_slice(snapshot)));
        Ok(())
    }

    fn kept(&self) -> Result<Vec<(Slot, Bytes)>, ArchiveError> {
        let newest_first = self.snapshots.iter().rev();
        Ok(newest_first.map(|(slot, _, snapshot)| (*slot, snapshot.clone())).collect())
    }
}
