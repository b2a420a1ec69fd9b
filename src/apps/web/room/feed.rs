//! Reads the newest lines from the nodes. A chat cluster is polled, so that the gateway can skip
//! lines under heavy load. An `all` cluster is subscribed to, so that no hide event is missed.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::history::{PAGE_LINES, Span, chat_line, room_line};
use super::lines::LineCache;
use super::nodes::Nodes;
use super::query_client::{self, QueryClient};
use crate::client::{Client, Page};
use crate::cluster::Cluster;
use crate::paxos::Slot;
use crate::services::all::client::RoomClient;
use crate::services::all::{self, Event};
use crate::services::chat::History;
use crate::wire::client::Entry;

/// The number of lines that the gateway caches for pages that reconnect.
const CACHED_MAX: usize = 1000;

/// The number of lines that are sent to pages after a short burst of writes.
const BURST_LINES: usize = PAGE_LINES as usize;

/// The number of lines per batch that are sent to pages while writes are too fast to read.
const OVERLOAD_LINES: usize = 50;

/// The minimum and maximum delay between reads. A line from a tab cuts the delay to the minimum.
const READ_DELAY: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(100));

/// The delay after a read that returned more than [`QUIET_LINES`] lines.
const BUSY_READ_DELAY: Duration = Duration::from_millis(250);

/// The maximum number of lines per read at which the room counts as quiet.
const QUIET_LINES: usize = 5;

/// The time for which a starting gateway waits for a majority, once a node runs.
const START_TIMEOUT: Duration = Duration::from_secs(3);

/// The interval at which the gateway looks whether the history was cut.
const CUT_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Applies each cut of the history that the nodes report to this client.
pub(super) async fn of_cuts(client: Client, lines: LineCache) {
    loop {
        lines.cut(client.first_slot());
        sleep(CUT_CHECK_INTERVAL).await;
    }
}

/// Returns the page of a subscription that begins at `first`. A cut that overtakes the subscription
/// yields an empty page, after which it goes on.
async fn next_page(client: &Client, pages: &mut mpsc::Receiver<Page>, first: Slot) -> Option<Page> {
    if let Some(page) = pages.recv().await {
        return Some(page);
    }
    let next = Some(client.first_slot()).filter(|next| *next > first)?;
    *pages = client.subscribe(next).await.ok()?;
    Some(Page { first, next, entries: Vec::new() })
}

/// Returns the first of the last `count` slots.
fn last_slots(end: Slot, count: usize) -> Slot {
    Slot(end.0.saturating_sub(count as u64))
}

fn empty_at(slot: Slot) -> Span {
    Span { first: slot.0, next: slot.0, lines: Vec::new() }
}

/// Polls a chat cluster for new lines. A notification on `line_sent` triggers the next read early.
pub(super) async fn of_chat(
    (cluster, queries, nodes): (Cluster, QueryClient, Nodes),
    line_sent: Arc<Notify>,
    lines: LineCache,
) {
    let end = nodes.end().await;
    let mut from = last_slots(end, CACHED_MAX);
    lines.add(empty_at(from), CACHED_MAX);
    let add = |first: Slot, next: Slot, entries: &[Entry], limit| {
        // Pass one extra line: its eviction marks the start of the cached range.
        let entries = &entries[entries.len().saturating_sub(limit + 1)..];
        let shown = entries.iter().filter_map(chat_line).collect();
        lines.add(Span { first: first.0, next: next.0, lines: shown }, limit);
    };
    // Begin with a subscription, which any node serves even without a majority.
    let subscriber = query_client::open(&cluster);
    let Ok(mut pages) = subscriber.subscribe(from).await else { return };
    while from < end
        && let Some(page) = next_page(&subscriber, &mut pages, from).await
    {
        add(page.first, page.next, &page.entries, CACHED_MAX);
        from = page.next;
    }
    drop((subscriber, pages));

    let mut overload_limit = BURST_LINES;
    loop {
        let Some(History { entries, next: more }) = queries.history(from).await else { return };
        let is_overload = more.is_some() || entries.len() > CACHED_MAX;
        if let Some(last) = entries.last() {
            let limit = if is_overload { overload_limit } else { CACHED_MAX };
            add(from, last.slot.next(), &entries, limit);
            from = last.slot.next();
        }
        if is_overload {
            let end = nodes.next_end().await;
            // Keep more lines after a short burst, so that readers can see its beginning.
            overload_limit =
                if end.since(from) > CACHED_MAX as u64 { OVERLOAD_LINES } else { BURST_LINES };
            from = from.max(last_slots(end, overload_limit));
        } else if entries.len() > QUIET_LINES {
            overload_limit = BURST_LINES;
            sleep(BUSY_READ_DELAY).await;
        } else {
            sleep(READ_DELAY.0).await;
            let _ = timeout(READ_DELAY.1 - READ_DELAY.0, line_sent.notified()).await;
        }
    }
}

/// Subscribes to an `all` cluster, and notifies when the room's polls or settings change.
pub(super) async fn of_room(
    (cluster, nodes): (Cluster, Nodes),
    [polls_changed, settings_changed]: [Arc<Notify>; 2],
    lines: LineCache,
) {
    let room = RoomClient::open(&cluster);
    nodes.end().await;
    let start = match room.0.within(START_TIMEOUT, newest(&room)).await.flatten() {
        Some(start) => start,
        // Without a majority, fall back to the subscription, which any node serves.
        None => empty_at(last_slots(nodes.end().await, CACHED_MAX)),
    };
    let (mut first, mut pause_ends) = (start.next, Instant::now());
    lines.add(start, CACHED_MAX);
    let Ok(mut pages) = room.0.subscribe(Slot(first)).await else { return };
    let mut cursor = Slot(first);
    while let Some(mut page) = next_page(&room.0, &mut pages, cursor).await {
        // The events in a cut range are unknown.
        if page.next <= room.0.first_slot() {
            [&polls_changed, &settings_changed].iter().for_each(|it| it.notify_one());
        }
        let (mut batch, mut hidden) = (VecDeque::<(Slot, all::Line)>::new(), Vec::new());
        let mut removals = Vec::new();
        let next = loop {
            for Entry { slot, body } in &page.entries {
                match Event::decode(body) {
                    Some(Event::Line(line)) if line.text.is_some() => {
                        batch.push_back((*slot, line))
                    }
                    Some(Event::Hidden { line, .. }) => hidden.push(line.0),
                    Some(Event::Revoked { claim, .. }) => {
                        drop(lines.revocations.send(claim.into_iter().collect()));
                    }
                    Some(Event::Removed(removal)) => {
                        removals.push((*slot, removal));
                        polls_changed.notify_one();
                    }
                    Some(Event::SettingsChanged) => settings_changed.notify_one(),
                    Some(Event::Opened(_) | Event::Voted { .. } | Event::Closed(_)) => {
                        polls_changed.notify_one();
                    }
                    Some(Event::Line(_)) | None => {}
                }
            }
            batch.drain(..batch.len().saturating_sub(CACHED_MAX + 1));
            if Instant::now() >= pause_ends {
                break page.next.0;
            }
            let Ok(Some(more)) = timeout_at(pause_ends, pages.recv()).await else {
                break page.next.0;
            };
            page = more;
        };
        cursor = Slot(next);
        pause_ends =
            Instant::now() + if batch.len() > QUIET_LINES { BUSY_READ_DELAY } else { READ_DELAY.0 };
        if !batch.is_empty() {
            let limit = if batch.len() > CACHED_MAX { OVERLOAD_LINES } else { CACHED_MAX };
            let batch = batch.range(batch.len().saturating_sub(limit + 1)..);
            let shown = batch.filter_map(|(slot, line)| room_line(*slot, line)).collect();
            lines.add(Span { first, next, lines: shown }, limit);
            first = next;
        }
        if !hidden.is_empty() {
            lines.hide(hidden);
        }
        for (slot, removal) in removals {
            lines.remove(slot, removal);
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
