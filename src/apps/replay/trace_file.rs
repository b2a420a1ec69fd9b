//! Reads the trace of one node: its events, each with its time and its annotated details.

use std::fs::File;
use std::io::Seek;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::traces::Error;
use crate::node::trace::annotation::{Annotation, Details, Entry, Fault};
use crate::node::trace::wording::invalid_line;
use crate::node::trace::{LINE_BYTES_MAX, Line};
use crate::paxos::NodeId;
use crate::text::{self, ReadError, Reader};

/// The maximum number of members. The page shows a row for each.
const MEMBERS_MAX: u16 = 64;

/// The maximum number of a node's events with one timestamp, and of its unsynced records. The
/// recorder holds both in memory.
const PENDING_MAX: u32 = 50_000;

/// The maximum number of slots in a takeover. A damaged file may name billions.
const TAKEOVER_SLOTS_MAX: u64 = 1 << 20;

#[derive(Debug)]
pub(crate) enum Event {
    Line(Line, Option<Details>),
    Annotation(Annotation),
}

pub(super) struct TraceFile {
    path: PathBuf,
    lines: Reader<File>,
    /// A second handle, which shares its position with that of `lines`.
    file: File,
    pub(super) node: NodeId,
    pub(super) members: u16,
    /// The time of the next event; at the end, that of the last line.
    pub(super) us: u64,
    /// The next event; `None` at the end.
    pub(super) next: Option<Event>,
    /// The number of events since the time has last advanced.
    simultaneous: u32,
    /// The number of records since the last sync.
    unsynced: u32,
}

impl TraceFile {
    /// Reads up to the first start of the node. Returns `None` if there is none.
    pub(super) fn new(path: &Path, file: File) -> Result<Option<TraceFile>, Error> {
        let failed = |error| Error::Io { path: path.to_owned(), error };
        let mut trace = TraceFile {
            path: path.to_owned(),
            file: file.try_clone().map_err(failed)?,
            lines: Reader::new(file, LINE_BYTES_MAX),
            node: NodeId(u16::MAX),
            members: 0,
            us: 0,
            next: None,
            simultaneous: 0,
            unsynced: 0,
        };
        trace.advance()?;
        Ok(trace.next.is_some().then_some(trace))
    }

    /// Reads the file again from its beginning.
    pub(super) fn rewind(mut self) -> Result<Option<TraceFile>, Error> {
        self.file.rewind().map_err(|error| Error::Io { path: self.path.clone(), error })?;
        TraceFile::new(&self.path, self.file)
    }

    /// Reads the next event and its time. Skips lines before the first start, whose node is
    /// unknown.
    pub(super) fn advance(&mut self) -> Result<(), Error> {
        let mut start = None;
        let mut details = None;
        while let Some(entry) = self.read()? {
            if let Some(why) = self.past_limit(&entry) {
                return Err(self.wrong(&format!("line {}: {why}", self.lines.last_line())));
            }
            let event = match entry {
                Entry::Line(Line::Started(started)) => {
                    if self.members > 0 && self.node != started.node {
                        return Err(self.wrong("the file contains traces from more than one node"));
                    }
                    self.node = started.node;
                    self.members = started.members;
                    start = Some(Line::Started(started));
                    continue;
                }
                Entry::Line(Line::At(us)) => {
                    self.us = self.us.max(us);
                    let Some(start) = start.take() else { continue };
                    if !details.as_ref().is_some_and(|it: &Details| it.has_receipts) {
                        return Err(self.wrong(
                            "the trace does not record when messages arrived, because release \
                             0.5.0 or earlier wrote it; record a new trace in a new file, or \
                             replay this one with release 0.10.0",
                        ));
                    }
                    Event::Line(start, details)
                }
                Entry::Annotation(Annotation::Details(read)) => {
                    details = Some(read);
                    continue;
                }
                _ if start.is_some() => {
                    return Err(self.wrong(
                        "the trace has no timestamps; it was written by the simulator or by an \
                         older release",
                    ));
                }
                _ if self.members == 0 => continue,
                Entry::Line(line) => Event::Line(line, details),
                Entry::Annotation(annotation) => Event::Annotation(annotation),
            };
            self.next = Some(event);
            break;
        }
        Ok(())
    }

    /// Whether the process that wrote the last event has written nothing after it.
    pub(super) fn is_at_exit(&self) -> bool {
        matches!(self.next, None | Some(Event::Line(Line::Started(_), _)))
    }

    /// Counts a line. Returns an error message if the count is implausibly high for a real node.
    fn past_limit(&mut self, entry: &Entry) -> Option<String> {
        self.simultaneous += 1;
        match entry {
            Entry::Line(Line::At(us)) if Duration::from_micros(*us) > text::DATE_MAX => {
                return Some("the timestamp is after the year 9999".to_owned());
            }
            Entry::Line(Line::Started(started)) if started.members > MEMBERS_MAX => {
                return Some(format!("too many members: a replay can show at most {MEMBERS_MAX}"));
            }
            Entry::Annotation(Annotation::Takeover(it))
                if it.end.since(it.first) > TAKEOVER_SLOTS_MAX || !it.noops.is_sorted() =>
            {
                return Some(
                    "invalid leader change record: it covers too many slots, or its no-op slots \
                     are not sorted"
                        .to_owned(),
                );
            }
            Entry::Annotation(Annotation::Fault(Fault::EmptySlots(slots)))
                if !slots.is_sorted() =>
            {
                return Some(
                    "invalid fault injection record: the list of slots to skip is not sorted"
                        .to_owned(),
                );
            }
            Entry::Line(Line::At(us)) if *us > self.us => self.simultaneous = 0,
            Entry::Line(Line::Recorded(..)) => self.unsynced += 1,
            Entry::Line(Line::Synced(_) | Line::Started(_)) => self.unsynced = 0,
            _ => {}
        }
        let is_past = self.simultaneous.max(self.unsynced) > PENDING_MAX;
        is_past.then(|| {
            format!(
                "cannot replay a trace that has more than {PENDING_MAX} lines with the same \
                 timestamp or more than {PENDING_MAX} records between fsyncs"
            )
        })
    }

    /// Returns the next line; `None` at the end, which may be torn.
    fn read(&mut self) -> Result<Option<Entry>, Error> {
        let line = match self.lines.next() {
            None => return Ok(None),
            Some(Ok(line)) => line,
            Some(Err(ReadError::Line(why))) => return Err(self.wrong(&why.to_string())),
            Some(Err(ReadError::Input(error))) => {
                return Err(Error::Io { path: self.path.clone(), error });
            }
        };
        let number = self.lines.last_line();
        match Entry::read(&line) {
            Ok(entry) => Ok(Some(entry)),
            Err(_) if self.lines.next().is_none() => Ok(None),
            Err(why) => Err(self.wrong(&invalid_line(number, &why))),
        }
    }

    pub(super) fn wrong(&self, why: &str) -> Error {
        Error::Wrong { path: self.path.clone(), why: why.to_owned() }
    }
}

#[cfg(test)]
mod tests {
    use crate::apps::replay::traces;

    const STARTED: &str = concat!(
        r#"{"started":{"node":0,"incarnation":1,"promised":null,"chain":null,"mark":0,"#,
        r#""pledges":0,"incarnations":[],"applied":0,"members":3}}"#
    );

    /// Fails if a process without receipts is replayed, even after one that has them.
    #[test]
    fn trace_without_receipts_is_rejected() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("0.trace");
        let replay = |text: &str| {
            std::fs::write(&path, text).expect("written");
            traces::lines(std::slice::from_ref(&path)).map_err(|error| error.to_string())
        };
        let start = |details: &str| format!("{STARTED}\n{details}{{\"at\":1}}\n");
        let current = start("{\"details\":{\"has_receipts\":true}}\n");
        assert!(replay(&current).expect("a scene").contains("Node 0 starts"));
        for old in [start(""), start("{\"details\":{\"values\":[]}}\n"), current + &start("")] {
            let why = replay(&old).expect_err(&old);
            assert!(why.contains("0.trace: ") && why.contains("release 0.5.0 or earlier"), "{why}");
        }
    }
}
