//! Reads the trace of a running node while it grows.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use rustix::fs::{FallocateFlags, fallocate};

use crate::apps::replay::trace_file::Event;
use crate::node::trace::Line;
use crate::node::trace::annotation::{Annotation, Details, Entry};

/// Maximum bytes of already-read trace data that may still occupy disk space.
const READ_BYTES_MAX: u64 = 4 << 20;

/// An incremental reader of one node's trace file.
#[derive(Debug, Default)]
pub(super) struct TraceReader {
    path: PathBuf,
    file: Option<File>,
    /// Whether to punch a hole over the bytes already read, to free their disk space.
    frees: bool,
    read: u64,
    freed: u64,
    /// The bytes of an incomplete last line.
    rest: Vec<u8>,
    us: u64,
    start: Option<Line>,
    details: Option<Details>,
    /// Events with their times, not yet merged with the events of other nodes.
    pub(super) events: VecDeque<(u64, Event)>,
}

impl TraceReader {
    /// Follows a file that need not exist yet.
    pub(super) fn new(path: PathBuf, frees: bool) -> TraceReader {
        TraceReader { path, frees, ..TraceReader::default() }
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Reads the lines appended since the last call, and queues their events.
    ///
    /// # Errors
    ///
    /// If the file cannot be read, or has a line that is not a trace event.
    pub(super) fn read(&mut self) -> io::Result<()> {
        if self.file.is_none() {
            self.file = File::options().read(true).write(true).open(&self.path).ok();
        }
        let Some(file) = &mut self.file else { return Ok(()) };
        self.read += file.read_to_end(&mut self.rest)? as u64;
        let end = self.rest.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
        let lines: Vec<u8> = self.rest.drain(..end).collect();
        for line in lines.split_inclusive(|byte| *byte == b'\n') {
            let mut event = None;
            match Entry::read(line).map_err(io::Error::other)? {
                Entry::Line(Line::At(us)) => {
                    self.us = self.us.max(us);
                    event = self.start.take().map(|start| Event::Line(start, self.details.take()));
                }
                // The details and the time of a start follow it.
                Entry::Line(start @ Line::Started(_)) => self.start = Some(start),
                Entry::Line(line) => event = Some(Event::Line(line, self.details.take())),
                Entry::Annotation(Annotation::Details(details)) => self.details = Some(details),
                Entry::Annotation(annotation) => event = Some(Event::Annotation(annotation)),
            }
            self.events.extend(event.map(|event| (self.us, event)));
        }
        if self.frees && self.read > self.freed + READ_BYTES_MAX {
            let hole = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
            // Without hole punching, the file keeps its disk space until the node exits.
            let _ = fallocate(file, hole, 0, self.read);
            self.freed = self.read;
        }
        Ok(())
    }
}
