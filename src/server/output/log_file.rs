//! The executed log as a human-readable text file. Each line is `SLOT SENDER: text`.
//!
//! The file is only a copy of the store, and recovery never depends on it, so it is never synced.
//! At each start, its lines are compared with the log, and only the missing lines are appended. A
//! file that contradicts the log was edited or belongs to another cluster. Such a file is refused
//! and stays unchanged. The node changes a file only after recognising it as its own, because a
//! mistyped path may name any file of the user.
//!
//! The file may have changed between two starts. The node handles these cases:
//!
//! - A crash tore the last line: the torn part is cut off.
//! - A power cut left a [hole](holes): the node saves a copy of the rest, and rewrites that part.
//!   The lines before the hole prove that the file is this node's. If the hole is in the first
//!   line, the next whole line serves as proof, and the whole log is rewritten.
//! - A line differs from the log in one bit: it is repaired like a hole.
//! - The file is ahead of a restarted node: the node learns the missing decisions again, and
//!   compares each of them with the file.
//! - The file was rotated, by moving it away or by copying and truncating it. If its first line
//!   begins with a slot number, the file continues the log from that slot.
//! - The file is missing or empty: a restarted node writes the whole log, and a running node
//!   continues with the next line.
//! - Retention has cut entries that the file has or lacks: see `retention`.

mod retention;

use std::fs::{self, File, TryLockError};
use std::io::{self, BufReader, ErrorKind, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use super::damaged_part;
use crate::paxos::Slot;
use crate::storage::disk::access;
use crate::text::escape::{is_harmful, print};
use crate::text::holes::{self, LostStart};
use crate::wire::client::Entry;
use retention::Gap;

const LOG_TARGET: &str = "indelible::server::log_writer";

/// Formats an archive entry as a line without a newline. Returns `None` to omit the entry.
pub type LineOf = fn(&Entry) -> Option<String>;

/// The reason why a log file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The file cannot be opened or read.
    #[error("{}", access::line(path, error))]
    Io {
        /// The path of the file.
        path: PathBuf,
        /// The cause.
        error: io::Error,
    },
    /// Another process writes this file.
    #[error(
        "{}: another node is writing to this file. Pass a different --log-file to each node",
        .0.display()
    )]
    Busy(PathBuf),
    /// The file contradicts the log that this node has executed.
    #[error(
        "log file {}: line {line} is \"{found}\", but this cluster applied \"{executed}\". Move \
         the file away, and the node will write a new one",
        path.display()
    )]
    Differs {
        /// The path of the file.
        path: PathBuf,
        /// The number of the line, from 1.
        line: u64,
        /// The line in the file, or its beginning.
        found: String,
        /// The line that the node has executed, or its beginning.
        executed: String,
    },
}

#[derive(Debug)]
pub(crate) struct LogFile {
    path: PathBuf,
    file: File,
    line_of: LineOf,
    /// The file's lines from before this start that still await comparison.
    held: Option<UncheckedLines>,
    /// The bytes after the file's last newline, until they are checked and truncated.
    torn: Option<Range<u64>>,
    /// The content after a hole in the file's first line, until the file is rewritten.
    lost_start: Option<LostStart>,
    /// The number of lines that were compared or queued for writing.
    lines: u64,
    /// The first slot of the next archive page.
    next: Slot,
    /// The lines that are not written yet.
    unwritten: Vec<u8>,
    /// The part of the first unwritten line that a failed write left in the file.
    begun: Option<PartialLine>,
    /// The cut lines that the file lacks, until a new file has begun.
    gap: Option<Gap>,
}

/// The whole lines of the file that are not compared yet, from byte `at` to byte `end`.
#[derive(Debug)]
struct UncheckedLines {
    reader: BufReader<File>,
    at: u64,
    end: u64,
}

/// A partly written line at the end of the file.
#[derive(Debug)]
struct PartialLine {
    bytes: usize,
    /// The length of the file, including the partial line.
    end: u64,
}

/// The maximum number of bytes that an error quotes from a line.
const SHOWN_BYTES: usize = 160;

/// The length from which an almost equal first line shows that a file is this node's.
const PROOF_BYTES: usize = 16;

/// An upper bound for the number of digits in a slot number.
const SLOT_BYTES: usize = 24;

/// The size of the pieces in which a file is searched backwards for its last line end.
const PIECE_BYTES: u64 = 64 << 10;

impl LogFile {
    /// Opens the file, or creates it. Never changes its content.
    ///
    /// # Errors
    ///
    /// If the file cannot be opened or is not a regular file, or if another process writes it.
    pub(crate) fn open(path: &Path, line_of: LineOf) -> Result<LogFile, Error> {
        let failed = |error| Error::Io { path: path.to_owned(), error };
        let file = open_to_append(path)?;
        let Extent { whole, length } = extent(&file).map_err(failed)?;
        let lost_start = holes::lost_start(&file, has_slot).map_err(failed)?;
        let (at, next) = match lost_start {
            None => (0, slot_at(&file, 0).map_err(failed)?),
            Some(LostStart::Line(at)) => (at, slot_at(&file, at).map_err(failed)?),
            Some(LostStart::Fragment) => (whole, Slot(0)),
        };
        let mut reader = BufReader::new(file.try_clone().map_err(failed)?);
        reader.seek(SeekFrom::Start(at)).map_err(failed)?;
        Ok(LogFile {
            path: path.to_owned(),
            file,
            line_of,
            held: (at < whole).then_some(UncheckedLines { reader, at, end: whole }),
            torn: (whole < length).then_some(whole..length),
            lost_start,
            lines: 0,
            next,
            unwritten: Vec::new(),
            begun: None,
            gap: None,
        })
    }

    /// Returns the first slot of the next page.
    pub(crate) fn next(&self) -> Slot {
        self.next
    }

    /// Returns whether the file holds lines that are not compared yet.
    pub(crate) fn is_ahead(&self) -> bool {
        self.held.is_some()
    }

    /// Processes an archive page that ends before slot `next`. Compares its entries with the lines
    /// in the file, and queues the remaining ones for writing. After a hole in the first line,
    /// [`next`](LogFile::next) goes back to slot 0.
    ///
    /// # Errors
    ///
    /// If the file holds a different line, or cannot be read.
    pub(crate) fn take(&mut self, next: Slot, entries: &[Entry]) -> Result<(), Error> {
        for mut line in entries.iter().filter_map(self.line_of) {
            line.push('\n');
            self.lines += 1;
            let is_held = self.is_held(&line)?;
            if self.lost_start.is_some() {
                self.cut_damaged_part(0)?;
                (self.lines, self.next) = (0, Slot(0));
                return Ok(());
            }
            if !is_held {
                self.cut_torn_end(&line)?;
                self.unwritten.extend_from_slice(line.as_bytes());
            }
        }
        self.next = next;
        Ok(())
    }

    /// Writes the unwritten lines. After an error the next call continues where this one stopped.
    ///
    /// # Errors
    ///
    /// If a part could not be written.
    pub(crate) fn write(&mut self) -> io::Result<()> {
        self.end_at_gap()?;
        if self.unwritten.is_empty() {
            return Ok(());
        }
        // A user may have truncated the file to make room. Then the whole line is written again.
        let begun = self.begun.take().filter(|begun| length(&self.file).ok() == Some(begun.end));
        let mut written = begun.map_or(0, |begun| begun.bytes);
        let failed = loop {
            match self.file.write(&self.unwritten[written..]) {
                Ok(0) => break Some(ErrorKind::WriteZero.into()),
                Ok(count) => written += count,
                Err(error) if error.kind() == ErrorKind::Interrupted => (),
                Err(error) => break Some(error),
            }
            if written == self.unwritten.len() {
                break None;
            }
        };
        let whole = last_end(&self.unwritten[..written]);
        self.unwritten.drain(..whole);
        let Some(error) = failed else { return Ok(()) };
        if written > whole {
            self.begun = Some(PartialLine { bytes: written - whole, end: length(&self.file)? });
        }
        Err(error)
    }

    /// Opens a new file if the current one was moved or removed. Returns whether it did.
    ///
    /// # Errors
    ///
    /// If a non-empty file has taken its place, or no file can be created. Then the log continues
    /// in the old file.
    pub(crate) fn reopen(&mut self) -> Result<bool, Error> {
        let path = self.path.clone();
        let failed = |error| Error::Io { path: path.clone(), error };
        let held = self.file.metadata().map_err(failed)?;
        let is_same = |found: fs::Metadata| (found.dev(), found.ino()) == (held.dev(), held.ino());
        if fs::metadata(&path).is_ok_and(is_same) {
            return Ok(false);
        }
        let file = open_to_append(&path)?;
        if length(&file).map_err(failed)? > 0 {
            return Err(failed(io::Error::other(
                "the log file was replaced by a file that is not empty",
            )));
        }
        self.file = file;
        (self.torn, self.lost_start, self.begun) = (None, None, None);
        Ok(true)
    }

    /// Returns whether this line equals the file's next unchecked line. Returns false if no
    /// unchecked line is left, or after a hole.
    fn is_held(&mut self, line: &str) -> Result<bool, Error> {
        let Some(held) = &mut self.held else { return Ok(false) };
        let failed = |error| Error::Io { path: self.path.clone(), error };
        // Reads only as many bytes as `line` has: a foreign file may hold longer lines.
        let bytes = (line.len() as u64).min(held.end - held.at);
        let mut found = vec![0; bytes as usize];
        match held.reader.read_exact(&mut found) {
            Ok(()) => (),
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => {
                // Another process has just truncated the file, so nothing is left to compare.
                (self.held, self.torn, self.lost_start) = (None, None, None);
                return Ok(false);
            }
            Err(error) => return Err(failed(error)),
        }
        if found != line.as_bytes() {
            let at = held.at;
            return self.repair(at, line).map(|()| false);
        }
        held.at += bytes;
        if held.at == held.end {
            self.held = None;
        }
        Ok(true)
    }

    /// Truncates the file's incomplete last line, which must be a prefix of `line`.
    fn cut_torn_end(&mut self, line: &str) -> Result<(), Error> {
        let Some(torn) = self.torn.take() else { return Ok(()) };
        let failed = |error| Error::Io { path: self.path.clone(), error };
        if !is_beginning(&self.file, &torn, line.as_bytes()).map_err(failed)? {
            return self.repair(torn.start, line);
        }
        self.file.set_len(torn.start).map_err(failed)
    }

    /// Handles a line at byte `at` that differs from the executed entry. Truncates the file there
    /// if the difference is a hole left by a power cut or one bit, and refuses the file otherwise.
    fn repair(&mut self, at: u64, executed: &str) -> Result<(), Error> {
        let failed = |error| Error::Io { path: self.path.clone(), error };
        let mut found = vec![0; executed.len() + SHOWN_BYTES.max(holes::PROBE_BYTES)];
        let count = self.file.read_at(&mut found, at).map_err(failed)?;
        found.truncate(count);
        let same = found.iter().zip(executed.as_bytes()).take_while(|(one, other)| one == other);
        let same = same.count();
        let is_own = self.lost_start.is_none() && (at > 0 || same >= holes::SECTOR_BYTES);
        // A short first line of another log may be that close by chance.
        let has_flipped = self.lost_start.is_none()
            && (at > 0 || executed.len() >= PROOF_BYTES)
            && differs_in_one_bit(&found, executed.as_bytes());
        if has_flipped || is_own && holes::is_hole(&found[same..]) {
            return self.cut_damaged_part(at);
        }
        Err(Error::Differs {
            path: self.path.clone(),
            line: self.lines,
            found: first_line(&found),
            executed: first_line(executed.as_bytes()),
        })
    }

    /// Saves a copy of the file from byte `from` on, and truncates the file there. A failed copy
    /// does not stop the node, because the archive has all of these lines.
    fn cut_damaged_part(&mut self, from: u64) -> Result<(), Error> {
        let failed = |error| Error::Io { path: self.path.clone(), error };
        let damaged = length(&self.file).map_err(failed)?.saturating_sub(from);
        let saved = match damaged_part::save_copy(&self.file, &self.path, from) {
            Ok((copy, bytes)) => {
                format!("copied {bytes} bytes of the old contents to {}", copy.display())
            }
            // The file might belong to somebody else, so never truncate it without a copy.
            Err(error) if self.lost_start == Some(LostStart::Fragment) => {
                let why = format!(
                    "the start of the file is corrupted, and backing it up failed: {error}. Move \
                     the file to another location"
                );
                return Err(failed(io::Error::other(why)));
            }
            Err(error) => format!("could not back up the old contents: {error}"),
        };
        self.file.set_len(from).map_err(failed)?;
        tracing::warn!(
            target: LOG_TARGET,
            "log file {} is corrupted, possibly by a power failure or a bit flip. Regenerating \
             {damaged} bytes at offset {from}; {saved}",
            self.path.display()
        );
        (self.held, self.torn, self.lost_start) = (None, None, None);
        Ok(())
    }
}

/// Whether a file begins like a log, or like one after a power cut.
#[cfg(feature = "cli")]
pub(crate) fn may_be_log(path: &Path) -> io::Result<bool> {
    let (file, mut start) = (File::open(path)?, [0; SLOT_BYTES]);
    let count = file.read_at(&mut start, 0)?;
    let is_torn = start[..count].iter().find(|it| !it.is_ascii_digit()).is_none_or(|it| *it == 0);
    Ok(is_torn || has_slot(&start) || holes::lost_start(&file, has_slot)?.is_some())
}

/// Whether a line begins with a slot number and a space.
fn has_slot(line: &[u8]) -> bool {
    let digits = line.iter().take_while(|byte| byte.is_ascii_digit()).count();
    digits > 0 && line.get(digits) == Some(&b' ')
}

/// Opens a file of lines for appending, or creates it. Only its owner can read a new file, because
/// the lines include hidden messages.
///
/// # Errors
///
/// If the file cannot be opened or is not a regular file, or if another process writes it.
pub(crate) fn open_to_append(path: &Path) -> Result<File, Error> {
    let failed = |error| Error::Io { path: path.to_owned(), error };
    if fs::metadata(path).is_ok_and(|found| !found.is_file()) {
        return Err(failed(io::Error::other(
            "cannot be used for output because it is not a regular file",
        )));
    }
    let file = File::options().read(true).append(true).create(true).mode(0o600).open(path);
    let file = file.map_err(failed)?;
    file.try_lock().map_err(|error| match error {
        TryLockError::WouldBlock => Error::Busy(path.to_owned()),
        TryLockError::Error(error) => failed(error),
    })?;
    Ok(file)
}

/// The length of a file in bytes.
pub(crate) struct Extent {
    /// The length up to the last line end.
    pub(crate) whole: u64,
    /// The total length.
    pub(crate) length: u64,
}

/// Returns the length of the file, and the length of its whole lines.
pub(crate) fn extent(file: &File) -> io::Result<Extent> {
    let length = length(file)?;
    let mut whole = length;
    let mut piece = vec![0; PIECE_BYTES as usize];
    while whole > 0 {
        let start = whole.saturating_sub(PIECE_BYTES);
        let bytes = &mut piece[..(whole - start) as usize];
        file.read_exact_at(bytes, start)?;
        match last_end(bytes) {
            0 => whole = start,
            end => return Ok(Extent { whole: start + end as u64, length }),
        }
    }
    Ok(Extent { whole, length })
}

fn length(file: &File) -> io::Result<u64> {
    file.metadata().map(|found| found.len())
}

/// Returns the length of the whole lines in these bytes.
fn last_end(bytes: &[u8]) -> usize {
    bytes.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1)
}

/// Returns the slot number at this position, or slot 0 if there is no number.
fn slot_at(file: &File, at: u64) -> io::Result<Slot> {
    let mut start = [0; SLOT_BYTES];
    let count = file.read_at(&mut start, at)?;
    let number = start[..count].split(|byte| !byte.is_ascii_digit()).next().unwrap_or_default();
    let number = std::str::from_utf8(number).ok().and_then(|number| number.parse().ok());
    Ok(Slot(number.unwrap_or(0)))
}

/// Returns whether this part of the file is a torn version of the line. A torn line is a prefix of
/// the line, followed by zeros where data did not reach the disk.
fn is_beginning(file: &File, part: &Range<u64>, line: &[u8]) -> io::Result<bool> {
    let mut at = part.start;
    let mut rest = line;
    let mut piece = vec![0; PIECE_BYTES as usize];
    while at < part.end {
        let bytes = &mut piece[..(part.end - at).min(PIECE_BYTES) as usize];
        file.read_exact_at(bytes, at)?;
        let same = bytes.iter().zip(rest).take_while(|(one, other)| one == other).count();
        if bytes[same..].iter().any(|byte| *byte != 0) {
            return Ok(false);
        }
        rest = if same == bytes.len() { &rest[same..] } else { &[] };
        at += bytes.len() as u64;
    }
    Ok(true)
}

/// Whether `found` begins with `line`, except for exactly one bit.
fn differs_in_one_bit(found: &[u8], line: &[u8]) -> bool {
    let bits = found.iter().zip(line).map(|(one, other)| (one ^ other).count_ones());
    found.len() >= line.len() && bits.sum::<u32>() == 1
}

/// Returns the first line of these bytes, shortened and escaped for people.
fn first_line(bytes: &[u8]) -> String {
    let line = bytes.split(|byte| *byte == b'\n').next().unwrap_or_default();
    let mut shown = String::new();
    print(&mut shown, &line[..line.len().min(SHOWN_BYTES)], is_harmful);
    shown
}

#[cfg(test)]
mod tests;
