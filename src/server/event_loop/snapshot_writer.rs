//! The snapshot writer: a thread that persists snapshots and hashes frozen states, so that the
//! event loop need not wait.
//!
//! The writer has its own handle of the archive store. It makes the archive and the snapshot
//! durable, and then notifies the event loop, which trims the log. Any error stops the node, like
//! every failed write or sync.
//!
//! Each job of the spilled log gets a thread of its own, because it must not wait for a snapshot.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use super::jobs::{Job, JobQueue};
use crate::node::{SnapshotJob, SpillJob};
use crate::rsm::frozen::FrozenCheckpoint;
use crate::rsm::{ArchiveError, SnapshotStore};

const LOG_TARGET: &str = "indelible::server::snapshot_writer";

/// The time that a stopping node waits for the writer, whose disk may hang.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// The interval at which an idle writer syncs the archive entries that a transfer has piled up.
const SYNC_AHEAD_INTERVAL: Duration = Duration::from_millis(100);

/// The handle of the writer thread. Dropping it cancels the writer's work, and waits for its end.
#[derive(Debug)]
pub(crate) struct SnapshotWriter {
    tasks: Sender<Task>,
    is_cancelled: Arc<AtomicBool>,
    jobs: JobQueue,
    /// A channel that closes when all threads have dropped their stores, and its sender for them.
    ended: Receiver<Infallible>,
    running: Option<Sender<Infallible>>,
}

#[derive(Debug)]
enum Task {
    Store(SnapshotJob),
    Hash(FrozenCheckpoint),
    Stop,
}

impl SnapshotWriter {
    /// Queues a snapshot.
    pub(crate) fn store(&self, job: SnapshotJob) {
        self.submit(Task::Store(job));
    }

    /// Queues a checkpoint. The node finds the result at its next event.
    pub(crate) fn hash(&self, checkpoint: FrozenCheckpoint) {
        self.submit(Task::Hash(checkpoint));
    }

    /// Starts a job of the spilled log. The node has one at a time.
    pub(crate) fn spill(&self, job: SpillJob) {
        let fail = |jobs: &JobQueue, error| {
            jobs.push_now(Job::Fail(Arc::new(error)));
        };
        let (jobs, running) = (self.jobs.clone(), self.running.clone());
        let started = std::thread::Builder::new().name("spill".to_owned()).spawn(move || {
            job.run().unwrap_or_else(|error| fail(&jobs, error));
            drop(running);
        });
        if let Err(error) = started {
            fail(&self.jobs, ArchiveError::of_snapshot(error));
        }
    }

    fn submit(&self, task: Task) {
        // If the writer has failed, it has already reported that to the event loop.
        let _ = self.tasks.send(task);
    }
}

impl Drop for SnapshotWriter {
    fn drop(&mut self) {
        self.is_cancelled.store(true, Ordering::Relaxed);
        self.submit(Task::Stop);
        self.running = None;
        let _ = self.ended.recv_timeout(STOP_TIMEOUT);
    }
}

/// Starts the snapshot writer of this archive store.
pub(crate) fn start<K: SnapshotStore + Send + 'static>(
    store: K,
    jobs: JobQueue,
) -> std::io::Result<SnapshotWriter> {
    let ((tasks, inbox), (running, ended)) = (channel(), channel());
    let is_cancelled = Arc::new(AtomicBool::new(false));
    let writer = SnapshotWriter {
        tasks,
        is_cancelled: Arc::clone(&is_cancelled),
        jobs: jobs.clone(),
        ended,
        running: Some(running.clone()),
    };
    std::thread::Builder::new().name("keeper".to_owned()).spawn(move || {
        if let Err(error) = run(store, &inbox, &jobs, || is_cancelled.load(Ordering::Relaxed)) {
            jobs.push_now(Job::Fail(Arc::new(error)));
        }
        drop(running);
    })?;
    Ok(writer)
}

fn run(
    mut store: impl SnapshotStore,
    tasks: &Receiver<Task>,
    jobs: &JobQueue,
    is_cancelled: impl Fn() -> bool,
) -> Result<(), ArchiveError> {
    let mut timeout = SYNC_AHEAD_INTERVAL;
    while !is_cancelled() {
        let Ok(task) = tasks.recv_timeout(timeout) else {
            timeout = if store.sync_ahead()? { Duration::ZERO } else { SYNC_AHEAD_INTERVAL };
            continue;
        };
        match task {
            Task::Store(job) => {
                let event = job.run(&mut store, &is_cancelled)?;
                let (slot, archive) = (job.slot(), job.archive());
                tracing::debug!(target: LOG_TARGET, %slot, %archive, "snapshot");
                // A closed queue means that the event loop has stopped.
                jobs.push_now(Job::Input(event.into()));
            }
            Task::Hash(checkpoint) => checkpoint.run().map_err(ArchiveError::of_snapshot)?,
            Task::Stop => break,
        }
    }
    Ok(())
}
