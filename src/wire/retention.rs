//! The reports of nodes on the retention of history, and their wording for operators.

use serde::{Deserialize, Serialize};

use super::clocks::span;
use crate::paxos::{RetentionPolicy, Slot};
use crate::text::invocation::{CLUSTER_FLAGS, PROGRAM};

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

/// The reason why a policy does not make its cuts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum RetentionHold {
    /// The policy came from a backup, and waits for an admin.
    Suspended,
    /// Log time has advanced by more than the monotonic clocks have measured.
    #[non_exhaustive]
    Step {
        /// The size of the step, in milliseconds.
        step_ms: u64,
        /// The measured time until the step ages the history, in milliseconds.
        grace_left_ms: u64,
        /// The slot below which the step would cut the history now, if it would cut any.
        cuts_before: Option<Slot>,
    },
}

impl RetentionHold {
    /// Says what waits, why, and what an admin can do.
    pub(crate) fn warning(self) -> String {
        let resume = format!("`{PROGRAM} retention {CLUSTER_FLAGS} --resume`");
        let RetentionHold::Step { step_ms, grace_left_ms, cuts_before } = self else {
            return format!(
                "the retention policy has been suspended since the restore from a backup, so no \
                 history is being removed. Run {resume} to resume it"
            );
        };
        let (step, left) = (span(step_ms), span(grace_left_ms));
        let waits = match cuts_before {
            Some(slot) => {
                format!("truncation of the history before slot {slot} is delayed for {left}")
            }
            None => format!("retention will ignore the jump for another {left}"),
        };
        format!(
            "the cluster's clock jumped forward by {step}; {waits}. If the system clocks were \
             wrong, correct them and run `{PROGRAM} clock {CLUSTER_FLAGS} --set-back`. If that \
             much time really passed, run {resume} to apply the jump now"
        )
    }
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
    format!("the history before slot {first} has been removed by retention")
}
