//! Drains the body of a request that was rejected before its handler read the body.
//!
//! Otherwise the connection closes while the client is still sending. The client then sees a broken
//! pipe instead of the error, and a proxy reports 502, which makes the outcome look unknown.
//!
//! A body is not drained if it exceeds the size limit, if the request has `Expect: 100-continue`,
//! or if the port is crowded.

use std::sync::{Arc, Mutex, PoisonError};

use axum::body::{Body, HttpBody};
use axum::extract::Request;
use axum::http::header;
use futures_util::{StreamExt, stream};
use tokio::time::timeout;

use super::{BODY_BYTES_MAX, READ_TIMEOUT};

/// Holds the body of a request until the handler starts to read it.
#[derive(Clone)]
pub(super) struct UnreadBody(Arc<Mutex<Option<Body>>>);

impl UnreadBody {
    /// Keeps the request's body available after its handler has returned. Returns `None` if there
    /// is no body to drain, or if the body is too large.
    pub(super) fn track(request: &mut Request) -> Option<UnreadBody> {
        let is_too_large = request.body().size_hint().lower() > BODY_BYTES_MAX as u64;
        // Such a client sends its body only when asked, so an early rejection saves the upload.
        let awaits_continue = request.headers().contains_key(header::EXPECT);
        if request.body().is_end_stream() || is_too_large || awaits_continue {
            return None;
        }
        let unread = UnreadBody(Arc::new(Mutex::new(Some(std::mem::take(request.body_mut())))));
        let for_handler = unread.clone();
        let on_first_read = stream::once(async move { for_handler.take().into_data_stream() });
        *request.body_mut() = Body::from_stream(on_first_read.flatten());
        Some(unread)
    }

    /// Discards the body within the limits on size and time, unless the handler has taken it.
    pub(super) async fn drain(self) {
        let mut chunks = self.take().into_data_stream();
        let discarding = async {
            let mut bytes = 0;
            while bytes <= BODY_BYTES_MAX
                && let Some(Ok(chunk)) = chunks.next().await
            {
                bytes += chunk.len();
            }
        };
        // If a part of the body remains, hyper closes the connection after the response.
        let _ = timeout(READ_TIMEOUT, discarding).await;
    }

    /// Returns the body to the first caller, and an empty body to later ones.
    fn take(&self) -> Body {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).take().unwrap_or_default()
    }
}
