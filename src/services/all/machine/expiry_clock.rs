//! The clock by which idempotency keys and producers expire.
//!
//! From version 3 on, the clock advances only by the time that a leader's monotonic clock has
//! measured, so a step of log time leaves each row the time that it had left. Earlier versions use
//! log time itself.
//!
//! Invariant: the clock never advances by more than log time. A command's deadline has therefore
//! passed before its key expires.

use serde::{Deserialize, Serialize};

use crate::rsm::machine::ELAPSE_INTERVAL_MS;

/// The most that the clock advances at once. A row may have been added at the very end of that
/// time, so every row is kept this much longer.
const ADVANCE_MS_MAX: u64 = ELAPSE_INTERVAL_MS * 3 / 2;

/// The measured time in milliseconds; `None` before version 3.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct ExpiryClock(Option<u64>);

impl ExpiryClock {
    /// Makes a clock of measured time that begins at this log time.
    pub(super) fn measuring_from(log_ms: u64) -> ExpiryClock {
        ExpiryClock(Some(log_ms))
    }

    /// The time up to which rows have expired.
    pub(super) fn now_ms(self, log_ms: u64) -> u64 {
        self.0.unwrap_or(log_ms)
    }

    /// The time from which the lifetime of a new row counts.
    pub(super) fn start_ms(self, log_ms: u64) -> u64 {
        self.0.map_or(log_ms, |now_ms| now_ms.saturating_add(ADVANCE_MS_MAX))
    }

    /// Adds measured time, and returns the new time; `None` for a clock of log time.
    pub(super) fn advance(&mut self, measured_ms: u64) -> Option<u64> {
        let now_ms = self.0.as_mut()?;
        *now_ms = now_ms.saturating_add(measured_ms.min(ADVANCE_MS_MAX));
        Some(*now_ms)
    }
}
