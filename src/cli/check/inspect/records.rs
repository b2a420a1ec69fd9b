//! `indelible inspect --records`: prints the write-ahead log, in the notation of the replays.

use std::io::{self, Write};

use serde::Serialize;

use super::describe;
use crate::apps::replay::show;
use crate::paxos::{Ballot, Command, Record, Slot};
use crate::services::table::ServiceSpec;

/// One line of the output: a record, or one slot of a record that holds commands.
#[derive(Default, Serialize)]
struct Line {
    /// The position in the log at which the record's commit begins.
    commit: u64,
    /// The kind of record.
    record: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    ballot: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    slot: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    command: Option<String>,
    /// The slot after those that the record marks as decided, trimmed or lost.
    #[serde(skip_serializing_if = "Option::is_none")]
    below: Option<u64>,
    /// Whether the fsync of the commit follows this line.
    ends_commit: bool,
    /// The line as it is printed without `--json`.
    text: String,
}

/// Prints these records, each of which has the position of its commit.
pub(super) fn print(
    out: &mut impl Write,
    records: &[(u64, Record)],
    service: &ServiceSpec,
    json: bool,
) -> io::Result<()> {
    for commit in records.chunk_by(|(one, _), (next, _)| one == next) {
        let mut lines = Vec::from_iter(commit.iter().flat_map(|(_, it)| lines_of(it, service)));
        // This record stands for corrupted commits, and was never written itself.
        let is_gap = matches!(commit, [(_, Record::Lost { .. })]);
        if let Some(last) = lines.last_mut() {
            last.ends_commit = !is_gap;
        }
        for line in lines {
            if json {
                let object = serde_json::to_string(&Line { commit: commit[0].0, ..line })?;
                writeln!(out, "{object}")?;
            } else if line.ends_commit {
                writeln!(out, "{}\n-- fsync", line.text)?;
            } else {
                writeln!(out, "{}", line.text)?;
            }
        }
    }
    Ok(())
}

fn lines_of(record: &Record, service: &ServiceSpec) -> Vec<Line> {
    let batch = |kind, ballot, first: Slot, commands: &[Command]| {
        let line =
            |(slot, command)| slot_line(kind, ballot, Slot(slot), describe(command, service));
        (first.0..).zip(commands).map(line).collect()
    };
    match record {
        // A run without commands is still a promise, and gets the line of a whole record.
        Record::Accepted(run) if !run.commands.is_empty() => {
            batch("Accepted", Some(run.ballot), run.first, &run.commands)
        }
        Record::Learned { first, commands } => batch("Learned", None, *first, commands),
        Record::Imported { promised, chain, accepted } => {
            let head =
                Record::Imported { promised: *promised, chain: *chain, accepted: Vec::new() };
            let votes = accepted.iter().map(|vote| {
                slot_line(
                    "Imported",
                    Some(vote.ballot),
                    vote.slot,
                    describe(&vote.command, service),
                )
            });
            [record_line(&head)].into_iter().chain(votes).collect()
        }
        _ => vec![record_line(record)],
    }
}

fn slot_line(kind: &str, ballot: Option<Ballot>, slot: Slot, command: String) -> Line {
    let head = ballot.map_or_else(|| kind.to_owned(), |ballot| format!("{kind} {ballot}"));
    Line {
        record: kind.to_lowercase(),
        ballot: ballot.map(|ballot| ballot.to_string()),
        slot: Some(slot.0),
        text: format!("{head} slot {slot} [{command}]"),
        command: Some(command),
        ..Line::default()
    }
}

/// Returns the line of a record that holds no commands.
fn record_line(record: &Record) -> Line {
    let text = show::record(record);
    let below = match record {
        Record::Decided(below) | Record::Trimmed { below, .. } | Record::Lost { below, .. } => {
            Some(below.0)
        }
        _ => None,
    };
    Line {
        record: text.split(' ').next().unwrap_or_default().to_lowercase(),
        ballot: record.promised().map(|ballot| ballot.to_string()),
        below,
        text,
        ..Line::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::{AcceptorState, PValue, Request, Run, testing};
    use crate::services::chat::Message;
    use crate::services::table;

    fn printed(json: bool) -> String {
        let said = |text: &'static str| {
            let message = Message { sender: "ann".into(), text: text.into() };
            Command::Request(Request::sample(1, 1, message.encode()))
        };
        let (ballot, first) = (testing::ballot(1, 2), Slot(4));
        let run = Run { ballot, after: first, first, commands: vec![said("a\nb"), Command::Noop] };
        let vote = PValue { ballot, slot: Slot(9), command: said("d") };
        let records = [
            (0, Record::Promised(ballot)),
            (1, Record::Accepted(run)),
            (3, Record::Decided(Slot(6))),
            (3, Record::Learned { first: Slot(6), commands: vec![said("c")] }),
            (4, Record::Lost { below: Slot(9), promised: None, accepted_in: None, pledges: 0 }),
            (7, Record::Imported { promised: Some(ballot), chain: None, accepted: vec![vote] }),
            (8, AcceptorState::replay([Record::Decided(Slot(6))]).trim(Slot(5)).remove(0)),
        ];
        let mut out = Vec::new();
        print(&mut out, &records, table::DEFAULT, json).expect("a vector takes all");
        String::from_utf8(out).expect("text")
    }

    /// Fails if a vote has the wrong slot, if a message can break its line, or if an fsync is shown
    /// within a commit or after a gap.
    #[test]
    fn each_slot_has_a_line_and_each_commit_an_fsync() {
        let expected = [
            "Promised 1.2",
            "-- fsync",
            r"Accepted 1.2 slot 4 [ann: a\u{a}b]",
            "Accepted 1.2 slot 5 [no-op]",
            "-- fsync",
            "Decided 6",
            "Learned slot 6 [ann: c]",
            "-- fsync",
            "Lost below 9",
            "Imported promised 1.2 chain - []",
            "Imported 1.2 slot 9 [ann: d]",
            "-- fsync",
            "Trimmed 5",
            "-- fsync",
        ];
        assert_eq!(Vec::from_iter(printed(false).lines()), expected);
    }

    /// Fails if a field is renamed, or if the end of a commit gets an object of its own.
    #[test]
    fn json_has_one_object_for_each_record() {
        let json = printed(true);
        let lines = Vec::from_iter(json.lines());
        let expected = [
            concat!(
                r#"{"commit":1,"record":"accepted","ballot":"1.2","slot":5,"command":"no-op","#,
                r#""ends_commit":true,"text":"Accepted 1.2 slot 5 [no-op]"}"#
            ),
            r#"{"commit":3,"record":"decided","below":6,"ends_commit":false,"text":"Decided 6"}"#,
        ];
        assert_eq!((&lines[2..4], lines.len()), (&expected[..], 9));
    }
}
