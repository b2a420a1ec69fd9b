//! Golden bytes of everything that `all` stores: commands, replies, entries, snapshot and hash.

use std::fmt::Write;

use super::services::{ask_all, take, take_away};
use super::*;
use crate::services::all::ClaimId;
use crate::wire::service_tag;

fn hex(bytes: &[u8]) -> String {
    let line = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    bytes.chunks(44).map(line).collect::<Vec<_>>().join("\n         ")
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
    let (mut node, mut found) = (AllHarness::of_first_version(), String::new());
    let mut record = |what: &str, bytes: &[u8]| {
        writeln!(found, "{}", format!("{what:8} {}", hex(bytes)).trim_end()).expect("a string");
    };
    for command in commands.iter().map(Command::encode).chain(others) {
        let slot = node.next;
        record("command", &command);
        record("reply", &node.apply(&command));
        node.archive.page(slot, 0).iter().for_each(|(_, entry)| record("entry", entry));
    }
    let (_, line) = node.archive.page(Slot(1), 0).remove(0);
    record("shown", &node.all.shown(Slot(1), line.clone()));
    record("snapshot", &node.all.snapshot());
    record("hash", &node.all.state_hash().expect("a hash").to_le_bytes());
    assert!(found == include_str!("formats.txt"), "the bytes are now:\n{found}");

    let message = node.line(Slot(1)).and_then(|line| line.message()).expect("a line").encode();
    assert_eq!(service_tag::split_line(&line), Some((1000, 1, &message[..])));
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
