//! Sends the services each command and query with each of its numbers at zero and at the maximum.
//!
//! Numbers are encoded with a fixed width, so overwriting each run of bytes reaches them all.

use bytes::Bytes;

use crate::paxos::{self, ClientId, Request, RequestNumber, Slot};
use crate::rsm::{Executor, StateMachine};
use crate::services::all::messages::{IdempotencyKey, NewPoll, PollId, Query};
use crate::services::all::moderation::Measure;
use crate::services::all::topics::{self, Append, Data, Once, ProducerId, Search, Selection};
use crate::services::all::{Actor, All, ClaimId, Command, Proof};
use crate::services::chat::HistoryAsk;
use crate::services::{lock, poll};
use crate::sim::run::catch_panic;
use crate::wire::codec;
use crate::wire::service_tag::{CHAT, DEADLINE, LOCK, POLL, tagged};

const ONE: Slot = Slot(1);
const FIRST_POLL: PollId = PollId(1);

fn name() -> Bytes {
    Bytes::from_static(b"a")
}

/// Returns a command of each kind that has a number, after the commands that they refer to.
fn commands() -> Vec<Bytes> {
    let by = || Actor { is_moderator: true, ..Actor::new("a", Proof::Token) };
    let poll = NewPoll { question: "?".to_owned(), choices: Vec::new(), for_ms: Some(5000) };
    let room = [
        Command::Say { by: by(), key: Some(IdempotencyKey(1)), text: name() },
        Command::Open { by: by(), key: None, poll },
        Command::Vote { by: by(), poll: FIRST_POLL, choice: 1 },
        Command::Hide { by: by(), line: Slot(2), claim: Some(ClaimId(ONE)) },
        Command::Close { by: by(), poll: FIRST_POLL },
        Command::Moderate { by: by(), measure: Measure::HidePoll(FIRST_POLL) },
    ];
    let append = |seq, if_last, fence| {
        let once = Some(Once::Sequence { producer: ProducerId(1), seq });
        let data = Data { is_json: false, bytes: name() };
        let append = Append { by: by(), topic: "a".to_owned(), data, once, if_last, fence };
        topics::Command::Append(append).encode()
    };
    let timed = [&[DEADLINE], &9000u64.to_le_bytes()[..], &append(2, None, None)].concat();
    let appends = [append(1, None, None), append(2, Some(Some(ONE)), Some((name(), ONE)))];
    let locks = [
        lock::Ask::Lock { names: vec![name()], label: name(), mode: lock::Mode::Queue },
        lock::Ask::Break { name: name(), token: ONE, reason: name(), label: name() },
        lock::Ask::Unlock { name: name(), token: Some(ONE), session: Some(ClientId(1)) },
    ];
    let polls = [
        poll::Ask::Join { name: name() },
        poll::Ask::Open { question: name(), for_ms: Some(5000) },
        poll::Ask::Vote { poll: FIRST_POLL, yes: true },
        poll::Ask::Close { poll: FIRST_POLL },
        poll::Ask::Confirm { name: name(), up_to: FIRST_POLL },
        poll::Ask::Dismiss { id: 1, view: 1 },
    ];
    let mut all: Vec<Bytes> = room.iter().map(Command::encode).chain(appends).collect();
    all.push(timed.into());
    all.extend(locks.iter().map(|ask| tagged(LOCK, &codec::encode(ask))));
    all.extend(polls.iter().map(|ask| tagged(POLL, &codec::encode(ask))));
    all
}

/// Returns a query of each kind that has a number.
fn queries() -> Vec<Bytes> {
    let room = [
        Query::Before { before: Some(ONE), limit: 1 },
        Query::From { from: ONE, limit: 1 },
        Query::Search { term: "a".to_owned(), before: Some(ONE), limit: 1 },
        Query::Poll(FIRST_POLL),
        Query::Polls { before: Some(FIRST_POLL) },
        Query::Hidden { from: ONE },
        Query::Events { from: ONE, limit: 1 },
        Query::HiddenAuthors { from: ONE, after: None },
    ];
    let selection = || Selection(vec!["a".to_owned()]);
    let search = Search { low: ONE, high: Slot(9), scanned: ONE };
    let topics = [
        topics::Query::Read { topics: selection(), cursor: topics::Cursor::at(ONE), limit: 1 },
        topics::Query::Before { topics: selection(), before: Some(Slot(9)), limit: 1 },
        topics::Query::Since { time_ms: 1, search: Some(search) },
    ];
    let locks =
        [lock::Question::Check { name: name(), token: ONE }, lock::Question::Breaks { from: ONE }];
    let polls = [
        poll::Question::Show { poll: FIRST_POLL },
        poll::Question::List { after: FIRST_POLL },
        poll::Question::Results { name: name(), after: FIRST_POLL },
    ];
    let mut all: Vec<Bytes> = room.iter().map(Query::encode).collect();
    all.extend(topics.iter().map(topics::Query::encode));
    all.extend(locks.iter().map(|question| tagged(LOCK, &codec::encode(question))));
    all.extend(polls.iter().map(|question| tagged(POLL, &codec::encode(question))));
    all.push(tagged(CHAT, &codec::encode(&HistoryAsk { from: ONE })));
    all
}

/// Returns the copies of a message in which one number is zero, or at its maximum.
fn with_extremes(message: &[u8]) -> Vec<Vec<u8>> {
    let mut copies = Vec::new();
    for width in [1, 2, 4, 8, 16] {
        for end in width..=message.len() {
            for byte in [0, u8::MAX] {
                let mut copy = message.to_vec();
                copy[end - width..end].fill(byte);
                copies.push(copy);
            }
        }
    }
    copies.sort();
    copies.dedup();
    copies
}

/// Applies a command as the next request of one session, which has the longest time to live.
fn apply(executor: &mut Executor<All>, body: Bytes) {
    let client = ClientId(1);
    let number = RequestNumber(executor.sessions().last(client).map_or(1, |last| last.0 + 1));
    let request =
        Request { client, number, low_water: number, ttl_ms: u64::MAX, time_ms: 1000, body };
    executor.apply(executor.applied(), &paxos::Command::Request(executor.admit(request)));
}

fn newest_version() -> Executor<All> {
    let mut executor = Executor::new(All::default());
    for version in 2..=executor.machine().newest_version() {
        executor.apply(executor.applied(), &paxos::Command::Activate(version));
    }
    executor
}

/// Fails if a service computes with a number of a command without a bound, at once or when a
/// deadline passes. Such a command would stop every member, and again at each start.
#[test]
#[ignore = "full tier"]
fn extreme_numbers_in_commands_do_not_crash_a_node() {
    let mut executor = newest_version();
    for command in commands() {
        for extreme in with_extremes(&command) {
            let mut executor = executor.clone();
            let outcome = catch_panic(|| {
                apply(&mut executor, extreme.clone().into());
                let deadline_ms = executor.deadline().unwrap_or(u64::MAX);
                executor.apply(executor.applied(), &paxos::Command::Wake(deadline_ms));
            });
            assert_eq!(outcome, Ok(()), "{extreme:?}");
        }
        apply(&mut executor, command);
    }
}

/// Fails if a service computes with a number of a query without a bound.
#[test]
#[ignore = "full tier"]
fn extreme_numbers_in_queries_do_not_crash_a_node() {
    let mut executor = newest_version();
    for command in commands() {
        apply(&mut executor, command);
    }
    for extreme in queries().iter().flat_map(|query| with_extremes(query)) {
        assert_eq!(catch_panic(|| drop(executor.query(&extreme))), Ok(()), "{extreme:?}");
    }
}
