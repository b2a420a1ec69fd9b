//! Limits the bytes of the pages in flight, so that they do not overflow the node's send queue.
//!
//! The size of an answer is unknown beforehand, so a query counts as much as recent answers. Short
//! reads can then share a round trip, and long ones build no backlog. If that guess is wrong, the
//! answers exceed the window [`OVERCOMMIT`] times at most, which a node still queues.
//!
//! The window also limits the work that a gateway gives the leader at once. A scan of history
//! blocks the leader's event loop, including its heartbeats, however few bytes the scan returns.
//! Such a query therefore always counts as a full page.

use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::{Mutex, Semaphore, SemaphorePermit};

/// The approximate maximum size of a page.
const PAGE_BYTES_MAX: usize = 256 << 10;

/// The same for one event, or for one lock with some hundred waiters.
const ITEM_BYTES_MAX: usize = 64 << 10;

/// Nodes before release 0.4.0 close a connection that has a backlog of 4 MiB.
const WINDOW_BYTES: usize = 3 << 20;

/// Later nodes drop answers beyond a backlog of 16 MiB, and the client retries.
const OVERCOMMIT: usize = 4;

/// What a query reads, which decides how much of the window it takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum QueryKind {
    /// One register or one lock.
    Item,
    /// A page of registers, topic names or locks.
    List,
    /// A scan of history.
    History,
}

#[derive(Debug)]
pub(super) struct PageWindow {
    /// One permit for each free byte.
    free: Semaphore,
    /// A decaying maximum of the sizes of recent answers.
    expected: AtomicUsize,
    /// The queue of queries. The first one guesses its size, from the answers up to then.
    queue: Mutex<()>,
}

impl PageWindow {
    pub(super) fn new() -> PageWindow {
        let free = Semaphore::new(WINDOW_BYTES);
        PageWindow { free, expected: PAGE_BYTES_MAX.into(), queue: Mutex::default() }
    }

    /// Waits until the window has space for a query of this kind.
    pub(super) async fn enter(
        &self,
        kind: QueryKind,
        may_overcommit: impl Fn() -> bool,
    ) -> SemaphorePermit<'_> {
        let _first = self.queue.lock().await;
        let least = match kind {
            QueryKind::Item if may_overcommit() => ITEM_BYTES_MAX / OVERCOMMIT,
            QueryKind::List if may_overcommit() => PAGE_BYTES_MAX / OVERCOMMIT,
            _ => PAGE_BYTES_MAX,
        };
        let bytes = self.expected.load(Ordering::Relaxed).clamp(least, PAGE_BYTES_MAX);
        self.free.acquire_many(bytes as u32).await.expect("the semaphore is never closed")
    }

    pub(super) fn on_answer(&self, bytes: usize) {
        let decayed = self.expected.load(Ordering::Relaxed) / 8 * 7;
        self.expected.store(bytes.max(decayed), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    /// Fails if short reads wait as long ones do, if a node's queue can overflow, or if short
    /// answers let more scans of history reach the leader at once.
    #[test]
    fn the_window_counts_bytes() {
        for (answer, kind, may_overcommit, count) in [
            (300, QueryKind::Item, true, 192),
            (300, QueryKind::List, true, 48),
            (300, QueryKind::History, true, 12),
            (300, QueryKind::Item, false, 12),
            (PAGE_BYTES_MAX, QueryKind::Item, true, 12),
        ] {
            let window = PageWindow::new();
            (0..30).for_each(|_| window.on_answer(answer));
            let enter = || window.enter(kind, || may_overcommit).now_or_never();
            let permits: Vec<_> = std::iter::from_fn(enter).collect();
            assert_eq!(permits.len(), count, "{kind:?} with answers of {answer} bytes");
        }
    }
}
