//! `indelible inspect --records`: prints the write-ahead log, in the notation of the replays.

use std::io::{self, Write};

use serde::Serialize;

use super::{InspectArgs, cluster_of};
use crate::apps::replay::{show, texts};
use crate::cli::common::exit::Failure;
use crate::cli::common::paths;
use crate::paxos::{Ballot, Command, Record, Slot};
use crate::services::table::ServiceSpec;
use crate::storage::wal::Commit;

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
    /// The slot after those that the record marks as decided or trimmed.
    #[serde(skip_serializing_if = "Option::is_none")]
    below: Option<u64>,
    /// Whether corrupted or missing commits precede this line.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    follows_gap: bool,
    /// Whether this is the last line of its commit.
    ends_commit: bool,
    /// The line as it is printed without `--json`.
    text: String,
}

/// The line that stands for commits that cannot be read.
const GAP: &str = "-- corrupted or missing commits";

/// Prints the intact commits of a store's log, and then fails if the log is damaged.
pub(super) fn run(args: &InspectArgs) -> Result<(), Failure> {
    let store = paths::read_log(&args.store)?;
    let (_, service) = cluster_of(&store, &args.cluster)?;
    let mut out = io::BufWriter::new(io::stdout().lock());
    let printed = print(&mut out, &store.commits(), service, args.json);
    printed.and_then(|()| out.flush()).map_err(|error| Failure::system(&error))?;
    paths::check_condition(&store)
}

fn print(
    out: &mut impl Write,
    commits: &[Commit],
    service: &ServiceSpec,
    json: bool,
) -> io::Result<()> {
    for commit in commits {
        let lines = Vec::from_iter(commit.records.iter().flat_map(|it| lines_of(it, service)));
        if json {
            let count = lines.len();
            for (index, mut line) in lines.into_iter().enumerate() {
                line.commit = commit.number;
                line.follows_gap = commit.follows_gap && index == 0;
                line.ends_commit = index + 1 == count;
                writeln!(out, "{}", serde_json::to_string(&line)?)?;
            }
        } else {
            if commit.follows_gap {
                writeln!(out, "{GAP}")?;
            }
            lines.iter().try_for_each(|line| writeln!(out, "{}", line.text))?;
            // The log does not show whether the commit's fsync has completed.
            writeln!(out, "-- commit")?;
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

/// Describes a command. Unlike a chat message, a lock command does not name its client by itself.
fn describe(command: &Command, service: &ServiceSpec) -> String {
    let text = super::describe(command, service);
    match command.request().and_then(|request| texts::lock_client(service, request)) {
        Some(client) => format!("{text}, by {client}"),
        None => text,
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
        Record::Decided(below) | Record::Trimmed { below, .. } => Some(below.0),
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
    use crate::services::lock::{Ask, Mode, ServiceMessage};
    use crate::services::table;
    use crate::wire::service_tag;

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
            (7, Record::Imported { promised: Some(ballot), chain: None, accepted: vec![vote] }),
            (8, AcceptorState::replay([Record::Decided(Slot(6))]).trim(Slot(5)).remove(0)),
        ];
        let mut out = Vec::new();
        let commits = records.chunk_by(|(one, _), (next, _)| one == next).map(|commit| Commit {
            number: commit[0].0,
            follows_gap: commit[0].0 == 7,
            records: commit.iter().map(|(_, record)| record.clone()).collect(),
        });
        print(&mut out, &Vec::from_iter(commits), table::DEFAULT, json)
            .expect("a vector takes all");
        String::from_utf8(out).expect("text")
    }

    /// Fails if a vote has the wrong slot, if a message can break its line, or if the end of a
    /// commit or a gap is shown in the wrong place.
    #[test]
    fn each_slot_has_a_line_and_each_commit_an_end() {
        let expected = [
            "Promised 1.2",
            "-- commit",
            r"Accepted 1.2 slot 4 [ann: a\u{a}b]",
            "Accepted 1.2 slot 5 [no-op]",
            "-- commit",
            "Decided 6",
            "Learned slot 6 [ann: c]",
            "-- commit",
            GAP,
            "Imported promised 1.2 chain - []",
            "Imported 1.2 slot 9 [ann: d]",
            "-- commit",
            "Trimmed 5",
            "-- commit",
        ];
        assert_eq!(Vec::from_iter(printed(false).lines()), expected);
    }

    /// Fails if a lock command lacks its client in one of the services, or if a label can break its
    /// line.
    #[test]
    fn a_lock_command_names_its_client() {
        let lock = Ask::Lock { names: vec!["x".into()], label: "ann\n".into(), mode: Mode::Now };
        let unlock = Ask::Unlock { name: "x".into(), token: None, session: None };
        for (ask, expected) in [
            (lock, r"lock x, by session 000000ab (ann\u{a})"),
            (unlock, "unlock x, by session 000000ab"),
        ] {
            for (service, tag) in [("lock", &[][..]), ("all", &[service_tag::LOCK])] {
                let request = Request::sample(0xab << 96, 1, [tag, &ask.encode()].concat());
                let command = Command::Request(request);
                assert_eq!(describe(&command, table::named(service).expect(service)), expected);
            }
        }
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
        assert_eq!((&lines[2..4], lines.len()), (&expected[..], 8));
        assert!(lines[5].contains(r#""follows_gap":true"#), "{json}");
    }
}
