//! Tests of what version 4 adds: the kinds of names, replaced values, and consistent reads.

use std::collections::BTreeMap;

use super::topics::{event, selection};
use super::*;
use crate::services::all::consistent_read::ConsistentRead;
use crate::services::all::topics::{
    self, Action, Change, Cursor, Data, Once, REPLACED_TTL_MS, Refusal as Refused, Scope, Write,
};
use crate::wire::codec;

fn text(text: &str) -> Data {
    Data { is_json: false, bytes: text.to_owned().into() }
}

fn write(name: &str, action: Action) -> Write {
    Write { action, ..event(name, "").into() }
}

impl AllHarness {
    fn put(&mut self, key: &str, value: &str) -> Slot {
        self.write(write(key, Action::Put(text(value)))).expect("a value")
    }

    fn keep(&mut self, name: &str, value: &str) -> Slot {
        self.write(write(name, Action::Keep(text(value)))).expect("a kept event")
    }

    fn values(&self, names: &str) -> topics::Answer {
        self.ask_topics(&topics::Query::Values { topics: selection(names), after: String::new() })
    }

    /// Returns the slots that a reader with a position gets, and checks a subscriber too.
    fn history_at(&self, clock_ms: u64) -> Vec<Slot> {
        self.all.set_clock(clock_ms);
        let query =
            topics::Query::Read { topics: selection("*"), cursor: Cursor::at(Slot(0)), limit: 99 };
        let topics::Answer::Page(page) = self.ask_topics(&query) else { panic!("a gap") };
        // Subscribers of any release must be able to decode an entry.
        let decode = |entry: &[u8]| match codec::decode(&entry[1..]) {
            Ok(event) => Some(Change::Event(event)),
            Err(_) => topics::Deletion::decode(entry).map(Change::Deletion),
        };
        let entries = self.archive.page(Slot(0), usize::MAX).into_iter();
        let shown =
            entries.filter_map(|(at, entry)| Some((at, decode(&self.all.shown(at, entry))?)));
        assert_eq!(shown.collect::<Vec<_>>(), page.changes);
        page.changes.iter().map(|(slot, _)| *slot).collect()
    }

    /// Reads the keys under `app/`, and calls `meanwhile` with the number of queries so far.
    /// Returns the slot of each value.
    fn read_consistently(
        &mut self,
        mut meanwhile: impl FnMut(&mut AllHarness, usize),
    ) -> BTreeMap<String, Slot> {
        let mut read = ConsistentRead::after(String::new());
        let mut slots = BTreeMap::new();
        for queries in 1..30 {
            self.read_page(&mut read, &mut slots);
            if read.is_finished() {
                slots.retain(|name, _| !name.starts_with("app/large"));
                return slots;
            }
            meanwhile(self, queries);
        }
        panic!("the read does not finish");
    }

    /// Advances a read of the keys under `app/`, and records the slot of each value.
    fn read_page(&self, read: &mut ConsistentRead, slots: &mut BTreeMap<String, Slot>) {
        let answer = self.ask_topics(&read.query(&selection("app/*"), Scope::Keys));
        for (slot, change) in read.on_answer(answer).expect("a page") {
            match change {
                Change::Event(event) => slots.insert(event.topic, slot),
                Change::Deletion(deletion) => slots.remove(&deletion.topic),
            };
        }
    }

    /// Writes values that fill a page of a read, or of its changes.
    fn put_large_values(&mut self) {
        for key in ["app/large1", "app/large2"] {
            self.put(key, &"x".repeat(150 << 10));
        }
    }
}

fn named<const N: usize>(slots: [(&str, Slot); N]) -> BTreeMap<String, Slot> {
    slots.into_iter().map(|(name, slot)| (name.to_owned(), slot)).collect()
}

/// Fails if a key command reads, lists or changes an event topic, or refuses a register.
#[test]
fn key_commands_leave_event_topics_alone() {
    let mut node = AllHarness::new();
    let order = node.add("orders");
    let register = node.keep("position", "1");
    for action in [Action::Put(text("x")), Action::PutSameType(text("x")), Action::DeleteKey] {
        assert_eq!(node.write(write("orders", action)), Err(Refused::EventTopic));
    }
    assert_eq!(node.slots("orders"), [order]);
    assert_eq!(node.values("orders"), topics::Answer::EventTopic);
    assert_eq!(node.values("*"), node.values("position"));
    let keys = topics::Query::Keys { topics: selection("*"), after: String::new() };
    let topics = vec![("position".to_owned(), register)];
    assert_eq!(node.ask_topics(&keys), topics::Answer::Topics { topics, has_more: false });

    node.write(write("position", Action::DeleteKey)).expect("a register is deleted");
    assert_eq!(node.last_topics("*"), ["orders"]);
}

/// Fails if deleting a key tells the consumers of a truncated topic that they have missed nothing.
#[test]
fn deleting_a_missing_key_keeps_the_gap_of_an_expired_topic() {
    let mut node = AllHarness::new();
    let order = node.add("orders");
    node.cut_topics(order.next());
    node.write(write("orders", Action::DeleteKey)).expect("a missing key");
    let query =
        topics::Query::Read { topics: selection("orders"), cursor: Cursor::at(order), limit: 1 };
    assert_eq!(node.ask_topics(&query), topics::Answer::Gone { first: order.next() });
}

/// Fails if an append exposes a key to retention, or if a register or a deleted key refuses one.
#[test]
fn a_key_takes_only_kept_events() {
    let mut node = AllHarness::new();
    node.keep("register", "1");
    node.add("register");
    node.put("key", "1");
    let kept = node.keep("key", "2");
    node.restart();
    assert_eq!(node.append(event("key", "3")), Err(Refused::IsKey));
    node.cut_topics(node.next);
    assert_eq!(node.slots("*"), [kept]);
    node.write(write("key", Action::DeleteKey)).expect("a deletion");
    node.add("key");
}

/// Fails if an edit turns JSON into text or text into JSON, or stores invalid JSON.
#[test]
fn a_put_without_a_type_keeps_the_type() {
    let mut node = AllHarness::new();
    let valid = Data { is_json: true, ..text("1") };
    let mut stored_type = |action| {
        node.write(write("a", action))?;
        let topics::Answer::Last { events, .. } = node.values("a") else { panic!("no value") };
        Ok(events[0].1.data.is_json)
    };
    assert_eq!(stored_type(Action::PutSameType(valid.clone())), Ok(false));
    assert_eq!(stored_type(Action::Put(valid.clone())), Ok(true));
    assert_eq!(stored_type(Action::PutSameType(valid.clone())), Ok(true));
    assert_eq!(stored_type(Action::PutSameType(text("{"))), Err(Refused::NotJson));
    assert_eq!(stored_type(Action::Put(text("{"))), Ok(false));
    assert_eq!(stored_type(Action::PutSameType(valid)), Ok(false));
}

/// Fails if a replaced value outlasts its minute, expires by the time of its own write or of a
/// later one, or reaches a reader without a position. Also fails if an appended event expires.
#[test]
fn a_replaced_value_expires_a_minute_after_its_replacement() {
    let mut node = AllHarness::new();
    let register = node.keep("a", "register");
    let first = node.put("a", "first");
    node.time_ms = 100_000;
    let appended = node.keep("a", "appended");
    let second = node.put("a", "second");
    node.time_ms = 130_000;
    let current = node.put("a", "current");
    node.restart();

    assert_eq!(node.newest("a", 9), [register, appended, current]);
    assert_eq!(node.slots("a"), [register, appended, current]);
    let minute = |ms| ms + REPLACED_TTL_MS;
    assert_eq!(node.history_at(minute(99_999)), [register, first, appended, second, current]);
    assert_eq!(node.history_at(minute(100_000)), [register, appended, second, current]);
    assert_eq!(node.history_at(minute(130_000)), [register, appended, current]);

    let snapshot = node.all.snapshot();
    node.all.restore(&snapshot);
    let entry = node.archive.entry(second).expect("an entry");
    let shown = topics::TopicEntry::decode(&node.all.shown(second, entry));
    assert_eq!(shown, topics::TopicEntry::Withheld, "the clock is lost");
}

/// Fails if a value that was replaced while log time was ahead stays until that time.
#[test]
fn replaced_values_follow_log_time_back() {
    let mut node = AllHarness::new();
    node.time_ms = 9_000_000;
    let slots = [node.put("a", "1"), node.put("a", "2")];
    node.all.set_time_back(9_000_000, 1000);
    assert_eq!(node.history_at(1000), slots);
    assert_eq!(node.history_at(1000 + REPLACED_TTL_MS), slots[1..]);
}

/// Fails if the state grows with the writes to a key, or if a read scans the omitted values.
#[test]
fn a_busy_key_needs_little_state_and_no_scan() {
    let mut node = AllHarness::new();
    let first = node.keep("a", "register");
    let mut write_for_two_minutes = |value: &str| {
        for _ in 0..240 {
            node.time_ms += 500;
            node.put("a", value);
        }
        codec::length(&node.all.topics.marks)
    };
    assert_eq!(write_for_two_minutes("x"), write_for_two_minutes(&"x".repeat(8 << 10)));
    let last = Slot(node.next.0 - 1);
    let query = topics::Query::Before { topics: selection("a"), before: None, limit: 9 };
    let topics::Answer::Slots { slots, .. } = node.ask_topics(&query) else { panic!("no slots") };
    assert_eq!(slots, [last, first]);
    let cursor = Cursor::new_reader(None);
    let query = topics::Query::Read { topics: selection("a"), cursor, limit: 9 };
    let topics::Answer::Page(page) = node.ask_topics(&query) else { panic!("no page") };
    assert_eq!((page.changes.len(), page.next), (2, node.next));
}

/// Fails if a subscriber gets a deleted value or event, or misses the deletion or a new value.
#[test]
fn subscribers_get_deletions_without_the_deleted_events() {
    for mut node in [AllHarness::of_third_version(), AllHarness::new()] {
        node.keep("a", "secret");
        node.add("b");
        let deletions = ["a", "b"].map(|it| node.write(write(it, Action::Delete)).expect("done"));
        let new = node.keep("a", "new");
        assert_eq!(node.history_at(0), [deletions[0], deletions[1], new]);
    }
}

/// Fails if version 3 is changed by a key command, does not report the reason, or tells keys
/// from topics. Also fails if a retry after the activation is applied again or refused.
#[test]
fn keys_are_registers_until_version_4_is_active() {
    let mut node = AllHarness::of_third_version();
    let order = node.add("orders");
    let once = Some(Once::Key(IdempotencyKey(1)));
    let put = Write { once, ..write("a", Action::Put(text("1"))) };
    let command = topics::Command::from(put.clone()).encode();
    let before = node.all.snapshot();
    let reply = node.apply(&command);
    assert_eq!(node.apply(&topics::Command::Write(put.clone()).encode()), reply);
    assert_eq!(node.all.snapshot(), before);
    assert_eq!(node.all.refusal(&command, "why"), Reply::Inactive("why".to_owned()).encode());

    let slot = node.write(Write { action: Action::Keep(text("1")), ..put.clone() });
    let topics::Answer::Last { events, .. } = node.values("orders") else { panic!("refused") };
    assert_eq!(events[0].0, order);
    node.all.activate(4);
    assert_eq!(node.write(put), slot);
}

/// Fails if a read mixes the times of its pages, or chases writers that are faster than it.
#[test]
fn a_consistent_read_finishes_under_constant_writes() {
    let mut node = AllHarness::new();
    let write_all = |node: &mut AllHarness| {
        let a = node.put("app/a", "1");
        node.put_large_values();
        node.put_large_values();
        named([("app/a", a), ("app/z", node.put("app/z", "1"))])
    };
    write_all(&mut node);
    let mut states = Vec::new();
    let found = node.read_consistently(|node, _| states.push(write_all(node)));
    // The read may also have passed the next write to `app/a`, which follows that to `app/z`.
    assert_eq!(found["app/z"], states[0]["app/z"]);
    assert!(states[..2].iter().any(|state| state["app/a"] == found["app/a"]), "{found:?}");
}

/// Fails if a read stops before the change that supersedes an omitted value, and so returns the
/// value before that one beside newer values.
#[test]
fn a_consistent_read_passes_the_values_that_it_cannot_get() {
    for action in [Action::DeleteKey, Action::Put(text("3"))] {
        let mut node = AllHarness::new();
        node.all.set_clock(u64::MAX);
        node.put("app/a", "1");
        node.put_large_values();
        node.put("app/z", "1");
        let mut expected = BTreeMap::new();
        let found = node.read_consistently(|node, queries| match queries {
            1 => {
                node.put("app/a", "2");
                expected.insert("app/z".to_owned(), node.put("app/z", "2"));
            }
            2 => {
                node.put_large_values();
                let slot = node.write(write("app/a", action.clone())).expect("a write");
                expected.extend((!action.is_deletion()).then(|| ("app/a".to_owned(), slot)));
                // Without this, the expired large values alone would extend the read far enough.
                node.all.set_clock(if action.is_deletion() { 0 } else { u64::MAX });
            }
            _ => (),
        });
        assert_eq!(found, expected);
    }
}

/// Fails if a read that is slower than the writers chases the newest deletion, whether a
/// short-lived key lies within one page, across two, or across many.
#[test]
fn a_consistent_read_finishes_while_keys_are_overwritten_and_deleted() {
    for overwrites_before_deletion in 0..3 {
        let mut node = AllHarness::new();
        node.put_large_values();
        let expected = named([("app/z", node.put("app/z", "1"))]);
        let found = node.read_consistently(|node, _| {
            node.put("app/short-lived", "1");
            for _ in 0..overwrites_before_deletion {
                node.put_large_values();
            }
            node.write(write("app/short-lived", Action::DeleteKey)).expect("a deletion");
            node.put_large_values();
        });
        assert_eq!(found, expected, "{overwrites_before_deletion}");
    }
}

/// Fails if a read returns anything but the state at its position, while random writes delete and
/// expire values that it has yet to pass. Some deletions are too far away for the node to search.
#[test]
fn a_consistent_read_returns_the_state_at_its_position() {
    for seed in 0..60 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut node = AllHarness::new();
        for name in ["app/m1", "app/m2", "app/m3"] {
            node.put(name, &"x".repeat(150 << 10));
        }
        let keys = |node: &AllHarness| {
            let query = topics::Query::Keys { topics: selection("app/*"), after: String::new() };
            let topics::Answer::Topics { topics, .. } = node.ask_topics(&query) else { panic!() };
            BTreeMap::from_iter(topics)
        };
        let mut states = BTreeMap::from([(Slot(0), keys(&node))]);
        let mut read = ConsistentRead::after(String::new());
        let mut found = BTreeMap::new();
        for queries in 0.. {
            assert!(queries < 200, "seed {seed}: the read does not finish");
            node.read_page(&mut read, &mut found);
            if read.is_finished() {
                break;
            }
            for _ in 0..if queries < 6 { rng.usize(..10) } else { 0 } {
                let name = ["app/a", "app/b", "app/z"][rng.usize(..3)];
                let data = text(&"x".repeat([1, 1, 100 << 10][rng.usize(..3)]));
                // A name of the wrong kind refuses the write.
                match rng.u8(..40) {
                    0..15 => _ = node.write(write(name, Action::Put(data))),
                    15..20 => _ = node.write(write(name, Action::Keep(data))),
                    20..24 => _ = node.write(write(name, Action::Append(data))),
                    24..36 => _ = node.write(write(name, Action::Delete)),
                    36..39 => node.time_ms += 25_000,
                    _ => (0..5).for_each(|_| node.add_others(0)),
                }
                node.all.set_clock(node.time_ms);
                states.insert(node.next, keys(&node));
            }
        }
        let position = read.position.expect("a position");
        let (_, expected) = states.range(..=position).next_back().expect("the first state");
        assert_eq!(found, *expected, "seed {seed}");
    }
}

/// Fails if the changes of a read add an event topic, keep a register that has become one, or drop
/// a register that was written just before the activation of version 4.
#[test]
fn a_consistent_read_follows_the_kinds_of_names() {
    let mut node = AllHarness::of_third_version();
    for name in ["app/a", "app/large1", "app/large2", "app/z"] {
        node.keep(name, &"x".repeat(150 << 10));
    }
    let mut expected = BTreeMap::new();
    let found = node.read_consistently(|node, queries| {
        if queries == 1 {
            let early = node.keep("app/b", "1");
            node.all.activate(4);
            node.add("app/a");
            node.add("app/events");
            expected = named([("app/b", early), ("app/z", node.keep("app/z", "1"))]);
        }
    });
    assert_eq!(found, expected);
}
