//! A file system in memory, on which the simulator runs the real archive.
//!
//! A power cut preserves only the data that POSIX guarantees. Each unsynced folder change survives
//! or is lost independently; a rename is one change. The unsynced part of a file may be missing,
//! shortened, or have a hole. A crash can also stop the file system between any two operations.
//!
//! The disk may have a [`Capacity`]. A write beyond it stores the bytes that fit, and fails.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use fastrand::Rng;
use rustix::io::Errno;

use super::disk_archive::DamagedEnd;
use super::file::{SEAL_BYTES, SEGMENT};
use super::file_system::{FileSystem, OpenFile};
use super::{DiskArchive, ReadOnlyArchive, room, segment};
use crate::paxos::{AcceptorState, Slot};
use crate::rsm::ArchiveError;
use crate::storage::disk::space::Space;
use crate::storage::disk::sync::is_temporary;

/// The files of one store. All clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct SimFiles(Arc<Mutex<State>>);

/// The files, by their paths.
type Names = BTreeMap<String, Arc<Mutex<Inode>>>;

#[derive(Debug, Default)]
struct State {
    names: Names,
    synced_names: Names,
    /// The unsynced changes to folder entries, oldest first.
    changes: Vec<Change>,
    /// The number of writes and syncs that still succeed; `None` if there is no limit.
    operations_left: Option<u32>,
    /// The number of temporary files so far.
    temporaries: u64,
    capacity: Option<Capacity>,
    /// A token that each open descriptor holds.
    descriptors: Arc<()>,
}

/// The room that other data leaves to the files of a store.
#[derive(Clone, Copy, Debug)]
struct Capacity {
    bytes: u64,
    inodes: u64,
}

/// An atomic change of one folder: paths with their new files, or with `None` for a removal.
type Change = Vec<(String, Option<Arc<Mutex<Inode>>>)>;

#[derive(Debug, Default)]
struct Inode {
    bytes: Vec<u8>,
    /// The content at the last sync, if the file has changed since.
    synced: Option<Vec<u8>>,
    is_rotten: bool,
    /// Whether each read fails, as on bad sectors.
    is_unreadable: bool,
}

#[derive(Debug)]
struct Descriptor {
    files: SimFiles,
    inode: Arc<Mutex<Inode>>,
    _token: Arc<()>,
}

const FINGERPRINT: u32 = 0x51AD_15C5;

/// The maximum number of unsynced segments, low enough for a short run to reach it.
pub(crate) const UNSYNCED_MAX: usize = 20;

/// The size of a disk without a capacity, in bytes and in inodes.
const UNLIMITED: u64 = 1 << 40;

/// Whether a write has failed because it exceeds the capacity.
pub(crate) fn is_disk_full(error: &ArchiveError) -> bool {
    matches!(error, ArchiveError::Io { source, .. } if source.kind() == ErrorKind::StorageFull)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn key(path: &Path) -> &str {
    path.to_str().unwrap_or_default()
}

fn apply(change: &Change, names: &mut Names) {
    for (path, inode) in change {
        match inode {
            Some(inode) => names.insert(path.clone(), Arc::clone(inode)),
            None => names.remove(path),
        };
    }
}

impl SimFiles {
    /// Opens the archive without regard to a log.
    pub(crate) fn open_archive(&self, segment_bytes: u64) -> Result<DiskArchive, ArchiveError> {
        DiskArchive::open_in(Arc::new(self.clone()), Path::new(""), FINGERPRINT, segment_bytes)
    }

    /// Opens the archive as a node does.
    pub(crate) fn open_beside_log(
        &self,
        segment_bytes: u64,
        log: impl FnOnce() -> AcceptorState,
    ) -> Result<DiskArchive, ArchiveError> {
        let files = Arc::new(self.clone());
        DiskArchive::open_beside_log_in(files, Path::new(""), FINGERPRINT, segment_bytes, log)
    }

    /// Opens a read-only archive on a copy of the files that refuses all writes and syncs.
    pub(crate) fn read_archive(&self) -> Result<ReadOnlyArchive, ArchiveError> {
        let copy = SimFiles::copy(&lock(&self.0).names, |inode| inode.bytes.clone());
        copy.fail_after(Some(0));
        ReadOnlyArchive::open_in(Arc::new(copy), Path::new(""), FINGERPRINT, DamagedEnd::Accept)
    }

    /// Makes all writes and syncs fail after `operations` more have succeeded; never for `None`.
    pub(crate) fn fail_after(&self, operations: Option<u32>) {
        lock(&self.0).operations_left = operations;
    }

    /// Fills the disk with other data, until this much is free.
    pub(crate) fn fill(&self, free_bytes: u64, free_inodes: u64) {
        let state = &mut *lock(&self.0);
        let bytes = state.used_bytes() + free_bytes;
        state.capacity = Some(Capacity { bytes, inodes: state.names.len() as u64 + free_inodes });
    }

    /// Removes that data.
    pub(crate) fn free(&self) {
        lock(&self.0).capacity = None;
    }

    pub(crate) fn space(&self) -> Space {
        lock(&self.0).space()
    }

    /// See [`DiskArchive::next_snapshot_bytes`].
    pub(crate) fn next_snapshot_bytes(&self) -> u64 {
        room::next_snapshot_bytes(self, Path::new("snapshots")).unwrap_or(0)
    }

    /// The number of open descriptors.
    pub(crate) fn descriptors(&self) -> usize {
        Arc::strong_count(&lock(&self.0).descriptors) - 1
    }

    /// Whether the file of an unfinished snapshot exists.
    pub(crate) fn has_unfinished(&self) -> bool {
        let state = lock(&self.0);
        state.names.keys().any(|path| path.strip_prefix("snapshots/").is_some_and(is_temporary))
    }

    /// Returns the files that a power cut would leave now.
    pub(crate) fn after_power_cut(&self, rng: &mut Rng) -> SimFiles {
        let state = lock(&self.0);
        let mut names = state.synced_names.clone();
        // POSIX promises no order among the unsynced changes of a folder.
        for change in &state.changes {
            if rng.bool() {
                apply(change, &mut names);
            }
        }
        let copy = SimFiles::copy(&names, |inode| inode.after_power_cut(rng));
        // Temporary files may have survived, and new ones must not get their names.
        lock(&copy.0).temporaries = state.temporaries;
        lock(&copy.0).capacity = state.capacity;
        copy
    }

    /// Creates a file system with these files, all of them synced.
    fn copy(names: &Names, mut content: impl FnMut(&Inode) -> Vec<u8>) -> SimFiles {
        let copy = |(path, inode): (&String, &Arc<Mutex<Inode>>)| {
            let inode = lock(inode);
            let copy = Inode { bytes: content(&inode), synced: None, ..*inode };
            (path.clone(), Arc::new(Mutex::new(copy)))
        };
        let names: Names = names.iter().map(copy).collect();
        let state = State { synced_names: names.clone(), names, ..State::default() };
        SimFiles(Arc::new(Mutex::new(state)))
    }

    /// The paths of all files that end with this suffix, ascending.
    pub(crate) fn paths(&self, suffix: &str) -> Vec<String> {
        lock(&self.0).names.keys().filter(|path| path.ends_with(suffix)).cloned().collect()
    }

    /// Flips a random bit of a file. Returns `None` if the file is missing or empty.
    pub(crate) fn flip_bit(&self, path: &str, rng: &mut Rng) -> Option<()> {
        let inode = self.inode(Path::new(path)).ok()?;
        let mut inode = lock(&inode);
        let at = rng.choice(0..inode.bytes.len())?;
        inode.bytes[at] ^= 1 << rng.u8(0..8);
        inode.is_rotten = true;
        Some(())
    }

    /// Makes each read of a file fail, until the file is replaced.
    pub(crate) fn make_unreadable(&self, path: &str) {
        let inode = self.inode(Path::new(path)).expect("the file exists");
        lock(&inode).is_unreadable = true;
    }

    /// Damages a file in one of the ways in which disks do, and describes that.
    pub(crate) fn damage(&self, path: &str, rng: &mut Rng) -> Option<&'static str> {
        let inode = self.inode(Path::new(path)).ok()?;
        let mut inode = lock(&inode);
        let at = rng.choice(0..inode.bytes.len())?;
        inode.is_rotten = true;
        Some(match rng.u8(0..8) {
            0 => {
                let end = rng.usize(at..=inode.bytes.len());
                inode.bytes[at..end].fill(0);
                "has a block of zeros"
            }
            1 => {
                inode.bytes.truncate(at);
                "is truncated"
            }
            2 => {
                inode.is_unreadable = true;
                "cannot be read"
            }
            3 => {
                drop(inode);
                let state = &mut *lock(&self.0);
                state.names.remove(path);
                state.synced_names.remove(path);
                // Otherwise the next sync of the folder would make the file's creation durable.
                for (changed_path, inode) in state.changes.iter_mut().flatten() {
                    if changed_path == path {
                        *inode = None;
                    }
                }
                "is gone"
            }
            _ => {
                inode.bytes[at] ^= 1 << rng.u8(0..8);
                "has a flipped bit"
            }
        })
    }

    /// Finds the bytes of an intact archive entry in the files, without the code that reads them.
    pub(crate) fn find_entry(&self, slot: Slot, body: &[u8]) -> Option<(String, Range<usize>)> {
        let mut entry = Vec::new();
        segment::encode(FINGERPRINT, slot, body, &mut entry);
        let state = lock(&self.0);
        // The entry is in the last segment that begins at or below its slot.
        let last = key(&SEGMENT.path(Path::new("archive"), slot)).to_owned();
        let (path, inode) = state.names.range("archive/0".to_owned()..=last).next_back()?;
        let bytes = lock(inode).read().ok()?.clone();
        let at = bytes.windows(entry.len()).position(|window| window == entry)?;
        Some((path.clone(), at..at + entry.len()))
    }

    /// Flips one bit of an intact archive entry. `choice` selects the bit.
    #[cfg(test)]
    pub(crate) fn damage_entry(&self, slot: Slot, body: &[u8], choice: usize) {
        let (path, bytes) = self.find_entry(slot, body).expect("the entry is intact");
        let inode = self.inode(Path::new(&path)).expect("the file was found");
        lock(&inode).bytes[bytes.start + choice / 8 % bytes.len()] ^= 1 << (choice % 8);
    }

    fn inode(&self, path: &Path) -> io::Result<Arc<Mutex<Inode>>> {
        lock(&self.0).names.get(key(path)).cloned().ok_or_else(|| ErrorKind::NotFound.into())
    }

    /// Counts a write or a sync, and fails if the limit of `fail_after` is reached.
    fn count_operation(&self) -> io::Result<()> {
        if let Some(left) = &mut lock(&self.0).operations_left {
            *left = left.checked_sub(1).ok_or(ErrorKind::ReadOnlyFilesystem)?;
        }
        Ok(())
    }

    fn change(&self, change: Change) -> io::Result<()> {
        self.count_operation()?;
        let mut state = lock(&self.0);
        apply(&change, &mut state.names);
        state.changes.push(change);
        Ok(())
    }
}

impl State {
    fn used_bytes(&self) -> u64 {
        self.names.values().map(|inode| lock(inode).bytes.len() as u64).sum()
    }

    fn space(&self) -> Space {
        let Some(Capacity { bytes, inodes }) = self.capacity else {
            return Space {
                free: UNLIMITED,
                total: UNLIMITED,
                free_inodes: UNLIMITED,
                total_inodes: UNLIMITED,
            };
        };
        Space {
            free: bytes.saturating_sub(self.used_bytes()),
            total: bytes,
            free_inodes: inodes.saturating_sub(self.names.len() as u64),
            total_inodes: inodes,
        }
    }
}

impl Inode {
    fn read(&self) -> io::Result<&Vec<u8>> {
        if self.is_unreadable { Err(Errno::IO.into()) } else { Ok(&self.bytes) }
    }

    /// Returns the content for modification, after saving a copy of the synced content.
    fn modify(&mut self) -> &mut Vec<u8> {
        self.synced.get_or_insert_with(|| self.bytes.clone());
        &mut self.bytes
    }

    fn after_power_cut(&self, rng: &mut Rng) -> Vec<u8> {
        let Some(synced) = &self.synced else { return self.bytes.clone() };
        let mut bytes = self.bytes.clone();
        let safe = synced.len().min(bytes.len());
        let from = rng.usize(safe..=bytes.len());
        let to = rng.usize(from..=bytes.len());
        match rng.u8(0..4) {
            0 => bytes.clone_from(synced),
            1 => bytes.truncate(to),
            2 => bytes[from..to].fill(0),
            _ => (),
        }
        bytes
    }
}

impl FileSystem for SimFiles {
    fn is_folder(&self, _path: &Path) -> io::Result<bool> {
        Ok(true)
    }

    fn names(&self, folder: &Path) -> io::Result<Vec<OsString>> {
        let folder = key(folder);
        let name = |path: &String| Some(path.strip_prefix(folder)?.strip_prefix('/')?.into());
        Ok(lock(&self.0).names.keys().filter_map(name).collect())
    }

    fn length(&self, path: &Path) -> io::Result<u64> {
        self.inode(path).map(|inode| lock(&inode).bytes.len() as u64)
    }

    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        lock(&*self.inode(path)?).read().cloned()
    }

    fn open(&self, path: &Path, is_new: bool) -> io::Result<Arc<dyn OpenFile>> {
        if is_new {
            assert!(self.inode(path).is_err(), "{} is created, but exists", path.display());
            if self.space().free_inodes == 0 {
                return Err(ErrorKind::StorageFull.into());
            }
            self.change(vec![(key(path).to_owned(), Some(Arc::default()))])?;
        }
        let token = Arc::clone(&lock(&self.0).descriptors);
        Ok(Arc::new(Descriptor { files: self.clone(), inode: self.inode(path)?, _token: token }))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.inode(path)?;
        self.change(vec![(key(path).to_owned(), None)])
    }

    fn open_to_read(&self, path: &Path) -> io::Result<Arc<dyn OpenFile>> {
        self.open(path, false)
    }

    fn create_temporary(&self, path: &Path) -> io::Result<(PathBuf, Arc<dyn OpenFile>)> {
        lock(&self.0).temporaries += 1;
        let temporary = path.with_file_name(format!(".tmp{:06}", lock(&self.0).temporaries));
        self.open(&temporary, true).map(|file| (temporary, file))
    }

    fn open_or_create(&self, path: &Path) -> io::Result<(Arc<dyn OpenFile>, u64)> {
        Ok((self.open(path, self.inode(path).is_err())?, self.length(path)?))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let renamed = (key(to).to_owned(), Some(self.inode(from)?));
        self.change(vec![(key(from).to_owned(), None), renamed])
    }

    fn replace(&self, path: &Path, content: &[u8]) -> io::Result<()> {
        let (temporary, file) = self.create_temporary(path)?;
        file.write(content, 0)?;
        file.sync()?;
        self.rename(&temporary, path)?;
        self.sync_folder(path.parent().unwrap_or(path))
    }

    fn sync_and_drop_cache(&self, path: &Path) -> io::Result<()> {
        self.open(path, false)?.sync()
    }

    fn sync_folder(&self, folder: &Path) -> io::Result<()> {
        self.count_operation()?;
        let State { changes, synced_names, .. } = &mut *lock(&self.0);
        let is_in_folder = |change: &mut Change| {
            let (path, _) = &change[0];
            path.starts_with(key(folder))
        };
        for change in changes.extract_if(.., is_in_folder) {
            apply(&change, synced_names);
        }
        Ok(())
    }

    fn unsynced_max(&self) -> usize {
        UNSYNCED_MAX
    }
}

impl OpenFile for Descriptor {
    fn read(&self, offset: u64, length: usize) -> io::Result<Bytes> {
        let inode = lock(&self.inode);
        let bytes = inode.read()?.get(offset as usize..offset as usize + length);
        bytes.map(Bytes::copy_from_slice).ok_or_else(|| ErrorKind::UnexpectedEof.into())
    }

    fn write(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        if bytes.is_empty() {
            return Ok(());
        }
        self.files.count_operation()?;
        let free = self.files.space().free;
        let mut inode = lock(&self.inode);
        if offset == 0 && inode.bytes.starts_with(&[0; SEAL_BYTES]) && bytes.len() == SEAL_BYTES {
            // A large snapshot gets its seal last.
            inode.modify()[..SEAL_BYTES].copy_from_slice(bytes);
            return Ok(());
        }
        // A file that has lost its end gets a hole.
        if inode.is_rotten && offset > inode.bytes.len() as u64 {
            inode.modify().resize(offset as usize, 0);
        }
        assert_eq!(offset, inode.bytes.len() as u64, "the archive only appends to a file");
        let fitting = free.min(bytes.len() as u64) as usize;
        inode.modify().extend_from_slice(&bytes[..fitting]);
        if fitting < bytes.len() { Err(ErrorKind::StorageFull.into()) } else { Ok(()) }
    }

    fn truncate(&self, length: u64) -> io::Result<()> {
        self.files.count_operation()?;
        lock(&self.inode).modify().resize(length as usize, 0);
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        self.files.count_operation()?;
        lock(&self.inode).synced = None;
        Ok(())
    }
}
