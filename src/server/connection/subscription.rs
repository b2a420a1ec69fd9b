//! The subscription of one client to the archive.
//!
//! The subscription remembers the client's position, and fetches a page only when the previous page
//! is written. A slow reader therefore delays no other client, and builds up no backlog.

use std::pin::Pin;
use std::sync::Arc;

use super::read_rights::ReadRights;
use super::reply_queue::ReplyQueue;
use super::shared_pages::{EncodedPage, SharedPages};
use crate::paxos::Slot;
use crate::server::event_loop::jobs::{JobQueue, PageFilter};
use crate::wire::client::FromNode;
use crate::wire::frame;

/// The position of a client in the archive, and the fetch of its next page.
pub(crate) struct Subscription {
    jobs: JobQueue,
    pages: Arc<SharedPages>,
    replies: ReplyQueue,
    rights: ReadRights,
    /// The first slot of the next page, if the client has subscribed.
    next: Option<Slot>,
    filter: PageFilter,
    /// Whether the next page is the first after a subscribe request. That page bypasses the cache.
    is_first: bool,
    /// The pending fetch of the page that begins at `next`.
    fetch: Option<Fetch>,
}

/// The fetch of a page. `None` means that the node is stopping.
type Fetch = Pin<Box<dyn Future<Output = Option<Arc<EncodedPage>>> + Send>>;

impl Subscription {
    pub(crate) fn new(
        jobs: JobQueue,
        pages: Arc<SharedPages>,
        replies: ReplyQueue,
        rights: ReadRights,
    ) -> Subscription {
        let filter = PageFilter::Filtered;
        Subscription {
            jobs,
            pages,
            replies,
            rights,
            next: None,
            filter,
            is_first: true,
            fetch: None,
        }
    }

    /// Moves to the page that begins at this slot. A repeated request for the same page keeps the
    /// pending fetch. Clients retry when a page is late, and on a busy node a new fetch would only
    /// be late again.
    pub(crate) fn seek(&mut self, (from, filter): (Slot, PageFilter)) {
        if (self.next, self.filter) != (Some(from), filter) {
            (self.next, self.filter) = (Some(from), filter);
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
            let (jobs, replies, filter) = (self.jobs.clone(), self.replies.clone(), self.filter);
            let is_shared = !self.is_first && filter == PageFilter::Filtered;
            let shared = is_shared.then(|| Arc::clone(&self.pages));
            self.fetch = Some(Box::pin(async move {
                replies.wait_until_drained().await;
                if let Some(shared) = shared {
                    return shared.page(next).await;
                }
                Some(EncodedPage::new(next, jobs.page(next, filter).await?))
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
        let page = if self.rights.may_read_topics() { &page } else { page.without_topics() };
        // An entry that is cut, lost or too long for a frame ends the stream: none may be skipped.
        let is_gone = matches!(page.message, FromNode::Gone { .. } | FromNode::Lost(_));
        self.next = (!is_gone && page.framed.len() <= frame::ANSWER_BYTES_MAX).then_some(page.next);
        let is_connected = self.replies.add_framed(&page.message, page.framed.clone());
        (is_connected && self.replies.flush()).then_some(())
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
        let mut subscription =
            Subscription::new(jobs, Arc::new(pages), replies, ReadRights::default());
        for _ in 0..3 {
            subscription.seek((Slot(0), PageFilter::Filtered));
            subscription.fetch_next(END);
            let sending = timeout(Duration::from_millis(1), subscription.send_page());
            sending.await.expect_err("the node has not answered");
        }
        let Job::Page(Slot(0), _, answer) = inbox.clients.recv().await.expect("asked").job else {
            panic!("not a request for the first page")
        };
        answer.send(Some(Ok((END, Vec::new())))).expect("the fetch still waits");
        subscription.send_page().await.expect("sent");
        assert!(subscription.is_idle());
        subscription.seek((Slot(0), PageFilter::Filtered));
        subscription.fetch_next(END);
        assert!(!subscription.is_idle(), "a page that got lost is fetched again");
    }
}
