//! Backups whose log time is ahead of the clocks: the time for the new cluster, and their age.
//!
//! All members must restore the same state, so the new log time comes from the backup alone, and
//! never from the clock of the restoring machine.

use std::time::{SystemTime, UNIX_EPOCH};

use super::file::Header;
use crate::rsm::{Snapshot, StateMachine};
use crate::wire::clocks::{WRONG_MS, span};

/// The beginning of 2025, in milliseconds since 1970. No cluster is older.
const EARLIEST_MS: u64 = 1_735_689_600_000;

/// Returns the time of this machine, in milliseconds since 1970.
pub(super) fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}

/// Whether log time was ahead of the clock of the machine that made the backup.
pub(super) fn is_ahead(header: &Header) -> bool {
    header.snapshot.time_ms.saturating_sub(header.made_ms) > WRONG_MS
}

/// Returns an upper bound on the age of a backup, or `None` if this machine's clock is not set.
/// A backup may be dated by its log time, so a wrong log time leaves only the age of the program.
pub(super) fn age_ms(header: &Header, now_ms: u64) -> Option<u64> {
    if is_ahead(header) || header.made_ms.saturating_sub(now_ms) > WRONG_MS {
        return now_ms.checked_sub(EARLIEST_MS);
    }
    Some(now_ms.saturating_sub(header.made_ms))
}

/// Returns the snapshot of a backup with log time set back to the time of the backup. `machine`
/// holds the state of the backup.
pub(super) fn set_back(header: &Header, mut machine: impl StateMachine) -> Snapshot {
    let (from_ms, time_ms) = (header.snapshot.time_ms, header.made_ms);
    machine.set_time_back(from_ms, time_ms);
    let (machine, by) = (machine.snapshot().into(), span(from_ms - time_ms));
    tracing::warn!("log time was {by} ahead of the time of the backup, and is set back");
    Snapshot { time_ms, machine, ..header.snapshot.clone() }
}

/// Warns if the new cluster begins with a log time that is ahead of this machine's clock.
pub(super) fn warn_if_ahead(snapshot: &Snapshot) {
    let ahead_ms = snapshot.time_ms.saturating_sub(now_ms());
    if ahead_ms > WRONG_MS {
        tracing::warn!(
            "log time is {} ahead of this machine's clock. If the clock is right, run `indelible \
             clock -f FILE --set-back` once the new cluster runs",
            span(ahead_ms)
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rsm::Executor;
    use crate::services::chat::Chat;

    /// Fails if a log time in the future gives no age, or an age that may be too low: a backup from
    /// stores is dated by its log time, or by its creation if that is earlier.
    #[test]
    fn a_wrong_log_time_gives_the_highest_possible_age() {
        let (now_ms, year_ms) = (EARLIEST_MS + 1_000_000, 365 * 86_400_000);
        let age = |made_ms, time_ms, now_ms| {
            let snapshot = Snapshot { time_ms, ..Executor::new(Chat).snapshot() };
            let (cluster, service) = Default::default();
            age_ms(&Header { cluster, service, made_ms, snapshot }, now_ms)
        };
        assert_eq!(age(now_ms - 7, now_ms - 9, now_ms), Some(7));
        assert_eq!(age(now_ms - 7, now_ms + year_ms, now_ms), Some(1_000_000));
        assert_eq!(age(now_ms + year_ms, now_ms + year_ms, now_ms), Some(1_000_000));
        assert_eq!(age(now_ms + 7, now_ms, now_ms), Some(0));
        assert_eq!(age(now_ms, now_ms, 0), None);
    }
}
