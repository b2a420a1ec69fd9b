//! Holds back a retry until the original message or its answer is known to be lost. This module
//! reads no clock: methods take the time as an argument.
//!
//! A late answer does not prove a loss. On a slow link, the message or its answer may still be
//! queued, and a retry would make the queue longer. A *barrier* distinguishes loss from delay,
//! because a connection preserves order. A barrier is a `Status` query, which every release
//! answers.
//!
//! The answer to a first barrier proves that the node has read the original message. The answer to
//! a second barrier, sent after a pause, proves that all the node's earlier answers have arrived. A
//! retry is sent only if the message is still unanswered after both barriers.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::retry::{RETRY_TIMEOUT_MAX, backoff};
use crate::paxos::{RequestNumber, Slot};
use crate::wire::client::{FromNode, ToNode};

/// The minimum pause between two barriers, which is also a barrier's minimum timeout.
const PAUSE_MIN: Duration = Duration::from_millis(25);

/// The number of barriers that must be answered before a retry is sent.
const BARRIERS: u64 = 2;

/// The minimum throughput of a working link, in bytes per second.
const RATE_MIN: f64 = 16_000.0;

/// The retries that are held back, and the barrier in flight.
#[derive(Debug)]
pub(super) struct Holdback {
    held: BTreeMap<Key, Held>,
    /// The number of barriers that have begun.
    barriers: u64,
    pending: Option<Barrier>,
    /// The earliest time of the next barrier.
    next_at: Instant,
    /// The time origin for barrier ids: an id is the sending time in microseconds since `epoch`.
    epoch: Instant,
    round_trip: Duration,
    /// The number of bytes that the connection had carried when the last barrier was answered.
    carried: u64,
    /// The first slot of the last subscription, until its first page arrives.
    subscribed: Option<Slot>,
    /// The slot after the last page received for the current subscription.
    streamed: Slot,
    /// For each unanswered request that has timed out: whether a retry was actually sent.
    is_resent: BTreeMap<RequestNumber, bool>,
    /// The number of requests whose retries were all held back.
    spared: u64,
}

/// A retry that waits for its barriers.
#[derive(Debug)]
struct Held {
    retry: ToNode,
    /// The number of barriers that had begun when the retry was first held.
    barriers_before: u64,
}

/// Identifies a message that can be retried. Retries are sent in key order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Key {
    Subscription,
    Request(RequestNumber),
    Query(u64),
}

/// A barrier that was sent and is not answered yet.
#[derive(Clone, Copy, Debug)]
struct Barrier {
    first_sent: Instant,
    due_at: Instant,
    timeouts: u32,
    /// Whether all unanswered messages were resent directly after this barrier.
    precedes_copies: bool,
}

impl Key {
    /// Returns a message's key. Keep-alives and other short messages with short answers have none.
    fn of(message: &ToNode) -> Option<Key> {
        match message {
            ToNode::Subscribe { .. } => Some(Key::Subscription),
            ToNode::Query { id, .. } | ToNode::Lease { id, .. } => Some(Key::Query(*id)),
            other => other.request().map(|request| Key::Request(request.number)),
        }
    }
}

impl Holdback {
    pub(super) fn new(now: Instant) -> Holdback {
        Holdback {
            held: BTreeMap::new(),
            barriers: 0,
            pending: None,
            next_at: now,
            epoch: now,
            round_trip: Duration::ZERO,
            carried: 0,
            subscribed: None,
            streamed: Slot(0),
            is_resent: BTreeMap::new(),
            spared: 0,
        }
    }

    /// Resets the held retries and the barrier for a new connection.
    pub(super) fn on_connected(&mut self, round_trip: Duration, now: Instant) {
        // The session resends everything on a new connection, and the old barrier gets no answer.
        self.held.clear();
        self.pending = None;
        self.next_at = now;
        self.round_trip = round_trip;
        self.carried = 0;
    }

    /// Drops the retries of all requests, because the session is over.
    pub(super) fn drop_requests(&mut self) {
        self.held.retain(|key, _| !matches!(key, Key::Request(_)));
    }

    /// Holds back a retry, or returns it if it can be sent without a barrier.
    pub(super) fn hold(&mut self, retry: ToNode) -> Option<ToNode> {
        if let ToNode::Subscribe { from } = retry
            && from < self.streamed
        {
            // The stream has passed this slot: the page was lost, or the subscriber had no room.
            self.on_subscribed(from);
            return Some(retry);
        }
        let Some(key) = Key::of(&retry) else { return Some(retry) };
        if let Key::Request(number) = key {
            self.is_resent.entry(number).or_insert_with(|| {
                self.spared += 1;
                false
            });
        }
        // A retry that times out again keeps its count. Otherwise it would never be sent on a link
        // where two barriers take longer than the retry timeout.
        let barriers_before =
            self.held.get(&key).map_or(self.barriers, |held| held.barriers_before);
        self.held.insert(key, Held { retry, barriers_before });
        None
    }

    /// Records that these messages are sent again now.
    pub(super) fn on_resent(&mut self, copies: &[ToNode]) {
        for copy in copies {
            if let ToNode::Subscribe { from } = copy {
                self.on_subscribed(*from);
            }
            let Some(key) = Key::of(copy) else { continue };
            self.held.remove(&key);
            if let Key::Request(number) = key
                && self.is_resent.insert(number, true) == Some(false)
            {
                self.spared -= 1;
            }
        }
    }

    /// Records that a subscription starting at `from` was sent, replacing any earlier one.
    pub(super) fn on_subscribed(&mut self, from: Slot) {
        self.subscribed = Some(from);
        self.streamed = Slot(0);
        self.held.remove(&Key::Subscription);
    }

    /// Drops the held retry, if any, that a node's message answers.
    pub(super) fn on_message(&mut self, message: &FromNode) {
        if let FromNode::Reply { number, .. } | FromNode::ReplyTooLong { number, .. } = message {
            self.held.remove(&Key::Request(*number));
            self.is_resent.remove(number);
        } else if let FromNode::Answer { id, result: Ok(_) }
        | FromNode::AnswerTooLong { id }
        | FromNode::Left { id, result: Ok(_) } = message
        {
            self.held.remove(&Key::Query(*id));
        } else if let FromNode::Entries { first, next, .. } = message {
            // Pages of the replaced subscription may still arrive, and say nothing about the new
            // one.
            if self.subscribed.is_none_or(|from| from == *first) {
                self.subscribed = None;
                self.streamed = *next;
            }
            if self.wanted().is_some_and(|from| (*first..*next).contains(&from)) {
                self.held.remove(&Key::Subscription);
            }
        }
    }

    /// Returns the slot from which a held subscription asks for entries.
    fn wanted(&self) -> Option<Slot> {
        let ToNode::Subscribe { from } = self.held.get(&Key::Subscription)?.retry else {
            return None;
        };
        Some(from)
    }

    /// Returns the barrier to send now, if one is due.
    pub(super) fn barrier(&mut self, now: Instant) -> Option<ToNode> {
        match self.pending {
            None if self.held.is_empty() || now < self.next_at => None,
            None => Some(self.begin(false, now)),
            Some(barrier) if now < barrier.due_at => None,
            // A barrier can be lost like any message, and the held retries would then wait for
            // ever.
            Some(barrier) => {
                Some(self.send(Barrier { timeouts: barrier.timeouts + 1, ..barrier }, now))
            }
        }
    }

    /// Returns the barrier to send right before copies of all unanswered messages.
    pub(super) fn before_copies(&mut self, now: Instant) -> ToNode {
        self.begin(true, now)
    }

    /// Whether a rejection that arrives now refers to a message that was already resent.
    pub(super) fn are_refusals_stale(&self) -> bool {
        self.pending.is_some_and(|barrier| barrier.precedes_copies)
    }

    fn begin(&mut self, precedes_copies: bool, now: Instant) -> ToNode {
        self.barriers += 1;
        self.send(Barrier { first_sent: now, due_at: now, timeouts: 0, precedes_copies }, now)
    }

    fn send(&mut self, barrier: Barrier, now: Instant) -> ToNode {
        let timeout =
            backoff(PAUSE_MIN.max(self.round_trip * 2), RETRY_TIMEOUT_MAX, barrier.timeouts);
        self.pending = Some(Barrier { due_at: now + timeout, ..barrier });
        ToNode::Status { id: self.id_at(now) }
    }

    fn id_at(&self, time: Instant) -> u64 {
        time.saturating_duration_since(self.epoch).as_micros() as u64
    }

    /// Handles the answer to a barrier, and returns the retries to send now. `applied` is the
    /// node's next slot to apply, and `carried` the connection's total traffic in bytes.
    pub(super) fn on_barrier(
        &mut self,
        id: u64,
        applied: Slot,
        carried: u64,
        now: Instant,
    ) -> Vec<ToNode> {
        // A late answer to an earlier barrier proves nothing about the messages sent after it.
        if self.pending.is_none_or(|barrier| id < self.id_at(barrier.first_sent)) {
            return Vec::new();
        }
        // Wait one measured round trip before the next barrier, so the node has time to answer.
        let took = Duration::from_micros(self.id_at(now).saturating_sub(id));
        self.pending = None;
        self.next_at = now + took.clamp(PAUSE_MIN, RETRY_TIMEOUT_MAX);
        self.carried = carried;
        if self.wanted().is_some_and(|from| applied <= from) {
            // No page is missing. Resubscribing could make the node send the next page twice.
            self.held.remove(&Key::Subscription);
        }
        // Only barriers that began after a retry was held are known to follow its original.
        let is_lost = |held: &&Held| held.barriers_before + BARRIERS <= self.barriers;
        let lost: Vec<ToNode> =
            self.held.values().filter(is_lost).map(|held| held.retry.clone()).collect();
        self.on_resent(&lost);
        lost
    }

    /// Whether no retry waits and no barrier is unanswered.
    pub(super) fn is_idle(&self) -> bool {
        self.held.is_empty() && self.pending.is_none()
    }

    /// Whether the pending barrier may still be queued behind data, given `carried` total bytes.
    pub(super) fn is_backlogged(&self, carried: u64, now: Instant) -> bool {
        self.backlog_ends(carried).is_some_and(|end| now < end)
    }

    /// Returns the time by which a link at [`RATE_MIN`] must have answered the pending barrier.
    pub(super) fn backlog_ends(&self, carried: u64) -> Option<Instant> {
        let needed = carried.saturating_sub(self.carried) as f64 / RATE_MIN;
        Some(self.pending?.first_sent + Duration::from_secs_f64(needed))
    }

    pub(super) fn spared(&self) -> u64 {
        self.spared
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::paxos::{ClientId, Request};
    use crate::wire::client::Outcome;

    struct HoldbackHarness {
        holdback: Holdback,
        start: Instant,
    }

    impl HoldbackHarness {
        fn holding(retries: &[ToNode]) -> HoldbackHarness {
            let start = Instant::now();
            let mut holdback = Holdback::new(start);
            assert!(retries.iter().all(|retry| holdback.hold(retry.clone()).is_none()));
            HoldbackHarness { holdback, start }
        }

        fn at(&self, ms: u64) -> Instant {
            self.start + Duration::from_millis(ms)
        }

        fn barrier(&mut self, ms: u64) -> Option<u64> {
            let ToNode::Status { id } = self.holdback.barrier(self.at(ms))? else { panic!() };
            Some(id)
        }

        /// Answers a barrier as a node that has applied 9 slots.
        fn answer(&mut self, id: u64, ms: u64) -> Vec<ToNode> {
            self.holdback.on_barrier(id, Slot(9), 0, self.at(ms))
        }
    }

    fn request(number: u64) -> ToNode {
        let (number, body) = (RequestNumber(number), Bytes::new());
        let (client, low_water) = (ClientId(1), RequestNumber(1));
        ToNode::Request(Request { client, number, low_water, ttl_ms: 0, time_ms: 0, body })
    }

    /// Fails if one barrier is enough, if a late answer to barrier 1 counts for barrier 2, if there
    /// is no pause between the barriers, or if an answered request is sent again.
    #[test]
    fn a_retry_is_sent_only_if_it_is_unanswered_after_two_barriers() {
        let mut it = HoldbackHarness::holding(&[request(2), request(1), request(3)]);
        let (first, again) = (it.barrier(0).expect("due"), it.barrier(25).expect("timed out"));
        assert_eq!(it.answer(first, 600), []);
        assert_eq!(it.barrier(1199), None);
        let (number, outcome) = (RequestNumber(2), Outcome::Forgotten);
        it.holdback.on_message(&FromNode::Reply { number, slot: Slot(0), outcome });
        let second = it.barrier(1200).expect("due");
        assert_eq!(it.answer(again, 1201), []);
        assert_eq!(it.answer(second, 1400), [request(1), request(3)]);
        assert!(it.holdback.is_idle());
        assert_eq!(it.holdback.spared(), 1);
    }

    /// Fails if a subscriber asks again for a page that has arrived or does not exist, or if it
    /// takes a later page for the missing one.
    #[test]
    fn a_subscription_is_repeated_only_if_a_page_is_lost() {
        for (from, page, is_lost) in [(9, 0..0, false), (4, 4..9, false), (4, 6..9, true)] {
            let retry = [ToNode::Subscribe { from: Slot(from) }];
            let mut it = HoldbackHarness::holding(&retry);
            let first = it.barrier(0).expect("due");
            it.answer(first, 1);
            let (first, next) = (Slot(page.start), Slot(page.end));
            it.holdback.on_message(&FromNode::Entries { first, next, entries: Vec::new() });
            let sent = it.barrier(100).map(|second| it.answer(second, 101));
            assert_eq!(sent, is_lost.then(|| retry.to_vec()), "{from}, {page:?}");
        }
    }

    /// Fails if a subscriber that has missed a page waits for barriers, or if pages of the previous
    /// stream make the subscriber ask again.
    #[test]
    fn a_gap_in_the_stream_needs_no_barrier() {
        let (mut it, retry) = (HoldbackHarness::holding(&[]), ToNode::Subscribe { from: Slot(4) });
        for (page, is_sent) in [(6..7, true), (7..8, false), (4..6, true)] {
            let (first, next) = (Slot(page.start), Slot(page.end));
            it.holdback.on_message(&FromNode::Entries { first, next, entries: Vec::new() });
            assert_eq!(it.holdback.hold(retry.clone()).is_some(), is_sent, "{page:?}");
        }
    }

    /// Fails if a barrier that is never answered counts as a slow link for ever.
    #[test]
    fn unanswered_barrier_stops_counting_as_a_slow_link() {
        let mut it = HoldbackHarness::holding(&[request(1)]);
        assert!(!it.holdback.is_backlogged(160_000, it.at(0)));
        it.barrier(0);
        assert!(it.holdback.is_backlogged(160_000, it.at(9000)));
        assert!(!it.holdback.is_backlogged(160_000, it.at(11_000)));
    }
}
