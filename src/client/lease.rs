//! The client's view of its session's lease: the time until which the session cannot end.
//!
//! The client counts the time to live from when it *sent* the last answered keep-alive. The servers
//! count from a later moment. The client's lease therefore ends first, as long as both clocks run
//! at the same speed. Users of a lease must leave a margin for clock drift. This module reads no
//! clock: methods take the time as an argument.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use crate::wire::client::ToNode;

/// The state of a session's lease, as far as the client knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Lease {
    /// The session has no time to live, or no answer has arrived yet.
    #[default]
    None,
    /// The cluster will not end the session before this time. An `Instant` stands still while the
    /// machine is suspended, so the client moves this time back within a second of a wake-up.
    Until(Instant),
    /// The session has ended, and none of its requests will be applied any more.
    Over,
}

/// The number of keep-alives per time to live, if none is lost.
const KEEP_ALIVES_PER_TTL: u32 = 4;

/// The delay before resending a rejected keep-alive or an unanswered `End`. The delay is short
/// because a new leader rejects both at first, and its term may be brief.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The maximum number of unanswered keep-alives that are remembered.
const UNANSWERED_MAX: usize = 64;

/// Sends keep-alives and computes the lease.
#[derive(Debug)]
pub(super) struct LeaseState {
    ttl: Duration,
    lease: Lease,
    /// The sending times of the unanswered keep-alives, by id.
    asked: BTreeMap<u64, Instant>,
    /// The id of the latest keep-alive.
    last: u64,
    /// The time of the next keep-alive or `End` message; `None` until the first one is needed.
    due: Option<Instant>,
    /// Whether the client has asked to end the session and waits for the confirmation.
    is_ending: bool,
    /// Whether the leader had no room for the session, which therefore never gets a lease.
    is_refused: bool,
    wake_up: Option<WakeUp>,
}

/// The end of this machine's latest suspension.
#[derive(Clone, Copy, Debug)]
struct WakeUp {
    noticed_at: Instant,
    /// The length of all suspensions so far, up to the time to live.
    asleep: Duration,
}

impl LeaseState {
    /// Creates the lease state for a session with this time to live; zero means for ever.
    pub(super) fn new(ttl: Duration) -> LeaseState {
        LeaseState {
            ttl,
            lease: Lease::None,
            asked: BTreeMap::new(),
            last: 0,
            due: None,
            is_ending: false,
            is_refused: false,
            wake_up: None,
        }
    }

    pub(super) fn ttl(&self) -> Duration {
        self.ttl
    }

    pub(super) fn lease(&self) -> Lease {
        self.lease
    }

    /// Whether the session has a time to live and has not ended.
    pub(super) fn is_active(&self) -> bool {
        !self.ttl.is_zero() && self.lease != Lease::Over
    }

    /// Extends the lease after a request was applied. `sent_at` is when it was first sent.
    pub(super) fn on_applied(&mut self, sent_at: Instant) {
        // A late reply must not revive a lease that is over, nor promise one that is being ended.
        if self.is_active() && !self.is_refused {
            self.extend(sent_at);
        }
    }

    /// Handles the answer to a keep-alive. Returns whether the answer was new.
    pub(super) fn on_alive(&mut self, id: u64) -> bool {
        let Some(at) = self.asked.remove(&id) else { return false };
        if !self.is_active() {
            return false;
        }
        // The answers to earlier keep-alives could not extend the lease any further.
        self.asked = self.asked.split_off(&id);
        // The lease counts from this keep-alive. The leader may not have seen the later ones.
        self.extend(at);
        true
    }

    /// Whether a keep-alive or the end of the session is unanswered.
    pub(super) fn is_waiting(&self) -> bool {
        !self.asked.is_empty() || self.is_ending
    }

    /// Shortens the lease by the time that this machine was suspended, and renews it at once.
    pub(super) fn on_wake_up(&mut self, asleep: Duration, now: Instant) {
        if let Lease::Until(until) = &mut self.lease {
            *until -= asleep.min(self.ttl);
        }
        self.due = self.due.map(|due| due.min(now));
        let earlier = self.wake_up.map_or(Duration::ZERO, |last| last.asleep);
        self.wake_up = Some(WakeUp { noticed_at: now, asleep: (earlier + asleep).min(self.ttl) });
    }

    fn extend(&mut self, mut sent_at: Instant) {
        // A message from before a suspension is older than its `Instant` shows.
        if let Some(wake_up) = self.wake_up
            && sent_at < wake_up.noticed_at
        {
            sent_at -= wake_up.asleep;
        }
        let until = sent_at + self.ttl;
        let held = match self.lease {
            Lease::Until(held) => held,
            Lease::None | Lease::Over => until,
        };
        // Answers arrive in any order, and an older one must not shorten the lease.
        self.lease = Lease::Until(held.max(until));
        // An extended lease postpones the next keep-alive, but not a pending `End` message.
        let next = if self.is_ending { sent_at } else { sent_at + self.ttl / KEEP_ALIVES_PER_TTL };
        self.due = Some(self.due.map_or(next, |due| due.max(next)));
    }

    pub(super) fn on_ended(&mut self) {
        self.lease = Lease::Over;
        self.asked.clear();
        self.is_ending = false;
    }

    /// Begins to end a session that the leader had no room for. The leader ends it too, but may
    /// fail before that is decided.
    pub(super) fn on_refused(&mut self, now: Instant) {
        // The reply to a later request has promised a lease, which the client must not break.
        if self.lease != Lease::None {
            return;
        }
        self.is_refused = true;
        self.is_ending = self.is_active();
        self.due = Some(now + RETRY_DELAY);
    }

    /// Schedules an early resend of the keep-alive, which the node has rejected as busy.
    pub(super) fn on_busy(&mut self, now: Instant) {
        self.due = self.due.map(|due| due.min(now + RETRY_DELAY));
    }

    /// Begins to end the session, and returns the message to send now.
    pub(super) fn end(&mut self, now: Instant) -> Option<ToNode> {
        self.is_ending = true;
        self.due = Some(now);
        self.overdue(now)
    }

    /// Schedules the `End` message for the moment when the first request is applied.
    pub(super) fn end_when_applied(&mut self) {
        self.is_ending = true;
    }

    /// The time of the next keep-alive or `End` message, if one is scheduled.
    pub(super) fn due_at(&self) -> Option<Instant> {
        if self.is_active() { self.due } else { None }
    }

    /// Returns the keep-alive or `End` message that is due, if any.
    pub(super) fn overdue(&mut self, now: Instant) -> Option<ToNode> {
        if self.due.is_some_and(|due| due <= now) { self.ask(now) } else { None }
    }

    /// Returns the keep-alive or `End` message for a new connection, if the session needs one.
    pub(super) fn on_connected(&mut self, now: Instant) -> Option<ToNode> {
        // Before the first reply, the cluster may not know the session, and would report it as
        // ended.
        if self.due.is_some() { self.ask(now) } else { None }
    }

    /// Returns the next keep-alive or `End` message, and schedules its retry.
    fn ask(&mut self, now: Instant) -> Option<ToNode> {
        if !self.is_active() {
            return None;
        }
        // Retries come at twice the rate of keep-alives, so the lease survives several losses.
        let again = self.ttl / KEEP_ALIVES_PER_TTL / 2;
        if self.is_ending {
            self.due = Some(now + again.min(RETRY_DELAY));
            return Some(ToNode::End);
        }
        self.due = Some(now + again);
        self.last += 1;
        self.asked.insert(self.last, now);
        // A long outage must not fill the memory. The oldest answer would extend the lease least.
        if self.asked.len() > UNANSWERED_MAX {
            self.asked.pop_first();
        }
        Some(ToNode::KeepAlive { id: self.last })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TTL: Duration = Duration::from_millis(800);

    fn asked(message: Option<ToNode>) -> u64 {
        match message {
            Some(ToNode::KeepAlive { id }) => id,
            message => panic!("a keep-alive is due, not {message:?}"),
        }
    }

    /// Fails if the lease is counted from the arrival of the answer or from the latest keep-alive,
    /// if an older answer shortens the lease, or if keep-alives are sent before the session exists.
    #[test]
    fn it_is_counted_from_when_the_answered_keep_alive_was_sent() {
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);
        let mut lease_state = LeaseState::new(TTL);
        assert_eq!((lease_state.overdue(at(900)), lease_state.on_connected(at(900))), (None, None));
        lease_state.on_applied(start);
        assert_eq!(lease_state.lease(), Lease::Until(at(800)));
        assert_eq!(lease_state.overdue(at(199)), None);
        let first = asked(lease_state.overdue(at(200)));
        assert_eq!(lease_state.overdue(at(299)), None);
        let second = asked(lease_state.overdue(at(300)));
        assert!(lease_state.on_alive(first));
        assert_eq!(lease_state.lease(), Lease::Until(at(1000)));
        assert!(lease_state.on_alive(second));
        assert!(!lease_state.on_alive(second), "once");
        lease_state.on_applied(at(100));
        assert_eq!(lease_state.lease(), Lease::Until(at(1100)));
    }

    /// Fails if a suspension does not shorten the lease or delays its renewal, or if an answer to
    /// an earlier keep-alive or request restores the lost time.
    #[test]
    fn time_asleep_counts_against_the_lease() {
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);
        let mut lease_state = LeaseState::new(TTL);
        lease_state.on_applied(start);
        let before = asked(lease_state.overdue(at(200)));
        for (asleep, noticed_at) in [(400, 210), (100, 220)] {
            lease_state.on_wake_up(Duration::from_millis(asleep), at(noticed_at));
        }
        assert_eq!(lease_state.lease(), Lease::Until(at(300)));
        let after = asked(lease_state.overdue(at(220)));
        lease_state.on_applied(at(100));
        assert_eq!(lease_state.lease(), Lease::Until(at(400)));
        assert!(lease_state.on_alive(before));
        assert_eq!(lease_state.lease(), Lease::Until(at(500)));
        assert!(lease_state.on_alive(after));
        assert_eq!(lease_state.lease(), Lease::Until(at(1020)));
    }

    /// Fails if a rejected keep-alive is not retried early, or if a keep-alive is sent before it is
    /// due.
    #[test]
    fn a_rejected_keep_alive_is_resent_soon() {
        let start = Instant::now();
        let mut lease_state = LeaseState::new(TTL * 100);
        lease_state.on_busy(start);
        assert_eq!(lease_state.overdue(start + TTL), None);
        lease_state.on_applied(start);
        let asked_at = start + TTL * 25;
        asked(lease_state.overdue(asked_at));
        assert_eq!(lease_state.overdue(asked_at + RETRY_DELAY), None);
        lease_state.on_busy(asked_at);
        asked(lease_state.overdue(asked_at + RETRY_DELAY));
    }

    /// Fails if an ended session becomes active again, if `End` is not retried faster than a
    /// keep-alive, or if a session without a time to live sends keep-alives.
    #[test]
    fn what_is_over_stays_over() {
        let start = Instant::now();
        let mut lease_state = LeaseState::new(TTL);
        lease_state.on_applied(start);
        let id = asked(lease_state.overdue(start + TTL));
        assert_eq!(lease_state.end(start + TTL), Some(ToNode::End));
        assert_eq!(lease_state.overdue(start + TTL), None);
        assert_eq!(lease_state.overdue(start + TTL + RETRY_DELAY), Some(ToNode::End));
        lease_state.on_ended();
        lease_state.on_applied(start + TTL);
        assert!(!lease_state.on_alive(id));
        assert_eq!((lease_state.lease(), lease_state.end(start + TTL)), (Lease::Over, None));
        let mut lease_state = LeaseState::new(Duration::ZERO);
        lease_state.on_applied(start);
        assert_eq!((lease_state.lease(), lease_state.overdue(start + TTL)), (Lease::None, None));
    }
}
