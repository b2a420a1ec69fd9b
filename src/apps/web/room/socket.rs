//! The WebSocket of a tab: messages, keep-alives, and rate limits on control frames.

use std::time::Duration;

use axum::extract::ws::{Message as Frame, Utf8Bytes, WebSocket};
use bytes::Bytes;
use futures_util::stream::{SplitSink, SplitStream};
use futures_util::{SinkExt, StreamExt};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::frames::{ActionId, FromPage, ToPage};
use crate::apps::web::site::MESSAGE_BYTES_MAX;
use crate::net::limits::RateLimit;

/// The keep-alive message, as JSON.
pub(super) const ALIVE: &str = "\"alive\"";

pub(super) const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(2);

/// The time without an incoming frame after which a tab is disconnected.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// The time that a write may take. On a slow link, buffers drain in large steps.
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);

/// The time that a page has to read the last message.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The number of bytes sent between pings. The pongs prove that the page is alive while a large
/// backlog crosses a slow link.
const PING_BYTES: usize = 4 << 10;

/// The rate of pings at which a tab is disconnected. Browsers send none.
const PINGS_MAX: (u32, Duration) = (50, Duration::from_secs(5));

/// The rate at which pongs are read.
const PONGS_MAX: (u32, Duration) = (5000, Duration::from_secs(5));

/// The queue of outgoing messages to a page. It stays open as long as the tab.
#[derive(Clone, Debug)]
pub(super) struct Out(pub(super) mpsc::Sender<Utf8Bytes>);

impl Out {
    pub(super) async fn send(&self, message: &ToPage) {
        self.send_text(message.text()).await;
    }

    pub(super) async fn send_text(&self, text: Utf8Bytes) {
        let _ = self.0.send(text).await;
    }

    /// Sends the error to the page, if there is one.
    pub(super) async fn sorry(&self, outcome: Result<(), String>) {
        if let Err(why) = outcome {
            self.send(&ToPage::Sorry(why)).await;
        }
    }

    pub(super) async fn done(&self, action: ActionId, outcome: Result<(), String>) {
        self.send(&ToPage::Done(action, outcome.err())).await;
    }
}

/// The reason why a tab ends.
#[derive(Debug)]
pub(super) enum End {
    /// The page has closed after all its lines were acknowledged.
    Left,
    /// The connection is lost, or the page must connect again.
    Lost,
    /// The gateway closes the connection after this message.
    With(Utf8Bytes),
}

impl End {
    pub(super) fn sorry(why: impl Into<String>) -> End {
        End::With(ToPage::Sorry(why.into()).text())
    }

    pub(super) fn anew() -> End {
        End::With(ToPage::Anew.text())
    }
}

pub(super) struct Incoming {
    frames: SplitStream<WebSocket>,
    pings: RateLimit,
    pongs: RateLimit,
}

pub(super) struct Outgoing {
    sink: SplitSink<WebSocket, Frame>,
    bytes_since_ping: usize,
}

pub(super) fn split(socket: WebSocket) -> (Outgoing, Incoming) {
    let (sink, frames) = socket.split();
    let [pings, pongs] = [PINGS_MAX, PONGS_MAX].map(|(count, time)| RateLimit::new(count, time));
    (Outgoing { sink, bytes_since_ping: 0 }, Incoming { frames, pings, pongs })
}

impl Incoming {
    pub(super) async fn next(&mut self) -> Result<FromPage, End> {
        // The JSON parser's error is not passed on, since it could quote a secret.
        let unreadable = || {
            End::sorry(format!(
                "This page sent an invalid request (unrecognized, or larger than \
                 {MESSAGE_BYTES_MAX} bytes). Reload the page."
            ))
        };
        loop {
            match timeout(IDLE_TIMEOUT, self.frames.next()).await.ok().flatten().ok_or(End::Lost)? {
                Ok(Frame::Text(text)) => {
                    return serde_json::from_str(&text).map_err(|_| unreadable());
                }
                Ok(Frame::Ping(_)) => self.pings.try_take().map_err(|_| {
                    let (count, seconds) = (PINGS_MAX.0, PINGS_MAX.1.as_secs());
                    End::sorry(format!(
                        "Too many pings: the limit is {count} WebSocket pings every {seconds} \
                         seconds per tab."
                    ))
                })?,
                Ok(Frame::Pong(_)) => throttle(&mut self.pongs).await,
                Ok(Frame::Close(_)) => return Err(End::Lost),
                Ok(Frame::Binary(_)) | Err(_) => return Err(unreadable()),
            }
        }
    }
}

/// Takes a token from the rate limiter, and sleeps until the token is due.
pub(super) async fn throttle(limit: &mut RateLimit) {
    let wait = limit.take(1);
    if !wait.is_zero() {
        sleep(wait).await;
    }
}

impl Outgoing {
    /// Sends a message. A ping precedes each keep-alive, and follows every [`PING_BYTES`] of data.
    pub(super) async fn send(&mut self, text: Utf8Bytes) -> Result<(), End> {
        let pings = text == ALIVE || self.bytes_since_ping >= PING_BYTES;
        self.bytes_since_ping = text.len() + if pings { 0 } else { self.bytes_since_ping };
        let sending = async {
            if pings {
                // The browser's automatic pong proves that it is still connected.
                self.sink.feed(Frame::Ping(Bytes::new())).await?;
            }
            self.sink.send(Frame::Text(text)).await
        };
        timeout(WRITE_TIMEOUT, sending).await.ok().and_then(Result::ok).ok_or(End::Lost)
    }

    /// Sends the messages of two queues, so that neither waits behind the other.
    pub(super) async fn send_all(&mut self, queues: [mpsc::Receiver<Utf8Bytes>; 2]) -> End {
        let [mut one, mut other] = queues;
        loop {
            let text = tokio::select! {
                Some(text) = one.recv() => text,
                Some(text) = other.recv() => text,
                else => return End::Lost,
            };
            if let Err(end) = self.send(text).await {
                return end;
            }
        }
    }

    /// Sends keep-alives until the connection fails.
    pub(super) async fn keep_alive(&mut self) -> End {
        loop {
            sleep(KEEP_ALIVE_INTERVAL).await;
            if let Err(end) = self.send(Utf8Bytes::from_static(ALIVE)).await {
                return end;
            }
        }
    }

    pub(super) async fn close_with(mut self, last: Utf8Bytes, mut incoming: Incoming) {
        let closing = async {
            let _ = self.sink.feed(Frame::Text(last)).await;
            let _ = self.sink.send(Frame::Close(None)).await;
            // Closing with unread input would reset the connection and lose the message.
            while let Some(Ok(_)) = incoming.frames.next().await {}
        };
        let _ = timeout(CLOSE_TIMEOUT, closing).await;
    }
}
