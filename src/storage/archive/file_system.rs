//! The archive's file system interface: real files for a node, files in memory for the simulator.

use std::ffi::OsString;
use std::fmt::Debug;
use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::panic::RefUnwindSafe;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rustix::fs::{Advice, fadvise};

use crate::storage::disk::blocks::{self, Blocks};
use crate::storage::disk::{access, lease, mode, sync};

const LOG_TARGET: &str = "indelible::shelf::disk_shelf";

/// The maximum number of segments that await a sync. Each of them keeps a descriptor open.
pub(crate) const UNSYNCED_SEGMENTS_MAX: usize = 64;

/// A file system. New content is durable after a sync of its file. A new or removed name is durable
/// after a sync of its folder.
pub(super) trait FileSystem: Debug + Send + Sync + RefUnwindSafe {
    /// Whether a path is a folder. A missing permission or link target is an error.
    fn is_folder(&self, path: &Path) -> io::Result<bool>;

    fn names(&self, folder: &Path) -> io::Result<Vec<OsString>>;

    fn length(&self, path: &Path) -> io::Result<u64>;

    fn read(&self, path: &Path) -> io::Result<Vec<u8>>;

    /// Reads up to `length` bytes from the start of a file.
    fn read_start(&self, path: &Path, length: u64) -> io::Result<Vec<u8>> {
        let mut bytes = self.read(path)?;
        bytes.truncate(usize::try_from(length).unwrap_or(usize::MAX));
        Ok(bytes)
    }

    /// Like [`read_start`](FileSystem::read_start), but passes over unreadable blocks.
    fn read_blocks(&self, path: &Path, length: u64) -> io::Result<Blocks> {
        self.read_start(path, length).map(Blocks::from)
    }

    /// Reads a part of a file. Fails if the file ends before it does.
    fn read_range(&self, path: &Path, range: Range<usize>) -> io::Result<Bytes> {
        self.open_to_read(path)?.read(range.start as u64, range.len())
    }

    /// Opens a file for writing. With `is_new`, creates the file, which must not exist yet.
    fn open(&self, path: &Path, is_new: bool) -> io::Result<Arc<dyn OpenFile>>;

    /// Opens a large file for reading.
    fn open_to_read(&self, path: &Path) -> io::Result<Arc<dyn OpenFile>>;

    /// Creates a large file beside `path`, with a [temporary](sync::is_temporary) name.
    fn create_temporary(&self, path: &Path) -> io::Result<(PathBuf, Arc<dyn OpenFile>)>;

    /// Opens or creates a large file for reading and writing. Returns its length too.
    fn open_or_create(&self, path: &Path) -> io::Result<(Arc<dyn OpenFile>, u64)>;

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Replaces a file atomically and durably, like [`sync::replace`].
    fn replace(&self, path: &Path, content: &[u8]) -> io::Result<()>;

    /// Syncs a file, so that the next read comes from the disk, like [`sync::drop_cache`].
    fn sync_and_drop_cache(&self, path: &Path) -> io::Result<()>;

    /// Asks the kernel to drop the clean pages of a file.
    fn drop_cache(&self, _path: &Path) {}

    fn sync_folder(&self, folder: &Path) -> io::Result<()>;

    /// The maximum number of segments that await a sync.
    fn unsynced_max(&self) -> usize {
        UNSYNCED_SEGMENTS_MAX
    }
}

/// An open file.
pub(super) trait OpenFile: Debug + Send + Sync {
    fn read(&self, offset: u64, length: usize) -> io::Result<Bytes>;

    fn write(&self, bytes: &[u8], offset: u64) -> io::Result<()>;

    fn truncate(&self, length: u64) -> io::Result<()>;

    fn sync(&self) -> io::Result<()>;
}

/// The file system of the operating system. A deleted folder counts as empty, and the next write
/// recreates it: the memory of the running node may hold the last copy of the state.
#[derive(Debug)]
pub(super) struct Os;

/// A file that is closed on a thread of its own. Closing a removed file frees its blocks, which
/// takes too long for the event loop.
#[derive(Debug)]
struct LargeFile(Option<File>);

/// The bytes of a removed file that are freed at a time, and the pause after each step. A disk that
/// discards a gigabyte at once stalls the syncs of the log for several hundred milliseconds.
const FREE_STEP_BYTES: u64 = 4 << 20;
const FREE_PAUSE: Duration = Duration::from_millis(20);

impl FileSystem for Os {
    fn is_folder(&self, path: &Path) -> io::Result<bool> {
        match fs::metadata(path) {
            Ok(metadata) => Ok(metadata.is_dir()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                access::check_links(path).map(|()| false)
            }
            Err(error) => Err(error),
        }
    }

    fn names(&self, folder: &Path) -> io::Result<Vec<OsString>> {
        match fs::read_dir(folder) {
            Err(error) if is_deleted_from_store(folder, &error) => Ok(Vec::new()),
            entries => entries?.map(|entry| Ok(entry?.file_name())).collect(),
        }
    }

    fn length(&self, path: &Path) -> io::Result<u64> {
        Ok(fs::metadata(path)?.len())
    }

    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        blocks::read_file(path, u64::MAX)
    }

    fn read_start(&self, path: &Path, length: u64) -> io::Result<Vec<u8>> {
        blocks::read_file(path, length)
    }

    fn read_blocks(&self, path: &Path, length: u64) -> io::Result<Blocks> {
        Blocks::of_file(&File::open(path)?, length)
    }

    fn read_range(&self, path: &Path, range: Range<usize>) -> io::Result<Bytes> {
        // `open_to_read` would start a thread to close the file.
        OpenFile::read(&File::open(path)?, range.start as u64, range.len())
    }

    fn open(&self, path: &Path, is_new: bool) -> io::Result<Arc<dyn OpenFile>> {
        let open = || mode::options().write(true).create_new(is_new).open(path);
        Ok(Arc::new(write_in(sync::parent(path), open)?))
    }

    fn open_to_read(&self, path: &Path) -> io::Result<Arc<dyn OpenFile>> {
        Ok(Arc::new(LargeFile(Some(File::open(path)?))))
    }

    fn create_temporary(&self, path: &Path) -> io::Result<(PathBuf, Arc<dyn OpenFile>)> {
        let folder = sync::parent(path);
        let (file, path) = write_in(folder, || sync::temporary_in(folder))?.keep()?;
        Ok((path, Arc::new(LargeFile(Some(file)))))
    }

    fn open_or_create(&self, path: &Path) -> io::Result<(Arc<dyn OpenFile>, u64)> {
        let mut options = mode::options();
        options.read(true).write(true).create(true).truncate(false);
        let file = write_in(sync::parent(path), || options.open(path))?;
        let length = file.metadata()?.len();
        Ok((Arc::new(LargeFile(Some(file))), length))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn replace(&self, path: &Path, content: &[u8]) -> io::Result<()> {
        write_in(sync::parent(path), || sync::replace(path, content))
    }

    fn sync_and_drop_cache(&self, path: &Path) -> io::Result<()> {
        sync::drop_cache(path)
    }

    fn drop_cache(&self, path: &Path) {
        // This is only a hint. A later read reports a file that cannot be opened.
        let _ = File::open(path).map(|file| fadvise(&file, 0, None, Advice::DontNeed));
    }

    fn sync_folder(&self, folder: &Path) -> io::Result<()> {
        write_in(folder, || sync::folder(folder))
    }
}

/// Runs a write in a folder of a store. If the folder was deleted, recreates it and tries again.
fn write_in<T>(folder: &Path, write: impl Fn() -> io::Result<T>) -> io::Result<T> {
    match write() {
        Err(error) if is_deleted_from_store(folder, &error) => (),
        outcome => return outcome,
    }
    match fs::create_dir(folder) {
        Ok(()) => tracing::warn!(
            target: LOG_TARGET,
            "{}: recreated the directory, which was deleted while the node was running",
            folder.display()
        ),
        // Only a file was deleted, or another thread was faster.
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => (),
        Err(error) => return Err(error),
    }
    // Without this sync, a power cut could take the folder, with all files that are synced in it.
    sync::folder(sync::parent(folder))?;
    write()
}

/// Whether `error` is about something that is missing from a store that still exists.
fn is_deleted_from_store(folder: &Path, error: &io::Error) -> bool {
    let exists = |name| folder.with_file_name(name).exists();
    error.kind() == io::ErrorKind::NotFound && (exists("identity") || exists("log"))
}

impl OpenFile for File {
    fn read(&self, offset: u64, length: usize) -> io::Result<Bytes> {
        let mut bytes = vec![0; length];
        blocks::read_exact(self, &mut bytes, offset)?;
        Ok(bytes.into())
    }

    fn write(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.write_all_at(bytes, offset)
    }

    fn truncate(&self, length: u64) -> io::Result<()> {
        self.set_len(length)
    }

    fn sync(&self) -> io::Result<()> {
        sync::data(self)
    }
}

impl LargeFile {
    fn file(&self) -> &dyn OpenFile {
        self.0.as_ref().expect("only a drop takes the file")
    }
}

impl OpenFile for LargeFile {
    fn read(&self, offset: u64, length: usize) -> io::Result<Bytes> {
        self.file().read(offset, length)
    }

    fn write(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.file().write(bytes, offset)
    }

    fn truncate(&self, length: u64) -> io::Result<()> {
        self.file().truncate(length)
    }

    fn sync(&self) -> io::Result<()> {
        self.file().sync()
    }
}

impl Drop for LargeFile {
    fn drop(&mut self) {
        let file = self.0.take();
        // Errors are ignored, because closing the file frees the rest.
        let close = move || file.map(shrink_if_unused).map(drop);
        let _ = std::thread::Builder::new().name("close".to_owned()).spawn(close);
    }
}

/// Closes a file. If it has neither a name nor another user, frees its blocks step by step first.
/// Returns whether it did.
fn shrink_if_unused(file: File) -> io::Result<bool> {
    let metadata = file.metadata()?;
    // A file with any name, even a hard link outside the store, must keep its content.
    if metadata.nlink() > 0 {
        return Ok(false);
    }
    // The descriptor may be read-only.
    let writer = File::options().write(true).open(format!("/proc/self/fd/{}", file.as_raw_fd()))?;
    drop(file);
    // A reader such as a file backup would get a short copy without an error.
    if !lease::is_only_user(&writer) {
        return Ok(false);
    }
    for steps in (1..metadata.len().div_ceil(FREE_STEP_BYTES)).rev() {
        writer.set_len(steps * FREE_STEP_BYTES)?;
        std::thread::sleep(FREE_PAUSE);
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    const LENGTH: u64 = 2 * FREE_STEP_BYTES;

    fn large_file(path: &Path) -> File {
        File::create(path).and_then(|it| it.set_len(LENGTH)).expect("created");
        File::open(path).expect("opens")
    }

    /// Fails if a file is truncated that has another name, or that somebody else reads.
    #[test]
    fn a_file_in_use_keeps_its_content() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("snapshot");
        assert!(!shrink_if_unused(large_file(&path)).expect("no error"));
        let own = File::open(&path).expect("opens");
        let reader = File::open(&path).expect("opens");
        fs::remove_file(&path).expect("removed");
        assert!(!shrink_if_unused(own).expect("no error"));
        assert_eq!(reader.metadata().expect("open").len(), LENGTH);
    }

    /// Fails if no file is ever freed in steps.
    #[test]
    fn an_unused_file_is_shrunk() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("snapshot");
        // A child process of another test shares all descriptors until it starts its program.
        assert!((0..100).any(|_| {
            let file = large_file(&path);
            fs::remove_file(&path).expect("removed");
            shrink_if_unused(file).expect("no error")
        }));
    }
}
