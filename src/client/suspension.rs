//! Measures how long this machine was suspended.
//!
//! `Instant` stands still during a suspension, but the cluster's leases keep running.
//! `CLOCK_BOOTTIME` counts that time, so the difference between the two clocks is the time asleep.

use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};

/// A smaller difference comes from reading the clocks one after the other.
const SUSPENSION_MIN: Duration = Duration::from_millis(10);

#[derive(Debug)]
pub(super) struct SuspensionClock {
    started_at: Instant,
    boot_time_at_start: Duration,
    /// The time asleep that [`SuspensionClock::take`] has returned so far.
    reported: Duration,
}

impl SuspensionClock {
    pub(super) fn start() -> SuspensionClock {
        // Here and in `take`, the order of the readings keeps a delay between them from counting.
        let started_at = Instant::now();
        SuspensionClock { started_at, boot_time_at_start: boot_time(), reported: Duration::ZERO }
    }

    /// Returns the time asleep since the last such result, if there was any.
    pub(super) fn take(&mut self) -> Option<Duration> {
        let elapsed = boot_time().saturating_sub(self.boot_time_at_start);
        let asleep = elapsed.saturating_sub(self.started_at.elapsed() + self.reported);
        if asleep < SUSPENSION_MIN {
            return None;
        }
        self.reported += asleep;
        Some(asleep)
    }
}

#[cfg(test)]
thread_local! {
    /// The suspension that a test adds for the clients on its thread.
    pub(super) static SIMULATED: std::cell::Cell<Duration> = const {
        std::cell::Cell::new(Duration::ZERO)
    };
}

fn boot_time() -> Duration {
    let time = Duration::try_from(clock_gettime(ClockId::Boottime)).unwrap_or_default();
    #[cfg(test)]
    let time = time + SIMULATED.get();
    time
}
