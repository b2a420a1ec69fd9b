//! Aging: how much of log time has really passed.
//!
//! Log time follows wall clocks, so it can step: with a bad time server, when a member with a right
//! clock returns, after an outage, or after a restore. An advance of log time therefore ages
//! nothing by itself. The leader proposes a [`TimeCheck`] at intervals, with the time that its
//! monotonic clock has measured. The advance since the previous check is *measured* as far as that
//! clock agrees, and the rest is a *step*. A step ages the history only after a grace period of
//! measured time, or on an admin's order.
//!
//! Invariant: a check measures no more than the time from the decision of the previous check to its
//! own proposal. A lost, late or repeated check can thus only delay a cut.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use crate::paxos::{Slot, TimeCheck};

/// The longest grace period. A limit on the age that is shorter is its own grace period.
const GRACE_MS_MAX: u64 = 24 * 60 * 60 * 1000;

/// Steps within this share of the grace period are merged, which bounds their number.
const GRACE_PARTS: u64 = 64;

/// The number of checks within the age limit, and the bounds of their interval.
const CHECKS_PER_AGE: u64 = 256;
pub(crate) const CHECK_INTERVAL_MS_MIN: u64 = 250;
const CHECK_INTERVAL_MS_MAX: u64 = 60_000;

/// The measured time and the waiting steps of a cluster that checks time, or that was restored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Aging {
    last_check: Option<Check>,
    /// The sum of the measured time that has counted for the history.
    measured_ms: u64,
    /// The steps whose grace period runs, oldest first.
    steps: VecDeque<Step>,
    /// Whether the policy came from a backup, and cuts nothing until an admin resumes it.
    pub(super) is_suspended: bool,
    /// Whether log time came from a backup, and may be ahead of the members' clocks.
    pub(super) may_be_ahead: bool,
}

/// An applied time check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Check {
    pub(crate) slot: Slot,
    /// The log time after the check.
    pub(crate) time_ms: u64,
}

/// An advance of log time that no monotonic clock has measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Step {
    size_ms: u64,
    /// The log time after the step.
    to_ms: u64,
    /// The value of [`Aging::measured_ms`] at which the grace period began.
    since_ms: u64,
}

/// The interval between the time checks for a limit on the age.
pub(super) fn check_interval_ms(age_ms: u64) -> u64 {
    (age_ms / CHECKS_PER_AGE).clamp(CHECK_INTERVAL_MS_MIN, CHECK_INTERVAL_MS_MAX)
}

/// The most time that one check counts for the history. An entry may have been appended at the very
/// end of that time, so every entry is kept this much longer.
fn counted_ms_max(age_ms: u64) -> u64 {
    2 * check_interval_ms(age_ms)
}

fn grace_ms(age_ms: u64) -> u64 {
    age_ms.min(GRACE_MS_MAX)
}

impl Aging {
    pub(super) fn last_check(&self) -> Option<Check> {
        self.last_check
    }

    /// Applies a check, before which log time was `log_ms`. Returns the measured time. Steps are
    /// recorded only under a limit on the age.
    pub(super) fn check(
        &mut self,
        check: &TimeCheck,
        slot: Slot,
        log_ms: u64,
        age_ms: Option<u64>,
    ) -> u64 {
        let time_ms = log_ms.max(check.time_ms);
        let last = self.last_check.replace(Check { slot, time_ms });
        // The advance counts from the last check, because requests in between may have carried a
        // step. The first check has only the log time before it.
        let advance_ms = time_ms - last.map_or(log_ms, |last| last.time_ms);
        // If another check came in between, it has counted some of the same time already.
        let follows_last = check.previous == last.map(|last| last.slot);
        // The wall clocks bound the monotonic one, too. While log time stands still because it is
        // ahead, no time is measured, and so no grace period ends.
        let measured_ms = if follows_last { check.elapsed_ms.min(advance_ms) } else { 0 };
        match age_ms {
            Some(age_ms) => {
                // An entry may date from the very end of this time, and `is_old` allows only for so
                // much. The rest of a late check waits like a step.
                let counted_ms = measured_ms.min(counted_ms_max(age_ms));
                self.measured_ms += counted_ms;
                self.add_step(advance_ms - counted_ms, time_ms, grace_ms(age_ms));
            }
            // Without a limit on the age, no cut waits for a step. Clearing is only a precaution:
            // there are no dates then, so the caller's `forget_steps_before` drops all steps too.
            None => self.steps.clear(),
        }
        measured_ms
    }

    /// Ends the grace periods that have passed, and begins one for this step.
    fn add_step(&mut self, size_ms: u64, to_ms: u64, grace_ms: u64) {
        let since_ms = self.measured_ms;
        // A step that has waited long enough leaves the list, and from then on counts as age.
        self.steps.retain(|step| since_ms - step.since_ms < grace_ms);
        // Most checks have no step. An empty one would merge, and so prolong the last grace period.
        if size_ms == 0 {
            return;
        }
        let part_ms = grace_ms.div_ceil(GRACE_PARTS).max(1);
        // The merged step takes the later beginning, so that no grace period is shortened.
        let merged = self.steps.pop_back_if(|last| last.since_ms / part_ms == since_ms / part_ms);
        let size_ms = size_ms.saturating_add(merged.map_or(0, |last| last.size_ms));
        self.steps.push_back(Step { size_ms, to_ms, since_ms });
    }

    /// Forgets the parts of the steps that lie before the oldest date, and so age nothing. The time
    /// in which a cluster had no history would otherwise merge with later steps.
    pub(super) fn forget_steps_before(&mut self, date_ms: u64) {
        self.steps.retain_mut(|step| {
            step.size_ms = step.after(date_ms);
            step.size_ms > 0
        });
    }

    /// Follows log time, which an admin may have set back to `log_ms`. That undoes the steps to a
    /// later time, but only by as much as log time has gone back: the new time may be wrong, too.
    pub(super) fn follow_set_back(&mut self, log_ms: u64) {
        // Only checks record steps, so before the first one there is nothing to undo.
        let Some(last) = &mut self.last_check else { return };
        // This runs after every slot. Log time is below the last check only if it went back.
        if last.time_ms <= log_ms {
            return;
        }
        let mut back_ms = last.time_ms - log_ms;
        // The next check subtracts this time from its own, which must not be smaller.
        last.time_ms = log_ms;
        // The newest step is undone first, because log time goes back through it first.
        for step in self.steps.iter_mut().rev().take_while(|step| step.to_ms > log_ms) {
            let undone_ms = back_ms.min(step.size_ms);
            back_ms -= undone_ms;
            step.size_ms -= undone_ms;
            step.to_ms = log_ms;
        }
    }

    /// Ends the suspension and all grace periods, on an admin's order.
    pub(super) fn resume(&mut self) {
        self.is_suspended = false;
        self.steps.clear();
    }

    /// Whether the entries with this date have reached the age, without the waiting steps.
    pub(super) fn is_old(&self, date_ms: u64, age_ms: u64) -> bool {
        let waiting_ms = self.waiting_ms(date_ms);
        // A later date takes the waiting steps out of the age.
        self.is_old_by_log_time(date_ms.saturating_add(waiting_ms), age_ms)
    }

    /// Whether the entries with this date have reached the age, if all steps count.
    pub(super) fn is_old_by_log_time(&self, date_ms: u64, age_ms: u64) -> bool {
        // The extra time covers entries from the very end of what one check has counted.
        let due_ms = date_ms.saturating_add(age_ms).saturating_add(counted_ms_max(age_ms));
        // Only checked time counts: the timestamp of a request may hide a step.
        self.last_check.is_some_and(|last| due_ms <= last.time_ms)
    }

    /// The part of the waiting steps that lies after this date.
    pub(super) fn waiting_ms(&self, date_ms: u64) -> u64 {
        self.steps.iter().map(|step| step.after(date_ms)).fold(0, u64::saturating_add)
    }

    /// The measured time until the largest step after this date counts. Only reports to an admin
    /// use it: a cut waits for each step by itself.
    pub(super) fn grace_left_ms(&self, date_ms: u64, age_ms: u64) -> u64 {
        let largest = self.steps.iter().max_by_key(|step| step.after(date_ms));
        let waited_ms = largest.map_or(0, |step| self.measured_ms - step.since_ms);
        grace_ms(age_ms).saturating_sub(waited_ms)
    }
}

impl Step {
    /// The part of this step that lies after a date.
    fn after(&self, date_ms: u64) -> u64 {
        // Log time that had passed before an entry was appended is no part of its age.
        self.size_ms.min(self.to_ms.saturating_sub(date_ms))
    }
}

#[cfg(test)]
mod tests;
