//! A simulated machine under the journal: a file with a page cache, a model of sled, and a thread.
//!
//! Before each write or sync the process may be killed, the power may fail, or the operation may
//! fail. After a power cut or a failed sync, each unsynced block is independently written, lost,
//! partly written, or replaced by garbage. As in Linux, a failed sync marks the blocks as clean,
//! and each file descriptor reports the error once.
//!
//! The model of sled persists a prefix of an interrupted step. The checkpointer runs a whole step
//! between any two operations of the committer, and reports the outcome some time later. Traces
//! call the checkpointer `mover`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::{fmt, io, mem, path::Path};

use fastrand::Rng;
use rustix::io::Errno;

use super::Counts;
use super::sled_bytes::SledBytes;
use crate::storage::disk::blocks::Blocks;
use crate::storage::wal::checkpointer;
use crate::storage::wal::device::{BLOCK_BYTES, Device, Sled, TailFile, Worker};
use crate::storage::wal::error::Error;
use crate::storage::wal::journal::Step;

const SECTOR_BYTES: usize = 512;

/// The fault probabilities for each operation, during one lifetime of the process.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Faults {
    pub(super) crash: f64,
    pub(super) error: f64,
    /// The error probability of the checkpointer's syncs, which are rare and need a higher rate.
    pub(super) movers_error: f64,
    /// Whether the disk is too full for a move of all values to sled.
    pub(super) is_full: bool,
}

/// A handle of the machine. All clones share its state.
#[derive(Clone, Debug)]
pub(super) struct Machine(Arc<Mutex<State>>);

#[derive(Debug)]
pub(super) struct State {
    rng: Rng,
    area_bytes: usize,
    faults: Faults,
    /// The content of the tail file in the page cache; `disk` has the same length.
    cache: Vec<u8>,
    disk: Vec<u8>,
    synced_bytes: usize,
    dirty: BTreeSet<usize>,
    /// The offsets of the tail file's unreadable blocks, which only copies have.
    unreadable: Vec<usize>,
    /// The number of failed write-backs.
    errors: u64,
    pub(super) sled: BTreeMap<u64, Vec<u8>>,
    /// The file of sled, in the runs that corrupt it.
    pub(super) sled_bytes: Option<SledBytes>,
    thread: Phase,
    /// Whether the process has crashed. Its remaining operations fail and change nothing.
    pub(super) is_down: bool,
    /// Whether an operation of any thread has failed since the last restart.
    pub(super) has_failed: bool,
    /// Whether a failed operation has been reported to the committing thread.
    pub(super) is_failure_reported: bool,
    pub(super) counts: Counts,
    /// The events of the run; `None` if tracing is off.
    pub(super) trace: Option<Vec<String>>,
}

/// The state of the checkpointer.
#[derive(Debug, Default)]
enum Phase {
    #[default]
    Idle,
    Begun(Step),
    Running,
    Ended(Result<(), Error>),
    Reported(Result<(), Error>),
}

impl Machine {
    pub(super) fn new(rng: Rng, area_bytes: usize, is_traced: bool) -> Machine {
        Machine(Arc::new(Mutex::new(State {
            rng,
            area_bytes,
            faults: Faults::default(),
            cache: Vec::new(),
            disk: Vec::new(),
            synced_bytes: 0,
            dirty: BTreeSet::new(),
            unreadable: Vec::new(),
            errors: 0,
            sled: BTreeMap::new(),
            sled_bytes: None,
            thread: Phase::Idle,
            is_down: false,
            has_failed: false,
            is_failure_reported: false,
            counts: Counts::default(),
            trace: is_traced.then(Vec::new),
        })))
    }

    /// Returns a machine without faults that has a copy of the tail file on this machine's disk.
    pub(super) fn copy_of_tail(&self) -> Machine {
        let original = self.state();
        let copy = Machine::new(Rng::with_seed(0), original.area_bytes, false);
        copy.state().disk.clone_from(&original.disk);
        copy
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        // The trace is read after a panic.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Randomly lets the checkpointer run its step, and randomly lets it report the outcome.
    pub(super) fn schedule(&self) {
        for _ in 0..2 {
            if self.state().rng.u8(..3) == 0 {
                self.advance();
            }
        }
    }

    /// Moves the checkpointer to its next state.
    fn advance(&self) {
        let thread = mem::replace(&mut self.state().thread, Phase::Running);
        let next = match thread {
            Phase::Begun(step) => Phase::Ended(checkpointer::run(self, &step)),
            Phase::Ended(outcome) => {
                self.state().is_failure_reported |= outcome.is_err();
                Phase::Reported(outcome)
            }
            same @ (Phase::Idle | Phase::Running | Phase::Reported(_)) => same,
        };
        self.state().thread = next;
    }

    /// Runs an operation that may fail or crash. `effect` gets the outcome, and changes the state.
    fn operate(
        &self,
        what: fmt::Arguments<'_>,
        effect: impl FnOnce(&mut State, Progress),
    ) -> io::Result<()> {
        let error = self.state().faults.error;
        self.operate_at(error, what, effect)
    }

    /// Like [`operate`](Machine::operate), with this probability of an error.
    fn operate_at(
        &self,
        error: f64,
        what: fmt::Arguments<'_>,
        effect: impl FnOnce(&mut State, Progress),
    ) -> io::Result<()> {
        self.schedule();
        let mut state = self.state();
        if state.is_down {
            return Err(io::Error::other("the process has crashed"));
        }
        let draw = state.rng.f64();
        let crash = state.faults.crash;
        let progress = if draw < crash {
            Progress::Crashes
        } else if draw < crash + error {
            Progress::Fails
        } else {
            Progress::Completes
        };
        state.trace_event(format_args!("{what}: {}", progress.describe()));
        effect(&mut state, progress);
        match progress {
            Progress::Completes => return Ok(()),
            Progress::Crashes => state.crash(),
            Progress::Fails => state.counts.errors += 1,
        }
        Err(state.fail())
    }
}

/// The outcome of a simulated operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Progress {
    Completes,
    Fails,
    Crashes,
}

impl Progress {
    fn describe(self) -> &'static str {
        match self {
            Progress::Completes => "ok",
            Progress::Fails => "I/O error",
            Progress::Crashes => "interrupted by a crash",
        }
    }
}

impl State {
    /// Restarts the simulated process with new fault probabilities.
    pub(super) fn restart(&mut self, faults: Faults) {
        self.trace_event(format_args!("starts with {faults:?}"));
        self.faults = faults;
        self.thread = Phase::Idle;
        self.is_down = false;
        self.has_failed = false;
        self.is_failure_reported = false;
    }

    /// Ends the process, by a kill or by a power cut.
    pub(super) fn crash(&mut self) {
        self.is_down = true;
        if self.rng.bool() {
            self.cut_power();
        } else {
            self.trace_event(format_args!("is killed"));
            self.counts.kills += 1;
        }
    }

    pub(super) fn cut_power(&mut self) {
        self.trace_event(format_args!("loses power"));
        self.counts.power_cuts += 1;
        self.interrupt_write_back();
        // The length of the file is durable only up to the last sync.
        self.synced_bytes = self.rng.usize(self.synced_bytes..=self.disk.len());
        self.disk.truncate(self.synced_bytes);
        self.cache.clone_from(&self.disk);
    }

    /// Garbles one block of the tail file.
    pub(super) fn corrupt_tail(&mut self, rng: &mut Rng) {
        if let Some(block) = rng.choice(self.disk.chunks_mut(BLOCK_BYTES)) {
            rng.fill(block);
        }
    }

    /// Makes one of the tail file's written blocks unreadable.
    pub(super) fn make_tail_unreadable(&mut self, rng: &mut Rng) {
        let blocks = self.disk.chunks_mut(BLOCK_BYTES).zip((0..).step_by(BLOCK_BYTES));
        let written = blocks.filter(|(block, _)| ![0; BLOCK_BYTES].starts_with(block));
        if let Some((block, at)) = rng.choice(Vec::from_iter(written)) {
            block.fill(0);
            self.unreadable.push(at);
        }
    }

    pub(super) fn trace_event(&mut self, event: fmt::Arguments<'_>) {
        let thread = if self.is_checkpointer() { "checkpointer" } else { "" };
        if let Some(trace) = &mut self.trace {
            trace.push(format!("{thread:12} {event}"));
        }
    }

    /// Whether the running thread is the checkpointer.
    fn is_checkpointer(&self) -> bool {
        matches!(self.thread, Phase::Running)
    }

    /// Records a failure of the running thread, and returns an I/O error.
    fn fail(&mut self) -> io::Error {
        self.has_failed = true;
        self.is_failure_reported |= !self.is_checkpointer();
        Errno::IO.into()
    }

    /// Returns how many of an operation's `count` parts take effect: all, or a random number.
    fn parts_done(&mut self, count: usize, progress: Progress) -> usize {
        if progress == Progress::Completes { count } else { self.rng.usize(..=count) }
    }

    fn write(&mut self, bytes: &[u8], at: usize) {
        if bytes.is_empty() {
            return;
        }
        let end = at + bytes.len();
        let length = self.cache.len().max(end);
        self.cache.resize(length, 0);
        self.disk.resize(length, 0);
        self.cache[at..end].copy_from_slice(bytes);
        self.dirty.extend(at / BLOCK_BYTES..end.div_ceil(BLOCK_BYTES));
    }

    fn sync(&mut self, progress: Progress) {
        match progress {
            Progress::Completes => {
                for block in mem::take(&mut self.dirty) {
                    let (cached, stored) = blocks(&self.cache, &mut self.disk, block);
                    stored.copy_from_slice(cached);
                }
                self.synced_bytes = self.disk.len();
            }
            Progress::Fails => {
                self.interrupt_write_back();
                self.errors += 1;
            }
            Progress::Crashes => (),
        }
    }

    /// Randomly writes, tears, garbles or loses each dirty block, and marks the block as clean.
    fn interrupt_write_back(&mut self) {
        for block in mem::take(&mut self.dirty) {
            let (cached, stored) = blocks(&self.cache, &mut self.disk, block);
            let outcome = match self.rng.u8(..5) {
                0 => "lost",
                1 => {
                    self.rng.fill(stored);
                    self.counts.torn_blocks += 1;
                    "garbage"
                }
                2 => {
                    let sectors = stored.chunks_mut(SECTOR_BYTES).zip(cached.chunks(SECTOR_BYTES));
                    for (stored, cached) in sectors {
                        if self.rng.bool() {
                            stored.copy_from_slice(cached);
                        }
                    }
                    "only partially written (torn write)"
                }
                _ => {
                    stored.copy_from_slice(cached);
                    "written"
                }
            };
            self.trace_event(format_args!("block {block} is {outcome}"));
        }
    }
}

/// Returns a block of the cache, and the same block of the disk.
fn blocks<'a>(cache: &'a [u8], disk: &'a mut [u8], block: usize) -> (&'a [u8], &'a mut [u8]) {
    let bytes = block * BLOCK_BYTES..cache.len().min((block + 1) * BLOCK_BYTES);
    (&cache[bytes.clone()], &mut disk[bytes])
}

impl Device for Machine {
    fn tail_path(&self) -> &Path {
        Path::new("tail")
    }

    fn area_bytes(&self) -> usize {
        self.state().area_bytes
    }

    fn tail_bytes(&self) -> io::Result<usize> {
        Ok(self.state().cache.len())
    }

    fn create_tail(&self, bytes: usize) -> io::Result<()> {
        self.operate(format_args!("creates the write-ahead log file"), |state, progress| {
            if state.parts_done(1, progress) == 1 {
                state.cache = vec![0; bytes];
                state.disk = vec![0; bytes];
                state.synced_bytes = bytes;
            }
        })
    }

    fn open_tail(&self) -> io::Result<Arc<dyn TailFile>> {
        let reported = AtomicU64::new(self.state().errors);
        Ok(Arc::new(OpenFile { machine: self.clone(), reported }))
    }

    fn read_areas(&self, visit: &mut dyn FnMut(usize, &Blocks)) -> io::Result<()> {
        self.open_tail()?.sync()?;
        let area_bytes = self.area_bytes();
        let state = &mut *self.state();
        state.cache.clone_from(&state.disk);
        for (bytes, start) in state.cache.chunks(area_bytes).zip((0..).step_by(area_bytes)) {
            let offsets = state.unreadable.iter().filter_map(|at| at.checked_sub(start));
            let unreadable = offsets.filter(|at| *at < bytes.len()).collect();
            visit(start, &Blocks { bytes: bytes.to_vec(), unreadable });
        }
        Ok(())
    }

    fn find_unreadable_blocks(&self) -> io::Result<Vec<usize>> {
        Ok(self.state().unreadable.clone())
    }

    fn free_bytes(&self) -> u64 {
        if self.state().faults.is_full { 0 } else { u64::MAX }
    }

    fn random(&self) -> u64 {
        self.state().rng.u64(..)
    }

    fn start_worker(&self, _own_model: Arc<dyn Sled>) -> io::Result<Box<dyn Worker>> {
        Ok(Box::new(Scheduled(self.clone())))
    }
}

#[derive(Debug)]
struct OpenFile {
    machine: Machine,
    /// The number of failed write-backs that this descriptor has already reported.
    reported: AtomicU64,
}

impl TailFile for OpenFile {
    fn write(&self, bytes: &[u8], at: usize) -> io::Result<()> {
        self.machine.operate(
            format_args!("writes {} bytes at offset {at}", bytes.len()),
            |state, progress| {
                let written = state.parts_done(bytes.len(), progress);
                state.write(&bytes[..written], at);
            },
        )
    }

    fn read(&self, bytes: &mut [u8], at: usize) -> io::Result<()> {
        // The page cache may have dropped a clean block.
        let state = &mut *self.machine.state();
        let source = if state.rng.bool() { &state.cache } else { &state.disk };
        bytes.copy_from_slice(&source[at..at + bytes.len()]);
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        let error = {
            let state = self.machine.state();
            if state.is_checkpointer() { state.faults.movers_error } else { state.faults.error }
        };
        let synced = self.machine.operate_at(error, format_args!("syncs"), State::sync);
        let mut state = self.machine.state();
        // As in Linux, each descriptor reports a failed write-back once, whichever sync caused it.
        if self.reported.swap(state.errors, Ordering::Relaxed) < state.errors {
            return Err(state.fail());
        }
        synced
    }
}

impl Sled for Machine {
    fn apply(&self, step: &Step) -> Result<(), Error> {
        let count = step.changes().count();
        let applied = self.operate(
            format_args!("writes {count} changes to the database"),
            |state, progress| {
                state.counts.steps += 1;
                for (number, value) in step.changes().take(state.parts_done(count, progress)) {
                    match value {
                        Some(value) => state.sled.insert(number, value.to_vec()),
                        None => state.sled.remove(&number),
                    };
                    if let Some(file) = &mut state.sled_bytes {
                        file.change(number, value);
                    }
                }
                if let Some(file) = &mut state.sled_bytes
                    && progress == Progress::Completes
                {
                    file.flush();
                }
            },
        );
        applied.map_err(|error| Error::io(Path::new("log"), error))
    }
}

/// The handle of the checkpointer.
#[derive(Debug)]
struct Scheduled(Machine);

impl Worker for Scheduled {
    fn begin(&mut self, step: Step) {
        let before = mem::replace(&mut self.0.state().thread, Phase::Begun(step));
        assert!(matches!(before, Phase::Idle), "a step begins before the last one has ended");
    }

    fn poll(&mut self) -> Option<Result<(), Error>> {
        let thread = &mut self.0.state().thread;
        match mem::take(thread) {
            Phase::Reported(outcome) => return Some(outcome),
            other @ (Phase::Idle | Phase::Begun(_) | Phase::Running | Phase::Ended(_)) => {
                *thread = other;
            }
        }
        None
    }

    fn wait(&mut self) -> Result<(), Error> {
        self.0.advance();
        self.0.advance();
        self.poll().expect("the committer waits for a step that has not begun")
    }
}

impl Drop for Scheduled {
    fn drop(&mut self) {
        self.0.advance();
    }
}
