//! The handle of an archive store on disk. The node's thread appends with one clone, and the
//! snapshot writer stores snapshots with another.
//!
//! Appends and page reads do not wait for the snapshot writer's syncs: it locks the archive only to
//! take the file descriptors. An append syncs a segment itself only if too many await a sync.

mod repair;

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;

use super::file_system::{FileSystem, Os};
use super::room;
use super::segments::Segments;
use super::snapshots::{DROPPED, Folder, Snapshots};
use crate::paxos::{Command, Slot};
use crate::rsm::archive_store::PrefixTest;
use crate::rsm::frozen::Pieces;
use crate::rsm::repair::{REPAIR_BYTES_MAX, Repairer, StoredFile};
use crate::rsm::{
    ArchiveError, ArchiveStore, Extent, HashSwitch, SnapshotBytes, SnapshotStore, Spool,
    WriteSnapshot,
};
use crate::storage::disk::failure::FirstFailure;
use crate::storage::disk::{access, sync};

const LOG_TARGET: &str = "indelible::shelf::disk_shelf";

/// The archive and the snapshots of a store on disk. All clones share the same files.
#[derive(Clone, Debug)]
pub struct DiskArchive {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    path: PathBuf,
    segments: Mutex<Segments>,
    snapshots: Mutex<Snapshots>,
    snapshot_folder: Folder,
    /// The lock that admits one new snapshot at a time.
    writer: Mutex<()>,
    failure: FirstFailure,
    /// The files in which a read has failed, until the node looks at them.
    suspects: Mutex<BTreeSet<StoredFile>>,
    /// The last file that could not be read for another reason than damage.
    last_obstacle: Mutex<Option<(PathBuf, io::ErrorKind)>>,
}

/// What to do with a store in which the last segment of every snapshot is damaged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DamagedEnd {
    Refuse,
    /// Opens it at the newest snapshot, for a caller that can get the entries elsewhere.
    Accept,
    /// Like `Accept`, unless the whole archive is gone, and is too long for a repair.
    Repair,
}

/// The maximum size of a segment, in bytes. A thousand segments hold ten million short entries. A
/// quarter of this size halves the time of a page read, but doubles the time of an append, since
/// each file needs a sync of its own.
pub(super) const SEGMENT_BYTES: u64 = 1 << 20;

/// The number of full segments that are synced together ahead of a snapshot. Snapshots of a small
/// state come sooner than that.
const EARLY_SYNC_SEGMENTS: usize = 16;

/// The bytes of a snapshot after which its writer looks for such segments.
const EARLY_SYNC_CHECK_BYTES: usize = 256 << 10;

/// The number of segments that one batch removes, which blocks the node.
const REMOVALS_MAX: usize = 8;

const POISONED: &str = "cannot use the archive after another thread panicked while using it";

impl DiskArchive {
    /// Creates empty folders for the archive and the snapshots in a store. Keeps existing files.
    ///
    /// # Errors
    ///
    /// Returns the error of the disk.
    pub(crate) fn format(store: &Path) -> Result<(), ArchiveError> {
        for folder in folders(store) {
            let created = access::check_links(&folder).and_then(|()| fs::create_dir_all(&folder));
            created.map_err(|error| ArchiveError::io(&folder, error))?;
        }
        sync::folder(store).map_err(|error| ArchiveError::io(store, error))
    }

    /// Opens the archive and the snapshots of a store. The caller must hold the lock of the store.
    /// The archive ends at the newest snapshot whose archive entries are complete, or is empty if
    /// there is no snapshot. Only temporary files are removed before the first append.
    ///
    /// # Errors
    ///
    /// Fails if a folder is missing or cannot be read or synced, or if every snapshot lacks archive
    /// entries.
    pub(crate) fn open(store: &Path, fingerprint: u32) -> Result<DiskArchive, ArchiveError> {
        DiskArchive::open_in(Arc::new(Os), store, fingerprint, SEGMENT_BYTES)
    }

    /// Syncs the whole archive, and closes completed segments.
    ///
    /// # Errors
    ///
    /// Returns the disk error. All later writes then fail.
    pub(crate) fn sync(&self) -> Result<(), ArchiveError> {
        self.write(|| {
            let mut segments = self.segments();
            let extent = segments.extent();
            segments.unsynced(extent).sync()
        })
    }

    /// Frees about this many bytes by removing the last segments after the newest snapshot, whose
    /// entries come again from the log or by a transfer. Call it before any other write.
    pub(super) fn free_replaceable(&self, bytes: u64) -> Result<(), ArchiveError> {
        // After the loss of a snapshot, these entries may be all that is left of their slots.
        if !self.snapshots().is_newest_usable()? {
            return Ok(());
        }
        self.write(|| self.segments().remove_last_bytes(bytes))
    }

    /// Whether the store in this folder has dropped its snapshots for a transfer, and has none yet.
    pub(crate) fn awaits_snapshot(store: &Path) -> bool {
        let [_, snapshots] = folders(store);
        snapshots.join(DROPPED).exists()
    }

    /// Estimates the bytes that the next snapshot of the store in this folder has yet to take.
    pub(crate) fn next_snapshot_bytes(store: &Path) -> u64 {
        let [_, snapshots] = folders(store);
        // The node itself reports a folder that cannot be read.
        room::next_snapshot_bytes(&Os, &snapshots).unwrap_or(0)
    }

    /// The first failed write or sync of any clone.
    pub(crate) fn failure(&self) -> FirstFailure {
        self.shared.failure.clone()
    }

    /// Whether a store has archive folders, which a node creates at its first start.
    pub(super) fn exists(files: &dyn FileSystem, store: &Path) -> Result<bool, ArchiveError> {
        let found = folders(store).map(|folder| is_folder(files, &folder));
        Ok(found.into_iter().collect::<Result<Vec<_>, _>>()?.contains(&true))
    }

    /// Like [`open`](DiskArchive::open), with the given file system and segment size.
    pub(super) fn open_in(
        files: Arc<dyn FileSystem>,
        store: &Path,
        fingerprint: u32,
        segment_bytes: u64,
    ) -> Result<DiskArchive, ArchiveError> {
        DiskArchive::read_in(files, store, fingerprint, segment_bytes, DamagedEnd::Refuse)?
            .make_writable()
    }

    /// Prepares a store that [`read_in`](DiskArchive::read_in) has returned for writes.
    pub(super) fn make_writable(self) -> Result<DiskArchive, ArchiveError> {
        self.remove_unfinished_repairs()?;
        let folder = &self.shared.snapshot_folder;
        folder.remove_unfinished().map_err(|error| ArchiveError::io(&folder.path, error))?;
        // A killed process may have left changes that are visible but not durable. This one builds
        // on them, so a later power cut must not undo them.
        self.segments().sync_inherited()?;
        self.snapshots().sync_inherited()?;
        Ok(self)
    }

    /// Like [`open_in`](DiskArchive::open_in), but syncs nothing. The caller must not write.
    pub(super) fn read_in(
        files: Arc<dyn FileSystem>,
        store: &Path,
        fingerprint: u32,
        segment_bytes: u64,
        damaged_end: DamagedEnd,
    ) -> Result<DiskArchive, ArchiveError> {
        let [archive, snapshots] = folders(store);
        for folder in [&archive, &snapshots] {
            // A missing folder lists no files, and the other one may still be of use to a backup.
            if damaged_end != DamagedEnd::Accept && !is_folder(&*files, folder)? {
                return Err(ArchiveError::damaged(folder, "the directory is missing"));
            }
        }
        // A snapshot that is longer than a segment is not held in memory.
        let snapshot_folder =
            Folder::new(Arc::clone(&files), &snapshots, fingerprint, segment_bytes);
        let mut snapshots = Snapshots::new(snapshot_folder.clone());
        let mut segments = Segments::new(files, &archive, fingerprint, segment_bytes);
        if let Err(error) = seek_newest(&mut segments, &mut snapshots) {
            let is_accepted = damaged_end != DamagedEnd::Refuse
                && snapshots
                    .intact()?
                    .first()
                    .is_some_and(|it| segments.seek_despite_damage(it.archive));
            let is_beyond_repair =
                segments.starts().is_empty() && segments.extent().size() > REPAIR_BYTES_MAX;
            if !is_accepted || (damaged_end == DamagedEnd::Repair && is_beyond_repair) {
                return Err(error);
            }
        }
        // After a fallback to the older snapshot, the newer one lacks entries and must not be used.
        snapshots.cut(segments.extent());
        let shared = Shared {
            path: store.to_owned(),
            segments: Mutex::new(segments),
            snapshots: Mutex::new(snapshots),
            snapshot_folder,
            writer: Mutex::default(),
            failure: FirstFailure::default(),
            suspects: Mutex::default(),
            last_obstacle: Mutex::default(),
        };
        Ok(DiskArchive { shared: Arc::new(shared) })
    }

    /// Like [`ArchiveStore::regain`], but syncs nothing. The caller must not write.
    pub(super) fn regain_unsynced(&self) -> Result<bool, ArchiveError> {
        self.segments().regain_unsynced()
    }

    fn segments(&self) -> MutexGuard<'_, Segments> {
        self.shared.segments.lock().expect(POISONED)
    }

    fn snapshots(&self) -> MutexGuard<'_, Snapshots> {
        self.shared.snapshots.lock().expect(POISONED)
    }

    /// Removes the snapshots that a truncation has invalidated, before the first append after it.
    fn prepare_append(&self) -> Result<(), ArchiveError> {
        let has_appended = self.segments().has_appended();
        if has_appended { Ok(()) } else { self.snapshots().remove_invalidated() }
    }

    /// Syncs a batch of full segments, if there is one. The caller holds the lock of the writer, so
    /// that no snapshot overtakes the sync of segments that it no longer finds unsynced.
    fn sync_full_segments(&self) -> Result<bool, ArchiveError> {
        let Some(full) = self.segments().take_full(EARLY_SYNC_SEGMENTS) else { return Ok(false) };
        self.write(|| full.sync()).map(|()| true)
    }

    /// Writes a snapshot's state, and between its pieces syncs the segments that fill meanwhile.
    fn write_and_sync_ahead(
        &self,
        write: &mut WriteSnapshot<'_>,
        out: &mut dyn io::Write,
    ) -> io::Result<()> {
        let mut unchecked_bytes = 0;
        write(&mut Pieces(|piece: &[u8]| {
            unchecked_bytes += piece.len();
            // Pieces may be tiny, and each check takes the lock that appends need.
            if unchecked_bytes >= EARLY_SYNC_CHECK_BYTES {
                unchecked_bytes = 0;
                self.sync_full_segments().map_err(io::Error::other)?;
            }
            out.write_all(piece)
        }))
    }

    /// Runs a write, or refuses it if an earlier write has failed.
    fn write<T>(&self, act: impl FnOnce() -> Result<T, ArchiveError>) -> Result<T, ArchiveError> {
        // The kernel reports a failed write-back once, so a later sync could succeed without the
        // data, and a snapshot would then name entries that the disk lacks.
        if self.shared.failure.get().is_some() {
            let before = io::Error::other("writes are disabled after an earlier I/O error");
            return Err(ArchiveError::io(&self.shared.path, before));
        }
        act().inspect_err(|error| match error {
            ArchiveError::Io { path, source } => {
                self.shared.failure.set(path, source);
                self.shared.snapshot_folder.clean_up_after(source);
            }
            ArchiveError::Damaged { path, what } => {
                self.shared.failure.set(path, &io::Error::other(what.clone()));
            }
        })
    }
}

pub(super) fn folders(store: &Path) -> [PathBuf; 2] {
    [store.join("archive"), store.join("snapshots")]
}

fn is_folder(files: &dyn FileSystem, path: &Path) -> Result<bool, ArchiveError> {
    files.is_folder(path).map_err(|error| ArchiveError::io(path, error))
}

/// Moves the end of the archive to the newest snapshot with complete entries. Falling back to the
/// older snapshot is safe, because the log is trimmed only below that snapshot.
fn seek_newest(segments: &mut Segments, snapshots: &mut Snapshots) -> Result<(), ArchiveError> {
    let mut first = None;
    for snapshot in snapshots.intact()? {
        match segments.seek_to(snapshot.archive) {
            Ok(()) => return Ok(()),
            // A read error does not show damage, and a fallback would discard sound entries.
            Err(error @ ArchiveError::Io { .. }) => return Err(error),
            Err(damaged @ ArchiveError::Damaged { .. }) => {
                tracing::warn!(
                    target: LOG_TARGET,
                    slot = snapshot.slot.0,
                    "skipping a snapshot: {damaged}"
                );
                first.get_or_insert(damaged);
            }
        }
    }
    // Without any snapshot, the archive begins empty. If all snapshots lack entries, synced data is
    // lost, and the log may be trimmed above it.
    first.map_or(Ok(()), Err)
}

impl ArchiveStore for DiskArchive {
    fn append(&mut self, entries: &[(Slot, Bytes)]) -> Result<(), ArchiveError> {
        let switch = self.segments().hash_switch;
        self.append_up_to(entries, self.extent().and_all(switch, entries))
    }

    fn append_up_to(&mut self, entries: &[(Slot, Bytes)], to: Extent) -> Result<(), ArchiveError> {
        if !entries.is_empty() {
            self.write(|| self.prepare_append())?;
        }
        // The append may sync a segment. The lock is held until a failure of that is recorded, or a
        // snapshot could take the segment for durable.
        let mut segments = self.segments();
        self.write(|| segments.append(entries, to))
    }

    fn extent(&self) -> Extent {
        self.segments().extent()
    }

    fn page(&self, from: Slot, bytes_max: usize) -> Result<Vec<(Slot, Bytes)>, ArchiveError> {
        self.segments().page(from, bytes_max).inspect_err(|error| self.suspect_segment(error))
    }

    fn indexed_entry(&self, slot: Slot) -> Option<Bytes> {
        self.segments().indexed_entry(slot)
    }

    fn cut(&mut self, to: Extent) -> Result<(), ArchiveError> {
        self.segments().cut(to)?;
        self.snapshots().cut(to);
        Ok(())
    }

    fn regain(&mut self) -> Result<bool, ArchiveError> {
        // `regain` counts as a write because it syncs a file.
        self.write(|| self.segments().regain())
    }

    fn spool(&self, length: u64, hash: u64) -> Result<Spool, ArchiveError> {
        self.write(|| {
            // The entries of an earlier transfer may fill the disk, and the snapshot comes first.
            if self.segments().has_unreachable()? {
                self.prepare_append()?;
                self.segments().remove_later_segments()?;
            }
            self.shared.snapshot_folder.spool(length, hash, self.failure())
        })
    }

    fn can_spill(&self) -> bool {
        true
    }

    fn spill(
        &mut self,
        first: Slot,
        commands: &[Command],
        keep_from: Slot,
    ) -> Result<bool, ArchiveError> {
        self.write(|| self.shared.snapshot_folder.spill(first, commands, keep_from))
    }

    fn read_spilled(&self, from: Slot) -> Result<Vec<Command>, ArchiveError> {
        self.shared.snapshot_folder.read_spilled(from)
    }

    fn prefix(&self, from: Extent, test: PrefixTest<'_>) -> Result<Extent, ArchiveError> {
        self.segments().prefix(from, test).inspect_err(|error| self.suspect_segment(error))
    }

    fn remove_before(&mut self, slot: Slot) -> Result<(), ArchiveError> {
        self.write(|| self.segments().remove_before(slot, REMOVALS_MAX))
    }

    fn has_removable(&self, slot: Slot) -> bool {
        self.segments().count_before(slot) > 0
    }

    fn remove_all_before(&mut self, slot: Slot) -> Result<(), ArchiveError> {
        self.write(|| self.segments().remove_before(slot, usize::MAX))
    }

    fn drop_snapshots(&mut self) -> Result<bool, ArchiveError> {
        self.write(|| self.snapshots().drop_all())?;
        tracing::warn!(
            target: LOG_TARGET,
            "discarding local snapshots and history that the cluster has already truncated. This \
             node keeps its write-ahead log and will fetch a newer snapshot"
        );
        Ok(true)
    }

    fn has_dropped_snapshots(&self) -> Result<bool, ArchiveError> {
        self.snapshots().are_dropped()
    }

    fn has_snapshot_files(&self) -> Result<bool, ArchiveError> {
        self.snapshots().has_only_own_files()
    }

    fn skip_to(&mut self, base: Extent) -> Result<(), ArchiveError> {
        self.write(|| {
            self.prepare_append()?;
            self.segments().skip_to(base)
        })
    }

    fn check_base(&self, base: Extent) -> Result<(), ArchiveError> {
        self.segments().index_of(base.end).map(drop).inspect_err(|it| self.suspect_segment(it))
    }

    fn repairer(&self) -> Option<Repairer> {
        Some(Repairer(Arc::new(self.clone())))
    }

    fn hash_switch(&self) -> Option<HashSwitch> {
        Some(self.segments().hash_switch)
    }

    fn set_hash_switch(&mut self, switch: HashSwitch) {
        self.segments().hash_switch = switch;
    }

    fn clone_box(&self) -> Box<dyn ArchiveStore> {
        Box::new(self.clone())
    }
}

impl SnapshotStore for DiskArchive {
    fn store(&mut self, slot: Slot, archive: Extent, snapshot: &[u8]) -> Result<(), ArchiveError> {
        self.store_from(slot, archive, snapshot.len() as u64, &mut |out| out.write_all(snapshot))
    }

    fn kept(&self) -> Result<Vec<(Slot, Bytes)>, ArchiveError> {
        let whole = |(slot, state): (_, SnapshotBytes)| match state.read(0, usize::MAX) {
            // A damaged snapshot is left out, so that the other one can still be used.
            Err(ArchiveError::Damaged { .. }) => None,
            read => Some(read.map(|bytes| (slot, bytes))),
        };
        self.stored()?.into_iter().filter_map(whole).collect()
    }

    fn store_from(
        &mut self,
        slot: Slot,
        archive: Extent,
        length: u64,
        write: &mut WriteSnapshot<'_>,
    ) -> Result<(), ArchiveError> {
        self.write(|| {
            let _writer = self.shared.writer.lock().expect(POISONED);
            // A large state takes long to write, so neither segments nor snapshots are locked yet.
            let folder = &self.shared.snapshot_folder;
            let prepared = folder
                .prepare(slot, archive, length, &mut |out| self.write_and_sync_ahead(write, out))?;
            let mut snapshots = self.snapshots();
            // This statement releases the lock of the segments, so appends go on during the sync.
            let unsynced = self.segments().unsynced(archive);
            // The entries are durable before the snapshot gets its name. In the other order, a
            // power cut could leave a snapshot without its entries, which counts as damage.
            // The inner `write` refuses if an append has failed to sync a segment meanwhile.
            self.write(|| unsynced.sync())?;
            snapshots.store(slot, archive, prepared)
        })
    }

    fn sync_ahead(&mut self) -> Result<bool, ArchiveError> {
        let _writer = self.shared.writer.lock().expect(POISONED);
        self.sync_full_segments()
    }

    fn stored(&self) -> Result<Vec<(Slot, SnapshotBytes)>, ArchiveError> {
        let held = self.snapshots().valid()?;
        Ok(held.into_iter().map(|snapshot| (snapshot.slot, snapshot.state)).collect())
    }
}
