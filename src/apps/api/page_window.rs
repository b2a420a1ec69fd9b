//! Limits the bytes of the pages in flight, so that they do not overflow the node's send queue.
//!
//! The size of an answer is unknown beforehand, so a query counts as much as recent answers. Short
//! reads can then share a round trip, and long ones build no backlog. If that guess is wrong, the
//! answers exceed the window [`OVERCOMMIT`] times at most, which a node still queues.

use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::{Mutex, Semaphore, SemaphorePermit};

/// The approximate maximum size of a page.
pub(super) const PAGE_BYTES_MAX: usize = 256 << 10;

/// The same for one event, or for one lock with some hundred waiters.
pub(super) const ITEM_BYTES_MAX: usize = 64 << 10;

/// Nodes before release 0.4.0 close a connection that has a backlog of 4 MiB.
const WINDOW_BYTES: usize = 3 << 20;

/// Later nodes drop answers beyond a backlog of 16 MiB, and the client retries.
const OVERCOMMIT: usize = 4;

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

    /// Waits for room for an answer of at most this size.
    pub(super) async fn enter(
        &self,
        bytes_max: usize,
        may_overcommit: impl Fn() -> bool,
    ) -> SemaphorePermit<'_> {
        let _first = self.queue.lock().await;
        let least = if may_overcommit() { bytes_max / OVERCOMMIT } else { PAGE_BYTES_MAX };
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

    /// Fails if short reads wait as long ones do, or if a node's queue can overflow.
    #[test]
    fn the_window_counts_bytes() {
        for (answer, bytes_max, may_overcommit, count) in [
            (300, ITEM_BYTES_MAX, true, 192),
            (300, PAGE_BYTES_MAX, true, 48),
            (300, ITEM_BYTES_MAX, false, 12),
            (PAGE_BYTES_MAX, ITEM_BYTES_MAX, true, 12),
        ] {
            let window = PageWindow::new();
            (0..30).for_each(|_| window.on_answer(answer));
            let enter = || window.enter(bytes_max, || may_overcommit).now_or_never();
            let permits: Vec<_> = std::iter::from_fn(enter).collect();
            assert_eq!(permits.len(), count, "answers of {answer} bytes");
        }
    }
}
