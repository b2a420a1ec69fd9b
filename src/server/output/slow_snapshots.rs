//! The warning about slow snapshots.
//!
//! Taking a snapshot blocks the event loop, which also sends the heartbeats. A growing state would
//! eventually cause needless elections, so the warning comes well before that. A state machine with
//! a frozen view does not block the loop, and gets no warning.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::rsm::executor::SnapshotTimer;

/// The shortest interval between two warnings.
const INTERVAL: Duration = Duration::from_secs(60);

/// The documented limit of a state without a frozen view. A larger state gets one warning.
const STATE_BYTES_MAX: usize = 10 << 20;

/// Times the snapshots of a node, and warns if one takes a quarter of the election timeout.
#[derive(Debug)]
pub(crate) struct SlowSnapshots {
    election: Duration,
    times: Mutex<Times>,
}

#[derive(Debug, Default)]
struct Times {
    started: Option<Instant>,
    warned: Option<Instant>,
}

impl SlowSnapshots {
    pub(crate) fn new(election: Duration) -> SlowSnapshots {
        SlowSnapshots { election, times: Mutex::default() }
    }

    /// Whether to warn now about a snapshot that took this long.
    fn is_due(&self, took: Duration, bytes: usize, now: Instant) -> bool {
        let warned = &mut self.times().warned;
        let is_slow = took >= self.election / 4;
        let is_due = match *warned {
            Some(at) => is_slow && now - at >= INTERVAL,
            None => is_slow || bytes > STATE_BYTES_MAX,
        };
        if is_due {
            *warned = Some(now);
        }
        is_due
    }

    fn times(&self) -> MutexGuard<'_, Times> {
        self.times.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl SnapshotTimer for SlowSnapshots {
    fn start(&self) {
        self.times().started = Some(Instant::now());
    }

    fn stop(&self, bytes: usize) {
        let Some(started) = self.times().started.take() else { return };
        let took = started.elapsed();
        if self.is_due(took, bytes, started + took) {
            let (millis, election) = (took.as_millis() as u64, self.election.as_millis());
            tracing::warn!(
                bytes,
                millis,
                "taking a snapshot of {bytes} bytes blocked this node for {millis} ms (the \
                 election timeout is {election} ms). Keep the state below 10 MB, implement \
                 `StateMachine::freeze`, or raise the timeout"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if the threshold changes, or if warnings are not rate-limited. Also fails if a
    /// snapshot without a warning delays the next warning.
    #[test]
    fn a_slow_snapshot_warns_once_a_minute() {
        let (slow, start) = (SlowSnapshots::new(Duration::from_millis(400)), Instant::now());
        let cases = [(0, 99, false), (1, 100, true), (60, 900, false), (61, 100, true)];
        for (second, millis, warns) in cases {
            let now = start + Duration::from_secs(second);
            assert_eq!(
                slow.is_due(Duration::from_millis(millis), 0, now),
                warns,
                "second {second}"
            );
        }
    }

    /// Fails if a state beyond the limit gets no warning on a fast machine, or gets many.
    #[test]
    fn a_large_snapshot_warns_once() {
        let (slow, start) = (SlowSnapshots::new(Duration::from_millis(400)), Instant::now());
        let warns = |bytes, now| slow.is_due(Duration::ZERO, bytes, now);
        assert!(!warns(STATE_BYTES_MAX, start) && warns(STATE_BYTES_MAX + 1, start));
        assert!(!warns(STATE_BYTES_MAX + 1, start + INTERVAL));
    }
}
