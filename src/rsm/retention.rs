//! Retention: which part of the history the archive keeps.
//!
//! The first kept slot is a function of the log. An admin's command cuts once or sets a policy, and
//! every replica applies the policy after each slot, by the archive's size and by the entries' age.
//!
//! From the first time check on, [`aging`](super::aging) decides what is old. Until then log time
//! alone does, as in release 0.4.0, whose members must compute the same cuts from the same log.
//!
//! The *base* is the extent of the entries that stores, transfers and backups may lack. The rolling
//! hash of the archive continues from it.
//!
//! Invariant: the base never includes the newest entry, even if that entry is cut. Every extent in
//! a snapshot therefore ends in an entry that exists, against which a store can check it.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use super::aging::{self, Aging, Check};
use super::archive::Archive;
use super::archive_store::Extent;
use super::executor::Executor;
use super::hash::Rolling;
use super::machine::StateMachine;
use super::snapshot::Snapshot;
use crate::paxos::{Command, Retain, RetentionPolicy, Slot, TimeCheck};

/// The policy, and how far the history is cut.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Retention {
    policy: RetentionPolicy,
    first: Slot,
    base: Extent,
    /// Under a limit on the age: all entries below each slot were appended at or before its time.
    /// Slots and times ascend.
    dates: VecDeque<(Slot, u64)>,
    /// `None` until the first time check or a restore. Snapshots store it after the other fields.
    #[serde(skip)]
    pub(super) aging: Option<Aging>,
}

/// The log time after a command.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogTime {
    time_ms: u64,
    /// Whether the command carried this very time. Otherwise any time may have passed since: the
    /// end of a session has no timestamp, and log time stands still while the clocks are behind it.
    is_current: bool,
}

/// The causes of cuts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Causes {
    /// An admin's order to cut once.
    pub(crate) order: bool,
    pub(crate) age: bool,
    pub(crate) size: bool,
}

/// The steps of log time that the oldest entries wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Waiting {
    pub(crate) step_ms: u64,
    pub(crate) grace_left_ms: u64,
    /// The first slot if the steps counted now, unless they would cut nothing.
    pub(crate) cuts_before: Option<Slot>,
}

/// The number of dates within the age limit, without and with time checks. The entries that share
/// a date go together, when the newest of them is old.
const DATES_PER_AGE: u64 = 64;
const DATES_PER_AGE_CHECKED: u64 = 128;
const DATE_WIDTH_MS_MIN: u64 = 250;

/// Steps are reported from this share of the age limit on, or if they exceed a minute and delay a
/// cut. Every restart is a small step, and no reason for a warning.
const REPORTED_STEP_PARTS: u64 = 64;
const REPORTED_STEP_MS_MIN: u64 = 5000;
const REPORTED_DELAY_MS_MIN: u64 = 60_000;

/// A cut by size frees this share of the limit, so that cuts are rare. A small limit loses more.
const SIZE_STEPS: u64 = 16;
const SIZE_STEP_BYTES_MIN: u64 = 64 << 10;

impl LogTime {
    pub(crate) fn after(command: &Command, time_ms: u64) -> LogTime {
        let is_current =
            command.time_ms() == Some(time_ms) || *command == Command::SetTime(time_ms);
        LogTime { time_ms, is_current }
    }
}

impl Causes {
    pub(crate) fn add(&mut self, more: Causes) {
        self.order |= more.order;
        self.age |= more.age;
        self.size |= more.size;
    }
}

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

    /// Whether the state holds time checks or a restore, which release 0.4.0 does not know.
    pub(crate) fn is_aging(&self) -> bool {
        self.aging.is_some()
    }

    pub(crate) fn last_check(&self) -> Option<Check> {
        self.aging.as_ref()?.last_check()
    }

    /// Whether the policy came from a backup, and waits for an admin.
    pub(crate) fn is_suspended(&self) -> bool {
        self.aging.as_ref().is_some_and(|aging| aging.is_suspended)
    }

    /// Whether log time came from a backup, and no clock of this cluster has reached it yet.
    pub(crate) fn may_be_ahead(&self) -> bool {
        self.aging.as_ref().is_some_and(|aging| aging.may_be_ahead)
    }

    /// The steps of log time that do not count yet, if they matter to an admin.
    pub(crate) fn waiting(&self) -> Option<Waiting> {
        let aging = self.aging.as_ref()?;
        let age_ms = self.policy.max_age_ms?;
        let (_, oldest_ms) = *self.dates.front()?;
        let step_ms = aging.waiting_ms(oldest_ms);
        let due = self.dates.iter().take_while(|(_, ms)| aging.is_old_by_log_time(*ms, age_ms));
        let cuts_before = due.last().map(|(slot, _)| *slot);
        let is_large = step_ms > (age_ms / REPORTED_STEP_PARTS).max(REPORTED_STEP_MS_MIN);
        let delays_cut = cuts_before.is_some() && step_ms > REPORTED_DELAY_MS_MIN;
        let grace_left_ms = aging.grace_left_ms(oldest_ms, age_ms);
        (is_large || delays_cut).then_some(Waiting { step_ms, grace_left_ms, cuts_before })
    }

    /// Without time checks: the log time at which the oldest entries reach their age.
    pub(super) fn deadline(&self) -> Option<u64> {
        if self.is_aging() {
            return None;
        }
        Some(self.dates.front()?.1.saturating_add(self.policy.max_age_ms?))
    }

    /// Applies a time check, before which log time was `log_ms`. Returns the measured time.
    pub(crate) fn check_time(&mut self, check: &TimeCheck, at: Slot, log_ms: u64) -> u64 {
        let aging = self.aging.get_or_insert_default();
        let measured_ms = aging.check(check, at, log_ms, self.policy.max_age_ms);
        aging.forget_steps_before(self.dates.front().map_or(u64::MAX, |(_, date_ms)| *date_ms));
        measured_ms
    }

    /// Applies the order in a slot, if there is one, and then the policy. Returns the causes of a
    /// cut. A read error is left with the archive, and makes the result useless.
    pub(crate) fn step(
        &mut self,
        order: Option<&Retain>,
        at: Slot,
        now: LogTime,
        archive: &Archive,
    ) -> Causes {
        let extent = archive.extent();
        let mut ordered = Slot(0);
        match order {
            Some(Retain::Policy(policy, dates)) => self.set_policy(*policy, dates),
            Some(Retain::Before(slot)) => ordered = at.min(*slot),
            Some(Retain::Resume) => self.aging.iter_mut().for_each(Aging::resume),
            Some(Retain::Snapshot) | None => (),
        }
        self.follow_time(now);
        self.date(extent.end, now);
        if self.is_suspended() {
            self.merge_old_dates(now.time_ms);
        }
        let (aged, size) = match self.is_suspended() {
            true => (Slot(0), 0),
            false => (self.pop_old_dates(now.time_ms), self.size_to_cut(extent)),
        };
        let causes = Causes { order: ordered > self.first, age: aged > self.first, size: size > 0 };
        if causes == Causes::default() {
            return causes;
        }
        let first = self.first.max(ordered).max(aged);
        self.base = archive.prefix(self.base, &|before, slot| {
            before.entries + 1 < extent.entries && (slot < first || before.size() < size)
        });
        self.first = first.max(self.base.end);
        self.dates.retain(|(slot, _)| *slot > self.first);
        causes
    }

    fn set_policy(&mut self, policy: RetentionPolicy, dates: &[(Slot, u64)]) {
        self.policy = policy;
        // A policy ends a suspension, but no grace period: a deployment script may set it again at
        // any time, and knows nothing of the clocks.
        if self.is_suspended() {
            self.aging.iter_mut().for_each(Aging::resume);
        }
        if policy.max_age_ms.is_none() {
            self.dates.clear();
        } else if self.dates.is_empty() {
            self.dates.extend(dates.iter().filter(|(slot, _)| *slot > self.first));
        }
    }

    /// Moves all that lies after log time back to it, since an admin may have set log time back.
    fn follow_time(&mut self, now: LogTime) {
        let ahead = self.dates.iter_mut().rev().take_while(|(_, time_ms)| *time_ms > now.time_ms);
        ahead.for_each(|(_, time_ms)| *time_ms = now.time_ms);
        if let Some(aging) = &mut self.aging {
            aging.follow_set_back(now.time_ms);
            aging.may_be_ahead &= !now.is_current;
        }
    }

    /// Records the time of the entries below `end` that have none yet.
    fn date(&mut self, end: Slot, now: LogTime) {
        let Some(age_ms) = self.policy.max_age_ms else { return };
        // A stale log time would make new entries old. The next timestamp dates them instead.
        if self.is_aging() && !now.is_current {
            return;
        }
        if end > self.dates.back().map_or(self.first, |(slot, _)| *slot) {
            let count = if self.is_aging() { DATES_PER_AGE_CHECKED } else { DATES_PER_AGE };
            let width_ms = (age_ms / count).max(DATE_WIDTH_MS_MIN);
            self.dates.pop_back_if(|(_, time_ms)| *time_ms / width_ms == now.time_ms / width_ms);
            self.dates.push_back((end, now.time_ms));
        }
    }

    /// Removes the dates that have reached the age limit, and returns the slot of the last.
    fn pop_old_dates(&mut self, now_ms: u64) -> Slot {
        let mut first = Slot(0);
        let Some(age_ms) = self.policy.max_age_ms else { return first };
        let is_old = |(_, date_ms): &mut (Slot, u64)| match &self.aging {
            Some(aging) => aging.is_old(*date_ms, age_ms),
            None => date_ms.saturating_add(age_ms) <= now_ms,
        };
        while let Some((slot, _)) = self.dates.pop_front_if(is_old) {
            first = first.max(slot);
        }
        first
    }

    /// Bounds the dates of a suspended policy: those that a resumption would cut need only one.
    fn merge_old_dates(&mut self, now_ms: u64) {
        let Some(age_ms) = self.policy.max_age_ms else { return };
        let is_old = |(_, date_ms): &(Slot, u64)| date_ms.saturating_add(age_ms) <= now_ms;
        while self.dates.len() > DATES_PER_AGE_CHECKED as usize && is_old(&self.dates[1]) {
            self.dates.pop_front();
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
        Retain::Resume => [Some(0); 3],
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

    /// Makes this the snapshot of a backup, which has no state of aging. The time until a restore
    /// is never measured, and earlier releases can read such a snapshot.
    pub(crate) fn clear_aging(&mut self) {
        self.sessions.extras.retention.aging = None;
    }

    /// The policy of the history.
    pub(crate) fn policy(&self) -> RetentionPolicy {
        self.sessions.extras.retention.policy
    }

    /// Makes this the first snapshot of a restored cluster: suspends its policy, and records
    /// whether the members should compare log time with their clocks.
    pub(crate) fn mark_restored(&mut self, may_be_ahead: bool) {
        let mut aging = Aging::default();
        aging.is_suspended = !self.policy().is_off();
        aging.may_be_ahead = may_be_ahead;
        self.sessions.extras.retention.aging = (aging != Aging::default()).then_some(aging);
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

    /// The log time at which the history needs its next time check; `None` if it needs none.
    pub(crate) fn next_history_check_ms(&self) -> Option<u64> {
        let retention = self.retention();
        let age_ms = retention.policy.max_age_ms?;
        if retention.is_suspended() {
            return None;
        }
        let Some(last) = retention.last_check() else { return Some(0) };
        let has_entries = self.archive().extent().end > retention.first;
        has_entries.then(|| last.time_ms.saturating_add(aging::check_interval_ms(age_ms)))
    }
}

#[cfg(test)]
mod tests;
