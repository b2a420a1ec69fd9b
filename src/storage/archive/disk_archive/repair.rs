//! Scrubs and repairs the files of an archive store on disk.

use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::PoisonError;

use bytes::Bytes;
use crc32fast::Hasher;
use rustix::io::Errno;

use super::{DiskArchive, LOG_TARGET, folders};
use crate::paxos::Slot;
use crate::rsm::repair::{Damage, Repair, Salvage, StoredFile};
use crate::rsm::{ArchiveError, Extent};
use crate::storage::archive::file::{FileKind, SEAL_BYTES, SEGMENT, SNAPSHOT, SPILLED_LOG};
use crate::storage::archive::file_system::FileSystem;
use crate::storage::disk::{access, blocks, sync};

/// The bytes of a large file that a scrub reads between two pauses.
const SCRUB_BYTES: u64 = 1 << 20;

impl DiskArchive {
    fn suspect(&self, file: StoredFile) {
        self.shared.suspects.lock().unwrap_or_else(PoisonError::into_inner).insert(file);
    }

    /// Makes a suspect of the segment in which a read has failed.
    pub(super) fn suspect_segment(&self, error: &ArchiveError) {
        let (ArchiveError::Io { path, .. } | ArchiveError::Damaged { path, .. }) = error;
        // An error that names no segment is about the beginning of the archive.
        let start = path.file_name().and_then(|name| SEGMENT.slot(name.to_str()?));
        self.suspect(StoredFile::Segment(start.unwrap_or_default()));
    }

    /// Logs why a file that may be intact cannot be read, but not again for each retry.
    fn report_obstacle(&self, path: &Path, error: &io::Error) {
        let mut last = self.shared.last_obstacle.lock().unwrap_or_else(PoisonError::into_inner);
        let obstacle = Some((path.to_owned(), error.kind()));
        if *last != obstacle {
            *last = obstacle;
            let line = access::line(path, error);
            tracing::warn!(target: LOG_TARGET, "cannot read {line}. Reads will be retried");
        }
    }

    /// Removes the temporary files that a crash during a repair has left.
    pub(super) fn remove_unfinished_repairs(&self) -> Result<(), ArchiveError> {
        let [folder, _] = folders(&self.shared.path);
        let files = &self.shared.snapshot_folder.files;
        let remove = || {
            let mut names = files.names(&folder)?;
            names.retain(|name| name.to_str().is_some_and(sync::is_temporary));
            names.iter().try_for_each(|name| files.remove(&folder.join(name)))
        };
        remove().map_err(|error| ArchiveError::io(&folder, error))
    }

    fn is_segment_intact(&self, slot: Slot) -> bool {
        // This statement releases the lock, so appends go on during the read.
        let Some((span, to)) = self.segments().span_at(slot) else { return false };
        uncached(&*self.shared.snapshot_folder.files, &span.path, || span.leads_to(to))
    }

    fn is_snapshot_intact(&self, slot: Slot, pause: &mut dyn FnMut() -> bool) -> bool {
        self.check_spilled_from(slot);
        // The node may remove the file at any time, and then no longer expects it.
        self.is_file_intact(&SNAPSHOT, slot, pause)
            .unwrap_or_else(|| !self.snapshots().expected().contains(&slot))
    }

    fn is_spilled_intact(&self, first: Slot, pause: &mut dyn FnMut() -> bool) -> bool {
        // The node knows whether it still needs a file that is gone.
        let is_intact = self.is_file_intact(&SPILLED_LOG, first, pause) == Some(true);
        if is_intact && let Ok(commands) = self.shared.snapshot_folder.read_spilled(first) {
            self.check_spilled_from(first.plus(commands.len() as u64));
        }
        is_intact
    }

    /// Makes the node check that its log goes on at this slot, unless a spilled file begins there.
    fn check_spilled_from(&self, slot: Slot) {
        let folder = &self.shared.snapshot_folder;
        if folder.files.length(&SPILLED_LOG.path(&folder.path, slot)).is_err() {
            self.suspect(StoredFile::Spilled(slot));
        }
    }

    /// Whether a snapshot or a spilled file is intact; `None` if it is gone.
    fn is_file_intact(
        &self,
        kind: &FileKind,
        slot: Slot,
        pause: &mut dyn FnMut() -> bool,
    ) -> Option<bool> {
        let folder = &self.shared.snapshot_folder;
        let (files, path) = (&*folder.files, kind.path(&folder.path, slot));
        match uncached(files, &path, || has_checksum(files, kind, &path, pause)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Some(false),
            Err(error) if blocks::is_unreadable(&error) => Some(false),
            Err(error) => {
                self.report_obstacle(&path, &error);
                Some(true)
            }
            Ok(is_intact) => Some(is_intact),
        }
    }
}

/// Runs a read that must come from the disk, and that leaves nothing in the page cache.
fn uncached<T>(files: &dyn FileSystem, path: &Path, read: impl FnOnce() -> T) -> T {
    files.drop_cache(path);
    let result = read();
    files.drop_cache(path);
    result
}

/// Compares a file with the checksum in its seal. Returns true if `pause` ends the read.
fn has_checksum(
    files: &dyn FileSystem,
    kind: &FileKind,
    path: &Path,
    pause: &mut dyn FnMut() -> bool,
) -> io::Result<bool> {
    let length = files.length(path)?;
    let file = files.open_to_read(path)?;
    let seal = file.read(0, SEAL_BYTES)?;
    let mut content = Hasher::new();
    for offset in (SEAL_BYTES as u64..length).step_by(SCRUB_BYTES as usize) {
        // The descriptor keeps the blocks of a removed file, so the read ends with its name.
        if offset > SCRUB_BYTES && (!pause() || files.length(path)? != length) {
            return Ok(true);
        }
        content.update(&file.read(offset, (length - offset).min(SCRUB_BYTES) as usize)?);
    }
    Ok(kind.unseal_with(&seal, |_| content.finalize()).is_ok())
}

/// Whether an error shows a lack of space or of descriptors, and no fault of the disk.
fn is_lack(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
        || matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE))
}

impl Repair for DiskArchive {
    fn files(&self) -> Vec<StoredFile> {
        let mut starts = self.segments().starts().to_vec();
        // The first segment may be gone.
        if starts.first() != Some(&Slot(0)) {
            starts.insert(0, Slot(0));
        }
        let folder = &self.shared.snapshot_folder;
        // The next snapshot reports a folder that cannot be read.
        let list = |kind: &FileKind| kind.list(&*folder.files, &folder.path).unwrap_or_default();
        let mut snapshots = self.snapshots().expected().clone();
        snapshots.extend(list(&SNAPSHOT));
        (starts.into_iter().map(StoredFile::Segment))
            .chain(snapshots.into_iter().map(StoredFile::Snapshot))
            .chain(list(&SPILLED_LOG).into_iter().map(StoredFile::Spilled))
            .collect()
    }

    fn scrub(&self, file: StoredFile, pause: &mut dyn FnMut() -> bool) {
        let is_intact = match file {
            StoredFile::Segment(slot) => self.is_segment_intact(slot),
            StoredFile::Snapshot(slot) => self.is_snapshot_intact(slot, pause),
            StoredFile::Spilled(slot) => self.is_spilled_intact(slot, pause),
        };
        if !is_intact {
            self.suspect(file);
        }
    }

    fn take_suspect(&self) -> Option<StoredFile> {
        self.shared.suspects.lock().unwrap_or_else(PoisonError::into_inner).pop_first()
    }

    fn salvage(&self, slots: Range<Slot>, bytes_max: usize) -> Salvage {
        self.segments().salvage(slots, bytes_max)
    }

    fn find_copies(&self, slots: Range<Slot>, bytes_max: usize) -> Salvage {
        self.segments().find_copies(slots, bytes_max)
    }

    fn inspect(&self, base: Extent, slot: Slot) -> Option<Damage> {
        let inspected = self.segments().inspect(base, slot);
        if let Err(ArchiveError::Io { path, source }) = &inspected {
            self.report_obstacle(path, source);
        }
        inspected.ok()?
    }

    fn rewrite(&self, damage: &Damage, entries: &[(Slot, Bytes)]) -> Result<bool, ArchiveError> {
        let is_written = self.write(|| {
            // Like an append, this drops what the last file holds beyond the end of the archive.
            if damage.to == self.segments().extent() {
                self.prepare_append()?;
            }
            match self.segments().rewrite(damage.from, entries) {
                Ok(()) => Ok(true),
                // Such an error comes before the rename, so the old file is as it was.
                Err(error) if is_lack(&error) => self.remove_unfinished_repairs().map(|()| false),
                Err(error) => Err(ArchiveError::io(&folders(&self.shared.path)[0], error)),
            }
        })?;
        if is_written {
            tracing::warn!(
                target: LOG_TARGET,
                "{}; repaired slots {}..{} automatically. Check the disk for errors",
                damage.what, damage.from.end, damage.to.end
            );
        }
        Ok(is_written)
    }

    fn cut_despite_damage(&self, to: Extent) -> bool {
        let mut segments = self.segments();
        if to.entries > segments.extent().entries || !segments.seek_despite_damage(to) {
            return false;
        }
        drop(segments);
        self.snapshots().cut(to);
        self.suspect(StoredFile::Segment(Slot(to.end.0.saturating_sub(1))));
        true
    }

    fn condemn_snapshot(&self, slot: Slot) {
        let folder = &self.shared.snapshot_folder;
        tracing::warn!(
            target: LOG_TARGET,
            "{}: replacing a corrupted or missing snapshot; check the disk",
            SNAPSHOT.path(&folder.path, slot).display()
        );
        self.snapshots().condemn(slot);
    }
}
