//! Plays the trace files of real nodes as a scene.

use std::fs::File;
use std::path::PathBuf;
use std::time::Duration;
use std::{io, mem};

use serde_json::json;

use super::merge::{self, Run};
use super::narration;
use super::overview::Finding;
use super::trace_file::TraceFile;
use super::transcript::Transcript;
use crate::text;
use crate::tools::local::journal::{Journal, Trace};

/// The reason why traces cannot be played.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file cannot be read.
    #[error("{}: {error}", path.display())]
    Io {
        /// The path of the file.
        path: PathBuf,
        /// The cause.
        error: io::Error,
    },
    /// A file is not a usable trace.
    #[error("{}: {why}", path.display())]
    Wrong {
        /// The path of the file.
        path: PathBuf,
        /// The cause.
        why: String,
    },
}

/// Merges the traces of a cluster, and returns the run as JSON, one object a line.
///
/// # Errors
///
/// Fails if a file is unreadable or not a trace with times, or if two files are from one node.
pub fn lines(paths: &[PathBuf]) -> Result<String, Error> {
    let traces = open(paths)?;
    let names = narration::nodes(&traces.iter().map(|trace| trace.node).collect::<Vec<_>>());
    let run = merge::run(traces, Journal::default(), None)?;
    let begin = text::date(Duration::from_micros(run.begin_us));
    let first = run.steps.recording.first();
    let part = if first > 1 { " Only the end of the run is shown." } else { "" };
    let comment = format!(
        "This page replays the traces of {names}.{part} Times are relative to {begin}. Heartbeats \
         and idle time are omitted. Traces do not show when a node was killed. Clock skew can \
         affect the order of steps on different machines."
    );
    let comment = json!({ "t": first, "note": comment });
    // Without a journal, nothing says who runs at the end.
    let head = head(&format!("Traces of {names}"), &run, &[]);
    Ok(format!("{head}{comment}\n{}", run.steps.recording.lines()))
}

/// Like [`lines`], but returns the sentences of the run as text.
pub(crate) fn transcript(paths: &[PathBuf]) -> Result<String, Error> {
    let run = merge::run(open(paths)?, Journal::default(), Some(Transcript::default()))?;
    Ok(run.transcript.unwrap_or_default().text)
}

fn open(paths: &[PathBuf]) -> Result<Vec<TraceFile>, Error> {
    let mut traces = Vec::new();
    for path in paths {
        let file = File::open(path).map_err(|error| Error::Io { path: path.clone(), error })?;
        let why = "not a trace, or its startup record is missing; to record a trace, run a node \
                   with --trace FILE";
        let empty = || Error::Wrong { path: path.clone(), why: why.to_owned() };
        traces.push(TraceFile::new(path, file)?.ok_or_else(empty)?);
    }
    Ok(traces)
}

/// Like [`lines`], for a run with `--replay`.
pub(crate) fn lines_of_run(title: &str, mut journal: Journal) -> Result<String, Error> {
    let mut traces = Vec::new();
    for Trace { path, file } in mem::take(&mut journal.traces) {
        // The trace is empty if the run ended before this node had started.
        traces.extend(TraceFile::new(&path, file)?);
    }
    let run = merge::run(traces, journal, None)?;
    Ok(head(title, &run, &run.outcome) + &run.steps.recording.lines())
}

/// Returns the lines that precede the moments.
fn head(title: &str, run: &Run, outcome: &[Finding]) -> String {
    let scene = json!({
        "scene": "traces",
        "title": title,
        "commands": run.steps.commands,
        "outcome": outcome,
        "overview": run.overview.to_json(),
    });
    format!("{}\n{scene}\n", json!({ "chapter": "Traces" }))
}
