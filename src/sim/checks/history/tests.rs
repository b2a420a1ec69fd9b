//! Tests both checkers on the same histories: a table of valid and invalid ones, random valid ones,
//! and random ones with two answers exchanged.

use std::collections::BTreeMap;

use bytes::Bytes;
use fastrand::Rng;

use super::*;
use crate::paxos::RequestNumber;
use crate::sim::checks::linearizability::{Verdict, WIDTH_MAX};
use crate::sim::checks::slot_order::Contradiction;
use model::{AppendLog, Ask, Seen, Told};

/// The checkers that must refuse a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Caught {
    Nobody,
    Witness,
    Both,
}

fn append(number: u64, body: &str) -> Ask {
    Ask::Append { number: RequestNumber(number), body: Bytes::copy_from_slice(body.as_bytes()) }
}

fn reply(body: &str) -> Told {
    Told::Reply(Bytes::copy_from_slice(body.as_bytes()))
}

fn seen(lines: &[&str]) -> Told {
    Told::Seen(lines.iter().fold(Seen::default(), |seen, line| seen.and(line.as_bytes())))
}

/// A history under construction. A write is named by its line; reads have separate names.
#[derive(Default)]
struct HistoryBuilder {
    history: History<AppendLog>,
    names: BTreeMap<&'static str, OpId>,
    now: u64,
}

impl HistoryBuilder {
    fn ask(mut self, client: u128, name: &'static str, ask: Ask) -> HistoryBuilder {
        self.now += 10;
        self.names.insert(name, self.history.invoke(ClientId(client), self.now, ask));
        self
    }

    fn write(self, client: u128, line: &'static str) -> HistoryBuilder {
        self.ask(client, line, append(1, line))
    }

    fn read(self, client: u128, name: &'static str) -> HistoryBuilder {
        self.ask(client, name, Ask::Read)
    }

    fn answered(mut self, name: &str, at: u64, output: Told) -> HistoryBuilder {
        self.now += 10;
        self.history.answer(self.names[name], self.now, Slot(at), output);
        self
    }

    fn written(self, line: &str, slot: u64) -> HistoryBuilder {
        self.answered(line, slot, reply(line))
    }

    fn saw(self, name: &str, lines: &[&str]) -> HistoryBuilder {
        self.answered(name, lines.len() as u64, seen(lines))
    }

    fn decided(mut self, line: &str, slot: u64) -> HistoryBuilder {
        self.history.decided(self.names[line], Slot(slot));
        self
    }

    /// Adds a write that is answered before the next operation begins.
    fn wrote(self, client: u128, line: &'static str, slot: u64) -> HistoryBuilder {
        self.write(client, line).written(line, slot)
    }

    fn did_read(self, client: u128, name: &'static str, lines: &[&str]) -> HistoryBuilder {
        self.read(client, name).saw(name, lines)
    }
}

fn script() -> HistoryBuilder {
    HistoryBuilder::default()
}

fn is_linear(verdict: &Verdict) -> bool {
    matches!(verdict, Verdict::Linear { .. })
}

fn is_refused(verdict: &Verdict) -> bool {
    matches!(verdict, Verdict::Refused { .. })
}

#[track_caller]
fn assert_verdicts(case: &str, script: &HistoryBuilder, caught: Caught) {
    let witness = script.history.check_witness(AppendLog::default());
    let search = script.history.check_linear(AppendLog::default());
    assert_eq!(witness.is_err(), caught != Caught::Nobody, "{case}: {witness:?}");
    assert_eq!(is_refused(&search), caught == Caught::Both, "{case}: {search:?}");
    assert_eq!(is_linear(&search), caught != Caught::Both, "{case}: {search:?}");
}

#[test]
fn what_a_log_can_do_passes() {
    let cases = [
        ("nothing", script()),
        (
            "one after the other",
            script().wrote(1, "a", 0).did_read(2, "r", &["a"]).wrote(2, "b", 1),
        ),
        ("holes in the log", {
            script().wrote(1, "a", 3).read(2, "r").answered("r", 7, seen(&["a"])).wrote(2, "b", 7)
        }),
        ("a read beside a write sees it", {
            script().write(1, "a").read(2, "r").saw("r", &["a"]).written("a", 0)
        }),
        ("or does not", script().write(1, "a").read(2, "r").saw("r", &[]).written("a", 0)),
        ("two at once, the later first", {
            let both = script().write(1, "a").write(2, "b").written("a", 1).written("b", 0);
            both.did_read(3, "r", &["b", "a"])
        }),
        ("readers at once, the later sees less", {
            let both = script().write(1, "a").read(2, "r").read(3, "s");
            both.saw("r", &["a"]).saw("s", &[]).written("a", 0)
        }),
        ("an open write that nobody sees", script().write(1, "a").did_read(2, "r", &[])),
        ("an open write that is seen late", {
            let early = script().write(1, "a").did_read(2, "r", &[]).wrote(2, "b", 0);
            early.did_read(2, "s", &["b", "a"]).decided("a", 1)
        }),
        ("an open write decided at the very end", {
            script().write(1, "a").wrote(2, "b", 0).did_read(2, "r", &["b"]).decided("a", 1)
        }),
        ("an open read", script().read(1, "r").wrote(2, "a", 0)),
        ("the same answer twice", script().wrote(1, "a", 0).written("a", 0).decided("a", 0)),
        ("a read sent twice", {
            script().read(1, "r").saw("r", &[]).wrote(2, "a", 0).saw("r", &["a"])
        }),
        ("a session's writes in flight together", {
            let two = script().write(1, "a").write(1, "b").written("b", 1).written("a", 0);
            two.did_read(1, "r", &["a", "b"])
        }),
    ];
    for (case, script) in &cases {
        assert_verdicts(case, script, Caught::Nobody);
    }
}

#[test]
fn what_no_log_does_is_refused() {
    let cases = [
        ("a stale read", script().wrote(1, "a", 0).did_read(2, "r", &[])),
        ("a read from the future", script().did_read(2, "r", &["a"]).wrote(1, "a", 0)),
        ("going back between two reads", {
            let seen = script().write(1, "a").did_read(2, "r", &["a"]).did_read(3, "s", &[]);
            seen.written("a", 0)
        }),
        // Real databases had this bug: Cassandra-12126 and scylladb#6299.
        ("an unanswered write seen, then not", {
            script().write(1, "a").did_read(2, "r", &["a"]).did_read(3, "s", &[]).decided("a", 0)
        }),
        ("the same, though a later write buries it", {
            let seen = script().write(1, "a").did_read(2, "r", &["a"]).wrote(2, "b", 0);
            seen.did_read(3, "s", &["b"])
        }),
        ("an effect twice", script().wrote(1, "a", 0).did_read(2, "r", &["a", "a"])),
        ("an acknowledged write lost", {
            script().wrote(1, "a", 0).wrote(1, "b", 1).did_read(2, "r", &["b"])
        }),
        ("the reply of another session", {
            let two = script().write(1, "a").write(2, "b");
            two.answered("a", 0, reply("b")).answered("b", 1, reply("b"))
        }),
        ("an order that contradicts real time", {
            script().wrote(1, "a", 1).wrote(2, "b", 0).did_read(3, "r", &["b", "a"])
        }),
        ("two readers, two orders", {
            let two = script().write(1, "a").write(2, "b").read(3, "r").read(4, "s");
            let output = two.saw("r", &["a", "b"]).saw("s", &["b", "a"]);
            output.written("a", 0).written("b", 1)
        }),
        ("seen by one of two readers at once, later by neither", {
            let two = script().write(1, "a").read(2, "r").read(3, "s");
            two.saw("r", &["a"]).saw("s", &[]).did_read(2, "t", &[])
        }),
    ];
    for (case, script) in &cases {
        assert_verdicts(case, script, Caught::Both);
    }
}

/// Users cannot see a fault in any of these histories, but the log contradicts itself.
#[test]
fn the_witness_sees_more_than_the_search() {
    let cases = [
        (
            "the slots of two writes reversed",
            "RealTime",
            script().wrote(1, "a", 1).wrote(2, "b", 0),
        ),
        ("a read that says it saw less", "RealTime", {
            script().wrote(1, "a", 0).read(2, "r").answered("r", 0, seen(&["a"]))
        }),
        ("a write in a slot that was read empty", "RealTime", {
            script().read(1, "r").answered("r", 1, seen(&[])).wrote(1, "a", 0)
        }),
        ("reads that go back over an empty slot", "RealTime", {
            let read = script().read(1, "r").answered("r", 2, seen(&[]));
            read.read(2, "s").answered("s", 1, seen(&[]))
        }),
        ("a session's writes overtake each other", "Session", {
            script().write(1, "a").write(1, "b").written("b", 0).written("a", 1)
        }),
        (
            "one slot for two",
            "OneSlot",
            script().write(1, "a").write(2, "b").written("a", 0).written("b", 0),
        ),
        ("another slot in the log", "TwoSlots", script().wrote(1, "a", 0).decided("a", 1)),
        ("twice in the log", "TwoSlots", script().write(1, "a").decided("a", 0).decided("a", 1)),
        (
            "a second answer that differs",
            "AnsweredTwice",
            script().wrote(1, "a", 0).written("a", 1),
        ),
    ];
    for (case, kind, script) in &cases {
        assert_verdicts(case, script, Caught::Witness);
        let why = script.history.check_witness(AppendLog::default()).expect_err("judged");
        assert!(format!("{why:?}").starts_with(kind), "{case}: {why}");
    }
}

/// A register that holds one value, which each write replaces. Unlike a list of lines, a register
/// can return to an earlier state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Register(u64);

impl Model for Register {
    /// The value to write, or `None` for a read.
    type Input = Option<u64>;
    type Output = u64;

    fn apply(&mut self, _at: Option<Slot>, input: &Option<u64>) -> u64 {
        self.0 = input.unwrap_or(self.0);
        self.0
    }

    fn is_read(input: &Option<u64>) -> bool {
        input.is_none()
    }
}

#[test]
fn a_stale_read_of_a_value_that_came_back_is_seen_by_the_witness_alone() {
    let mut history = History::<Register>::new();
    for (slot, value) in [1, 2, 1].into_iter().enumerate() {
        let slot = slot as u64;
        let write = history.invoke(ClientId(1), 2 * slot, Some(value));
        history.answer(write, 2 * slot + 1, Slot(slot), value);
    }
    let read = history.invoke(ClientId(2), 10, None);
    history.answer(read, 11, Slot(1), 1);
    assert!(is_linear(&history.check_linear(Register::default())));
    let why = history.check_witness(Register::default()).expect_err("it missed two writes");
    assert_eq!(
        why.to_string(),
        "operation A finished before B started, but the log has B first. A is Some(1) from client \
         1 (invoked at tick 4, answered at tick 5, slot 2). B is None from client 2 (invoked at \
         tick 10, answered at tick 11, read all slots before 1)"
    );
}

#[test]
fn a_refusal_names_both_operations() {
    let stale = script().wrote(1, "a", 0).read(2, "r").answered("r", 1, seen(&[]));
    let why = stale.history.check_witness(AppendLog::default()).expect_err("it says 1 and shows 0");
    let Contradiction::Replay { operation, after, .. } = &why else { panic!("{why}") };
    assert!(operation.starts_with("Read from client 2 (invoked at tick 30"), "{operation}");
    assert!(after.contains("b\"a\" } from client 1 (invoked at tick 10"), "{after}");
    let Verdict::Refused { why } = stale.history.check_linear(AppendLog::default()) else {
        panic!("it is stale")
    };
    assert!(why.starts_with(
        "only 1 of 2 operations could be put in a valid order. None of these operations can come \
         next:\n  Read from client 2"
    ));
}

/// Independent registers, by name.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Registers(BTreeMap<String, u64>);

impl Model for Registers {
    type Input = (String, Option<u64>);
    type Output = Option<u64>;

    fn apply(&mut self, _at: Option<Slot>, (name, value): &Self::Input) -> Option<u64> {
        match value {
            Some(value) => self.0.insert(name.clone(), *value).and(None),
            None => self.0.get(name).copied(),
        }
    }

    fn is_read((_, value): &Self::Input) -> bool {
        value.is_none()
    }

    fn object((name, _): &Self::Input) -> &[u8] {
        name.as_bytes()
    }
}

#[test]
fn each_object_is_searched_separately() {
    let check = |writers: usize, wrong: bool| {
        let mut history = History::<Registers>::new();
        for client in 0..3 * writers {
            let name = format!("lock {}", client % 3);
            history.invoke(ClientId(client as u128), 0, (name, Some(client as u64)));
        }
        let read = history.invoke(ClientId(99), 1, ("another".to_owned(), None));
        history.answer(read, 2, Slot(0), wrong.then_some(7));
        history.check_linear(Registers::default())
    };
    assert!(is_linear(&check(WIDTH_MAX, false)));
    assert_eq!(check(WIDTH_MAX + 1, false), Verdict::TooWide { width: WIDTH_MAX + 1 });
    assert!(is_refused(&check(WIDTH_MAX + 1, true)));
}

#[test]
fn width_counts_what_is_in_flight_and_not_what_was() {
    let crowd = (0..50).fold(script(), |script, slot| {
        script.write(1, "a").write(2, "b").written("a", 2 * slot).written("b", 2 * slot + 1)
    });
    let search = crowd.history.check_linear(AppendLog::default());
    assert_eq!(search, Verdict::Linear { steps: 100 }, "the slots are the first guess, and right");
}

#[test]
fn the_order_of_reads_costs_no_search() {
    let readers = ["r", "s", "t", "u", "v", "w", "x"];
    let crowd = (0..300).fold(script(), |script, _| {
        let asked = readers.into_iter().zip(1..).fold(script, |s, (name, by)| s.read(by, name));
        readers.into_iter().fold(asked, |script, name| script.saw(name, &[]))
    });
    let future = crowd.did_read(1, "r", &["a"]);
    assert_verdicts("a read of what nobody wrote", &future, Caught::Both);
}

/// Fails if the search does not recognize repeated states, and tries all (7!)³ orders.
#[test]
fn the_same_state_is_searched_once() {
    let mut history = History::<Register>::new();
    for now in 0..3 {
        let all = (1..8).map(|value| (history.invoke(ClientId(1), now, Some(value)), value));
        for (write, value) in all.collect::<Vec<_>>() {
            history.answer(write, now, Slot(7 * now + value), value);
        }
    }
    let read = history.invoke(ClientId(2), 4, None);
    history.answer(read, 5, Slot(99), 0);
    assert!(is_refused(&history.check_linear(Register::default())));
}

#[test]
fn a_search_without_end_says_so() {
    let crowd = (0..6).fold(script(), |script, turn| {
        let names = ["a", "b", "c", "d", "e", "f", "g"];
        let script = names.into_iter().enumerate().fold(script, |script, (client, name)| {
            script.ask(client as u128, name, append(turn, &format!("{name}{turn}")))
        });
        names
            .into_iter()
            .fold(script, |script, name| script.answered(name, 0, reply(&format!("{name}{turn}"))))
    });
    let lost = crowd.did_read(9, "r", &["a0"]);
    assert_eq!(lost.history.check_linear(AppendLog::default()), Verdict::TooLong);
}

mod model;
mod random;
