//! Retention: which part of the history the archive keeps.
//!
//! The first kept slot is a function of the log. An admin's command cuts once or sets a policy, and
//! every replica applies the policy after each slot, by the archive's size and by log time.
//!
//! The *base* is the extent of the entries that stores, transfers and backups may lack. The rolling
//! hash of the archive continues from it.
//!
//! Invariant: the base never includes the newest entry, even if that entry is cut. Every extent in
//! a snapshot therefore ends in an entry that exists, against which a store can check it.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use super::archive::Archive;
use super::archive_store::Extent;
use super::executor::Executor;
use super::hash::Rolling;
use super::machine::StateMachine;
use super::snapshot::Snapshot;
use crate::paxos::{Retain, RetentionPolicy, Slot};

/// The policy, and how far the history is cut.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Retention {
    policy: RetentionPolicy,
    first: Slot,
    base: Extent,
    /// Under a limit on the age: all entries below each slot were appended at or before its time.
    /// Slots and times ascend.
    dates: VecDeque<(Slot, u64)>,
}

/// The number of steps in which history ages. An entry outlives its age by one step at most.
const AGE_STEPS: u64 = 64;
const AGE_STEP_MS_MIN: u64 = 250;

/// A cut by size frees this share of the limit, so that cuts are rare. A small limit loses more.
const SIZE_STEPS: u64 = 16;
const SIZE_STEP_BYTES_MIN: u64 = 64 << 10;

impl Retention {
    /// The first slot whose entry is kept.
    pub(crate) fn first(&self) -> Slot {
        self.first
    }

    pub(crate) fn policy(&self) -> RetentionPolicy {
        self.policy
    }

    pub(crate) fn base(&self) -> Extent {
        self.base
    }

    /// The log time at which the oldest entries reach their age.
    pub(super) fn deadline(&self) -> Option<u64> {
        Some(self.dates.front()?.1.saturating_add(self.policy.max_age_ms?))
    }

    /// Applies the order in a slot, if there is one, and then the policy. A read error is left with
    /// the archive, and makes the result useless.
    pub(crate) fn step(
        &mut self,
        order: Option<&Retain>,
        at: Slot,
        now_ms: u64,
        archive: &Archive,
    ) {
        let (extent, mut first) = (archive.extent(), self.first);
        match order {
            Some(Retain::Policy(policy, dates)) => self.set_policy(*policy, dates),
            Some(Retain::Before(slot)) => first = first.max(at.min(*slot)),
            Some(Retain::Snapshot) | None => (),
        }
        self.date(extent.end, now_ms);
        while self.deadline().is_some_and(|deadline| deadline <= now_ms) {
            first = self.dates.pop_front().map_or(first, |(slot, _)| first.max(slot));
        }
        let size = self.size_to_cut(extent);
        if first == self.first && size == 0 {
            return;
        }
        self.base = archive.prefix(self.base, &|before, slot| {
            before.entries + 1 < extent.entries && (slot < first || before.size() < size)
        });
        self.first = first.max(self.base.end);
        self.dates.retain(|(slot, _)| *slot > self.first);
    }

    fn set_policy(&mut self, policy: RetentionPolicy, dates: &[(Slot, u64)]) {
        self.policy = policy;
        if policy.max_age_ms.is_none() {
            self.dates.clear();
        } else if self.dates.is_empty() {
            self.dates.extend(dates.iter().filter(|(slot, _)| *slot > self.first));
        }
    }

    /// Records the time of the entries below `end` that have none yet.
    fn date(&mut self, end: Slot, now_ms: u64) {
        let Some(age_ms) = self.policy.max_age_ms else { return };
        // An admin may have set log time back.
        let ahead = self.dates.iter_mut().rev().take_while(|(_, time_ms)| *time_ms > now_ms);
        ahead.for_each(|(_, time_ms)| *time_ms = now_ms);
        if end > self.dates.back().map_or(self.first, |(slot, _)| *slot) {
            let step_ms = (age_ms / AGE_STEPS).max(AGE_STEP_MS_MIN);
            self.dates.pop_back_if(|(_, time_ms)| *time_ms / step_ms == now_ms / step_ms);
            self.dates.push_back((end, now_ms));
        }
    }

    /// Returns the size of the prefix that the limit on the size cuts; 0 within the limit.
    fn size_to_cut(&self, extent: Extent) -> u64 {
        let is_over = |max: &u64| {
            extent.entries > self.base.entries + 1 && extent.size() - self.base.size() > *max
        };
        self.policy.max_bytes.filter(is_over).map_or(0, |max| {
            let step = (max / SIZE_STEPS).max(SIZE_STEP_BYTES_MIN.min(max / 4));
            extent.size() - (max - step)
        })
    }
}

/// Hashes an order, for the executor's rolling hash.
pub(super) fn hash(order: &Retain) -> u64 {
    let numbers = match order {
        Retain::Policy(policy, _) => [policy.max_age_ms, policy.max_bytes, None],
        Retain::Before(slot) => [None, None, Some(slot.0)],
        Retain::Snapshot => [None; 3],
    };
    let mut hash = Rolling::default();
    numbers.iter().for_each(|number| hash.mix(&number.unwrap_or(u64::MAX).to_le_bytes()));
    hash.value()
}

impl Snapshot {
    /// The first slot whose entry is kept.
    pub(crate) fn first(&self) -> Slot {
        self.sessions.extras.retention.first
    }

    /// Makes this the snapshot of a new archive that holds only the kept entries.
    pub(crate) fn clear_base(&mut self) {
        self.sessions.extras.retention.base = Extent::default();
    }

    /// The extent of the entries that this snapshot does not need.
    pub(crate) fn base(&self) -> Extent {
        self.sessions.extras.retention.base
    }
}

impl<M: StateMachine> Executor<M> {
    pub(crate) fn retention(&self) -> &Retention {
        &self.sessions().extras.retention
    }
}

#[cfg(test)]
mod tests;
