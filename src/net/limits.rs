//! The limit on open files, and a rate limit.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
#[cfg(feature = "cli")]
use {std::time::Duration, tokio::time::Instant};

/// Raises this process's limit on open files to the system's maximum, and returns the new limit.
/// The usual limit of 1,024 is meant for programs that cannot handle more. Each server calls this
/// function itself. A program that opens its store earlier can call the function first.
pub fn raise_file_limit() -> u64 {
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit { current: limit.maximum, maximum: limit.maximum };
    let current = match setrlimit(Resource::Nofile, raised) {
        Ok(()) => limit.maximum,
        Err(_) => limit.current,
    };
    current.unwrap_or(u64::MAX)
}

/// A token bucket. It starts full, and refills evenly.
#[cfg(feature = "cli")]
#[derive(Clone, Debug)]
pub(crate) struct RateLimit {
    /// The time to refill one token.
    interval: Duration,
    /// The time that an empty bucket takes to fill.
    period: Duration,
    /// The time at which the bucket is full again.
    full_at: Instant,
}

#[cfg(feature = "cli")]
impl RateLimit {
    /// Allows a burst of `count`, and then `count` in each `period`.
    pub(crate) fn new(count: u32, period: Duration) -> RateLimit {
        let interval = period / count;
        RateLimit { interval, period: interval * count, full_at: Instant::now() }
    }

    /// Takes one token if there is one.
    ///
    /// # Errors
    ///
    /// Returns the time until the next token.
    pub(crate) fn try_take(&mut self) -> Result<(), Duration> {
        let wait = self.take(1);
        if wait.is_zero() {
            return Ok(());
        }
        self.full_at -= self.interval;
        Err(wait)
    }

    /// Takes tokens even if the bucket has too few. Returns how long the caller must wait for them.
    pub(crate) fn take(&mut self, count: u32) -> Duration {
        let now = Instant::now();
        self.full_at = self.full_at.max(now) + self.interval * count;
        self.full_at.saturating_duration_since(now + self.period)
    }
}

#[cfg(all(test, feature = "cli"))]
mod tests {
    use super::*;

    /// Fails if a refused attempt uses a token, or if a burst is larger or smaller than its count.
    #[test]
    fn a_burst_is_allowed_and_refusals_cost_nothing() {
        let hour = Duration::from_secs(3600);
        let mut limit = RateLimit::new(3, 3 * hour);
        assert_eq!([(); 3].map(|()| limit.try_take()), [Ok(()); 3]);
        for _ in 0..5 {
            assert!(limit.try_take().is_err_and(|wait| hour / 2 < wait && wait <= hour));
        }
        assert!(limit.take(2) > hour * 3 / 2);
    }
}
