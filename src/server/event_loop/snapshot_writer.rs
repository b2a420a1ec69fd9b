//! The snapshot writer: a thread that persists snapshots and hashes frozen states, so that the
//! event loop need not wait.
//!
//! The writer has its own handle of the archive store. It makes the archive and the snapshot
//! durable, and then notifies the event loop, which trims the log. Any error stops the node, like
//! every failed write or sync.
//!
//! The jobs of the spilled log have a second thread, because they must not wait for a snapshot.
//! Both threads start with the node, which therefore keeps running at the process limit.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use super::jobs::{Job, JobQueue};
use crate::node::{SnapshotJob, SpillJob};
use crate::rsm::frozen::FrozenCheckpoint;
use crate::rsm::{ArchiveError, SnapshotStore};
use crate::threads;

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
    /// The jobs of the spilled log. `None` stops their thread.
    spills: Sender<Option<SpillJob>>,
    /// A channel that closes when both threads have dropped their stores.
    ended: Receiver<Infallible>,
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

    /// Queues a job of the spilled log. The node has one at a time.
    pub(crate) fn spill(&self, job: SpillJob) {
        // The thread ends early only after a panic, which has been reported.
        let _ = self.spills.send(Some(job));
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
        let _ = self.spills.send(None);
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
    let spills = start_spilling(jobs.clone(), running.clone())?;
    let writer = SnapshotWriter { tasks, is_cancelled: Arc::clone(&is_cancelled), spills, ended };
    threads::spawn("keeper", move || {
        if let Err(error) = run(store, &inbox, &jobs, || is_cancelled.load(Ordering::Relaxed)) {
            jobs.push_now(Job::Fail(Arc::new(error)));
        }
        drop(running);
    })?;
    Ok(writer)
}

/// Starts the thread of the spilled log, which holds `running` until it ends.
fn start_spilling(
    jobs: JobQueue,
    running: Sender<Infallible>,
) -> std::io::Result<Sender<Option<SpillJob>>> {
    let (spills, inbox) = channel::<Option<SpillJob>>();
    threads::spawn("spill", move || {
        while let Ok(Some(job)) = inbox.recv() {
            if let Err(error) = job.run() {
                jobs.push_now(Job::Fail(Arc::new(error)));
            }
        }
        drop(running);
    })?;
    Ok(spills)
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
