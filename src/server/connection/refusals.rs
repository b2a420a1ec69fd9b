//! Refused callers: their number, and log lines with a limit on repetition.
//!
//! A monitor of the port, or a client of another cluster, calls again and again. The first call is
//! worth a warning, but a warning for each call would hide all others.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use crate::server::transport::incoming::Refused;
use crate::wire::reason::Reason;

const LOG_TARGET: &str = "indelible::server::complaints";

/// The time after which the same refusal of the same address is a warning again.
const AGAIN: Duration = Duration::from_secs(3600);

/// The maximum number of remembered refusals. Beyond it all are forgotten, and may be repeated.
const REMEMBERED_MAX: usize = 1024;

#[derive(Debug, Default)]
pub(crate) struct Refusals {
    /// The refusals that were logged, with the time of each.
    made: Mutex<BTreeMap<(IpAddr, String), Instant>>,
    /// The number of refused callers by reason.
    refused: Mutex<BTreeMap<&'static str, u64>>,
}

impl Refusals {
    /// Logs why a caller was refused, or why its connection ended. A new refusal is a warning,
    /// and a repeated one a debug message.
    pub(crate) fn make(&self, address: IpAddr, reason: &str) {
        if self.is_news(address, reason, Instant::now()) {
            tracing::warn!(target: LOG_TARGET, %address, "connection ended: {reason}");
        } else {
            tracing::debug!(target: LOG_TARGET, %address, "connection ended: {reason}");
        }
    }

    /// Counts a refused caller. `None` stands for a caller without a place, who was not heard.
    pub(crate) fn count(&self, refused: Option<&Refused>) {
        let reason = match refused {
            None => "crowded",
            Some(Refused::Silent) => "silent",
            Some(Refused::Foreign(_)) => "foreign",
            Some(Refused::Replaced(_)) => "replaced",
            Some(Refused::Unwelcome(why)) if Reason::parse(why) == Some(Reason::Full) => "full",
            Some(Refused::Unwelcome(_)) => "unwelcome",
        };
        let mut refused = self.refused.lock().unwrap_or_else(PoisonError::into_inner);
        *refused.entry(reason).or_default() += 1;
    }

    /// Returns the number of refused callers by reason.
    pub(crate) fn refused(&self) -> BTreeMap<&'static str, u64> {
        self.refused.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn is_news(&self, address: IpAddr, reason: &str, now: Instant) -> bool {
        let mut made = self.made.lock().unwrap_or_else(PoisonError::into_inner);
        let refusal = (address, reason.to_owned());
        if made.get(&refusal).is_some_and(|at| now.duration_since(*at) < AGAIN) {
            return false;
        }
        if made.len() >= REMEMBERED_MAX {
            made.clear();
        }
        made.insert(refusal, now);
        true
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    /// Fails if each call causes a warning, or if a refusal silences others or other callers.
    #[test]
    fn a_refusal_is_logged_once_in_a_while() {
        let (refusals, now) = (Refusals::default(), Instant::now());
        let (one, two) = (Ipv4Addr::new(10, 0, 0, 1).into(), Ipv4Addr::new(10, 0, 0, 2).into());
        assert!(refusals.is_news(one, "a", now));
        assert!(!refusals.is_news(one, "a", now + AGAIN / 2));
        assert!(refusals.is_news(one, "b", now) && refusals.is_news(two, "a", now));
        assert!(refusals.is_news(one, "a", now + AGAIN));
        for port in 0..2 * REMEMBERED_MAX {
            refusals.is_news(one, &port.to_string(), now);
        }
        assert!(refusals.made.lock().expect("whole").len() <= REMEMBERED_MAX);
    }
}
