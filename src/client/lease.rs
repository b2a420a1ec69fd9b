//! The client's view of its session's lease: the time until which the session cannot end.
//!
//! The servers count the time to live from a later moment than the one at which the answered
//! keep-alive was *sent*. The client counts from the time of sending, so its lease ends first, as
//! long as both clocks run at the same speed. Users of a lease must leave a margin for clocks that
//! run faster. The caller passes the time to every method.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::Instant;

use super::Error;
use crate::wire::client::ToNode;

/// The client's knowledge of its session's lease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Lease {
    /// The session has no time to live, or no answer has arrived yet.
    #[default]
    None,
    /// The cluster will not end the session before this time.
    Until(Instant),
    /// The session has ended, and none of its requests will be applied any more.
    Over,
}

/// The number of keep-alives during a time to live, if each is answered.
const KEEP_ALIVES: u32 = 4;

/// The delay before the client repeats a keep-alive that a node did not accept, or an unanswered
/// end of the session. A new leader accepts neither message at first, and may not lead for long.
const SOON: Duration = Duration::from_millis(100);

/// The maximum number of unanswered keep-alives that are remembered.
const ASKED_MAX: usize = 64;

/// Sends keep-alives and computes the lease.
#[derive(Debug)]
pub(super) struct Keeper {
    ttl: Duration,
    lease: Lease,
    /// The sending times of the unanswered keep-alives, by id.
    asked: BTreeMap<u64, Instant>,
    last: u64,
    due: Option<Instant>,
    /// Whether the client has asked to end the session and waits for the confirmation.
    is_ending: bool,
    /// The callers that wait for the next renewal.
    callers: Vec<oneshot::Sender<Result<(), Error>>>,
}

impl Keeper {
    /// Creates the keeper of a session with this time to live; zero means for ever.
    pub(super) fn new(ttl: Duration) -> Keeper {
        let (lease, asked) = (Lease::None, BTreeMap::new());
        Keeper { ttl, lease, asked, last: 0, due: None, is_ending: false, callers: Vec::new() }
    }

    pub(super) fn ttl(&self) -> Duration {
        self.ttl
    }

    pub(super) fn lease(&self) -> Lease {
        self.lease
    }

    /// Whether the session has a time to live and has not ended.
    pub(super) fn is_kept(&self) -> bool {
        !self.ttl.is_zero() && self.lease != Lease::Over
    }

    /// Extends the lease after a request was applied, which was first sent at `said`.
    pub(super) fn on_applied(&mut self, said: Instant) {
        if self.is_kept() {
            self.extend(said);
        }
    }

    /// Handles the answer to a keep-alive. Returns whether the answer was new.
    pub(super) fn on_alive(&mut self, id: u64) -> bool {
        let Some(said) = self.asked.remove(&id).filter(|_| self.is_kept()) else { return false };
        self.asked = self.asked.split_off(&id);
        self.extend(said);
        self.answer_callers(&Ok(()));
        true
    }

    /// Returns a keep-alive with an id above `after`, for a caller that waits for its answer.
    pub(super) fn renew(
        &mut self,
        after: u64,
        caller: oneshot::Sender<Result<(), Error>>,
        now: Instant,
    ) -> Option<ToNode> {
        self.callers.push(caller);
        if !self.is_kept() {
            self.answer_callers(&Err(Error::UnknownSession));
        }
        // Answers to earlier keep-alives must not count.
        self.asked.clear();
        self.last = self.last.max(after);
        self.ask(now)
    }

    /// Whether a keep-alive or the end of the session is unanswered.
    pub(super) fn is_waiting(&self) -> bool {
        !self.asked.is_empty() || self.is_ending
    }

    /// Whether a caller waits for a renewal.
    fn is_awaited(&self) -> bool {
        !self.callers.is_empty()
    }

    fn answer_callers(&mut self, result: &Result<(), Error>) {
        // A caller may have stopped waiting.
        self.callers.drain(..).for_each(|caller| drop(caller.send(result.clone())));
    }

    fn extend(&mut self, said: Instant) {
        let until = said + self.ttl;
        let held = match self.lease {
            Lease::Until(held) => held,
            Lease::None | Lease::Over => until,
        };
        self.lease = Lease::Until(held.max(until));
        // A lease that is extended postpones the next keep-alive, but not the end of the session.
        let next = if self.is_ending { said } else { said + self.ttl / KEEP_ALIVES };
        self.due = Some(self.due.map_or(next, |due| due.max(next)));
    }

    pub(super) fn on_over(&mut self) {
        self.lease = Lease::Over;
        self.asked.clear();
        self.is_ending = false;
        self.answer_callers(&Err(Error::UnknownSession));
    }

    /// Repeats the keep-alive soon, because the node does not accept it yet.
    pub(super) fn on_busy(&mut self, now: Instant) {
        self.due = self.due.map(|due| due.min(now + SOON));
    }

    /// Begins to end the session, and returns the message to send now.
    pub(super) fn end(&mut self, now: Instant) -> Option<ToNode> {
        self.is_ending = true;
        self.due = Some(now);
        self.overdue(now)
    }

    /// Makes the end of the session due as soon as a request is applied.
    pub(super) fn end_when_applied(&mut self) {
        self.is_ending = true;
    }

    /// Returns the message that is due now, if any.
    pub(super) fn overdue(&mut self, now: Instant) -> Option<ToNode> {
        self.due.filter(|due| *due <= now).and_then(|_| self.ask(now))
    }

    /// Returns the message for a node that does not know this client yet, if the session needs one.
    pub(super) fn introduce(&mut self, now: Instant) -> Option<ToNode> {
        self.due.and_then(|_| self.ask(now))
    }

    /// Returns the next message, and plans to repeat it soon if no answer arrives.
    fn ask(&mut self, now: Instant) -> Option<ToNode> {
        if !self.is_kept() {
            return None;
        }
        let again = self.ttl / KEEP_ALIVES / 2;
        if self.is_ending {
            self.due = Some(now + again.min(SOON));
            return Some(ToNode::End);
        }
        self.due = Some(now + if self.is_awaited() { again.min(SOON) } else { again });
        self.last += 1;
        self.asked.insert(self.last, now);
        if self.asked.len() > ASKED_MAX {
            self.asked.pop_first();
        }
        Some(ToNode::KeepAlive { id: self.last })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TTL: Duration = Duration::from_millis(800);

    fn asked(said: Option<ToNode>) -> u64 {
        match said {
            Some(ToNode::KeepAlive { id }) => id,
            said => panic!("a keep-alive is due, not {said:?}"),
        }
    }

    /// Fails if the lease is counted from the arrival of the answer or from the latest keep-alive,
    /// if an older answer shortens the lease, or if keep-alives are sent before the session exists.
    #[test]
    fn it_is_counted_from_when_the_answered_keep_alive_was_sent() {
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);
        let mut keeper = Keeper::new(TTL);
        assert_eq!((keeper.overdue(at(900)), keeper.introduce(at(900))), (None, None));
        keeper.on_applied(start);
        assert_eq!(keeper.lease(), Lease::Until(at(800)));
        assert_eq!(keeper.overdue(at(199)), None);
        let first = asked(keeper.overdue(at(200)));
        assert_eq!(keeper.overdue(at(299)), None);
        let second = asked(keeper.overdue(at(300)));
        assert!(keeper.on_alive(first));
        assert_eq!(keeper.lease(), Lease::Until(at(1000)));
        assert!(keeper.on_alive(second));
        assert!(!keeper.on_alive(second), "once");
        keeper.on_applied(at(100));
        assert_eq!(keeper.lease(), Lease::Until(at(1100)));
    }

    /// Fails if a keep-alive that a node did not accept is repeated only at the usual time, or if
    /// one is sent although none was due.
    #[test]
    fn what_was_not_taken_is_said_again_soon() {
        let start = Instant::now();
        let mut keeper = Keeper::new(TTL * 100);
        keeper.on_busy(start);
        assert_eq!(keeper.overdue(start + TTL), None);
        keeper.on_applied(start);
        let asked_at = start + TTL * 25;
        asked(keeper.overdue(asked_at));
        assert_eq!(keeper.overdue(asked_at + SOON), None);
        keeper.on_busy(asked_at);
        asked(keeper.overdue(asked_at + SOON));
    }

    /// Fails if a caller gets the answer to an earlier keep-alive or to that of another client, if
    /// its keep-alive is not repeated soon, or if it waits for a session that is over.
    #[test]
    fn a_caller_gets_the_answer_to_its_own_keep_alive() {
        let (start, mut keeper) = (Instant::now(), Keeper::new(TTL * 100));
        keeper.on_applied(start);
        let earlier = asked(keeper.introduce(start));
        let (caller, mut answer) = oneshot::channel();
        assert_eq!(asked(keeper.renew(70, caller, start)), 71);
        assert!(!keeper.on_alive(earlier) && answer.try_recv().is_err());
        let repeated = asked(keeper.overdue(start + SOON));
        assert!(keeper.on_alive(repeated));
        assert_eq!(answer.try_recv(), Ok(Ok(())));
        for _before_and_after_the_end in 0..2 {
            let (caller, mut answer) = oneshot::channel();
            if keeper.renew(0, caller, start).is_some() {
                keeper.on_over();
            }
            assert_eq!(answer.try_recv(), Ok(Err(Error::UnknownSession)));
        }
    }

    /// Fails if an ended session comes back to life, if the end is sent only once or as rarely as a
    /// keep-alive, or if a session without a time to live sends keep-alives.
    #[test]
    fn what_is_over_stays_over() {
        let start = Instant::now();
        let mut keeper = Keeper::new(TTL);
        keeper.on_applied(start);
        let id = asked(keeper.overdue(start + TTL));
        assert_eq!(keeper.end(start + TTL), Some(ToNode::End));
        assert_eq!(keeper.overdue(start + TTL), None);
        assert_eq!(keeper.overdue(start + TTL + SOON), Some(ToNode::End));
        keeper.on_over();
        keeper.on_applied(start + TTL);
        assert!(!keeper.on_alive(id));
        assert_eq!((keeper.lease(), keeper.end(start + TTL)), (Lease::Over, None));
        let mut keeper = Keeper::new(Duration::ZERO);
        keeper.on_applied(start);
        assert_eq!((keeper.lease(), keeper.overdue(start + TTL)), (Lease::None, None));
    }
}
