//! The heartbeats of an endless response.
//!
//! Only a write shows whether a client is gone, or has just shut down its sending side. So when the
//! input ends, heartbeats follow at once, and then at growing intervals.

use std::time::Duration;

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use tokio::time::sleep;

use super::socket::SharedSocket;

/// An extension of a response: the bytes that are sent between two chunks while its body is idle.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Heartbeat {
    pub(crate) bytes: &'static [u8],
    pub(crate) interval: Duration,
}

/// Adds heartbeats to a response, if it asks for them.
pub(super) fn add(response: Response, socket: &SharedSocket) -> Response {
    let Some(&Heartbeat { bytes, interval }) = response.extensions().get() else { return response };
    response.map(|body| {
        let start = (body.into_data_stream(), socket.clone(), None::<Duration>);
        Body::from_stream(stream::unfold(
            start,
            move |(mut chunks, socket, mut delay)| async move {
                tokio::select! {
                    biased;
                    chunk = chunks.next() => return Some((chunk?, (chunks, socket, delay))),
                    () = socket.end_of_input(), if delay.is_none() => delay = Some(interval / 1024),
                    () = sleep(delay.unwrap_or(interval)) => {
                        delay = delay.map(|delay| interval.min(delay * 2));
                    }
                }
                Some((Ok(Bytes::from_static(bytes)), (chunks, socket, delay)))
            },
        ))
    })
}
