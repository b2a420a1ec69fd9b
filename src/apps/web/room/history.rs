//! Answers a page's history queries: older and newer lines, search, poll results, exports, and
//! the QR code of an invitation.
//!
//! Each read costs the nodes a bounded amount of work. A tab runs one query for poll results and
//! one other query at a time.

use std::time::Duration;

use tokio::sync::{Semaphore, mpsc};

use super::export::{self, Table};
use super::frames::{Line, PART_BYTES, ToPage};
use super::socket::{Out, throttle};
use super::text::{shown, shown_with_line_ends};
use super::{Hub, qr};
use crate::net::limits::RateLimit;
use crate::paxos::Slot;
use crate::services::all;
use crate::services::chat::Message;
use crate::threads;
use crate::wire::client::Entry;

/// The number of lines that a new page shows, and that it gets when it asks for older ones.
pub(super) const PAGE_LINES: u32 = 200;

/// The maximum number of lines before a linked line, and in a page of search results.
pub(super) const FEW_LINES: u32 = 40;

const QUERIES_MAX: (u32, Duration) = (50, Duration::from_secs(5));

/// A history query from a page: see [`FromPage`](super::frames::FromPage).
#[derive(Debug)]
pub(super) enum HistoryQuery {
    Older(u64),
    Newer(u64),
    Around(u64),
    Search { text: String, before: Option<u64> },
    Results(Option<u64>),
    Export(Table, Option<u64>),
    Qr(String),
}

impl HistoryQuery {
    pub(super) fn is_for_polls(&self) -> bool {
        matches!(self, HistoryQuery::Results(_) | HistoryQuery::Export(Table::Results, _))
    }
}

/// All visible lines in the slots `first..next`.
#[derive(Debug, Default)]
pub(super) struct Span {
    pub(super) first: u64,
    pub(super) next: u64,
    pub(super) lines: Vec<Line>,
}

/// Returns how many leading lines fit into `bytes_max`. The first line always counts.
pub(super) fn fitting<'l>(lines: impl Iterator<Item = &'l Line>, bytes_max: usize) -> usize {
    let mut bytes = 0;
    let fits = |line: &&Line| {
        let is_first = bytes == 0;
        bytes += line.bytes();
        is_first || bytes <= bytes_max
    };
    lines.take_while(fits).count()
}

impl Span {
    pub(super) fn of_room(page: &all::Lines) -> Span {
        let lines = page.lines.iter().filter_map(|(slot, line)| room_line(*slot, line)).collect();
        Span { first: page.first.0, next: page.next.0, lines }
    }

    /// Removes and returns the last lines that fit into `bytes_max`.
    fn split_last(&mut self, bytes_max: usize) -> Span {
        let count = fitting(self.lines.iter().rev(), bytes_max);
        let lines = self.lines.split_off(self.lines.len() - count);
        let first = self.lines.last().map_or(self.first, |line| line.slot + 1);
        Span { first, next: std::mem::replace(&mut self.next, first), lines }
    }

    /// Keeps only the first lines that fit into `bytes_max`.
    fn truncated(mut self, bytes_max: usize) -> Span {
        let rest = self.lines.split_off(fitting(self.lines.iter(), bytes_max));
        Span { next: rest.first().map_or(self.next, |line| line.slot), ..self }
    }
}

/// Returns the line in an entry of a chat cluster.
pub(super) fn chat_line(entry: &Entry) -> Option<Line> {
    let Message { sender, text } = Message::decode(&entry.body)?;
    Some(Line { slot: entry.slot.0, name: shown(&sender), text: shown(&text), ..Line::default() })
}

/// Returns a line of an `all` cluster, unless it is hidden.
pub(super) fn room_line(slot: Slot, line: &all::Line) -> Option<Line> {
    let text = shown_with_line_ends(line.text.as_ref()?);
    let (name, claim) = (shown(&line.sender), line.claim.map(|claim| claim.unmarked().0.0));
    let is_moderator = line.is_by_moderator();
    Some(Line { slot: slot.0, name, text, time: line.time_ms, claim, is_moderator })
}

/// Answers a tab's history queries in order. Returns if the nodes refuse the gateway.
pub(super) async fn answer(hub: &Hub, mut queries: mpsc::Receiver<HistoryQuery>, out: &Out) {
    let mut limit = RateLimit::new(QUERIES_MAX.0, QUERIES_MAX.1);
    while let Some(query) = queries.recv().await {
        throttle(&mut limit).await;
        if answer_one(hub, query, out).await.is_none() {
            return;
        }
    }
}

async fn answer_one(hub: &Hub, query: HistoryQuery, out: &Out) -> Option<()> {
    let older = |slot, count| limited(&hub.reads, hub.backend.older(slot, count));
    let newer = async |slot| Some(limited(&hub.reads, hub.backend.newer(slot)).await?.0);
    let answer = match query {
        HistoryQuery::Older(slot) => {
            let mut rest = older(slot, PAGE_LINES).await?;
            loop {
                let Span { first, next, lines } = rest.split_last(PART_BYTES);
                if rest.lines.is_empty() {
                    break ToPage::Older(first, next, lines);
                }
                out.send(&ToPage::Older(first, next, lines)).await;
            }
        }
        HistoryQuery::Newer(slot) => {
            let Span { first, next, lines } = newer(slot).await?.truncated(PART_BYTES);
            ToPage::Newer(first, next, lines)
        }
        HistoryQuery::Around(slot) => {
            let head = older(slot, FEW_LINES).await?.split_last(PART_BYTES / 2);
            let tail = newer(slot).await?.truncated(PART_BYTES / 2);
            ToPage::Around(head.first, tail.next, [head.lines, tail.lines].concat())
        }
        HistoryQuery::Search { text, before } => {
            let search = hub.backend.search(hub, &text, before);
            let mut found = limited(&hub.searches, search).await?.split_last(PART_BYTES);
            found.lines.reverse();
            let next = Some(found.first).filter(|first| *first > 0);
            ToPage::Found { text, before, lines: found.lines, next }
        }
        HistoryQuery::Results(before) => {
            let (past, next) = hub.polls.results(before).await;
            ToPage::Results { before, past, next }
        }
        HistoryQuery::Export(table, from) => return export::send(hub, table, from, out).await,
        HistoryQuery::Qr(text) => {
            // A large code takes some milliseconds, during which other tabs must go on.
            let _permit = hub.searches.acquire().await.ok()?;
            let encode = || ToPage::Qr { rows: qr::rows(&text), text };
            threads::spawn_awaited("qr", encode).ok()?.await.ok()?
        }
    };
    out.send(&answer).await;
    Some(())
}

/// Runs a read once a permit is free.
pub(super) async fn limited<T>(
    permits: &Semaphore,
    read: impl Future<Output = Option<T>>,
) -> Option<T> {
    let _permit = permits.acquire().await.ok()?;
    read.await
}
