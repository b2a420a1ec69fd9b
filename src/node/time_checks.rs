//! Time checks: the leader records in the log how much time its monotonic clock has measured.
//!
//! Only that time ages the history and the rows of the service (`rsm::aging`). Checks take slots,
//! so there are none while nothing ages. Every replica measures, so a failover loses no time.

use super::Node;
use crate::paxos::{Ballot, Command, Input, Retain, Slot, TimeCheck, Wal};
use crate::rsm::StateMachine;
use crate::rsm::aging::CHECK_INTERVAL_MS_MIN;
use crate::rsm::machine::ELAPSE_INTERVAL_MS;
use crate::wire::protocol::TIME_CHECKS;

/// A node's monotonic time since the last check, and its last proposal.
#[derive(Clone, Debug, Default)]
pub(super) struct TimeChecks {
    /// The slot of the check from which `elapsed_ms` counts.
    since: Option<Slot>,
    elapsed_ms: u64,
    /// The ballot of the last proposed check, and the slot of the check before it.
    proposed: Option<(Ballot, Option<Slot>)>,
}

impl<W: Wal, M: StateMachine> Node<W, M> {
    /// Measures the time since the last check.
    pub(super) fn tick_time_checks(&mut self, elapsed: u64) {
        let last = self.last_check_slot();
        if last == self.time_checks.since && self.next_check_ms().is_some() {
            self.time_checks.elapsed_ms += elapsed;
        } else {
            // This tick does not count: it may have begun before the check was decided.
            self.time_checks.since = last;
            self.time_checks.elapsed_ms = 0;
        }
    }

    /// The earliest log time of the next check; `None` while nothing ages.
    pub(super) fn next_check_ms(&self) -> Option<u64> {
        let for_history = self.executor.next_history_check_ms();
        for_history.into_iter().chain(self.next_rows_check_ms()).min()
    }

    fn next_rows_check_ms(&self) -> Option<u64> {
        let last_ms = self.executor.retention().last_check().map_or(0, |last| last.time_ms);
        self.executor.has_expiring_rows().then(|| last_ms.saturating_add(ELAPSE_INTERVAL_MS))
    }

    /// Proposes a check if one is due, at most one per ballot and previous check.
    pub(super) fn propose_time_check(&mut self) -> Option<Input> {
        if !self.replica.is_ready() || self.replica.is_changing() || !self.is_check_due() {
            return None;
        }
        let proposed = Some((self.replica.tenure()?.ballot, self.last_check_slot()));
        if self.time_checks.proposed == proposed || !self.can_check_time() {
            return None;
        }
        self.time_checks.proposed = proposed;
        Some(Input::Own(Command::TimeCheck(self.time_check(None))))
    }

    fn is_check_due(&self) -> bool {
        // The time is 0 while too few members report their clocks.
        let time_ms = self.time_ms();
        let is_reached = |at_ms: u64| time_ms > at_ms;
        let elapsed_ms = self.time_checks.elapsed_ms;
        if elapsed_ms >= ELAPSE_INTERVAL_MS && self.next_rows_check_ms().is_some_and(is_reached) {
            return true;
        }
        // The time that a check takes to be decided is not measured. If that exceeds the interval,
        // checks without a pause would measure nothing, and the history would never age.
        let has_measured = elapsed_ms >= CHECK_INTERVAL_MS_MIN || self.last_check_slot().is_none();
        // The history goes by the wall clocks, so that a step is recorded and reported at once.
        has_measured && self.executor.next_history_check_ms().is_some_and(is_reached)
    }

    /// Makes a check for this moment.
    pub(super) fn time_check(&self, order: Option<Retain>) -> TimeCheck {
        TimeCheck {
            time_ms: self.time_ms(),
            previous: self.time_checks.since,
            elapsed_ms: self.time_checks.elapsed_ms,
            order,
        }
    }

    /// Whether every member and learner can apply a check.
    pub(super) fn can_check_time(&self) -> bool {
        // Once the state needs checks, an older program is refused, so a silent member has no say.
        self.executor.needs_time_checks()
            || self.peer_versions.present_without(self.replica.config(), TIME_CHECKS).is_empty()
    }

    fn last_check_slot(&self) -> Option<Slot> {
        self.executor.retention().last_check().map(|last| last.slot)
    }
}
