//! Tells transfers that keep failing from those that a restart or an election has disturbed.

/// The number of failures in a row that are reported, and the least time that they must span, in
/// election timeouts.
const COUNT_MIN: u64 = 3;
const ELECTIONS_MIN: u64 = 10;

/// The failed transfers since a node has last advanced, by its log or by a snapshot.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Failures {
    count: u64,
    first_at: u64,
    last_at: u64,
    /// The number of entries in the archive when a source has last timed out.
    entries_at_timeout: u64,
}

impl Failures {
    pub(super) fn record(&mut self, now: u64) {
        if self.count == 0 {
            self.first_at = now;
        }
        self.count += 1;
        self.last_at = now;
    }

    /// Records a timeout, unless entries have arrived: a long transfer may outlast many sources.
    pub(super) fn record_timeout(&mut self, entries: u64, now: u64) {
        if entries <= self.entries_at_timeout {
            self.record(now);
        }
        self.entries_at_timeout = entries;
    }

    pub(super) fn are_lasting(&self, election_ticks: u64) -> bool {
        self.count >= COUNT_MIN && self.last_at - self.first_at >= ELECTIONS_MIN * election_ticks
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if a burst of failures is reported, or two failures, or a transfer that advances.
    #[test]
    fn only_persistent_transfer_failures_are_reported() {
        let are_lasting = |count: u64, ticks: u64, entries: u64| {
            let mut failures = Failures::default();
            (1..=count).for_each(|it| failures.record_timeout(it * entries, 5000 + it * ticks));
            failures.are_lasting(100)
        };
        assert!(are_lasting(3, 500, 0));
        assert!(!are_lasting(50, 1, 0) && !are_lasting(2, 5000, 0) && !are_lasting(50, 500, 1));
    }
}
