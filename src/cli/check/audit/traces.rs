//! `indelible audit --trace`: checks traces line by line.

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use crate::cli::common::exit::{Failure, Status};
use crate::cli::common::table::table;
use crate::node::trace::annotation::Entry;
use crate::node::trace::wording::invalid_line;
use crate::node::trace::{LINE_BYTES_MAX, Line};
use crate::text::terminal::harmless;
use crate::text::{ReadError, Reader, holes};
use crate::tools::audit::trace::{Broken, Replay, Replayed, Rule};

/// A trace that was checked, to its end or to the first line that breaks a rule.
struct CheckedTrace {
    name: String,
    replayed: Replayed,
    /// Length of an unfinished last line in bytes.
    torn: usize,
    /// The number of unchecked lines between a hole (from a power cut) and the node's next start.
    skipped: u64,
    /// The violated rule, and the trace line that violates it.
    broken: Option<(Broken, String)>,
}

/// Checks all traces and prints the result.
pub(super) fn run(paths: &[PathBuf], is_json: bool) -> Result<(), Failure> {
    let traces: Vec<CheckedTrace> =
        paths.iter().map(|path| check(path)).collect::<Result<_, _>>()?;
    let report = if is_json { json(&traces) } else { text(&traces) };
    writeln!(io::stdout(), "{report}").map_err(|error| Failure::system(&error))?;
    let broken = traces.iter().find_map(|it| Some((&it.name, it.broken.as_ref()?)));
    match broken {
        None => Ok(()),
        Some((name, (broken, _))) => {
            let Broken { rule, line, why } = broken;
            let rule = rule.name();
            let message = format!("audit failed at {name}:{line}: {why} (violates rule `{rule}`)");
            Err(Failure::new(Status::Refuted, message))
        }
    }
}

fn check(path: &Path) -> Result<CheckedTrace, Failure> {
    let name = path.display().to_string();
    let failed = |error| Failure::file(path, &error);
    let mut reader = Reader::new(File::open(path).map_err(failed)?, LINE_BYTES_MAX);
    let mut replay = Replay::default();
    let (mut skipped, mut is_after_hole) = (0, false);
    loop {
        let mut line = reader.next().unwrap_or(Ok(Vec::new())).map_err(|error| match error {
            ReadError::Input(error) => failed(error),
            ReadError::Line(why) => {
                Failure::new(Status::Disk, format!("{name}: not a trace file: {why}"))
            }
        })?;
        if line.pop_if(|last| *last == b'\n').is_none() {
            let (replayed, torn) = (replay.replayed(), line.len());
            if replayed.lines == 0 && skipped > 0 {
                let line = format!(
                    "{name}: no usable trace: the beginning of the file is corrupted, and the rest \
                     does not record a node startup"
                );
                return Err(Failure::new(Status::Disk, line));
            }
            return Ok(CheckedTrace { name, replayed, torn, skipped, broken: None });
        }
        let read = match Entry::read(&line) {
            Ok(Entry::Line(read)) if !is_after_hole || matches!(read, Line::Started(_)) => read,
            // Like a time, an annotation counts as a line, and no rule concerns it.
            Ok(Entry::Annotation(_)) if !is_after_hole => Line::At(0),
            Err(why) if !is_after_hole && !holes::has_hole(&line) => {
                let place = replay.replayed().lines + skipped + 1;
                let line = format!("{name}: {}", invalid_line(place, &why));
                return Err(Failure::new(Status::Disk, line));
            }
            // A power cut left a hole in the file. Skip lines until the node's next start.
            Ok(_) | Err(_) => {
                (skipped, is_after_hole) = (skipped + 1, true);
                continue;
            }
        };
        is_after_hole = false;
        if let Err(broken) = replay.take(read) {
            let broken = Some((Broken { line: broken.line + skipped, ..broken }, harmless(&line)));
            return Ok(CheckedTrace {
                name,
                replayed: replay.replayed(),
                torn: 0,
                skipped,
                broken,
            });
        }
    }
}

/// Returns a table of the traces, a table of the rules, and the verdict.
fn text(traces: &[CheckedTrace]) -> String {
    let header =
        ["TRACE", "STARTS", "LINES", "RECORDS", "SENDS", "CLAIMS", "DECIDED", "APPLIED", ""];
    let rows = traces.iter().map(|CheckedTrace { name, replayed, torn, skipped, .. }| {
        let Replayed { lines, starts, records, sends, claims, decided, applied } = replayed;
        let numbers = [starts, lines, records, sends, claims, decided, applied];
        let holes = (*skipped > 0)
            .then(|| format!("skipped {skipped} lines in or after corrupted regions"));
        let torn = (*torn > 0).then(|| format!("ignored an incomplete last line of {torn} bytes"));
        let note = holes.into_iter().chain(torn).collect::<Vec<_>>().join("; ");
        let cells = numbers.map(ToString::to_string);
        [harmless(name.as_bytes())].into_iter().chain(cells).chain([note])
    });
    let broken = traces.iter().find_map(|it| Some((&it.name, it.broken.as_ref()?)));
    let table = table(&header, rows);
    match broken {
        Some((name, (broken, line))) => {
            format!("{table}\nrefuted: {}: {broken}\n  {line}", harmless(name.as_bytes()))
        }
        None => format!("{table}\n{}\nproved: {} traces", rules(traces), traces.len()),
    }
}

fn rules(traces: &[CheckedTrace]) -> String {
    let sum = |number: fn(&Replayed) -> u64| -> u64 {
        traces.iter().map(|trace| number(&trace.replayed)).sum()
    };
    let rows = Rule::ALL.map(|rule| {
        let extent = match rule {
            Rule::PersistBeforeSend => {
                let (sends, claims) = (sum(|it| it.sends), sum(|it| it.claims));
                format!("{sends} messages, {claims} with a claim")
            }
            Rule::Numbers => format!("{} records", sum(|it| it.records)),
            Rule::Decisions => format!("{} slots", sum(|it| it.decided)),
            Rule::Applications => format!("{} slots", sum(|it| it.applied)),
            Rule::Restarts => format!("{} starts", sum(|it| it.starts)),
        };
        [rule.name().to_owned(), rule.sentence().to_owned(), extent]
    });
    table(&[], rows)
}

/// Returns the result as one JSON object.
fn json(traces: &[CheckedTrace]) -> String {
    let trace = |trace: &CheckedTrace| -> Value {
        let Replayed { lines, starts, records, sends, claims, decided, applied } = trace.replayed;
        json!({
            "trace": trace.name, "starts": starts, "lines": lines, "records": records,
            "sends": sends, "claims": claims, "decided": decided, "applied": applied,
            "torn": trace.torn, "skipped": trace.skipped,
            "refuted": trace.broken.as_ref().map(|(broken, text)| json!({
                "rule": broken.rule.name(), "line": broken.line, "why": broken.why, "text": text,
            })),
        })
    };
    let is_proved = traces.iter().all(|trace| trace.broken.is_none());
    json!({
        "verdict": if is_proved { "proved" } else { "refuted" },
        "traces": traces.iter().map(trace).collect::<Vec<_>>(),
    })
    .to_string()
}
