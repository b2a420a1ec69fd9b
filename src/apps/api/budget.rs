//! The memory that all answers and streams of a gateway share.
//!
//! Bytes count from when a read has got them until they are written to the socket. The size of an
//! answer is unknown beforehand, so a read begins with an empty [`Reservation`], which grows with
//! it. If the budget has no room for that, the read drops what it has, waits for a reservation that
//! is large enough, and begins again.
//!
//! Invariant: no read waits for room while it holds some, so reads cannot deadlock.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::http::header;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use serde::Serialize;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout_at};

use super::error::{Code, Error};
use super::service::lock;
use crate::apps::web::monitor::GatewayMonitor;

const BUDGET_BYTES: usize = 64 << 20;

/// The size up to which an answer does not count, so that slow readers of long answers cannot hold
/// up short ones. The limit on connections bounds their total.
const EXEMPT_BYTES: usize = 16 << 10;

/// The reservations with which a read is repeated. The first holds all kept events. The second
/// still does if JSON escapes each of their bytes.
const RETRY_BYTES: [u32; 2] = [8 << 20, 32 << 20];

/// The time for which reads wait if none of them gets room. Clients commonly give up after 10 s.
const WAIT_TIMEOUT: Duration = Duration::from_secs(8);

#[derive(Debug)]
pub(super) struct Budget {
    /// One permit for each free byte.
    free: Arc<Semaphore>,
    /// The time at which a waiting read has last got room.
    granted_at: Mutex<Instant>,
}

/// A part of the budget, which is returned on drop.
#[derive(Debug)]
pub(super) struct Reservation(OwnedSemaphorePermit);

/// Bytes that count for as long as they exist.
struct Counted {
    bytes: Vec<u8>,
    _reservation: Reservation,
}

impl Budget {
    pub(super) fn new() -> Budget {
        Budget { free: Arc::new(Semaphore::new(BUDGET_BYTES)), granted_at: Instant::now().into() }
    }

    /// Adds the budget to the metrics.
    pub(super) fn export(&self, monitor: &GatewayMonitor) {
        let free = Arc::clone(&self.free);
        let in_use = move || BUDGET_BYTES - free.available_permits();
        monitor.add_limit("answer_bytes", BUDGET_BYTES, in_use);
    }

    /// Returns an empty reservation.
    pub(super) fn reservation(&self) -> Reservation {
        let permit = Arc::clone(&self.free).try_acquire_many_owned(0);
        Reservation(permit.expect("the semaphore is never closed"))
    }

    /// Runs a read, and repeats it with a larger reservation if it fails for lack of room.
    pub(super) async fn read<T, F: Future<Output = Result<T, Error>>>(
        &self,
        read: impl Fn(Reservation) -> F,
    ) -> Result<T, Error> {
        let mut result = read(self.reservation()).await;
        for bytes in RETRY_BYTES {
            if !result.as_ref().is_err_and(|error| error.error == Code::Limit) {
                break;
            }
            result = read(self.wait_for(bytes).await?).await;
        }
        result
    }

    /// Waits in a queue, for as long as that advances.
    async fn wait_for(&self, bytes: u32) -> Result<Reservation, Error> {
        let mut acquiring = std::pin::pin!(Arc::clone(&self.free).acquire_many_owned(bytes));
        let mut since = Instant::now();
        loop {
            if let Ok(Ok(permit)) = timeout_at(since + WAIT_TIMEOUT, &mut acquiring).await {
                *lock(&self.granted_at) = Instant::now();
                return Ok(Reservation(permit));
            }
            let granted_at = *lock(&self.granted_at);
            if granted_at <= since {
                return Err(no_room());
            }
            since = granted_at;
        }
    }
}

impl Reservation {
    /// Grows to at least this size. Fails with [`Code::Limit`] if the budget has no room for that.
    pub(super) fn cover(&mut self, bytes: usize) -> Result<(), Error> {
        if bytes <= EXEMPT_BYTES.max(self.0.num_permits()) {
            return Ok(());
        }
        let missing = u32::try_from(bytes - self.0.num_permits()).map_err(|_| no_room())?;
        let more = Arc::clone(self.0.semaphore()).try_acquire_many_owned(missing);
        self.0.merge(more.map_err(|_| no_room())?);
        Ok(())
    }

    /// Counts exactly these bytes, until their last clone is dropped.
    pub(super) fn attach(mut self, mut bytes: Vec<u8>) -> Result<Bytes, Error> {
        self.cover(bytes.len())?;
        bytes.shrink_to_fit();
        let excess = self.0.num_permits().saturating_sub(bytes.len());
        drop(self.0.split(excess));
        Ok(Bytes::from_owner(Counted { bytes, _reservation: self }))
    }

    /// Returns an answer with this JSON, which counts until it is sent.
    pub(super) fn json(self, value: impl Serialize) -> Result<Response, Error> {
        let mut json = Vec::with_capacity(self.0.num_permits().clamp(512, 64 << 10));
        serde_json::to_writer(&mut json, &value).expect("strings and numbers, written to memory");
        Ok(([(header::CONTENT_TYPE, "application/json")], self.attach(json)?).into_response())
    }
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

fn no_room() -> Error {
    Code::Limit.with(format!(
        "the gateway's response buffer ({} MiB) is full because clients are reading too slowly; \
         retry later or use a different gateway",
        BUDGET_BYTES >> 20
    ))
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    /// Fails if bytes stop counting before their last clone is gone, if a short answer waits, if a
    /// long one does not, or if a repeated read keeps more than it needs.
    #[tokio::test]
    async fn large_responses_wait_for_the_memory_budget() {
        let budget = Budget::new();
        let answer = |bytes| budget.read(move |it| async move { it.attach(vec![0; bytes]) });
        let unsent = answer(BUDGET_BYTES).await.expect("room").slice(1..);
        assert!(answer(EXEMPT_BYTES).now_or_never().is_some_and(|it| it.is_ok()));
        let mut long = std::pin::pin!(answer(EXEMPT_BYTES + 1));
        assert!(long.as_mut().now_or_never().is_none());
        drop(unsent);
        let long = long.await.expect("room");
        assert_eq!(budget.free.available_permits(), BUDGET_BYTES - long.len());
    }
}
