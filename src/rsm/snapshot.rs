//! A snapshot: the result of applying the log up to a slot, with the extent of the archive.
//!
//! Snapshots are due at the same slots on all nodes, though a node may skip one. Applying is
//! deterministic, so snapshots at one slot are identical, and one node can finish a transfer that
//! another began.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::archive_store::Extent;
use super::hash::{HashFunction, HashSwitch, Rolling, Streaming};
use super::state::{ExecutorState, HASH_MARKER};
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

/// Hashes an encoded snapshot that arrives in pieces of any size. The first bytes show whether the
/// snapshot is from after the hash switch, and so select the function.
#[derive(Clone, Debug)]
pub(crate) enum SnapshotHasher {
    /// The bytes so far, which are fewer than [`START_BYTES`].
    Start(Vec<u8>),
    Rest(Streaming),
}

/// The offset of the field `checkpoint`, whose first byte says whether a digest follows.
const CHECKPOINT_OFFSET: usize = 3 * 8;
const DIGEST_BYTES: usize = 2 * 8;
const EXTENT_BYTES: usize = 4 * 8;

/// The number of bytes that always include the first number of the field `sessions`.
const START_BYTES: usize = CHECKPOINT_OFFSET + 1 + DIGEST_BYTES + EXTENT_BYTES + 8;

impl Snapshot {
    /// The slot in which the cluster has switched its hash function, if this snapshot includes it.
    pub(crate) fn hash_switch(&self) -> HashSwitch {
        self.sessions.hash_switch
    }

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

impl Default for SnapshotHasher {
    fn default() -> SnapshotHasher {
        SnapshotHasher::Start(Vec::new())
    }
}

impl SnapshotHasher {
    pub(crate) fn add(&mut self, piece: &[u8]) {
        match self {
            SnapshotHasher::Start(start) => {
                let (missing, rest) = piece.split_at(piece.len().min(START_BYTES - start.len()));
                start.extend_from_slice(missing);
                if start.len() == START_BYTES {
                    let mut stream = begin_stream(start);
                    stream.add(rest);
                    *self = SnapshotHasher::Rest(stream);
                }
            }
            SnapshotHasher::Rest(stream) => stream.add(piece),
        }
    }

    /// The hash of the bytes so far.
    pub(crate) fn value(&self) -> u64 {
        match self {
            SnapshotHasher::Start(start) => begin_stream(start).hash().value(),
            SnapshotHasher::Rest(stream) => stream.hash().value(),
        }
    }
}

/// Hashes the start of a snapshot with the function that it names.
fn begin_stream(start: &[u8]) -> Streaming {
    let digest_bytes = if start.get(CHECKPOINT_OFFSET) == Some(&1) { DIGEST_BYTES } else { 0 };
    let sessions = start.get(CHECKPOINT_OFFSET + 1 + digest_bytes + EXTENT_BYTES..);
    let has_switched = sessions.is_some_and(|bytes| bytes.starts_with(&HASH_MARKER.to_le_bytes()));
    let function = if has_switched { HashFunction::Xxh3 } else { HashFunction::Fnv };
    let mut stream = Rolling::default().using(function).stream();
    stream.add(start);
    stream
}
