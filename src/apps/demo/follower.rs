//! Reads the trace of a running node while it grows.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use rustix::fs::{FallocateFlags, fallocate};

use crate::node::trace::Line;

/// The number of bytes that may stay in the file after they were read.
const READ_BYTES_MAX: u64 = 4 << 20;

/// An open trace.
#[derive(Debug)]
pub(super) struct Follower {
    path: PathBuf,
    file: Option<File>,
    /// Whether to free the space of what was read.
    frees: bool,
    read: u64,
    freed: u64,
    /// The part of a line that is there already.
    rest: Vec<u8>,
    us: u64,
    start: Option<Line>,
    /// The events that wait for those of other nodes, with their times.
    pub(super) events: VecDeque<(u64, Line)>,
}

impl Follower {
    /// Follows a file that need not exist yet.
    pub(super) fn new(path: PathBuf, frees: bool) -> Follower {
        let (rest, events) = (Vec::new(), VecDeque::new());
        Follower { path, file: None, frees, read: 0, freed: 0, rest, us: 0, start: None, events }
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Reads what is new.
    ///
    /// # Errors
    ///
    /// If the file cannot be read, or holds something else. The trace ends there.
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
            // Some file systems cannot do this. Then the file takes its space until the node ends.
            let _ = fallocate(file, hole, 0, self.read);
            self.freed = self.read;
        }
        Ok(())
    }
}
