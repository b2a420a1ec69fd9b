//! Damaged segments: finds the entries that are left, and rewrites the files.
//!
//! A damaged file stays as it is until all its entries are at hand and verified, because it may
//! hold the last copy of the intact ones. Each file is then replaced atomically.
//!
//! Only bad content, a missing file or a failed read is damage. A file that this process cannot
//! open may be intact, so a search ends before it, and an inspection has no result.

use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;

use super::{Segments, is_missing};
use crate::paxos::Slot;
use crate::rsm::repair::{Damage, REPAIR_BYTES_MAX, Salvage};
use crate::rsm::{ArchiveError, Extent};
use crate::storage::archive::file::SEGMENT;
use crate::storage::archive::file_system::FileSystem;
use crate::storage::archive::segment::{self, HEADER_BYTES, Scan};
use crate::storage::disk::blocks::is_unreadable;

/// The result of a search for intact entries.
struct Search {
    found: Salvage,
    /// A description of the first fault in the files.
    fault: Option<String>,
    /// The error that has ended the search early, and that shows no damage.
    obstacle: Option<ArchiveError>,
}

/// One segment and what is known about it, which can be read without the lock of the archive.
#[derive(Debug)]
pub(in crate::storage::archive) struct Span {
    files: Arc<dyn FileSystem>,
    pub(in crate::storage::archive) path: PathBuf,
    fingerprint: u32,
    /// The slots up to the next segment, or up to the end of the archive.
    slots: Range<Slot>,
    /// The number of valid bytes in the file.
    limit: u64,
}

impl Span {
    fn scan(&self) -> Result<Scan, ArchiveError> {
        let (bytes, fault) = match self.files.read_blocks(&self.path, self.limit) {
            Ok(blocks) => {
                let describe = |at| format!("the block at byte {at} is unreadable");
                (blocks.bytes, blocks.unreadable.first().map(describe))
            }
            Err(error) if is_missing(&error) || is_unreadable(&error) => {
                (Vec::new(), Some(error.to_string()))
            }
            Err(error) => return Err(ArchiveError::io(&self.path, error)),
        };
        let scan = segment::scan(bytes.into(), self.fingerprint, self.slots.clone());
        Ok(Scan { fault: fault.or(scan.fault), ..scan })
    }

    /// Whether the segment is known to be intact, and leads to the extent `to`.
    pub(in crate::storage::archive) fn leads_to(&self, to: Extent) -> bool {
        let Ok(Scan { base, function, left, fault }) = self.scan() else { return false };
        let then =
            |extent: Extent, (slot, body): &(Slot, Bytes)| extent.then_using(function, *slot, body);
        fault.is_none() && base.is_some_and(|base| left.entries.iter().fold(base, then) == to)
    }
}

impl Segments {
    /// The first slot of each segment, ascending.
    pub(in crate::storage::archive) fn starts(&self) -> &[Slot] {
        &self.starts
    }

    /// The number of segments that begin at or below a slot.
    pub(super) fn count_up_to(&self, slot: Slot) -> usize {
        self.starts.partition_point(|start| *start <= slot)
    }

    /// The first slot of a segment, or the end of the archive for the index after the last.
    fn start_of(&self, index: usize) -> Slot {
        self.starts.get(index).copied().unwrap_or(self.extent.end)
    }

    fn span(&self, index: usize) -> Span {
        Span {
            files: Arc::clone(&self.files),
            path: SEGMENT.path(&self.folder, self.starts[index]),
            fingerprint: self.fingerprint,
            slots: self.starts[index]..self.start_of(index + 1),
            limit: if index + 1 == self.starts.len() { self.offset } else { u64::MAX },
        }
    }

    /// The extent of the archive before a segment, unless its header is damaged.
    pub(super) fn base_of(&self, index: usize) -> Option<Extent> {
        self.try_base_of(index).ok()?
    }

    /// Like [`base_of`](Segments::base_of), but fails for an error that shows no damage.
    fn try_base_of(&self, index: usize) -> Result<Option<Extent>, ArchiveError> {
        match self.read(self.starts[index], HEADER_BYTES as u64) {
            Ok(segment) => Ok(Some(segment.base())),
            Err(ArchiveError::Damaged { .. }) => Ok(None),
            Err(ArchiveError::Io { source, .. }) if is_unreadable(&source) => Ok(None),
            Err(error @ ArchiveError::Io { .. }) => Err(error),
        }
    }

    /// The extent before the first of these segments whose header is intact.
    fn first_base(
        &self,
        mut indexes: impl Iterator<Item = usize>,
    ) -> Result<Option<Extent>, ArchiveError> {
        indexes.find_map(|index| self.try_base_of(index).transpose()).transpose()
    }

    /// Returns the segment that holds a slot, and the extent after it. Returns `None` if either is
    /// missing.
    pub(in crate::storage::archive) fn span_at(&self, slot: Slot) -> Option<(Span, Extent)> {
        let next = self.count_up_to(slot);
        let to = if next == self.starts.len() { self.extent } else { self.base_of(next)? };
        Some((self.span(next.checked_sub(1)?), to))
    }

    /// Implements [`Repair::salvage`](crate::rsm::repair::Repair::salvage).
    pub(in crate::storage::archive) fn salvage(
        &self,
        slots: Range<Slot>,
        bytes_max: usize,
    ) -> Salvage {
        self.search(slots, bytes_max).found
    }

    /// Implements [`Repair::find_copies`](crate::rsm::repair::Repair::find_copies).
    pub(in crate::storage::archive) fn find_copies(
        &self,
        slots: Range<Slot>,
        bytes_max: usize,
    ) -> Salvage {
        // A node that lost its snapshot restarts with a shorter archive. The files past that end
        // may hold the last copy of an entry, without which no peer can send it a new snapshot.
        if slots.end > self.extent.end {
            let Ok(starts) = self.list() else {
                return Salvage { end: slots.start, ..Salvage::default() };
            };
            let files = Arc::clone(&self.files);
            let mut all = Segments::new(files, &self.folder, self.fingerprint, self.segment_bytes);
            all.end_at(starts, Extent { end: Slot(u64::MAX), ..self.extent }, u64::MAX);
            return all.salvage(slots, bytes_max);
        }
        self.salvage(slots, bytes_max)
    }

    fn search(&self, slots: Range<Slot>, bytes_max: usize) -> Search {
        let end = slots.end.min(self.extent.end);
        let mut found = Salvage { end: slots.end, ..Salvage::default() };
        let mut fault = None;
        let mut obstacle = None;
        let mut bytes = 0;
        if slots.start < self.start_of(0) {
            found.holes.push(slots.start..self.start_of(0));
            fault = Some(format!("{}: the first segment file is missing", self.folder.display()));
        }
        let first = self.count_up_to(slots.start).saturating_sub(1);
        'segments: for index in (first..self.starts.len()).take_while(|it| self.starts[*it] < end) {
            let span = self.span(index);
            let scan = match span.scan() {
                Ok(scan) => scan,
                Err(error) => {
                    found.end = span.slots.start.max(slots.start);
                    obstacle = Some(error);
                    break;
                }
            };
            fault = fault.or(scan.fault.map(|what| format!("{}: {what}", span.path.display())));
            found.holes.extend(scan.left.holes);
            for (slot, body) in scan.left.entries.into_iter().filter(|it| slots.contains(&it.0)) {
                bytes += segment::entry_bytes(&body);
                if bytes > bytes_max && !found.entries.is_empty() {
                    found.end = slot;
                    break 'segments;
                }
                found.entries.push((slot, body));
            }
        }
        found.holes.retain_mut(|hole| {
            *hole = hole.start.max(slots.start)..hole.end.min(found.end);
            !hole.is_empty()
        });
        // Several missing files in a row are one hole, which a reader passes in one step.
        found.holes.dedup_by(|next, hole| {
            let is_adjacent = hole.end == next.start;
            if is_adjacent {
                hole.end = next.end;
            }
            is_adjacent
        });
        Search { found, fault, obstacle }
    }

    /// Searches a part that is to be repaired, and returns its entries and its first fault.
    fn search_part(
        &self,
        from: Extent,
        to: Extent,
    ) -> Result<(Salvage, Option<String>), ArchiveError> {
        let search = self.search(from.end..to.end, REPAIR_BYTES_MAX as usize);
        search.obstacle.map_or(Ok((search.found, search.fault)), Err)
    }

    /// Implements [`Repair::inspect`](crate::rsm::repair::Repair::inspect).
    pub(in crate::storage::archive) fn inspect(
        &self,
        cut: Extent,
        slot: Slot,
    ) -> Result<Option<Damage>, ArchiveError> {
        let slot = slot.max(cut.end);
        // A transfer has skipped entries after this slot, so no extent says what came before.
        if slot >= self.extent.end || self.gaps.iter().any(|gap| *gap > slot) {
            return Ok(None);
        }
        let next = self.count_up_to(slot);
        let to = self.first_base(next..self.starts.len())?.unwrap_or(self.extent);
        let kept = (0..next).rev().take_while(|index| self.start_of(index + 1) > cut.end);
        // The others may have removed the cut entries, so those are rewritten only if intact.
        let from = match self.first_base(kept)? {
            Some(from) if from.end >= cut.end || self.leads_from(from, cut)? => from,
            Some(_) | None => cut,
        };

        let (mut left, fault) = self.search_part(from, to)?;
        let is_complete = from.and_all(self.hash_switch, &left.entries) == to;
        if is_complete && fault.is_none() {
            return Ok(None);
        }
        // All checksums are right, so any of the entries may be the wrong one.
        if !is_complete && left.holes.is_empty() {
            left.holes.push(from.end..to.end);
        }
        let path = SEGMENT.path(&self.folder, from.end);
        let what = fault.unwrap_or_else(|| format!("{}: hash mismatch", path.display()));
        Ok(Some(Damage { from, to, hash_switch: self.hash_switch, left, what }))
    }

    /// Whether all entries between two extents are intact.
    fn leads_from(&self, from: Extent, to: Extent) -> Result<bool, ArchiveError> {
        let (found, _) = self.search_part(from, to)?;
        Ok(from.and_all(self.hash_switch, &found.entries) == to)
    }

    /// Implements [`Repair::rewrite`](crate::rsm::repair::Repair::rewrite).
    pub(in crate::storage::archive) fn rewrite(
        &mut self,
        from: Extent,
        entries: &[(Slot, Bytes)],
    ) -> io::Result<()> {
        let mut segments: Vec<(Slot, Vec<u8>)> = Vec::new();
        let mut extent = from;
        let mut last_function = None;
        for (slot, body) in entries {
            let function = self.hash_switch.function(*slot);
            let is_switch = last_function.replace(function) != Some(function);
            // Each existing file keeps its first slot, so that one rename replaces it.
            let has_file = self.starts.binary_search(&extent.end).is_ok();
            let is_full = |(_, bytes): &(Slot, Vec<u8>)| {
                (bytes.len() + segment::entry_bytes(body)) as u64 > self.segment_bytes
            };
            if has_file || is_switch || segments.last().is_none_or(is_full) {
                segments.push((extent.end, segment::header(self.fingerprint, extent, function)));
            }
            let (_, bytes) = segments.last_mut().expect("the first entry begins a segment");
            segment::encode(self.fingerprint, *slot, body, bytes);
            extent = extent.then_using(function, *slot, body);
        }
        // The blocks of a damaged file may be wrong.
        self.blocks.clear();
        // The last one first: a new file takes its entries before the one in front gives them up.
        for (start, bytes) in segments.iter().rev() {
            self.files.replace(&SEGMENT.path(&self.folder, *start), bytes)?;
            if let Err(index) = self.starts.binary_search(start) {
                self.starts.insert(index, *start);
            }
            // The old file has no name any more, and its sync could fail.
            self.unsynced.retain(|written| written.start != *start);
            if self.last() == *start {
                self.offset = bytes.len() as u64;
                self.is_open = false;
            }
        }
        Ok(())
    }

    /// Moves the end of the archive to an extent whose last segment is damaged or gone. Returns
    /// false, without any effect, if that segment is intact.
    pub(in crate::storage::archive) fn seek_despite_damage(&mut self, to: Extent) -> bool {
        let Ok(mut starts) = self.list() else { return false };
        starts.truncate(starts.partition_point(|start| *start < to.end));
        let files = Arc::clone(&self.files);
        let mut moved = Segments::new(files, &self.folder, self.fingerprint, self.segment_bytes);
        (moved.starts, moved.extent, moved.offset) = (starts, to, u64::MAX);
        let last = moved.starts.len().checked_sub(1);
        let Ok(base) = moved.first_base(last.into_iter()) else { return false };
        if let Some(base) = base {
            moved.offset = HEADER_BYTES as u64 + to.size().saturating_sub(base.size());
        }
        // Intact entries with another hash are of another history, which is no damage.
        let has_fault = |last| moved.span(last).scan().is_ok_and(|scan| scan.fault.is_some());
        let is_damaged = last.is_none_or(has_fault);
        if is_damaged {
            self.end_at(moved.starts, to, moved.offset);
        }
        is_damaged
    }
}
