//! Reads the trace of a running node while it grows.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use rustix::fs::{FallocateFlags, fallocate};

use crate::node::trace::Line;

/// Maximum bytes of already-read trace data that may still occupy disk space.
const READ_BYTES_MAX: u64 = 4 << 20;

/// An incremental reader of one node's trace file.
#[derive(Debug)]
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
    /// Events with their times, not yet merged with the events of other nodes.
    pub(super) events: VecDeque<(u64, Line)>,
}

impl TraceReader {
    /// Follows a file that need not exist yet.
    pub(super) fn new(path: PathBuf, frees: bool) -> TraceReader {
        let (rest, events) = (Vec::new(), VecDeque::new());
        TraceReader { path, file: None, frees, read: 0, freed: 0, rest, us: 0, start: None, events }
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
            let line = Line::read(line).map_err(io::Error::other)?;
            match line {
                Line::At(us) => {
                    self.us = self.us.max(us);
                    self.events.extend(self.start.take().map(|start| (self.us, start)));
                }
                Line::Started(_) => self.start = Some(line),
                line => self.events.push_back((self.us, line)),
            }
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
