//! The disks of the power demo, which hold only what has been fsynced.
//!
//! The nodes write to real files, and know nothing of this module. A thread intercepts each of
//! their fsync calls, copies the file, and then lets the call continue. The copies are what the
//! disks hold. After a power failure, each file of a store is set back to its copy. Directory
//! entries stay as they are.

use std::collections::BTreeMap;
use std::fs::{self, File, Metadata};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, mpsc};
use std::thread;

use rustix::fs::{MemfdFlags, memfd_create};

use super::seccomp::{self, Call, Listener, Resumed};
use crate::storage::disk::sync;

/// The file of a store that holds the node's process ID, which is no data.
const LOCK_FILE: &str = "lock";

/// The reason why the demo cannot start.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SetupError {
    /// The kernel, a sandbox or an emulator prevents the interception.
    #[error("cannot intercept fsync calls on this system: {}", explain(.0))]
    Unsupported(io::Error),
    /// A failure that says nothing about this system's support, such as a lack of threads.
    #[error("cannot set up the disks: {0}")]
    System(#[from] io::Error),
}

fn explain(error: &io::Error) -> String {
    if error.kind() == io::ErrorKind::ResourceBusy {
        return "a parent process already uses seccomp user notification".to_owned();
    }
    format!(
        "{error}. The demo needs /proc and seccomp user notification (Linux 5.5 or later), which \
         some sandboxes and emulators lack"
    )
}

/// The disks under the thread that has called [`Disks::attach`], and under all that it starts.
pub(crate) struct Disks {
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    /// The copies are not kept by path, because a file can be fsynced and then renamed.
    copies: BTreeMap<Inode, DurableCopy>,
    /// The stores whose fsync calls get no answer.
    stalled: Vec<PathBuf>,
    /// Whether a call has been left unanswered since the stall began.
    has_waiting_call: bool,
    ignores_syncs: bool,
    /// The error that has stopped the answering thread.
    failure: Option<io::Error>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Inode {
    device: u64,
    number: u64,
}

/// The contents of a file at its last fsync.
struct DurableCopy {
    /// Kept open, so that the file system cannot give the inode's number to a different file.
    file: File,
    contents: Vec<u8>,
}

/// The unsynced data that a store has lost in a power failure.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct LostData {
    pub(super) bytes: u64,
    /// The affected files, relative to the store.
    pub(super) files: Vec<PathBuf>,
}

impl Disks {
    /// Intercepts all later fsync calls of this thread, and of the threads and processes that it
    /// starts. This lasts until the process exits, and works only once.
    pub(crate) fn attach() -> Result<Disks, SetupError> {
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
        Ok(disks)
    }

    /// Makes one call, because a kernel before 5.5 accepts the filter but cannot resume a call.
    ///
    /// A call that succeeds without being intercepted passes the probe. Something has then disabled
    /// fsync, and the demo must report the resulting loss instead of being skipped.
    fn probe(&self) -> Result<(), SetupError> {
        let file = memfd_create("probe", MemfdFlags::CLOEXEC).map_err(io::Error::from)?;
        let synced = sync::data(&File::from(file));
        match self.take_failure() {
            Some(error) => Err(SetupError::Unsupported(error)),
            None => Ok(synced?),
        }
    }

    /// Returns the error that has stopped the disks, after which every fsync fails.
    pub(super) fn take_failure(&self) -> Option<io::Error> {
        lock(&self.state).failure.take()
    }

    /// Leaves all further fsync calls in these stores unanswered, until [`Disks::roll_back`].
    pub(super) fn stall(&self, stores: Vec<PathBuf>) {
        let mut state = lock(&self.state);
        state.stalled = stores;
        state.has_waiting_call = false;
    }

    /// Returns whether a node waits for a stalled disk.
    pub(super) fn has_waiting_call(&self) -> bool {
        lock(&self.state).has_waiting_call
    }

    /// Makes all further fsync calls succeed without making anything durable.
    pub(super) fn ignore_syncs(&self) {
        lock(&self.state).ignores_syncs = true;
    }

    /// Sets each file in the store of a dead node back to its last fsync, and ends the store's
    /// stall. A file that was never fsynced becomes empty.
    pub(super) fn roll_back(&self, store: &Path) -> io::Result<LostData> {
        let mut state = lock(&self.state);
        state.stalled.retain(|stalled| stalled != store);
        state.roll_back(store)
    }
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Answers calls until an error occurs. The caller then drops the listener, so that no call hangs.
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
        if self.is_stalled(&call.file) {
            self.has_waiting_call = true;
            return Ok(());
        }
        // The copy comes first. Afterwards, it could include what the caller has written since.
        let copied = if self.ignores_syncs { Ok(()) } else { self.copy(&call.file) };
        match listener.resume(call)? {
            Resumed::Yes => copied,
            // The files of a killed process cannot be opened through `/proc`.
            Resumed::CallerGone => Ok(()),
        }
    }

    fn is_stalled(&self, link: &Path) -> bool {
        fs::read_link(link)
            .is_ok_and(|path| self.stalled.iter().any(|store| path.starts_with(store)))
    }

    /// Records the current contents of a file as durable.
    fn copy(&mut self, path: &Path) -> io::Result<()> {
        let mut file = File::open(path)?;
        let metadata = file.metadata()?;
        if !metadata.is_file() {
            return Ok(());
        }
        let mut contents = Vec::new();
        file.read_to_end(&mut contents)?;
        if self.copies.insert(Inode::of(&metadata), DurableCopy { file, contents }).is_none() {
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
}
