//! Checks against true time that no entry of the history goes early, whatever the wall clocks do.
//!
//! No run lasts as long as the longest grace period. So an entry may be cut by age only if the
//! cluster has *run* for that age since the entry was decided: an outage does not count. The checks
//! of the room and of topics demand the same for keys and producers.

use std::collections::BTreeMap;

use crate::paxos::{Command, Retain, Slot};
use crate::sim::world::World;

/// The true times of the slots, and what the admin has ordered.
#[derive(Debug, Default)]
pub(crate) struct AgingChecker {
    /// The running time at which each slot was first applied.
    pub(super) applied_at: BTreeMap<Slot, u64>,
    age_ms: Option<u64>,
    /// The entries below this slot go by the dates or the shorter limit of an admin's order, or
    /// were dated beside members that know no time checks.
    exempt_below: Slot,
    has_checks: bool,
    /// The number of cuts by age that were checked.
    pub(crate) cuts: u64,
}

impl AgingChecker {
    fn on_slot(&mut self, slot: Slot, command: &Command, running_ms: u64) {
        self.applied_at.insert(slot, running_ms);
        if !self.has_checks {
            self.exempt_below = slot;
        }
        self.has_checks |= matches!(command, Command::TimeCheck(_));
        match command.retain_order() {
            Some(Retain::Policy(policy, dates)) => {
                if !dates.is_empty() || policy.max_age_ms < self.age_ms {
                    self.exempt_below = slot;
                } else if let Some(age_ms) = self.age_ms {
                    // The time check of this order counts under the old limit, which may end the
                    // grace period of a step. That limit would have cut the old entries here.
                    let mut slots = self.applied_at.iter();
                    let young = slots.find(|(_, at_ms)| running_ms - **at_ms < age_ms);
                    self.exempt_below = self.exempt_below.max(young.map_or(slot, |(it, _)| *it));
                }
                self.age_ms = policy.max_age_ms;
            }
            Some(Retain::Resume) => self.exempt_below = slot,
            _ => (),
        }
    }

    /// Checks the newest entry that a cut by age has taken.
    fn on_cut(&mut self, at: Slot, entry: Slot) {
        if entry < self.exempt_below || !self.has_checks {
            return;
        }
        let lived_ms = self.applied_at[&at] - self.applied_at[&entry];
        let age_ms = self.age_ms.expect("a cut by age needs a limit");
        assert!(
            lived_ms >= age_ms,
            "invariant `aging` violated: the command in slot {at} truncated the entry in slot \
             {entry} after only {lived_ms} ms, but the retention period is {age_ms} ms"
        );
        self.cuts += 1;
    }
}

impl World {
    /// Checks the newly applied slots.
    ///
    /// # Panics
    ///
    /// Panics if a cut by age takes an entry early.
    pub(crate) fn check_aging(&mut self) {
        let next = self.aging.applied_at.last_key_value().map_or(Slot(0), |(slot, _)| slot.next());
        let end = self.divergence.reference().applied();
        if next == end {
            return;
        }
        // No protocol can know better than the fastest monotonic clock, with all its jumps.
        let running_ms = self.fastest_clock();
        let cuts = self.divergence.take_cuts_by_age();
        for (slot, command) in self.checks.log_from(next).take_while(|(slot, _)| *slot < end) {
            self.aging.on_slot(slot, command, running_ms);
            // A cut by age ends right after an entry.
            if let Some(first) = cuts.get(&slot) {
                self.aging.on_cut(slot, Slot(first.0 - 1));
            }
        }
    }
}
