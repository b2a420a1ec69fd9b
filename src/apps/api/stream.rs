//! Streams of the log as server-sent events. The id of an event is the position after it.
//!
//! All streams of one kind share a subscription, the [`Feed`], which encodes each event once. A
//! stream that lags behind the feed queries pages instead, one at a time as its client reads them.
//! Streams therefore cost the nodes little, and a stalled client uses little memory. Each chunk
//! counts once against the gateway's [`Budget`], however many streams share it.
//!
//! A subscription cannot distinguish an idle log from a lost majority. The feed therefore also
//! sends periodic queries, and streams report `unavailable` when those time out. A stream also
//! reports that while it cannot read its next page, for example because the nodes deny the read.
//!
//! A stream begins with its position, unless the client has named one. A quiet stream sends it now
//! and then, so that a client resumes near the log's end.
//!
//! Invariant: a stream has sent exactly the events from its start to its cursor, in order, and all
//! of one log.

use std::fmt::Write;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::response::Response;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use serde::Serialize;
use serde_json::json;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{Semaphore, broadcast, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use super::Gateway;
use super::budget::{Budget, Reservation};
use super::caller::Caller;
use super::error::{Code, Error};
use super::position::{LogName, Position};
use super::service::{CALL_TIMEOUT, ServiceClient, lock};
use super::sse::{self, Output, RETRY_DELAY};
use super::start::Begin;
use crate::client::{self, Client};
use crate::paxos::Slot;
use crate::wire::client::Entry;

/// The timeout for checking a stream's start position. After a timeout the status is still 200,
/// because an `EventSource` never reconnects after an error status. Such a response lacks
/// `Indelible-Log`, and the stream sends its `start` event once a majority responds.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);

/// The time without an id after which a stream sends its position, if that has advanced.
const POSITION_INTERVAL: Duration = Duration::from_secs(5);

/// The time for which a feed outlasts its last stream, so that a client that opens one short stream
/// after another does not cost a connection each.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// The number of feed chunks that are buffered for slow streams.
const CHUNKS_MAX: usize = 32;

/// The target size of a chunk while a stream catches up. A chunk has at least one slot.
const CATCH_UP_BYTES: usize = 32 << 10;

/// The space that is reserved for the name, the id and the line ends of an event.
const EVENT_OVERHEAD_BYTES: usize = 96;

/// The maximum number of streams that read a page at the same time.
const READS_MAX: usize = 4;

/// The part of the log that a stream follows.
pub(super) trait Source: Send + Sync + 'static {
    fn service<'a>(&self, gateway: &'a Gateway) -> Result<&'a ServiceClient, Error>;
    /// Returns the feed that all sources of this type, and with this form of ids, share.
    fn feed<'a>(&self, gateway: &'a Gateway) -> &'a Feed;
    /// Decodes an archive entry for the feed, and so for all sources of this type.
    fn decode(&self, gateway: &Gateway, entry: &Entry) -> Result<Vec<Item>, Denied>;
    /// Whether the stream gets the items of the feed that have this [`Item::topic`].
    fn wants(&self, topic: &[u8]) -> bool;
    /// Returns the name of the log as the ids carry it; `None` if they are plain slots.
    fn log_in_ids<'a>(&self, log: &'a LogName) -> Option<&'a LogName> {
        Some(log)
    }
    /// Returns the slot below which plain positions are refused, although there are events.
    fn known_loss(&self) -> Slot {
        Slot(0)
    }
    /// Reads the stream's first items from a slot on.
    fn read<'a>(&'a self, gateway: &'a Gateway, from: Slot) -> BoxFuture<'a, Result<Batch, Error>>;
}

/// The node has left entries out of a page, because the gateway lacks the permission to read them.
pub(super) struct Denied;

/// An event of a stream.
#[derive(Debug)]
pub(super) struct Item {
    pub(super) slot: Slot,
    /// The name of the event; `None` for the stream's content.
    pub(super) name: Option<&'static str>,
    /// The key by which streams select items of the feed.
    pub(super) topic: Bytes,
    pub(super) data: String,
}

/// All items of a stream from some slot up to `next`.
pub(super) struct Batch {
    pub(super) items: Vec<Item>,
    pub(super) next: Slot,
    /// Whether the log goes on after `next`.
    pub(super) more: bool,
}

/// The subscription that streams share. It runs while there are streams, and a while longer.
#[derive(Debug)]
pub(super) struct Feed {
    /// The channel of the running subscription, and the slot at which its next chunk begins.
    running: Mutex<Option<(broadcast::Sender<Arc<Chunk>>, Slot)>>,
    reads: Semaphore,
    /// Whether a majority has answered the last query. Receivers are woken after each query.
    has_majority: watch::Sender<bool>,
}

/// The encoded events of some slots.
#[derive(Debug)]
struct Chunk {
    slots: Range<Slot>,
    bytes: Bytes,
    /// The slot and the topic of each event, and its place in `bytes`.
    events: Vec<(Slot, Bytes, Range<usize>)>,
}

/// The task that produces one event stream.
struct Stream {
    gateway: Arc<Gateway>,
    source: Arc<dyn Source>,
    output: Output,
    /// Whether the stream must read a page before it reports `available`.
    is_stalled: AtomicBool,
}

/// The progress of a stream.
struct Progress {
    /// The position up to which all events are sent.
    cursor: Position,
    /// The position at which the client would resume, and the time at which it was sent.
    last_id: Slot,
    last_id_at: Instant,
}

/// Answers with a stream.
pub(super) async fn open(
    gateway: Arc<Gateway>,
    caller: Caller,
    source: impl Source,
    begin: Begin,
) -> Result<Response, Error> {
    let permit = gateway.streams.enter_soon(&caller).await?;
    let deadline = Instant::now() + CHECK_TIMEOUT;
    let end = timeout_at(deadline, source.service(&gateway)?.end_of_log()).await;
    let end = end.ok().and_then(Result::ok);
    let mut log = end.as_ref().map(|(log, _)| log.clone());
    if let (Some(from), Some((current_log, end))) = (begin.named(), &end) {
        from.check(current_log, Some(*end))?;
        if from.slot < *end
            && let Ok(Err(error)) = timeout_at(deadline, source.read(&gateway, from.slot)).await
        {
            // A refusal of the first page becomes the status, which ends a client's attempts.
            if error.error != Code::Unavailable {
                return Err(error);
            }
            // A client would take the header for the end of the outage, and never time out.
            log = None;
        }
    }
    let mut response = sse::respond(gateway, caller, permit, move |gateway, output| async move {
        let stream = Stream { gateway, source: Arc::new(source), output, is_stalled: false.into() };
        stream.run(begin, end).await
    });
    if let Some(log) = log {
        log.add_to(response.headers_mut());
    }
    Ok(response)
}

impl Item {
    pub(super) fn new(slot: Slot, data: &impl Serialize) -> Item {
        Item { slot, name: None, topic: Bytes::new(), data: sse::data(data) }
    }

    fn write(&self, text: &mut String, id: Option<&Position>) {
        if let Some(name) = self.name {
            text.extend(["event: ", name, "\n"]);
        }
        if let Some(id) = id {
            // Writing to a string cannot fail.
            let _ = writeln!(text, "id: {id}");
        }
        text.extend(["data: ", &self.data, "\n\n"]);
    }
}

impl Batch {
    /// Keeps only the first slots, until their items have this size.
    fn truncate(&mut self, bytes_max: usize) {
        let mut bytes = 0;
        let last = self.items.windows(2).position(|pair| {
            bytes += pair[0].data.len();
            bytes >= bytes_max && pair[0].slot < pair[1].slot
        });
        if let Some(last) = last {
            self.next = self.items[last + 1].slot;
            self.more = true;
            self.items.truncate(last + 1);
        }
    }
}

impl Progress {
    /// Records that the slots below `end` are sent. `last_event` is the last one with an event.
    fn advance(&mut self, end: Slot, last_event: Option<Slot>) {
        self.cursor.slot = self.cursor.slot.max(end);
        if let Some(slot) = last_event {
            self.last_id = slot.next();
            self.last_id_at = Instant::now();
        }
    }
}

impl Stream {
    /// Sends events until the client disconnects, or its position proves to be unusable.
    async fn run(&self, begin: Begin, mut end: Option<(LogName, Slot)>) -> Option<()> {
        let service = self.source.service(&self.gateway).ok()?;
        let (log, end) = loop {
            match end {
                Some(end) => break end,
                None => end = service.end_of_log().await.ok(),
            }
            // A stream that resumes has recovered only when it can read the events that it missed.
            if let (Begin::Named(from), Some((_, end))) = (&begin, &end)
                && from.slot < *end
            {
                self.is_stalled.store(true, Ordering::Relaxed);
            } else {
                self.output.report(end.is_some()).await?;
            }
        };
        let from = begin.position().cloned().unwrap_or(Position::at(end));
        if let Err(error) = from.check(&log, Some(end)) {
            return self.output.fail(&error).await;
        }
        // Without an id, a client that reconnects before the first event would skip events.
        match begin {
            Begin::Named(_) => (),
            // Released clients take `start` for the end of the log.
            Begin::Since(_) | Begin::Newest(_) => {
                self.send_position("position", from.slot, &log).await?
            }
            Begin::Default => self.send_position("start", from.slot, &log).await?,
        }
        let mut has_majority = self.source.feed(&self.gateway).has_majority.subscribe();
        let reporting = async {
            loop {
                has_majority.changed().await.ok()?;
                let is_available = *has_majority.borrow_and_update();
                // A majority does not end a stall, which `catch_up` reports by itself.
                if !self.is_stalled.load(Ordering::Relaxed) {
                    self.output.report(is_available).await?;
                }
            }
        };
        tokio::select! {
            ended = self.follow(Position { log: Some(log), ..from }, end) => ended,
            ended = reporting => ended,
        }
    }

    /// Sends the events from `cursor` on. All slots below `end` are known to be decided.
    async fn follow(&self, cursor: Position, end: Slot) -> Option<()> {
        let (mut chunks, fed) = self.join_feed(cursor.log.clone()?, end);
        let mut progress = Progress { last_id: cursor.slot, last_id_at: Instant::now(), cursor };
        self.catch_up(&mut progress, end.max(fed)).await?;
        // Old kept events have no ids, so a client that resumed now would get them again.
        if progress.last_id < self.source.known_loss() {
            self.send_cursor(&mut progress).await?;
        }
        loop {
            let has_advanced = progress.last_id < progress.cursor.slot;
            let received = tokio::select! {
                () = sleep_until(progress.last_id_at + POSITION_INTERVAL), if has_advanced => {
                    self.send_cursor(&mut progress).await?;
                    continue;
                }
                received = chunks.recv() => received,
            };
            let chunk = match received {
                Ok(chunk) => chunk,
                Err(RecvError::Lagged(_)) => continue,
                Err(RecvError::Closed) => return None,
            };
            // A read may wait for room in the budget, so it begins only when the chunk is dropped.
            let chunk_end = chunk.slots.end;
            self.send_chunk(&mut progress, chunk).await?;
            self.catch_up(&mut progress, chunk_end).await?;
        }
    }

    /// Reads and sends pages until the cursor reaches `target`, below which all slots are decided.
    async fn catch_up(&self, progress: &mut Progress, target: Slot) -> Option<()> {
        while progress.cursor.slot < target {
            self.output.wait_for_room().await?;
            let read = |reservation| self.read(&progress.cursor, target, reservation);
            let (chunk, log) = match self.gateway.budget.read(read).await {
                Ok(read) => read,
                // The budget is full. A stream can wait for longer than a call.
                Err(error) if error.error == Code::Limit => continue,
                Err(error) if error.error == Code::Unavailable => {
                    self.is_stalled.store(true, Ordering::Relaxed);
                    self.output.report(false).await?;
                    sleep(RETRY_DELAY).await;
                    continue;
                }
                Err(error) => return self.output.fail(&error).await,
            };
            progress.cursor.log = Some(log);
            self.is_stalled.store(false, Ordering::Relaxed);
            self.output.report(true).await?;
            progress.advance(chunk.slots.end, chunk.events.last().map(|(slot, ..)| *slot));
            self.output.send(chunk.bytes).await?;
        }
        Some(())
    }

    /// Sends the wanted events of a chunk of the feed, from the cursor on. Sends nothing if earlier
    /// slots are missing, or if the budget has no room for a copy.
    async fn send_chunk(&self, progress: &mut Progress, chunk: Arc<Chunk>) -> Option<()> {
        let from = progress.cursor.slot;
        if from < chunk.slots.start {
            return Some(());
        }
        let is_wanted = |slot, topic: &[u8]| slot >= from && self.source.wants(topic);
        let Ok(bytes) = chunk.select(is_wanted, &self.gateway.budget) else { return Some(()) };
        let last = chunk.events.iter().rfind(|(slot, topic, _)| is_wanted(*slot, topic));
        progress.advance(chunk.slots.end, last.map(|(slot, ..)| *slot));
        drop(chunk);
        self.output.send(bytes).await
    }

    /// Tells the client the position of the cursor.
    async fn send_cursor(&self, progress: &mut Progress) -> Option<()> {
        progress.last_id = progress.cursor.slot;
        progress.last_id_at = Instant::now();
        self.send_position("position", progress.cursor.slot, progress.cursor.log.as_ref()?).await
    }

    async fn send_position(&self, name: &'static str, next: Slot, log: &LogName) -> Option<()> {
        let data = json!({ "next": next.0, "log": log.to_string() });
        let mut text = String::new();
        let item = Item { name: Some(name), ..Item::new(next, &data) };
        let log = self.source.log_in_ids(log).cloned();
        let id = Position { slot: next, log, known_loss: self.source.known_loss() };
        item.write(&mut text, Some(&id));
        self.output.send(text).await
    }

    /// Reads the next chunk on the way to `target`, and the current name of the log.
    async fn read(
        &self,
        cursor: &Position,
        target: Slot,
        mut reservation: Reservation,
    ) -> Result<(Chunk, LogName), Error> {
        let permit = self.source.feed(&self.gateway).reads.acquire().await;
        let mut batch = self.source.read(&self.gateway, cursor.slot).await?;
        drop(permit);
        batch.truncate(CATCH_UP_BYTES);
        let Batch { items, next, more } = batch;
        reservation.cover(items.iter().map(|item| item.data.len()).sum())?;
        // The cluster may have been replaced since the last chunk.
        let log = self.source.service(&self.gateway)?.log_name().await?;
        cursor.check(&log, None)?;
        let slots = cursor.slot..if more { next } else { target.max(next) };
        let log_in_ids = self.source.log_in_ids(&log);
        let chunk = Chunk::new(slots, items, log_in_ids, self.source.known_loss(), reservation)?;
        Ok((chunk, log))
    }

    /// Returns future chunks and their first slot. Starts the subscription at `end` if needed.
    fn join_feed(&self, log: LogName, end: Slot) -> (broadcast::Receiver<Arc<Chunk>>, Slot) {
        let mut running = lock(&self.source.feed(&self.gateway).running);
        let (chunks, next) = running.get_or_insert_with(|| {
            let (gateway, source) = (Arc::clone(&self.gateway), Arc::clone(&self.source));
            tokio::spawn(async move {
                let feed = source.feed(&gateway);
                feed.run(&gateway, &*source, log, end).await;
                // Dropping the sender ends the remaining streams, whose clients then reconnect.
                *lock(&feed.running) = None;
            });
            (broadcast::Sender::new(CHUNKS_MAX), end)
        });
        (chunks.subscribe(), *next)
    }
}

impl Default for Feed {
    fn default() -> Feed {
        let has_majority = watch::Sender::new(true);
        Feed { running: None.into(), reads: Semaphore::new(READS_MAX), has_majority }
    }
}

impl Feed {
    /// Runs the subscription until it has been idle for a while, or until the nodes refuse the
    /// gateway permanently. That happens after a restore from backup.
    async fn run(
        &self,
        gateway: &Gateway,
        source: &dyn Source,
        log: LogName,
        from: Slot,
    ) -> Option<()> {
        let service = source.service(gateway).ok()?;
        let client = service.open(Duration::ZERO);
        let log = Mutex::new(log);
        let encode = |page: &client::Page| {
            let mut items = Vec::new();
            for entry in &page.entries {
                items.extend(source.decode(gateway, entry).ok()?);
            }
            let log = lock(&log);
            let reservation = gateway.budget.reservation();
            Chunk::new(page.first..page.next, items, source.log_in_ids(&log), Slot(0), reservation)
                .ok()
        };
        tokio::select! {
            ended = self.publish_chunks(&client, from, encode) => ended,
            ended = self.watch_majority(&client) => ended,
            ended = watch_log_name(service, &log) => ended,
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
        client: &Client,
        from: Slot,
        encode: impl Fn(&client::Page) -> Option<Chunk>,
    ) -> Option<()> {
        let mut pages = client.subscribe(from).await.ok()?;
        let mut used_at = Instant::now();
        while !client.refusal().is_some_and(|refusal| refusal.is_final) {
            let chunk = match timeout(RETRY_DELAY, pages.recv()).await {
                // If entries are denied or the budget is full, the streams find these slots
                // missing, and read them as pages.
                Ok(Some(page)) => Some(encode(&page).unwrap_or_else(|| Chunk::empty(page.next))),
                Ok(None) => return None,
                Err(_) => None,
            };
            let mut running = lock(&self.running);
            let (chunks, next) = running.as_mut()?;
            if chunks.receiver_count() > 0 {
                used_at = Instant::now();
            } else if used_at.elapsed() >= IDLE_TIMEOUT {
                return None;
            }
            if let Some(chunk) = chunk {
                *next = chunk.slots.end;
                // There may be no stream.
                let _ = chunks.send(Arc::new(chunk));
            }
        }
        None
    }
}

/// Keeps the name of a log current while its stores are replaced. Returns if the log is replaced.
async fn watch_log_name(service: &ServiceClient, log: &Mutex<LogName>) -> Option<()> {
    loop {
        sleep(RETRY_DELAY).await;
        if let Ok(current) = service.log_name().await {
            let mut log = lock(log);
            *log = log.is_same_log(&current).then_some(current)?;
        }
    }
}

impl Chunk {
    /// Encodes items, without the ids below `known_loss`, which released gateways would refuse.
    fn new(
        slots: Range<Slot>,
        items: Vec<Item>,
        log: Option<&LogName>,
        known_loss: Slot,
        reservation: Reservation,
    ) -> Result<Chunk, Error> {
        // A string that grows would double the memory of a long event.
        let bytes = items.iter().map(|item| item.data.len() + EVENT_OVERHEAD_BYTES).sum();
        let (mut text, mut events) =
            (String::with_capacity(bytes), Vec::with_capacity(items.len()));
        let mut items = items.into_iter().peekable();
        let mut id = Position { log: log.cloned(), ..Position::default() };
        while let Some(item) = items.next() {
            // A client that resumes amid the events of one slot gets all of them again.
            let is_last = items.peek().is_none_or(|next| next.slot != item.slot);
            id.slot = if is_last { item.slot.next() } else { item.slot };
            let start = text.len();
            item.write(&mut text, (id.slot >= known_loss).then_some(&id));
            events.push((item.slot, item.topic, start..text.len()));
        }
        Ok(Chunk { slots, bytes: reservation.attach(text.into())?, events })
    }

    /// Returns a chunk that only shows how far the log has advanced.
    fn empty(end: Slot) -> Chunk {
        Chunk { slots: end..end, bytes: Bytes::new(), events: Vec::new() }
    }

    /// Returns the wanted events. A stream that wants all shares the bytes with the others.
    fn select(
        &self,
        is_wanted: impl Fn(Slot, &[u8]) -> bool,
        budget: &Budget,
    ) -> Result<Bytes, Error> {
        if self.events.iter().all(|(slot, topic, _)| is_wanted(*slot, topic)) {
            return Ok(self.bytes.clone());
        }
        let wanted = self.events.iter().filter(|(slot, topic, _)| is_wanted(*slot, topic));
        let parts: Vec<_> = wanted.map(|(.., place)| &self.bytes[place.clone()]).collect();
        budget.reservation().attach(parts.concat())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if each stream gets its own copy of a whole chunk, or if an id has the wrong form.
    #[test]
    fn streams_share_a_chunk_with_either_form_of_ids() {
        let log = LogName::try_from("abc123".to_owned()).expect("a name");
        for (log, last) in [(None, "id: 6\ndata: 5\n\n"), (Some(&log), "id: 6-abc123\ndata: 5\n\n")]
        {
            let items = [4, 5].map(|slot| Item::new(Slot(slot), &slot));
            let budget = Budget::new();
            let chunk =
                Chunk::new(Slot(4)..Slot(6), items.into(), log, Slot(0), budget.reservation());
            let chunk = chunk.expect("room");
            let all = chunk.select(|_, _| true, &budget).expect("room");
            assert_eq!(all.as_ptr(), chunk.bytes.as_ptr());
            assert_eq!(chunk.select(|slot, _| slot == Slot(5), &budget).expect("room"), last);
        }
    }

    /// Fails if an event has an id that is refused as a position, or lacks one that is not.
    #[test]
    fn events_before_the_known_loss_have_no_id() {
        let items = [10, 20].map(|slot| Item::new(Slot(slot), &slot));
        let reservation = Budget::new().reservation();
        let chunk = Chunk::new(Slot(10)..Slot(21), items.into(), None, Slot(21), reservation);
        assert_eq!(chunk.expect("room").bytes, "data: 10\n\nid: 21\ndata: 20\n\n");
    }
}
