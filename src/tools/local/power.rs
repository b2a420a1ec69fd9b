//! Disks that hold only what has been fsynced, for the power failures of a demo or a script.
//!
//! The nodes write to real files, and know nothing of this module. A thread intercepts each of
//! their fsync calls, copies the file, and then lets the call continue. The copies are what the
//! disks hold. After a power failure, each file of a store is set back to its copy. Directory
//! entries stay as they are.
//!
//! Reading a whole log at each fsync would take quadratic time. The thread therefore also
//! intercepts `pwrite` and `ftruncate`. Beyond the first few megabytes of a file, it reads only the
//! changed and the appended bytes. This relies on the stores overwriting data by no other call.

mod seccomp;

use std::collections::BTreeMap;
use std::fs::{self, File, Metadata};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, mpsc};
use std::thread;

use rustix::fs::{MemfdFlags, memfd_create};

use self::seccomp::{Call, Listener, Operation, Resumed, UNWATCHED_BYTES};
use super::process;
use crate::net::limits::raise_file_limit;
use crate::storage::disk::sync;

/// The file of a store that holds the node's process ID, which is no data.
const LOCK_FILE: &str = "lock";

/// The lowest usable limit on open files. The disks keep every fsynced file open, and sled panics
/// if it runs out of descriptors.
const OPEN_FILES_MIN: u64 = 256;

/// The reason why the disks cannot be attached.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SetupError {
    /// The kernel, a sandbox or an emulator prevents the interception.
    #[error("cannot intercept fsync calls on this system: {}", explain(.0))]
    Unsupported(io::Error),
    /// This process may not look at the open files of its children.
    #[error(
        "cannot inspect the open files of child processes in /proc: {0}. Check that /proc is \
         mounted, and that the binary is readable"
    )]
    CannotInspect(io::Error),
    /// The limit on open files has this value, and cannot be raised.
    #[error(
        "the open file limit is {0}, but simulated disks need at least {OPEN_FILES_MIN}; raise it \
         with `ulimit -n`"
    )]
    FileLimit(u64),
    /// A failure that says nothing about this system's support, such as a lack of threads.
    #[error("cannot set up the disks: {0}")]
    System(#[from] io::Error),
}

impl SetupError {
    /// Whether this system cannot run the disks at all, so that a caller may skip its experiment.
    pub(crate) fn is_unsupported(&self) -> bool {
        matches!(self, SetupError::Unsupported(_) | SetupError::CannotInspect(_))
    }
}

fn explain(error: &io::Error) -> String {
    if error.kind() == io::ErrorKind::ResourceBusy {
        return "a parent process already uses seccomp user notification".to_owned();
    }
    format!(
        "{error}. Simulated disks need /proc and seccomp user notification (Linux 5.5 or later), \
         which some sandboxes and emulators lack"
    )
}

/// The disks under the thread that has called [`Disks::attach`], and under all that it starts.
#[derive(Debug)]
pub(crate) struct Disks {
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    /// The copies are not kept by path, because a file can be fsynced and then renamed.
    copies: BTreeMap<Inode, DurableCopy>,
    /// The last change by each thread. It may still be running, until the thread's next call.
    running: BTreeMap<PathBuf, (Inode, Range<u64>)>,
    /// The faults of each store since its last power failure.
    faults: BTreeMap<PathBuf, Faults>,
    /// The first error of the answering thread, after which the copies are incomplete.
    failure: Option<io::Error>,
}

/// The injected faults of one store's disk.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Faults {
    /// Whether fsync calls get no answer.
    pub(crate) is_stalled: bool,
    /// Whether a call has been left unanswered since the stall began.
    pub(crate) has_waiting_call: bool,
    pub(crate) ignores_syncs: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Inode {
    device: u64,
    number: u64,
}

/// The contents of a file at its last fsync.
#[derive(Debug)]
struct DurableCopy {
    /// Kept open, so that the file system cannot give the inode's number to a different file.
    file: File,
    contents: Vec<u8>,
    /// The bytes that finished calls have changed since.
    changed: Vec<Range<u64>>,
}

impl DurableCopy {
    /// Reads all bytes of the file that may have changed. The file now has this length.
    fn update(&mut self, length: u64) -> io::Result<()> {
        let known = self.contents.len() as u64;
        self.changed.push(0..UNWATCHED_BYTES.into());
        self.contents.resize(length as usize, 0);
        let changed = self.changed.drain(..).map(|range| range.start..range.end.min(known));
        for range in changed.chain(std::iter::once(known..length)) {
            let (start, end) = (range.start.min(length), range.end.min(length));
            let Some(bytes) = self.contents.get_mut(start as usize..end as usize) else { continue };
            match self.file.read_exact_at(bytes, start) {
                // Another thread is truncating the file, and the next fsync covers that change.
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => (),
                result => result?,
            }
        }
        Ok(())
    }
}

/// The unsynced data that a store has lost in a power failure.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct LostData {
    pub(crate) bytes: u64,
    /// The affected files, relative to the store.
    pub(crate) files: Vec<PathBuf>,
}

impl Disks {
    /// Intercepts all later fsync calls of this thread, and of the threads and processes that it
    /// starts. This lasts until the process exits, and works only once. `program` is the path of
    /// this crate's binary.
    pub(crate) fn attach(program: &Path) -> Result<Disks, SetupError> {
        let file_limit = raise_file_limit();
        if file_limit < OPEN_FILES_MIN {
            return Err(SetupError::FileLimit(file_limit));
        }
        let disks = Disks { state: Arc::default() };
        let state = Arc::clone(&disks.state);
        let (sender, receiver) = mpsc::channel();
        // This thread must start first, so that it does not inherit the filter.
        thread::Builder::new().name("disks".to_owned()).spawn(move || {
            if let Ok(listener) = receiver.recv() {
                answer_calls(&listener, &state);
            }
        })?;
        let listener = seccomp::intercept_syncs().map_err(SetupError::Unsupported)?;
        sender.send(listener).map_err(|_| io::Error::other("the thread has exited"))?;
        disks.probe()?;
        probe_child(program)?;
        Ok(disks)
    }

    /// Makes one call, because a kernel before 5.5 accepts the filter but cannot resume a call.
    ///
    /// A call that succeeds without being intercepted passes the probe. Something has then disabled
    /// fsync, and the caller must report the resulting loss instead of skipping its experiment.
    fn probe(&self) -> Result<(), SetupError> {
        let file = memfd_create("probe", MemfdFlags::CLOEXEC).map_err(io::Error::from)?;
        let synced = sync::data(&File::from(file));
        match lock(&self.state).failure.take() {
            Some(error) => Err(SetupError::Unsupported(error)),
            None => Ok(synced?),
        }
    }

    /// Fails if an fsync call was missed, so that a power failure would lose too much.
    pub(crate) fn check(&self) -> io::Result<()> {
        match &lock(&self.state).failure {
            Some(error) => {
                Err(io::Error::other(format!("cannot intercept an fsync call: {error}")))
            }
            None => Ok(()),
        }
    }

    /// Returns the faults of a store's disk.
    pub(crate) fn faults(&self, store: &Path) -> Faults {
        lock(&self.state).faults.get(store).copied().unwrap_or_default()
    }

    /// Leaves all further fsync calls in these stores unanswered, until [`Disks::roll_back`].
    pub(crate) fn stall(&self, stores: impl IntoIterator<Item = PathBuf>) {
        let mut state = lock(&self.state);
        for store in stores {
            state.faults.entry(store).or_default().is_stalled = true;
        }
    }

    /// Makes all further fsync calls in these stores succeed without making anything durable, until
    /// [`Disks::roll_back`].
    pub(crate) fn ignore_syncs(&self, stores: impl IntoIterator<Item = PathBuf>) {
        let mut state = lock(&self.state);
        for store in stores {
            state.faults.entry(store).or_default().ignores_syncs = true;
        }
    }

    /// Sets each file in the store of a dead node back to its last fsync, and ends the store's
    /// faults. A file that was never fsynced becomes empty.
    pub(crate) fn roll_back(&self, store: &Path) -> io::Result<LostData> {
        self.check()?;
        let mut state = lock(&self.state);
        state.faults.remove(store);
        state.roll_back(store)
    }
}

/// Checks that this process may see the open files of a child. A process may always see its own,
/// but not those of a child whose binary is unreadable.
fn probe_child(program: &Path) -> Result<(), SetupError> {
    // A master does nothing until it gets a command.
    let mut command = process::command(program);
    command.arg("master").stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
    let mut child = command.spawn()?;
    let input = fs::read_link(format!("/proc/{}/fd/0", child.id()));
    child.kill()?;
    child.wait()?;
    input.map(drop).map_err(SetupError::CannotInspect)
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Answers calls until the listener fails. The caller then drops it, so that no call hangs.
fn answer_calls(listener: &Listener, state: &Mutex<State>) {
    loop {
        let call = listener.receive();
        // The lock is held until an error is recorded, so a resumed caller cannot miss the error.
        let mut state = lock(state);
        if let Err(error) = call.and_then(|call| state.on_call(listener, &call)) {
            state.failure = Some(error);
            return;
        }
    }
}

impl State {
    fn on_call(&mut self, listener: &Listener, call: &Call) -> io::Result<()> {
        self.finish_change(&call.thread);
        if let Operation::Change(range) = &call.operation {
            // Without its file, the call fails or its process is dead.
            if let Ok(metadata) = fs::metadata(&call.file) {
                self.running.insert(call.thread.clone(), (Inode::of(&metadata), range.clone()));
            }
            return listener.resume(call).map(drop);
        }
        let path = fs::read_link(&call.file).unwrap_or_default();
        let faults = self.faults.iter_mut().find(|(store, _)| path.starts_with(store));
        let copied = match faults {
            Some((_, faults)) if faults.is_stalled => {
                faults.has_waiting_call = true;
                return Ok(());
            }
            Some((_, faults)) if faults.ignores_syncs => Ok(()),
            // The copy comes first. Afterwards, it could include what the caller has written since.
            Some(_) | None => self.copy(&call.file),
        };
        // The files of a killed process cannot be opened through `/proc`.
        if listener.resume(call)? == Resumed::Yes
            && let Err(error) = copied
        {
            // Later calls are still answered. If they failed, the nodes would blame their disks.
            self.failure.get_or_insert(error);
        }
        Ok(())
    }

    /// Records that the last change by a thread has reached its file.
    fn finish_change(&mut self, thread: &Path) {
        if let Some((inode, range)) = self.running.remove(thread)
            && let Some(copy) = self.copies.get_mut(&inode)
        {
            copy.changed.push(range);
        }
    }

    /// Records the current contents of a file as durable.
    fn copy(&mut self, path: &Path) -> io::Result<()> {
        let file = File::open(path)?;
        let metadata = file.metadata()?;
        if !metadata.is_file() {
            return Ok(());
        }
        let inode = Inode::of(&metadata);
        let is_new = !self.copies.contains_key(&inode);
        let empty = DurableCopy { file, contents: Vec::new(), changed: Vec::new() };
        let copy = self.copies.entry(inode).or_insert(empty);
        // A change that may still be running is read now, and again at the next fsync.
        self.running.retain(|thread, (changed, range)| {
            if *changed != inode {
                return true;
            }
            copy.changed.push(range.clone());
            thread.exists()
        });
        copy.update(metadata.len())?;
        if is_new {
            // Deleted files, such as the temporary ones of `inspect`, would use up descriptors.
            self.copies.retain(|_, copy| !copy.file.metadata().is_ok_and(|it| it.nlink() == 0));
        }
        Ok(())
    }

    fn roll_back(&self, store: &Path) -> io::Result<LostData> {
        let mut lost = LostData::default();
        for path in files_below(store)? {
            let copy = self.copies.get(&Inode::of(&fs::metadata(&path)?));
            let durable = copy.map_or(&[][..], |copy| &copy.contents);
            let bytes = count_differences(&fs::read(&path)?, durable);
            if bytes == 0 {
                continue;
            }
            // This call keeps the inode, so the copy stays valid for the next power failure.
            fs::write(&path, durable)?;
            let name = path.strip_prefix(store).unwrap_or(&path);
            if name != Path::new(LOCK_FILE) {
                lost.bytes += bytes as u64;
                lost.files.push(name.to_owned());
            }
        }
        Ok(lost)
    }
}

impl Inode {
    fn of(metadata: &Metadata) -> Inode {
        Inode { device: metadata.dev(), number: metadata.ino() }
    }
}

/// Returns the regular files in a directory and its subdirectories, in sorted order.
fn files_below(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let kind = entry.file_type()?;
        if kind.is_dir() {
            files.extend(files_below(&entry.path())?);
        } else if kind.is_file() {
            files.push(entry.path());
        }
    }
    files.sort();
    Ok(files)
}

/// Returns the number of positions at which the bytes differ, or at which only one side has a byte.
fn count_differences(one: &[u8], other: &[u8]) -> usize {
    const BLOCK_BYTES: usize = 4096;
    // Most blocks are equal, and comparing whole blocks is fast even in an unoptimized build.
    let blocks = one.chunks(BLOCK_BYTES).zip(other.chunks(BLOCK_BYTES));
    let bytes = blocks.filter(|(a, b)| a != b).flat_map(|(a, b)| a.iter().zip(b));
    bytes.filter(|(a, b)| a != b).count() + one.len().abs_diff(other.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if copies are kept by path, or if a file without a copy keeps its contents.
    #[test]
    fn a_store_keeps_only_what_was_synced() -> io::Result<()> {
        let store = tempfile::tempdir()?;
        let path = |name: &str| store.path().join(name);
        let mut state = State::default();
        fs::create_dir(path("log"))?;
        for name in ["log/changed", "new", "replaced"] {
            fs::write(path(name), "synced")?;
            state.copy(&path(name))?;
        }
        fs::write(path("log/changed"), "Synced, and more")?;
        fs::rename(path("new"), path("renamed"))?;
        fs::remove_file(path("replaced"))?;
        fs::write(path("replaced"), "never")?;
        fs::write(path(LOCK_FILE), "123")?;

        let files = vec!["log/changed".into(), "replaced".into()];
        assert_eq!(state.roll_back(store.path())?, LostData { bytes: 1 + 10 + 5, files });
        let expected =
            [("log/changed", "synced"), ("renamed", "synced"), ("replaced", ""), (LOCK_FILE, "")];
        for (name, contents) in expected {
            assert_eq!(fs::read_to_string(path(name))?, contents, "{name}");
        }
        assert_eq!(state.roll_back(store.path())?, LostData::default());
        Ok(())
    }

    /// Fails if an fsync reads the unchanged part of a large file, or misses a change that was
    /// still running at the previous fsync.
    #[test]
    fn only_the_changes_of_a_large_file_are_read() -> io::Result<()> {
        let log = tempfile::NamedTempFile::new()?;
        let (file, watched) = (log.as_file(), u64::from(UNWATCHED_BYTES));
        let end = watched + 100;
        let inode = Inode::of(&file.metadata()?);
        let thread = Path::new("/proc/self");
        let mut state = State::default();
        file.set_len(end)?;
        state.running.insert(thread.to_owned(), (inode, watched + 1..watched + 3));
        state.copy(log.path())?;
        // Only two of these bytes were announced, so the others show what is read.
        file.write_all_at(b"abcd", watched)?;
        file.write_all_at(b"appended", end)?;
        state.finish_change(thread);
        state.copy(log.path())?;
        let contents = &state.copies[&inode].contents;
        assert!(contents[watched as usize..].starts_with(b"\0bc\0"));
        assert!(contents.ends_with(b"\0appended"));
        Ok(())
    }
}
