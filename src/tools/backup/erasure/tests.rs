//! Tests that no byte of an erased backup depends on what it leaves out.

use super::super::Reader;
use super::*;
use crate::paxos::{self, ClientId, Request, RequestNumber, Retain};
use crate::rsm::Executor;
use crate::services::all::messages::{IdempotencyKey, NewPoll, PollId};
use crate::services::all::moderation::{Measure, Who};
use crate::services::all::topics::{Action, Once, ProducerId, Write};
use crate::services::all::{Actor, Command, Proof};

fn ann() -> Actor {
    Actor { is_moderator: true, ..Actor::new("ann", Proof::Token) }
}

fn say(by: Actor, key: u128, text: &'static str) -> Bytes {
    Command::Say { by, key: Some(IdempotencyKey(key)), text: Bytes::from(text) }.encode()
}

fn hide(line: u64) -> Bytes {
    Command::Hide { by: ann(), line: Slot(line), claim: None }.encode()
}

fn append(topic: &str, once: Once, text: &'static str) -> Bytes {
    write(topic, once, Action::Append(Data { is_json: false, bytes: Bytes::from(text) }))
}

fn keep(topic: &str, once: Once, text: &'static str) -> Bytes {
    write(topic, once, Action::Keep(Data { is_json: false, bytes: Bytes::from(text) }))
}

fn write(topic: &str, once: Once, action: Action) -> Bytes {
    let topic = topic.to_owned();
    let write = Write { by: ann(), topic, action, once: Some(once), if_last: None, fence: None };
    topics::Command::from(write).encode()
}

fn delete(topic: &str) -> Bytes {
    topics::Command::Delete { topic: topic.to_owned() }.encode()
}

fn key(number: u128) -> Once {
    Once::Key(IdempotencyKey(number))
}

fn first_of(producer: u128) -> Once {
    Once::Sequence { producer: ProducerId(producer), seq: 1 }
}

/// Applies these commands from slot 1 on, and perhaps cuts the history below a slot. Returns the
/// erased backup, and what it lacks.
fn backup_of(commands: &[Bytes], cut: Option<u64>) -> (Vec<u8>, Erased) {
    let mut executor = Executor::new(All::default()).with_checkpoints(2);
    executor.apply(Slot(0), &paxos::Command::Activate(4));
    for (slot, body) in (1..).zip(commands.iter().cloned()) {
        let client = ClientId(1);
        let number = RequestNumber(slot);
        let request = Request { client, number, low_water: number, ttl_ms: 0, time_ms: 9, body };
        // The first entry is hashed with FNV-1a, and the others with XXH3.
        let command = match slot {
            2 => paxos::Command::SwitchHash(Vec::new(), request),
            _ => paxos::Command::Request(request),
        };
        executor.apply(Slot(slot), &command);
    }
    if let Some(first) = cut {
        executor.apply(executor.applied(), &paxos::Command::Retain(Retain::Before(Slot(first))));
    }
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("backup");
    let mut file = Writer::create(&path).expect("created").erasing(true);
    // The state follows the header, as a large one does.
    let mut snapshot = executor.snapshot();
    let state = std::mem::take(&mut snapshot.machine);
    let entries = executor.archive().stored_page(snapshot.base().end, usize::MAX);
    let service = all::NAME.to_owned();
    let header = Header { cluster: "room".to_owned(), service, made_ms: 9, snapshot };
    file.begin(&header, state.len() as u64).expect("begun");
    file.add_state(&state).expect("added");
    file.add_page(&entries).expect("added");
    let erased = file.end_erasure().expect("erased");
    file.finish().expect("finished");
    let mut reader = Reader::open(&path).expect("a backup");
    assert_eq!(reader.page().expect("intact").map(|page| page.len()), Some(entries.len()));
    assert_eq!(reader.page().expect("complete"), None);
    (std::fs::read(path).expect("read"), erased)
}

fn has(backup: &[u8], text: &str) -> bool {
    backup.windows(text.len()).any(|bytes| bytes == text.as_bytes())
}

/// Fails if any byte depends on the secret: the text, or a hash of a key, a checkpoint, the
/// commands or the archive. Also fails if a visible line is erased.
#[test]
fn no_byte_of_the_backup_depends_on_the_hidden_text() {
    let backup_with = |secret: &'static str| {
        let bob = Actor::new("bob", Proof::None);
        let moderate = |measure| Command::Moderate { by: ann(), measure }.encode();
        let choices = vec![secret.to_owned(), "other".to_owned()];
        let poll = NewPoll { question: secret.to_owned(), choices, for_ms: None };
        let who = Who::Author { name: bob.name.clone(), claim: None };
        let commands = [
            say(ann(), 0, "oops"),
            say(ann(), 1, secret),
            hide(2),
            Command::Open { by: ann(), key: Some(IdempotencyKey(2)), poll }.encode(),
            moderate(Measure::HidePoll(PollId(1))),
            say(bob, 3, secret),
            moderate(Measure::People { who, hides: true, change: None }),
        ];
        backup_of(&commands, None)
    };
    let (backup, erased) = backup_with("hunter2");
    assert_eq!(backup, backup_with("letmein").0);
    assert!(has(&backup, "oops"));
    assert_eq!(erased, Erased { lines: 2, polls: 1, events: 0, values: 0 });
}

/// Fails if the data or the name of a deleted topic stays, or a hash of them in a key or a
/// producer. Also fails if a topic that has taken the name of a deleted one loses its events.
#[test]
fn no_byte_of_the_backup_depends_on_a_deleted_topic() {
    let backup_with = |secret: &'static str| {
        let commands = [
            append("other", key(1), "stays"),
            append(secret, key(2), secret),
            keep(secret, first_of(1), secret),
            append("again", first_of(2), secret),
            write(secret, key(4), Action::Delete),
            write(secret, key(5), Action::Delete),
            delete("again"),
            append("again", key(3), "newer"),
        ];
        backup_of(&commands, None)
    };
    let (backup, erased) = backup_with("hunter2");
    assert_eq!(backup, backup_with("letmein").0);
    assert!(has(&backup, "stays") && has(&backup, "newer"));
    assert_eq!(erased, Erased { lines: 0, polls: 0, events: 3, values: 0 });
}

/// Fails if a cut, which forgets what was hidden or deleted, leaves that text in the newest entry,
/// or a hash of it in a key, a producer or the base of the archive.
#[test]
fn no_byte_of_the_backup_depends_on_what_is_cut() {
    for (first, last) in [(6, "stays"), (7, "")] {
        let backup_with = |secret: &'static str| {
            let commands = [
                say(ann(), 1, secret),
                hide(1),
                append("gone", key(2), secret),
                append("gone", first_of(1), secret),
                delete("gone"),
                say(ann(), 3, if last.is_empty() { secret } else { last }),
            ];
            backup_of(&commands, Some(first)).0
        };
        let backup = backup_with("hunter2");
        assert_eq!(backup, backup_with("letmein"), "cut below {first}");
        assert_eq!(has(&backup, "stays"), first == 6);
    }
}

/// Fails if a kept event is lost with the cut history, or if the name of a topic that a cut has
/// ended stays.
#[test]
fn erasure_preserves_kept_events_and_drops_expired_topic_names() {
    let backup_with = |secret: &'static str| {
        let commands = [keep("config", key(1), "stays"), append(secret, key(2), "x")];
        backup_of(&commands, Some(3)).0
    };
    let backup = backup_with("hunter2");
    assert_eq!(backup, backup_with("letmein"));
    assert!(has(&backup, "stays"));
}

/// Fails if a replaced value stays, or a hash of it. Also fails if the current value is erased or
/// loses its origin, or if an event that no put has written is erased.
#[test]
fn no_byte_of_the_backup_depends_on_a_replaced_value() {
    let data = |text: &'static str| Data { is_json: false, bytes: Bytes::from(text) };
    let backup_with = |secret: &'static str| {
        let commands = [
            keep("a", key(0), "register"),
            write("a", key(1), Action::Put(data(secret))),
            keep("a", key(2), "appended"),
            write("a", first_of(1), Action::Put(data(secret))),
            write("a", key(3), Action::Put(data("current"))),
        ];
        backup_of(&commands, None)
    };
    let (backup, erased) = backup_with("hunter2");
    assert_eq!(backup, backup_with("letmein").0);
    assert!(["register", "appended", "current\u{2}"].iter().all(|text| has(&backup, text)));
    assert_eq!(erased, Erased { values: 2, ..Erased::default() });
}
