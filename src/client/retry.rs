//! Decides when an unanswered message is sent again. The caller passes the time to every method.
//!
//! A working connection does not prove that messages arrive. A leader may lose requests when it
//! loses its office, and a process may drop messages above TCP (`wire::drop`). So every unanswered
//! message is sent again, at first after a few times the usual answer time. The first few waits are
//! equal, and then each wait is twice as long as the one before. Clients that wait for a quorum, or
//! behind an empty slot, must not burden the nodes that work.

use std::time::Duration;

use tokio::time::Instant;

/// The shortest and the longest wait.
pub(super) const WAIT: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(1));

/// The number of equal waits before they grow.
const EVEN: u32 = 3;

/// The first wait, as a multiple of the usual answer time.
const USUAL_TIMES: u32 = 4;

/// The weight of the earlier average against one new measurement.
const MEMORY: u32 = 7;

/// Returns the wait after `in_vain` waits without an answer: the first few are equal, then each is
/// twice as long as the one before.
pub(super) fn wait(first: Duration, longest: Duration, in_vain: u32) -> Duration {
    let doublings = in_vain.saturating_add(1).saturating_sub(EVEN);
    first.saturating_mul(2u32.saturating_pow(doublings)).min(longest)
}

/// The usual time until an answer.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Pace {
    usual: Duration,
}

impl Pace {
    /// Includes a new answer in the average. Only messages that were sent once count, since
    /// otherwise it is unknown which copy was answered (Karn's algorithm).
    pub(super) fn on_answer(&mut self, said: &RetryTimer, now: Instant) {
        if said.times == 1 {
            // One answer may wait minutes for a quorum, so the measured time is limited.
            let took = now.saturating_duration_since(said.said_at).min(WAIT.1);
            self.usual = (self.usual * MEMORY + took) / (MEMORY + 1);
        }
    }

    fn first_wait(self) -> Duration {
        (self.usual * USUAL_TIMES).clamp(WAIT.0, WAIT.1)
    }
}

/// The sending times of an unanswered message.
#[derive(Clone, Copy, Debug)]
pub(super) struct RetryTimer {
    first_said: Instant,
    said_at: Instant,
    times: u32,
    first_wait: Duration,
    waits_in_vain: u32,
}

impl RetryTimer {
    /// Records that a message was just sent for the first time.
    pub(super) fn new(pace: Pace, now: Instant) -> RetryTimer {
        let first_wait = pace.first_wait();
        RetryTimer { first_said: now, said_at: now, times: 1, first_wait, waits_in_vain: 0 }
    }

    /// Returns the time at which the message was first sent.
    pub(super) fn first_said(&self) -> Instant {
        self.first_said
    }

    /// Whether the message was sent more than once.
    pub(super) fn is_repeated(&self) -> bool {
        self.times > 1
    }

    /// The time at which the message is sent again if no answer comes.
    pub(super) fn due_at(&self) -> Instant {
        self.said_at + wait(self.first_wait, WAIT.1, self.waits_in_vain)
    }

    /// Whether it is time to send the message again.
    pub(super) fn is_due(&self, now: Instant) -> bool {
        now >= self.due_at()
    }

    /// Records that the message was sent again because no answer came.
    pub(super) fn on_late(&mut self, now: Instant) {
        self.on_said(now);
        self.waits_in_vain = self.waits_in_vain.saturating_add(1);
    }

    /// Starts again with short waits, because the client now talks to another node.
    pub(super) fn on_news(&mut self) {
        self.waits_in_vain = 0;
    }

    /// Records that the message was sent again for another reason.
    pub(super) fn on_said(&mut self, now: Instant) {
        self.said_at = now;
        self.times = self.times.saturating_add(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if the waits do not grow, or grow without a limit.
    #[test]
    fn waits_grow_up_to_a_second() {
        let start = Instant::now();
        let mut repeat = RetryTimer::new(Pace::default(), start);
        let mut said = Vec::new();
        for ms in 0..5000 {
            let now = start + Duration::from_millis(ms);
            if repeat.is_due(now) {
                repeat.on_late(now);
                said.push(ms);
            }
        }
        assert_eq!(said, [100, 200, 300, 500, 900, 1700, 2700, 3700, 4700]);
    }

    /// Fails if a client keeps the long waits for its old leader when it connects to a new one.
    #[test]
    fn who_is_new_is_asked_soon_again() {
        let now = Instant::now();
        let mut repeat = RetryTimer::new(Pace::default(), now);
        (0..9).for_each(|_| repeat.on_late(now));
        assert!(!repeat.is_due(now + Duration::from_millis(999)));
        repeat.on_news();
        assert!(repeat.is_due(now + Duration::from_millis(100)));
    }

    /// Fails if the first wait ignores the usual answer time, or if answers to repeated messages
    /// count.
    #[test]
    fn who_is_slow_is_asked_again_later() {
        let start = Instant::now();
        let mut pace = Pace::default();
        let later = start + Duration::from_millis(200);
        for _ in 0..50 {
            pace.on_answer(&RetryTimer::new(pace, start), later);
        }
        let waits = pace.first_wait();
        assert!((780..=800).contains(&waits.as_millis()), "{waits:?}");
        let mut again = RetryTimer::new(pace, start);
        again.on_late(start);
        pace.on_answer(&again, start + Duration::from_secs(60));
        assert_eq!(pace.first_wait(), waits);
    }
}
