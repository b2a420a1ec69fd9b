//! The subscription of one client to the archive.
//!
//! The subscription remembers the client's position, and fetches a page only when the client has
//! read the last one. So a slow reader delays nobody, and no entries pile up for it.

use std::pin::Pin;
use std::sync::Arc;

use super::reply_queue::ReplyQueue;
use super::shared_pages::{Page, SharedPages};
use crate::paxos::Slot;
use crate::server::event_loop::jobs::{JobQueue, Reading};
use crate::wire::frame;

/// The position of a client in the archive, and the fetch of its next page.
pub(crate) struct Subscription {
    jobs: JobQueue,
    pages: Arc<SharedPages>,
    replies: ReplyQueue,
    /// The first slot of the next page, if the client has subscribed.
    next: Option<Slot>,
    reading: Reading,
    /// Whether the client has asked for `next`. That page is up to date, and shared with nobody.
    is_first: bool,
    /// The pending fetch of the page that begins at `next`.
    fetch: Option<Fetch>,
}

/// The fetch of a page. `None` means that the node is stopping.
type Fetch = Pin<Box<dyn Future<Output = Option<Arc<Page>>> + Send>>;

impl Subscription {
    pub(crate) fn new(
        jobs: JobQueue,
        pages: Arc<SharedPages>,
        replies: ReplyQueue,
    ) -> Subscription {
        let reading = Reading::Filtered;
        Subscription { jobs, pages, replies, next: None, reading, is_first: true, fetch: None }
    }

    /// Moves to the page that begins at this slot. Clients repeat their request when a page is
    /// late. The pending fetch of that page then goes on: on a busy node, a new one would be late
    /// again.
    pub(crate) fn seek(&mut self, (from, reading): (Slot, Reading)) {
        if (self.next, self.reading) != (Some(from), reading) {
            (self.next, self.reading) = (Some(from), reading);
            (self.is_first, self.fetch) = (true, None);
        }
    }

    /// Whether the client has subscribed and has all pages so far.
    pub(crate) fn is_idle(&self) -> bool {
        self.next.is_some() && self.fetch.is_none()
    }

    /// Starts to fetch the next page, if the archive has more than the client.
    pub(crate) fn fetch_next(&mut self, applied: Slot) {
        let Some(next) = self.next.filter(|next| *next < applied) else { return };
        if self.fetch.is_none() {
            let (jobs, replies, reading) = (self.jobs.clone(), self.replies.clone(), self.reading);
            let is_shared = !self.is_first && reading == Reading::Filtered;
            let shared = is_shared.then(|| Arc::clone(&self.pages));
            self.fetch = Some(Box::pin(async move {
                replies.has_room().await;
                if let Some(shared) = shared {
                    return shared.page(next).await;
                }
                let (end, entries) = jobs.page(next, reading).await?;
                Some(Page::new(next, end, entries))
            }));
        }
    }

    /// Waits for the pending page, and sends it. Returns `None` if the node is stopping or the
    /// client is gone. Never returns if no fetch is pending.
    pub(crate) async fn send_page(&mut self) -> Option<()> {
        let Some(fetch) = &mut self.fetch else { return std::future::pending().await };
        let page = fetch.await;
        (self.is_first, self.fetch) = (false, None);
        let page = page?;
        // The stream ends at an entry that fits no frame. The client could use no later page.
        self.next = (page.framed.len() <= frame::ANSWER_BYTES_MAX).then_some(page.next);
        let is_there = self.replies.add_framed(&page.message, page.framed.clone());
        (is_there && self.replies.flush()).then_some(())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::timeout;

    use super::*;
    use crate::server::connection::reply_queue::tests::client;
    use crate::server::event_loop::jobs::{Job, queue};

    /// Fails if a repeated request abandons the pending fetch.
    #[tokio::test]
    async fn a_late_page_arrives_although_the_client_repeats_its_request() {
        const END: Slot = Slot(9);
        let (jobs, _, mut inbox) = queue(false);
        let (_client, replies) = client().await;
        let pages = SharedPages::new(jobs.clone(), tokio::sync::watch::channel(END).1);
        let mut subscription = Subscription::new(jobs, Arc::new(pages), replies);
        for _ in 0..3 {
            subscription.seek((Slot(0), Reading::Filtered));
            subscription.fetch_next(END);
            let sending = timeout(Duration::from_millis(1), subscription.send_page());
            sending.await.expect_err("the node has not answered");
        }
        let Job::Page(Slot(0), _, answer) = inbox.recv().await.expect("asked").job else {
            panic!("not a request for the first page")
        };
        answer.send((END, Vec::new())).expect("the fetch still waits");
        subscription.send_page().await.expect("sent");
        assert!(subscription.is_idle());
        subscription.seek((Slot(0), Reading::Filtered));
        subscription.fetch_next(END);
        assert!(!subscription.is_idle(), "a page that got lost is fetched again");
    }
}
