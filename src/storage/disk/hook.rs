//! Replaces sled's weak sync with `fdatasync`, at link time.
//!
//! sled 0.34 ends each flush with `sync_file_range`. That call makes nothing durable, because it
//! flushes neither the metadata of a grown file nor the cache of the drive. An `fdatasync` after
//! the flush would not be enough: sled may reuse a segment before the pages that moved out of it
//! are on disk. This file therefore defines the C symbol `sync_file_range` itself. The linker
//! prefers this definition to the C library's, so sled calls `fdatasync` instead.
//!
//! The hook syncs a separate descriptor of the file, opened before the first write. Linux reports a
//! write error only once per open file, so on sled's descriptor a background sync could consume the
//! error. After an error the process exits, because sled might hang and the node must send no more
//! messages. A sync counter for each file lets the log check that the hook was called.
//!
//! The crate's only `unsafe` code is here, for a C symbol that receives a raw descriptor.
#![allow(unsafe_code)]

use std::ffi::{c_int, c_uint};
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use super::{stderr, verdict};

/// The exit status of a process whose disk failed (EX_IOERR of sysexits).
const EX_IOERR: i32 = 74;

/// The maximum time for writing the last line to standard error.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(500);

/// A file whose syncs are counted until the registration is dropped.
#[derive(Debug)]
pub struct Registration {
    watched: Arc<Watched>,
}

#[derive(Debug)]
struct Watched {
    path: PathBuf,
    file: File,
    device: u64,
    inode: u64,
    syncs: AtomicU64,
}

static WATCHED: Mutex<Vec<Arc<Watched>>> = Mutex::new(Vec::new());

/// Whether a thread has called [`fail`].
static IS_ENDING: AtomicBool = AtomicBool::new(false);

/// Registers an open file with the hook, which then syncs through `file` and counts the syncs.
///
/// # Errors
///
/// If the file's metadata cannot be read.
pub fn register(path: &Path, file: File) -> io::Result<Registration> {
    let stat = rustix::fs::fstat(&file)?;
    let syncs = AtomicU64::new(0);
    let (device, inode) = (stat.st_dev, stat.st_ino);
    let path = path.to_owned();
    let watched = Arc::new(Watched { path, file, device, inode, syncs });
    lock().push(Arc::clone(&watched));
    Ok(Registration { watched })
}

impl Registration {
    /// The number of successful syncs of the file.
    #[must_use]
    pub fn syncs(&self) -> u64 {
        self.watched.syncs.load(Ordering::Acquire)
    }

    /// Syncs the file's data now.
    ///
    /// # Errors
    ///
    /// If the disk fails. The sync must not be retried.
    pub fn sync(&self) -> io::Result<()> {
        self.watched.file.sync_data()?;
        self.watched.syncs.fetch_add(1, Ordering::AcqRel);
        Ok(())
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        lock().retain(|watched| !Arc::ptr_eq(watched, &self.watched));
    }
}

fn lock() -> std::sync::MutexGuard<'static, Vec<Arc<Watched>>> {
    // The list is valid even if a thread panicked while holding the lock.
    WATCHED.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Replaces the C library's function of the same name. Syncs all data of the file.
#[unsafe(no_mangle)]
extern "C" fn sync_file_range(fd: c_int, _offset: i64, _length: i64, _flags: c_uint) -> c_int {
    // SAFETY: the caller keeps this descriptor open during the call, as the C function requires.
    let theirs = unsafe { BorrowedFd::borrow_raw(fd) };
    let watched = rustix::fs::fstat(theirs).ok().and_then(|stat| {
        let list = lock();
        let same = |it: &&Arc<Watched>| it.device == stat.st_dev && it.inode == stat.st_ino;
        list.iter().find(same).cloned()
    });
    let synced = match &watched {
        Some(watched) => rustix::fs::fdatasync(watched.file.as_fd()),
        None => rustix::fs::fdatasync(theirs),
    };
    if let Err(error) = synced {
        let path = watched.as_ref().map_or(Path::new("a file of sled's"), |it| &it.path);
        fail(&verdict::line(path, &error.into()));
    }
    if let Some(watched) = watched {
        watched.syncs.fetch_add(1, Ordering::AcqRel);
    }
    0
}

/// Exits the process after a disk failure, so that the node sends no more messages. `line` names
/// the file, the failure and the remedy. The process exits even if `line` cannot be printed.
pub fn fail(line: &str) -> ! {
    if IS_ENDING.swap(true, Ordering::AcqRel) {
        // Several of sled's threads may fail at once. The first one reports the failure and exits.
        halt_if_failed();
    }
    stderr::write(format!("indelible: {line}\n").as_bytes());
    stderr::flush(FLUSH_TIMEOUT);
    std::process::exit(EX_IOERR);
}

/// Blocks forever if another thread has called [`fail`], which may take a while to exit.
pub(crate) fn halt_if_failed() {
    while IS_ENDING.load(Ordering::Acquire) {
        std::thread::park();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_watched_file_is_synced_through_our_descriptor_and_counted() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let theirs = file.reopen().expect("again");
        let registration = register(file.path(), file.reopen().expect("again")).expect("a file");
        let raw = std::os::fd::AsRawFd::as_raw_fd(&theirs);
        assert_eq!(sync_file_range(raw, 0, 0, 0), 0);
        assert_eq!(registration.syncs(), 1);
        drop(registration);
        assert_eq!(sync_file_range(raw, 0, 0, 0), 0, "and any other file all the same");
    }
}
