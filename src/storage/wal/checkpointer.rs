//! The thread that moves log values from the tail file to sled. One thread at a time uses sled.

use std::mem;
use std::sync::Arc;

use super::device::{Sled, Worker};
use super::error::Error;
use super::journal::Step;
use super::tail::Preallocation;

/// The handle of the checkpointer thread, which runs one [`Step`] at a time and ends on drop.
#[derive(Debug)]
pub(super) struct Checkpointer {
    sled: Arc<dyn Sled>,
    worker: Box<dyn Worker>,
    is_busy: bool,
}

impl Checkpointer {
    pub(super) fn new(sled: Arc<dyn Sled>, worker: Box<dyn Worker>) -> Checkpointer {
        Checkpointer { sled, worker, is_busy: false }
    }

    /// Waits for the previous step, and runs `step` on this thread, to save two thread switches.
    pub(super) fn run_here(&mut self, step: &Step) -> Result<(), Error> {
        self.wait()?;
        run(self.sled.as_ref(), step)
    }

    /// Waits for the previous step, and adds a flush without any changes.
    pub(super) fn flush(&mut self) -> Result<(), Error> {
        self.wait()?;
        self.sled.apply(&Step::default())
    }

    /// Waits for the previous step, and starts `step` in the background.
    pub(super) fn begin(&mut self, step: Step) -> Result<(), Error> {
        // Each step builds on the one before, so none may follow a step that has failed.
        self.wait()?;
        self.worker.begin(step);
        self.is_busy = true;
        Ok(())
    }

    /// Waits until the current step, if there is one, is on disk.
    pub(super) fn wait(&mut self) -> Result<(), Error> {
        if mem::take(&mut self.is_busy) { self.worker.wait() } else { Ok(()) }
    }

    /// Returns the error of the current step if the step has failed. Never blocks.
    pub(super) fn check(&mut self) -> Result<(), Error> {
        let Some(outcome) = self.worker.poll() else { return Ok(()) };
        // The outcome arrives only once, so a later `wait` for it would block forever.
        self.is_busy = false;
        outcome
    }
}

/// Runs a step: applies its changes to sled, then preallocates.
pub(super) fn run(sled: &dyn Sled, step: &Step) -> Result<(), Error> {
    // Even without changes, `apply` would write padding and sync it.
    if step.changes().next().is_some() {
        sled.apply(step)?;
    }
    step.preallocation.as_ref().map_or(Ok(()), Preallocation::run)
}
