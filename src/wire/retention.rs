//! The leader's report on the retention of history.

use serde::{Deserialize, Serialize};

use crate::paxos::{RetentionPolicy, Slot};

/// The history of a cluster, and what an order would leave of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RetentionReport {
    /// The leader's first unapplied slot.
    pub applied: Slot,
    /// The history at that slot.
    pub current: History,
    /// The history after the order; without an order, the current one.
    pub planned: History,
}

/// The policy and the size of a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct History {
    /// The limits of the history.
    pub policy: RetentionPolicy,
    /// The first slot whose entry is kept.
    pub first: Slot,
    /// The number of kept entries.
    pub entries: u64,
    /// The size of the kept entries in a store, in bytes.
    pub bytes: u64,
}

impl RetentionReport {
    pub(crate) fn new(applied: Slot, current: History, planned: History) -> RetentionReport {
        RetentionReport { applied, current, planned }
    }
}

impl History {
    pub(crate) fn new(policy: RetentionPolicy, first: Slot, entries: u64, bytes: u64) -> History {
        History { policy, first, entries, bytes }
    }
}

/// Says that a reader has asked for entries below the first slot.
pub(crate) fn gone(first: Slot) -> String {
    format!("the history before slot {first} is gone: retention has cut it")
}
