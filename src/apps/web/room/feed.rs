//! Reads the newest lines from the nodes. A chat cluster is polled, so that the gateway can skip
//! lines under heavy load. An `all` cluster is subscribed to, so that no hide event is missed.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::asker::{self, Asker};
use super::history::{PAGE_LINES, Span, chat_line, room_line};
use super::lines::Lines;
use super::nodes::Nodes;
use crate::cluster::Cluster;
use crate::paxos::Slot;
use crate::services::all::client::RoomClient;
use crate::services::all::{self, Event};
use crate::services::chat::History;
use crate::wire::client::Entry;

/// The number of lines that the gateway caches for pages that reconnect.
const KEPT: usize = 1000;

/// The number of lines that are sent to pages after a short burst of writes.
const BURST: usize = PAGE_LINES as usize;

/// The number of lines per batch that are sent to pages while writes are too fast to read.
const FLOOD: usize = 50;

/// The minimum and maximum delay between reads. A line from a tab ends the delay at the minimum.
const PAUSE: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(100));

/// The delay after a read that returned more than [`CALM`] lines.
const BUSY_PAUSE: Duration = Duration::from_millis(250);

/// The maximum number of lines per read at which the room counts as quiet.
const CALM: usize = 5;

/// The time for which a starting gateway waits for a majority, once a node runs.
const START_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns the first of the last `count` slots.
fn last_slots(end: Slot, count: usize) -> Slot {
    Slot(end.0.saturating_sub(count as u64))
}

fn empty_at(slot: Slot) -> Span {
    Span { first: slot.0, next: slot.0, lines: Vec::new() }
}

/// Polls a chat cluster for new lines. A notification on `said` triggers the next read early.
pub(super) async fn of_chat(
    (cluster, asker, nodes): (Cluster, Asker, Nodes),
    said: Arc<Notify>,
    lines: Lines,
) {
    let end = nodes.end().await;
    let mut from = last_slots(end, KEPT);
    lines.add(empty_at(from), KEPT);
    let add = |first: Slot, next: Slot, entries: &[Entry], kept| {
        // Pass one extra line: evicting it tells the cache where its range begins.
        let entries = &entries[entries.len().saturating_sub(kept + 1)..];
        let shown = entries.iter().filter_map(chat_line).collect();
        lines.add(Span { first: first.0, next: next.0, lines: shown }, kept);
    };
    // Begin with a subscription, which any node serves even without a majority.
    let subscriber = asker::open(&cluster);
    let Ok(mut pages) = subscriber.subscribe(from).await else { return };
    while from < end
        && let Some(page) = pages.recv().await
    {
        add(page.first, page.next, &page.entries, KEPT);
        from = page.next;
    }
    drop((subscriber, pages));

    let mut kept_in_flood = BURST;
    loop {
        let Some(History { entries, next: more }) = asker.history(from).await else { return };
        let is_flood = more.is_some() || entries.len() > KEPT;
        if let Some(last) = entries.last() {
            add(from, last.slot.next(), &entries, if is_flood { kept_in_flood } else { KEPT });
            from = last.slot.next();
        }
        if is_flood {
            let end = nodes.next_end().await;
            // Keep more lines after a short burst, so that readers can see its beginning.
            kept_in_flood = if end.since(from) > KEPT as u64 { FLOOD } else { BURST };
            from = from.max(last_slots(end, kept_in_flood));
        } else if entries.len() > CALM {
            kept_in_flood = BURST;
            sleep(BUSY_PAUSE).await;
        } else {
            sleep(PAUSE.0).await;
            let _ = timeout(PAUSE.1 - PAUSE.0, said.notified()).await;
        }
    }
}

/// Subscribes to an `all` cluster, and notifies `polls_news` when a poll of the room changes.
pub(super) async fn of_room(
    (cluster, nodes): (Cluster, Nodes),
    polls_news: Arc<Notify>,
    lines: Lines,
) {
    let room = RoomClient::open(&cluster);
    nodes.end().await;
    let start = match room.0.within(START_TIMEOUT, newest(&room)).await.flatten() {
        Some(start) => start,
        // Without a majority, fall back to the subscription, which any node serves.
        None => empty_at(last_slots(nodes.end().await, KEPT)),
    };
    let (mut first, mut pause_ends) = (start.next, Instant::now());
    lines.add(start, KEPT);
    let Ok(mut pages) = room.0.subscribe(Slot(first)).await else { return };
    while let Some(mut page) = pages.recv().await {
        let (mut batch, mut hidden) = (VecDeque::<(Slot, all::Line)>::new(), Vec::new());
        let next = loop {
            for Entry { slot, body } in &page.entries {
                match Event::decode(body) {
                    Some(Event::Line(line)) if line.text.is_some() => {
                        batch.push_back((*slot, line))
                    }
                    Some(Event::Hidden { line, .. }) => hidden.push(line.0),
                    Some(Event::Revoked { claim, .. }) => drop(lines.revocations.send(claim)),
                    Some(Event::Opened(_) | Event::Voted { .. } | Event::Closed(_)) => {
                        polls_news.notify_one();
                    }
                    Some(Event::Line(_)) | None => {}
                }
            }
            batch.drain(..batch.len().saturating_sub(KEPT + 1));
            if Instant::now() >= pause_ends {
                break page.next.0;
            }
            let Ok(Some(more)) = timeout_at(pause_ends, pages.recv()).await else {
                break page.next.0;
            };
            page = more;
        };
        pause_ends = Instant::now() + if batch.len() > CALM { BUSY_PAUSE } else { PAUSE.0 };
        if !batch.is_empty() {
            let kept = if batch.len() > KEPT { FLOOD } else { KEPT };
            let batch = batch.range(batch.len().saturating_sub(kept + 1)..);
            let shown = batch.filter_map(|(slot, line)| room_line(*slot, line)).collect();
            lines.add(Span { first, next, lines: shown }, kept);
            first = next;
        }
        if !hidden.is_empty() {
            lines.hide(hidden);
        }
    }
}

/// Returns the lines for a new page. A subscription from their end sees all later hide events.
async fn newest(room: &RoomClient) -> Option<Span> {
    let page = room.before(None, PAGE_LINES, None).await.ok()?;
    let mut span = Span { next: page.end.0, ..Span::of_room(&page) };
    // One query may return too few lines, since it scans a bounded part of the archive.
    for _ in 0..16 {
        let missing = PAGE_LINES.saturating_sub(span.lines.len() as u32);
        if missing == 0 || span.first == 0 {
            break;
        }
        let older = Span::of_room(&room.before(Some(Slot(span.first)), missing, None).await.ok()?);
        span = Span { first: older.first, lines: [older.lines, span.lines].concat(), ..span };
    }
    Some(span)
}
