//! Idempotency keys, and the limits of the room.

use super::super::keys::{KeyUse, Keys};
use super::*;
use crate::services::all::messages::{
    HIDDEN_MAX, HIDDEN_PER_CLAIM_MAX, KEY_TTL_MS, KEYS_MAX, KEYS_PER_NAME_MAX, NAMES_MAX,
    OPEN_POLLS_MAX, OPEN_POLLS_PER_NAME_MAX, VOTES_MAX,
};
use crate::wire::codec;

/// Fails if a repeat adds a line, if keys ignore the content or the name, if a refusal uses up a
/// key, or if a key expires early or never.
#[test]
fn idempotency_key_deduplicates_messages() {
    let (mut node, ci) = (AllHarness::of_second_version(), token("ci"));
    let said = |slot, is_repeat| Ok(Reply::Said { slot: Slot(slot), is_repeat });
    assert_eq!(node.send(&say(&ci, Some(7), "built")), said(0, false));
    node.restart();
    node.time_ms += KEY_TTL_MS - 1;
    assert_eq!(node.send(&say(&ci, Some(7), "built")), said(0, true));
    assert_eq!(node.send(&say(&ci, Some(7), "failed")), Err(Refusal::KeyReused));
    assert_eq!(node.archive.extent().entries, 1);
    assert_eq!(node.send(&say(&token("cron"), Some(7), "built")), said(3, false));

    node.block(&moderator(), "ci").expect("blocked");
    assert_eq!(node.send(&say(&ci, Some(7), "built")), said(0, true));
    assert_eq!(node.send(&say(&ci, Some(8), "built")), Err(Refusal::NameBlocked));
    node.free(&moderator(), "ci").expect("unblocked");
    assert_eq!(node.send(&say(&ci, Some(8), "built")), said(8, false));
    node.time_ms += 1;
    assert_eq!(node.send(&say(&ci, Some(7), "failed")), said(9, false));

    let open = |key| Command::Open { by: ci.clone(), key, poll: new_poll(&[], None) };
    assert_eq!(node.send(&open(Some(IdempotencyKey(8)))), Err(Refusal::KeyReused));
    for is_repeat in [false, true] {
        let opened = Reply::Opened { poll: PollId(1), is_repeat };
        assert_eq!(node.send(&open(Some(IdempotencyKey(9)))), Ok(opened));
    }
}

/// Fails if a full table evicts a key, if expired keys still count, if one command removes all
/// expired keys, or if the table outgrows the size that `StateMachine::snapshot` advises.
#[test]
fn a_full_table_of_keys_refuses_and_never_evicts() {
    let names = ["a", "b", "c", "d", "e"].map(Name::new);
    let key_use =
        |name: usize, key: usize| KeyUse::new(IdempotencyKey(key as u128), &names[name], &());
    let mut keys = Keys::default();
    for key in 0..KEYS_MAX {
        if key == KEYS_PER_NAME_MAX {
            assert_eq!(keys.check(key_use(0, key), 1), Err(Refusal::KeyQuota));
            assert_eq!(keys.check(key_use(1, key), 1), Ok(None));
        }
        keys.insert(key_use(key / KEYS_PER_NAME_MAX, key), key as u64, u64::from(key > 0));
    }
    assert_eq!(keys.check(key_use(4, 0), KEY_TTL_MS - 1), Err(Refusal::TooManyKeys));
    assert_eq!(keys.check(key_use(0, 0), KEY_TTL_MS - 1), Ok(Some(0)));
    assert_eq!(keys.check(key_use(4, 0), KEY_TTL_MS), Ok(None));
    assert_eq!(keys.check(key_use(0, 1), KEY_TTL_MS), Ok(Some(1)));
    keys.expire(KEY_TTL_MS + 1);
    assert!((9_500_000..10_000_000).contains(&codec::encode(&keys).len()));
    assert_eq!(keys.check(key_use(0, 1000), KEY_TTL_MS + 1), Ok(None));
}

/// Fails if a key or an open poll gains or loses time when log time is set back, or if the hash
/// misses the change.
#[test]
fn keys_and_polls_keep_their_remaining_time() {
    let (mut node, ci, ahead_ms) = (AllHarness::of_second_version(), token("ci"), 1 << 35);
    node.time_ms = ahead_ms;
    node.send(&say(&ci, Some(7), "built")).expect("said");
    let poll = node.open(&ci, new_poll(&[], Some(500))).expect("opened");
    node.all.set_time_back(ahead_ms + 100, 1000);
    node.restart();
    let poll = node.polls(&Query::Poll(poll)).pop().expect("a poll");
    assert_eq!((poll.opened_ms, node.all.deadline()), (1000, Some(1400)));
    node.time_ms = 900 + KEY_TTL_MS - 1;
    assert_eq!(node.send(&say(&ci, Some(7), "again")), Err(Refusal::KeyReused));
    node.time_ms += 1;
    assert!(node.send(&say(&ci, Some(7), "again")).is_ok());
}

/// Fails if a full room accepts a new name, evicts a name, or locks its moderators out.
#[test]
fn names_have_a_limit_and_a_reserve() {
    let mut node = AllHarness::of_first_version();
    for at in 0..NAMES_MAX {
        node.claim(&browser(&at.to_string(), 1)).expect("room");
    }
    node.all.activate(2);
    assert_eq!(node.claim(&browser("new", 2)), Err(Refusal::TooManyNames));
    node.claim(&browser("0", 1)).expect("still its own");
    node.claim(&Actor { is_moderator: true, ..browser("teacher", 2) }).expect("the reserve");
    for at in 1..NAMES_MAX / 10 {
        node.block(&moderator(), &format!("troll {at}")).expect("the reserve");
    }
    assert_eq!(node.block(&moderator(), "new"), Err(Refusal::TooManyNames));
    node.block(&moderator(), "0").expect("needs no room");
}

/// Fails if one author can use up the limit, or if authors can use up the moderators' reserve.
#[test]
fn hidden_lines_have_a_quota_a_limit_and_a_reserve() {
    let (mut node, ann, bob) = (AllHarness::new(), token("ann"), token("bob"));
    for at in 0..=HIDDEN_PER_CLAIM_MAX {
        let line = node.say(&ann, "oops").expect("said");
        let refusal = (at == HIDDEN_PER_CLAIM_MAX).then_some(Refusal::HiddenQuota);
        assert_eq!(node.hide(&ann, line).err(), refusal);
    }
    node.all.cut(Slot(1), &node.archive);
    let line = node.say(&ann, "oops").expect("said");
    assert_eq!(node.hide(&ann, line), Ok(()), "a cut of hidden lines renews the quota");
    let fill = |node: &mut AllHarness, count| {
        let hidden = &mut node.all.room.history.hidden;
        (hidden.len()..count).for_each(|at| hidden.insert(Slot(u64::MAX - at as u64), ()));
    };
    let [first, second, third] = [(); 3].map(|()| node.say(&bob, "oops").expect("said"));
    fill(&mut node, HIDDEN_MAX - 1);
    assert_eq!(
        (node.hide(&bob, first), node.hide(&bob, second)),
        (Ok(()), Err(Refusal::TooManyHidden))
    );
    fill(&mut node, 2 * HIDDEN_MAX - 1);
    node.hide(&moderator(), second).expect("the reserve");
    assert_eq!(node.hide(&moderator(), third), Err(Refusal::HiddenReserveUsed));
}

/// Fails if one name can use up the limit of polls, or if a closed poll keeps its votes.
#[test]
fn polls_and_votes_have_limits() {
    let mut node = AllHarness::new();
    let mut open = |by: &Actor| node.open(by, new_poll(&[], None)).err();
    for at in 0..OPEN_POLLS_MAX {
        if at == OPEN_POLLS_PER_NAME_MAX {
            assert_eq!(open(&guest("0")), Some(Refusal::PollQuota));
        }
        assert_eq!(open(&guest(&(at / OPEN_POLLS_PER_NAME_MAX).to_string())), None);
    }
    assert_eq!(open(&guest("new")), Some(Refusal::TooManyPolls));
    let teacher = Actor { is_moderator: true, ..guest("0") };
    (0..OPEN_POLLS_MAX / 4).for_each(|_| assert_eq!(open(&teacher), None));
    assert_eq!(open(&teacher), Some(Refusal::TooManyPolls));

    for at in 0..VOTES_MAX {
        let name = Name::new(at.to_string());
        node.all.room.polls.vote(0, (&name, None), PollId(1), (at % 4 == 0).into()).expect("room");
    }
    assert_eq!(node.vote(&guest("new"), PollId(2), 0), Err(Refusal::TooManyVotes));
    node.close(&moderator(), PollId(1)).expect("closed");
    let outcome = node.polls(&Query::Poll(PollId(1))).remove(0).outcome.expect("closed");
    assert_eq!(outcome.counts, [37_500, 12_500]);
    assert_eq!(node.vote(&guest("new"), PollId(2), 0), Ok(0));
}
