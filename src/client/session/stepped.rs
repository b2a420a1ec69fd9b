//! A session that the simulator drives step by step, without a task, a socket or a real clock.
//!
//! [`Stepped`] replaces the `Client` handle: it holds the callers' ends of the session's channels,
//! and returns their results. Times are simulated milliseconds. The [`Router`] needs no such
//! wrapper, only an [`Epoch`] to convert times.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Semaphore, broadcast, mpsc, oneshot};
use tokio::time::Instant;

pub(crate) use super::{Action, Awaited};
use super::{Session, Unanswered};
use crate::client::questions::PendingQuery;
pub(crate) use crate::client::route::Route;
pub(crate) use crate::client::router::{CONNECT_TIMEOUT, Router};
use crate::client::{Answer, Error, IN_FLIGHT_MAX, Lease, Notice, Page, Reply};
use crate::paxos::{ClientId, NodeId, Request, RequestNumber, Slot};
use crate::wire::client::{FromNode, ToNode};

/// The maximum number of unread pages. It is small, so that streams pause.
const PAGES_MAX: usize = 6;

/// The `Instant` that represents simulated time 0. Its value has no effect, because the client uses
/// only differences between instants.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Epoch(Instant);

impl Epoch {
    pub(crate) fn new() -> Epoch {
        Epoch(Instant::now())
    }

    pub(crate) fn at(self, now_ms: u64) -> Instant {
        self.0 + Duration::from_millis(now_ms)
    }
}

/// A client session for the simulator, together with the callers' ends of its channels.
#[derive(Debug)]
pub(crate) struct Stepped {
    session: Session,
    epoch: Epoch,
    last: RequestNumber,
    window: Arc<Semaphore>,
    replies: Vec<(RequestNumber, oneshot::Receiver<Answer>)>,
    answer: Option<oneshot::Receiver<Result<Bytes, Error>>>,
    notices: broadcast::Receiver<Notice>,
    pages: Option<mpsc::Receiver<Page>>,
}

/// A result that the session hands to its callers.
#[derive(Debug)]
pub(crate) enum Delivery {
    Reply(RequestNumber, Reply),
    /// The answer to the latest query.
    Answer(Bytes),
    Notice(Notice),
    /// The session has ended, and its unanswered requests have failed.
    Ended,
}

impl Stepped {
    /// Opens a session whose next request gets the number after `after`, like
    /// [`Client::resume`](crate::client::Client::resume).
    pub(crate) fn open(id: ClientId, after: u64, ttl_ms: u64, may_reorder: bool) -> Stepped {
        let (notify, notices) = broadcast::channel(1);
        Stepped {
            session: Session::new(id, Duration::from_millis(ttl_ms), may_reorder, notify),
            epoch: Epoch::new(),
            last: RequestNumber(after),
            window: Arc::new(Semaphore::new(IN_FLIGHT_MAX)),
            replies: Vec::new(),
            answer: None,
            notices,
            pages: None,
        }
    }

    fn at(&self, now_ms: u64) -> Instant {
        self.epoch.at(now_ms)
    }

    /// Adds a request. Returns its number, and the message to send now.
    /// A request with a `no_op` can be [withdrawn](Stepped::withdraw).
    pub(crate) fn submit(
        &mut self,
        body: Bytes,
        no_op: Option<Bytes>,
        now_ms: u64,
    ) -> (RequestNumber, Option<ToNode>) {
        let permit = Arc::clone(&self.window).try_acquire_owned().expect("the window is not full");
        let (on_reply, reply) = oneshot::channel();
        self.last.0 += 1;
        self.replies.push((self.last, reply));
        let request =
            Unanswered { body, no_op, on_queued: None, on_reply, on_applied: None, permit };
        (self.last, self.session.submit(self.last, request, self.at(now_ms)))
    }

    /// Stops waiting for the reply to a request.
    pub(crate) fn withdraw(&mut self, withdrawn: RequestNumber) {
        self.replies.retain(|(number, _)| *number != withdrawn);
    }

    /// Adds a query in place of the previous one, and returns the message to send now.
    pub(crate) fn query(&mut self, body: Bytes, now_ms: u64) -> ToNode {
        let (on_answer, answer) = oneshot::channel();
        self.answer = Some(answer);
        self.session.ask(PendingQuery::Machine(body, on_answer), self.at(now_ms))
    }

    /// Stops waiting for the answer to the query.
    pub(crate) fn cancel_query(&mut self) {
        self.answer = None;
    }

    /// Subscribes to the archive, and returns the message to send now.
    pub(crate) fn subscribe(&mut self, from: Slot, now_ms: u64) -> ToNode {
        let (feed, pages) = mpsc::channel(PAGES_MAX);
        self.pages = Some(pages);
        self.session.subscribe(from, feed, self.at(now_ms))
    }

    pub(crate) fn is_subscribed(&self) -> bool {
        self.pages.is_some()
    }

    /// Returns the next unread page of the subscription.
    pub(crate) fn next_page(&mut self) -> Option<Page> {
        self.pages.as_mut()?.try_recv().ok()
    }

    /// Forgets a subscription that has ended and is read out. Returns the history's first slot.
    pub(crate) fn take_end_of_stream(&mut self) -> Option<Slot> {
        self.pages.take_if(|pages| pages.is_closed() && pages.is_empty())?;
        Some(self.session.gaps.first_slot())
    }

    pub(crate) fn has_lease(&self) -> bool {
        self.session.has_lease()
    }

    pub(crate) fn awaited(&self) -> Awaited {
        self.session.awaited()
    }

    /// Begins to end the session, and returns the message to send now.
    pub(crate) fn end(&mut self, now_ms: u64) -> Option<ToNode> {
        self.session.end(oneshot::channel().0, self.at(now_ms))
    }

    /// Records the leader and the decided slot that the connected node reports.
    pub(crate) fn on_status(&mut self, leader: Option<NodeId>, decided: Option<Slot>) {
        self.session.on_handshake(leader, decided);
    }

    /// Returns the messages for a new connection.
    pub(crate) fn on_connected(&mut self, now_ms: u64) -> Vec<ToNode> {
        self.session.on_connected(self.at(now_ms))
    }

    /// Returns all unanswered requests and queries.
    pub(crate) fn resend_all(&mut self, now_ms: u64) -> Vec<ToNode> {
        self.session.resend_all(self.at(now_ms))
    }

    /// Returns the retries and the keep-alive that are due.
    pub(crate) fn overdue(&mut self, now_ms: u64) -> Vec<ToNode> {
        self.session.overdue(self.at(now_ms))
    }

    /// Handles a node's message. Returns the driver's next action, and the results for callers.
    pub(crate) fn on_message(&mut self, message: FromNode, now_ms: u64) -> (Action, Vec<Delivery>) {
        let was_over = self.is_over();
        let advice = self.session.on_message(message, self.at(now_ms));
        let mut results = Vec::new();
        self.replies.retain_mut(|(number, reply)| {
            let Ok(result) = reply.try_recv() else { return true };
            results.extend(result.ok().map(|reply| Delivery::Reply(*number, reply)));
            false
        });
        if let Some(Ok(Ok(body))) = self.answer.as_mut().map(oneshot::Receiver::try_recv) {
            self.answer = None;
            results.push(Delivery::Answer(body));
        }
        if !self.notices.is_empty() {
            results.extend(self.notices.try_recv().ok().map(Delivery::Notice));
        }
        if !was_over && self.is_over() {
            results.push(Delivery::Ended);
        }
        (advice, results)
    }

    /// Iterates over the unanswered requests, without counting them as sent.
    pub(crate) fn unanswered(&self) -> impl Iterator<Item = Request> {
        self.session.requests.keys().filter_map(|it| self.session.request(*it))
    }

    /// Returns the time at which the lease expires, if the session has one.
    pub(crate) fn lease_ms(&self) -> Option<u64> {
        let Lease::Until(until) = self.session.lease() else { return None };
        Some((until - self.epoch.0).as_millis() as u64)
    }

    /// Whether the session knows that it has ended.
    pub(crate) fn is_over(&self) -> bool {
        self.session.lease() == Lease::Over
    }
}
