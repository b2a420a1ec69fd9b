//! The deadlines of calls with a key or a sequence number.
//!
//! A copy of such a call must not be applied after the cluster has forgotten its first copy. The
//! command therefore carries a deadline in log time, which counts from the arrival of the call.
//!
//! A paused gateway cannot see how long a call has waited in a socket. So the deadline counts from
//! one second of the gateway's own *running* time ago, which after a pause is before the pause.
//!
//! Each reply has the log time, so a gateway whose clock is wrong corrects its deadlines. A call
//! that was late only because of that clock, or of a step of log time, is sent once more.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::sleep;

use super::error::{Code, Error};
use super::service::{CALL_TIMEOUT, ServiceClient, lock};
use crate::paxos::Slot;
use crate::server::now_ms;
use crate::services::all::deadline::{self, TimedReply};

/// The time from the arrival of a call to its deadline.
const LIFETIME_MS: u64 = 60_000;

/// The number of samples, and their interval. Together they last as long as `Retry-After`.
const SAMPLES: usize = 5;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(180);

/// The gateway's estimate of a cluster's log time.
#[derive(Debug)]
pub(super) struct LogClock(Arc<Mutex<Estimate>>);

#[derive(Debug, Default)]
struct Estimate {
    /// The log time minus the gateway's time, at the last reply.
    offset_ms: i64,
    /// The last readings of the gateway's clock, oldest first.
    samples: VecDeque<u64>,
}

/// The earliest time at which a call may have arrived, by the gateway's clock.
#[derive(Clone, Copy, Debug)]
struct Arrival(u64);

impl LogClock {
    /// Starts a task that samples the estimate for as long as the clock exists.
    pub(super) fn start() -> LogClock {
        let estimate = Arc::new(Mutex::new(Estimate::default()));
        lock(&estimate).sample(now_ms());
        let sampled = Arc::downgrade(&estimate);
        tokio::spawn(async move {
            loop {
                sleep(SAMPLE_INTERVAL).await;
                let Some(estimate) = sampled.upgrade() else { return };
                lock(&estimate).sample(now_ms());
            }
        });
        LogClock(estimate)
    }
}

impl Estimate {
    fn sample(&mut self, wall_ms: u64) {
        if self.samples.len() == SAMPLES {
            self.samples.pop_front();
        }
        self.samples.push_back(wall_ms);
    }

    /// Returns the arrival of a call that is read now.
    fn arrival(&self, wall_ms: u64) -> Arrival {
        Arrival(self.samples.iter().copied().fold(wall_ms, u64::min))
    }

    /// Returns the deadline of a call in log time; `None` if it has passed.
    fn deadline(&self, Arrival(arrival_ms): Arrival, wall_ms: u64) -> Option<u64> {
        let until_ms = arrival_ms.saturating_add(LIFETIME_MS);
        (wall_ms <= until_ms).then(|| until_ms.saturating_add_signed(self.offset_ms))
    }

    /// Learns the log time from a reply, unless a pause may have made the reply stale.
    fn on_reply(&mut self, time_ms: u64, sent_ms: u64, wall_ms: u64) {
        if Duration::from_millis(wall_ms.abs_diff(sent_ms)) <= CALL_TIMEOUT {
            self.offset_ms = time_ms.wrapping_sub(wall_ms) as i64;
        }
    }
}

/// Sends a command to an `all` cluster with a deadline, and returns its slot and the reply.
pub(super) async fn submit(
    service: &ServiceClient,
    command: Bytes,
) -> Result<(Slot, Bytes), Error> {
    let estimate = &service.clock.0;
    let arrival = lock(estimate).arrival(now_ms());
    // A late command has had no effect, and its reply has corrected the estimate for a second one.
    for _ in 0..2 {
        let sent_ms = now_ms();
        let deadline_ms = lock(estimate).deadline(arrival, sent_ms).ok_or_else(late)?;
        let (slot, reply) = service.submit(deadline::wrap(deadline_ms, &command)).await?;
        // The reply to a command that came before its version has no time.
        let Some(timed) = TimedReply::decode(&reply) else { return Ok((slot, reply)) };
        lock(estimate).on_reply(timed.time_ms, sent_ms, now_ms());
        if let Some(reply) = timed.reply {
            return Ok((slot, reply));
        }
    }
    Err(late())
}

fn late() -> Error {
    Code::Unavailable.with(
        "the request expired and was not applied (the gateway stalled for over a minute, or a \
         clock jumped); retry with the same idempotency key",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    fn deadline(estimate: &Estimate, wall_ms: u64) -> Option<u64> {
        estimate.deadline(estimate.arrival(wall_ms), wall_ms)
    }

    /// Fails if a call that is read just after a pause counts as new, or if later calls do not.
    #[test]
    fn requests_read_after_a_pause_are_dated_before_it() {
        let mut estimate = Estimate::default();
        (0..SAMPLES).for_each(|_| estimate.sample(1000));
        assert_eq!(deadline(&estimate, 30_000), Some(1000 + LIFETIME_MS));
        for _ in 0..SAMPLES {
            assert_eq!(deadline(&estimate, HOUR_MS), None);
            estimate.sample(HOUR_MS);
        }
        assert_eq!(deadline(&estimate, HOUR_MS), Some(HOUR_MS + LIFETIME_MS));
    }

    /// Fails if a gateway with a wrong clock refuses keys for ever, or believes a stale reply.
    #[test]
    fn deadlines_follow_log_time_in_both_directions() {
        let (mut estimate, wall_ms) = (Estimate::default(), 5 * HOUR_MS);
        for time_ms in [9 * HOUR_MS, HOUR_MS] {
            estimate.on_reply(time_ms, wall_ms, wall_ms);
            estimate.on_reply(0, wall_ms - HOUR_MS, wall_ms);
            (0..SAMPLES).for_each(|_| estimate.sample(wall_ms));
            assert_eq!(deadline(&estimate, wall_ms), Some(time_ms + LIFETIME_MS));
        }
    }
}
