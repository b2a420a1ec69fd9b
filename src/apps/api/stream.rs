//! Streams of lines as server-sent events. The id of an event is the slot after its line.
//!
//! The gateway has one subscription, the [`Feed`], and encodes its events once for all streams. A
//! stream that lags behind the feed queries pages instead, one at a time as its client reads them.
//! Streams therefore cost the nodes little, and a stalled client uses little memory.
//!
//! A subscription cannot distinguish an idle room from a lost majority. The feed therefore also
//! sends periodic queries, and streams report `unavailable` when those time out.
//!
//! Invariant: a stream has sent exactly the lines from its start to its cursor, in order.

use std::convert::Infallible;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::body::Body;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use serde::Serialize;
use serde_json::json;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{Semaphore, broadcast, mpsc, watch};
use tokio::time::{sleep, timeout};

use super::Gateway;
use super::backend::Backend;
use super::caller::Caller;
use super::error::Error;
use super::lines::{self, Line, check_within};
use super::service::{CALL_TIMEOUT, lock};
use crate::client::{self, Client, Page};
use crate::paxos::Slot;
use crate::services::all::Event;

pub(super) const CONTENT_TYPE: &str = "text/event-stream";

/// The event that repeats while no majority answers. It has no id, since it is no part of the log.
const UNAVAILABLE: &[u8] = b"event: unavailable\ndata: {\"message\":\"no majority of the cluster \
    answers this gateway, so lines may be missing: wait, or resume at another gateway\"}\n\n";

/// The event that follows the last [`UNAVAILABLE`].
const AVAILABLE: &[u8] = b"event: available\ndata: {}\n\n";

/// The interval between SSE comments, which stop proxies from closing an idle stream.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(15);

/// The timeout for checking a stream's start position. After a timeout the status is still 200,
/// because an `EventSource` never reconnects after an error status.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);

/// The delay before a failed read is retried; also the interval of the feed's health checks.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// The number of feed chunks that are buffered for slow streams.
const CHUNKS_MAX: usize = 32;

/// The target size of a chunk while a stream catches up. A chunk has at least one line.
const CATCH_UP_BYTES: usize = 32 << 10;

/// The maximum number of streams that read a page at the same time.
const READS_MAX: usize = 4;

/// The subscription that all streams share. It runs only while there are streams.
#[derive(Debug)]
pub(super) struct Feed {
    /// The channel of the running subscription, and the slot at which its next chunk begins.
    running: Mutex<Option<(broadcast::Sender<Arc<Chunk>>, Slot)>>,
    reads: Semaphore,
    /// Whether a majority has answered the last query. Receivers are woken after each query.
    has_majority: watch::Sender<bool>,
}

/// The encoded events of the slots `first..next`.
#[derive(Debug)]
struct Chunk {
    first: Slot,
    next: Slot,
    bytes: Bytes,
    /// The slot of each event, and its offset in `bytes`.
    offsets: Vec<(Slot, usize)>,
}

/// The task that produces one event stream.
struct Stream<'a> {
    gateway: &'a Arc<Gateway>,
    backend: &'a dyn Backend,
    output: &'a mpsc::Sender<Bytes>,
    /// Whether the last report to the client was [`UNAVAILABLE`].
    is_unavailable: AtomicBool,
}

/// Answers with a stream that begins at this slot, or at the end of the log.
pub(super) async fn open(
    gateway: Arc<Gateway>,
    caller: Caller,
    from: Option<Slot>,
) -> Result<Response, Error> {
    let permit = gateway.streams.enter()?;
    let end = timeout(CHECK_TIMEOUT, gateway.lines()?.service().end_of_log()).await;
    let end = end.ok().and_then(Result::ok);
    if let (Some(from), Some(end)) = (from, end) {
        check_within(from, end)?;
    }
    let (output, events) = mpsc::channel(1);
    tokio::spawn(async move {
        let (_permit, Ok(backend)) = (permit, gateway.lines()) else { return };
        let stream =
            Stream { gateway: &gateway, backend, output: &output, is_unavailable: false.into() };
        tokio::select! {
            biased;
            () = gateway.interrupted(&caller) => {}
            () = output.closed() => {}
            _ = stream.run(from, end) => {}
        }
    });
    let events = futures_util::stream::unfold(events, async |mut events| {
        let heartbeat = Some(Bytes::from_static(b":\n\n"));
        let next = timeout(KEEP_ALIVE_INTERVAL, events.recv()).await.unwrap_or(heartbeat)?;
        Some((Ok::<_, Infallible>(next), events))
    });
    // The second header keeps nginx from buffering the events.
    let headers = [("content-type", CONTENT_TYPE), ("x-accel-buffering", "no")];
    Ok((headers, Body::from_stream(events)).into_response())
}

impl Stream<'_> {
    /// Sends events until the client disconnects, or its start position proves to be beyond the end
    /// of the log. In that case the client gets the error when it reconnects.
    async fn run(&self, from: Option<Slot>, mut end: Option<Slot>) -> Option<()> {
        self.send(Bytes::from_static(b"retry: 1000\n\n")).await?;
        let end = loop {
            match end {
                Some(end) => break end,
                None => end = self.backend.service().end_of_log().await.ok(),
            }
            self.report(end.is_some()).await?;
        };
        let cursor = from.unwrap_or(end);
        check_within(cursor, end).ok()?;
        if from.is_none() {
            // Without an id, a client that reconnects before the first line would skip lines.
            let mut start = b"event: start\n".to_vec();
            write_event(&mut start, cursor, &json!({ "next": cursor.0 }));
            self.send(start.into()).await?;
        }
        let mut has_majority = self.gateway.feed.has_majority.subscribe();
        let reporting = async {
            loop {
                has_majority.changed().await.ok()?;
                let is_available = *has_majority.borrow_and_update();
                self.report(is_available).await?;
            }
        };
        tokio::select! {
            ended = self.follow(cursor, end) => ended,
            ended = reporting => ended,
        }
    }

    /// Sends the lines from `cursor` on. All slots below `end` are known to be decided.
    async fn follow(&self, mut cursor: Slot, end: Slot) -> Option<()> {
        let (mut chunks, fed) = self.gateway.feed.join(self.gateway, end);
        self.catch_up(&mut cursor, end.max(fed)).await?;
        loop {
            let chunk = match chunks.recv().await {
                Ok(chunk) => chunk,
                Err(RecvError::Lagged(_)) => continue,
                Err(RecvError::Closed) => return None,
            };
            self.catch_up(&mut cursor, chunk.first).await?;
            if let Some((_, offset)) = chunk.offsets.iter().find(|(slot, _)| *slot >= cursor) {
                self.send(chunk.bytes.slice(offset..)).await?;
            }
            cursor = cursor.max(chunk.next);
        }
    }

    /// Reads and sends pages until the cursor reaches `target`, below which all slots are decided.
    async fn catch_up(&self, cursor: &mut Slot, target: Slot) -> Option<()> {
        while *cursor < target {
            // Wait for room in the channel without holding it, since `report` may need that room.
            drop(self.output.reserve().await.ok()?);
            let permit = self.gateway.feed.reads.acquire().await.ok()?;
            let page = self.backend.page(*cursor, lines::LIMIT_DEFAULT).await;
            drop(permit);
            self.report(page.is_ok()).await?;
            let Ok(page) = page else {
                sleep(RETRY_DELAY).await;
                continue;
            };
            *cursor = if page.more { Slot(page.next) } else { target.max(Slot(page.next)) };
            let mut bytes = Vec::new();
            for line in &page.lines {
                if bytes.len() >= CATCH_UP_BYTES {
                    *cursor = Slot(line.slot);
                    break;
                }
                write_event(&mut bytes, Slot(line.slot).next(), line);
            }
            drop(page);
            self.send(bytes.into()).await?;
        }
        Some(())
    }

    /// Sends `unavailable` for each failure to reach a majority, and `available` on recovery.
    async fn report(&self, is_available: bool) -> Option<()> {
        let was_unavailable = self.is_unavailable.swap(!is_available, Ordering::Relaxed);
        if is_available && !was_unavailable {
            return Some(());
        }
        self.send(Bytes::from_static(if is_available { AVAILABLE } else { UNAVAILABLE })).await
    }

    async fn send(&self, bytes: Bytes) -> Option<()> {
        self.output.send(bytes).await.ok()
    }
}

impl Default for Feed {
    fn default() -> Feed {
        let has_majority = watch::Sender::new(true);
        Feed { running: None.into(), reads: Semaphore::new(READS_MAX), has_majority }
    }
}

impl Feed {
    /// Returns future chunks and their first slot. Starts the subscription at `end` if needed.
    fn join(&self, gateway: &Arc<Gateway>, end: Slot) -> (broadcast::Receiver<Arc<Chunk>>, Slot) {
        let mut running = lock(&self.running);
        let (chunks, next) = running.get_or_insert_with(|| {
            let gateway = Arc::clone(gateway);
            tokio::spawn(async move {
                gateway.feed.run(&gateway, end).await;
                // Dropping the sender ends the remaining streams, whose clients then reconnect.
                *lock(&gateway.feed.running) = None;
            });
            (broadcast::Sender::new(CHUNKS_MAX), end)
        });
        (chunks.subscribe(), *next)
    }

    /// Runs the subscription until no stream is left, or until the nodes refuse the gateway
    /// permanently. That happens after a restore from backup.
    async fn run(&self, gateway: &Gateway, from: Slot) -> Option<()> {
        let backend = gateway.lines().ok()?;
        let client = backend.service().open(client::new_id(), Duration::ZERO);
        tokio::select! {
            ended = self.publish_chunks(backend, &client, from) => ended,
            ended = self.watch_majority(&client) => ended,
        }
    }

    /// Publishes whether queries are answered, which only a leader with a majority can do.
    async fn watch_majority(&self, client: &Client) -> Option<()> {
        loop {
            // Any linearizable read would do. The answer of the service does not matter.
            let answer = client.within(CALL_TIMEOUT, client.query(Bytes::new())).await;
            self.has_majority.send_replace(answer.transpose().ok()?.is_some());
            sleep(RETRY_DELAY).await;
        }
    }

    async fn publish_chunks(
        &self,
        backend: &dyn Backend,
        client: &Client,
        from: Slot,
    ) -> Option<()> {
        let mut pages = client.subscribe(from).await.ok()?;
        while !client.refusal().is_some_and(|refusal| refusal.is_final) {
            let chunk = match timeout(RETRY_DELAY, pages.recv()).await {
                Ok(page) => Some(Chunk::of(backend, &page?)),
                Err(_) => None,
            };
            let mut running = lock(&self.running);
            let (chunks, next) = running.as_mut().filter(|(it, _)| it.receiver_count() > 0)?;
            if let Some(chunk) = chunk {
                *next = chunk.next;
                chunks.send(Arc::new(chunk)).ok()?;
            }
        }
        None
    }
}

impl Chunk {
    fn of(backend: &dyn Backend, page: &Page) -> Chunk {
        let (mut bytes, mut offsets) = (Vec::new(), Vec::new());
        for entry in &page.entries {
            let (offset, id) = (bytes.len(), entry.slot.next());
            match backend.event(&entry.body) {
                Some(Event::Line(line)) => {
                    write_event(&mut bytes, id, &Line::new(entry.slot, line));
                }
                Some(Event::Hidden { line, .. }) => {
                    bytes.extend(b"event: hidden\n");
                    write_event(&mut bytes, id, &json!({ "slot": line.0 }));
                }
                Some(_) | None => continue,
            }
            offsets.push((entry.slot, offset));
        }
        Chunk { first: page.first, next: page.next, bytes: bytes.into(), offsets }
    }
}

/// Appends one server-sent event. The data fits one line, since JSON escapes newlines.
fn write_event(bytes: &mut Vec<u8>, id: Slot, data: &impl Serialize) {
    bytes.extend(format!("id: {id}\ndata: ").as_bytes());
    serde_json::to_writer(&mut *bytes, data).expect("strings and numbers, written to memory");
    bytes.extend(b"\n\n");
}
