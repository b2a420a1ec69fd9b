//! A cache of the newest lines of the room, which `feed` fills and all tabs share.
//!
//! The nodes send each line once and the gateway encodes it once, however many pages are open.
//! Under heavy load, pages get only the newest lines, and load older lines on demand.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, PoisonError};

use axum::extract::ws::Utf8Bytes;
use tokio::sync::{broadcast, watch};

use super::frames::{Line, PART_BYTES, ToPage};
use super::history::{PAGE_LINES, Span, fitting};
use super::moderation::Author;
use super::socket::Out;
use crate::paxos::Slot;
use crate::services::all::ClaimId;
use crate::services::all::moderation::Removal;

const MESSAGES_MAX: usize = 64;

/// The maximum bytes of lines that a new page gets at first: two seconds at 128 kbit/s.
const FIRST_BYTES_MAX: usize = 32 << 10;

/// The maximum number of hide or revocation events by which a tab may lag.
const BACKLOG_MAX: usize = 1024;

/// All visible lines in `first..next`.
#[derive(Debug, Default)]
struct Newest {
    first: u64,
    next: u64,
    /// The slot below which retention has cut the history.
    begins: u64,
    lines: VecDeque<Line>,
    /// Encoded messages by first slot, shared between tabs. Any change of the lines clears them.
    messages: Mutex<BTreeMap<u64, (u64, Utf8Bytes)>>,
}

impl Newest {
    /// Returns the next message for a page that has all lines below `shown`, with the slot at which
    /// the message ends; `None` if the page is up to date. Evicted lines are skipped.
    fn after(&self, shown: u64) -> Option<(u64, Utf8Bytes)> {
        let first = Some(shown.max(self.first)).filter(|first| *first < self.next)?;
        let mut messages = self.messages.lock().unwrap_or_else(PoisonError::into_inner);
        if messages.len() >= MESSAGES_MAX {
            messages.pop_first();
        }
        Some(messages.entry(first).or_insert_with(|| self.encode(first)).clone())
    }

    fn encode(&self, first: u64) -> (u64, Utf8Bytes) {
        let mut rest = self.lines.range(self.lines.partition_point(|line| line.slot < first)..);
        let count = fitting(rest.clone(), PART_BYTES);
        let lines = rest.by_ref().take(count).cloned().collect();
        let next = rest.next().map_or(self.next, |line| line.slot);
        (next, ToPage::Lines(first, next, lines).text())
    }

    /// Returns the slot at which a new page starts, so that its lines fit into `bytes_max`.
    fn begin(&self, bytes_max: usize) -> u64 {
        let count = fitting(self.lines.iter().rev().take(PAGE_LINES as usize), bytes_max);
        self.lines.iter().rev().nth(count).map_or(self.first, |line| line.slot + 1)
    }

    /// Appends lines, and evicts all but the last `limit`. A gap before the span clears the cache.
    fn add(&mut self, Span { first, next, lines }: Span, limit: usize) {
        if first != self.next {
            *self = Newest { first, begins: self.begins, ..Newest::default() };
        }
        self.messages = Mutex::default();
        self.lines.extend(lines);
        self.next = next;
        if let Some(last) = self.lines.drain(..self.lines.len().saturating_sub(limit)).next_back() {
            self.first = last.slot + 1;
        }
        self.cut(self.begins);
    }

    /// Drops the lines below a slot. A range from 0 tells a page that no older lines exist.
    fn cut(&mut self, begins: u64) {
        self.lines.drain(..self.lines.partition_point(|line| line.slot < begins));
        self.first = if self.first <= begins { 0 } else { self.first };
        (self.begins, self.messages) = (begins, Mutex::default());
    }

    fn hide(&mut self, is_hidden: impl Fn(&Line) -> bool) {
        self.lines.retain(|line| !is_hidden(line));
        self.messages = Mutex::default();
    }
}

/// The cached lines, and broadcasts of hidden lines and revoked names. Clones share the state.
#[derive(Clone, Debug)]
pub(super) struct LineCache {
    /// `None` until the feed has reached a node.
    newest: watch::Sender<Option<Newest>>,
    hides: broadcast::Sender<Utf8Bytes>,
    /// Reports each measure against names, with the claims whose owners it may affect.
    pub(super) revocations: broadcast::Sender<Arc<[ClaimId]>>,
}

impl LineCache {
    pub(super) fn new() -> LineCache {
        LineCache {
            newest: watch::Sender::new(None),
            hides: broadcast::Sender::new(BACKLOG_MAX),
            revocations: broadcast::Sender::new(BACKLOG_MAX),
        }
    }

    /// Appends lines, and evicts all but the last `limit`.
    pub(super) fn add(&self, span: Span, limit: usize) {
        self.newest.send_modify(|newest| newest.get_or_insert_default().add(span, limit));
    }

    /// Removes hidden lines from the cache and from all open pages.
    pub(super) fn hide(&self, slots: Vec<u64>) {
        let is_hidden = |line: &Line| slots.contains(&line.slot);
        self.newest.send_modify(|newest| newest.get_or_insert_default().hide(is_hidden));
        // Sending fails only if no tab is open.
        let _ = self.hides.send(ToPage::Hidden(slots).text());
    }

    /// Applies the removal in a slot to the cache and to all open pages.
    pub(super) fn remove(&self, Slot(at): Slot, Removal { authors, polls, claims }: Removal) {
        if !authors.is_empty() {
            let authors: BTreeSet<Author> =
                authors.iter().map(|(author, _)| author.into()).collect();
            let is_hidden = |line: &Line| line.slot < at && authors.contains(&line.author());
            self.newest.send_modify(|newest| newest.get_or_insert_default().hide(is_hidden));
            let removed = ToPage::Removed(authors.into_iter().map(|it| (it, at)).collect());
            let _ = self.hides.send(removed.text());
        }
        if !polls.is_empty() {
            let _ =
                self.hides.send(ToPage::HiddenPolls(polls.iter().map(|it| it.0).collect()).text());
        }
        let _ = self.revocations.send(claims.into());
    }

    /// Removes the lines below a slot from the cache and from all open pages, if it is a new cut.
    pub(super) fn cut(&self, Slot(begins): Slot) {
        self.newest.send_if_modified(|newest| {
            newest.as_mut().filter(|it| it.begins < begins).map(|it| it.cut(begins)).is_some()
        });
    }

    /// Returns the slot after the newest line. Waits until the gateway follows the log.
    pub(super) async fn end(&self) -> u64 {
        let mut newest = self.newest.subscribe();
        let newest = newest.wait_for(Option::is_some).await;
        newest.ok().and_then(|newest| Some(newest.as_ref()?.next)).unwrap_or_default()
    }

    /// Subscribes to the `hidden` messages from now on.
    pub(super) fn hides(&self) -> broadcast::Receiver<Utf8Bytes> {
        self.hides.subscribe()
    }

    /// Streams lines and hide events to a page, from slot `shown` or else the newest lines.
    /// One shared queue keeps each line ahead of its hide event. Returns if an event was missed.
    pub(super) async fn send(
        &self,
        mut shown: Option<u64>,
        mut hides: broadcast::Receiver<Utf8Bytes>,
        out: &Out,
    ) {
        let (mut newest, mut reported) = (self.newest.subscribe(), 0);
        loop {
            let update = newest.borrow_and_update().as_ref().and_then(|newest| {
                newest.after(*shown.get_or_insert_with(|| newest.begin(FIRST_BYTES_MAX)))
            });
            let begins = newest.borrow().as_ref().map_or(0, |newest| newest.begins);
            if std::mem::replace(&mut reported, begins) != begins {
                out.send(&ToPage::Begins(begins)).await;
            }
            if let Some((next, text)) = update {
                shown = Some(next);
                out.send_text(text).await;
                newest.mark_changed();
            }
            tokio::select! {
                biased;
                hide = hides.recv() => match hide {
                    Ok(text) => out.send_text(text).await,
                    Err(_) => return,
                },
                _ = newest.changed() => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn span(first: u64, next: u64, slots: impl IntoIterator<Item = u64>) -> Span {
        let line =
            |slot| Line { slot, name: "ann".to_owned(), text: "hi".to_owned(), ..Line::default() };
        Span { first, next, lines: slots.into_iter().map(line).collect() }
    }

    /// Returns the slots of the message: its range, and those of its lines.
    fn sent(newest: &Newest, shown: u64) -> Option<(u64, u64, Vec<u64>)> {
        let (_, text) = newest.after(shown)?;
        let message: serde_json::Value = serde_json::from_str(&text).expect("JSON");
        let (first, next, lines): (u64, u64, Vec<(u64, String, String)>) =
            serde_json::from_value(message["lines"].clone()).expect("lines");
        Some((first, next, lines.into_iter().map(|(slot, ..)| slot).collect()))
    }

    /// Fails if a page gets a line twice or misses a cached line, or if a gap goes unreported.
    #[test]
    fn a_page_gets_each_line_once() {
        let mut newest = Newest::default();
        newest.add(span(0, 3, 0..3), 4);
        assert_eq!(sent(&newest, 0), Some((0, 3, vec![0, 1, 2])));
        assert_eq!(sent(&newest, 3), None);
        newest.add(span(3, 6, 3..6), 4);
        assert_eq!(sent(&newest, 3), Some((3, 6, vec![3, 4, 5])));
        assert_eq!(sent(&newest, 5), Some((5, 6, vec![5])), "not the message of another tab");
        assert_eq!(sent(&newest, 1), Some((2, 6, vec![2, 3, 4, 5])), "slot 1 is not kept");
        newest.add(span(9, 10, 9..10), 4);
        assert_eq!(sent(&newest, 6), Some((9, 10, vec![9])));
    }

    /// Fails if a new page gets cut lines from the cache, or offers older lines than the first.
    #[test]
    fn cut_lines_leave_the_cache() {
        let mut newest = Newest::default();
        newest.add(span(5, 8, 5..8), 9);
        newest.cut(7);
        assert_eq!(sent(&newest, newest.begin(usize::MAX)), Some((0, 8, vec![7])));
        newest.cut(9);
        newest.add(span(8, 10, 8..10), 9);
        assert_eq!(sent(&newest, 0), Some((0, 10, vec![9])));
    }

    /// Fails if the cache counts slots instead of lines, or serves a hidden line.
    #[test]
    fn cache_counts_messages_and_drops_hidden_ones() {
        let mut newest = Newest::default();
        newest.add(span(0, 9000, [1, 4000]), 4);
        assert_eq!((newest.begin(usize::MAX), newest.begin(1)), (0, 2));
        assert_eq!(sent(&newest, 0), Some((0, 9000, vec![1, 4000])));
        newest.hide(|line| line.slot == 4000);
        assert_eq!(sent(&newest, 0), Some((0, 9000, vec![1])));
    }
}
