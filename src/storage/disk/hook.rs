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
//! The symbol serves the whole process, which may be an application that embeds the library. The
//! hook therefore acts only on registered files, and passes every other call to the kernel. It
//! recognizes a file by its device and inode, which links, renames and deletions do not change.
//!
//! The code is `unsafe`, because a C symbol receives a raw descriptor.
#![allow(unsafe_code)]

use std::ffi::{c_int, c_uint};
use std::fs::{File, TryLockError};
use std::io;
use std::os::fd::BorrowedFd;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use rustix::io::Errno;

use super::{stderr, verdict};

/// The exit status of a process whose disk failed (EX_IOERR of sysexits).
const EX_IOERR: i32 = 74;

/// The maximum time for writing the last line to standard error.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(500);

/// The time for which a dropped registration waits until sled has closed the file.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(100);

/// A file on which the hook acts, until the registration is dropped and sled has closed the file.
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
    let device = stat.st_dev;
    let inode = stat.st_ino;
    let path = path.to_owned();
    let watched = Arc::new(Watched { path, file, device, inode, syncs });
    let mut list = lock();
    // A dropped registration stays while sled has its file open, or a late write would get the weak
    // sync.
    list.retain(|earlier| Arc::strong_count(earlier) > 1 || earlier.is_open_in_sled());
    list.push(Arc::clone(&watched));
    Ok(Registration { watched })
}

impl Registration {
    /// The number of syncs of the file that have begun.
    #[must_use]
    pub(crate) fn syncs(&self) -> u64 {
        self.watched.syncs.load(Ordering::Acquire)
    }

    /// The length of the file, whichever name it has now.
    pub(crate) fn file_bytes(&self) -> io::Result<u64> {
        Ok(self.watched.file.metadata()?.len())
    }

    /// Syncs the file's data now.
    ///
    /// # Errors
    ///
    /// If the disk fails. The sync must not be retried.
    pub(crate) fn sync(&self) -> io::Result<()> {
        self.watched.sync()
    }
}

impl Drop for Registration {
    /// A thread of sled may still write after its database is dropped. The file then stays in the
    /// list, until a later call of [`register`] finds it closed.
    fn drop(&mut self) {
        let until = Instant::now() + CLOSE_TIMEOUT;
        while self.watched.is_open_in_sled() {
            if Instant::now() >= until {
                return;
            }
            std::thread::sleep(Duration::from_millis(1));
        }
        lock().retain(|watched| !Arc::ptr_eq(watched, &self.watched));
    }
}

impl Watched {
    fn sync(&self) -> io::Result<()> {
        self.syncs.fetch_add(1, Ordering::AcqRel);
        // The standard library repeats a call that a signal has interrupted.
        self.file.sync_data()
    }

    /// Whether sled has the file open, which shows in the lock that sled holds meanwhile.
    fn is_open_in_sled(&self) -> bool {
        let locked = self.file.try_lock_shared();
        // If this fails, closing the file releases the lock.
        let _ = self.file.unlock();
        matches!(locked, Err(TryLockError::WouldBlock))
    }
}

fn lock() -> std::sync::MutexGuard<'static, Vec<Arc<Watched>>> {
    // The list is valid even if a thread panicked while holding the lock.
    WATCHED.lock().unwrap_or_else(PoisonError::into_inner)
}

// In a shared library that is loaded at run time, the dynamic linker would bind sled's call to the
// C library, which it has loaded earlier. A protected symbol always binds within its own library.
std::arch::global_asm!(".protected sync_file_range");

/// Replaces the C library's function of the same name. Syncs all data of a registered file.
#[unsafe(no_mangle)]
extern "C" fn sync_file_range(fd: c_int, offset: i64, length: i64, flags: c_uint) -> c_int {
    let watched = match find(fd) {
        Ok(Some(watched)) => watched,
        Ok(None) => return call_kernel(fd, offset, length, flags),
        // The file may belong to a store, so the call must not succeed.
        Err(error) => return set_errno(error),
    };
    if let Err(error) = watched.sync() {
        // The error is not returned: sled might hang on it, or only log it and go on.
        fail(&verdict::line(&watched.path, &error));
    }
    0
}

/// Returns the newest registration of the file behind a descriptor.
fn find(fd: c_int) -> Result<Option<Arc<Watched>>, Errno> {
    if fd < 0 {
        return Err(Errno::BADF);
    }
    // SAFETY: the descriptor is not -1, and only `fstat` uses it, which accepts a closed one too.
    let stat = rustix::fs::fstat(unsafe { BorrowedFd::borrow_raw(fd) })?;
    let is_same = |it: &&Arc<Watched>| it.device == stat.st_dev && it.inode == stat.st_ino;
    Ok(lock().iter().rfind(is_same).cloned())
}

/// Makes the system call, as the C library's function does.
#[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
fn call_kernel(fd: c_int, offset: i64, length: i64, flags: c_uint) -> c_int {
    // SAFETY: the call takes four integers, and accesses no memory of this process.
    unsafe { libc::syscall(libc::SYS_sync_file_range, fd, offset, length, flags) as c_int }
}

/// Reports that the system call is missing, since other architectures order its arguments
/// differently. Callers such as sled then use `fsync`.
#[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
fn call_kernel(_fd: c_int, _offset: i64, _length: i64, _flags: c_uint) -> c_int {
    set_errno(Errno::NOSYS)
}

/// Reports an error as a C function does: sets `errno`, and returns -1.
fn set_errno(error: Errno) -> c_int {
    // SAFETY: the C library returns the valid address of this thread's `errno`.
    unsafe { *libc::__errno_location() = error.raw_os_error() };
    -1
}

/// Exits the process after a disk failure, so that the node sends no more messages. `line` names
/// the file, the failure and the remedy. The process exits even if `line` cannot be printed.
pub(crate) fn fail(line: &str) -> ! {
    if IS_ENDING.swap(true, Ordering::AcqRel) {
        // Several of sled's threads may fail at once. The first one reports the failure and exits.
        halt_if_failed();
    }
    stderr::write_as(stderr::Priority::Error, &format!("indelible: {line}\n"));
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
    use std::fs;
    use std::os::fd::{AsRawFd, OwnedFd};
    use std::process::Command;

    use super::*;

    /// Flags that the kernel refuses and the hook ignores, which shows who has handled a call.
    const INVALID_FLAGS: c_uint = 1 << 20;

    fn call(fd: c_int, flags: c_uint) -> Result<(), Errno> {
        if sync_file_range(fd, 0, 0, flags) == 0 {
            return Ok(());
        }
        Err(Errno::from_io_error(&io::Error::last_os_error()).expect("an errno"))
    }

    /// Fails if the hook recognizes a file by its path.
    #[test]
    fn a_registered_file_is_synced_under_any_name() {
        let folder = tempfile::tempdir().expect("a folder");
        let [path, link, moved] = ["db", "link", "moved"].map(|name| folder.path().join(name));
        let registration = register(&path, File::create(&path).expect("a file")).expect("a file");
        std::os::unix::fs::symlink("db", &link).expect("a link");
        let theirs = File::open(&link).expect("opens");
        assert_eq!(call(theirs.as_raw_fd(), INVALID_FLAGS), Ok(()));
        fs::rename(&path, &moved).expect("moved");
        assert_eq!(call(theirs.as_raw_fd(), INVALID_FLAGS), Ok(()));
        fs::remove_file(&moved).expect("deleted");
        assert_eq!(call(theirs.as_raw_fd(), INVALID_FLAGS), Ok(()));
        let other = File::create(&path).expect("another file under the old name");
        assert!(call(other.as_raw_fd(), INVALID_FLAGS).is_err());
        assert_eq!(registration.syncs(), 3);
    }

    /// Fails if the hook syncs a file of the host program, or ends the process when that fails.
    #[test]
    #[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
    fn other_calls_get_the_answer_of_the_kernel() {
        let (file, (pipe, _writer)) =
            (tempfile::tempfile().expect("a file"), io::pipe().expect("a pipe"));
        assert_eq!(call(file.as_raw_fd(), libc::SYNC_FILE_RANGE_WRITE), Ok(()));
        assert_eq!(call(file.as_raw_fd(), INVALID_FLAGS), Err(Errno::INVAL));
        assert_eq!(call(pipe.as_raw_fd(), 0), Err(Errno::SPIPE));
        assert_eq!((call(-1, 0), call(c_int::MAX, 0)), (Err(Errno::BADF), Err(Errno::BADF)));
    }

    /// Fails if a late write of a dropped database gets the weak sync, if such a file stays
    /// registered for ever, or if it takes the counts of its next registration.
    #[test]
    fn a_file_stays_registered_until_sled_has_closed_it() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let open = || register(file.path(), file.reopen().expect("again")).expect("a file");
        let (first, theirs) = (open(), file.reopen().expect("again"));
        theirs.lock().expect("the lock of sled");
        drop(first);
        assert_eq!(call(theirs.as_raw_fd(), INVALID_FLAGS), Ok(()));
        let second = open();
        assert_eq!((call(theirs.as_raw_fd(), INVALID_FLAGS), second.syncs()), (Ok(()), 1));
        drop(second);
        theirs.unlock().expect("unlocked");
        drop(open());
        assert!(call(theirs.as_raw_fd(), INVALID_FLAGS).is_err());
    }

    /// Fails if the process goes on after a failed sync of a registered file.
    #[test]
    fn a_failed_sync_of_a_registered_file_ends_the_process() {
        const IS_CHILD: &str = "INDELIBLE_TEST_FAILED_SYNC";
        if std::env::var_os(IS_CHILD).is_some() {
            // A pipe cannot be synced.
            let (reader, writer) = io::pipe().expect("a pipe");
            let _registration = register(Path::new("our/db"), OwnedFd::from(reader).into());
            let _ = call(writer.as_raw_fd(), 0);
            return;
        }
        let mut child = Command::new(std::env::current_exe().expect("this program"));
        child.arg("a_failed_sync_of_a_registered_file_ends_the_process").env(IS_CHILD, "1");
        let output = child.output().expect("runs");
        assert_eq!(output.status.code(), Some(EX_IOERR));
        assert!(String::from_utf8_lossy(&output.stderr).contains("our/db"), "{output:?}");
    }
}
