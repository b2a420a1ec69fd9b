//! The segment files of the archive, with appends, page reads and truncation (`cut`).
//!
//! A cut only moves the end of the archive in memory. Later files are removed at the next append,
//! so inspecting a damaged archive changes no file.
//!
//! Nothing is appended to a segment after its sync, because a torn write would destroy the synced
//! entries in its last block.

mod blocks;
mod damage;
mod retention;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

use self::blocks::BlockIndex;
use super::file::SEGMENT;
use super::file_system::{FileSystem, OpenFile, UNSYNCED_SEGMENTS_MAX};
use super::segment::{self, Segment};
use crate::paxos::Slot;
use crate::rsm::{ArchiveError, Extent, HashFunction, HashSwitch};

/// The number of newest segments that stay in the page cache, for readers that lag a little.
const CACHED_SEGMENTS: usize = 2 * UNSYNCED_SEGMENTS_MAX;

/// The size from which a body gets a write of its own, because a copy would take longer.
const LONG_BODY_BYTES: usize = 32 << 10;

#[derive(Debug)]
pub(super) struct Segments {
    files: Arc<dyn FileSystem>,
    folder: PathBuf,
    fingerprint: u32,
    /// The maximum size of a segment, in bytes. An entry that would exceed it starts a new segment.
    segment_bytes: u64,
    /// The first slot of each segment, ascending.
    starts: Vec<Slot>,
    /// The slots to which this process has skipped. No entries directly precede them.
    gaps: Vec<Slot>,
    extent: Extent,
    /// The switch of the hash function, for writing segments and for repairing them.
    pub(super) hash_switch: HashSwitch,
    /// The number of valid bytes in the last segment.
    offset: u64,
    /// The last segment, opened for writing at the first append.
    writer: Option<Arc<dyn OpenFile>>,
    /// Whether the last segment accepts appends, which it does only until the next sync or cut.
    is_open: bool,
    /// The hash function of the last segment, while it accepts appends.
    open_function: HashFunction,
    unsynced: Vec<UnsyncedSegment>,
    blocks: BlockIndex,
}

/// A segment with unsynced writes, and the file descriptor that wrote them. The kernel reports
/// errors of delayed writes only on that descriptor.
#[derive(Clone, Debug)]
struct UnsyncedSegment {
    start: Slot,
    file: Arc<dyn OpenFile>,
}

/// The files that a sync must cover. The sync runs without a lock on the archive.
#[derive(Debug)]
pub(super) struct Unsynced {
    files: Arc<dyn FileSystem>,
    folder: PathBuf,
    written: Vec<UnsyncedSegment>,
}

impl Segments {
    /// Creates a handle for the segments in `folder`, with the end of the archive at slot 0.
    pub(super) fn new(
        files: Arc<dyn FileSystem>,
        folder: &Path,
        fingerprint: u32,
        segment_bytes: u64,
    ) -> Segments {
        Segments {
            files,
            folder: folder.to_owned(),
            fingerprint,
            segment_bytes,
            starts: Vec::new(),
            gaps: Vec::new(),
            extent: Extent::default(),
            hash_switch: HashSwitch::NONE,
            offset: 0,
            writer: None,
            is_open: false,
            open_function: HashFunction::Fnv,
            unsynced: Vec::new(),
            blocks: BlockIndex::default(),
        }
    }

    pub(super) fn extent(&self) -> Extent {
        self.extent
    }

    /// Appends entries. `to` is the extent of the archive after the append.
    pub(super) fn append(
        &mut self,
        entries: &[(Slot, Bytes)],
        to: Extent,
    ) -> Result<(), ArchiveError> {
        // Files may go on past the end of the archive, after a cut or a crash. That data must be
        // gone before new entries take its slots, or a restart could recover a mix of both.
        if !self.has_appended() && !entries.is_empty() {
            self.remove_cut_data()?;
        }
        let copied = entries.iter().filter(|(_, body)| body.len() < LONG_BODY_BYTES);
        let bytes = copied.map(|(_, body)| segment::entry_bytes(body)).sum::<usize>();
        let mut batch = Vec::with_capacity(bytes.min(self.segment_bytes as usize));
        let mut first = 0;
        for (at, (slot, body)) in entries.iter().enumerate() {
            let function = self.hash_switch.function(*slot);
            if !self.fits(batch.len(), segment::entry_bytes(body)) || function != self.open_function
            {
                // The name and the header of the next segment state the extent up to this entry.
                self.extent = self.extent.and_all(self.hash_switch, &entries[first..at]);
                first = at;
                self.write_batch(&mut batch)?;
                self.begin(function)?;
            }
            batch.extend_from_slice(&segment::entry_header(self.fingerprint, *slot, body));
            if body.len() < LONG_BODY_BYTES {
                batch.extend_from_slice(body);
            } else {
                self.write_batch(&mut batch)?;
                self.write(body)?;
            }
        }
        self.extent = to;
        self.write_batch(&mut batch)
    }

    /// Whether an append has happened since the archive was opened or cut.
    pub(super) fn has_appended(&self) -> bool {
        self.writer.is_some()
    }

    /// Syncs the names of all segments, and the length of the last one. An earlier process may have
    /// removed or truncated segments without a sync.
    pub(super) fn sync_inherited(&self) -> Result<(), ArchiveError> {
        if !self.starts.is_empty() {
            self.files.sync_and_drop_cache(&self.path()).map_err(|error| self.error(error))?;
        }
        sync_folder(&*self.files, &self.folder)
    }

    /// Removes the segments after the archive's end, the last one first, so a crash leaves no gap.
    pub(super) fn remove_later_segments(&mut self) -> Result<(), ArchiveError> {
        let mut above = self.list()?;
        above.drain(..above.partition_point(|start| *start < self.extent.end));
        for start in above.iter().rev() {
            let path = SEGMENT.path(&self.folder, *start);
            self.files.remove(&path).map_err(|error| ArchiveError::io(&path, error))?;
        }
        // A power cut must not restore a removed segment among the new segments.
        if !above.is_empty() {
            sync_folder(&*self.files, &self.folder)?;
        }
        Ok(())
    }

    /// Removes all data after the end of the archive.
    fn remove_cut_data(&mut self) -> Result<(), ArchiveError> {
        self.remove_later_segments()?;
        if self.starts.is_empty() {
            return Ok(());
        }
        let file = match self.open_last(false) {
            // A repair brings the segment back, without any trailing data.
            Err(ArchiveError::Io { source, .. }) if is_missing(&source) => return Ok(()),
            opened => opened?,
        };
        // Even a truncation to the same length may write the last block again.
        if self.has_trailing_data()? {
            // Without the sync, a power cut could leave both the cut entries and the next segment.
            let truncated = file.truncate(self.offset).and_then(|()| file.sync());
            truncated.map_err(|error| self.error(error))?;
        }
        Ok(())
    }

    /// Whether an entry fits into the last segment after `batch` bytes. A first entry always fits.
    fn fits(&self, batch: usize, entry: usize) -> bool {
        let end = self.offset + batch as u64;
        let is_first = end == segment::HEADER_BYTES as u64;
        self.is_open && (is_first || end + entry as u64 <= self.segment_bytes)
    }

    fn begin(&mut self, function: HashFunction) -> Result<(), ArchiveError> {
        // The snapshot writer syncs full segments, but it may be busy, or not run yet. Waiting for
        // the disk here is better than running out of descriptors.
        if self.unsynced.len() >= self.files.unsynced_max() {
            self.unsynced.remove(0).sync(&self.folder)?;
        }
        // The new segment can reuse these pages. Fresh ones are expensive on a virtual machine.
        if let Some(old) = self.starts.iter().rev().nth(CACHED_SEGMENTS) {
            self.files.drop_cache(&SEGMENT.path(&self.folder, *old));
        }
        self.starts.push(self.extent.end);
        self.open_last(true)?;
        self.offset = 0;
        self.is_open = true;
        self.open_function = function;
        self.write(&segment::header(self.fingerprint, self.extent, function))
    }

    fn open_last(&mut self, is_new: bool) -> Result<Arc<dyn OpenFile>, ArchiveError> {
        let file = self.files.open(&self.path(), is_new).map_err(|error| self.error(error))?;
        self.writer = Some(Arc::clone(&file));
        self.unsynced.push(UnsyncedSegment { start: self.last(), file: Arc::clone(&file) });
        Ok(file)
    }

    fn write_batch(&mut self, batch: &mut Vec<u8>) -> Result<(), ArchiveError> {
        self.write(batch).map(|()| batch.clear())
    }

    fn write(&mut self, bytes: &[u8]) -> Result<(), ArchiveError> {
        if let Some(file) = &self.writer {
            file.write(bytes, self.offset).map_err(|error| self.error(error))?;
        }
        self.offset += bytes.len() as u64;
        Ok(())
    }

    pub(super) fn page(&self, from: Slot, max: usize) -> Result<Vec<(Slot, Bytes)>, ArchiveError> {
        let mut page = Vec::new();
        let mut bytes = 0;
        if self.extent.end <= from {
            return Ok(page);
        }
        for index in self.index_of(from)?..self.starts.len() {
            let segment = self.segment(index)?;
            let mut entries = segment.entries();
            for entry in &mut entries {
                let (slot, body) = entry?;
                if slot < from {
                    continue;
                }
                bytes += body.len();
                // A page has at least one entry, so that a reader gets past a long one.
                if bytes > max && !page.is_empty() {
                    return Ok(page);
                }
                page.push((slot, Bytes::copy_from_slice(body)));
            }
            // Checksums do not reveal a missing segment, or one that ends early between entries.
            self.check_end(index, &segment, entries.end())?;
        }
        Ok(page)
    }

    /// Checks that a segment whose entries reach `end` lacks none before the next segment.
    fn check_end(&self, index: usize, segment: &Segment, end: Slot) -> Result<(), ArchiveError> {
        let next = self.starts.get(index + 1).copied().unwrap_or(self.extent.end);
        if self.gaps.contains(&next) { Ok(()) } else { segment.check_end(end, next) }
    }

    fn segment(&self, index: usize) -> Result<Segment, ArchiveError> {
        let is_last = index + 1 == self.starts.len();
        // The last file may go on with entries that are cut or torn.
        let limit = if is_last { self.offset } else { u64::MAX };
        self.read(self.starts[index], limit)
    }

    fn read(&self, start: Slot, limit: u64) -> Result<Segment, ArchiveError> {
        Segment::read(&*self.files, &self.folder, start, self.fingerprint, limit)
    }

    pub(super) fn cut(&mut self, to: Extent) -> Result<(), ArchiveError> {
        if to.entries > self.extent.entries {
            let what = format!("expected {to}, but found {}", self.extent);
            return Err(ArchiveError::damaged(&self.folder, what));
        }
        self.seek_to(to)
    }

    /// Moves the end of the archive to an extent, in either direction. Reads only the last segment.
    pub(super) fn seek_to(&mut self, to: Extent) -> Result<(), ArchiveError> {
        let mut starts = self.list()?;
        starts.truncate(starts.partition_point(|start| *start < to.end));
        let offset = match starts.last() {
            Some(last) => self.read(*last, u64::MAX)?.offset_of(to)?,
            None if to == Extent::default() => 0,
            None => {
                // A snapshot is stored only after its entries are synced, so no crash explains it.
                let what = format!("no segment files found; expected {to}");
                return Err(ArchiveError::damaged(&self.folder, what));
            }
        };
        self.end_at(starts, to, offset);
        Ok(())
    }

    /// Makes these the segments of the archive, of which the last has `offset` valid bytes.
    fn end_at(&mut self, starts: Vec<Slot>, to: Extent, offset: u64) {
        self.starts = starts;
        self.extent = to;
        self.offset = offset;
        // Without a writer, the next append first removes the data after the new end.
        self.writer = None;
        // The last segment may be synced, and a torn append would destroy its last block.
        self.is_open = false;
        self.gaps.retain(|gap| *gap < to.end);
        let last = self.starts.last();
        self.unsynced.retain(|written| Some(&written.start) <= last);
        // Other entries may take the place of the cut ones.
        self.blocks.clear();
    }

    /// Recovers complete entries after the end of the archive, from the last segment or the segment
    /// that follows it. Returns whether there were such entries.
    ///
    /// The process that wrote these entries may have died before a sync. If a sync failed, the page
    /// cache may show data that the disk never received. This function therefore syncs the file and
    /// rereads it from the disk. Recovered entries are then durable, and later syncs need no
    /// descriptor of this file. (Each sync covers the folder too.)
    pub(super) fn regain(&mut self) -> Result<bool, ArchiveError> {
        let Some(start) = self.continuation()? else { return Ok(false) };
        let path = SEGMENT.path(&self.folder, start);
        self.files.sync_and_drop_cache(&path).map_err(|error| ArchiveError::io(&path, error))?;
        Ok(self.extend_into(start))
    }

    /// Like [`regain`](Segments::regain), but without a sync, which a read-only disk refuses.
    pub(super) fn regain_unsynced(&mut self) -> Result<bool, ArchiveError> {
        Ok(self.continuation()?.is_some_and(|start| self.extend_into(start)))
    }

    /// Returns the first slot of the segment that may hold entries past the end of the archive.
    fn continuation(&self) -> Result<Option<Slot>, ArchiveError> {
        // The first append has removed all data past the end.
        if self.writer.is_some() {
            return Ok(None);
        }
        if self.has_trailing_data()? {
            return Ok(Some(self.last()));
        }
        let path = SEGMENT.path(&self.folder, self.extent.end);
        match self.files.length(&path) {
            Ok(_) => Ok(Some(self.extent.end)),
            Err(error) if is_missing(&error) => Ok(None),
            Err(error) => Err(ArchiveError::io(&path, error)),
        }
    }

    /// Extends the archive by a segment's complete entries. Returns whether there were any.
    fn extend_into(&mut self, start: Slot) -> bool {
        let beyond = self.read(start, u64::MAX).and_then(|segment| segment.scan_after(self.extent));
        // These entries were never required to be durable, so damage is not an error here.
        let Ok((extent, offset)) = beyond else { return false };
        if extent == self.extent {
            return false;
        }
        if self.starts.last() != Some(&start) {
            self.starts.push(start);
        }
        self.extent = extent;
        self.offset = offset;
        true
    }

    /// Whether the last segment is longer than its valid part.
    fn has_trailing_data(&self) -> Result<bool, ArchiveError> {
        if self.starts.is_empty() {
            return Ok(false);
        }
        match self.files.length(&self.path()) {
            Err(error) if is_missing(&error) => Ok(false),
            length => Ok(length.map_err(|error| self.error(error))? > self.offset),
        }
    }

    /// Takes the files that must be synced to make the archive durable up to an extent.
    pub(super) fn unsynced(&mut self, up_to: Extent) -> Unsynced {
        let is_held = up_to.entries <= self.extent.entries;
        assert!(is_held, "what a snapshot names is appended before");
        // The next entry begins a new segment, so a power cut cannot tear a block of synced ones.
        self.is_open = false;
        let written = std::mem::take(&mut self.unsynced);
        Unsynced { files: Arc::clone(&self.files), folder: self.folder.clone(), written }
    }

    /// Takes the oldest `count` files that await a sync, if there are that many besides the last
    /// segment, which may still grow.
    pub(super) fn take_full(&mut self, count: usize) -> Option<Unsynced> {
        if self.unsynced.len() <= count {
            return None;
        }
        let written = self.unsynced.drain(..count).collect();
        Some(Unsynced { files: Arc::clone(&self.files), folder: self.folder.clone(), written })
    }

    fn list(&self) -> Result<Vec<Slot>, ArchiveError> {
        SEGMENT
            .list(&*self.files, &self.folder)
            .map_err(|error| ArchiveError::io(&self.folder, error))
    }

    fn last(&self) -> Slot {
        *self.starts.last().expect("an archive that is written to has a segment")
    }

    fn path(&self) -> PathBuf {
        SEGMENT.path(&self.folder, self.last())
    }

    fn error(&self, error: io::Error) -> ArchiveError {
        ArchiveError::io(&self.path(), error)
    }
}

impl UnsyncedSegment {
    fn sync(&self, folder: &Path) -> Result<(), ArchiveError> {
        self.file.sync().map_err(|error| ArchiveError::io(&SEGMENT.path(folder, self.start), error))
    }
}

impl Unsynced {
    pub(super) fn sync(&self) -> Result<(), ArchiveError> {
        // Once a snapshot lets the log be trimmed, these files hold the only copy of their slots. A
        // power cut must take neither their content nor their names, so the folder is synced too.
        for segment in &self.written {
            segment.sync(&self.folder)?;
        }
        sync_folder(&*self.files, &self.folder)
    }
}

fn is_missing(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::NotFound
}

fn sync_folder(files: &dyn FileSystem, folder: &Path) -> Result<(), ArchiveError> {
    files.sync_folder(folder).map_err(|error| ArchiveError::io(folder, error))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::archive::file_system::Os;

    /// Fails if an early sync takes the segment that still grows, which the snapshot would then
    /// omit.
    #[test]
    fn an_early_sync_leaves_the_last_segment() {
        let folder = tempfile::tempdir().expect("a folder");
        let mut segments = Segments::new(Arc::new(Os), folder.path(), 7, 100);
        let entries: Vec<_> = (0..4).map(|slot| (Slot(slot), Bytes::from(vec![0; 60]))).collect();
        let to = segments.extent().and_all(HashSwitch::NONE, &entries);
        segments.append(&entries, to).expect("appended");
        let starts = |it: Unsynced| it.written.iter().map(|it| it.start.0).collect::<Vec<_>>();
        assert_eq!(segments.take_full(2).map(starts), Some(vec![0, 1]));
        assert_eq!(segments.take_full(2).map(starts), None);
        assert_eq!(starts(segments.unsynced(to)), [2, 3]);
    }

    /// Fails if a sync omits a full segment or the last segment. A snapshot would then count as
    /// durable without its archive entries.
    #[test]
    fn all_that_was_written_is_to_be_synced() {
        let folder = tempfile::tempdir().expect("a folder");
        let mut segments = Segments::new(Arc::new(Os), folder.path(), 7, 100);
        let mut take = |slots: std::ops::Range<u64>| {
            let entry = |slot| (Slot(slot), Bytes::from(vec![0; 60]));
            let entries: Vec<_> = slots.map(entry).collect();
            let to = segments.extent().and_all(HashSwitch::NONE, &entries);
            segments.append(&entries, to).expect("appended");
            let unsynced = segments.unsynced(segments.extent());
            unsynced.sync().expect("synced");
            unsynced.written.iter().map(|written| written.start.0).collect::<Vec<_>>()
        };
        assert_eq!(take(0..3), [0, 1, 2]);
        assert_eq!(take(3..5), [3, 4]);
        assert_eq!(take(5..5), [0; 0]);
        let extent = Extent::default().then(Slot(0), &[0; 60]);
        segments.cut(extent).expect("cut");
        let unsynced = segments.unsynced(extent).written;
        assert!(unsynced.is_empty(), "what was cut is not: {unsynced:?}");
    }
}
