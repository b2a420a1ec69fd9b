//! The polls of the room.

use super::*;
use crate::services::all::messages::{ClosedBy, FOR_MS_MAX, Outcome, PAGE_POLLS_MAX};

fn outcome(node: &AllHarness, poll: PollId) -> Option<Outcome> {
    node.polls(&Query::Poll(poll)).pop().expect("a poll").outcome
}

/// Fails if a latecomer is refused, if a name counts twice, or if a vote counts after the deadline
/// because the wake-up is late.
#[test]
fn each_name_votes_once_until_the_time_ends() {
    let (mut node, late) = (AllHarness::new(), browser("late", 1));
    let poll = node.open(&guest("ann"), new_poll(&["a", "b", "c"], Some(500))).expect("opened");
    assert_eq!(node.all.deadline(), Some(1500));
    node.time_ms = 1499;
    node.claim(&late).expect("free");
    assert_eq!(node.vote(&late, poll, 3), Err(Refusal::NoSuchChoice));
    assert_eq!(node.vote(&late, poll, 2), Ok(2));
    assert_eq!(node.last_event(), Some(Event::Voted { poll, voted: 1 }));
    assert_eq!(node.vote(&browser("LATE", 1), poll, 0), Ok(2));
    assert_eq!(node.vote(&token("bot"), poll, 0), Ok(0));
    node.step(All::wake);
    assert_eq!(outcome(&node, poll), None);
    node.restart();
    node.time_ms = 1500;
    assert_eq!(node.vote(&guest("later"), poll, 1), Err(Refusal::PollClosed));
    node.step(All::wake);
    let result = Outcome { closed_ms: 1500, closed_by: ClosedBy::Deadline, counts: vec![1, 0, 1] };
    assert_eq!((outcome(&node, poll), node.all.deadline()), (Some(result), None));
    assert_eq!(node.last_event(), Some(Event::Closed(node.polls(&Query::Poll(poll)))));
    assert_eq!(node.vote(&late, PollId(2), 0), Err(Refusal::NoSuchPoll));
}

/// Fails if others can read a vote by using the voter's name, or if a freed name can vote twice.
#[test]
fn only_the_voter_learns_a_vote() {
    let (mut node, ann, namesake) = (AllHarness::new(), browser("ann", 1), browser("ann", 2));
    let poll = node.open(&guest("bob"), new_poll(&[], None)).expect("opened");
    node.claim(&ann).expect("free");
    node.vote(&ann, poll, 1).expect("voted");
    node.vote(&guest("bob"), poll, 1).expect("voted");
    assert_eq!(node.claim(&ann).expect("her own").votes, [(poll, 1)]);
    assert_eq!(node.vote(&guest("bob"), poll, 0), Err(Refusal::NameHasVoted));
    assert_eq!(node.vote(&namesake, poll, 0), Err(Refusal::NameTaken));
    node.free(&moderator(), "ann").expect("freed");
    assert_eq!(node.claim(&namesake).expect("free").votes, []);
    assert_eq!(node.vote(&namesake, poll, 0), Err(Refusal::NameHasVoted));
}

/// Fails if a stranger can close a poll, or if a later owner of the asker's name can.
#[test]
fn the_asker_or_a_moderator_closes_a_poll() {
    let (mut node, ann, namesake) = (AllHarness::new(), browser("ann", 1), browser("ann", 2));
    node.claim(&ann).expect("free");
    let [first, second] = [(); 2].map(|()| node.open(&ann, new_poll(&[], None)).expect("opened"));
    for by in [&guest("ann"), &guest("bob"), &namesake] {
        assert_eq!(node.close(by, first), Err(Refusal::NotAsker));
    }
    node.close(&ann, first).expect("her own");
    node.free(&moderator(), "ann").expect("freed");
    assert_eq!(node.close(&guest("ann"), second), Err(Refusal::NotAsker));
    node.claim(&namesake).expect("free");
    assert_eq!(node.close(&namesake, second), Err(Refusal::NotAsker));
    for poll in [first, second] {
        node.close(&moderator(), poll).expect("closed, now or before");
    }
    let closed_by = [first, second].map(|poll| outcome(&node, poll).expect("closed").closed_by);
    assert_eq!(closed_by, [ClosedBy::Asker, ClosedBy::Moderator]);
    assert_eq!(node.close(&moderator(), PollId(0)), Err(Refusal::NoSuchPoll));
}

/// Fails if one of these rules is missing, or if a refused poll claims a name or uses up an id.
#[test]
fn a_malformed_poll_is_refused() {
    let nine = ["1", "2", "3", "4", "5", "6", "7", "8", "9"];
    let asking = |question: String| NewPoll { question, ..new_poll(&[], None) };
    let cases = [
        (asking(" \n".to_owned()), Refusal::EmptyQuestion),
        (asking("x".repeat(1025)), Refusal::LongQuestion),
        (new_poll(&nine[..1], None), Refusal::ChoiceCount),
        (new_poll(&nine, None), Refusal::ChoiceCount),
        (new_poll(&["a", " "], None), Refusal::BadChoice),
        (new_poll(&["a", "a "], None), Refusal::BadChoice),
        (new_poll(&["a", &"b".repeat(129)], None), Refusal::BadChoice),
        (new_poll(&[], Some(0)), Refusal::BadDuration),
        (new_poll(&[], Some(FOR_MS_MAX + 1)), Refusal::BadDuration),
    ];
    let mut node = AllHarness::new();
    for (poll, refusal) in cases {
        assert_eq!(node.open(&token("ci"), poll), Err(refusal));
    }
    assert_eq!(node.all.snapshot(), AllHarness::new().all.snapshot());
    assert_eq!(node.open(&token("ci"), new_poll(&nine[..8], Some(FOR_MS_MAX))), Ok(PollId(1)));
}

/// Fails if a poll is lost after closing out of order, or in the same slot as other polls.
#[test]
fn all_polls_are_listed_in_pages() {
    let mut node = AllHarness::new();
    for at in 0..45 {
        let by = guest(&format!("name {at}"));
        let poll = node.open(&by, new_poll(&[], (at % 3 == 0).then_some(5))).expect("opened");
        node.say(&by, "between").expect("said");
        if at % 3 == 1 {
            node.close(&by, poll).expect("closed");
        }
    }
    node.time_ms += 5;
    node.step(All::wake);
    let (mut listed, mut before) = (Vec::new(), None);
    while before != Some(PollId(1)) {
        let page = node.polls(&Query::Polls { before });
        assert!((1..=PAGE_POLLS_MAX).contains(&page.len()));
        before = page.last().map(|poll| poll.id);
        listed.extend(page.iter().map(|poll| (poll.id.0, poll.outcome.is_none())));
    }
    assert_eq!(listed, (1..=45).rev().map(|id| (id, id % 3 == 0)).collect::<Vec<_>>());
    assert_eq!(node.polls(&Query::OpenPolls).len(), 15);
}
