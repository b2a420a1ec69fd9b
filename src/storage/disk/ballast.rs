//! The ballast: reserved disk space, to be freed when the disk is full.
//!
//! sled writes during recovery, so it cannot even be opened on a full disk. The ballast is a file
//! of allocated blocks. On a full disk, an operator deletes the file to free space. A second file
//! records its size, so that the node can restore it.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::FallocateFlags;
use rustix::io::Errno;

/// The name of the ballast in a store.
pub(crate) const FILE_NAME: &str = "ballast";

/// The name of the file with the size of the ballast: the bytes as a decimal number.
pub(crate) const SIZE_FILE_NAME: &str = "ballast-size";

/// The ballast that a store should have.
#[derive(Debug)]
pub(crate) struct Ballast {
    pub(crate) path: PathBuf,
    pub(crate) bytes: u64,
    /// Whether this process has allocated the file.
    is_restored: bool,
}

impl Ballast {
    /// Creates the ballast of a new store, unless `bytes` is 0.
    pub(crate) fn create(store: &Path, bytes: u64) -> io::Result<()> {
        hold(&store.join(FILE_NAME), bytes)?;
        if bytes > 0 { record_size(store, bytes) } else { Ok(()) }
    }

    /// Returns the ballast that a store should have, if any. Without a recorded size, the size of
    /// the existing ballast counts, and is recorded.
    pub(crate) fn of_store(store: &Path) -> Option<Ballast> {
        let path = store.join(FILE_NAME);
        let recorded = fs::read_to_string(store.join(SIZE_FILE_NAME)).ok();
        let bytes = recorded.and_then(|text| text.trim().parse().ok()).or_else(|| {
            let bytes = fs::metadata(&path).ok()?.len();
            // After an error, the next start records the size.
            let _ = record_size(store, bytes);
            Some(bytes)
        })?;
        (bytes > 0).then_some(Ballast { path, bytes, is_restored: false })
    }

    /// Returns why the file does not reserve its space: it is "missing" or "sparse".
    pub(crate) fn defect(&self) -> Option<&'static str> {
        let Some(file) = fs::metadata(&self.path).ok().filter(|file| file.len() >= self.bytes)
        else {
            return Some("missing");
        };
        // Some file systems, such as ZFS, never report the blocks, so one attempt must be enough.
        (!self.is_restored && file.blocks() * 512 < self.bytes).then_some("sparse")
    }

    /// Allocates the file again. Leaves no file after an error.
    pub(crate) fn restore(&mut self) -> io::Result<()> {
        self.is_restored = true;
        // A partial allocation would take the last free space of the disk.
        hold(&self.path, self.bytes).inspect_err(|_| drop(free(&self.path)))
    }
}

fn record_size(store: &Path, bytes: u64) -> io::Result<()> {
    super::sync::replace(&store.join(SIZE_FILE_NAME), format!("{bytes}\n").as_bytes())
}

/// Whether `path` is a store with a ballast, or a file or a folder of such a store.
pub(super) fn is_near(path: &Path) -> bool {
    path.ancestors().take(3).any(|folder| folder.join(FILE_NAME).is_file())
}

/// Ensures that the file at `path` has `bytes` of allocated blocks; 0 removes the file.
///
/// # Errors
///
/// If the disk has too little room, or the file cannot be written.
pub fn hold(path: &Path, bytes: u64) -> io::Result<()> {
    if bytes == 0 {
        return free(path).map(|_| ());
    }
    let file = super::mode::create(path)?;
    match rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, bytes) {
        // Some file systems cannot reserve blocks: ext3, NFS before 4.2, and many in user space.
        Err(Errno::OPNOTSUPP | Errno::NOSYS) => fill(&file, bytes)?,
        reserved => reserved?,
    }
    // Without the sync, a power cut could undo the reservation.
    file.sync_all()
}

/// Writes random bytes, because a compressing file system would allocate no blocks for zeros.
fn fill(mut file: &File, bytes: u64) -> io::Result<()> {
    let mut chunk = vec![0; 1 << 20];
    let mut left = bytes;
    while left > 0 {
        fastrand::fill(&mut chunk);
        let length = chunk.len().min(usize::try_from(left).unwrap_or(usize::MAX));
        file.write_all(&chunk[..length])?;
        left -= length as u64;
    }
    Ok(())
}

/// Deletes the ballast file, and returns whether the file existed.
///
/// # Errors
///
/// If the file cannot be removed.
pub fn free(path: &Path) -> io::Result<bool> {
    match fs::remove_file(path) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if the last, partial chunk is omitted or is rounded up to a whole chunk.
    #[test]
    fn the_fallback_writes_the_exact_size() {
        let file = tempfile::tempfile().expect("a file");
        fill(&file, (2 << 20) + 5).expect("room");
        let metadata = file.metadata().expect("there");
        assert_eq!(metadata.len(), (2 << 20) + 5);
        assert!(metadata.blocks() * 512 >= 2 << 20);
    }

    /// Fails if a store without a ballast gets one, or if the size of an existing one is forgotten.
    #[test]
    fn a_store_remembers_the_size_of_its_ballast() {
        let folder = tempfile::tempdir().expect("a folder");
        let store = folder.path();
        Ballast::create(store, 0).expect("nothing to do");
        assert!(Ballast::of_store(store).is_none());
        hold(&store.join(FILE_NAME), 4096).expect("a ballast without a recorded size");
        assert_eq!(Ballast::of_store(store).expect("found").defect(), None);
        free(&store.join(FILE_NAME)).expect("removed");
        let ballast = Ballast::of_store(store).expect("remembered");
        assert_eq!((ballast.bytes, ballast.defect()), (4096, Some("missing")));
    }

    /// Fails if a sparse copy counts as reserved space, or if a file system that reports no blocks
    /// makes the node allocate the file over and over.
    #[test]
    fn a_sparse_ballast_is_allocated_once() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join(FILE_NAME);
        let make_sparse = || File::create(&path).and_then(|it| it.set_len(1 << 20)).expect("made");
        make_sparse();
        let mut ballast = Ballast::of_store(folder.path()).expect("found");
        assert_eq!(ballast.defect(), Some("sparse"));
        ballast.restore().expect("room");
        assert_eq!(Ballast::of_store(folder.path()).expect("found").defect(), None);
        make_sparse();
        assert_eq!(ballast.defect(), None);
        free(&path).expect("removed");
        assert_eq!(ballast.defect(), Some("missing"));
    }

    #[test]
    fn it_takes_real_blocks_and_gives_them_back() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("ballast");
        hold(&path, 1 << 20).expect("room");
        assert!(fs::metadata(&path).expect("there").blocks() * 512 >= 1 << 20);
        assert!(free(&path).expect("removed"));
        assert!(!free(&path).expect("nothing left"));
    }
}
