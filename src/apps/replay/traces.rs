//! Plays the trace files of real nodes as a scene.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::json;

use super::narration;
use super::recorder::{DOWN, Recorder};
use super::recording::Recording;
use crate::node::trace::{LINE_BYTES_MAX, Line};
use crate::paxos::NodeId;
use crate::text::{self, ReadError, Reader};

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

/// The maximum number of members. The page shows a row for each.
const MEMBERS_MAX: u16 = 64;

/// The maximum number of a node's events with one timestamp, and of its unsynced records. The
/// recorder holds both in memory.
const PENDING_MAX: u32 = 50_000;

/// A node counts as stopped if its trace ends this long before another trace. A running node traces
/// a heartbeat every 50 ms, and a peer may take over soon after the node stops.
const SILENCE_TIMEOUT_US: u64 = 300_000;

/// The trace of one node, read line by line.
struct TraceFile {
    path: PathBuf,
    lines: Reader<File>,
    node: NodeId,
    members: u16,
    /// The time of the present line.
    us: u64,
    /// The next line; `None` at the end.
    next: Option<Line>,
    is_over: bool,
    /// The number of events since the time has last advanced.
    simultaneous: u32,
    /// The number of records since the last sync.
    unsynced: u32,
}

/// Merges the traces of a cluster, and returns the end of the run as JSON, one object a line.
///
/// # Errors
///
/// Fails if a file is unreadable or not a trace with times, or if two files are from one node.
pub fn lines(paths: &[PathBuf]) -> Result<String, Error> {
    let mut traces =
        paths.iter().map(|path| TraceFile::open(path)).collect::<Result<Vec<_>, _>>()?;
    let members = traces.iter().map(|trace| trace.members).max().unwrap_or_default();
    let mut roles = vec!["no trace"; usize::from(members)];
    for trace in &traces {
        let why = match roles.get_mut(usize::from(trace.node.0)) {
            Some(role) if *role != DOWN => {
                *role = DOWN;
                continue;
            }
            Some(_) => "another file has the trace of this node, too: give one of each node",
            None => "this node belongs to a larger cluster than the others",
        };
        return Err(trace.wrong(why));
    }
    let begin_us = traces.iter().map(|trace| trace.us).min().unwrap_or_default();
    let (mut recorder, mut recording) = (Recorder::new(&roles), Recording::default());
    let is_next = |trace: &&mut TraceFile| trace.next.is_some();
    while let Some(trace) = traces.iter_mut().filter(is_next).min_by_key(|trace| trace.us) {
        let (us, node) = (trace.us, trace.node);
        if let Some(line) = trace.next.take() {
            recorder.record_line(us, node, &line);
        }
        trace.advance()?;
        if let Some(Line::Started(_)) = trace.next {
            recorder.end(
                us,
                &[node],
                format!("{} ends.", narration::capital(&narration::nodes(&[node]))),
            );
        }
        for trace in &mut traces {
            if trace.next.is_none() && !trace.is_over && us > trace.us + SILENCE_TIMEOUT_US {
                trace.is_over = true;
                let sentence =
                    format!("The trace of {} ends here.", narration::nodes(&[trace.node]));
                recorder.end(us, &[trace.node], sentence);
            }
        }
        recording.add(&recorder.take(us));
    }
    recording.add(&recorder.take(u64::MAX));
    let nodes: Vec<NodeId> = traces.iter().map(|trace| trace.node).collect();
    Ok(scene(&nodes, begin_us, &recording))
}

fn scene(nodes: &[NodeId], begin_us: u64, recording: &Recording) -> String {
    let names = narration::nodes(nodes);
    let begin = text::date(Duration::from_micros(begin_us));
    let first = recording.first();
    let part = if first > 1 { " It shows the end of the run." } else { "" };
    let comment = format!(
        "This page plays the traces of {names}.{part} The times count from {begin}. A trace does \
         not show when a message arrives, so the ends of the arrows are estimates. The page leaves \
         out heartbeats and idle time."
    );
    let title = format!("What {names} did");
    [
        json!({ "chapter": "Traces" }),
        json!({ "scene": "traces", "title": title }),
        json!({ "t": first, "note": comment }),
    ]
    .map(|line| format!("{line}\n"))
    .concat()
        + &recording.lines()
}

impl TraceFile {
    fn open(path: &Path) -> Result<TraceFile, Error> {
        let failed = |error| Error::Io { path: path.to_owned(), error };
        let lines = Reader::new(File::open(path).map_err(failed)?, LINE_BYTES_MAX);
        let (path, node) = (path.to_owned(), NodeId(u16::MAX));
        let mut trace = TraceFile {
            path,
            lines,
            node,
            members: 0,
            us: 0,
            next: None,
            is_over: false,
            simultaneous: 0,
            unsynced: 0,
        };
        trace.advance()?;
        match trace.next {
            Some(_) => Ok(trace),
            None => Err(trace.wrong(
                "this is no trace of a node from its start on. A node that runs with --trace FILE \
                 writes one",
            )),
        }
    }

    /// Reads the next event and its time. Skips lines before the first start, whose node is
    /// unknown.
    fn advance(&mut self) -> Result<(), Error> {
        let mut start = None;
        while let Some(line) = self.read()? {
            if let Some(why) = self.past_limit(&line) {
                return Err(self.wrong(&format!("line {}: {why}", self.lines.last_line())));
            }
            match line {
                Line::Started(started) => {
                    if self.members > 0 && self.node != started.node {
                        return Err(self.wrong("this file has the traces of several nodes"));
                    }
                    (self.node, self.members) = (started.node, started.members);
                    start = Some(Line::Started(started));
                }
                Line::At(us) => {
                    self.us = self.us.max(us);
                    if start.is_some() {
                        self.next = start;
                        return Ok(());
                    }
                }
                _ if start.is_some() => {
                    return Err(self.wrong(
                        "this trace has no times: the simulator or an earlier release wrote it",
                    ));
                }
                _ if self.members == 0 => {}
                line => {
                    self.next = Some(line);
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    /// Counts a line. Returns an error message if the count is implausibly high for a real node.
    fn past_limit(&mut self, line: &Line) -> Option<String> {
        self.simultaneous += 1;
        match line {
            Line::At(us) if Duration::from_micros(*us) > text::DATE_MAX => {
                return Some("the time is after the year 9999".to_owned());
            }
            Line::Started(started) if started.members > MEMBERS_MAX => {
                return Some(format!("the page shows at most {MEMBERS_MAX} members"));
            }
            Line::At(us) if *us > self.us => self.simultaneous = 0,
            Line::Recorded(..) => self.unsynced += 1,
            Line::Synced(_) | Line::Started(_) => self.unsynced = 0,
            _ => {}
        }
        let is_past = self.simultaneous.max(self.unsynced) > PENDING_MAX;
        is_past.then(|| format!("more than {PENDING_MAX} lines follow without a time or a sync"))
    }

    /// Returns the next line; `None` at the end, which may be torn.
    fn read(&mut self) -> Result<Option<Line>, Error> {
        let line = match self.lines.next() {
            None => return Ok(None),
            Some(Ok(line)) => line,
            Some(Err(ReadError::Line(why))) => return Err(self.wrong(&why.to_string())),
            Some(Err(ReadError::Input(error))) => {
                return Err(Error::Io { path: self.path.clone(), error });
            }
        };
        let number = self.lines.last_line();
        match Line::read(&line) {
            Ok(line) => Ok(Some(line)),
            Err(_) if self.lines.next().is_none() => Ok(None),
            Err(why) => Err(self.wrong(&format!("line {number} is not a line of a trace: {why}"))),
        }
    }

    fn wrong(&self, why: &str) -> Error {
        Error::Wrong { path: self.path.clone(), why: why.to_owned() }
    }
}
