//! Snapshot files that are written and read in pieces. Their format is that of all snapshots.
//!
//! A file is verified once: while it is written, or when the store is opened. That pass records a
//! checksum of each block in memory, so that later reads detect new damage.

use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use crc32fast::Hasher;

use super::file::{SEAL_BYTES, SNAPSHOT};
use super::file_system::{FileSystem, OpenFile};
use crate::rsm::frozen::Pieces;
use crate::rsm::snapshot_bytes::{ReadAt, WriteSnapshot};
use crate::rsm::{ArchiveError, SnapshotBytes};

/// The length of the fields before the state: fingerprint, slot, extent, and the state's length.
const HEADER_BYTES: usize = 4 + 8 + 32 + 8;

/// The offset of the state in a snapshot file.
pub(super) const STATE_OFFSET: u64 = (SEAL_BYTES + HEADER_BYTES) as u64;

const BLOCK_BYTES: usize = 64 << 10;

/// The size of one write or read of a whole file.
const PIECE_BYTES: usize = 256 << 10;

/// The bytes between two syncs. A sync of the log may have to wait until these are on the disk.
const SYNC_BYTES: u64 = 512 << 10;

/// If even the fastest sync takes this long, the disk's latency would limit the rate of a snapshot.
const SLOW_SYNC: Duration = Duration::from_millis(5);

/// The bytes between two syncs on a disk with slow syncs.
const SLOW_SYNC_BYTES: u64 = 2 << 20;

/// Decides when a growing file is synced.
#[derive(Default)]
struct SyncPacer {
    synced: u64,
    fastest: Option<Duration>,
}

/// The state in a verified snapshot file.
#[derive(Debug)]
struct StateFile {
    path: PathBuf,
    file: Arc<dyn OpenFile>,
    length: u64,
    blocks: Vec<u32>,
}

/// The checksums of a file's content, and of each block of its state.
#[derive(Default)]
struct Checksums {
    content: Hasher,
    blocks: Vec<u32>,
    length: u64,
}

/// Writes a snapshot to a temporary file beside `path`, and syncs it. Returns that file's path.
pub(super) fn write(
    files: &dyn FileSystem,
    path: &Path,
    header: &[u8],
    length: u64,
    state: &mut WriteSnapshot<'_>,
) -> io::Result<(PathBuf, SnapshotBytes)> {
    let (temporary, file) = files.create_temporary(path)?;
    // The seal holds the checksum of all that follows, so zeros keep its place until the end.
    file.write(&[&[0; SEAL_BYTES], header].concat(), 0)?;
    let mut sums = Checksums::after(header);
    let mut pacer = SyncPacer::default();
    let pieces = Pieces(|bytes: &[u8]| {
        for piece in bytes.chunks(PIECE_BYTES) {
            file.write(piece, STATE_OFFSET + sums.length)?;
            sums.add(piece);
            // These syncs serve no crash. One long sync at the end would stall those of the log.
            if pacer.is_due(sums.length) {
                let began = Instant::now();
                file.sync()?;
                pacer.record(sums.length, began.elapsed());
            }
        }
        Ok(())
    });
    let mut out = BufWriter::with_capacity(PIECE_BYTES, pieces);
    let outcome = state(&mut out).and_then(|()| out.flush());
    // A dropped buffer would repeat a failed write.
    drop(out.into_parts());
    outcome?;
    check_length(sums.length, length)?;
    file.write(&SNAPSHOT.seal_of(sums.content.clone().finalize()), 0)?;
    // The caller renames the file next. Without this sync, a power cut could tear a snapshot that
    // has its name, after the log is trimmed.
    file.sync()?;
    Ok((temporary, sums.into_state(path, file)))
}

/// Checks that a stream has had the announced length.
pub(super) fn check_length(written: u64, length: u64) -> io::Result<()> {
    if written == length {
        return Ok(());
    }
    let line = format!("snapshot size mismatch: expected {length} bytes, got {written}");
    Err(io::Error::new(io::ErrorKind::InvalidData, line))
}

/// Reads through a file of more than [`STATE_OFFSET`] bytes. Returns its header and its state, or
/// a description of the damage.
pub(super) fn verify(
    files: &dyn FileSystem,
    path: &Path,
    file_bytes: u64,
) -> io::Result<Result<(Bytes, SnapshotBytes), String>> {
    let file = files.open_to_read(path)?;
    let start = file.read(0, STATE_OFFSET as usize)?;
    let header = start.slice(SEAL_BYTES..);
    let mut sums = Checksums::after(&header);
    for offset in (STATE_OFFSET..file_bytes).step_by(PIECE_BYTES) {
        sums.add(&file.read(offset, (file_bytes - offset).min(PIECE_BYTES as u64) as usize)?);
    }
    let checked = SNAPSHOT.unseal_with(&start, |_| sums.content.clone().finalize());
    Ok(checked.map(|_| (header, sums.into_state(path, file))))
}

impl SyncPacer {
    fn is_due(&self, length: u64) -> bool {
        let is_fast = self.fastest.is_none_or(|fastest| fastest < SLOW_SYNC);
        length - self.synced >= if is_fast { SYNC_BYTES } else { SLOW_SYNC_BYTES }
    }

    fn record(&mut self, length: u64, took: Duration) {
        self.synced = length;
        self.fastest = Some(self.fastest.map_or(took, |fastest| fastest.min(took)));
    }
}

impl Checksums {
    fn after(header: &[u8]) -> Checksums {
        let mut sums = Checksums::default();
        sums.content.update(header);
        sums
    }

    fn add(&mut self, mut bytes: &[u8]) {
        self.content.update(bytes);
        while !bytes.is_empty() {
            let used = (self.length % BLOCK_BYTES as u64) as usize;
            let (part, rest) = bytes.split_at(bytes.len().min(BLOCK_BYTES - used));
            // The checksum of a partly filled block goes on from its value so far.
            let so_far = if used > 0 { self.blocks.pop() } else { None };
            let mut block = Hasher::new_with_initial(so_far.unwrap_or(0));
            block.update(part);
            self.blocks.push(block.finalize());
            self.length += part.len() as u64;
            bytes = rest;
        }
    }

    fn into_state(self, path: &Path, file: Arc<dyn OpenFile>) -> SnapshotBytes {
        let Checksums { blocks, length, .. } = self;
        let state = StateFile { path: path.to_owned(), file, length, blocks };
        SnapshotBytes::new(length, Arc::new(state))
    }
}

impl ReadAt for StateFile {
    fn read_at(&self, offset: u64, length: usize) -> Result<Bytes, ArchiveError> {
        let block = BLOCK_BYTES as u64;
        // Only whole blocks have checksums, so the read is widened to their bounds.
        let start = offset / block * block;
        let end = (offset + length as u64).next_multiple_of(block).min(self.length);
        let bytes = self.file.read(STATE_OFFSET + start, (end - start) as usize);
        let bytes = bytes.map_err(|error| ArchiveError::io(&self.path, error))?;
        let expected = &self.blocks[(start / block) as usize..];
        if bytes.chunks(BLOCK_BYTES).zip(expected).any(|(it, sum)| crc32fast::hash(it) != *sum) {
            let what = format!("checksum mismatch in bytes {start}..{end} of the snapshot");
            return Err(ArchiveError::damaged(&self.path, what));
        }
        let skipped = (offset - start) as usize;
        Ok(bytes.slice(skipped..skipped + length))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if a disk with slow syncs gets many of them, or if one stall marks a disk as slow.
    #[test]
    fn only_a_disk_without_any_fast_sync_gets_long_intervals() {
        let (mut pacer, mut length) = (SyncPacer::default(), 0);
        for (interval_kib, sync_ms) in [(512, 80), (2048, 5), (2048, 1), (512, 300), (512, 1)] {
            length += interval_kib << 10;
            assert!(!pacer.is_due(length - 1) && pacer.is_due(length), "at {length}");
            pacer.record(length, Duration::from_millis(sync_ms));
        }
    }
}
