//! The state after a cut of the history: what shrinks, and what must stay.

use super::services::{ask, ask_all, join};
use super::*;
use crate::services::poll;
use crate::wire::service_message::ServiceMessage;
use crate::wire::service_tag::{POLL, tagged};

/// Cuts all entries so far, as the executor does, and restores the machine from its snapshot.
fn cut_all(node: &mut AllHarness) {
    node.all.cut(node.next, &node.archive);
    node.archive.set_first(node.next);
    node.restart();
}

/// Fails if a table grows with the cut history, if a poll id returns, if an old open poll is lost
/// behind cut ones, or if paging back asks for cut entries.
#[test]
fn the_room_shrinks_with_its_history() {
    let (mut node, ann) = (AllHarness::new(), guest("ann"));
    let open = node.open(&ann, new_poll(&[], None)).expect("opened");
    let mut round = || {
        for _ in 0..40 {
            let line = node.say(&ann, &"x".repeat(10_000)).expect("said");
            node.hide(&moderator(), line).expect("hidden");
            let poll = node.open(&ann, new_poll(&[], None)).expect("opened");
            node.close(&ann, poll).expect("closed");
        }
        cut_all(&mut node);
        node.all.snapshot().len()
    };
    assert_eq!(round(), round());
    let (next, line) = (node.open(&ann, new_poll(&[], None)), node.say(&ann, "kept"));
    let listed = node.archive.unless_cut(|| node.polls(&Query::Polls { before: None }));
    let ids: Vec<_> = listed.expect("nothing cut is read").iter().map(|poll| poll.id).collect();
    assert_eq!((next, ids), (Ok(PollId(82)), vec![PollId(82), open]));
    let page = node.archive.unless_cut(|| node.lines(&Query::Before { before: None, limit: 9 }));
    let page = page.expect("nothing cut is read");
    assert_eq!((page.first, page.lines.len(), Ok(page.lines[0].0)), (Slot(0), 1, line));
}

/// Fails if a cut takes a result that its client has not confirmed, or if confirmed ones stay.
#[test]
fn unconfirmed_poll_results_survive_truncation() {
    let mut node = AllHarness::new();
    node.apply(&join("ann"));
    for poll in (1..=5).map(poll::PollId) {
        node.apply(&ask_all(None));
        node.apply(&tagged(POLL, &poll::Ask::Vote { poll, yes: true }.encode()));
    }
    for (confirmed, owed) in [(0, 1..=5), (3, 4..=5)] {
        let confirm = poll::Ask::Confirm { name: "ann".into(), up_to: poll::PollId(confirmed) };
        node.apply(&tagged(POLL, &confirm.encode()));
        cut_all(&mut node);
        let question = poll::Question::Results { name: "ann".into(), after: poll::PollId(0) };
        let answer = node.archive.unless_cut(|| ask(&node, POLL, &question));
        let Ok(poll::Answer::Page { rows, next: None }) = answer else { panic!("{answer:?}") };
        assert!(rows.iter().map(|row| row.poll.0).eq(owed), "{rows:?}");
    }
}

/// Fails if a later entry is saved in place of a lost result, or if lost results hide an open poll.
#[test]
fn polls_work_after_lost_results_are_truncated() {
    let mut node = AllHarness::new();
    node.apply(&join("ann"));
    node.apply(&ask_all(None));
    node.apply(&tagged(POLL, &poll::Ask::Vote { poll: poll::PollId(1), yes: true }.encode()));
    node.apply(&ask_all(None));
    let first = node.say(&guest("bob"), "kept").expect("said");
    node.archive.set_first(first);
    node.all.cut(first, &node.archive);
    let answer = ask(&node, POLL, &poll::Question::List { after: poll::PollId(0) });
    let poll::Answer::Page { rows, next: None } = answer else { panic!("{answer:?}") };
    assert!(rows.iter().map(|row| row.poll.0).eq([2]), "{rows:?}");
}
