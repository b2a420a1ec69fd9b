//! The bounds of the numbers in a [`Config`], whose fields a program may set to any value.

use super::config::{Config, Limits, Timing};

/// The longest timeout, about 50 days. Its multiples and their sums with the time cannot overflow.
pub(super) const TICKS_MAX: u64 = 1 << 32;

/// The highest limit on slots or bytes, which no memory reaches. Its multiples cannot overflow.
const AMOUNT_MAX: u64 = 1 << 48;

impl Config {
    /// Replaces each timeout and limit that is out of bounds by the nearest one within them. A
    /// timeout of 0 would divide by zero, and a window or queue of 0 would admit no command.
    pub(crate) fn bounded(self) -> Config {
        let ticks = |ticks: u64| ticks.clamp(1, TICKS_MAX);
        let timing = Timing {
            election_ticks: ticks(self.timing.election_ticks),
            heartbeat_ticks: ticks(self.timing.heartbeat_ticks),
            reach_ticks: ticks(self.timing.reach_ticks),
            step_ticks: ticks(self.timing.step_ticks),
            jitter_ticks: self.timing.jitter_ticks.min(TICKS_MAX),
            grace_ticks: self.timing.grace_ticks.min(TICKS_MAX),
            campaign_ticks: ticks(self.timing.campaign_ticks),
            quorum_ticks: ticks(self.timing.quorum_ticks),
            ..self.timing
        };
        let limits = Limits {
            window_slots: self.limits.window_slots.clamp(1, AMOUNT_MAX),
            window_bytes: (self.limits.window_bytes as u64).clamp(1, AMOUNT_MAX) as usize,
            window_runs: self.limits.window_runs.max(1),
            queue_requests: self.limits.queue_requests.max(1),
            ..self.limits
        };
        Config { timing, limits, ..self }
    }
}
