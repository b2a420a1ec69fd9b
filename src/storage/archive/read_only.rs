//! A read-only view of an archive on disk: appended entries stay in memory.
//!
//! A tool that inspects a store replays the log, which appends entries to the archive. This view
//! holds those entries in memory. No file is changed or synced, because a read-only disk also
//! refuses syncs.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

use super::disk_archive::{DamagedEnd, DiskArchive, SEGMENT_BYTES, folders};
use super::file::{SEAL_BYTES, SNAPSHOT};
use super::file_system::{FileSystem, Os};
use crate::paxos::{Command, Slot};
use crate::rsm::archive_store::PrefixTest;
use crate::rsm::repair::Repairer;
use crate::rsm::{ArchiveError, ArchiveStore, Extent, HashSwitch, SnapshotBytes, SnapshotStore};
use crate::wire::codec;

/// A read-only view of an archive store. All clones share the same view.
#[derive(Clone, Debug)]
pub struct ReadOnlyArchive(Arc<Mutex<Layers>>);

#[derive(Debug)]
struct Layers {
    path: PathBuf,
    /// The archive on disk; `None` for a store on which no node has run.
    on_disk: Option<DiskArchive>,
    /// The entries that were appended in memory.
    in_memory: Vec<(Slot, Bytes)>,
    /// The extent of the archive, including the entries in memory.
    extent: Extent,
    hash_switch: HashSwitch,
}

impl ReadOnlyArchive {
    /// Opens the archive of a store like [`DiskArchive::open`], but read-only.
    ///
    /// # Errors
    ///
    /// Fails if a file is unreadable, or if every snapshot lacks archive entries.
    pub fn open(store: &Path, fingerprint: u32) -> Result<ReadOnlyArchive, ArchiveError> {
        ReadOnlyArchive::open_in(Arc::new(Os), store, fingerprint, DamagedEnd::Refuse)
    }

    /// Like [`open`](ReadOnlyArchive::open), even if every snapshot lacks its last entries.
    pub(crate) fn open_damaged(
        store: &Path,
        fingerprint: u32,
    ) -> Result<ReadOnlyArchive, ArchiveError> {
        ReadOnlyArchive::open_in(Arc::new(Os), store, fingerprint, DamagedEnd::Accept)
    }

    /// Like [`open_damaged`](ReadOnlyArchive::open_damaged), for a store whose fingerprint is
    /// unknown. Takes the one with which a snapshot is intact; the view is empty if there is none.
    pub(crate) fn open_unidentified(store: &Path) -> ReadOnlyArchive {
        let [_, folder] = folders(store);
        let open = |slot| {
            // The fingerprint is the first field after the seal.
            let start = Os.read_start(&SNAPSHOT.path(&folder, slot), SEAL_BYTES as u64 + 4).ok()?;
            let fingerprint = codec::decode(start.get(SEAL_BYTES..)?).ok()?;
            let archive = ReadOnlyArchive::open_damaged(store, fingerprint).ok()?;
            (!archive.stored().ok()?.is_empty()).then_some(archive)
        };
        let slots = SNAPSHOT.list(&Os, &folder).unwrap_or_default();
        let found = slots.into_iter().rev().find_map(open);
        found.unwrap_or_else(|| ReadOnlyArchive::over(store, None))
    }

    /// Returns a handle of the files, whose methods for reading show what is left of them.
    pub(crate) fn files(&self) -> Option<Repairer> {
        self.layers().on_disk.as_ref()?.repairer()
    }

    /// Like [`open`](ReadOnlyArchive::open), on this file system.
    pub(super) fn open_in(
        files: Arc<dyn FileSystem>,
        store: &Path,
        fingerprint: u32,
        damaged_end: DamagedEnd,
    ) -> Result<ReadOnlyArchive, ArchiveError> {
        // A node creates the folders at its first start, so a sound store may have neither.
        let on_disk = if DiskArchive::exists(&*files, store)? {
            Some(DiskArchive::read_in(files, store, fingerprint, SEGMENT_BYTES, damaged_end)?)
        } else {
            None
        };
        Ok(ReadOnlyArchive::over(store, on_disk))
    }

    pub(super) fn over(store: &Path, on_disk: Option<DiskArchive>) -> ReadOnlyArchive {
        let extent = on_disk.as_ref().map(ArchiveStore::extent).unwrap_or_default();
        let layers = Layers {
            path: store.to_owned(),
            on_disk,
            in_memory: Vec::new(),
            extent,
            hash_switch: HashSwitch::NONE,
        };
        ReadOnlyArchive(Arc::new(Mutex::new(layers)))
    }

    fn layers(&self) -> MutexGuard<'_, Layers> {
        // A poisoned lock is harmless here: the thread that panicked has changed nothing on disk.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Layers {
    /// The extent of the archive on disk.
    fn base(&self) -> Extent {
        self.on_disk.as_ref().map(ArchiveStore::extent).unwrap_or_default()
    }
}

impl ArchiveStore for ReadOnlyArchive {
    fn append(&mut self, entries: &[(Slot, Bytes)]) -> Result<(), ArchiveError> {
        let mut layers = self.layers();
        layers.extent = layers.extent.and_all(layers.hash_switch, entries);
        layers.in_memory.extend_from_slice(entries);
        Ok(())
    }

    fn extent(&self) -> Extent {
        self.layers().extent
    }

    fn page(&self, from: Slot, bytes_max: usize) -> Result<Vec<(Slot, Bytes)>, ArchiveError> {
        let layers = self.layers();
        let mut page = match &layers.on_disk {
            Some(on_disk) => on_disk.page(from, bytes_max)?,
            None => Vec::new(),
        };
        // More entries follow on disk, so those in memory would leave a gap in the page.
        if page.last().is_some_and(|(last, _)| last.next() < layers.base().end) {
            return Ok(page);
        }
        let mut bytes: usize = page.iter().map(|(_, body)| body.len()).sum();
        let first = layers.in_memory.partition_point(|(slot, _)| *slot < from);
        for (slot, body) in &layers.in_memory[first..] {
            bytes += body.len();
            if bytes > bytes_max && !page.is_empty() {
                break;
            }
            page.push((*slot, body.clone()));
        }
        Ok(page)
    }

    fn cut(&mut self, to: Extent) -> Result<(), ArchiveError> {
        let mut layers = self.layers();
        let base = layers.base();
        let retained = match to.entries.checked_sub(base.entries) {
            Some(retained) => usize::try_from(retained).unwrap_or(usize::MAX),
            None => {
                // The cut removes all entries in memory, and some of the entries on disk.
                layers.on_disk.as_mut().map_or(Ok(()), |on_disk| on_disk.cut(to))?;
                0
            }
        };
        let base = layers.base();
        let held = &layers.in_memory[..retained.min(layers.in_memory.len())];
        let found = base.and_all(layers.hash_switch, held);
        if found != to {
            let what = format!("expected {to}, but found {found}");
            return Err(ArchiveError::damaged(&layers.path, what));
        }
        layers.in_memory.truncate(retained);
        layers.extent = to;
        Ok(())
    }

    fn regain(&mut self) -> Result<bool, ArchiveError> {
        let mut layers = self.layers();
        // The entries in memory have taken the slots of those past the end on disk.
        if !layers.in_memory.is_empty() {
            return Ok(false);
        }
        let regained = layers.on_disk.as_ref().map_or(Ok(false), DiskArchive::regain_unsynced)?;
        layers.extent = layers.base();
        Ok(regained)
    }

    fn read_spilled(&self, from: Slot) -> Result<Vec<Command>, ArchiveError> {
        self.layers().on_disk.as_ref().map_or(Ok(Vec::new()), |it| it.read_spilled(from))
    }

    fn prefix(&self, from: Extent, test: PrefixTest<'_>) -> Result<Extent, ArchiveError> {
        let layers = self.layers();
        let on_disk = layers.on_disk.as_ref().filter(|it| from.entries < it.extent().entries);
        let found = on_disk.map_or(Ok(from), |on_disk| on_disk.prefix(from, test))?;
        // An entry on disk has failed the test, so the prefix ends before those in memory.
        if found.entries < layers.base().entries {
            return Ok(found);
        }
        let first = layers.in_memory.partition_point(|(slot, _)| *slot < found.end);
        Ok(found.and_while(layers.hash_switch, &layers.in_memory[first..], test))
    }

    fn check_base(&self, base: Extent) -> Result<(), ArchiveError> {
        self.layers().on_disk.as_ref().map_or(Ok(()), |on_disk| on_disk.check_base(base))
    }

    fn has_dropped_snapshots(&self) -> Result<bool, ArchiveError> {
        self.layers().on_disk.as_ref().map_or(Ok(false), ArchiveStore::has_dropped_snapshots)
    }

    fn hash_switch(&self) -> Option<HashSwitch> {
        Some(self.layers().hash_switch)
    }

    fn set_hash_switch(&mut self, switch: HashSwitch) {
        let mut layers = self.layers();
        layers.hash_switch = switch;
        if let Some(on_disk) = &mut layers.on_disk {
            on_disk.set_hash_switch(switch);
        }
    }

    fn clone_box(&self) -> Box<dyn ArchiveStore> {
        Box::new(self.clone())
    }
}

impl SnapshotStore for ReadOnlyArchive {
    fn store(&mut self, _slot: Slot, _archive: Extent, _state: &[u8]) -> Result<(), ArchiveError> {
        let error = io::Error::new(
            io::ErrorKind::Unsupported,
            "cannot save a snapshot: the store was opened read-only",
        );
        Err(ArchiveError::io(&self.layers().path, error))
    }

    fn kept(&self) -> Result<Vec<(Slot, Bytes)>, ArchiveError> {
        self.layers().on_disk.as_ref().map_or(Ok(Vec::new()), SnapshotStore::kept)
    }

    fn stored(&self) -> Result<Vec<(Slot, SnapshotBytes)>, ArchiveError> {
        self.layers().on_disk.as_ref().map_or(Ok(Vec::new()), SnapshotStore::stored)
    }
}
