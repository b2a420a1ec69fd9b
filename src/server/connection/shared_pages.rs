//! The pages of new archive entries, which all subscribers of a node share.
//!
//! Pages are sent in *rounds*. A round ends at the slot that was applied when the round began, so
//! up-to-date readers need the same pages, and each page is read and encoded once. The delay before
//! the next round grows with the number of readers. Under load, each reader is therefore woken for
//! fewer, larger pages. On an idle node, a new entry is sent at once.

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, sleep_until};

use crate::node::{Page, Unreadable};
use crate::paxos::Slot;
use crate::server::event_loop::jobs::{JobQueue, PageFilter};
use crate::wire::client::{Entry, FromNode};
use crate::wire::frame;
use crate::wire::service_tag::{TOPIC, TOPICS_DENIED};

/// The delay that each reader adds to a round: several times the cost of waking that reader.
const ROUND_PER_READER: Duration = Duration::from_micros(750);

/// The maximum delay between the starts of two rounds, however many readers there are.
const ROUND_MAX: Duration = Duration::from_millis(100);

/// The number of readers that are served without any delay.
const FEW_READERS: u32 = 3;

/// The maximum number of pages that a round caches.
const CACHED_PAGES_MAX: usize = 8;

/// An archive page, both as a message and as an encoded frame.
#[derive(Debug)]
pub(crate) struct EncodedPage {
    first: Slot,
    pub(crate) next: Slot,
    pub(crate) message: FromNode,
    pub(crate) framed: Bytes,
    /// The page for subscribers that may not read topics; `None` if this page has no topics.
    without_topics: OnceLock<Option<Arc<EncodedPage>>>,
}

impl EncodedPage {
    pub(crate) fn new(first: Slot, page: Page) -> Arc<EncodedPage> {
        let (next, message) = match page {
            Ok((next, entries)) => (next, FromNode::Entries { first, next, entries }),
            Err(Unreadable::Cut(kept)) => (first, FromNode::Gone { first: kept }),
            Err(Unreadable::Lost(slots)) => (first, FromNode::Lost(slots)),
        };
        let framed = frame::framed(&message);
        Arc::new(EncodedPage { first, next, framed, message, without_topics: OnceLock::new() })
    }

    /// Returns this page without keys and topics. It covers the same slots, so its reader sees no
    /// gap. It is encoded once, however many subscribers get it.
    pub(super) fn without_topics(&self) -> &EncodedPage {
        let filtered = self.without_topics.get_or_init(|| {
            let FromNode::Entries { entries, .. } = &self.message else { return None };
            let is_topic = |entry: &Entry| entry.body.first() == Some(&TOPIC);
            let at = entries.iter().position(is_topic)?;
            let mut shown: Vec<_> = entries.iter().filter(|it| !is_topic(it)).cloned().collect();
            shown.insert(at, Entry { slot: entries[at].slot, body: TOPICS_DENIED.into() });
            Some(EncodedPage::new(self.first, Ok((self.next, shown))))
        });
        filtered.as_deref().unwrap_or(self)
    }
}

/// The cache of recent archive pages that all subscribers of a node share.
#[derive(Debug)]
pub(crate) struct SharedPages {
    jobs: JobQueue,
    applied: watch::Receiver<Slot>,
    round: Mutex<Round>,
}

#[derive(Debug)]
struct Round {
    began: Instant,
    end: Slot,
    /// The number of readers that have fetched the last page of this round.
    readers: u32,
    pages: VecDeque<Arc<EncodedPage>>,
}

impl Round {
    fn new(end: Slot) -> Round {
        Round { began: Instant::now(), end, readers: 0, pages: VecDeque::new() }
    }

    /// The time at which the next round may begin.
    fn over_at(&self) -> Instant {
        self.began + ROUND_MAX.min(ROUND_PER_READER * self.readers.saturating_sub(FEW_READERS))
    }
}

impl SharedPages {
    pub(crate) fn new(jobs: JobQueue, applied: watch::Receiver<Slot>) -> SharedPages {
        SharedPages { jobs, applied, round: Mutex::new(Round::new(Slot(0))) }
    }

    /// Returns the filtered page that begins at this applied slot; `None` if the node is stopping.
    pub(crate) async fn page(&self, first: Slot) -> Option<Arc<EncodedPage>> {
        let mut round = self.round.lock().await;
        while first >= round.end && Instant::now() < round.over_at() {
            let over_at = round.over_at();
            drop(round);
            sleep_until(over_at).await;
            round = self.round.lock().await;
        }
        // A later command may hide an entry, and a replaced value expires even on an idle node, so
        // cached pages last only briefly.
        let applied = *self.applied.borrow();
        if applied > round.end && first >= round.end || round.began.elapsed() >= 2 * ROUND_MAX {
            *round = Round::new(applied);
        }
        let page = match round.pages.iter().find(|page| page.first == first) {
            Some(page) => Arc::clone(page),
            None => {
                let Some(page) = self.jobs.try_page(first, PageFilter::Filtered).await? else {
                    // The other readers must not wait for the repair of this page.
                    drop(round);
                    let page = self.jobs.page(first, PageFilter::Filtered).await?;
                    return Some(EncodedPage::new(first, page));
                };
                let page = page.map(|(next, mut entries)| {
                    entries.retain(|entry| entry.slot < round.end);
                    (next.min(round.end), entries)
                });
                let page = EncodedPage::new(first, page);
                round.pages.truncate(CACHED_PAGES_MAX - 1);
                round.pages.push_front(Arc::clone(&page));
                page
            }
        };
        round.readers += u32::from(page.next == round.end);
        Some(page)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::event_loop::jobs::{Job, queue};

    /// Returns the page cache of a mock node with an entry in each slot, and the sender of the
    /// node's applied slot. The node is always one slot ahead of the published slot.
    fn node() -> (SharedPages, watch::Sender<Slot>) {
        let ((jobs, _, mut inbox), (publish, applied)) = (queue(false), watch::channel(Slot(1)));
        let published = applied.clone();
        tokio::spawn(async move {
            while let Some(waiting) = inbox.clients.recv().await {
                let Job::Page(first, _, answer) = waiting.job else { panic!("not for a page") };
                let next = published.borrow().next();
                let entry = |slot| Entry { slot: Slot(slot), body: Bytes::new() };
                answer
                    .send(Some(Ok((next, (first.0..next.0).map(entry).collect()))))
                    .expect("awaited");
            }
        });
        (SharedPages::new(jobs, applied), publish)
    }

    /// Fails if an event remains, if a message or a slot is lost, or if a page is encoded again.
    #[test]
    fn page_without_topics_is_shared_and_covers_the_same_slots() {
        let entry = |slot, body: &'static [u8]| Entry { slot: Slot(slot), body: body.into() };
        let entries = vec![entry(1, b"c1"), entry(2, b"t2"), entry(3, b"c3"), entry(4, b"t4")];
        let page = EncodedPage::new(Slot(0), Ok((Slot(6), entries)));
        let entries = vec![entry(1, b"c1"), entry(2, TOPICS_DENIED), entry(3, b"c3")];
        let expected = FromNode::Entries { first: Slot(0), next: Slot(6), entries };
        assert_eq!(page.without_topics().framed, frame::framed(&expected));
        assert!(std::ptr::eq(page.without_topics(), page.without_topics()));
        let chat = EncodedPage::new(Slot(0), Ok((Slot(2), vec![entry(1, b"c1")])));
        assert!(std::ptr::eq(chat.without_topics(), &raw const *chat));
    }

    /// Fails if each reader gets a page of its own, or if a page reaches beyond its round.
    #[tokio::test]
    async fn readers_share_a_page_and_meet_at_the_end_of_a_round() {
        let (pages, publish) = node();
        publish.send_replace(Slot(5));
        let first = pages.page(Slot(2)).await.expect("a page");
        assert!(Arc::ptr_eq(&first, &pages.page(Slot(2)).await.expect("a page")));
        let other = pages.page(Slot(4)).await.expect("a page");
        let entries = vec![Entry { slot: Slot(4), body: Bytes::new() }];
        assert_eq!(other.message, FromNode::Entries { first: Slot(4), next: Slot(5), entries });
        publish.send_replace(Slot(9));
        assert_eq!(pages.page(Slot(5)).await.expect("a page").next, Slot(9));
    }

    /// Fails if a page outlives the command that hides one of its entries.
    #[tokio::test]
    async fn next_command_invalidates_old_shared_pages() {
        let (pages, publish) = node();
        let old = pages.page(Slot(0)).await.expect("a page");
        pages.round.lock().await.began -= 2 * ROUND_MAX;
        publish.send_replace(Slot(2));
        assert_eq!((old.next, pages.page(Slot(0)).await.expect("a page").next), (Slot(1), Slot(2)));
    }

    /// Fails if an idle node serves a cached page after a value in it has expired.
    #[tokio::test]
    async fn shared_pages_expire_on_an_idle_node() {
        let (pages, _publish) = node();
        let old = pages.page(Slot(0)).await.expect("a page");
        pages.round.lock().await.began -= 2 * ROUND_MAX;
        assert!(!Arc::ptr_eq(&old, &pages.page(Slot(0)).await.expect("a page")));
    }

    /// Fails if a few readers wait, or if many wait without a limit.
    #[test]
    fn a_round_lasts_longer_with_more_readers() {
        let length = |readers| {
            let round = Round { readers, ..Round::new(Slot(0)) };
            (round.over_at() - round.began).as_millis()
        };
        assert_eq!([0, 3, 43, 4096].map(length), [0, 0, 30, 100]);
    }
}
