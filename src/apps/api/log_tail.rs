//! Tracks the *tail* of the log: the slots from which a scan to the log's end is short.
//!
//! Consumers that poll with a cursor read only the tail, so many of them can share a round trip.
//! The tail is an estimate from recent pages. It affects only how many reads are in flight.

use std::time::Duration;

use tokio::time::Instant;

use crate::paxos::Slot;

/// The maximum length of the tail.
const TAIL_SLOTS: u64 = 256;

/// How long a known end is trusted. The log may grow through other gateways in the meantime.
const END_TTL: Duration = Duration::from_secs(1);

/// How far one scan of history got.
#[derive(Clone, Copy, Debug)]
pub(super) struct Scan {
    /// The slot at which the scan stopped.
    pub(super) next: Slot,
    /// The end of the log.
    pub(super) end: Slot,
    /// Whether the scan found as many items as the query asked for.
    pub(super) is_at_limit: bool,
}

#[derive(Debug, Default)]
pub(super) struct LogTail {
    start: Slot,
    end: Slot,
    expires: Option<Instant>,
}

impl LogTail {
    pub(super) fn contains(&self, from: Slot, now: Instant) -> bool {
        from >= self.start && self.expires.is_some_and(|expires| now < expires)
    }

    pub(super) fn on_scan(&mut self, scan: Scan, now: Instant) {
        // The end can fall, for example after a restore.
        if scan.end < self.end {
            self.start = Slot(0);
        }
        self.start = self.start.max(Slot(scan.end.0.saturating_sub(TAIL_SLOTS)));
        // Slots do not bound bytes. If the node stopped early, the scan was as long as any can be.
        if scan.next < scan.end && !scan.is_at_limit {
            self.start = self.start.max(scan.next);
        }
        self.end = scan.end;
        self.expires = Some(now + END_TTL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if the tail covers old slots or large events, or if it cannot move back.
    #[test]
    fn the_tail_follows_recent_scans() {
        let now = Instant::now();
        let mut tail = LogTail::default();
        for (case, next, end, is_at_limit, start) in [
            ("a complete scan", 1000, 1000, false, 744),
            ("a small limit", 800, 1000, true, 744),
            ("large events", 900, 1000, false, 900),
            ("a later complete scan", 1001, 1001, false, 900),
            ("a longer log", 2000, 2000, false, 1744),
            ("a restored log", 300, 300, false, 44),
        ] {
            tail.on_scan(Scan { next: Slot(next), end: Slot(end), is_at_limit }, now);
            let contains = [start - 1, start].map(|from| tail.contains(Slot(from), now));
            assert_eq!(contains, [false, true], "{case}");
        }
    }

    /// Fails if a scan counts as short although the log's end is unknown or outdated.
    #[test]
    fn the_known_end_expires() {
        let now = Instant::now();
        let mut tail = LogTail::default();
        assert!(!tail.contains(Slot(0), now));
        tail.on_scan(Scan { next: Slot(1), end: Slot(1), is_at_limit: false }, now);
        assert!(tail.contains(Slot(0), now));
        assert!(!tail.contains(Slot(0), now + END_TTL));
    }
}
