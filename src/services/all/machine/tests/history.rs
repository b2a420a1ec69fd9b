//! Pages of history, search, and what readers get of hidden lines.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::*;
use crate::rsm::{ArchiveError, ArchiveStore, Extent, MemoryArchive};
use crate::services::all::ChatImport;
use crate::services::chat::{History, HistoryAsk, Message};
use crate::services::lock;
use crate::test_counts::count;
use crate::wire::codec;
use crate::wire::frame::ANSWER_BYTES_MAX;
use crate::wire::service_tag::{self, CHAT, LOCK, tagged};

/// A store that counts the bytes that are read from it in pages.
#[derive(Clone, Debug, Default)]
struct Metered(MemoryArchive, Arc<AtomicUsize>);

impl ArchiveStore for Metered {
    fn append(&mut self, entries: &[(Slot, Bytes)]) -> Result<(), ArchiveError> {
        self.0.append(entries)
    }

    fn extent(&self) -> Extent {
        self.0.extent()
    }

    fn page(&self, from: Slot, bytes_max: usize) -> Result<Vec<(Slot, Bytes)>, ArchiveError> {
        let page = self.0.page(from, bytes_max)?;
        self.1.fetch_add(page.iter().map(|(_, body)| body.len()).sum(), Ordering::Relaxed);
        Ok(page)
    }

    fn indexed_entry(&self, slot: Slot) -> Option<Bytes> {
        let (found, entry) = self.0.page(slot, 0).ok()?.pop()?;
        (found == slot).then_some(entry)
    }

    fn cut(&mut self, to: Extent) -> Result<(), ArchiveError> {
        self.0.cut(to)
    }

    fn regain(&mut self) -> Result<bool, ArchiveError> {
        self.0.regain()
    }

    fn clone_box(&self) -> Box<dyn ArchiveStore> {
        Box::new(self.clone())
    }
}

fn slots(page: &Lines) -> Vec<Slot> {
    page.lines.iter().map(|(slot, _)| *slot).collect()
}

fn search(term: &str, before: Option<Slot>) -> Query {
    Query::Search { term: term.to_owned(), before, limit: 10 }
}

/// Returns the lines of all pages backwards from the newest, ascending.
pub(super) fn backwards(
    node: &AllHarness,
    query: impl Fn(Option<Slot>) -> Query,
) -> Vec<(Slot, Line)> {
    let (mut lines, mut before) = (Vec::new(), None);
    while before != Some(Slot(0)) {
        let page = node.lines(&query(before));
        assert!(codec::encode(&page).len() < ANSWER_BYTES_MAX);
        assert!(before.is_none_or(|before| page.next == before && page.first < before));
        before = Some(page.first);
        lines.splice(0..0, page.lines);
    }
    lines
}

/// Returns the lines of all pages forwards from the oldest.
pub(super) fn forwards(node: &AllHarness, limit: u32) -> Vec<(Slot, Line)> {
    let (mut lines, mut from) = (Vec::new(), Slot(0));
    loop {
        let page = node.lines(&Query::From { from, limit });
        assert!(codec::encode(&page).len() < ANSWER_BYTES_MAX);
        lines.extend(page.lines);
        if page.next == page.end {
            return lines;
        }
        assert!(from < page.next);
        from = page.next;
    }
}

/// Fails if a page counts slots instead of lines: the newest page would be empty.
#[test]
fn the_newest_lines_are_found_behind_many_lock_commands() {
    let mut node = AllHarness::new();
    let said: Vec<_> = (0..300).map(|_| node.say(&guest("ann"), "hi").expect("said")).collect();
    let cancel = tagged(LOCK, &lock::Ask::Cancel.encode());
    (0..100_000).for_each(|_| drop(node.apply(&cancel)));
    let page = node.lines(&Query::Before { before: None, limit: 200 });
    assert_eq!((slots(&page), page.first, page.next), (said[100..].to_vec(), said[100], page.end));
    let page = node.lines(&Query::Before { before: Some(page.first), limit: 100 });
    assert_eq!((slots(&page), page.first), (said[..100].to_vec(), Slot(0)));
}

/// The room is imported, with gaps between its slots. Fails if a query reads more in a longer room,
/// if the state grows with each line, or if imported lines lose their slots or get times.
#[test]
fn a_query_reads_a_bounded_part_of_a_long_room() {
    let (store, mut import) = (Metered::default(), ChatImport::default());
    let mut node =
        AllHarness { archive: Archive::on(Box::new(store.clone())), ..AllHarness::new() };
    let total = count(30_000, 1_000_000);
    for at in 0..total {
        let text = if at == 5 { "needle" } else { "a line of the usual length, more or less" };
        let entry = service_tag::line(0, 0, &Message { sender: "a".into(), text: text.into() });
        import.add(Slot(at * 1000), &entry);
        node.archive.append(Slot(at * 1000), entry);
    }
    node.archive.flush().expect("memory takes all");
    assert!((import.snapshot().len() as u64) < 200 + total / 50);
    node.all = All::default();
    node.all.restore(&import.snapshot());
    let middle = Slot(total / 2 * 1000);
    let cases = [
        (Query::Before { before: None, limit: 200 }, 200, 512),
        (Query::Before { before: Some(middle), limit: u32::MAX }, 1000, 512),
        (Query::From { from: middle, limit: 200 }, 200, 64),
        (Query::From { from: middle, limit: u32::MAX }, 1000, 256),
        (search("needle", None), 0, 512),
    ];
    for (query, lines, kibibytes) in cases {
        store.1.store(0, Ordering::Relaxed);
        assert_eq!(node.lines(&query).lines.len(), lines, "{query:?}");
        assert!(store.1.load(Ordering::Relaxed) <= kibibytes << 10, "{query:?}");
    }
    let line = Line { time_ms: None, claim: None, sender: "a".into(), text: Some("needle".into()) };
    assert_eq!(backwards(&node, |before| search("NEEDLE", before)), [(Slot(5000), line)]);
}

/// Fails if a page drops or repeats a line at its edge, or outgrows a frame.
#[test]
fn long_lines_come_in_pages_that_fit_a_frame() {
    let mut node = AllHarness::new();
    let lengths = [190_000, 1, 60_000, 190_000, 190_000, 0, 65_000, 65_500, 190_000, 190_000, 7];
    let mut said = |length| node.say(&guest("ann"), &"x".repeat(length)).expect("said");
    let said = lengths.map(&mut said).map(|slot| (slot, node.line(slot).expect("a line")));
    assert!(backwards(&node, |before| Query::Before { before, limit: 100 }) == said);
    assert!(forwards(&node, 100) == said);
}

/// Fails if a search depends on case or accents, or ignores the sender.
#[test]
fn a_search_ignores_case_and_accents() {
    let mut node = AllHarness::new();
    for (name, text) in [("ann", "Caf\u{e9} at 9"), ("bob", "two\nCAFE\u{301}S"), ("Cafe", "tea")] {
        node.say(&guest(name), text).expect("said");
    }
    let found = |term| slots(&node.lines(&search(term, None)));
    assert_eq!(found("cafe\u{301}"), [Slot(0), Slot(1), Slot(2)]);
    assert_eq!((found("TEA CAFE"), found("coffee")), (vec![Slot(2)], vec![]));
}

/// Fails if any read path shows a hidden line, or if hiding changes the archive.
#[test]
fn hidden_text_reaches_no_reader() {
    let mut node = AllHarness::new();
    let [secret, _] = ["hunter2", "hi"].map(|text| node.say(&token("ann"), text).expect("said"));
    let raw = node.archive.page(Slot(0), usize::MAX);
    let history = tagged(CHAT, &codec::encode(&HistoryAsk { from: Slot(0) }));
    let leaks = |node: &AllHarness| {
        let queries = [
            Query::Before { before: None, limit: 9 }.encode(),
            Query::From { from: Slot(0), limit: 9 }.encode(),
            search("ann", None).encode(),
            history.clone(),
        ];
        let mut served = queries.map(|query| node.all.query(&query, &node.archive)).to_vec();
        served.push(node.all.shown(secret, raw[0].1.clone()).into());
        served.iter().filter(|bytes| bytes.windows(7).any(|text| text == b"hunter2")).count()
    };
    assert_eq!(leaks(&node), 5);
    node.hide(&token("ann"), secret).expect("her own");
    node.restart();
    assert_eq!(leaks(&node), 0);
    assert_eq!(node.lines(&search("hunter", None)).lines, [], "a match would confirm a guess");
    assert_eq!(node.archive.page(Slot(0), usize::MAX)[..2], raw);

    let shown = node.all.shown(secret, raw[0].1.clone());
    let blank = Line { text: None, ..node.line(secret).expect("a line") };
    assert_eq!(Event::decode(&shown), Some(Event::Line(blank)));
    assert_eq!(service_tag::untagged(CHAT, &shown), None);
    assert_eq!(node.all.shown(raw[1].0, raw[1].1.clone()), raw[1].1);
    let History { entries, next } =
        codec::decode(&node.all.query(&history, &node.archive)).expect("a history");
    let message = Message { sender: "ann".into(), text: "hi".into() };
    assert_eq!((entries.len(), Message::decode(&entries[0].body), next), (1, Some(message), None));
}

/// Fails if the last event of a topic is read as a page, which on disk costs a whole segment.
#[test]
fn last_events_are_read_by_the_index() {
    let store = Metered::default();
    let paged = Arc::clone(&store.1);
    let mut node = AllHarness { archive: Archive::on(Box::new(store)), ..AllHarness::new() };
    node.add("stored");
    node.archive.flush().expect("memory takes all");
    node.add("waiting");
    paged.store(0, Ordering::Relaxed);
    assert_eq!(node.last_topics("*"), ["stored", "waiting"]);
    assert_eq!(paged.load(Ordering::Relaxed), 0);
}
