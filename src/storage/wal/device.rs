//! The interface between the journal and the operating system: the tail file, sled, and the
//! checkpointer thread. [`OsDevice`] is the real implementation, and `sim` has a simulated one.

use std::fmt::Debug;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender, TryRecvError};
use std::thread::JoinHandle;

use rustix::fs::Advice;

use super::checkpointer;
use super::error::Error;
use super::journal::Step;
pub(super) use crate::storage::disk::blocks::BLOCK_BYTES;
use crate::storage::disk::blocks::{self, Blocks};
use crate::storage::disk::sync;

/// The size of one area of the tail file's ring. Tests use small areas, so that the ring wraps.
pub(super) const AREA_BYTES: usize = if cfg!(test) { 256 << 10 } else { 2 << 20 };

/// The number of zero bytes that [`OsDevice::create_tail_in_pieces`] writes between two syncs.
const PIECE_BYTES: usize = 128 << 10;

/// The operating system services that a journal needs: the tail file, a thread and randomness.
pub(super) trait Device: Debug + Send {
    /// The path of the tail file, for error messages.
    fn tail_path(&self) -> &Path;

    /// The size of one area of the tail file, a multiple of [`BLOCK_BYTES`].
    fn area_bytes(&self) -> usize;

    /// The length of the tail file; 0 if the file is missing.
    fn tail_bytes(&self) -> io::Result<usize>;

    /// Replaces the tail file with `bytes` zeros, atomically and durably.
    fn create_tail(&self, bytes: usize) -> io::Result<()>;

    /// Opens the tail file. Each call returns a separate file descriptor.
    fn open_tail(&self) -> io::Result<Arc<dyn TailFile>>;

    /// Syncs the tail file and reads it from the disk, not from the page cache. Passes one area at
    /// a time to `visit`, with its offset, because the memory for a whole ring is slow to allocate.
    fn read_areas(&self, visit: &mut dyn FnMut(usize, &Blocks)) -> io::Result<()>;

    /// Like [`read_areas`](Device::read_areas), but returns the whole file.
    fn read_tail(&self) -> io::Result<Blocks> {
        let mut content = Blocks::from(Vec::with_capacity(self.tail_bytes()?));
        self.read_areas(&mut |start, area| {
            content.bytes.extend_from_slice(&area.bytes);
            content.unreadable.extend(area.unreadable.iter().map(|at| start + at));
        })?;
        Ok(content)
    }

    /// Returns the offsets of the tail file's unreadable blocks, without keeping its content.
    fn find_unreadable_blocks(&self) -> io::Result<Vec<usize>>;

    /// The free space on the disk; 0 if it is unknown.
    fn free_bytes(&self) -> u64;

    /// Returns a random number.
    fn random(&self) -> u64;

    /// Starts the thread that calls [`checkpointer::run`].
    fn start_worker(&self, sled: Arc<dyn Sled>) -> io::Result<Box<dyn Worker>>;
}

/// An open descriptor of the tail file.
pub(super) trait TailFile: Debug + Send + Sync {
    fn write(&self, bytes: &[u8], at: usize) -> io::Result<()>;

    fn read(&self, bytes: &mut [u8], at: usize) -> io::Result<()>;

    /// Makes all writes to the file durable, including writes through other descriptors. A failed
    /// write-back of any block is reported once for each descriptor.
    fn sync(&self) -> io::Result<()>;
}

/// The part of the log that is in sled.
pub(super) trait Sled: Debug + Send + Sync {
    /// Makes the changes of a step durable. After a crash, some prefix of the changes survives.
    fn apply(&self, step: &Step) -> Result<(), Error>;
}

/// A thread that runs one step at a time. Dropping the handle waits for the current step.
pub(super) trait Worker: Debug + Send {
    fn begin(&mut self, step: Step);

    /// Returns the outcome of the current step, or `None` if no step has finished.
    fn poll(&mut self) -> Option<Result<(), Error>>;

    /// Waits for the outcome of the current step.
    fn wait(&mut self) -> Result<(), Error>;
}

/// Writes zeros block by block, so that Linux caches the file in single pages. After one long
/// write, Linux would process 2 MiB of the page cache for each short commit.
pub(super) fn write_zeros(file: &dyn TailFile, bytes: Range<usize>) -> io::Result<()> {
    bytes.step_by(BLOCK_BYTES).try_for_each(|at| file.write(&[0; BLOCK_BYTES], at))
}

/// The folder of a store.
#[derive(Clone, Debug)]
pub(super) struct OsDevice {
    tail: PathBuf,
    is_read_only: bool,
}

impl OsDevice {
    pub(super) fn new(store: &Path) -> OsDevice {
        OsDevice { tail: store.join("tail"), is_read_only: false }
    }

    /// A device that reads the tail without a sync, which a read-only disk would refuse.
    pub(super) fn read_only(store: &Path) -> OsDevice {
        OsDevice { is_read_only: true, ..OsDevice::new(store) }
    }

    /// Creates the tail file with many short syncs. Short syncs take longer in total than one long
    /// sync, but let other nodes on the same disk commit in between.
    pub(super) fn create_tail_in_pieces(&self, bytes: usize) -> io::Result<()> {
        self.create(bytes, PIECE_BYTES)
    }

    fn visit_areas(&self, visit: &mut dyn FnMut(usize, &Blocks)) -> io::Result<()> {
        let file = File::open(&self.tail)?;
        // Without read-ahead, Linux caches the file page by page.
        rustix::fs::fadvise(&file, 0, None, Advice::Random)?;
        let length = file.metadata()?.len() as usize;
        let mut area = Blocks::default();
        for start in (0..length).step_by(AREA_BYTES) {
            area.fill(&file, start as u64..length.min(start + AREA_BYTES) as u64)?;
            visit(start, &area);
        }
        Ok(())
    }

    fn create(&self, bytes: usize, piece_bytes: usize) -> io::Result<()> {
        let parent = sync::parent(&self.tail);
        // The file gets its name only after its last sync, so a crash leaves no partial tail.
        let new = sync::temporary_in(parent)?;
        for at in (0..bytes).step_by(piece_bytes) {
            write_zeros(new.as_file(), at..at + piece_bytes)?;
            sync::data(new.as_file())?;
        }
        new.persist(&self.tail).map_err(|error| error.error)?;
        // Without this sync, a power cut could take the name, and all commits written to the file.
        sync::folder(parent)
    }
}

impl Device for OsDevice {
    fn tail_path(&self) -> &Path {
        &self.tail
    }

    fn area_bytes(&self) -> usize {
        AREA_BYTES
    }

    fn tail_bytes(&self) -> io::Result<usize> {
        match fs::metadata(&self.tail) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
            metadata => Ok(metadata?.len() as usize),
        }
    }

    fn create_tail(&self, bytes: usize) -> io::Result<()> {
        self.create(bytes, bytes)
    }

    fn open_tail(&self) -> io::Result<Arc<dyn TailFile>> {
        Ok(Arc::new(OpenOptions::new().read(true).write(true).open(&self.tail)?))
    }

    fn read_areas(&self, visit: &mut dyn FnMut(usize, &Blocks)) -> io::Result<()> {
        // A killed process may have left a record that is not synced, and a failed sync one that
        // only the page cache has. The node relies on each record read here, so it must be durable.
        if !self.is_read_only {
            sync::drop_cache(&self.tail)?;
        }
        self.visit_areas(visit)
    }

    fn find_unreadable_blocks(&self) -> io::Result<Vec<usize>> {
        let mut unreadable = Vec::new();
        self.visit_areas(&mut |start, area| {
            unreadable.extend(area.unreadable.iter().map(|at| start + at));
        })?;
        Ok(unreadable)
    }

    fn free_bytes(&self) -> u64 {
        rustix::fs::statvfs(&self.tail).map_or(0, |disk| disk.f_bavail * disk.f_frsize)
    }

    fn random(&self) -> u64 {
        fastrand::u64(..)
    }

    fn start_worker(&self, sled: Arc<dyn Sled>) -> io::Result<Box<dyn Worker>> {
        let (steps, inbox) = mpsc::channel::<Step>();
        let (outbox, outcomes) = mpsc::channel();
        let handle = crate::threads::spawn("log", move || {
            for step in inbox {
                if outbox.send(checkpointer::run(sled.as_ref(), &step)).is_err() {
                    break;
                }
            }
        })?;
        Ok(Box::new(WorkerThread { steps: Some(steps), outcomes, handle: Some(handle) }))
    }
}

impl TailFile for File {
    fn write(&self, bytes: &[u8], at: usize) -> io::Result<()> {
        self.write_all_at(bytes, at as u64)
    }

    fn read(&self, bytes: &mut [u8], at: usize) -> io::Result<()> {
        blocks::read_exact(self, bytes, at as u64)
    }

    fn sync(&self) -> io::Result<()> {
        sync::data(self)
    }
}

#[derive(Debug)]
struct WorkerThread {
    steps: Option<Sender<Step>>,
    outcomes: Receiver<Result<(), Error>>,
    handle: Option<JoinHandle<()>>,
}

const PANICKED: &str = "the thread that writes to sled should not panic";

impl Worker for WorkerThread {
    fn begin(&mut self, step: Step) {
        self.steps.as_ref().expect("there until the end").send(step).expect(PANICKED);
    }

    fn poll(&mut self) -> Option<Result<(), Error>> {
        match self.outcomes.try_recv() {
            Err(TryRecvError::Empty) => None,
            outcome => Some(outcome.expect(PANICKED)),
        }
    }

    fn wait(&mut self) -> Result<(), Error> {
        self.outcomes.recv().expect(PANICKED)
    }
}

impl Drop for WorkerThread {
    fn drop(&mut self) {
        // Closing the channel ends the thread after its current step. The join keeps sled from
        // writing that step after the lock of the store is released.
        self.steps = None;
        if let Some(handle) = self.handle.take() {
            // A panic of the thread was already reported by `poll` or `wait`.
            let _ = handle.join();
        }
    }
}
