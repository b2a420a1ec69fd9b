//! The snapshot writer: a thread that persists snapshots, so that the event loop need not wait.
//!
//! The writer has its own handle of the archive store. It syncs the archive, then the snapshot, and
//! then notifies the event loop, which trims the log. Any error stops the node, like every failed
//! write or sync.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};

use super::jobs::{Job, JobQueue};
use crate::node::{Event, PendingSnapshot};
use crate::rsm::SnapshotStore;

const LOG_TARGET: &str = "indelible::server::snapshot_writer";

/// The handle through which pending snapshots are sent to the writer thread.
#[derive(Clone, Debug)]
pub(crate) struct SnapshotWriter(Sender<PendingSnapshot>);

impl SnapshotWriter {
    /// Queues a snapshot. If the writer has failed, it has already reported that to the event loop.
    pub(crate) fn submit(&self, snapshot: PendingSnapshot) {
        let _ = self.0.send(snapshot);
    }
}

/// Starts the snapshot writer of this archive store. The writer ends when its queue is dropped.
pub(crate) fn start<K: SnapshotStore + Send + 'static>(
    store: K,
    jobs: JobQueue,
) -> std::io::Result<SnapshotWriter> {
    let (snapshots, inbox) = channel();
    std::thread::Builder::new()
        .name("keeper".to_owned())
        .spawn(move || write_all(store, &inbox, &jobs))?;
    Ok(SnapshotWriter(snapshots))
}

fn write_all(mut store: impl SnapshotStore, queue: &Receiver<PendingSnapshot>, jobs: &JobQueue) {
    for PendingSnapshot { slot, archive, bytes } in queue {
        let job = match store.keep(slot, archive, &bytes) {
            Ok(older) => {
                tracing::debug!(target: LOG_TARGET, %slot, %archive, "snapshot");
                Job::Event(Event::Kept(slot, older))
            }
            Err(error) => Job::Fail(Arc::new(error)),
        };
        // The event loop has stopped, so the process is exiting.
        if jobs.push_now(job).is_none() {
            return;
        }
    }
}
