//! Chooses the first slot of a restored log, so that fencing tokens never decrease.
//!
//! A backup shows neither how far its cluster got afterwards, nor which other backups have been
//! restored since. The suggested slot therefore follows the clock: it is the number of slots that a
//! cluster at the maximum rate would have used since 2025. A log that begins at or below this bound
//! never overtakes it, so each suggestion is above all slots of all earlier clusters.

use super::Error;
use super::file::Header;
use super::log_time::{self, EARLIEST_MS};
use crate::paxos::Slot;
use crate::server::now_ms;

/// An upper bound on the slots that a cluster decides per millisecond. At this rate, suggestions
/// stay below 2^53, and thus exact in JavaScript, until the year 2053.
const SLOTS_PER_MS_MAX: u64 = 10_000;

/// The time that is added to each duration, for small differences between clocks.
const MARGIN_MS: u64 = 1000;

/// Returns the first slot of the new log.
pub(super) fn first_slot(
    header: &Header,
    has_tokens: bool,
    first: Option<Slot>,
) -> Result<Slot, Error> {
    let end = header.snapshot.applied;
    match first {
        Some(first) if first < end => Err(Error::FirstSlot(format!(
            "the new log cannot begin at slot {first}, because the backup already contains all \
             slots below {end}"
        ))),
        Some(first) => Ok(first),
        None if has_tokens => Err(Error::FirstSlot(ask_for_first_slot(header))),
        None => Ok(end),
    }
}

/// Explains why a lock cluster needs `--first-slot`, and suggests a value.
///
/// Each restore needs a higher first slot, and all members need the same one. Only the operator
/// knows which restores belong together, so the program does not choose the slot.
fn ask_for_first_slot(header: &Header) -> String {
    let why = "missing --first-slot. The new log must begin after the old cluster's last \
               slot, so that locks never reuse fencing tokens";
    match suggestion(header, now_ms()) {
        Some(first) => format!("{why}. Add --first-slot {first} for each member"),
        None => format!(
            "{why}. To get a suggested value, which is based on the current time, correct this \
             machine's clock (it shows a date before 2025)"
        ),
    }
}

/// Returns a slot above all that earlier clusters have reached; `None` if the clock is not set.
fn suggestion(header: &Header, now_ms: u64) -> Option<u64> {
    let elapsed_ms = now_ms.checked_sub(EARLIEST_MS)?;
    let bound_now = slots_in(elapsed_ms);
    let bound_at_backup = slots_in(header.made_ms.min(now_ms).saturating_sub(EARLIEST_MS));
    let end = header.snapshot.applied.0;
    if end <= bound_at_backup {
        // Adding `end` would make the result depend on the backup, and double it at each restore.
        return Some(bound_now);
    }
    // The old cluster began above the bound, so only its own progress limits its slots.
    let age_ms = log_time::age_ms(header, now_ms)?.min(elapsed_ms);
    Some(end.saturating_add(slots_in(age_ms)).max(bound_now))
}

/// Returns the most slots that a cluster can use in this time.
fn slots_in(duration_ms: u64) -> u64 {
    duration_ms.saturating_add(MARGIN_MS).saturating_mul(SLOTS_PER_MS_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rsm::{Executor, Snapshot};
    use crate::services::chat::Chat;

    const DAY_MS: u64 = 86_400_000;
    const YEAR_MS: u64 = 365 * DAY_MS;
    const NOW_MS: u64 = EARLIEST_MS + 2 * YEAR_MS;

    /// Returns the header of a backup that ends at slot `end`.
    fn backup(end: u64, made_ms: u64, time_ms: u64) -> Header {
        let snapshot = Snapshot { applied: Slot(end), time_ms, ..Executor::new(Chat).snapshot() };
        let (cluster, service) = Default::default();
        Header { cluster, service, made_ms, snapshot }
    }

    /// Fails if the suggestion depends on the age, the end or the log time of a backup, or if two
    /// restores within one second get the same slot.
    #[test]
    fn a_later_restore_gets_a_higher_slot_from_any_backup() {
        let yesterday_ms = NOW_MS - DAY_MS;
        let restored_last_week = slots_in(NOW_MS - 7 * DAY_MS - EARLIEST_MS);
        let backups = [
            backup(9, NOW_MS - YEAR_MS, NOW_MS - YEAR_MS),
            backup(900, yesterday_ms, yesterday_ms),
            backup(900, NOW_MS + YEAR_MS, NOW_MS + YEAR_MS),
            backup(restored_last_week, yesterday_ms, yesterday_ms),
            backup(restored_last_week, yesterday_ms, NOW_MS - YEAR_MS),
            backup(restored_last_week, yesterday_ms, NOW_MS + YEAR_MS),
        ];
        for first in &backups {
            for second in &backups {
                assert!(suggestion(first, NOW_MS) < suggestion(second, NOW_MS + 1));
            }
        }
        assert_eq!(suggestion(&backups[0], EARLIEST_MS - 1), None);
    }

    /// Fails if the clock alone decides, although an operator has chosen a higher first slot.
    #[test]
    fn suggested_slot_exceeds_a_manually_raised_first_slot() {
        let yesterday_ms = NOW_MS - DAY_MS;
        let just_below_todays_bound = slots_in(NOW_MS - EARLIEST_MS) - 1;
        for end in [just_below_todays_bound, 1 << 52] {
            let first = suggestion(&backup(end, yesterday_ms, yesterday_ms), NOW_MS);
            assert_eq!(first, Some(end + slots_in(DAY_MS)));
        }
    }

    /// Fails if each restore adds the clock's bound to the end of the backup.
    #[test]
    fn monthly_restores_stay_exact_in_javascript() {
        let mut end = 0;
        for month in 1..=26 * 12 {
            let now_ms = NOW_MS + month * YEAR_MS / 12;
            let header = backup(end, now_ms - DAY_MS, now_ms - DAY_MS);
            let first = suggestion(&header, now_ms).expect("a suggestion");
            assert!(end < first && first < 1 << 53, "{first} after {end}");
            end = first + 1_000_000_000;
        }
    }
}
