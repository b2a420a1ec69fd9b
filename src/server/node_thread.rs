//! The handle of the thread that runs the event loop.
//!
//! The thread owns the store, and must not outlive the future that runs the server. A caller may
//! drop that future at any `await`, so dropping the handle stops the loop.

use std::io;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use super::event_loop::jobs::{Job, JobQueue};
use super::panicked;
use crate::threads;

/// The time for which a drop waits for the thread. A disk that hangs must not block the caller's
/// runtime for ever.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

const POLL_INTERVAL: Duration = Duration::from_millis(1);

pub(super) struct NodeThread {
    jobs: JobQueue,
    /// The thread, until it is joined.
    thread: Option<JoinHandle<io::Result<()>>>,
}

impl NodeThread {
    /// Starts the thread. `run` must return soon after [`Job::Stop`] arrives in `jobs`.
    pub(super) fn spawn(
        jobs: JobQueue,
        run: impl FnOnce() -> io::Result<()> + Send + 'static,
    ) -> io::Result<NodeThread> {
        let thread = threads::spawn("node", run)?;
        Ok(NodeThread { jobs, thread: Some(thread) })
    }

    /// Waits for the thread, whose loop has ended. A panic becomes an error.
    pub(super) fn join(mut self) -> io::Result<()> {
        let Some(thread) = self.thread.take() else { return Ok(()) };
        thread.join().map_err(|payload| panicked("the node thread", &*payload))?
    }
}

impl Drop for NodeThread {
    fn drop(&mut self) {
        let Some(thread) = &self.thread else { return };
        // The queue is closed if the loop has already ended.
        let _ = self.jobs.push_now(Job::Stop);
        let until = Instant::now() + STOP_TIMEOUT;
        while !thread.is_finished() {
            if Instant::now() >= until {
                tracing::warn!(
                    "the node's handle was dropped, but the node is still waiting for its disk or \
                     state machine. The store remains in use until the node has stopped"
                );
                return;
            }
            thread::sleep(POLL_INTERVAL);
        }
    }
}
