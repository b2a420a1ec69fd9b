//! Tests with short traces: a valid one, and others with one violation each.

use super::*;
use crate::node::trace::{Line, LineEncoder};
use crate::paxos::testing::{ballot, command};
use crate::paxos::{
    Accept, Accepted, AcceptorState, Config, Envelope, Heartbeat, Incarnation, Message, NodeId,
    Observed, Promise, Record, Run, Seal, Slot, Timing,
};

/// Creates the trace of a node with these records on its disk and these events.
fn trace(disk: &[Record], events: &[Observed<'_>]) -> Vec<Line> {
    let config = Config::new(NodeId(0), Incarnation(7), 3, Timing::from_election(80));
    let state = AcceptorState::replay(disk.to_vec());
    let mut tracer = LineEncoder::default();
    let start = Observed::Started(&config, &state, state.mark());
    [start].iter().chain(events).map(|events| tracer.line(*events)).collect()
}

fn replay(lines: impl IntoIterator<Item = Line>) -> Result<Replayed, Broken> {
    let mut replay = Replay::default();
    lines.into_iter().try_for_each(|line| replay.take(line))?;
    Ok(replay.replayed())
}

fn envelope(message: impl Into<Message>) -> Envelope {
    Envelope { from: NodeId(0), to: NodeId(1), message: message.into() }
}

fn promise(round: u64, mark: u64) -> Envelope {
    let (accepted_in, accepted, pledges) = (None, Vec::new(), 0);
    let (ballot, mark) = (ballot(round, 0), Slot(mark));
    envelope(Promise { ballot, mark, accepted_in, accepted, pledges, seal: seal() })
}

fn accepted(from: u64, up_to: u64) -> Envelope {
    let (from, up_to) = (Slot(from), Slot(up_to));
    envelope(Accepted { ballot: ballot(1, 0), from, up_to, pledges: 0, seal: seal() })
}

fn seal() -> Seal {
    Seal { incarnation: Incarnation(7), known: Vec::new() }
}

fn heartbeat() -> Envelope {
    let (watermark, decided) = (Slot(9), Slot(9));
    envelope(Heartbeat { ballot: ballot(9, 0), round: 1, watermark, decided, digests: Vec::new() })
}

fn promised(round: u64) -> Record {
    Record::Promised(ballot(round, 0))
}

fn run(after: u64, first: u64, count: usize) -> Record {
    let commands = vec![command(1); count];
    let (after, first) = (Slot(after), Slot(first));
    Record::Accepted(Run { ballot: ballot(1, 0), after, first, commands })
}

#[track_caller]
fn broken(what: &str, lines: Vec<Line>, rule: Rule, line: u64) {
    let broken = replay(lines).expect_err(what);
    assert_eq!((broken.rule, broken.line), (rule, line), "{what}: {broken}");
}

/// Fails if a message without a claim is checked against the disk, or if an event is not counted.
#[test]
fn a_valid_trace_passes() {
    use Observed::{Applied, Decided, Installed, Recorded, Sent, Synced};
    let (record, more, mark) = (run(0, 0, 2), run(2, 2, 1), Record::Decided(Slot(2)));
    let events = [
        Sent(&heartbeat()),
        Recorded(&record),
        Synced,
        Sent(&accepted(0, 2)),
        Decided(Slot(0)),
        Applied(Slot(0)),
        Decided(Slot(1)),
        Recorded(&mark),
        Recorded(&more),
        Sent(&accepted(0, 2)),
        Synced,
        Sent(&accepted(0, 3)),
        Sent(&promise(1, 2)),
        Applied(Slot(1)),
        Installed(Slot(9)),
        Decided(Slot(9)),
        Applied(Slot(9)),
        Recorded(&promised(2)),
    ];
    let held = [record.clone(), mark.clone(), more.clone()];
    let again = trace(&held, &[Sent(&promise(1, 2)), Decided(Slot(2))]);
    let times = [Line::At(2), Line::At(1)];
    let all = trace(&[], &events).into_iter().chain(times).chain(again);
    let replayed = replay(all).expect("in order");
    let counts =
        Replayed { lines: 24, starts: 2, records: 4, sends: 6, claims: 5, decided: 4, applied: 3 };
    assert_eq!(replayed, counts);
}

/// Fails if the check of the named rule is missing.
#[test]
fn an_invalid_trace_is_refuted() {
    use Observed::{Applied, Decided, Recorded, Sent, Synced};
    use Rule::{Applications, Decisions, Numbers, PersistBeforeSend, Restarts};
    let (record, promise_1, vote) = (run(0, 0, 2), promised(1), accepted(0, 2));
    let of = |events: &[Observed<'_>]| trace(&[], events);
    let early = of(&[Recorded(&promise_1), Sent(&promise(1, 0)), Synced]);
    broken("a promise before its sync", early, PersistBeforeSend, 3);
    let never = of(&[Recorded(&promise_1), Synced, Sent(&vote)]);
    broken("an acceptance that was never recorded", never, PersistBeforeSend, 4);
    let more = of(&[Recorded(&record), Synced, Sent(&accepted(0, 3))]);
    broken("a vote for more than was accepted", more, PersistBeforeSend, 4);
    let other = of(&[Recorded(&run(3, 3, 2)), Synced, Sent(&accepted(2, 5))]);
    broken("a vote for what lies before the chain", other, PersistBeforeSend, 4);
    let mark = of(&[Recorded(&promise_1), Synced, Sent(&promise(1, 1))]);
    broken("a mark that is not on disk", mark, PersistBeforeSend, 4);
    let mut gap = of(&[Recorded(&promise_1), Recorded(&record), Synced]);
    gap.remove(1);
    broken("a gap in record numbers", gap, Numbers, 2);
    let mut ahead = of(&[Recorded(&promise_1), Synced]);
    ahead[2] = Line::Synced(2);
    broken("a sync of what was not recorded", ahead, Numbers, 3);
    let skips = of(&[Decided(Slot(0)), Decided(Slot(2))]);
    broken("a slot left out", skips, Decisions, 3);
    let twice = of(&[Decided(Slot(0)), Decided(Slot(0))]);
    broken("a slot decided twice", twice, Decisions, 3);
    let undecided = of(&[Decided(Slot(0)), Applied(Slot(0)), Applied(Slot(1))]);
    broken("applied before it is decided", undecided, Applications, 4);
    let again = of(&[Decided(Slot(0)), Applied(Slot(0)), Decided(Slot(1)), Applied(Slot(0))]);
    broken("applied twice", again, Applications, 5);
    let first = trace(&[promised(2)], &[]);
    broken("a promise lost", [first, trace(&[promise_1], &[])].concat(), Restarts, 2);
    let first = of(&[Recorded(&record), Synced]);
    broken("a vote lost", [first, trace(&[promised(1)], &[])].concat(), Restarts, 4);
    broken("no start", vec![Line::Decided(Slot(0))], Restarts, 1);
    let joined = |first, end| [of(&[]), vec![Line::Executed(Slot(first), Slot(end))]].concat();
    assert_eq!(replay(joined(0, 9)).map(|it| (it.decided, it.applied)), Ok((9, 9)));
    broken("joined slots that leave one out", joined(1, 9), Decisions, 2);
    broken("joined slots that are none", joined(0, 0), Decisions, 2);
    let again = [of(&[Decided(Slot(0))]), vec![Line::Executed(Slot(1), Slot(2))]].concat();
    broken("joined slots after one that is not applied", again, Applications, 3);
}

/// Checks the restart of a node that died with unsynced records, which may be present or missing.
/// Fails if the replay requires these records, or assumes that they are present.
#[test]
fn what_was_not_synced_may_be_lost() {
    use Observed::{Recorded, Sent};
    let (promise_1, sent) = (promised(1), promise(1, 0));
    let died = || trace(&[], &[Recorded(&promise_1)]);
    let lost = [died(), trace(&[], &[])].concat();
    assert_eq!(replay(lost).map(|it| it.starts), Ok(2));
    let there = [died(), trace(&[promised(1)], &[Sent(&sent)])].concat();
    assert_eq!(replay(there).map(|it| it.claims), Ok(1));
    broken(
        "it was lost",
        [died(), trace(&[], &[Sent(&sent)])].concat(),
        Rule::PersistBeforeSend,
        4,
    );
}

/// Fails if the trace format changes: traces outlive the program that wrote them.
#[test]
fn lines_are_json() {
    use Observed::{Applied, Decided, Recorded, Sent, Synced};
    let trim = AcceptorState::default().trim(Slot(0));
    let Record::Accepted(proposed) = run(3, 4, 2) else { unreachable!("an accepted run") };
    let accept = envelope(Accept { run: proposed, watermark: Slot(3) });
    let events = [
        Recorded(&promised(1)),
        Recorded(&run(3, 4, 2)),
        Recorded(&trim[0]),
        Synced,
        Sent(&accepted(3, 6)),
        Sent(&heartbeat()),
        Sent(&accept),
        Decided(Slot(5)),
        Applied(Slot(5)),
    ];
    let mut text = Vec::new();
    let mut lines = trace(&[], &events);
    lines.push(Line::At(1_700_000_000_000_000));
    lines.push(Line::Executed(Slot(6), Slot(9)));
    lines.iter().for_each(|line| line.write(&mut text));
    let text = String::from_utf8(text).expect("text");
    let one = r#"{"round":1,"node":0,"incarnation":1}"#;
    let nothing = r#""mark":0,"promised":null,"chain":null,"incarnations":[]"#;
    let start =
        r#""promised":null,"chain":null,"mark":0,"pledges":0,"incarnations":[],"applied":0"#;
    let start = format!(r#"{start},"members":3"#);
    let voted = format!(r#""voted":{{"ballot":{one},"from":3,"end":6}}"#);
    let expected = [
        format!(r#"{{"started":{{"node":0,"incarnation":7,{start}}}}}"#),
        format!(r#"{{"recorded":[0,{{"promised":{one}}}]}}"#),
        format!(
            r#"{{"recorded":[1,{{"accepted":{{"ballot":{one},"after":3,"first":4,"end":6}}}}]}}"#
        ),
        format!(r#"{{"recorded":[2,{{"trimmed":{{"below":0,{nothing}}}}}]}}"#),
        r#"{"synced":3}"#.to_owned(),
        [
            r#"{"sent":{"to":1,"kind":"Accepted","claim":{"promised":"#,
            one,
            r#","mark":0,"#,
            &voted,
            r#","pledges":0}}}"#,
        ]
        .concat(),
        r#"{"sent":{"to":1,"kind":"Heartbeat"}}"#.to_owned(),
        r#"{"sent":{"to":1,"kind":"Accept","slots":[4,6]}}"#.to_owned(),
        r#"{"decided":5}"#.to_owned(),
        r#"{"applied":5}"#.to_owned(),
        r#"{"at":1700000000000000}"#.to_owned(),
        r#"{"executed":[6,9]}"#.to_owned(),
    ];
    assert_eq!(text.lines().collect::<Vec<_>>(), expected);
    let read: Result<Vec<Line>, String> =
        text.lines().map(|line| Line::read(line.as_bytes())).collect();
    assert_eq!(read, Ok(lines));
    // Release 0.1.0 wrote no number of members.
    let old = expected[0].replace(r#","members":3"#, "");
    assert!(matches!(Line::read(old.as_bytes()), Ok(Line::Started(it)) if it.members == 0));
    for wrong in ["", "{}", "{\"decided\":-1}", "{\"decided\":1} ", "{\"decided\":1", "[]"] {
        assert_eq!(Line::read(wrong.as_bytes()).is_ok(), wrong.ends_with(' '), "{wrong}");
    }
}

#[test]
fn a_violation_names_the_value_that_is_wrong() {
    use Observed::{Applied, Sent};
    let check = |lines: Vec<Line>, cause: &str| {
        let why = replay(lines).expect_err(cause).why;
        assert_eq!(why.rsplit(": ").next(), Some(cause));
    };
    let voted = [run(0, 0, 2)];
    check(
        trace(&[], &[Sent(&promise(1, 0))]),
        "the promised ballot on disk is missing; expected at least 1.0",
    );
    check(
        trace(&voted, &[Sent(&promise(1, 1))]),
        "the first undecided slot on disk is 0; expected at least 1",
    );
    check(
        trace(&voted, &[Sent(&accepted(0, 3))]),
        "the range of accepted slots on disk is 0..2 in ballot 1.0; expected 0..3 in ballot 1.0",
    );
    let restart = |before: &[Record]| [trace(before, &[]), trace(&[promised(1)], &[])].concat();
    check(restart(&[promised(2)]), "the promised ballot on disk is 1.0; expected at least 2.0");
    check(restart(&voted), "the ballot of the last vote on disk is missing; expected at least 1.0");
    check(
        restart(&[promised(0), promised(1)]),
        "the number of promises and votes on disk is 1; expected at least 2",
    );
    let met = Record::Incarnation { node: NodeId(1), incarnation: Incarnation(5) };
    check(restart(&[met]), "the store ID of node 1 on disk is missing; expected at least 5");
    check(trace(&[], &[Applied(Slot(1))]), "slot 1 was applied out of order; expected slot 0");
    check(trace(&[], &[Applied(Slot(0))]), "slot 0 was applied before it was decided");
}
