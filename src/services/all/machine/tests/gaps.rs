//! Tests of what version 3 adds to topics: exact gaps, kept events, deletions and shares.

use super::topics::{event, numbered, selection};
use super::*;
use crate::services::all::deadline::{self, TimedReply};
use crate::services::all::topics::{
    self, Action, Append, Change, Cursor, KEPT_BYTES_MAX, Once, PRODUCER_TTL_MS, PRODUCERS_MAX,
    Page, Refusal as Refused, TOPICS_MAX, Write,
};

fn kept(topic: &str, text: &str) -> Write {
    let append = event(topic, text);
    Write { action: Action::Keep(append.data.clone()), ..append.into() }
}

fn deletion(topic: &str) -> Write {
    Write { action: Action::Delete, ..event(topic, "").into() }
}

fn slots(page: &Page) -> Vec<Slot> {
    page.changes.iter().map(|(slot, _)| *slot).collect()
}

impl AllHarness {
    /// Reads one page. The error is the slot at which a refused reader can go on.
    fn page(&self, names: &str, cursor: Cursor, limit: u32) -> Result<Page, Slot> {
        match self.ask_topics(&topics::Query::Read { topics: selection(names), cursor, limit }) {
            topics::Answer::Page(page) => Ok(page),
            topics::Answer::Gone { first } => Err(first),
            other => panic!("{other:?}"),
        }
    }

    fn changes(&self, names: &str, from: Slot) -> Result<Vec<Slot>, Slot> {
        self.page(names, Cursor::at(from), 100).map(|page| slots(&page))
    }

    fn is_truncated(&self, names: &str) -> bool {
        self.page(names, Cursor::new_reader(None), 1).expect("a new reader").is_truncated
    }
}

/// Fails if a cut within a run counts up to the cut, also when the last loss lies blocks before it,
/// or if one topic's loss counts for another.
#[test]
fn a_gap_ends_with_the_last_cut_event_of_its_topic() {
    let mut node = AllHarness::new();
    let ended = node.add("ended");
    let old = node.add("half");
    for _ in 0..3 {
        node.append(event("other", &"x".repeat(40 << 10))).expect("an event");
    }
    let whole = node.add("whole");
    let rest = node.add("half");
    node.cut_topics(whole);
    node.restart();
    assert_eq!(node.changes("half", old), Err(whole));
    assert_eq!(node.changes("half", old.next()), Ok(vec![rest]));
    assert_eq!(node.changes("end*", ended), Err(whole));
    assert_eq!(node.changes("end*", ended.next()), Ok(vec![]));
    assert_eq!(node.changes("whole,never", Slot(0)), Ok(vec![whole]));
    node.add("ended");
    let truncated = ["half", "ended", "whole", "never"].map(|name| node.is_truncated(name));
    assert_eq!(truncated, [true, true, false, false]);
}

/// Fails if a cut takes entries that it cannot read for those of other topics.
#[test]
fn lost_events_are_a_gap() {
    let mut node = AllHarness::new();
    let lost = node.add("half");
    let rest = node.add("half");
    node.archive.set_first(rest);
    node.cut_topics(rest);
    assert_eq!(node.changes("half", lost), Err(rest));
    assert_eq!(node.changes("half", rest), Ok(vec![rest]));
}

/// Fails if a reader of lines is refused for cut events, or skips a cut line.
#[test]
fn chat_read_fails_only_if_messages_were_truncated() {
    let mut node = AllHarness::new();
    let old = node.say(&guest("ann"), "old").expect("a line");
    node.add("a");
    let first = node.add("a");
    let new = node.say(&guest("ann"), "new").expect("a line");
    node.cut_topics(first);
    let read = |from| node.archive.unless_cut(|| node.lines(&Query::From { from, limit: 9 }));
    assert_eq!(read(old), Err(first));
    assert_eq!(read(old.next()).map(|page| page.lines[0].0), Ok(new));
}

/// Fails if a cut or a restart takes a kept event, if the event outlives its successor in silence,
/// or if a new reader gets a position that is refused.
#[test]
fn latest_kept_event_survives_truncation() {
    let mut node = AllHarness::new();
    let a = node.write(kept("config.a", "1")).expect("kept");
    let b = node.write(kept("config.b", "1")).expect("kept");
    let replaced = node.write(kept("config.c", "1")).expect("kept");
    let c = node.write(kept("config.c", "2")).expect("kept");
    node.cut_topics(node.next);
    node.restart();
    assert_eq!(node.newest("config.*", 2), [b, c]);
    assert_eq!(node.changes("config.a", Slot(0)), Ok(vec![a]));
    assert_eq!(node.changes("config.c", replaced), Err(c));
    let page = node.page("config.*", Cursor::new_reader(None), 1).expect("a new reader");
    assert_eq!((slots(&page), node.changes("config.*", page.next)), (vec![a, b], Ok(vec![c])));
    let create = Append { if_last: Some(None), ..event("config.a", "2") };
    assert_eq!(node.append(create), Err(Refused::NotLast { last: Some(a) }));

    let plain = node.add("config.a");
    assert_eq!(node.changes("config.a", a), Err(c.next()));
    assert_eq!(node.changes("config.a", a.next()), Ok(vec![plain]));
    node.cut_topics(node.next);
    assert_eq!(node.slots("config.*"), [b, c]);
}

/// Fails if a reader misses a deletion, by either command or after a cut, or if the retry of a
/// deletion takes a new topic of that name.
#[test]
fn topic_deletion_is_reported_to_readers_and_applied_once() {
    let mut node = AllHarness::new();
    let keyed = |key| Write { once: Some(Once::Key(IdempotencyKey(key))), ..deletion("a") };
    let of_nothing = node.write(keyed(1)).expect("no topic");
    let last = node.write(kept("a", "x")).expect("kept");
    let stale = Write { if_last: Some(None), ..deletion("a") };
    assert_eq!(node.write(stale), Err(Refused::NotLast { last: Some(last) }));
    node.add_others(0);
    let deleted = node.write(keyed(2)).expect("deleted");
    assert_eq!(node.all.topics.kept_bytes(), 0);
    node.add_others(1);
    let again = node.add("a");
    assert_eq!((node.write(keyed(1)), node.write(keyed(2))), (Ok(of_nothing), Ok(deleted)));
    let page = node.page("a", Cursor::at(Slot(0)), 9).expect("nothing is cut");
    assert!(matches!(page.changes[0].1, Change::Deletion(_)));
    assert_eq!((slots(&page), node.slots("a")), (vec![deleted, again], vec![again]));

    node.cut_topics(again);
    assert_eq!((node.changes("a", deleted), node.is_truncated("a")), (Err(again), false));
    node.cut_topics(node.next);
    let plain = node.write(deletion("a")).expect("an ended topic");
    assert_eq!((node.changes("a", again), node.is_truncated("a")), (Ok(vec![plain]), false));
}

/// Fails if a full disk lets the deletions of expired topics grow the archive, or if it refuses a
/// retry, or a deletion that makes room or adds nothing.
#[test]
fn deleting_an_expired_topic_needs_free_space() {
    let mut node = AllHarness::new();
    node.add("expired");
    let first = node.add("live");
    node.cut_topics(first);
    let keyed = |topic| Write { once: Some(Once::Key(IdempotencyKey(1))), ..deletion(topic) };
    let is_new = |node: &AllHarness, write: Write| {
        node.all.is_new_history(&topics::Command::from(write).encode())
    };
    for (topic, expected) in [("expired", true), ("live", false), ("never", false)] {
        let found = [deletion(topic), keyed(topic)].map(|write| is_new(&node, write));
        assert_eq!(found, [expected; 2], "{topic}");
    }
    node.write(keyed("expired")).expect("deleted");
    node.add("expired");
    node.cut_topics(node.next);
    assert!(!is_new(&node, keyed("expired")));
}

/// Fails if an erasure forgets a cut event or a cut deletion, or refuses a position after the cut.
#[test]
fn an_erasure_keeps_the_gaps_of_ended_topics() {
    for is_deleted in [false, true] {
        let mut node = AllHarness::new();
        let mut last = node.add("ended");
        if is_deleted {
            last = node.write(deletion("ended")).expect("deleted");
        }
        node.add("later");
        let first = node.add("later");
        node.write(deletion("later")).expect("deleted");
        node.cut_topics(first);
        node.all.erase_ended_topics(first);
        assert_eq!(node.changes("ended", last), Err(first));
        assert_eq!(node.changes("ended", last.next()), Ok(vec![]));
    }
}

/// Fails if a read from a time returns a kept event that is older, or skips one that is not.
#[test]
fn the_search_for_a_time_passes_older_kept_events() {
    let mut node = AllHarness::new();
    let [a, b, c] = [("a", 10), ("b", 30), ("c", 60)].map(|(topic, time_ms)| {
        node.time_ms = time_ms;
        node.write(kept(topic, "x")).expect("kept")
    });
    node.cut_topics(node.next);
    let read = |time_ms| node.changes("*", node.since(time_ms)).expect("nothing is lost");
    assert_eq!([10, 11, 31, 61].map(read), [vec![a, b, c], vec![b, c], vec![c], vec![]]);
}

/// Fails if a name that has filled a table locks out the others, if it gets the reserve itself, if
/// the reserve has no bound, or if removed rows still count.
#[test]
fn each_name_has_a_share_of_each_table() {
    let mut node = AllHarness::new();
    let by = |name: usize, write: Write| Write { by: token(&format!("token{name}")), ..write };
    let producer = |id| Write::from(numbered(id, 1, "x"));
    let topic = |id: usize| Write::from(event(&id.to_string(), "x"));
    let text = "x".repeat(KEPT_BYTES_MAX / 100 - 50);
    let register = |id: usize| kept(&(id + 1).to_string(), &text);
    let tables = [
        (&producer as &dyn Fn(usize) -> Write, PRODUCERS_MAX, Refused::TooManyProducers),
        (&topic, TOPICS_MAX, Refused::TooManyTopics),
        (&register, 100, Refused::TooMuchKept),
    ];
    for (write, limit, refusal) in tables {
        // The producers have begun one topic.
        let mut id = usize::from(refusal == Refused::TooManyTopics);
        for (name, end) in [limit, limit / 10 * 11, limit / 10 * 12, 0].into_iter().enumerate() {
            while id < end {
                node.write(by(name, write(id))).expect("room");
                id += 1;
            }
            assert_eq!(node.write(by(name, write(id))), Err(refusal), "name {name}");
        }
    }
    node.write(by(0, register(0))).expect("an update needs no room");
    node.restart();
    node.write(deletion(&TOPICS_MAX.to_string())).expect("deleted");
    node.write(by(1, topic(TOPICS_MAX))).expect("the share has room again");
    while node.all.expiring_rows() > 0 {
        node.all.elapse(PRODUCER_TTL_MS);
    }
    for id in 0..PRODUCERS_MAX {
        node.write(by(0, producer(id))).expect("room");
    }
    node.write(by(1, producer(PRODUCERS_MAX))).expect("expired producers do not count");
}

/// Fails if version 2 applies a new command or answers it otherwise than release 0.4.0, or if the
/// activation forgets what version 2 has cut.
#[test]
fn version_2_refuses_new_writes_and_keeps_its_losses() {
    let mut node = AllHarness::of_second_version();
    let line = node.say(&guest("ann"), "old").expect("a line");
    let ended = node.add("ended");
    let first = node.add("whole");
    node.cut_topics(first);
    let before = node.all.snapshot();
    let command = topics::Command::from(kept("a", "x")).encode();
    let wrapped = deadline::wrap(u64::MAX, &command);
    assert_eq!([&command, &wrapped].map(|it| node.all.required_version(it)), [3, 3]);
    let unreadable = Reply::Refused(Refusal::Unreadable).encode();
    assert_eq!(node.apply(&command), unreadable);
    let timed = TimedReply { time_ms: node.time_ms, reply: Some(unreadable.into()) };
    assert_eq!((node.apply(&wrapped), node.all.snapshot()), (timed.encode(), before));

    node.all.activate(3);
    assert_eq!(node.changes("ended", ended), Err(first));
    assert_eq!((node.is_truncated("ended"), node.is_truncated("whole")), (true, false));
    let lines = node.archive.unless_cut(|| node.lines(&Query::From { from: line, limit: 9 }));
    assert_eq!(lines, Err(first));
}
