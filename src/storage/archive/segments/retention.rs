//! The beginning of the archive: finds a prefix to cut, removes its segments, and skips entries.
//!
//! Removals need no sync and no order. After a power cut, any of the removed segments may be back,
//! so the segments below the base of the stored snapshots may have gaps. Nothing reads them.

use super::{Segments, is_missing};
use crate::paxos::Slot;
use crate::rsm::archive_store::PrefixTest;
use crate::rsm::{ArchiveError, Extent};
use crate::storage::archive::file::SEGMENT;

impl Segments {
    /// Returns the index of the segment from which to read the entries from a slot on.
    pub(in crate::storage::archive) fn index_of(&self, slot: Slot) -> Result<usize, ArchiveError> {
        match self.starts.partition_point(|start| *start <= slot).checked_sub(1) {
            Some(index) => Ok(index),
            // No entries precede a skip, so the first segment may then begin above the slot.
            None if self.starts.first().is_some_and(|first| self.gaps.contains(first)) => Ok(0),
            None if self.starts.is_empty()
                && (slot >= self.extent.end || !self.gaps.is_empty()) =>
            {
                Ok(0)
            }
            None => Err(ArchiveError::damaged(&self.folder, "the first segment file is missing")),
        }
    }

    /// Extends a prefix by the entries that pass a test. Searches the headers, and then reads only
    /// the segments at the end of the prefix.
    pub(in crate::storage::archive) fn prefix(
        &self,
        from: Extent,
        test: PrefixTest<'_>,
    ) -> Result<Extent, ArchiveError> {
        // Damage below the end of the prefix must not fail the search: a cut is how it goes away.
        let mut low = self.index_of(from.end);
        let mut untested = low.as_ref().map_or(0, |low| low + 1)..self.starts.len();
        let mut found = from;
        while !untested.is_empty() {
            let middle = untested.start.midpoint(untested.end);
            match (middle..untested.end).find_map(|index| Some((index, self.base_of(index)?))) {
                Some((index, base)) if test(base, base.end) => {
                    low = Ok(index);
                    found = base;
                    untested.start = index + 1;
                }
                Some(_) | None => untested.end = middle,
            }
        }
        for index in low?..self.starts.len() {
            let segment = self.segment(index)?;
            let mut entries = segment.entries();
            for entry in &mut entries {
                match entry? {
                    (slot, _) if slot < found.end => (),
                    (slot, body) if test(found, slot) => found = segment.extend(found, slot, body),
                    _ => return Ok(found),
                }
            }
            self.check_end(index, &segment, entries.end())?;
        }
        Ok(found)
    }

    /// Returns the number of segments that end at or below a slot.
    pub(in crate::storage::archive) fn count_before(&self, slot: Slot) -> usize {
        // The last segment that begins at or below the slot stays: it may hold later entries.
        self.starts.partition_point(|start| *start <= slot).saturating_sub(1)
    }

    /// Removes up to `count_max` of the segments that end at or below a slot.
    pub(in crate::storage::archive) fn remove_before(
        &mut self,
        slot: Slot,
        count_max: usize,
    ) -> Result<(), ArchiveError> {
        let count = self.count_before(slot);
        for start in self.starts.drain(..count.min(count_max)) {
            let path = SEGMENT.path(&self.folder, start);
            match self.files.remove(&path) {
                Err(error) if is_missing(&error) => (),
                removed => removed.map_err(|error| ArchiveError::io(&path, error))?,
            }
        }
        let first = self.starts.first().copied().unwrap_or_default();
        self.gaps.retain(|gap| *gap > first);
        // An open descriptor would keep the blocks of a removed file.
        self.unsynced.retain(|written| written.start >= first);
        Ok(())
    }

    /// Removes segments after the end of the archive, the last one first, until they add up to
    /// `bytes`. The earlier ones stay, for a transfer to resume from.
    pub(in crate::storage::archive) fn remove_last_bytes(
        &mut self,
        mut bytes: u64,
    ) -> Result<(), ArchiveError> {
        let mut starts = self.list()?;
        while bytes > 0
            && let Some(start) = starts.pop_if(|start| *start >= self.extent.end)
        {
            let path = SEGMENT.path(&self.folder, start);
            let failed = |error| ArchiveError::io(&path, error);
            bytes = bytes.saturating_sub(self.files.length(&path).map_err(failed)?);
            self.files.remove(&path).map_err(failed)?;
        }
        // Some file systems free the blocks only when the removal is durable.
        super::sync_folder(&*self.files, &self.folder)
    }

    /// Whether there are segments beyond a gap after the end of the archive, as a transfer that has
    /// skipped entries leaves them. They cannot be recovered.
    pub(in crate::storage::archive) fn has_unreachable(&self) -> Result<bool, ArchiveError> {
        if self.has_appended() || self.continuation()?.is_some() {
            return Ok(false);
        }
        Ok(self.list()?.last().is_some_and(|start| *start > self.extent.end))
    }

    /// Continues at a later extent. The next entry begins a segment with that extent as its header.
    pub(in crate::storage::archive) fn skip_to(
        &mut self,
        base: Extent,
    ) -> Result<(), ArchiveError> {
        assert!(self.extent.end < base.end, "the archive grows in slot order");
        // As before an append: a restart must not recover old data past the end.
        if !self.has_appended() {
            self.remove_cut_data()?;
        }
        self.extent = base;
        self.is_open = false;
        // Reads would otherwise report the skipped entries as damage.
        self.gaps.push(base.end);
        Ok(())
    }
}
