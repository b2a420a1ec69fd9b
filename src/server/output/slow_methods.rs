//! The warning about slow methods of a custom state machine.
//!
//! The event loop calls the state machine, and sends no heartbeats until the call returns. A slow
//! call therefore looks like a failed node to the other members, and only this node can report the
//! cause. Snapshots have a warning of their own, in `slow_snapshots`.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;

use crate::client::SILENCE_TIMEOUT;
use crate::cluster::{ALL, Service};
use crate::rsm::{Archive, Context, StateMachine, forward_state_machine};
use crate::server::erased::AnyMachine;

/// The shortest interval between two warnings about the same method.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Returns a state machine that logs a warning when a call takes a quarter of the election timeout,
/// or half of the time after which clients leave a silent node.
pub(crate) fn watch(machine: AnyMachine, service: &str, election: Duration) -> AnyMachine {
    // The operator of a built-in service cannot change its methods, and should not pay for reading
    // the clock around each command.
    if service == ALL || Service::ALL.iter().any(|built_in| built_in.name() == service) {
        return machine;
    }
    Box::new(Timed { machine, timer: Timer::new(election) })
}

struct Timed {
    machine: AnyMachine,
    timer: Timer,
}

impl StateMachine for Timed {
    forward_state_machine!(to machine, except [apply, query, admit, wake, end]);

    fn apply(&mut self, context: &mut Context<'_>, command: &[u8]) -> Vec<u8> {
        self.timer.time("apply", || self.machine.apply(context, command))
    }

    fn query(&self, query: &[u8], archive: &Archive) -> Vec<u8> {
        self.timer.time("query", || self.machine.query(query, archive))
    }

    fn admit(&self, command: &Bytes) -> Bytes {
        self.timer.time("admit", || self.machine.admit(command))
    }

    fn wake(&mut self, context: &mut Context<'_>) {
        self.timer.time("wake", || self.machine.wake(context));
    }

    fn end(&mut self, context: &mut Context<'_>) {
        self.timer.time("end", || self.machine.end(context));
    }
}

struct Timer {
    election: Duration,
    /// The time of the last warning about each method.
    warned: RefCell<BTreeMap<&'static str, Instant>>,
}

impl Timer {
    fn new(election: Duration) -> Timer {
        Timer { election, warned: RefCell::default() }
    }

    fn time<T>(&self, method: &'static str, call: impl FnOnce() -> T) -> T {
        let started = Instant::now();
        let result = call();
        let took = started.elapsed();
        if self.is_due(method, took, started + took) {
            let millis = took.as_millis() as u64;
            let election = self.election.as_millis();
            let silence = SILENCE_TIMEOUT.as_millis();
            tracing::warn!(
                method,
                millis,
                "`StateMachine::{method}` blocked this node for {millis} ms (the election timeout \
                 is {election} ms). A node sends no heartbeats while a state machine method is \
                 running, and clients leave it after {silence} ms regardless of the election \
                 timeout. Split the work into shorter calls"
            );
        }
        result
    }

    /// Whether to warn now about a call that took this long.
    fn is_due(&self, method: &'static str, took: Duration, now: Instant) -> bool {
        if took < (self.election / 4).min(SILENCE_TIMEOUT / 2) {
            return false;
        }
        let mut warned = self.warned.borrow_mut();
        let is_due = warned.get(method).is_none_or(|at| now - *at >= WARNING_INTERVAL);
        if is_due {
            warned.insert(method, now);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if a long election timeout hides a call that makes clients leave the node.
    #[test]
    fn the_threshold_stays_below_the_client_timeout() {
        let timer = Timer::new(Duration::from_secs(10));
        let warns = |millis| timer.is_due("query", Duration::from_millis(millis), Instant::now());
        assert_eq!([499, 500].map(warns), [false, true]);
    }

    /// Fails if the threshold changes, if warnings are not rate-limited, or if the warning about
    /// one method suppresses the warning about a different one.
    #[test]
    fn each_slow_method_warns_once_a_minute() {
        let (timer, start) = (Timer::new(Duration::from_millis(400)), Instant::now());
        let cases = [
            (0, "query", 99, false),
            (1, "query", 100, true),
            (2, "apply", 100, true),
            (60, "query", 900, false),
            (61, "query", 100, true),
        ];
        for (second, method, millis, warns) in cases {
            let now = start + Duration::from_secs(second);
            let took = Duration::from_millis(millis);
            assert_eq!(timer.is_due(method, took, now), warns, "second {second}");
        }
    }
}
