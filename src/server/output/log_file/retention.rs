//! The log file after a cut of the history.
//!
//! The file keeps the lines whose entries are cut, but they cannot be compared any more. A file
//! never has a gap: if it lacks cut entries, it gets another name, and a new file begins.

use std::fs;
use std::io::{self, BufRead, Read};

use super::{Error, LOG_TARGET, LogFile, SLOT_BYTES, has_slot, length, open_to_append};
use crate::paxos::Slot;

impl LogFile {
    /// Continues at the slot `first`, because the node has no earlier entries.
    ///
    /// # Errors
    ///
    /// If the file cannot be read, or cannot be replaced by a new one.
    pub(crate) fn skip_to(&mut self, first: Slot) -> Result<(), Error> {
        let path = self.path.clone();
        let failed = |error| Error::Io { path: path.clone(), error };
        let end = self.pass_lines_below(first).map_err(failed)?.unwrap_or(self.next);
        self.next = first;
        if self.held.is_some() || end >= first || length(&self.file).map_err(failed)? == 0 {
            return Ok(());
        }
        let mut old = path.clone().into_os_string();
        old.push(format!(".before-{first}"));
        match fs::rename(&path, &old) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(failed(error)),
            Ok(()) | Err(_) => self.file = open_to_append(&path)?,
        }
        (self.torn, self.lost_start, self.begun, self.lines) = (None, None, None, 0);
        tracing::warn!(
            target: LOG_TARGET,
            "the log file ends before slot {end}, and retention has cut the history before slot \
             {first}: this node renames the file to {}, and begins a new one",
            old.display()
        );
        Ok(())
    }

    /// Passes the unchecked lines below a slot. Returns the slot after the last of them.
    fn pass_lines_below(&mut self, first: Slot) -> io::Result<Option<Slot>> {
        let mut end = None;
        while let Some(held) = &mut self.held {
            let mut start = Vec::new();
            held.reader.by_ref().take(SLOT_BYTES as u64).read_to_end(&mut start)?;
            held.reader.seek_relative(-(start.len() as i64))?;
            let digits = start.split(|byte| *byte == b' ').next().filter(|_| has_slot(&start));
            let slot = digits.and_then(|it| str::from_utf8(it).ok()?.parse().ok()).map(Slot);
            let Some(slot) = slot.filter(|slot| *slot < first) else { break };
            held.at += held.reader.skip_until(b'\n')? as u64;
            (end, self.lines) = (Some(slot.next()), self.lines + 1);
            self.held.take_if(|held| held.at >= held.end);
        }
        Ok(end)
    }
}
