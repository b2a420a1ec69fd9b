//! The log file after a cut of the history.
//!
//! The file keeps the lines whose entries are cut, but they can be neither compared nor written
//! again. A file never has a gap: if it lacks such a line, because it ends early or has a hole, it
//! ends there and gets another name. A new file begins with the first entry that the node has.
//!
//! The next write renames the file. If that fails, the node runs on, as after any failed write.

use std::fs;
use std::io::{self, BufRead, Read};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use super::{Error, LOG_TARGET, LogFile, SLOT_BYTES, damaged_part, has_slot, length};
use crate::paxos::Slot;
use crate::text::holes;

/// The lines that a file lacks for good.
#[derive(Clone, Copy, Debug)]
pub(super) struct Gap {
    /// The slot after the file's last intact line.
    from: Slot,
    /// The first slot that the node has.
    first: Slot,
}

/// What follows the intact lines whose entries are cut.
enum Rest {
    /// Nothing.
    End,
    /// A hole or a torn line, which begins in the line at this position.
    Damage(u64),
    /// A line that the node can compare: it is kept, or it is no line of a log at all.
    Comparable,
}

/// The number of bytes at the beginning of a line that are searched for a hole.
const SEARCHED_BYTES: u64 = 32 << 20;

impl LogFile {
    /// Continues at the slot `first`, because the node has no earlier entries. All earlier lines
    /// must be written.
    ///
    /// # Errors
    ///
    /// If the file cannot be read.
    pub(crate) fn skip_to(&mut self, first: Slot) -> Result<(), Error> {
        let rest = self.pass_lines_below(first);
        let rest = rest.map_err(|error| Error::Io { path: self.path.clone(), error })?;
        let from = std::mem::replace(&mut self.next, first);
        // If no line is missing, any damage lies in kept lines, and is repaired like all others.
        if from >= first || matches!(rest, Rest::Comparable) {
            return Ok(());
        }
        if let Rest::Damage(at) = rest {
            self.move_damage(at);
        }
        self.held = None;
        self.torn = None;
        self.lost_start = None;
        self.lines = 0;
        self.gap = Some(Gap { from, first });
        Ok(())
    }

    /// Passes the intact unchecked lines below a slot, and moves `next` beyond the last of them.
    fn pass_lines_below(&mut self, first: Slot) -> io::Result<Rest> {
        if self.lost_start.is_some() {
            return Ok(Rest::Damage(0));
        }
        let mut line = Vec::new();
        while let Some(held) = &mut self.held {
            line.clear();
            held.reader.by_ref().take(SEARCHED_BYTES).read_until(b'\n', &mut line)?;
            let is_damaged = has_lost_bytes(&line);
            let Some(slot) = slot_of(&line).filter(|slot| *slot < first && !is_damaged) else {
                held.reader.seek_relative(-(line.len() as i64))?;
                let at = held.at;
                return self.classify(at, first, is_damaged);
            };
            held.at += line.len() as u64;
            if !line.ends_with(b"\n") {
                held.at += held.reader.skip_until(b'\n')? as u64;
            }
            self.held.take_if(|held| held.at >= held.end);
            self.next = slot.next();
            self.lines += 1;
        }
        match &self.torn {
            Some(torn) => self.classify(torn.start, first, true),
            None => Ok(Rest::End),
        }
    }

    /// Says what the line at this position is, which is not both intact and cut.
    fn classify(&self, at: u64, first: Slot, is_damaged: bool) -> io::Result<Rest> {
        let mut probe = [0; holes::PROBE_BYTES];
        let count = self.file.read_at(&mut probe, at)?;
        let probe = &probe[..count];
        let is_lost = match slot_of(probe) {
            Some(slot) => slot < first,
            // Garbage may have a line end among its first bytes.
            None if at > 0 => is_damaged || holes::is_hole(probe),
            // No line shows that this file is a log, so it must begin like a torn one.
            None => probe.iter().skip_while(|it| it.is_ascii_digit()).all(|it| *it == 0),
        };
        Ok(if is_lost { Rest::Damage(at) } else { Rest::Comparable })
    }

    /// Moves the end of the file, from this position on, to a copy. Without a complete copy the
    /// file stays whole, since it may hold the last copy of lines that are cut.
    fn move_damage(&self, at: u64) {
        let moved = length(&self.file).and_then(|length| {
            if !(1..=damaged_part::COPY_BYTES_MAX).contains(&length.saturating_sub(at)) {
                return Err(io::Error::other("the rest of the file is too large to copy"));
            }
            let (copy, _) = damaged_part::save_copy(&self.file, &self.path, at)?;
            self.file.set_len(at).map(|()| copy)
        });
        let place = match moved {
            Ok(copy) => format!("Moved the rest of the file to {}", copy.display()),
            Err(error) => format!("Failed to move the corrupted part to a separate file: {error}"),
        };
        tracing::warn!(
            target: LOG_TARGET,
            "log file {} is corrupted or incomplete at offset {at}, possibly from a power \
             failure. It cannot be repaired because retention has removed the original entries. \
             {place}",
            self.path.display()
        );
    }

    /// Begins a new file if the next line would follow a gap.
    pub(super) fn end_at_gap(&mut self) -> io::Result<()> {
        let Some(Gap { from, first }) = self.gap else { return Ok(()) };
        // A file that was rotated meanwhile is not this node's to rename.
        self.reopen().map_err(io::Error::other)?;
        if length(&self.file)? > 0 {
            let old = self.unused_name(first);
            fs::rename(&self.path, &old)?;
            tracing::warn!(
                target: LOG_TARGET,
                "renamed the log file (--log-file) to {} and started a new one, because retention \
                 removed slots {from}..{first} before they were written to the file",
                old.display()
            );
            self.reopen().map_err(io::Error::other)?;
        } else if from > Slot(0) {
            tracing::warn!(
                target: LOG_TARGET,
                "the log file starts at slot {first} because retention has removed slots \
                 {from}..{first}"
            );
        }
        self.gap = None;
        Ok(())
    }

    /// Returns `FILE.before-SLOT`, with a further number if that name is taken.
    fn unused_name(&self, first: Slot) -> PathBuf {
        let mut name = self.path.with_added_extension(format!("before-{first}"));
        let mut number = 1;
        while name.symlink_metadata().is_ok() {
            number += 1;
            name = self.path.with_added_extension(format!("before-{first}-{number}"));
        }
        name
    }
}

/// Returns the slot with which a line begins.
fn slot_of(line: &[u8]) -> Option<Slot> {
    let start = &line[..line.len().min(SLOT_BYTES)];
    if !has_slot(start) {
        return None;
    }
    let digits = start.split(|byte| *byte == b' ').next()?;
    str::from_utf8(digits).ok()?.parse().ok().map(Slot)
}

/// Whether the beginning of a line has bytes that no node has written: zeros, or no UTF-8.
fn has_lost_bytes(line: &[u8]) -> bool {
    line.contains(&0) || str::from_utf8(line).is_err_and(|error| error.error_len().is_some())
}
