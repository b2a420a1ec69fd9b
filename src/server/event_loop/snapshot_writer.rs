//! The snapshot writer: a thread that makes snapshots durable while the node's thread goes on.
//!
//! The writer has its own handle of the archive store. The writer syncs each draft, the archive
//! first, and then reports this to the node's thread. Then the node's thread trims the slots that
//! the log need not hold any more. An error is final: the node stops, as after any failed write or
//! sync.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};

use super::jobs::{Job, JobQueue};
use crate::node::{Draft, Event};
use crate::rsm::SnapshotStore;

const LOG_TARGET: &str = "indelible::server::snapshot_writer";

/// The queue of drafts to the snapshot writer.
#[derive(Clone, Debug)]
pub(crate) struct SnapshotWriter(Sender<Draft>);

impl SnapshotWriter {
    /// Passes on a draft. A failed writer has already reported its error to the node's thread.
    pub(crate) fn submit(&self, draft: Draft) {
        let _ = self.0.send(draft);
    }
}

/// Starts the snapshot writer of this archive store. The writer ends when its queue is dropped.
pub(crate) fn start<K: SnapshotStore + Send + 'static>(
    store: K,
    jobs: JobQueue,
) -> std::io::Result<SnapshotWriter> {
    let (drafts, inbox) = channel();
    std::thread::Builder::new()
        .name("keeper".to_owned())
        .spawn(move || write_all(store, &inbox, &jobs))?;
    Ok(SnapshotWriter(drafts))
}

fn write_all(mut store: impl SnapshotStore, drafts: &Receiver<Draft>, jobs: &JobQueue) {
    for Draft { slot, archive, bytes } in drafts {
        let job = match store.keep(slot, archive, &bytes) {
            Ok(older) => {
                tracing::debug!(target: LOG_TARGET, %slot, %archive, "snapshot");
                Job::Event(Event::Kept(slot, older))
            }
            Err(error) => Job::Fail(Arc::new(error)),
        };
        // The node's thread has ended, so the process is ending too.
        if jobs.push_now(job).is_none() {
            return;
        }
    }
}
