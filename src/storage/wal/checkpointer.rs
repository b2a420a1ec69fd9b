//! The thread that moves values to sled. No other thread uses sled while the log is open.

use std::mem;

use super::device::{Sled, Worker};
use super::error::Error;
use super::journal::Step;
use super::tail::Preallocation;

/// The handle of the thread, which does one step at a time. Dropping the handle ends the thread.
#[derive(Debug)]
pub(super) struct Checkpointer {
    worker: Box<dyn Worker>,
    is_busy: bool,
}

impl Checkpointer {
    pub(super) fn new(worker: Box<dyn Worker>) -> Checkpointer {
        Checkpointer { worker, is_busy: false }
    }

    /// Begins a step after the last one has ended.
    pub(super) fn begin(&mut self, step: Step) -> Result<(), Error> {
        self.wait()?;
        self.worker.begin(step);
        self.is_busy = true;
        Ok(())
    }

    /// Waits until the current step, if there is one, is on disk.
    pub(super) fn wait(&mut self) -> Result<(), Error> {
        if mem::take(&mut self.is_busy) { self.worker.wait() } else { Ok(()) }
    }

    /// Returns the error of the current step if that has failed. Never waits.
    pub(super) fn check(&mut self) -> Result<(), Error> {
        let Some(outcome) = self.worker.poll() else { return Ok(()) };
        self.is_busy = false;
        outcome
    }
}

/// Does a step, on the thread of the checkpointer.
pub(super) fn run(sled: &dyn Sled, step: &Step) -> Result<(), Error> {
    if step.changes().next().is_some() {
        sled.apply(step)?;
    }
    step.preallocation.as_ref().map_or(Ok(()), Preallocation::run)
}
