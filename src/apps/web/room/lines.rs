//! The newest lines of the room, which the gateway reads once for all tabs.
//!
//! So the nodes send each line once, however many pages are open, and the gateway encodes it once.
//! If lines come faster than anybody can read, pages get only the newest ones, about once a second.
//! They load older lines on demand.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use axum::extract::ws::Utf8Bytes;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use super::asker::{self, Asker};
use super::frames::{self, Line, ToPage};
use super::nodes::Nodes;
use crate::cluster::Cluster;
use crate::paxos::Slot;
use crate::services::chat::History;

/// The number of slots that a new page shows, and that it gets when it asks for older ones.
pub(super) const SLOTS: u64 = 200;

/// The number of slots that the gateway keeps, for pages that come back.
const KEPT: u64 = 1000;

/// The number of slots that pages get at once in a flood, which nobody can read.
const FLOOD: u64 = 50;

/// The time between an answer and the next question. In a calm room, it is short if a tab has just
/// sent a line.
const PAUSE: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(100));

/// The same, if the answer has more than [`CALM`] lines.
const BUSY_PAUSE: Duration = Duration::from_millis(250);

/// The number of lines that people can read one by one as they come.
const CALM: usize = 5;

/// All lines in `first..next`.
#[derive(Debug, Default)]
pub(super) struct Newest {
    first: Slot,
    next: Slot,
    lines: VecDeque<Line>,
    /// The last messages, with their first slot. Most tabs need the same ones.
    messages: Mutex<Option<(Slot, Vec<Utf8Bytes>)>>,
}

impl Newest {
    /// Returns the messages for a page that shows everything below a slot, and the slot below which
    /// it shows everything then. Returns `None` if there are no more lines. If the next ones are
    /// not kept any more, the messages begin later.
    pub(super) fn after(&self, shown: Slot) -> Option<(Slot, Vec<Utf8Bytes>)> {
        let first = shown.max(self.first);
        if first >= self.next {
            return None;
        }
        let mut messages = self.messages.lock().unwrap_or_else(PoisonError::into_inner);
        let known = messages.take().filter(|(known, _)| *known == first);
        let (_, texts) = messages.insert(known.unwrap_or_else(|| (first, self.encode(first))));
        Some((self.next, texts.clone()))
    }

    fn encode(&self, first: Slot) -> Vec<Utf8Bytes> {
        let lines = self.lines.iter().filter(|(slot, ..)| *slot >= first.0).cloned();
        let parts = frames::parts((first.0, self.next.0), lines).into_iter();
        parts.map(|(first, next, lines)| ToPage::Lines(first, next, lines).text()).collect()
    }

    /// Returns the first slot that a new page shows.
    pub(super) fn begin(&self) -> Slot {
        self.first.max(Slot(self.next.0.saturating_sub(SLOTS)))
    }

    /// Adds the lines in `first..next`, and keeps those of this number of slots. Lines that do not
    /// follow the present ones replace them.
    fn add(&mut self, (first, next): (Slot, Slot), lines: Vec<Line>, kept: u64) {
        if first != self.next {
            *self = Newest { first, ..Newest::default() };
        }
        self.messages = Mutex::default();
        self.lines.extend(lines);
        self.next = next;
        self.first = self.first.max(Slot(next.0.saturating_sub(kept)));
        while self.lines.pop_front_if(|(slot, ..)| *slot < self.first.0).is_some() {}
    }
}

/// Reads the newest lines for ever, and soon after each notification. They are `None` until a node
/// has shown its log.
pub(super) async fn read(
    (cluster, asker, nodes): (Cluster, Asker, Nodes),
    said: Arc<Notify>,
    publish: watch::Sender<Option<Newest>>,
) {
    let end = nodes.end().await;
    let mut from = Slot(end.0.saturating_sub(KEPT));
    publish.send_replace(Some(Newest { first: from, next: from, ..Newest::default() }));
    let add = |range, lines, kept| {
        publish.send_modify(|newest| newest.get_or_insert_default().add(range, lines, kept));
    };
    // Any node shows its log, also when there is no majority to answer questions.
    let subscriber = asker::open(&cluster);
    let Ok(mut pages) = subscriber.subscribe(from).await else { return };
    while from < end
        && let Some(page) = pages.recv().await
    {
        add((page.first, page.next), frames::lines(&page.entries), KEPT);
        from = page.next;
    }
    drop((subscriber, pages));

    let mut kept_in_flood = SLOTS;
    loop {
        let Some(History { entries, next: more }) = asker.history(from).await else { return };
        let is_flood = more.is_some() || entries.len() as u64 > SLOTS;
        if let Some(last) = entries.last() {
            let (next, kept) = (last.slot.next(), if is_flood { kept_in_flood } else { KEPT });
            let shown = entries.iter().filter(|entry| entry.slot.0 + kept >= next.0);
            add((from, next), frames::lines(shown), kept);
            from = next;
        }
        if is_flood {
            let end = nodes.next_end().await;
            // After a burst, people want to see where it began.
            kept_in_flood = if end.since(from) > KEPT { FLOOD } else { SLOTS };
            from = from.max(Slot(end.0.saturating_sub(kept_in_flood)));
        } else if entries.len() > CALM {
            kept_in_flood = SLOTS;
            sleep(BUSY_PAUSE).await;
        } else {
            sleep(PAUSE.0).await;
            let _ = timeout(PAUSE.1 - PAUSE.0, said.notified()).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(slots: std::ops::Range<u64>) -> Vec<Line> {
        slots.map(|slot| (slot, "ann".to_owned(), slot.to_string())).collect()
    }

    /// Returns the slots of the message: its range, and those of its lines.
    fn sent(newest: &Newest, shown: u64) -> Option<(u64, u64, Vec<u64>)> {
        let (_, texts) = newest.after(Slot(shown))?;
        let message: serde_json::Value = serde_json::from_str(&texts[0]).expect("JSON");
        let (first, next, lines): (u64, u64, Vec<Line>) =
            serde_json::from_value(message["lines"].clone()).expect("lines");
        Some((first, next, lines.into_iter().map(|(slot, ..)| slot).collect()))
    }

    /// Fails if a page gets a line twice, or misses one that is kept, or if the lines behind a gap
    /// seem to follow those before it.
    #[test]
    fn a_page_gets_each_line_once() {
        let mut newest = Newest::default();
        newest.add((Slot(0), Slot(3)), lines(0..3), 4);
        assert_eq!(sent(&newest, 0), Some((0, 3, vec![0, 1, 2])));
        assert_eq!(sent(&newest, 3), None);
        newest.add((Slot(3), Slot(6)), lines(3..6), 4);
        assert_eq!(sent(&newest, 3), Some((3, 6, vec![3, 4, 5])));
        assert_eq!(sent(&newest, 5), Some((5, 6, vec![5])), "not the message of another tab");
        assert_eq!(sent(&newest, 1), Some((2, 6, vec![2, 3, 4, 5])), "slot 1 is not kept");
        newest.add((Slot(9), Slot(10)), lines(9..10), 4);
        assert_eq!(sent(&newest, 6), Some((9, 10, vec![9])));
    }
}
