//! A snapshot: the result of applying the log up to a slot, with the extent of the archive.
//!
//! Snapshots are due at the same slots on all nodes, though a node may skip one. Applying is
//! deterministic, so snapshots at one slot are identical, and one node can finish a transfer that
//! another began.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::archive_store::Extent;
use super::state::ExecutorState;
use super::versions::Activations;
use crate::paxos::{Digest, RetentionPolicy, Slot};

/// The state of an executor at a slot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshot {
    /// The first slot that the snapshot does not include.
    pub applied: Slot,
    /// The log time, in milliseconds since 1970: the highest timestamp applied since log time was
    /// last set back.
    pub time_ms: u64,
    /// The rolling hash over all commands and replies.
    pub hash: u64,
    /// The hash of the whole state at the last checkpoint.
    pub checkpoint: Option<Digest>,
    /// The extent of the archive at that slot.
    pub archive: Extent,
    /// The sessions of all clients. The value also carries the active version and the retention.
    pub sessions: ExecutorState,
    /// The service's own state.
    pub machine: Bytes,
}

impl Snapshot {
    /// The active version of the service.
    pub(crate) fn version(&self) -> u32 {
        self.sessions.activations.active()
    }

    /// The first slot whose entry is kept.
    pub(crate) fn first(&self) -> Slot {
        self.sessions.retention.first()
    }

    /// The extent of the entries that this snapshot does not need.
    pub(crate) fn base(&self) -> Extent {
        self.sessions.retention.base()
    }

    /// The policy of the history.
    pub(crate) fn policy(&self) -> RetentionPolicy {
        self.sessions.retention.policy()
    }

    /// Makes this a snapshot of the first version of a service.
    pub(crate) fn clear_activations(&mut self) {
        self.sessions.activations = Activations::default();
    }

    /// Makes this the snapshot of a new archive that holds only the kept entries.
    pub(crate) fn clear_base(&mut self) {
        self.sessions.retention.base = Extent::default();
    }

    /// Makes this the snapshot of a backup, which has no state of aging. The time until a restore
    /// is never measured, and earlier releases can read such a snapshot.
    pub(crate) fn clear_aging(&mut self) {
        self.sessions.retention.aging = None;
    }

    /// Makes this the first snapshot of a restored cluster. See [`Retention::mark_restored`].
    ///
    /// [`Retention::mark_restored`]: super::retention::Retention::mark_restored
    pub(crate) fn mark_restored(&mut self, may_be_ahead: bool) {
        self.sessions.retention.mark_restored(may_be_ahead);
    }
}
