//! A snapshot: the result of applying the log up to a slot, with the extent of the archive.
//!
//! All nodes take their snapshots at the same slots, and applying is deterministic. Snapshots at
//! one slot are therefore identical, and one node can finish a transfer that another began.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::archive_store::Extent;
use super::sessions::Sessions;
use crate::paxos::{Digest, Slot};

/// The state of an executor at a slot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshot {
    /// The first slot that the snapshot does not include.
    pub applied: Slot,
    /// The log time: the highest timestamp of any command applied, in milliseconds since 1970.
    pub time_ms: u64,
    /// The rolling hash over all commands and replies.
    pub hash: u64,
    /// The hash of the whole state at the last checkpoint.
    pub checkpoint: Option<Digest>,
    /// The extent of the archive at that slot.
    pub archive: Extent,
    /// The sessions of all clients.
    pub sessions: Sessions,
    /// The service's own state.
    pub machine: Bytes,
}
