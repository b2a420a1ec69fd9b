//! The session: keeps the unanswered requests and chooses the messages to send. This module uses no
//! socket and no random numbers, and the caller passes the time to every method. So the simulator
//! can run it (`stepped`).
//!
//! Invariants: requests are always sent in the order of their numbers, and a request is forgotten
//! only when its reply has arrived or can never come.
//!
//! A request that its caller has *withdrawn* is never sent again. But the cluster applies no later
//! request before that number. So if the session goes on, it sends a command without an effect
//! under the number. The cluster applies whichever of the two arrives first.

#[cfg(feature = "sim")]
pub(crate) mod stepped;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, broadcast, mpsc, oneshot};
use tokio::time::Instant;

use super::feed::{Feed, Taken};
use super::lease::{Keeper, Lease};
use super::questions::{Asked, Questions};
use super::retry::{Pace, RetryTimer};
use super::{Answer, Error, IN_FLIGHT_MAX, Notice, Page, Reply};
use crate::paxos::{ClientId, NodeId, Request, RequestNumber, Slot};
use crate::wire::client::{Entry, FromNode, Outcome, Refusal, ToNode};

#[derive(Debug)]
pub(super) struct Session {
    id: ClientId,
    requests: BTreeMap<RequestNumber, (Unanswered, RetryTimer)>,
    questions: Questions,
    feed: Option<Feed>,
    lost: bool,
    pace: Pace,
    retried: u64,
    keeper: Keeper,
    notices: broadcast::Sender<Notice>,
    /// The callers that wait for the end of the session.
    on_ended: Vec<oneshot::Sender<()>>,
    /// Whether requests may overtake each other. Then a gap in their numbers is normal.
    overtakes: bool,
}

/// A request whose reply has not arrived.
#[derive(Debug)]
pub(super) struct Unanswered {
    pub(super) body: Bytes,
    /// The command without an effect that replaces `body` when the caller has gone. Without one,
    /// the request outlives its caller.
    pub(super) no_op: Option<Bytes>,
    /// Informs the caller when the request is known to be in a leader's queue.
    pub(super) on_queued: Option<oneshot::Sender<()>>,
    pub(super) on_reply: oneshot::Sender<Answer>,
    /// The request's place in the window of unanswered requests.
    pub(super) place: OwnedSemaphorePermit,
}

impl Unanswered {
    fn is_withdrawn(&self) -> bool {
        self.no_op.is_some() && self.on_reply.is_closed()
    }
}

/// What a session waits for. Each variant may include the earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Awaited {
    Nothing,
    /// The next entries of a subscription.
    Entries,
    /// Answers that need a leader.
    Answers,
}

/// The driver's next step after a message, besides sending the session's messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Advice {
    /// Do nothing.
    Stay,
    /// Do nothing. An expected answer has arrived.
    Onward,
    /// Do nothing. The subscription has advanced.
    Advanced,
    /// The node reports the leader, or that it knows none.
    Leader(Option<NodeId>),
    /// The node did not accept something, because it does not lead yet or any more. It reports the
    /// leader, or that it knows none.
    Refused(Option<NodeId>),
    /// The node did not accept something, so send everything again a little later.
    Again,
    /// Leave the node, because its messages are invalid.
    Leave(&'static str),
}

impl Session {
    /// Creates a session with this time to live (zero means for ever). `overtakes` says whether its
    /// requests may overtake each other.
    pub(super) fn new(
        id: ClientId,
        ttl: Duration,
        overtakes: bool,
        notices: broadcast::Sender<Notice>,
    ) -> Session {
        Session {
            id,
            requests: BTreeMap::new(),
            questions: Questions::default(),
            feed: None,
            lost: false,
            pace: Pace::default(),
            retried: 0,
            keeper: Keeper::new(ttl),
            notices,
            on_ended: Vec::new(),
            overtakes,
        }
    }

    /// Adds a new request, and returns the message to send now.
    pub(super) fn submit(
        &mut self,
        number: RequestNumber,
        request: Unanswered,
        now: Instant,
    ) -> Option<ToNode> {
        if self.lost {
            // The caller may have stopped waiting.
            let _ = request.on_reply.send(Err(Error::UnknownSession));
            return None;
        }
        self.requests.insert(number, (request, RetryTimer::new(self.pace, now)));
        self.request(number)
    }

    /// Adds a new query, and returns the message to send now.
    pub(super) fn ask(&mut self, asked: Asked, now: Instant) -> ToNode {
        self.questions.ask(asked, self.pace, now)
    }

    /// Begins to end the session, and returns the message to send now.
    ///
    /// The end waits for the first reply. Until then a node may not know the session and report
    /// that it has ended, although the first request is under way and will still begin it.
    pub(super) fn end(&mut self, on_ended: oneshot::Sender<()>, now: Instant) -> Option<ToNode> {
        if !self.keeper.is_kept() {
            // The session has no lease to end, or has already ended.
            let _ = on_ended.send(());
            return None;
        }
        self.on_ended.push(on_ended);
        if self.lease() == Lease::None && !self.requests.is_empty() {
            self.keeper.end_when_applied();
            return None;
        }
        self.keeper.end(now)
    }

    /// Renews the lease for a caller that waits, and returns the message to send now.
    pub(super) fn keep_alive(
        &mut self,
        after: u64,
        on_alive: oneshot::Sender<Result<(), Error>>,
        now: Instant,
    ) -> Option<ToNode> {
        self.keeper.renew(after, on_alive, now)
    }

    pub(super) fn lease(&self) -> Lease {
        self.keeper.lease()
    }

    /// Replaces the subscription with a new one, and returns the message to send now.
    pub(super) fn subscribe(
        &mut self,
        from: Slot,
        pages: mpsc::Sender<Page>,
        now: Instant,
    ) -> ToNode {
        self.feed.insert(Feed::new(pages, from, now)).begin(now)
    }

    /// Returns all messages for a node that does not know this session yet.
    pub(super) fn introduction(&mut self, now: Instant) -> Vec<ToNode> {
        let feed = self.feed.as_mut().map(|feed| feed.begin(now));
        let alive = self.keeper.introduce(now);
        self.on_news();
        feed.into_iter().chain(alive).chain(self.everything(now)).collect()
    }

    /// Resets the repetition times, because the client talks to another node or to a new leader.
    pub(super) fn on_news(&mut self) {
        self.requests.values_mut().for_each(|(_, repeat)| repeat.on_news());
        self.questions.on_news();
    }

    /// Returns all unanswered requests, in the order of their numbers, and all unanswered queries.
    pub(super) fn everything(&mut self, now: Instant) -> Vec<ToNode> {
        self.unanswered_where(|repeat| {
            repeat.on_said(now);
            true
        })
    }

    /// Returns all messages whose answer is late, and a request for a subscription without
    /// progress.
    pub(super) fn overdue(&mut self, now: Instant) -> Vec<ToNode> {
        let feed = self.feed.as_mut().and_then(|feed| feed.overdue(now));
        let late = self.unanswered_where(|repeat| {
            let is_due = repeat.is_due(now);
            if is_due {
                repeat.on_late(now);
            }
            is_due
        });
        let alive = self.keeper.overdue(now);
        feed.into_iter().chain(alive).chain(late).collect()
    }

    /// Whether only requests can become overdue soon. Questions, leases and a subscription that
    /// misses a page have short timers of their own.
    pub(super) fn has_only_requests(&self) -> bool {
        let has_questions = self.questions.are_open() || !self.on_ended.is_empty();
        self.feed.as_ref().is_none_or(Feed::is_steady)
            && !has_questions
            && self.keeper.ttl().is_zero()
    }

    /// The time at which the first of the requests sent until now becomes overdue.
    pub(super) fn requests_due_at(&self) -> Option<Instant> {
        self.requests.values().map(|(_, repeat)| repeat.due_at()).min()
    }

    /// Returns the unanswered requests, in the order of their numbers, and queries for which
    /// `is_said` returns true.
    fn unanswered_where(
        &mut self,
        mut is_said: impl FnMut(&mut RetryTimer) -> bool,
    ) -> Vec<ToNode> {
        let mut numbers = Vec::new();
        for (number, (_, repeat)) in &mut self.requests {
            let is_anew = !repeat.is_repeated();
            if is_said(repeat) {
                numbers.push(*number);
                self.retried += u64::from(is_anew);
            }
        }
        let requests = numbers.into_iter().filter_map(|number| self.request(number));
        let mut said: Vec<ToNode> = requests.collect();
        said.extend(self.questions.where_due(is_said));
        said
    }

    /// Whether all requests are answered and the session has no lease, so that it may be forgotten.
    pub(super) fn may_be_forgotten(&self) -> bool {
        self.requests.is_empty() && !self.lost && self.keeper.ttl().is_zero()
    }

    pub(super) fn unanswered(&self) -> usize {
        self.requests.len()
    }

    /// Whether an unanswered request was withdrawn.
    pub(super) fn has_withdrawn(&self) -> bool {
        self.requests.values().any(|(request, _)| request.is_withdrawn())
    }

    pub(super) fn awaited(&self) -> Awaited {
        let has_requests = self.needs(RequestNumber(0));
        if has_requests || self.questions.are_open() || self.keeper.is_waiting() {
            Awaited::Answers
        } else if self.feed.as_ref().is_some_and(Feed::is_waiting) {
            Awaited::Entries
        } else {
            Awaited::Nothing
        }
    }

    /// Whether anybody waits until the request with this number, or a later one, is applied.
    fn needs(&self, number: RequestNumber) -> bool {
        let mut later = self.requests.range(number..).rev();
        later.any(|(_, (request, _))| !request.is_withdrawn())
            || self.requests.len() >= IN_FLIGHT_MAX
            || !self.on_ended.is_empty()
    }

    /// Returns the present form of a retry that has waited, during which its caller may have gone.
    pub(super) fn refresh(&self, retry: ToNode) -> Option<ToNode> {
        match retry {
            ToNode::Request(request) => self.request(request.number),
            ToNode::Query { id, .. } | ToNode::Lease { id, .. } => {
                self.questions.is_open(id).then_some(retry)
            }
            other => Some(other),
        }
    }

    pub(super) fn retried(&self) -> u64 {
        self.retried
    }

    pub(super) fn hear(&mut self, message: FromNode, now: Instant) -> Advice {
        match message {
            FromNode::Leader(leader) => Advice::Leader(leader),
            FromNode::Queued(number) => self.on_queued(number),
            FromNode::Reply { number, slot, outcome } => match outcome {
                Outcome::Applied(body) => self.on_reply(number, slot, Ok(Some(body)), now),
                Outcome::Forgotten => self.on_reply(number, slot, Ok(None), now),
                Outcome::UnknownSession => self.lose(),
            },
            FromNode::ReplyTooLong { number, slot } => {
                self.on_reply(number, slot, Err(Error::REPLY_TOO_LONG), now)
            }
            FromNode::Rejected { number: RequestNumber(0), why: Refusal::Busy } => {
                self.keeper.on_busy(now);
                Advice::Stay
            }
            FromNode::Rejected { why, .. } => self.on_refusal(&why),
            FromNode::Entries { first, next, entries } => {
                self.on_entries(first, next, entries, now)
            }
            FromNode::EntryTooLong { slot } => {
                // If the page before the entry was lost, the feed asks for it again.
                self.feed.take_if(|feed| feed.cursor() == slot);
                Advice::Stay
            }
            FromNode::Answer { id, result: Ok(body) } => self.on_answer(id, Ok(body), now),
            FromNode::Answer { result: Err(why), .. } => unanswered_since(&why),
            FromNode::AnswerTooLong { id } => self.on_answer(id, Err(Error::REPLY_TOO_LONG), now),
            FromNode::Pulse => Advice::Stay,
            FromNode::Alive { id } if self.keeper.on_alive(id) => Advice::Onward,
            FromNode::Alive { .. } => Advice::Stay,
            FromNode::Ended => self.lose(),
            FromNode::Notice { slot, body } => {
                // There may be no subscriber.
                let _ = self.notices.send(Notice { slot, body });
                Advice::Stay
            }
            FromNode::Left { id, result } => self.on_left(id, result, now),
            FromNode::Status { .. }
            | FromNode::Done { .. }
            | FromNode::Guests { .. }
            | FromNode::Snapshot { .. }
            | FromNode::Members { .. } => Advice::Leave("it answers what was not asked"),
        }
    }

    fn request(&self, number: RequestNumber) -> Option<ToNode> {
        let (lowest, _) = self.requests.first_key_value()?;
        let (unanswered, _) = self.requests.get(&number)?;
        let body = match unanswered.is_withdrawn() {
            true => unanswered.no_op.as_ref().filter(|_| self.needs(number))?,
            false => &unanswered.body,
        };
        Some(ToNode::Request(Request {
            client: self.id,
            number,
            low_water: *lowest,
            ttl_ms: self.keeper.ttl().as_millis() as u64,
            time_ms: 0,
            body: body.clone(),
        }))
    }

    fn on_queued(&mut self, number: RequestNumber) -> Advice {
        match self.requests.get_mut(&number) {
            Some((unanswered, _)) if unanswered.on_queued.is_some() => {
                announce(&mut unanswered.on_queued);
                Advice::Onward
            }
            Some(_) | None => Advice::Stay,
        }
    }

    /// Completes a request that was applied in this slot.
    fn on_reply(
        &mut self,
        number: RequestNumber,
        slot: Slot,
        body: Result<Option<Bytes>, Error>,
        now: Instant,
    ) -> Advice {
        let Some((mut unanswered, said)) = self.requests.remove(&number) else {
            return Advice::Stay;
        };
        self.pace.on_answer(&said, now);
        self.keeper.on_applied(said.first_said());
        if let Some(feed) = &mut self.feed {
            feed.expect(slot.next(), now);
        }
        announce(&mut unanswered.on_queued);
        drop(unanswered.place);
        // The caller may have stopped waiting.
        let _ = unanswered.on_reply.send(body.map(|body| Reply { slot, body }));
        Advice::Onward
    }

    fn on_refusal(&mut self, why: &Refusal) -> Advice {
        match why {
            Refusal::NotLeader(leader) => Advice::Refused(*leader),
            Refusal::Gap(_) if self.overtakes => Advice::Stay,
            Refusal::Busy | Refusal::Gap(_) => Advice::Again,
            Refusal::UnknownSession => self.lose(),
            // The driver handles this before.
            Refusal::Denied(_) => Advice::Stay,
        }
    }

    /// Fails all unanswered requests, because the session has ended and they will never be applied.
    fn lose(&mut self) -> Advice {
        self.lost = true;
        self.keeper.on_over();
        for on_ended in self.on_ended.drain(..) {
            let _ = on_ended.send(());
        }
        for (unanswered, _) in std::mem::take(&mut self.requests).into_values() {
            let _ = unanswered.on_reply.send(Err(Error::UnknownSession));
        }
        Advice::Stay
    }

    fn on_answer(&mut self, id: u64, result: Result<Bytes, Error>, now: Instant) -> Advice {
        let Some(asked) = self.answered(id, now) else { return Advice::Stay };
        if let Asked::Machine(_, on_answer) = asked {
            // The caller may have stopped waiting.
            let _ = on_answer.send(result);
        }
        Advice::Onward
    }

    fn on_left(&mut self, id: u64, result: Result<Option<u64>, Refusal>, now: Instant) -> Advice {
        match result {
            Ok(left) => {
                let Some(asked) = self.answered(id, now) else { return Advice::Stay };
                if let Asked::Lease(_, on_answer) = asked {
                    let _ = on_answer.send(left);
                }
                Advice::Onward
            }
            Err(why) => unanswered_since(&why),
        }
    }

    /// Removes and returns the query with this id, which is now answered.
    fn answered(&mut self, id: u64, now: Instant) -> Option<Asked> {
        let (asked, said) = self.questions.answered(id)?;
        self.pace.on_answer(&said, now);
        Some(asked)
    }

    fn on_entries(&mut self, first: Slot, next: Slot, entries: Vec<Entry>, now: Instant) -> Advice {
        let Some(feed) = &mut self.feed else { return Advice::Stay };
        let cursor = feed.cursor();
        match feed.take(first, next, entries, now) {
            Taken::Absurd => return Advice::Leave("its entries are out of order"),
            Taken::Well if feed.cursor() > cursor => return Advice::Advanced,
            Taken::Well => (),
            Taken::Unwanted => self.feed = None,
        }
        Advice::Stay
    }
}

/// Returns the next step after a node did not accept a query.
fn unanswered_since(why: &Refusal) -> Advice {
    match why {
        Refusal::NotLeader(leader) => Advice::Refused(*leader),
        Refusal::Busy | Refusal::Gap(_) | Refusal::UnknownSession | Refusal::Denied(_) => {
            Advice::Again
        }
    }
}

fn announce(on_queued: &mut Option<oneshot::Sender<()>>) {
    if let Some(on_queued) = on_queued.take() {
        // The caller may have stopped waiting.
        let _ = on_queued.send(());
    }
}
