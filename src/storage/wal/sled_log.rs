//! A wrapper around sled that makes its writes durable. No other file uses sled.
//!
//! The source of sled 0.34.7 has these problems, each with its countermeasure here:
//!
//! - `flush` ends in `sync_file_range`, which does not reach the disk. `disk::hook` replaces that
//!   by a counted `fdatasync`. Opening the log fails if a flush does not raise the count.
//! - A page above a quarter of a segment goes to `blobs/`, which is never synced. Values are
//!   therefore small (`group::VALUE_BYTES_MAX`), and a blob counts as damage.
//! - A flush ends within a block, and the next flush rewrites that block. If a crash tears the
//!   block, sled loses the end of the earlier flush. Each flush therefore ends with a block of
//!   padding ([`PADDING`]), which may safely be lost.
//! - sled reuses a segment only after it has moved all pages out of it, even deleted ones, and it
//!   moves one page for each page that it replaces. Many small commits leave many pages, and large
//!   commits replace few, so the file would grow without bound. [`SledLog::drive_cleaner`] prevents
//!   that, and [`sled_repair::shrink`] rewrites a file that is already too large.
//! - sled refuses an intact log because of leftover, stray or damaged files that hold no records.
//!   [`sled_repair`] moves those out of the way first.
//! - On damage, sled may panic. After `Corruption` or an unexplained panic, the file counts as
//!   *damaged*, never as *empty*. sled also panics on system errors such as too little memory;
//!   these are not reported as damage ([`external_cause`]).
//! - sled treats a damaged or unreadable block as a torn end, and overwrites everything after it.
//!   A store therefore reads the file first (`sled_file`), and lets sled open only an intact one.
//! - sled hangs if it cannot start threads. Opening therefore first starts a test thread.
//! - sled queues any number of full segments for its seven threads. A write may wait for a queued
//!   truncation of the file, while it holds a lock for which all those threads wait.
//!   [`SledLog::flush_if_writing`] keeps the queue too short for that deadlock.
//! - The background thread of sled would sync by itself and only log a failure.
//!   `flush_every_ms(None)` disables that thread. One thread uses the store, without transactions,
//!   subscribers or asynchronous flushes.
//! - The cache of sled would take a gigabyte; [`CACHE_BYTES`] limits it. The log is read only once,
//!   at the start.
//! - sled does not sync the file `conf` of a new log, so [`SledLog::open`] syncs it.
//! - A dropped sled instance releases its lock late, so opening retries for a second.

use std::fs;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::device::Sled;
use super::error::Error;
use super::journal::Step;
use super::sled_file::padding;
use super::sled_repair;
use crate::storage::disk::{hook, mode, sync, verdict};

/// The segment size of sled, a power of two. The size is part of the store's format, since it is
/// fixed when the file is created. With 8 MiB, a page may reach 2 MiB before it leaves the log.
pub(super) const SEGMENT_BYTES: usize = 8 << 20;

/// The cache size of sled, in bytes. The log is read only at the start.
const CACHE_BYTES: u64 = 16 << 20;

/// The maximum time to wait for the lock of a dropped instance.
const LOCK_TIMEOUT: Duration = Duration::from_secs(1);

/// The tree and the key of the padding. Beside the log's values, each tenth padding would make sled
/// write the newest values again.
const PADDING: &[u8] = b"padding";

/// The tree and the key of the writes that drive sled's cleaner.
const CLEANER: &[u8] = b"cleaner";

/// The file size from which the cleaner needs help. At each multiple, it gets more.
const CLEANING_BYTES: u64 = 128 << 20;

pub(super) struct SledLog {
    folder: PathBuf,
    db: sled::Db,
    registration: hook::Registration,
}

/// The folder of the open log, for [`fatal_line`]. `open` returns earlier errors by itself.
static OPEN: Mutex<Option<PathBuf>> = Mutex::new(None);

/// Returns the exit message if `record` is an error logged by sled, or `None` otherwise. sled
/// continues after such an error, but the process must exit. The process's logger calls this.
#[must_use]
pub fn fatal_line(record: &log::Record<'_>) -> Option<String> {
    let target = record.target();
    let is_sled = target == "sled" || target.starts_with("sled::");
    if !is_sled || record.level() != log::Level::Error {
        return None;
    }
    let open = OPEN.lock().unwrap_or_else(PoisonError::into_inner);
    let text = record.args().to_string();
    open.as_deref().map(|folder| explain(folder, &text))
}

/// Extracts the error of the operating system from a message of sled.
fn system_error(text: &str) -> Option<io::Error> {
    let number = text.split_once("Os { code: ").and_then(|(_, rest)| rest.split(',').next());
    number.and_then(|number| number.parse().ok()).map(io::Error::from_raw_os_error)
}

/// Formats an error message of sled for the operator, like any other disk error if possible.
fn explain(folder: &Path, text: &str) -> String {
    match system_error(text) {
        Some(error) => verdict::line(folder, &error),
        None => format!(
            "{}: storage engine error: {text}; shutting down because writes can no longer be made \
             durable",
            folder.display()
        ),
    }
}

impl SledLog {
    /// Opens the log in `folder`, or creates it. The caller must hold the lock of the store, and
    /// must know that the file is intact.
    pub(super) fn open(folder: &Path) -> Result<SledLog, Error> {
        let io = |error| Error::io(folder, error);
        fs::create_dir_all(folder).map_err(io)?;
        sled_repair::remove_leftovers(folder)?;
        sled_repair::set_aside_stray_blobs(folder)?;
        let path = folder.join("db");
        let mut options = mode::options();
        let options = options.read(true).write(true).create(true).truncate(false);
        let file = options.open(&path).map_err(|error| Error::io(&path, error))?;
        sled_repair::set_aside_unusable(folder)?;
        // sled hangs if it cannot start a thread, so that error must show here.
        crate::threads::check_limit().map_err(io)?;
        // sled writes while it opens, so the hook must know the file by then.
        let registration = hook::register(&path, file).map_err(io)?;
        let conf = folder.join("conf");
        let is_new = !conf.exists();
        let db = open_with_retry(folder)?;
        // sled never syncs `conf`, so a power cut could leave it empty beside a log with commits.
        if is_new {
            sync::file(&conf).map_err(|error| Error::io(&conf, error))?;
        }
        set_modes(folder);
        let log = SledLog { folder: folder.to_owned(), db, registration };
        *OPEN.lock().unwrap_or_else(PoisonError::into_inner) = Some(folder.to_owned());
        // The first write walks a tree that may be damaged, so it may panic.
        catch_panic(|| log.check_hook()).unwrap_or_else(|message| {
            Err(open_error(folder, "the storage engine panicked on the first write", &message))
        })?;
        // A power cut must not take the names of the files that sled has just created.
        sync::folder(folder).map_err(io)?;
        Ok(log)
    }

    /// Writes these values and waits until they are on disk.
    pub(super) fn append(&self, first: u64, values: &[Vec<u8>]) -> Result<(), Error> {
        self.change((first..).zip(values.iter().map(|value| Some(value.as_slice()))))
    }

    /// Writes or removes the value of each key, and waits until all changes are on disk. After a
    /// crash, some prefix of the changes survives.
    pub(super) fn change<'v>(
        &self,
        changes: impl Iterator<Item = (u64, Option<&'v [u8]>)>,
    ) -> Result<(), Error> {
        let mut syncs = self.registration.syncs();
        let mut bytes = 0;
        for (number, value) in changes {
            bytes += value.map_or(0, <[u8]>::len);
            // sled sorts keys by their bytes, so only big-endian keys ascend with the numbers.
            let key = number.to_be_bytes();
            let changed = match value {
                Some(value) => self.db.insert(key, value),
                None => self.db.remove(key),
            };
            changed.map_err(|error| self.error(error))?;
            self.flush_if_writing(&mut syncs)?;
        }
        self.drive_cleaner(bytes as u64, &mut syncs)?;
        self.flush()
    }

    /// Flushes if sled has begun to sync a full segment since the count was `syncs`, and updates
    /// that count. The size of a change is no guide, because sled also moves pages of its own.
    ///
    /// sled truncates its file only after a sync, and keeps one free segment then. So this flush
    /// comes before any write can need the truncated space.
    fn flush_if_writing(&self, syncs: &mut u64) -> Result<(), Error> {
        if self.registration.syncs() != *syncs {
            self.flush()?;
            *syncs = self.registration.syncs();
        }
        Ok(())
    }

    /// Makes sled move pages out of old segments, in proportion to the `bytes` just written. Every
    /// tenth overwrite of a key replaces its page, and so moves one other page.
    fn drive_cleaner(&self, bytes: u64, syncs: &mut u64) -> Result<(), Error> {
        // A small file needs no help. The limit keeps a log that really is large from crawling.
        let writes_per_kib = (self.file_bytes()? / CLEANING_BYTES).min(3).pow(2);
        let tree = self.db.open_tree(CLEANER).map_err(|error| self.error(error))?;
        for _ in 0..(writes_per_kib * bytes).div_ceil(1024) {
            let value = fastrand::u64(..).to_le_bytes();
            tree.insert(CLEANER, &value).map_err(|error| self.error(error))?;
            self.flush_if_writing(syncs)?;
        }
        Ok(())
    }

    pub(super) fn folder(&self) -> &Path {
        &self.folder
    }

    pub(super) fn file_bytes(&self) -> Result<u64, Error> {
        self.registration.file_bytes().map_err(|error| Error::io(&self.folder.join("db"), error))
    }

    /// All values with their numbers, ascending.
    #[cfg(test)]
    pub(super) fn values(&self) -> Result<Vec<(u64, sled::IVec)>, Error> {
        self.iter().collect()
    }

    /// Whether sled holds exactly these values. Reads every page of the log's tree.
    pub(super) fn holds(&self, values: &[(u64, Bytes)]) -> Result<bool, Error> {
        let compare = || {
            let mut expected = values.iter();
            for held in self.iter() {
                let (number, value) = held?;
                if expected.next().is_none_or(|(at, bytes)| *at != number || *bytes != *value) {
                    return Ok(false);
                }
            }
            Ok(expected.next().is_none())
        };
        catch_panic(compare).unwrap_or_else(|message| {
            Err(open_error(
                &self.folder,
                "the storage engine panicked while reading the log",
                &message,
            ))
        })
    }

    fn iter(&self) -> impl Iterator<Item = Result<(u64, sled::IVec), Error>> {
        self.db.iter().filter_map(|pair| match pair {
            Ok((key, value)) => {
                // Up to release 0.10.0, the padding is in this tree, with a shorter key.
                let number = <[u8; 8]>::try_from(&key[..]).ok()?;
                Some(Ok((u64::from_be_bytes(number), value)))
            }
            Err(error) => Some(Err(self.error(error))),
        })
    }

    /// Writes the padding, and flushes it together with all earlier changes.
    fn pad_and_flush(&self) -> Result<(), Error> {
        // The next flush rewrites the last block of this one. If a power cut tears that block, only
        // padding is lost.
        let tree = self.db.open_tree(PADDING).map_err(|error| self.error(error))?;
        let previous = tree.get(PADDING).map_err(|error| self.error(error))?;
        let padding = padding::next(previous.as_deref());
        tree.insert(PADDING, padding).map_err(|error| self.error(error))?;
        self.db.flush().map(drop).map_err(|error| self.error(error))
    }

    /// Waits until everything written is on disk.
    fn flush(&self) -> Result<(), Error> {
        let before = self.registration.syncs();
        self.pad_and_flush()?;
        if self.registration.syncs() == before {
            // sled did not sync, perhaps because an earlier flush wrote these bytes. Sync anyway.
            self.registration.sync().map_err(|error| Error::io(&self.folder, error))?;
        }
        Ok(())
    }

    /// Checks that a flush of sled calls the sync hook, without which writes are not durable.
    fn check_hook(&self) -> Result<(), Error> {
        let before = self.registration.syncs();
        self.pad_and_flush()?;
        if self.registration.syncs() > before {
            return Ok(());
        }
        let reason = "the storage engine did not call fdatasync when flushing, so this build \
            cannot make writes durable";
        Err(Error::io(&self.folder, io::Error::other(reason)))
    }

    fn error(&self, error: sled::Error) -> Error {
        from_sled(&self.folder, error)
    }
}

impl Sled for SledLog {
    fn apply(&self, step: &Step) -> Result<(), Error> {
        self.change(step.changes())
    }
}

fn from_sled(folder: &Path, error: sled::Error) -> Error {
    match error {
        sled::Error::Io(error) => Error::io(folder, error),
        sled::Error::Corruption { at, .. } => {
            let at = at.map(|at| format!(" at offset {}", at.lid())).unwrap_or_default();
            Error::damaged(&folder.join("db"), format!("the storage engine found invalid data{at}"))
        }
        sled::Error::CollectionNotFound(_)
        | sled::Error::Unsupported(_)
        | sled::Error::ReportableBug(_) => {
            let message = error.to_string();
            open_error(folder, &message, &message)
        }
    }
}

/// The error for an unreadable log. Reports damage, unless sled's message shows another cause.
fn open_error(folder: &Path, what: &str, message: &str) -> Error {
    // A report of damage makes the operator replace the store, which may be sound.
    match external_cause(message) {
        Some(error) => Error::io(folder, error),
        None => Error::damaged(&folder.join("db"), what),
    }
}

/// Returns the system error behind a sled failure; `None` if the log itself may be damaged.
fn external_cause(message: &str) -> Option<io::Error> {
    let sound = "the store itself may be intact";
    if message.contains("failed to allocate") {
        let why = format!("not enough memory to read the log ({sound}); restart with more memory");
        return Some(io::Error::new(io::ErrorKind::OutOfMemory, why));
    }
    if message.contains("IO thread unexpectedly panicked") {
        let why = format!(
            "cannot read the log because the storage engine crashed on a different store; check \
             this store separately ({sound})"
        );
        return Some(io::Error::other(why));
    }
    system_error(message)
}

/// Opens sled, and retries while a dropped instance still holds the lock.
fn open_with_retry(folder: &Path) -> Result<sled::Db, Error> {
    let config = sled::Config::new()
        .path(folder)
        .segment_size(SEGMENT_BYTES)
        .cache_capacity(CACHE_BYTES)
        .flush_every_ms(None);
    let until = Instant::now() + LOCK_TIMEOUT;
    loop {
        let opened = catch_panic(|| config.open());
        match opened.map_err(|message| {
            open_error(folder, "the storage engine panicked while opening the log", &message)
        })? {
            Ok(db) => return Ok(db),
            Err(error) if is_lock(&error) && Instant::now() < until => {
                std::thread::sleep(Duration::from_millis(10));
            }
            Err(error) if is_lock(&error) => {
                return Err(Error::Locked { path: folder.to_owned(), pid: None });
            }
            Err(error) => return Err(from_sled(folder, error)),
        }
    }
}

fn is_lock(error: &sled::Error) -> bool {
    error.to_string().contains("could not acquire lock")
}

/// Gives the mode of a store to the files that sled has created while it opened the log.
fn set_modes(folder: &Path) {
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|it| it.is_file()) {
            // A file of another user, or a file system without modes, must not prevent a start.
            let _ = mode::set(&entry.path());
        }
    }
}

/// Syncs sled's files and evicts them from the page cache, so that reads come from the disk.
pub(super) fn drop_caches(folder: &Path) -> Result<(), Error> {
    for name in ["db", "conf"] {
        let path = folder.join(name);
        if path.exists() {
            sync::drop_cache(&path).map_err(|error| Error::io(&path, error))?;
        }
    }
    let blobs = folder.join("blobs");
    // A killed process may have left names that are visible but not durable. The parent is the
    // store, so this also covers a removed marker and a rewritten identity.
    let mut folders = Vec::new();
    if blobs.exists() {
        folders.push(blobs.as_path());
    }
    folders.push(folder);
    folders.extend(folder.parent());
    for folder in folders {
        sync::folder(folder).map_err(|error| Error::io(folder, error))?;
    }
    Ok(())
}

/// Runs code that may panic on damaged files, and returns a panic's message as the error. The
/// message may come from a thread of sled. This thread's panic is not printed, because the caller
/// reports an error with the remedy instead.
fn catch_panic<T>(run: impl FnOnce() -> T) -> Result<T, String> {
    use std::cell::Cell;
    use std::sync::Once;
    thread_local!(static QUIET: Cell<bool> = const { Cell::new(false) });
    static PANIC: Mutex<String> = Mutex::new(String::new());
    static INSTALL: Once = Once::new();
    INSTALL.call_once(|| {
        let loud = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            let is_sled = std::thread::current().name().is_some_and(|it| it.starts_with("sled-"));
            if QUIET.get() || is_sled {
                *PANIC.lock().unwrap_or_else(PoisonError::into_inner) += &panic.to_string();
            }
            if !QUIET.get() {
                loud(panic);
            }
        }));
    });
    QUIET.set(true);
    let outcome = catch_unwind(AssertUnwindSafe(run));
    QUIET.set(false);
    outcome.map_err(|_| std::mem::take(&mut *PANIC.lock().unwrap_or_else(PoisonError::into_inner)))
}

impl Drop for SledLog {
    fn drop(&mut self) {
        let mut open = OPEN.lock().unwrap_or_else(PoisonError::into_inner);
        open.take_if(|folder| *folder == self.folder);
    }
}

impl std::fmt::Debug for SledLog {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SledLog").field("directory", &self.folder).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::wal::group::VALUE_BYTES_MAX;

    #[test]
    fn a_panic_is_returned_as_an_error() {
        assert_eq!(catch_panic(|| 7), Ok(7));
        let message = catch_panic(|| -> u8 { panic!("as sled does on a damaged file") });
        assert!(message.is_err_and(|message| message.contains("as sled does")));
    }

    /// Fails if a lack of memory, file descriptors or permissions counts as damage, or the reverse.
    #[test]
    fn system_errors_are_not_reported_as_damage() {
        let folder = Path::new("/s/log");
        let causes = [
            ("failed to allocate Arc", "not enough memory"),
            ("Io(Os { code: 24, kind: Uncategorized, message: \"Too many\" })", "Too many open"),
            ("Os { code: 13, kind: PermissionDenied }", "ermission denied"),
            ("IO thread unexpectedly panicked. please report", "check this store separately"),
        ];
        for (message, cause) in causes {
            let error = open_error(folder, "sled panicked", message);
            let line = error.to_string();
            assert!(matches!(error, Error::Io { .. }) && line.contains(cause), "{line}");
            assert!(!line.contains("corrupted") && !line.contains("replace"), "{line}");
        }
        let error = open_error(folder, "sled panicked", "failed to deserialize data");
        assert!(matches!(&error, Error::Damaged { path, .. } if path.ends_with("db")), "{error}");
    }

    /// Fails if a closed log is named in later error messages of sled.
    #[test]
    fn a_closed_log_is_not_named() {
        let folder = tempfile::tempdir().expect("a folder");
        let is_named = || {
            let open = OPEN.lock().unwrap_or_else(PoisonError::into_inner);
            open.as_deref() == Some(folder.path())
        };
        drop(SledLog::open(folder.path()).expect("opens"));
        assert!(!is_named());
    }

    #[test]
    fn sled_errors_name_the_folder_and_the_remedy() {
        let folder = Path::new("/s/log");
        let full = "hit error while writing iobuf with lsn 7: Io(Os { code: 28, kind: StorageFull, \
                    message: \"No space left on device\" })";
        let message = explain(folder, full);
        assert!(message.starts_with("/s/log: the disk is full: No space left"), "{message}");
        assert!(message.contains("Free some space"), "{message}");
        let message = explain(folder, "something else");
        assert!(
            message.starts_with("/s/log: storage engine error: something else; shutting down"),
            "{message}"
        );
    }

    /// Fails if full segments can pile up in sled's queue, where they can cause a deadlock.
    #[test]
    fn a_large_change_waits_for_full_segments() {
        let folder = tempfile::tempdir().expect("a folder");
        let log = SledLog::open(folder.path()).expect("opens");
        let last_padding = || {
            let tree = log.db.open_tree(PADDING).expect("a tree");
            tree.get(PADDING).expect("read").expect("a padding")
        };
        let padding = last_padding();
        let syncs = log.registration.syncs();
        let value = vec![1; VALUE_BYTES_MAX];
        let last = (SEGMENT_BYTES / VALUE_BYTES_MAX) as u64 + 1;
        let changes = (0..=last).map(|number| {
            let until = Instant::now() + Duration::from_secs(60);
            while number == last && log.registration.syncs() == syncs {
                assert!(Instant::now() < until, "sled does not write its full segment");
                std::thread::sleep(Duration::from_millis(1));
            }
            (number, Some(value.as_slice()))
        });
        log.change(changes).expect("written");
        assert!(last_padding() != padding::next(Some(&padding)), "the change was only one flush");
        assert_eq!(log.values().expect("read").len() as u64, last + 1);
    }

    #[test]
    fn each_commit_reaches_a_real_sync() {
        let folder = tempfile::tempdir().expect("a folder");
        let log = SledLog::open(folder.path()).expect("opens");
        for number in 0..5 {
            let before = log.registration.syncs();
            log.append(number, &[vec![1; 100]]).expect("written");
            assert!(log.registration.syncs() > before, "commit {number}");
        }
    }
}
