//! The format of server-sent events, and the response that carries them.
//!
//! The format suits readers that deviate from the standard. Some take each empty line for an event,
//! so only events end with one. Some end a line at U+0085, U+2028 and U+2029, so these are escaped.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::Extension;
use axum::body::Body;
use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use serde::Serialize;
use serde_json::json;
use tokio::sync::mpsc;

use super::Gateway;
use super::caller::Caller;
use super::error::Error;
use super::input::lossy;
use super::limit::TrackedPermit;
use crate::net::http::Heartbeat;

/// The comments of an idle stream. Python's `httpx` gives up after 5 s of silence.
const HEARTBEAT: Heartbeat = Heartbeat { bytes: b":\n", interval: Duration::from_secs(2) };

/// The delay before a failed read is retried.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(500);

/// The sending end of a stream. Each method returns `None` once the client is gone.
pub(super) struct Output {
    sender: mpsc::Sender<Bytes>,
    /// Whether the last report to the client was `unavailable`.
    is_unavailable: AtomicBool,
}

/// Whether the header `Accept` prefers a stream to JSON. Of equal weights, the first one counts.
pub(super) fn is_wanted(headers: &HeaderMap) -> bool {
    let accepted = headers.get_all(header::ACCEPT).iter().map(|value| lossy(value.as_bytes()));
    let accepted = accepted.collect::<Vec<_>>().join(",").to_ascii_lowercase();
    let find = |wanted: &str| {
        accepted.split(',').enumerate().find_map(|(at, range)| {
            let mut parts = range.split(';').map(str::trim);
            (parts.next()? == wanted).then(|| {
                (parts.find_map(|it| it.strip_prefix("q=")?.parse::<f32>().ok()).unwrap_or(1.0), at)
            })
        })
    };
    let Some((stream, stream_at)) = find("text/event-stream") else { return false };
    let any = || Some((find("application/*").or_else(|| find("*/*"))?.0, usize::MAX));
    let (json, json_at) = find("application/json").or_else(any).unwrap_or((0.0, 0));
    stream > 0.0 && (stream, json_at) > (json, stream_at)
}

/// Answers with the events that `produce` sends, until the client or its token is gone.
pub(super) fn respond<F: Future<Output = Option<()>> + Send + 'static>(
    gateway: Arc<Gateway>,
    caller: Caller,
    permit: TrackedPermit,
    produce: impl FnOnce(Arc<Gateway>, Output) -> F,
) -> Response {
    let (sender, events) = mpsc::channel(1);
    // The channel is empty, so it has room.
    let _ = sender.try_send(Bytes::from_static(b"retry: 1000\n"));
    let output = Output { sender: sender.clone(), is_unavailable: false.into() };
    let producing = produce(Arc::clone(&gateway), output);
    tokio::spawn(async move {
        let _permit = permit;
        tokio::select! {
            biased;
            () = gateway.interrupted(&caller) => {}
            () = sender.closed() => {}
            _ = producing => {}
        }
    });
    let events = futures_util::stream::unfold(events, async |mut events| {
        Some((Ok::<_, Infallible>(events.recv().await?), events))
    });
    // The second header keeps nginx from buffering the events.
    let headers =
        [("content-type", "text/event-stream; charset=utf-8"), ("x-accel-buffering", "no")];
    (headers, Extension(HEARTBEAT), Body::from_stream(events)).into_response()
}

impl Output {
    /// Sends encoded events. An empty chunk would delay the next heartbeat, and is skipped.
    pub(super) async fn send(&self, events: impl Into<Bytes>) -> Option<()> {
        let events: Bytes = events.into();
        if events.is_empty() { Some(()) } else { self.sender.send(events).await.ok() }
    }

    /// Waits for room in the channel without holding it, since a report may need that room.
    pub(super) async fn wait_for_room(&self) -> Option<()> {
        self.sender.reserve().await.ok().map(drop)
    }

    /// Sends `unavailable` for each failure to read from the cluster, and `available` on recovery.
    pub(super) async fn report(&self, is_available: bool) -> Option<()> {
        let was_unavailable = self.is_unavailable.swap(!is_available, Ordering::Relaxed);
        let message = "this gateway cannot reach a majority of the cluster, or the nodes deny it \
                       access, so events are delayed; wait, or resume the stream on a different \
                       gateway";
        match (is_available, was_unavailable) {
            (true, false) => Some(()),
            (true, true) => self.send_named("available", &json!({})).await,
            (false, _) => self.send_named("unavailable", &json!({ "message": message })).await,
        }
    }

    /// Sends the error that ends the stream, and returns `None`.
    pub(super) async fn fail<T>(&self, error: &Error) -> Option<T> {
        self.send_named("error", error).await.and(None)
    }

    async fn send_named(&self, name: &str, value: &(impl Serialize + Sync)) -> Option<()> {
        self.send(format!("event: {name}\ndata: {}\n\n", data(value))).await
    }
}

/// Encodes JSON as one line. Raw JSON may have line ends between its tokens, which become blanks.
pub(super) fn data(value: &impl Serialize) -> String {
    let json = serde_json::to_string(value).expect("strings and numbers, written to memory");
    // These bytes begin the characters that are replaced.
    if !json.bytes().any(|byte| matches!(byte, b'\n' | b'\r' | 0xc2 | 0xe2)) {
        return json;
    }
    let mut line = String::with_capacity(json.len());
    for char in json.chars() {
        match char {
            '\n' | '\r' => line.push(' '),
            '\u{85}' => line.push_str("\\u0085"),
            '\u{2028}' => line.push_str("\\u2028"),
            '\u{2029}' => line.push_str("\\u2029"),
            _ => line.push(char),
        }
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if a weight is ignored, or if a client that accepts anything gets an endless answer.
    #[test]
    fn accept_chooses_by_weight_and_then_by_order() {
        let cases = [
            ("*/*", false),
            ("Text/Event-Stream", true),
            ("*/*, text/event-stream", true),
            ("text/event-stream, application/json", true),
            ("application/json, text/event-stream", false),
            ("application/json; q=0.5, text/event-stream", true),
            ("text/event-stream;q=0.1, application/json", false),
            ("text/event-stream;q=0.1, */*", false),
            ("text/event-stream;q=0", false),
        ];
        for (accept, is_stream) in cases {
            let headers = HeaderMap::from_iter([(header::ACCEPT, accept.parse().expect("ASCII"))]);
            assert_eq!(is_wanted(&headers), is_stream, "{accept}");
        }
    }

    /// Fails if Python's `splitlines` would split the data of an event.
    #[test]
    fn data_has_no_line_end_of_any_kind() {
        let raw = "[\r\n\"a\u{85}\u{2028}\u{2029}ö\\n\"]".to_owned();
        let raw = serde_json::value::RawValue::from_string(raw).expect("JSON");
        assert_eq!(data(&raw), r#"[  "a\u0085\u2028\u2029ö\n"]"#);
    }
}
