//! Retention: which part of the history the archive keeps.
//!
//! The first kept slot is a function of the log. An admin's command cuts once or sets a policy, and
//! every replica applies the policy after each slot, by the archive's size and by the entries' age.
//!
//! From the first time check on, [`aging`](super::aging) decides what is old. Until then log time
//! alone does, as in release 0.4.0, whose members must compute the same cuts from the same log.
//!
//! | | rule of 0.4.0 | with aging |
//! |---|---|---|
//! | an entry is dated | in its slot | at the first current timestamp from its slot on |
//! | a date is old | when log time has advanced by the age | when the time that counts has |
//! | an idle history is cut | at a wake-up: [`Retention::deadline`] | at a time check |
//!
//! The *base* is the extent of the entries that stores, transfers and backups may lack. The rolling
//! hash of the archive continues from it.
//!
//! Invariant: the base never includes the newest entry, even if that entry is cut. Every extent in
//! a snapshot therefore ends in an entry that exists, against which a store can check it.

use std::collections::VecDeque;

use super::aging::{self, Aging, Check};
use super::archive::Archive;
use super::archive_store::Extent;
use super::hash::Rolling;
use crate::paxos::{Command, Retain, RetentionPolicy, Slot, TimeCheck};

/// The policy, and how far the history is cut.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Retention {
    pub(super) policy: RetentionPolicy,
    pub(super) first: Slot,
    pub(super) base: Extent,
    /// The dates of the kept entries, under a limit on the age. Slots and times ascend.
    pub(super) dates: VecDeque<Date>,
    /// `None` until the first time check or a restore.
    pub(super) aging: Option<Aging>,
}

/// All entries below the slot `end` were appended at or before the log time `time_ms`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Date {
    pub(super) end: Slot,
    pub(super) time_ms: u64,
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
        // An order that sets log time back has no timestamp, but its target is a fresh reading of
        // the clocks.
        let is_current =
            command.time_ms() == Some(time_ms) || *command == Command::SetTime(time_ms);
        LogTime { time_ms, is_current }
    }
}

impl Date {
    /// The log time at which the entries reach an age, by the rule of release 0.4.0.
    fn due_ms(self, age_ms: u64) -> u64 {
        self.time_ms.saturating_add(age_ms)
    }
}

impl Causes {
    pub(crate) fn add(&mut self, more: Causes) {
        self.order |= more.order;
        self.age |= more.age;
        self.size |= more.size;
    }
}

/// A cut of the entries below a slot, and of those that begin in the archive's first `size` bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DueCut {
    below: Slot,
    size: u64,
    pub(crate) causes: Causes,
}

/// The beginning of the history after a cut.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cut {
    pub(super) base: Extent,
    pub(crate) first: Slot,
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

    /// Whether an order, a time check or a restore has left a trace.
    pub(super) fn is_used(&self) -> bool {
        *self != Retention::default()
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
        // Only time checks record steps, and a step delays only the cut of dated entries by age.
        let aging = self.aging.as_ref()?;
        let age_ms = self.policy.max_age_ms?;
        // The oldest entries go first, and every step since their date delays them.
        let oldest_ms = self.dates.front()?.time_ms;
        let step_ms = aging.waiting_ms(oldest_ms);
        let is_due = |date: &&Date| aging.is_old_by_log_time(date.time_ms, age_ms);
        let cuts_before = self.dates.iter().take_while(is_due).last().map(|date| date.end);
        let is_large = step_ms > (age_ms / REPORTED_STEP_PARTS).max(REPORTED_STEP_MS_MIN);
        let delays_cut = cuts_before.is_some() && step_ms > REPORTED_DELAY_MS_MIN;
        // Every restart is a small step, which must raise no alert.
        if !is_large && !delays_cut {
            return None;
        }
        let grace_left_ms = aging.grace_left_ms(oldest_ms, age_ms);
        Some(Waiting { step_ms, grace_left_ms, cuts_before })
    }

    /// Without time checks: the log time at which the oldest entries reach their age.
    pub(super) fn deadline(&self) -> Option<u64> {
        // With aging, a wake-up makes nothing old, so the deadline would stay due after it.
        if self.is_aging() {
            return None;
        }
        Some(self.dates.front()?.due_ms(self.policy.max_age_ms?))
    }

    /// The log time at which a history that ends at `end` needs its next time check; `None` if it
    /// needs none.
    pub(super) fn next_check_ms(&self, end: Slot) -> Option<u64> {
        // A limit on the size is checked after each slot, and needs no time.
        let age_ms = self.policy.max_age_ms?;
        // A suspended policy cuts nothing, so its checks would only take slots.
        if self.is_suspended() {
            return None;
        }
        // The first check is due at once: it ends the rule of 0.4.0, and begins the measurement.
        let Some(last) = self.last_check() else { return Some(0) };
        // An empty history has nothing to age, and the log of an idle cluster should not grow.
        if end <= self.first {
            return None;
        }
        Some(last.time_ms.saturating_add(aging::check_interval_ms(age_ms)))
    }

    /// Applies a time check, before which log time was `log_ms`. Returns the measured time.
    pub(crate) fn check_time(&mut self, check: &TimeCheck, at: Slot, log_ms: u64) -> u64 {
        let aging = self.aging.get_or_insert_default();
        let measured_ms = aging.check(check, at, log_ms, self.policy.max_age_ms);
        // Without a date, no step matters: every later entry is dated after all of them.
        let oldest_ms = self.dates.front().map_or(u64::MAX, |date| date.time_ms);
        aging.forget_steps_before(oldest_ms);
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
        let Some(due) = self.advance(order, at, now, archive.extent()) else {
            return Causes::default();
        };
        self.cut(self.find_cut(due, archive));
        due.causes
    }

    /// The part of a [`step`](Retention::step) that reads nothing. Returns the cut that is due.
    pub(crate) fn advance(
        &mut self,
        order: Option<&Retain>,
        at: Slot,
        now: LogTime,
        extent: Extent,
    ) -> Option<DueCut> {
        let mut first_by_order = Slot(0);
        match order {
            Some(Retain::Policy(policy, dates)) => self.set_policy(*policy, dates),
            // A first slot beyond this one would hide entries that are yet to be appended.
            Some(Retain::Before(slot)) => first_by_order = at.min(*slot),
            Some(Retain::Resume) => self.resume(),
            // The order for a snapshot concerns the node, and changes no state.
            Some(Retain::Snapshot) | None => (),
        }
        // Dating comes last. A new date would make `set_policy` ignore the dates of its order, and
        // would stop `follow_time` short of the dates that it must move back.
        self.follow_time(now);
        self.date(extent.end, now);

        let mut first_by_age = Slot(0);
        let mut cut_size = 0;
        if self.is_suspended() {
            // A restore must give back all of its backup, so only an admin's order cuts. No date
            // leaves by age then, and their number needs another bound.
            self.merge_old_dates(now.time_ms);
        } else {
            first_by_age = self.pop_old_dates(now.time_ms);
            cut_size = self.size_to_cut(extent);
        }
        let causes = Causes {
            order: first_by_order > self.first,
            age: first_by_age > self.first,
            size: cut_size > 0,
        };
        // A cut reads the archive, which is too slow to do after every slot.
        let below = first_by_order.max(first_by_age);
        (causes != Causes::default()).then_some(DueCut { below, size: cut_size, causes })
    }

    /// Finds the end of a cut in the archive.
    pub(crate) fn find_cut(&self, DueCut { below, size, .. }: DueCut, archive: &Archive) -> Cut {
        // Stores may have removed what is cut already, so the first slot never goes back.
        let first = self.first.max(below);
        let entries = archive.extent().entries;
        let base = archive.prefix(self.base, &|before, slot| {
            // The newest entry stays in the store, which checks a snapshot's extent against it.
            let is_newest = before.entries + 1 >= entries;
            !is_newest && (slot < first || before.size() < size)
        });
        // A cut by size names no slot: only the new base shows how far it went.
        Cut { base, first: first.max(base.end) }
    }

    pub(crate) fn cut(&mut self, Cut { base, first }: Cut) {
        self.base = base;
        self.first = first;
        self.dates.retain(|date| date.end > self.first);
    }

    fn set_policy(&mut self, policy: RetentionPolicy, dates: &[(Slot, u64)]) {
        self.policy = policy;
        // The first policy after a restore counts as `--resume`. Any other ends no grace period: a
        // deployment script may set it again at any time, and knows nothing of the clocks.
        if self.is_suspended() {
            self.resume();
        }
        if policy.max_age_ms.is_none() {
            // Only a limit on the age keeps dates up to date, and uses them.
            self.dates.clear();
        } else if self.dates.is_empty() {
            // The order dates the history from before the limit. Dates that were recorded under an
            // earlier limit stay: the order's are only samples, and would not ascend after them.
            let dates = dates.iter().map(|&(end, time_ms)| Date { end, time_ms });
            // A cut may have come since the leader read the dates. The first date must be that of a
            // kept entry, because it sets the deadline.
            self.dates.extend(dates.filter(|date| date.end > self.first));
        }
    }

    /// Ends a suspension and all grace periods. The rule of 0.4.0 has neither.
    fn resume(&mut self) {
        if let Some(aging) = &mut self.aging {
            aging.resume();
        }
    }

    /// Begins a restored cluster: suspends its policy, and records whether the members should
    /// compare log time with their clocks.
    pub(super) fn mark_restored(&mut self, may_be_ahead: bool) {
        // The backup's own measurements are dropped: they name checks of the old cluster.
        let mut aging = Aging::default();
        // The policy would cut an old backup at once, before anyone has read it.
        aging.is_suspended = !self.policy.is_off();
        aging.may_be_ahead = may_be_ahead;
        // With nothing to record, the snapshot keeps a layout that earlier releases can read.
        self.aging = if aging == Aging::default() { None } else { Some(aging) };
    }

    /// Moves all that lies after log time back to it, since an admin may have set log time back.
    fn follow_time(&mut self, now: LogTime) {
        // A date in the future would keep its entries until log time is there again.
        for date in self.dates.iter_mut().rev().take_while(|date| date.time_ms > now.time_ms) {
            date.time_ms = now.time_ms;
        }
        if let Some(aging) = &mut self.aging {
            aging.follow_set_back(now.time_ms);
            // The clocks of this cluster have now given log time, so it is no longer the backup's.
            // With the flag still set, a leader could set log time back without an admin's order.
            if now.is_current {
                aging.may_be_ahead = false;
            }
        }
    }

    /// Records the time of the entries below `end` that have none yet.
    fn date(&mut self, end: Slot, now: LogTime) {
        // Only a limit on the age uses dates. A cluster without retention must record none, or its
        // snapshots would need a layout that releases before 0.4.0 cannot read.
        let Some(age_ms) = self.policy.max_age_ms else { return };
        // A stale log time would make new entries old. The next timestamp dates them instead. The
        // rule of 0.4.0 lacks this exception, and must stay as it is.
        if self.is_aging() && !now.is_current {
            return;
        }
        // Without a new entry, the last date must keep its time, or its entries would never age.
        let dated_end = self.dates.back().map_or(self.first, |date| date.end);
        if end <= dated_end {
            return;
        }
        let count = if self.is_aging() { DATES_PER_AGE_CHECKED } else { DATES_PER_AGE };
        let width_ms = (age_ms / count).max(DATE_WIDTH_MS_MIN);
        // One date for each interval bounds their number. It takes the time of its newest entry,
        // so that no entry goes early.
        self.dates.pop_back_if(|last| last.time_ms / width_ms == now.time_ms / width_ms);
        self.dates.push_back(Date { end, time_ms: now.time_ms });
    }

    /// Removes the dates that have reached the age limit, and returns the slot of the last. Slot
    /// 0, which cuts nothing, stands for none.
    fn pop_old_dates(&mut self, now_ms: u64) -> Slot {
        let mut first = Slot(0);
        let Some(age_ms) = self.policy.max_age_ms else { return first };
        let is_old = |date: &mut Date| match &self.aging {
            // Log time may have stepped, and a wrong clock must not delete the history.
            Some(aging) => aging.is_old(date.time_ms, age_ms),
            // Members of release 0.4.0 may apply the same log, and must make the same cuts.
            None => date.due_ms(age_ms) <= now_ms,
        };
        while let Some(date) = self.dates.pop_front_if(is_old) {
            first = first.max(date.end);
        }
        first
    }

    /// Bounds the dates of a suspended policy: those that a resumption would cut need only one.
    fn merge_old_dates(&mut self, now_ms: u64) {
        let Some(age_ms) = self.policy.max_age_ms else { return };
        // The second date covers the entries of the first. If it is old too, they go together.
        // Only the excess is merged: a later policy with a longer age cuts closer with more dates.
        while self.dates.len() > DATES_PER_AGE_CHECKED as usize
            && self.dates[1].due_ms(age_ms) <= now_ms
        {
            self.dates.pop_front();
        }
    }

    /// Returns the size of the prefix that the limit on the size cuts; 0 within the limit.
    fn size_to_cut(&self, extent: Extent) -> u64 {
        let Some(max) = self.policy.max_bytes else { return 0 };
        // The newest entry stays at any size. If it is the only one, a cut would free nothing, and
        // be tried again after every slot.
        if extent.entries <= self.base.entries + 1 {
            return 0;
        }
        if extent.size() - self.base.size() <= max {
            return 0;
        }
        // Cut to below the limit, or each new entry would need another cut. The minimum is
        // capped at a quarter, or it would take all of a small limit, or more.
        let headroom = (max / SIZE_STEPS).max(SIZE_STEP_BYTES_MIN.min(max / 4));
        extent.size() - (max - headroom)
    }
}

/// Hashes an order, for the executor's rolling hash.
pub(super) fn hash(order: &Retain) -> u64 {
    // Members of different releases compare the hash, so these numbers must never change.
    let numbers = match order {
        Retain::Policy(policy, _) => [policy.max_age_ms, policy.max_bytes, None],
        Retain::Before(slot) => [None, None, Some(slot.0)],
        Retain::Snapshot => [None; 3],
        Retain::Resume => [Some(0); 3],
    };
    let mut hash = Rolling::default();
    for number in numbers {
        hash.mix(&number.unwrap_or(u64::MAX).to_le_bytes());
    }
    hash.value()
}

#[cfg(test)]
mod tests;
