//! The times in a backup: whether its log time may be ahead, and its age.
//!
//! The machine that made the backup is no member, so its clock decides nothing. It can only make
//! the new members compare log time with their own clocks, and raise the bound on the age.

use super::file::Header;
use crate::server::now_ms;
use crate::text::invocation::{CLUSTER_FLAGS, PROGRAM};
use crate::wire::clocks::{WRONG_MS, span};

/// The beginning of 2025, in milliseconds since 1970. No cluster is older.
pub(super) const EARLIEST_MS: u64 = 1_735_689_600_000;

/// Whether log time was ahead of the clock of the machine that made the backup.
pub(super) fn is_ahead(header: &Header) -> bool {
    header.snapshot.time_ms.saturating_sub(header.made_ms) > WRONG_MS
}

/// Returns an upper bound on the age of a backup, or `None` if this machine's clock is not set.
pub(super) fn age_ms(header: &Header, now_ms: u64) -> Option<u64> {
    // Log time may be stale, which only raises the bound. The other clock may be ahead.
    let earlier_ms = header.made_ms.min(header.snapshot.time_ms);
    // Times that contradict each other, or this clock, leave only the age of the program.
    if is_ahead(header) || earlier_ms.saturating_sub(now_ms) > WRONG_MS {
        return now_ms.checked_sub(EARLIEST_MS);
    }
    let since_ms = if earlier_ms == 0 { header.made_ms.min(now_ms) } else { earlier_ms };
    Some(now_ms.saturating_sub(since_ms))
}

/// Warns if the new cluster begins with a log time that is ahead of this machine's clock.
pub(super) fn warn_if_ahead(header: &Header) {
    let ahead_ms = header.snapshot.time_ms.saturating_sub(now_ms());
    if ahead_ms <= WRONG_MS {
        return;
    }
    let remedy = match is_ahead(header) {
        true => "The new cluster will correct this automatically if its members' clocks agree"
            .to_owned(),
        false => format!(
            "If this machine's clock is correct, run `{PROGRAM} clock {CLUSTER_FLAGS} --set-back` \
             once the new cluster is running"
        ),
    };
    tracing::warn!(
        "the cluster clock (log time) in the backup is {} ahead of this machine's clock. \
         {remedy}",
        span(ahead_ms)
    );
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rsm::{Executor, Snapshot};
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
        assert_eq!(age(now_ms - 7, now_ms - 9, now_ms), Some(9));
        assert_eq!(age(now_ms + year_ms, now_ms - 9, now_ms), Some(9));
        assert_eq!(age(now_ms - 7, now_ms + year_ms, now_ms), Some(1_000_000));
        assert_eq!(age(now_ms + year_ms, now_ms + year_ms, now_ms), Some(1_000_000));
        assert_eq!(age(now_ms + 7, now_ms, now_ms), Some(0));
        assert_eq!(age(now_ms, now_ms, 0), None);
    }
}
