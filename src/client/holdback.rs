//! Holds back a retry until the original or its answer is known to be lost. The caller passes the
//! time to every method.
//!
//! A late answer does not show a loss: on a slow link, the message or its answer may still wait
//! behind other data, and a copy would make that queue longer. A connection keeps its order, so a
//! *barrier* tells the two apart. A barrier is a `Status` query, which every release answers.
//!
//! The answer to a first barrier shows that the node has read the original. After a pause, the
//! answer to a second one shows that everything has arrived that the node has sent until then. A
//! retry is sent only if it is still unanswered after both.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::retry::{WAIT, wait};
use crate::paxos::{RequestNumber, Slot};
use crate::wire::client::{FromNode, ToNode};

/// The shortest pause between two barriers, and the shortest timeout of one.
const PAUSE_MIN: Duration = Duration::from_millis(25);

/// The number of barriers that must be answered before a retry is sent.
const BARRIERS: u64 = 2;

/// The rate in bytes per second below which a link does not count as working.
const RATE_MIN: f64 = 16_000.0;

/// The retries that wait, and the barrier that they wait for.
#[derive(Debug)]
pub(super) struct Holdback {
    /// The retries, each with the number of barriers that had begun before it.
    held: BTreeMap<Key, (u64, ToNode)>,
    /// The number of barriers that have begun.
    barriers: u64,
    pending: Option<Barrier>,
    /// The earliest time of the next barrier.
    next_at: Instant,
    /// The id of a barrier is its sending time, in microseconds since this time.
    epoch: Instant,
    round_trip: Duration,
    /// The number of bytes that the connection had carried when the last barrier was answered.
    carried: u64,
    /// The first slot of the last subscription, until its first page arrives.
    subscribed: Option<Slot>,
    /// The end of the last page of that subscription.
    streamed: Slot,
    /// Whether a retry was sent, for each unanswered request that has had one.
    is_resent: BTreeMap<RequestNumber, bool>,
    /// The number of requests whose retries were all held back.
    spared: u64,
}

/// The identity of a message. Retries are sent in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Key {
    Subscription,
    Request(RequestNumber),
    Query(u64),
}

/// A barrier without an answer.
#[derive(Clone, Copy, Debug)]
struct Barrier {
    first_sent: Instant,
    due_at: Instant,
    timeouts: u32,
    /// Whether all unanswered messages were sent again right behind this barrier.
    precedes_copies: bool,
}

impl Key {
    /// Returns `None` for keep-alives and other short messages that have short answers.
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

    /// Starts over for a new connection with this round-trip time.
    pub(super) fn on_connected(&mut self, round_trip: Duration, now: Instant) {
        self.held.clear();
        (self.pending, self.next_at, self.round_trip, self.carried) = (None, now, round_trip, 0);
    }

    /// Drops the retries of all requests, because the session is over.
    pub(super) fn drop_requests(&mut self) {
        self.held.retain(|key, _| !matches!(key, Key::Request(_)));
    }

    /// Holds back a retry. Returns the message if it need not wait.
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
        let since = self.held.get(&key).map_or(self.barriers, |(since, _)| *since);
        self.held.insert(key, (since, retry));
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

    /// Records that a subscription from this slot on is sent now, which replaces any other.
    pub(super) fn on_subscribed(&mut self, from: Slot) {
        (self.subscribed, self.streamed) = (Some(from), Slot(0));
        self.held.remove(&Key::Subscription);
    }

    /// Drops the retry that this message answers.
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
            if self.subscribed.is_none_or(|from| from == *first) {
                (self.subscribed, self.streamed) = (None, *next);
            }
            if self.wanted().is_some_and(|from| (*first..*next).contains(&from)) {
                self.held.remove(&Key::Subscription);
            }
        }
    }

    /// Returns the slot from which a held subscription asks for entries.
    fn wanted(&self) -> Option<Slot> {
        let (_, ToNode::Subscribe { from }) = self.held.get(&Key::Subscription)? else {
            return None;
        };
        Some(*from)
    }

    /// Returns the barrier to send now, if one is due.
    pub(super) fn barrier(&mut self, now: Instant) -> Option<ToNode> {
        match self.pending {
            None if self.held.is_empty() || now < self.next_at => None,
            None => Some(self.begin(false, now)),
            Some(barrier) if now < barrier.due_at => None,
            Some(barrier) => {
                Some(self.send(Barrier { timeouts: barrier.timeouts + 1, ..barrier }, now))
            }
        }
    }

    /// Returns the barrier to send right before copies of all unanswered messages.
    pub(super) fn before_copies(&mut self, now: Instant) -> ToNode {
        self.begin(true, now)
    }

    /// Whether a refusal that arrives now concerns a message that was already sent again.
    pub(super) fn are_refusals_stale(&self) -> bool {
        self.pending.is_some_and(|barrier| barrier.precedes_copies)
    }

    fn begin(&mut self, precedes_copies: bool, now: Instant) -> ToNode {
        self.barriers += 1;
        self.send(Barrier { first_sent: now, due_at: now, timeouts: 0, precedes_copies }, now)
    }

    fn send(&mut self, barrier: Barrier, now: Instant) -> ToNode {
        let timeout = wait(PAUSE_MIN.max(self.round_trip * 2), WAIT.1, barrier.timeouts);
        self.pending = Some(Barrier { due_at: now + timeout, ..barrier });
        ToNode::Status { id: self.id_at(now) }
    }

    fn id_at(&self, time: Instant) -> u64 {
        time.saturating_duration_since(self.epoch).as_micros() as u64
    }

    /// Handles the answer to a barrier, from a node that has applied everything below `applied`.
    /// The connection has `carried` this many bytes. Returns the retries to send now.
    pub(super) fn on_barrier(
        &mut self,
        id: u64,
        applied: Slot,
        carried: u64,
        now: Instant,
    ) -> Vec<ToNode> {
        if self.pending.is_none_or(|barrier| id < self.id_at(barrier.first_sent)) {
            return Vec::new();
        }
        // A node gets as much time for its answer as the messages took to reach it.
        let took = Duration::from_micros(self.id_at(now).saturating_sub(id));
        (self.pending, self.next_at) = (None, now + took.clamp(PAUSE_MIN, WAIT.1));
        self.carried = carried;
        if self.wanted().is_some_and(|from| applied <= from) {
            // No page is missing. A retry could cross the next one, which would then come twice.
            self.held.remove(&Key::Subscription);
        }
        let lost = self.held.values().filter(|(since, _)| since + BARRIERS <= self.barriers);
        let lost: Vec<ToNode> = lost.map(|(_, retry)| retry.clone()).collect();
        self.on_resent(&lost);
        lost
    }

    /// Whether no retry waits and no barrier is unanswered.
    pub(super) fn is_idle(&self) -> bool {
        self.held.is_empty() && self.pending.is_none()
    }

    /// Whether a barrier waits behind data, on a connection that has `carried` this many bytes.
    pub(super) fn is_backlogged(&self, carried: u64, now: Instant) -> bool {
        self.backlog_ends(carried).is_some_and(|end| now < end)
    }

    /// Returns the time by which any working link has answered the pending barrier.
    pub(super) fn backlog_ends(&self, carried: u64) -> Option<Instant> {
        let needed = carried.saturating_sub(self.carried) as f64 / RATE_MIN;
        Some(self.pending?.first_sent + Duration::from_secs_f64(needed))
    }

    /// Returns the number of requests whose retries were all held back.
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

    struct Rig {
        holdback: Holdback,
        start: Instant,
    }

    impl Rig {
        fn holding(retries: &[ToNode]) -> Rig {
            let start = Instant::now();
            let mut holdback = Holdback::new(start);
            assert!(retries.iter().all(|retry| holdback.hold(retry.clone()).is_none()));
            Rig { holdback, start }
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

    /// Fails if one barrier is enough, if a late answer to the first counts as the second, if the
    /// node gets no time between them, or if an answered request is sent again.
    #[test]
    fn a_retry_is_sent_only_if_it_is_unanswered_after_two_barriers() {
        let mut rig = Rig::holding(&[request(2), request(1), request(3)]);
        let (first, again) = (rig.barrier(0).expect("due"), rig.barrier(25).expect("timed out"));
        assert_eq!(rig.answer(first, 600), []);
        assert_eq!(rig.barrier(1199), None);
        let (number, outcome) = (RequestNumber(2), Outcome::Forgotten);
        rig.holdback.on_message(&FromNode::Reply { number, slot: Slot(0), outcome });
        let second = rig.barrier(1200).expect("due");
        assert_eq!(rig.answer(again, 1201), []);
        assert_eq!(rig.answer(second, 1400), [request(1), request(3)]);
        assert!(rig.holdback.is_idle());
        assert_eq!(rig.holdback.spared(), 1);
    }

    /// Fails if a subscriber asks again for a page that has arrived or does not exist, or if it
    /// takes a later page for the missing one.
    #[test]
    fn a_subscription_is_repeated_only_if_a_page_is_lost() {
        for (from, page, is_lost) in [(9, 0..0, false), (4, 4..9, false), (4, 6..9, true)] {
            let retry = [ToNode::Subscribe { from: Slot(from) }];
            let mut rig = Rig::holding(&retry);
            let first = rig.barrier(0).expect("due");
            rig.answer(first, 1);
            let (first, next) = (Slot(page.start), Slot(page.end));
            rig.holdback.on_message(&FromNode::Entries { first, next, entries: Vec::new() });
            let sent = rig.barrier(100).map(|second| rig.answer(second, 101));
            assert_eq!(sent, is_lost.then(|| retry.to_vec()), "{from}, {page:?}");
        }
    }

    /// Fails if a subscriber that has missed a page waits for barriers, or if pages of the stream
    /// before make it ask a second time.
    #[test]
    fn a_gap_in_the_stream_needs_no_barrier() {
        let (mut rig, retry) = (Rig::holding(&[]), ToNode::Subscribe { from: Slot(4) });
        for (page, is_sent) in [(6..7, true), (7..8, false), (4..6, true)] {
            let (first, next) = (Slot(page.start), Slot(page.end));
            rig.holdback.on_message(&FromNode::Entries { first, next, entries: Vec::new() });
            assert_eq!(rig.holdback.hold(retry.clone()).is_some(), is_sent, "{page:?}");
        }
    }

    /// Fails if a barrier that is never answered counts as a slow link for ever.
    #[test]
    fn a_backlog_lasts_no_longer_than_its_bytes_need() {
        let mut rig = Rig::holding(&[request(1)]);
        assert!(!rig.holdback.is_backlogged(160_000, rig.at(0)));
        rig.barrier(0);
        assert!(rig.holdback.is_backlogged(160_000, rig.at(9000)));
        assert!(!rig.holdback.is_backlogged(160_000, rig.at(11_000)));
    }
}
