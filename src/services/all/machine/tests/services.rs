//! Locks and polls beside the room: their archive entries, deadlines and rights.

use std::collections::BTreeSet;

use super::*;
use crate::rsm::Caller;
use crate::services::all::logged;
use crate::services::chat::Message;
use crate::services::{lock, poll};
use crate::wire::client::Entry;
use crate::wire::service_tag::{CHAT, LOCK, POLL, tagged};

pub(super) fn take(name: &'static str) -> Bytes {
    let (names, label) = (vec![name.into()], Bytes::new());
    tagged(LOCK, &lock::Ask::Lock { names, label, mode: lock::Mode::Now }.encode())
}

pub(super) fn take_away(token: Slot) -> Bytes {
    let (name, reason, label) = ("door".into(), Bytes::new(), Bytes::new());
    tagged(LOCK, &lock::Ask::Break { name, token, reason, label }.encode())
}

pub(super) fn join(name: &'static str) -> Bytes {
    tagged(POLL, &poll::Ask::Join { name: name.into() }.encode())
}

pub(super) fn ask_all(for_ms: Option<u64>) -> Bytes {
    tagged(POLL, &poll::Ask::Open { question: "?".into(), for_ms }.encode())
}

pub(super) fn ask<A: ServiceMessage>(
    node: &AllHarness,
    tag: u8,
    question: &impl ServiceMessage,
) -> A {
    A::decode(&node.all.query(&tagged(tag, &question.encode()), &node.archive)).expect("an answer")
}

/// Fails if version 3 does not activate the reserve of the poll service, or a restart drops it.
#[test]
fn version_3_has_the_reserve_of_polls() {
    let opens = |node: &mut AllHarness, session| {
        let mut context = Context::new(node.next, &mut node.archive);
        context.session = ClientId(session);
        node.next = node.next.next();
        let said = poll::Said::decode(&node.all.apply(&mut context, &ask_all(None)));
        matches!(said, Some(poll::Said::Opened { .. }))
    };
    for (mut node, has_reserve) in
        [(AllHarness::of_second_version(), false), (AllHarness::new(), true)]
    {
        node.apply(&join("ann"));
        assert!((0..256).all(|_| opens(&mut node, 1)));
        assert_eq!(opens(&mut node, 2), has_reserve);
        node.restart();
        assert_eq!([1, 2].map(|session| opens(&mut node, session)), [false, has_reserve]);
    }
}

/// Fails if a service reads the shared archive directly: the binary search for a poll would meet
/// lines, and miss results. Also fails if the lock service does not admit its commands.
#[test]
fn locks_and_polls_find_their_entries_among_lines() {
    let (mut node, mut breaks) = (AllHarness::new(), Vec::new());
    for _ in 0..40 {
        // A poll that asks nobody is archived at once.
        node.apply(&ask_all(None));
        let token = node.next;
        node.apply(&take(" door "));
        breaks.push(node.next);
        node.apply(&take_away(token));
        for _ in 0..5 {
            node.say(&guest("ann"), "between").expect("said");
        }
    }
    node.restart();
    for id in (1..=40).map(PollId) {
        let shown = ask(&node, POLL, &poll::Question::Show { poll: id });
        assert!(matches!(shown, poll::Answer::Show(Some(poll)) if poll.id == id), "poll {id}");
    }
    let (mut listed, mut after) = (Vec::new(), Some(PollId(0)));
    while let Some(id) = after {
        let page = ask(&node, POLL, &poll::Question::List { after: id });
        let poll::Answer::Page { rows, next } = page else { panic!("no page") };
        listed.extend(rows.iter().map(|row| row.poll.0));
        after = next;
    }
    assert_eq!(listed, (1..=40).collect::<Vec<_>>());
    let (mut found, mut from) = (Vec::new(), Some(Slot(0)));
    while let Some(slot) = from {
        let page = ask(&node, LOCK, &lock::Question::Breaks { from: slot });
        let lock::Answer::Breaks { records, next } = page else { panic!("no page") };
        found.extend(records.iter().map(|(slot, _)| *slot));
        from = next;
    }
    assert_eq!(found, breaks);
    let entries = node.archive.page(Slot(0), usize::MAX).into_iter();
    let log: Vec<_> = entries.filter_map(|(slot, body)| logged(&Entry { slot, body })).collect();
    assert_eq!((log.len(), &log[2][..]), (40 * 7, "3 ann: between"));
}

/// Fails if one of the two results is dropped. Also fails if the second poll's deadline does not
/// move, since the leader proposes only one wake-up per deadline.
#[test]
fn polls_of_both_kinds_close_at_the_same_time() {
    let mut node = AllHarness::new();
    node.apply(&join("ann"));
    node.apply(&ask_all(Some(50)));
    let id = node.open(&guest("ann"), new_poll(&[], Some(50))).expect("opened");
    let mut deadlines = Vec::new();
    while let Some(deadline) = node.all.deadline().filter(|it| !deadlines.contains(it)) {
        deadlines.push(deadline);
        node.time_ms = deadline;
        node.step(All::wake);
        node.restart();
    }
    assert_eq!((deadlines, node.all.deadline()), (vec![1050, 1051], None));
    assert!(node.polls(&Query::Poll(id))[0].outcome.is_some());
    let shown = ask(&node, POLL, &poll::Question::Show { poll: PollId(1) });
    assert!(matches!(shown, poll::Answer::Show(Some(poll)) if poll.closed.is_some()));
}

/// Fails if a service misses the end of a session, or if a cached hash survives a step.
#[test]
fn the_end_of_a_session_frees_its_locks_and_its_name() {
    for command in [take("door"), join("ann")] {
        let mut node = AllHarness::new();
        let empty = node.all.state_hash();
        node.apply(&command);
        assert_ne!(node.all.state_hash(), empty);
        node.step(All::end);
        assert_eq!(node.all.state_hash(), empty);
    }
}

/// Fails if a tag bypasses its service's rights check, or if a client can pose as a gateway.
#[test]
fn rights_depend_on_the_name_in_the_certificate() {
    let chat = |name: &'static str| {
        tagged(CHAT, &Message { sender: name.into(), text: Bytes::new() }.encode())
    };
    let said = |by: Actor| say(&by, None, "hi").encode();
    let cases = [
        (chat("ann"), true),
        (chat("bob"), false),
        (take("door"), true),
        (take_away(Slot(0)), false),
        (join("ann"), true),
        (join("bob"), false),
        (said(guest("ann")), true),
        (said(browser("ann", 1)), true),
        (said(guest("bob")), false),
        (said(token("ann")), false),
        (Command::Identify { by: Actor::new("ann", Proof::Login) }.encode(), false),
        (said(Actor { is_moderator: true, ..guest("ann") }), false),
        (Command::Hide { by: browser("ann", 1), line: Slot(0), claim: None }.encode(), false),
    ];
    let (guard, admins) = (All::default().guard(), BTreeSet::from(["ops".to_owned()]));
    for (command, is_allowed) in cases {
        let may = |name| guard(&Caller { name, is_member: false, admins: &admins }, &command);
        assert_eq!(may("ann").is_ok(), is_allowed, "{}", command.escape_ascii());
        assert_eq!(may("ops"), Ok(()));
    }
}
