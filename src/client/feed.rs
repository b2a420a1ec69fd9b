//! The feed: streams the archive to a subscriber, each entry once and in order.
//!
//! Pages are not acknowledged. The feed detects a lost page by a gap before the next page, or by a
//! reply from a slot beyond its cursor. Neither sign appears if the newest page is lost and holds
//! only other clients' entries. A feed without progress therefore resubscribes periodically.
//! Entries below the cursor are dropped as duplicates.

use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;
use tokio::time::Instant;

use super::Page;
use super::retry::{RETRY_TIMEOUT_MAX, RETRY_TIMEOUT_MIN, backoff};
use crate::paxos::Slot;
use crate::wire::client::{Entry, ToNode};

/// A subscription to the archive.
#[derive(Debug)]
pub(super) struct Feed {
    pages: mpsc::Sender<Page>,
    /// The first slot that the subscriber has not received.
    cursor: Slot,
    /// Whether the subscriber's channel was full. The stream must then restart at the cursor.
    is_paused: bool,
    /// The slot up to which entries are known to exist.
    known: Slot,
    /// The time at which the stream was last requested or made progress.
    moved_at: Instant,
    /// The number of unanswered resubscriptions while a page is expected soon; otherwise `None`.
    retries: Option<u32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PageOutcome {
    /// The page was delivered to the subscriber, or skipped.
    Handled,
    /// The page's entries are out of order or outside its range.
    Invalid,
    /// The subscriber has dropped its receiver.
    Unsubscribed,
}

impl Feed {
    /// Creates a feed that sends entries from `cursor` on to `pages`.
    pub(super) fn new(pages: mpsc::Sender<Page>, cursor: Slot, now: Instant) -> Feed {
        Feed { pages, cursor, is_paused: false, known: cursor, moved_at: now, retries: Some(0) }
    }

    pub(super) fn cursor(&self) -> Slot {
        self.cursor
    }

    /// Whether the feed expects no page soon, and so needs no short timer.
    pub(super) fn is_steady(&self) -> bool {
        !self.is_paused && self.retries.is_none()
    }

    /// Whether the subscriber is ready for another page.
    pub(super) fn is_waiting(&self) -> bool {
        !self.is_paused && !self.pages.is_closed()
    }

    /// Returns the message that starts the stream on a new connection.
    pub(super) fn begin(&mut self, now: Instant) -> ToNode {
        self.retries = Some(0);
        self.ask(now)
    }

    /// Records that entries exist up to `next`, so that a missing page is requested soon.
    pub(super) fn expect(&mut self, next: Slot, now: Instant) {
        // The timer starts when the feed first falls behind. If each later sign restarted it,
        // steady traffic would postpone the resubscription for ever.
        if self.known <= self.cursor && self.cursor < next {
            self.moved_at = now;
            self.retries = Some(0);
        }
        self.known = self.known.max(next);
    }

    /// Resubscribes if a paused subscriber has room again, or if the next page has timed out.
    pub(super) fn overdue(&mut self, now: Instant) -> Option<ToNode> {
        if self.is_paused {
            // While the channel is full, a page would only be dropped again.
            return (self.pages.capacity() > 0).then(|| self.ask(now));
        }
        let timeout = match self.retries {
            Some(count) => backoff(RETRY_TIMEOUT_MIN, RETRY_TIMEOUT_MAX, count),
            // No page is known to be missing, but the loss of the newest page leaves no sign.
            None => RETRY_TIMEOUT_MAX,
        };
        if now < self.moved_at + timeout {
            return None;
        }
        self.retries = self.retries.map(|count| count.saturating_add(1));
        Some(self.ask(now))
    }

    /// Delivers the new entries of a page, which covers the slots `first..next`, to the subscriber.
    pub(super) fn take(
        &mut self,
        first: Slot,
        next: Slot,
        entries: Vec<Entry>,
        now: Instant,
    ) -> PageOutcome {
        if first > self.cursor {
            // An earlier page was lost, or the subscriber had no room for it.
            self.expect(next, now);
            return PageOutcome::Handled;
        }
        if next <= self.cursor {
            // After a resubscription, both the old and the new stream may deliver the same slots.
            return PageOutcome::Handled;
        }
        let ascending = entries.windows(2).all(|pair| pair[0].slot < pair[1].slot);
        let inside = entries.iter().all(|entry| first <= entry.slot && entry.slot < next);
        // The cursor guarantees "once and in order" only for pages that keep to their range.
        if !ascending || !inside {
            return PageOutcome::Invalid;
        }
        let cursor = self.cursor;
        let unseen = entries.into_iter().filter(|entry| entry.slot >= cursor).collect();
        match self.pages.try_send(Page { first: cursor, next, entries: unseen }) {
            Ok(()) => self.on_moved(next, now),
            // Waiting for the subscriber would delay replies. The cursor stays, so the page is
            // fetched again.
            Err(TrySendError::Full(_)) => self.is_paused = true,
            Err(TrySendError::Closed(_)) => return PageOutcome::Unsubscribed,
        }
        PageOutcome::Handled
    }

    /// Advances the cursor. The retry timeout stays short only if more entries are known to exist.
    fn on_moved(&mut self, next: Slot, now: Instant) {
        self.cursor = next;
        self.moved_at = now;
        self.retries = (self.cursor < self.known).then_some(0);
    }

    /// Returns a request for the stream from the cursor on.
    fn ask(&mut self, now: Instant) -> ToNode {
        self.is_paused = false;
        self.moved_at = now;
        ToNode::Subscribe { from: self.cursor }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    struct FeedHarness {
        feed: Feed,
        pages: mpsc::Receiver<Page>,
        start: Instant,
    }

    impl FeedHarness {
        /// Creates a started feed whose subscriber has room for `room` pages.
        fn new(room: usize) -> FeedHarness {
            let (sender, pages) = mpsc::channel(room);
            let start = Instant::now();
            let mut feed = Feed::new(sender, Slot(0), start);
            assert_eq!(feed.begin(start), ToNode::Subscribe { from: Slot(0) });
            FeedHarness { feed, pages, start }
        }

        fn at(&self, ms: u64) -> Instant {
            self.start + Duration::from_millis(ms)
        }

        fn take(&mut self, ms: u64, first: u64, next: u64, slots: &[u64]) -> PageOutcome {
            let entry = |slot: &u64| Entry { slot: Slot(*slot), body: bytes::Bytes::new() };
            let (entries, now) = (slots.iter().map(entry).collect(), self.at(ms));
            self.feed.take(Slot(first), Slot(next), entries, now)
        }

        /// Returns the slot at which the feed asks the stream to begin, if it asks now.
        fn asks(&mut self, ms: u64) -> Option<u64> {
            let message = self.feed.overdue(self.at(ms))?;
            let ToNode::Subscribe { from } = message else { panic!("{message:?}") };
            Some(from.0)
        }

        /// Returns the slots of the next page.
        fn page(&mut self) -> Vec<u64> {
            let page = self.pages.try_recv().expect("a page");
            page.entries.iter().map(|entry| entry.slot.0).collect()
        }
    }

    #[test]
    fn entries_are_handed_on_once_and_in_order() {
        let mut it = FeedHarness::new(8);
        it.take(0, 0, 4, &[0, 1, 3]);
        // A new connection starts at the cursor or before it.
        let now = it.at(1);
        assert_eq!(it.feed.begin(now), ToNode::Subscribe { from: Slot(4) });
        it.take(1, 2, 6, &[3, 5]);
        it.take(1, 4, 6, &[5]);
        assert_eq!((it.page(), it.page()), (vec![0, 1, 3], vec![5]));
        it.pages.try_recv().expect_err("nothing twice");
        assert_eq!(it.take(1, 6, 9, &[8, 7]), PageOutcome::Invalid);
        assert_eq!(it.take(1, 6, 8, &[9]), PageOutcome::Invalid);
    }

    #[test]
    fn a_slow_subscriber_pauses_the_stream_and_misses_nothing() {
        let mut it = FeedHarness::new(1);
        it.take(0, 0, 1, &[0]);
        it.take(0, 1, 2, &[1]);
        assert_eq!(it.asks(5000), None, "still no room");
        assert_eq!(it.take(0, 2, 3, &[2]), PageOutcome::Handled, "dropped, not a gap");
        assert_eq!(it.page(), [0]);
        assert_eq!(it.asks(0), Some(1));
        assert_eq!(it.take(0, 3, 4, &[3]), PageOutcome::Handled, "of the stream before");
        it.take(0, 1, 4, &[1, 2, 3]);
        assert_eq!(it.page(), [1, 2, 3]);
        assert_eq!(it.asks(0), None);
    }

    /// Fails if a gap counts as a fault of the node, or if the feed waits for the next page.
    #[test]
    fn a_lost_page_is_asked_for_again() {
        let mut it = FeedHarness::new(8);
        it.take(0, 0, 2, &[0, 1]);
        assert_eq!(it.take(10, 4, 6, &[4, 5]), PageOutcome::Handled, "slots 2 and 3 were lost");
        assert_eq!((it.asks(50), it.asks(110), it.asks(150)), (None, Some(2), None));
        assert_eq!((it.asks(209), it.asks(210)), (None, Some(2)), "that was lost, too");
        it.take(320, 2, 6, &[2, 3, 4, 5]);
        assert_eq!((it.page(), it.page()), (vec![0, 1], vec![2, 3, 4, 5]));
        assert_eq!((it.asks(1310), it.asks(1320)), (None, Some(6)), "the last may be lost, too");
    }

    /// Fails if a client waits a full second for the page with its own message.
    #[test]
    fn what_is_known_to_exist_is_asked_for_soon() {
        let mut it = FeedHarness::new(8);
        it.take(0, 0, 2, &[0, 1]);
        let now = it.at(900);
        it.feed.expect(Slot(2), now);
        it.feed.expect(Slot(5), now);
        assert_eq!((it.asks(990), it.asks(1000)), (None, Some(2)));
        it.take(1001, 2, 3, &[2]);
        assert_eq!((it.asks(1090), it.asks(1101)), (None, Some(3)), "and there is more");
    }
}
