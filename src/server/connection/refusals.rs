//! Counts refused connections, and logs them with a limit on repetition.
//!
//! A port monitor, or a client of another cluster, reconnects constantly. Only its first refusal is
//! a warning, because a warning for each attempt would flood the log.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use crate::server::transport::incoming::Refused;
use crate::wire::reason::Reason;

const LOG_TARGET: &str = "indelible::server::complaints";

/// The minimum interval between two warnings about the same address and reason.
const WARNING_INTERVAL: Duration = Duration::from_secs(3600);

/// The maximum number of remembered refusals. When it is reached, the whole record is cleared.
const REMEMBERED_MAX: usize = 1024;

#[derive(Debug, Default)]
pub(crate) struct Refusals {
    /// The refusals that were logged, with the time of each.
    logged: Mutex<BTreeMap<(IpAddr, String), Instant>>,
    /// The number of refused callers by reason.
    refused: Mutex<BTreeMap<&'static str, u64>>,
    /// The time of the last refusal at each limit.
    last_at_limit: Mutex<BTreeMap<ConnectionLimit, Instant>>,
}

/// A limit at which a node rejects connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ConnectionLimit {
    /// Connections that have not completed their handshake.
    Handshakes,
    /// Established client connections.
    Clients,
}

impl Refusals {
    /// Logs why a caller was refused, or why its connection ended. A new refusal is logged as a
    /// warning. Repeats are logged at debug level.
    pub(crate) fn log(&self, address: IpAddr, reason: &str) {
        if self.should_warn(address, reason, Instant::now()) {
            tracing::warn!(target: LOG_TARGET, %address, "connection closed: {reason}");
        } else {
            tracing::debug!(target: LOG_TARGET, %address, "connection closed: {reason}");
        }
    }

    /// Counts a refused connection. `None` means that no permit was free to read its hello.
    pub(crate) fn count(&self, refused: Option<&Refused>) {
        let (reason, limit) = match refused {
            None => ("crowded", Some(ConnectionLimit::Handshakes)),
            Some(Refused::Silent) => ("silent", None),
            Some(Refused::Foreign(_)) => ("foreign", None),
            Some(Refused::Replaced(_)) => ("replaced", None),
            Some(Refused::Unwelcome(why)) if Reason::parse(why) == Some(Reason::Full) => {
                ("full", Some(ConnectionLimit::Clients))
            }
            Some(Refused::Unwelcome(_)) => ("unwelcome", None),
        };
        if let Some(limit) = limit {
            let mut last = self.last_at_limit.lock().unwrap_or_else(PoisonError::into_inner);
            last.insert(limit, Instant::now());
        }
        let mut refused = self.refused.lock().unwrap_or_else(PoisonError::into_inner);
        *refused.entry(reason).or_default() += 1;
    }

    /// Whether a connection was rejected at this limit within the last `period`.
    pub(crate) fn has_reached(&self, limit: ConnectionLimit, period: Duration) -> bool {
        let last = self.last_at_limit.lock().unwrap_or_else(PoisonError::into_inner);
        last.get(&limit).is_some_and(|at| at.elapsed() < period)
    }

    /// Returns the number of refused callers by reason.
    pub(crate) fn refused(&self) -> BTreeMap<&'static str, u64> {
        self.refused.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn should_warn(&self, address: IpAddr, reason: &str, now: Instant) -> bool {
        let mut logged = self.logged.lock().unwrap_or_else(PoisonError::into_inner);
        let refusal = (address, reason.to_owned());
        if logged.get(&refusal).is_some_and(|at| now.duration_since(*at) < WARNING_INTERVAL) {
            return false;
        }
        if logged.len() >= REMEMBERED_MAX {
            logged.clear();
        }
        logged.insert(refusal, now);
        true
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    /// Fails if a backlog of handshakes is reported as a connection leak, or the reverse.
    #[test]
    fn the_two_connection_limits_are_distinguished() {
        let full = Refused::Unwelcome(Reason::Full.format(&[&""]));
        for (refused, expected) in [(None, [true, false]), (Some(&full), [false, true])] {
            let refusals = Refusals::default();
            refusals.count(refused);
            let limits = [ConnectionLimit::Handshakes, ConnectionLimit::Clients];
            assert_eq!(limits.map(|limit| refusals.has_reached(limit, Duration::MAX)), expected);
        }
    }

    /// Fails if each repeat is a warning, or if a refusal suppresses other reasons or addresses.
    #[test]
    fn a_refusal_is_logged_once_in_a_while() {
        let (refusals, now) = (Refusals::default(), Instant::now());
        let (one, two) = (Ipv4Addr::new(10, 0, 0, 1).into(), Ipv4Addr::new(10, 0, 0, 2).into());
        assert!(refusals.should_warn(one, "a", now));
        assert!(!refusals.should_warn(one, "a", now + WARNING_INTERVAL / 2));
        assert!(refusals.should_warn(one, "b", now) && refusals.should_warn(two, "a", now));
        assert!(refusals.should_warn(one, "a", now + WARNING_INTERVAL));
        for port in 0..2 * REMEMBERED_MAX {
            refusals.should_warn(one, &port.to_string(), now);
        }
        assert!(refusals.logged.lock().expect("whole").len() <= REMEMBERED_MAX);
    }
}
