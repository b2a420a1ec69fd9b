//! Retry timeouts with backoff. This module reads no clock: methods take the time as an argument.
//!
//! Messages can be lost even on a working connection: a deposed leader loses requests, and fault
//! injection drops messages above TCP (`wire::drop`). Every unanswered message is therefore resent.
//! The first timeout is a multiple of the average latency. After a few equal timeouts, each timeout
//! doubles, so that clients blocked by a lost quorum or an empty slot do not overload the live
//! nodes.

use std::time::Duration;

use tokio::time::Instant;

/// The minimum retry timeout.
pub(super) const RETRY_TIMEOUT_MIN: Duration = Duration::from_millis(100);

/// The maximum retry timeout.
pub(super) const RETRY_TIMEOUT_MAX: Duration = Duration::from_secs(1);

/// The number of equal timeouts before the backoff starts doubling.
const EQUAL_TIMEOUTS: u32 = 3;

/// The first retry timeout, as a multiple of the average latency.
const LATENCY_FACTOR: u32 = 4;

/// The weight of the old average latency relative to one new sample.
const AVERAGE_WEIGHT: u32 = 7;

/// Returns the next timeout after `timeouts` earlier ones. The first few are equal to `first`, and
/// later ones double up to `longest`.
pub(super) fn backoff(first: Duration, longest: Duration, timeouts: u32) -> Duration {
    let doublings = timeouts.saturating_add(1).saturating_sub(EQUAL_TIMEOUTS);
    first.saturating_mul(2u32.saturating_pow(doublings)).min(longest)
}

/// A moving average of the time from a message to its answer.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Latency {
    average: Duration,
}

impl Latency {
    /// Includes a new answer in the average. Only messages that were sent once count, since
    /// otherwise it is unknown which copy was answered (Karn's algorithm).
    pub(super) fn on_answer(&mut self, timer: &RetryTimer, now: Instant) {
        if timer.times == 1 {
            // The sample is capped, because an answer may wait minutes for a quorum.
            let took = now.saturating_duration_since(timer.sent_at).min(RETRY_TIMEOUT_MAX);
            self.average = (self.average * AVERAGE_WEIGHT + took) / (AVERAGE_WEIGHT + 1);
        }
    }

    fn first_wait(self) -> Duration {
        (self.average * LATENCY_FACTOR).clamp(RETRY_TIMEOUT_MIN, RETRY_TIMEOUT_MAX)
    }
}

/// The retry state of one unanswered message.
#[derive(Clone, Copy, Debug)]
pub(super) struct RetryTimer {
    first_sent_at: Instant,
    sent_at: Instant,
    times: u32,
    first_wait: Duration,
    timeouts: u32,
}

impl RetryTimer {
    /// Records that a message was just sent for the first time.
    pub(super) fn new(latency: Latency, now: Instant) -> RetryTimer {
        let first_wait = latency.first_wait();
        RetryTimer { first_sent_at: now, sent_at: now, times: 1, first_wait, timeouts: 0 }
    }

    pub(super) fn first_sent_at(&self) -> Instant {
        self.first_sent_at
    }

    /// Whether the message was sent more than once.
    pub(super) fn is_repeated(&self) -> bool {
        self.times > 1
    }

    /// The time at which the message is sent again if no answer comes.
    pub(super) fn due_at(&self) -> Instant {
        self.sent_at + backoff(self.first_wait, RETRY_TIMEOUT_MAX, self.timeouts)
    }

    /// Whether it is time to send the message again.
    pub(super) fn is_due(&self, now: Instant) -> bool {
        now >= self.due_at()
    }

    /// Records that the message was sent again because no answer came.
    pub(super) fn on_timeout(&mut self, now: Instant) {
        self.on_resent(now);
        self.timeouts = self.timeouts.saturating_add(1);
    }

    /// Resets the backoff, because the client now talks to another node.
    pub(super) fn reset_backoff(&mut self) {
        self.timeouts = 0;
    }

    /// Records that the message was resent, without increasing the backoff.
    pub(super) fn on_resent(&mut self, now: Instant) {
        self.sent_at = now;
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
        let mut timer = RetryTimer::new(Latency::default(), start);
        let mut sent = Vec::new();
        for ms in 0..5000 {
            let now = start + Duration::from_millis(ms);
            if timer.is_due(now) {
                timer.on_timeout(now);
                sent.push(ms);
            }
        }
        assert_eq!(sent, [100, 200, 300, 500, 900, 1700, 2700, 3700, 4700]);
    }

    /// Fails if a client keeps the long waits for its old leader when it connects to a new one.
    #[test]
    fn a_new_leader_resets_the_backoff() {
        let now = Instant::now();
        let mut timer = RetryTimer::new(Latency::default(), now);
        (0..9).for_each(|_| timer.on_timeout(now));
        assert!(!timer.is_due(now + Duration::from_millis(999)));
        timer.reset_backoff();
        assert!(timer.is_due(now + Duration::from_millis(100)));
    }

    /// Fails if the first timeout ignores the average latency, or if answers to retries count.
    #[test]
    fn high_latency_lengthens_the_timeout() {
        let start = Instant::now();
        let mut latency = Latency::default();
        let later = start + Duration::from_millis(200);
        for _ in 0..50 {
            latency.on_answer(&RetryTimer::new(latency, start), later);
        }
        let waits = latency.first_wait();
        assert!((780..=800).contains(&waits.as_millis()), "{waits:?}");
        let mut again = RetryTimer::new(latency, start);
        again.on_timeout(start);
        latency.on_answer(&again, start + Duration::from_secs(60));
        assert_eq!(latency.first_wait(), waits);
    }
}
