//! The feed: streams the archive to a subscriber, each entry once and in order.
//!
//! Pages are not acknowledged. A lost page shows as a gap before the next page, or through a reply
//! from a slot that was not shown yet. If the last page was lost and contained only other clients'
//! entries, nothing shows the loss. So a feed without progress asks for the stream again now and
//! then. The cursor decides which entries of a page are new.

use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;
use tokio::time::Instant;

use super::Page;
use super::retry::{WAIT, wait};
use crate::paxos::Slot;
use crate::wire::client::{Entry, ToNode};

/// A subscription to the archive.
#[derive(Debug)]
pub(super) struct Feed {
    pages: mpsc::Sender<Page>,
    /// The first slot that the subscriber has not received.
    cursor: Slot,
    /// Whether the subscriber had no room for a page. The stream must then restart at the cursor.
    is_paused: bool,
    /// The slot up to which entries are known to exist.
    known: Slot,
    /// The time at which the stream was last requested or made progress.
    moved_at: Instant,
    /// The number of requests without success, while more entries are expected soon.
    hurry: Option<u32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Taken {
    /// The page was passed on, or is not needed now.
    Well,
    /// The page is invalid.
    Absurd,
    /// The subscriber is gone.
    Unwanted,
}

impl Feed {
    /// Creates a feed that sends entries from `cursor` on to `pages`.
    pub(super) fn new(pages: mpsc::Sender<Page>, cursor: Slot, now: Instant) -> Feed {
        Feed { pages, cursor, is_paused: false, known: cursor, moved_at: now, hurry: Some(0) }
    }

    /// The first slot that the subscriber has not received.
    pub(super) fn cursor(&self) -> Slot {
        self.cursor
    }

    /// Whether the feed expects no page soon, and so needs no short timer.
    pub(super) fn is_steady(&self) -> bool {
        !self.is_paused && self.hurry.is_none()
    }

    /// Whether the subscriber would take a page now.
    pub(super) fn is_waiting(&self) -> bool {
        !self.is_paused && !self.pages.is_closed()
    }

    /// Returns the message that starts the stream on a new connection.
    pub(super) fn begin(&mut self, now: Instant) -> ToNode {
        self.hurry = Some(0);
        self.ask(now)
    }

    /// Records that entries exist up to `next`, so that a missing page is requested soon.
    pub(super) fn expect(&mut self, next: Slot, now: Instant) {
        if self.known <= self.cursor && self.cursor < next {
            self.moved_at = now;
            self.hurry = Some(0);
        }
        self.known = self.known.max(next);
    }

    /// Returns a new request for the stream, if there is room again or no page came for too long.
    pub(super) fn overdue(&mut self, now: Instant) -> Option<ToNode> {
        if self.is_paused {
            return (self.pages.capacity() > 0).then(|| self.ask(now));
        }
        let patience = self.hurry.map_or(WAIT.1, |in_vain| wait(WAIT.0, WAIT.1, in_vain));
        (now >= self.moved_at + patience).then(|| {
            self.hurry = self.hurry.map(|in_vain| in_vain.saturating_add(1));
            self.ask(now)
        })
    }

    /// Passes on the new entries of a page, which holds all entries in `first..next`.
    pub(super) fn take(
        &mut self,
        first: Slot,
        next: Slot,
        entries: Vec<Entry>,
        now: Instant,
    ) -> Taken {
        if first > self.cursor {
            // An earlier page was lost, or the subscriber had no room for it.
            self.expect(next, now);
            return Taken::Well;
        }
        if next <= self.cursor {
            return Taken::Well;
        }
        let ascending = entries.windows(2).all(|pair| pair[0].slot < pair[1].slot);
        let inside = entries.iter().all(|entry| first <= entry.slot && entry.slot < next);
        if !ascending || !inside {
            return Taken::Absurd;
        }
        let cursor = self.cursor;
        let unseen = entries.into_iter().filter(|entry| entry.slot >= cursor).collect();
        match self.pages.try_send(Page { first: cursor, next, entries: unseen }) {
            Ok(()) => self.on_moved(next, now),
            Err(TrySendError::Full(_)) => self.is_paused = true,
            Err(TrySendError::Closed(_)) => return Taken::Unwanted,
        }
        Taken::Well
    }

    /// Moves the cursor. The next request can wait unless more entries are known to exist.
    fn on_moved(&mut self, next: Slot, now: Instant) {
        self.cursor = next;
        self.moved_at = now;
        self.hurry = (self.cursor < self.known).then_some(0);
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

    struct Rig {
        feed: Feed,
        pages: mpsc::Receiver<Page>,
        start: Instant,
    }

    impl Rig {
        /// Creates a started feed whose subscriber has room for `room` pages.
        fn new(room: usize) -> Rig {
            let (sender, pages) = mpsc::channel(room);
            let start = Instant::now();
            let mut feed = Feed::new(sender, Slot(0), start);
            assert_eq!(feed.begin(start), ToNode::Subscribe { from: Slot(0) });
            Rig { feed, pages, start }
        }

        fn at(&self, ms: u64) -> Instant {
            self.start + Duration::from_millis(ms)
        }

        fn take(&mut self, ms: u64, first: u64, next: u64, slots: &[u64]) -> Taken {
            let entry = |slot: &u64| Entry { slot: Slot(*slot), body: bytes::Bytes::new() };
            let (entries, now) = (slots.iter().map(entry).collect(), self.at(ms));
            self.feed.take(Slot(first), Slot(next), entries, now)
        }

        /// Returns the slot at which the feed asks the stream to begin, if it asks now.
        fn asks(&mut self, ms: u64) -> Option<u64> {
            let said = self.feed.overdue(self.at(ms))?;
            let ToNode::Subscribe { from } = said else { panic!("{said:?}") };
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
        let mut rig = Rig::new(8);
        rig.take(0, 0, 4, &[0, 1, 3]);
        // A new connection starts at the cursor or before it.
        let now = rig.at(1);
        assert_eq!(rig.feed.begin(now), ToNode::Subscribe { from: Slot(4) });
        rig.take(1, 2, 6, &[3, 5]);
        rig.take(1, 4, 6, &[5]);
        assert_eq!((rig.page(), rig.page()), (vec![0, 1, 3], vec![5]));
        rig.pages.try_recv().expect_err("nothing twice");
        assert_eq!(rig.take(1, 6, 9, &[8, 7]), Taken::Absurd);
        assert_eq!(rig.take(1, 6, 8, &[9]), Taken::Absurd);
    }

    #[test]
    fn a_slow_subscriber_pauses_the_stream_and_misses_nothing() {
        let mut rig = Rig::new(1);
        rig.take(0, 0, 1, &[0]);
        rig.take(0, 1, 2, &[1]);
        assert_eq!(rig.asks(5000), None, "still no room");
        assert_eq!(rig.take(0, 2, 3, &[2]), Taken::Well, "dropped, not a gap");
        assert_eq!(rig.page(), [0]);
        assert_eq!(rig.asks(0), Some(1));
        assert_eq!(rig.take(0, 3, 4, &[3]), Taken::Well, "of the stream before");
        rig.take(0, 1, 4, &[1, 2, 3]);
        assert_eq!(rig.page(), [1, 2, 3]);
        assert_eq!(rig.asks(0), None);
    }

    /// Fails if a gap counts as a fault of the node, or if the feed waits for the next page.
    #[test]
    fn a_lost_page_is_asked_for_again() {
        let mut rig = Rig::new(8);
        rig.take(0, 0, 2, &[0, 1]);
        assert_eq!(rig.take(10, 4, 6, &[4, 5]), Taken::Well, "slots 2 and 3 were lost");
        assert_eq!((rig.asks(50), rig.asks(110), rig.asks(150)), (None, Some(2), None));
        assert_eq!((rig.asks(209), rig.asks(210)), (None, Some(2)), "that was lost, too");
        rig.take(320, 2, 6, &[2, 3, 4, 5]);
        assert_eq!((rig.page(), rig.page()), (vec![0, 1], vec![2, 3, 4, 5]));
        assert_eq!((rig.asks(1310), rig.asks(1320)), (None, Some(6)), "the last may be lost, too");
    }

    /// Fails if a client waits a full second for the page with its own message.
    #[test]
    fn what_is_known_to_exist_is_asked_for_soon() {
        let mut rig = Rig::new(8);
        rig.take(0, 0, 2, &[0, 1]);
        let now = rig.at(900);
        rig.feed.expect(Slot(2), now);
        rig.feed.expect(Slot(5), now);
        assert_eq!((rig.asks(990), rig.asks(1000)), (None, Some(2)));
        rig.take(1001, 2, 3, &[2]);
        assert_eq!((rig.asks(1090), rig.asks(1101)), (None, Some(3)), "and there is more");
    }
}
