//! The archive's file system interface: real files for a node, files in memory for the simulator.

use std::ffi::OsString;
use std::fmt::Debug;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use crate::storage::disk::sync;

/// A file system. New content is durable after a sync of its file. A new or removed name is durable
/// after a sync of its folder.
pub(super) trait FileSystem: Debug + Send + Sync {
    /// Whether a path is a folder. A missing permission is an error, not a missing folder.
    fn is_folder(&self, path: &Path) -> io::Result<bool>;

    fn names(&self, folder: &Path) -> io::Result<Vec<OsString>>;

    fn length(&self, path: &Path) -> io::Result<u64>;

    fn read(&self, path: &Path) -> io::Result<Vec<u8>>;

    /// Opens a file for writing. With `is_new`, creates the file, which must not exist yet.
    fn open(&self, path: &Path, is_new: bool) -> io::Result<Arc<dyn OpenFile>>;

    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Replaces a file atomically and durably, like [`sync::replace`].
    fn replace(&self, path: &Path, content: &[u8]) -> io::Result<()>;

    /// Syncs a file, so that the next read comes from the disk, like [`sync::drop_cache`].
    fn sync_and_drop_cache(&self, path: &Path) -> io::Result<()>;

    fn sync_folder(&self, folder: &Path) -> io::Result<()>;
}

/// A file that is open for writing.
pub(super) trait OpenFile: Debug + Send + Sync {
    fn write(&self, bytes: &[u8], offset: u64) -> io::Result<()>;

    fn truncate(&self, length: u64) -> io::Result<()>;

    fn sync(&self) -> io::Result<()>;
}

/// The file system of the operating system.
#[derive(Debug)]
pub(super) struct Os;

impl FileSystem for Os {
    fn is_folder(&self, path: &Path) -> io::Result<bool> {
        match fs::metadata(path) {
            Ok(metadata) => Ok(metadata.is_dir()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error),
        }
    }

    fn names(&self, folder: &Path) -> io::Result<Vec<OsString>> {
        fs::read_dir(folder)?.map(|entry| Ok(entry?.file_name())).collect()
    }

    fn length(&self, path: &Path) -> io::Result<u64> {
        Ok(fs::metadata(path)?.len())
    }

    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        fs::read(path)
    }

    fn open(&self, path: &Path, is_new: bool) -> io::Result<Arc<dyn OpenFile>> {
        Ok(Arc::new(OpenOptions::new().write(true).create_new(is_new).open(path)?))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn replace(&self, path: &Path, content: &[u8]) -> io::Result<()> {
        sync::replace(path, content)
    }

    fn sync_and_drop_cache(&self, path: &Path) -> io::Result<()> {
        sync::drop_cache(path)
    }

    fn sync_folder(&self, folder: &Path) -> io::Result<()> {
        sync::folder(folder)
    }
}

impl OpenFile for File {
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
