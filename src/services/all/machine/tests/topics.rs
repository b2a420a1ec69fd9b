//! Tests of topics and of deadlines.

use super::*;
use crate::services::all::deadline::{self, TimedReply};
use crate::services::all::topics::{
    self, Append, Cursor, Data, Once, PRODUCER_TTL_MS, PRODUCERS_MAX, ProducerId,
    Refusal as Refused, Selection, TOPICS_MAX,
};
use crate::services::lock::{Ask, Mode};
use crate::wire::codec;
use crate::wire::service_tag::{LOCK, tagged};

pub(super) fn event(topic: &str, text: &str) -> Append {
    let data = Data { is_json: false, bytes: text.to_owned().into() };
    Append { by: token("ci"), topic: topic.into(), data, once: None, if_last: None, fence: None }
}

pub(super) fn numbered(producer: usize, seq: u64, text: &str) -> Append {
    let once = Some(Once::Sequence { producer: ProducerId(producer as u128), seq });
    Append { once, ..event("a", text) }
}

pub(super) fn selection(names: &str) -> Selection {
    Selection(names.split(',').map(str::to_owned).collect())
}

impl AllHarness {
    pub(super) fn append(&mut self, append: Append) -> Result<Slot, Refused> {
        self.write(append.into())
    }

    pub(super) fn write(&mut self, write: topics::Write) -> Result<Slot, Refused> {
        let slot = self.next;
        let reply = self.apply(&topics::Command::from(write).encode());
        match Reply::decode(slot, &reply) {
            Some(Reply::Said { slot, .. }) => Ok(slot),
            Some(Reply::Done) => Ok(slot),
            Some(Reply::Refused(refusal)) => Err(refusal.into()),
            _ => Err(Refused::decode(&reply).expect("a refusal")),
        }
    }

    pub(super) fn add(&mut self, topic: &str) -> Slot {
        self.append(event(topic, "x")).expect("an event")
    }

    /// Adds a megabyte of events of other topics.
    pub(super) fn add_others(&mut self, round: usize) {
        for number in 0..16 {
            let other = event(&format!("other.{}", round * 16 + number), &"x".repeat(64 << 10));
            self.append(other).expect("an event");
        }
    }

    pub(super) fn cut_topics(&mut self, first: Slot) {
        self.all.cut(first, &self.archive);
        self.archive.set_first(first);
    }

    pub(super) fn ask_topics(&self, query: &topics::Query) -> topics::Answer {
        codec::decode(&self.all.query(&query.encode(), &self.archive)).expect("an answer")
    }

    /// Reads all pages of last events, and returns the topic of each event.
    pub(super) fn last_topics(&self, patterns: &str) -> Vec<String> {
        let mut found: Vec<String> = Vec::new();
        loop {
            let after = found.last().cloned().unwrap_or_default();
            let answer =
                self.ask_topics(&topics::Query::Last { topics: selection(patterns), after });
            let topics::Answer::Last { events, has_more, .. } = answer else {
                panic!("{answer:?}")
            };
            found.extend(events.into_iter().map(|(_, event)| event.topic));
            if !has_more {
                return found;
            }
        }
    }

    /// Reads all events. Returns their slots and the number of queries, or the first kept slot.
    fn events(&self, names: &str, from: Option<Slot>) -> Result<(Vec<Slot>, usize), Slot> {
        let mut cursor = from.map_or(Cursor::new_reader(None), Cursor::at);
        let mut slots = Vec::new();
        for queries in 1.. {
            match self.ask_topics(&topics::Query::Read {
                topics: selection(names),
                cursor,
                limit: 5,
            }) {
                topics::Answer::Page(topics::Page { changes, next, end, .. }) => {
                    let events =
                        changes.iter().filter(|(_, it)| matches!(it, topics::Change::Event(_)));
                    slots.extend(events.map(|(slot, _)| *slot));
                    if next >= end {
                        return Ok((slots, queries));
                    }
                    cursor = Cursor::at(next);
                }
                topics::Answer::Gone { first } => return Err(first),
                other => panic!("{other:?}"),
            }
        }
        unreachable!()
    }

    pub(super) fn slots(&self, names: &str) -> Vec<Slot> {
        self.events(names, None).expect("nothing is gone").0
    }

    pub(super) fn newest(&self, names: &str, count: usize) -> Vec<Slot> {
        let (mut found, mut before) = (Vec::new(), Some(Slot(u64::MAX)));
        while found.len() < count && before.is_some() {
            let limit = (count - found.len()) as u32;
            let query = topics::Query::Before { topics: selection(names), before, limit };
            let topics::Answer::Slots { slots, before: rest, .. } = self.ask_topics(&query) else {
                panic!("no slots")
            };
            found.extend(slots);
            before = rest;
        }
        found.reverse();
        found
    }

    pub(super) fn since(&self, time_ms: u64) -> Slot {
        let mut search = None;
        loop {
            match self.ask_topics(&topics::Query::Since { time_ms, search }) {
                topics::Answer::Search(done) if done.low >= done.high => return done.low,
                topics::Answer::Search(rest) => search = Some(rest),
                other => panic!("{other:?}"),
            }
        }
    }
}

/// Fails if a condition is ignored or checked before a retry, or if a refusal uses up a key.
#[test]
fn conditions_refuse_appends_but_not_retries() {
    let mut node = AllHarness::new();
    let once = Some(Once::Key(IdempotencyKey(1)));
    let after = |last| Append { if_last: Some(last), ..event("a", "x") };
    assert_eq!(
        node.append(Append { once, ..after(Some(Slot(0))) }),
        Err(Refused::NotLast { last: None })
    );
    let first = node.append(Append { once, ..after(None) }).expect("a new topic");
    assert_eq!(node.append(Append { once, ..after(None) }), Ok(first));
    assert_eq!(node.append(Append { once, ..event("b", "x") }), Err(Refusal::KeyReused.into()));
    node.add("b");
    assert_eq!(node.append(after(None)), Err(Refused::NotLast { last: Some(first) }));
    let second = node.append(after(Some(first))).expect("the last slot");

    let lock = Ask::Lock { names: vec!["l".into()], label: "".into(), mode: Mode::Now };
    let (token, _) = (node.next, node.apply(&tagged(LOCK, &lock.encode())));
    let fenced =
        |lock: &'static str, it| Append { fence: Some((lock.into(), it)), ..event("a", "x") };
    for wrong in [fenced("l", first), fenced("l", token.next()), fenced("m", token)] {
        assert_eq!(node.append(wrong), Err(Refused::NotHeld { last: Some(second) }));
    }
    let third = node.append(fenced("l", token)).expect("the token holds");
    node.step(All::end);
    assert_eq!(node.append(fenced("l", token)), Err(Refused::NotHeld { last: Some(third) }));
    assert_eq!(node.slots("a"), [first, second, third]);
    let stranger = Append { by: guest("CI"), ..event("a", "x") };
    assert_eq!(node.append(stranger), Err(Refusal::NameOfToken.into()));
}

/// Fails if a number is applied twice or after a gap, or if the table grows with the events, has no
/// limit, or never gets room again.
#[test]
fn producers_append_once_in_bounded_memory() {
    let mut node = AllHarness::of_second_version();
    assert_eq!(node.append(numbered(0, 2, "x")), Err(Refused::OutOfSequence { last: 0 }));
    node.append(numbered(0, 1, "x")).expect("the first number");
    let size = node.all.snapshot().len();
    let slots: Vec<_> = (2..=100).map(|seq| node.append(numbered(0, seq, "x"))).collect();
    node.restart();
    assert_eq!((node.append(numbered(0, 100, "x")), node.all.snapshot().len()), (slots[98], size));
    assert_eq!(node.append(numbered(0, 100, "y")), Err(Refused::SequenceReused));
    for seq in [1, 99, 102] {
        assert_eq!(node.append(numbered(0, seq, "x")), Err(Refused::OutOfSequence { last: 100 }));
    }
    for producer in 1..PRODUCERS_MAX {
        node.append(numbered(producer, 1, "x")).expect("room");
    }
    node.time_ms += PRODUCER_TTL_MS - 1;
    assert_eq!(node.append(numbered(PRODUCERS_MAX, 1, "x")), Err(Refused::TooManyProducers));
    node.append(numbered(0, 101, "x")).expect("a known producer");
    node.time_ms += 1;
    node.append(numbered(PRODUCERS_MAX, 1, "x")).expect("the idle ones are forgotten");
    assert_eq!(node.append(numbered(1, 2, "x")), Err(Refused::OutOfSequence { last: 0 }));
    node.append(numbered(0, 102, "x")).expect("a busy producer stays");
}

/// Fails if a step of log time in either direction takes time from a key or a producer, be it from
/// version 2 or 3. Also fails if one long measurement does, or if an idle cluster keeps its rows.
#[test]
fn keys_and_producers_expire_by_measured_time() {
    let mut node = AllHarness::of_second_version();
    node.time_ms = 1 << 40;
    let add_rows = |node: &mut AllHarness, id: usize| {
        node.send(&say(&token("ci"), Some(id as u128), "built")).expect("said");
        node.append(numbered(id, 1, "x")).expect("appended");
    };
    add_rows(&mut node, 0);
    node.all.activate(3);
    node.time_ms = 1 << 41;
    add_rows(&mut node, 1);
    node.all.set_time_back(1 << 41, 1000);
    node.all.elapse(1 << 41);
    node.restart();
    // The measured seconds since the rows of version 3 were added, when each row goes.
    let mut lifetimes = Vec::new();
    for seconds in 1..=2 * PRODUCER_TTL_MS / 1000 {
        node.all.elapse(1000);
        lifetimes.resize(4 - node.all.expiring_rows(), seconds);
    }
    assert_eq!(lifetimes, [585, 600, 3585, 3600]);
}

/// Fails if the number of topics has no limit, or if a deleted topic keeps its place or its events.
#[test]
fn deleting_a_topic_frees_capacity_under_the_topic_limit() {
    let mut node = AllHarness::new();
    for number in 0..TOPICS_MAX {
        node.add(&number.to_string());
    }
    assert_eq!(node.append(event("new", "x")), Err(Refused::TooManyTopics));
    assert_eq!(node.append(event("a*", "x")), Err(Refused::BadName));
    node.add("7");
    node.apply(&topics::Command::Delete { topic: "7".into() }.encode());
    assert_eq!(node.slots("7"), []);
    let again = node.append(Append { if_last: Some(None), ..event("7", "x") }).expect("room");
    assert_eq!(node.slots("6,7,8"), [Slot(6), Slot(8), again]);
    let list = topics::Query::List { topics: selection("*"), after: "9997".into() };
    let topics = vec![("9998".into(), Slot(9998)), ("9999".into(), Slot(9999))];
    assert_eq!(node.ask_topics(&list), topics::Answer::Topics { topics, has_more: false });
}

/// Fails if each page of last events visits all topics, or if patterns that overlap or are out of
/// order make it skip or repeat a topic.
#[test]
fn pages_of_last_events_visit_each_topic_once() {
    let mut node = AllHarness::new();
    let names: Vec<String> = (0..1000).map(|number| format!("{number:03}")).collect();
    for name in &names {
        node.add(name);
    }
    topics::COMPARISONS.set(0);
    assert_eq!(node.last_topics("*"), names);
    let comparisons = topics::COMPARISONS.get();
    assert!(comparisons < 2 * names.len(), "{comparisons} comparisons");
    let expected = [&names[7..8], &names[100..200], &names[990..]].concat();
    assert_eq!(node.last_topics("99*,12*,150,1*,007,20,x*"), expected);
}

/// Fails if a read of a rare topic or of the room scans the other events or misses one of its own,
/// or if an event shows as a line.
#[test]
fn rare_events_and_lines_are_found_without_a_scan() {
    let mut node = AllHarness::of_first_version();
    let (mut rare, mut lines) = (Vec::new(), vec![node.say(&guest("ann"), "old").expect("a line")]);
    node.all.activate(2);
    for round in 0..8 {
        node.add_others(2 * round);
        rare.push(node.add(["rare.a", "rare.b"][round % 2]));
        lines.push(node.say(&guest("ann"), "hi").expect("a line"));
        node.add_others(2 * round + 1);
    }
    node.restart();
    assert_eq!(node.events("rare*,rare.a", None), Ok((rare.clone(), 2)));
    assert_eq!((node.newest("rare.*", 3), node.newest("rare.*", 99)), (rare[5..].into(), rare));
    assert_eq!(node.newest("*", 40), node.slots("*")[16 * 16 + 8 - 40..]);
    let (mut from, mut before) = (Slot(0), None);
    for (first, last) in lines.iter().zip(lines.iter().rev()) {
        let forward = node.lines(&Query::From { from, limit: 9 });
        let backward = node.lines(&Query::Before { before, limit: 9 });
        let slots = |page: &Lines| page.lines.iter().map(|(slot, _)| *slot).collect::<Vec<_>>();
        assert_eq!((slots(&forward), slots(&backward)), (vec![*first], vec![*last]));
        (from, before) = (forward.next, Some(backward.first));
    }
    assert_eq!(from, node.next);
}

/// Fails if a reader skips cut events in silence or is refused for those of others, or if a topic
/// outlives its events.
#[test]
fn a_cut_is_reported_to_the_readers_who_lose_events() {
    let mut node = AllHarness::new();
    let (ended, old) = (node.add("ended"), node.add("a"));
    node.add_others(0);
    let (first, kept, young) = (node.add("b"), node.add("a"), node.add("c"));
    node.cut_topics(first);
    assert_eq!(node.events("ended", Some(ended)), Err(first));
    assert_eq!(node.events("a", Some(old)), Err(first));
    assert_eq!((node.slots("a,c,ended"), node.newest("a", 5)), (vec![kept, young], vec![kept]));
    assert_eq!(node.all.topics.index.topic_count(), 3);
    assert_eq!((node.since(node.time_ms), node.since(node.time_ms + 1)), (Slot(0), node.next));

    let mut node = AllHarness::new();
    let (old, _) = (node.add("a"), node.add("b"));
    node.append(event("b", &"x".repeat(150 << 10))).expect("an event");
    let (first, kept) = (node.add("b"), node.add("a"));
    node.cut_topics(first);
    assert_eq!(node.events("a", Some(old)), Err(first));
    assert_eq!(node.events("a", Some(old.next())), Ok((vec![kept], 1)));
}

/// Fails if the search for a time is off by one, stops at entries without a time, or believes times
/// from before log time was set back.
#[test]
fn the_search_for_a_time_survives_a_wrong_clock() {
    let (mut node, mut written) = (AllHarness::new(), Vec::new());
    for time_ms in [10, 20, 20, 9000, 9010, 40, 50, 50, 60] {
        if time_ms == 40 {
            node.all.topics.set_back(node.next, 35);
        }
        node.time_ms = time_ms;
        let slot = if time_ms % 20 == 0 {
            node.add("a")
        } else {
            node.say(&token("ci"), "x").expect("a line")
        };
        written.push(slot);
        for _ in 0..3 {
            let untimed = tagged(LOCK, &[0; 40 << 10]);
            node.step(|all, context| all.archive(context, Some(untimed)));
        }
    }
    for (time_ms, first) in
        [(0, 0), (10, 0), (11, 1), (20, 1), (21, 3), (35, 3), (36, 5), (50, 6), (61, 9)]
    {
        let from = node.since(time_ms);
        assert_eq!(written.partition_point(|slot| *slot < from), first, "since {time_ms}");
    }
}

/// Fails if a late command is applied, if a wrapped command escapes `admit`, or if version 1
/// applies a command of version 2.
#[test]
fn a_command_past_its_deadline_has_no_effect() {
    let mut line = say(&token("CI"), Some(1), "hi");
    if let Command::Say { by, .. } = &mut line {
        by.name.folded = "other".into();
    }
    let mut node = AllHarness::new();
    let mut send =
        |deadline_ms| TimedReply::decode(&node.apply(&deadline::wrap(deadline_ms, &line.encode())));
    assert_eq!(send(999), Some(TimedReply { time_ms: 1000, reply: None }));
    assert_eq!(send(1000), Some(TimedReply { time_ms: 1000, reply: Some(Bytes::new()) }));
    assert_eq!((node.line(Slot(0)), node.line(Slot(1)).is_some()), (None, true));
    assert_eq!(node.say(&guest("ci"), "me"), Err(Refusal::NameOfToken));

    let mut old = AllHarness::of_first_version();
    let append = topics::Command::Append(event("a", "x")).encode();
    for command in [deadline::wrap(u64::MAX, &line.encode()), append] {
        assert_eq!(old.all.required_version(&command), 2);
        assert_eq!(Refusal::of_reply(&old.apply(&command)), Some(Refusal::Unreadable));
    }
    assert_eq!(old.all.snapshot(), All::default().snapshot());
}
