//! Golden bytes of everything that `all` stores: commands, replies, entries, snapshot and hash.

use std::fmt::Write;

use super::services::{ask_all, take, take_away};
use super::*;
use crate::services::all::moderation::{Measure, NameChange, Who};
use crate::services::all::topics::{self, Action, Append, Data, Once, ProducerId};
use crate::services::all::{ClaimId, deadline};
use crate::wire::service_tag;

fn hex(bytes: &[u8]) -> String {
    let line = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    bytes.chunks(44).map(line).collect::<Vec<_>>().join("\n         ")
}

/// Applies the commands, and lists their bytes with replies and entries. The list ends with the
/// entry of slot 1 as readers get it, the snapshot and the hash.
fn transcript(node: &mut AllHarness, commands: impl Iterator<Item = Bytes>) -> String {
    let mut found = String::new();
    let mut record = |what: &str, bytes: &[u8]| {
        writeln!(found, "{}", format!("{what:8} {}", hex(bytes)).trim_end()).expect("a string");
    };
    for command in commands {
        let slot = node.next;
        record("command", &command);
        record("reply", &node.apply(&command));
        node.archive.page(slot, 0).iter().for_each(|(_, entry)| record("entry", entry));
    }
    let (_, line) = node.archive.page(Slot(1), 0).remove(0);
    record("shown", &node.all.shown(Slot(1), line));
    record("snapshot", &node.all.snapshot());
    record("hash", &node.all.state_hash().expect("a hash").to_le_bytes());
    found
}

/// Later releases must read stored logs, archives and snapshots, and must compute the same replies
/// and hash. Fails if a variant moves, or a field or the hash function changes.
#[test]
fn stored_bytes_never_change() {
    let (ann, key) = (browser("Ann", 0xaa), Some(IdempotencyKey(9)));
    let login = Actor::new("b", Proof::Login);
    let commands = [
        Command::Claim { by: ann.clone() },
        say(&ann, Some(7), "hi"),
        say(&ann, Some(7), "hi"),
        say(&guest("ann"), None, "hi"),
        Command::Hide { by: ann.clone(), line: Slot(1), claim: Some(ClaimId(Slot(0))) },
        Command::Open { by: token("c"), key, poll: new_poll(&["x", "y"], Some(5)) },
        Command::Open { by: login.clone(), key: None, poll: new_poll(&[], None) },
        Command::Vote { by: login.clone(), poll: PollId(1), choice: 1 },
        Command::Identify { by: login.clone() },
        Command::Close { by: login, poll: PollId(2) },
        Command::Block { by: moderator(), name: Name::new("D") },
        Command::Free { by: token("c"), name: Name::new("c") },
    ];
    let others = [take("door"), take_away(Slot(12)), ask_all(None)];
    let mut node = AllHarness::of_first_version();
    let found = transcript(&mut node, commands.iter().map(Command::encode).chain(others));
    assert!(found == include_str!("formats.txt"), "the bytes are now:\n{found}");

    let (_, line) = node.archive.page(Slot(1), 0).remove(0);
    let message = node.line(Slot(1)).and_then(|line| line.message()).expect("a line").encode();
    assert_eq!(service_tag::split_line(&line), Some((1000, 1, &message[..])));
}

/// The same for the commands and tables of version 2.
#[test]
fn stored_bytes_of_version_2_never_change() {
    let (ann, teacher) = (browser("Ann", 0xaa), Actor { is_moderator: true, ..browser("T", 0xbb) });
    let moderate = |measure| Command::Moderate { by: moderator(), measure };
    let people = |who, change| moderate(Measure::People { who, hides: true, change: Some(change) });
    let author = Who::Author { name: Name::new("Ann"), claim: Some(ClaimId(Slot(0))) };
    let room = [
        Command::Claim { by: ann.clone() },
        say(&ann, None, "hi"),
        Command::Claim { by: browser("\u{410}nn", 0xcc) },
        Command::Claim { by: teacher.clone() },
        say(&teacher, None, "hi"),
        say(&token("c"), None, "hi"),
        Command::Open { by: teacher.clone(), key: None, poll: new_poll(&[], None) },
        Command::Open { by: teacher.clone(), key: None, poll: new_poll(&[], None) },
        Command::Vote { by: teacher, poll: PollId(1), choice: 1 },
        moderate(Measure::HidePoll(PollId(2))),
        people(author, NameChange::Block),
        people(Who::Names(vec![Name::new("c")]), NameChange::Free),
        moderate(Measure::Close(true)),
        moderate(Measure::RestrictPolls(true)),
        moderate(Measure::Pin("x".to_owned())),
    ];
    let append = |topic: &str, once, if_last, fence| {
        let (by, data) = (token("d"), Data { is_json: true, bytes: "1".into() });
        let append = Append { by, topic: topic.into(), data, once, if_last, fence };
        topics::Command::Append(append).encode()
    };
    let sequence = Once::Sequence { producer: ProducerId(5), seq: 1 };
    let events = [
        take("door"),
        append("a", Some(sequence), Some(None), Some(("door".into(), Slot(15)))),
        append("a", None, Some(None), None),
        deadline::wrap(1000, &append("b", Some(Once::Key(IdempotencyKey(9))), None, None)),
        deadline::wrap(999, &append("b", None, None, None)),
        topics::Command::Delete { topic: "b".to_owned() }.encode(),
    ];
    let mut node = AllHarness::of_second_version();
    let found = transcript(&mut node, room.iter().map(Command::encode).chain(events));
    assert!(found == include_str!("formats_2.txt"), "the bytes are now:\n{found}");
    node.restart();
}

/// The same for the expiry clock, and the commands and tables of topics of version 3.
#[test]
fn stored_bytes_of_version_3_never_change() {
    let mut node = AllHarness::of_third_version();
    node.all.elapse(7);
    let lines = [say(&token("c"), Some(7), "hi"), say(&token("c"), Some(8), "hi")];
    let write = |topic: &str, action, seq| {
        let once = Some(Once::Sequence { producer: ProducerId(5), seq });
        let topic = topic.to_owned();
        let write =
            topics::Write { by: token("c"), topic, action, once, if_last: None, fence: None };
        topics::Command::Write(write).encode()
    };
    let data = || Data { is_json: true, bytes: "1".into() };
    let writes = [
        write("a", Action::Keep(data()), 1),
        write("b", Action::Append(data()), 2),
        write("b", Action::Delete, 3),
    ];
    let found = transcript(&mut node, lines.iter().map(Command::encode).chain(writes));
    assert!(found == include_str!("formats_3.txt"), "the bytes are now:\n{found}");
    node.restart();
}

/// The same for the key commands, the origins of entries and the table of keys of version 4.
#[test]
fn stored_bytes_of_version_4_never_change() {
    let write = |topic: &str, action| {
        let topic = topic.to_owned();
        let write =
            topics::Write { by: token("c"), topic, action, once: None, if_last: None, fence: None };
        topics::Command::from(write).encode()
    };
    let data = |is_json| Data { is_json, bytes: "1".into() };
    let writes = [
        write("a", Action::Keep(data(true))),
        write("a", Action::PutSameType(data(true))),
        write("a", Action::PutSameType(data(false))),
        write("a", Action::Append(data(true))),
        write("b", Action::Put(data(false))),
        write("b", Action::DeleteKey),
        write("b", Action::Append(data(true))),
        write("b", Action::DeleteKey),
    ];
    let mut node = AllHarness::new();
    let found = transcript(&mut node, writes.into_iter());
    assert!(found == include_str!("formats_4.txt"), "the bytes are now:\n{found}");
    node.restart();
}

/// Fails if a snapshot of a later version or of another service is restored as an empty room.
#[test]
fn a_foreign_snapshot_is_refused() {
    let own = All::default().snapshot();
    let later = [&[2], &own[1..]].concat();
    for snapshot in [&[][..], &later, &own[..own.len() - 1]] {
        All::default().try_restore(snapshot).expect_err("unreadable");
    }
}

/// Fails if the old state stays in memory while the new one is decoded, which a failed restore
/// reveals. Also fails if the version is freed with the state.
#[test]
fn a_restore_frees_the_old_state_first() {
    let mut node = AllHarness::new();
    node.apply(&say(&token("c"), Some(7), "hi").encode());
    let snapshot = node.all.snapshot();
    assert_eq!(node.all.expiring_rows(), 1);
    node.all.try_restore(&snapshot[..snapshot.len() - 1]).expect_err("a byte is missing");
    assert_eq!(node.all.expiring_rows(), 0);
    node.all.try_restore(&snapshot).expect("its own snapshot");
    assert_eq!(node.all.snapshot(), snapshot);
}

/// The nodes check the right to a query by its bytes. Fails if they misread its number.
#[test]
fn the_lists_of_names_are_recognized() {
    let after = Bytes::new;
    let from = Slot(0);
    for (query, lists_names) in [
        (Query::Names { after: after() }, true),
        (Query::NameRows { after: after() }, true),
        (Query::BrowserRows { after: after() }, true),
        (Query::Polls { before: None }, false),
        (Query::Hidden { from }, false),
        (Query::Events { from, limit: 1 }, false),
        (Query::HiddenAuthors { from, after: None }, false),
        (Query::Settings, false),
    ] {
        assert_eq!(service_tag::lists_names(&query.encode()), lists_names, "{query:?}");
    }
}
