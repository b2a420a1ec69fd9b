//! The executed log as a text file for people. Each line is `SLOT SENDER: text`.
//!
//! The file is only a copy of the store. No node reads the file to find out what was decided, so
//! the file is never synced. At each start its lines are compared with the log, and only the
//! missing lines are appended. So no line is missing or doubled. A file that contradicts the log
//! belongs to another cluster, or was edited: it is refused and stays unchanged. The file is never
//! changed before its whole content has been compared, because a mistyped path may name any file of
//! the user.
//!
//! The file may have changed between two starts. The node handles these cases:
//!
//! - A crash tore the last line: the torn part is cut off.
//! - The file is ahead of a restarted node: the node learns the missing decisions again, and
//!   compares each of them with the file.
//! - The file was rotated, by moving it away or by copying and truncating it. If its first line
//!   begins with a slot number, the file continues the log from that slot.
//! - The file is missing or empty: a restarted node writes the whole log, and a running node
//!   continues with the next line.

use std::fs::{self, File, TryLockError};
use std::io::{self, BufReader, ErrorKind, Read, Seek, Write};
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use crate::paxos::Slot;
use crate::text::escape::{is_harmful, print};
use crate::wire::client::Entry;

/// Formats an archive entry as a line without its end. Returns `None` if there is no such line.
pub type LineOf = fn(&Entry) -> Option<String>;

/// The reason why a log file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The file cannot be opened or read.
    #[error("{}: {error}", path.display())]
    Io {
        /// The path of the file.
        path: PathBuf,
        /// The cause.
        error: io::Error,
    },
    /// Another process writes this file.
    #[error("{}: another node writes this file. Give each node its own --log-file", .0.display())]
    Busy(PathBuf),
    /// The file contradicts the log that this node has executed.
    #[error(
        "log file {}: line {line} is \"{found}\", but this cluster has executed \"{executed}\". \
         Move the file away: the node then writes a new one",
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
    /// The lines that the file held at the start and that are not compared yet.
    held: Option<Held>,
    /// The part of the file behind its last line end, which is neither compared nor cut off yet.
    torn: Option<Range<u64>>,
    /// The number of lines that were compared or taken.
    lines: u64,
    /// The first slot of the next archive page.
    next: Slot,
    /// The lines that are not written yet.
    unwritten: Vec<u8>,
    /// The part of the first unwritten line that a failed write left in the file.
    begun: Option<Begun>,
}

/// The whole lines of the file that are not compared yet, from byte `at` to byte `end`.
#[derive(Debug)]
struct Held {
    reader: BufReader<File>,
    at: u64,
    end: u64,
}

/// The beginning of a line in the file.
#[derive(Debug)]
struct Begun {
    bytes: usize,
    /// The length of the file including this beginning.
    end: u64,
}

/// The maximum number of bytes that an error quotes from a line.
const SHOWN_BYTES: usize = 160;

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
        let next = first_slot(&file).map_err(failed)?;
        let mut reader = BufReader::new(file.try_clone().map_err(failed)?);
        reader.rewind().map_err(failed)?;
        Ok(LogFile {
            path: path.to_owned(),
            file,
            line_of,
            held: (whole > 0).then_some(Held { reader, at: 0, end: whole }),
            torn: (whole < length).then_some(whole..length),
            lines: 0,
            next,
            unwritten: Vec::new(),
            begun: None,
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

    /// Takes a page of the archive with all entries below `next`. Compares the entries with the
    /// lines in the file, and keeps the rest for the next write.
    ///
    /// # Errors
    ///
    /// If the file holds a different line, or cannot be read.
    pub(crate) fn take(&mut self, next: Slot, entries: &[Entry]) -> Result<(), Error> {
        for mut line in entries.iter().filter_map(self.line_of) {
            line.push('\n');
            self.lines += 1;
            if !self.is_held(&line)? {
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
            self.begun = Some(Begun { bytes: written - whole, end: length(&self.file)? });
        }
        Err(error)
    }

    /// Continues in a new file if this one was moved away or removed. Returns false if the file is
    /// still in its place.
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
            return Err(failed(io::Error::other("the file that took its place is not empty")));
        }
        self.file = file;
        self.torn = None;
        self.begun = None;
        Ok(true)
    }

    /// Returns whether this line equals the next one that the file held at the start. Returns false
    /// if no such line is left.
    fn is_held(&mut self, line: &str) -> Result<bool, Error> {
        let Some(held) = &mut self.held else { return Ok(false) };
        let failed = |error| Error::Io { path: self.path.clone(), error };
        // Reads only as many bytes as `line` has: a foreign file may hold longer lines.
        let bytes = (line.len() as u64).min(held.end - held.at);
        let mut found = vec![0; bytes as usize];
        match held.reader.read_exact(&mut found) {
            Ok(()) => (),
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => {
                // Somebody has just truncated the file. The log continues from here.
                (self.held, self.torn) = (None, None);
                return Ok(false);
            }
            Err(error) => return Err(failed(error)),
        }
        if found != line.as_bytes() {
            let mut shown = [0; SHOWN_BYTES];
            let count = held.reader.get_ref().read_at(&mut shown, held.at).map_err(failed)?;
            return Err(self.differs(&shown[..count], line));
        }
        held.at += bytes;
        if held.at == held.end {
            self.held = None;
        }
        Ok(true)
    }

    /// Cuts off the torn end of the file. The torn part must be the beginning of this line, which
    /// is the first one to write.
    fn cut_torn_end(&mut self, line: &str) -> Result<(), Error> {
        let Some(torn) = self.torn.take() else { return Ok(()) };
        let failed = |error| Error::Io { path: self.path.clone(), error };
        if !is_beginning(&self.file, &torn, line.as_bytes()).map_err(failed)? {
            let mut shown = [0; SHOWN_BYTES];
            let count = self.file.read_at(&mut shown, torn.start).map_err(failed)?;
            return Err(self.differs(&shown[..count], line));
        }
        self.file.set_len(torn.start).map_err(failed)
    }

    fn differs(&self, found: &[u8], executed: &str) -> Error {
        Error::Differs {
            path: self.path.clone(),
            line: self.lines,
            found: first_line(found),
            executed: first_line(executed.as_bytes()),
        }
    }
}

/// Opens a file of lines for appending, or creates it.
///
/// # Errors
///
/// If the file cannot be opened or is not a regular file, or if another process writes it.
pub(crate) fn open_to_append(path: &Path) -> Result<File, Error> {
    let failed = |error| Error::Io { path: path.to_owned(), error };
    if fs::metadata(path).is_ok_and(|found| !found.is_file()) {
        return Err(failed(io::Error::other("not a plain file")));
    }
    let file = File::options().read(true).append(true).create(true).open(path);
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

/// Returns the slot number at the beginning of the file, or slot 0 if there is no number.
fn first_slot(file: &File) -> io::Result<Slot> {
    let mut start = [0; 24];
    let count = file.read_at(&mut start, 0)?;
    let number = start[..count].split(|byte| !byte.is_ascii_digit()).next().unwrap_or_default();
    let number = std::str::from_utf8(number).ok().and_then(|number| number.parse().ok());
    Ok(Slot(number.unwrap_or(0)))
}

/// Returns whether this part of the file is a torn version of the line: its beginning, followed by
/// zeros where data did not reach the disk.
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

/// Returns the first line of these bytes, shortened and escaped for people.
fn first_line(bytes: &[u8]) -> String {
    let line = bytes.split(|byte| *byte == b'\n').next().unwrap_or_default();
    let mut shown = String::new();
    print(&mut shown, &line[..line.len().min(SHOWN_BYTES)], is_harmful);
    shown
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn line_of(entry: &Entry) -> Option<String> {
        let text = String::from_utf8_lossy(&entry.body);
        (!text.is_empty()).then(|| format!("{} {text}", entry.slot))
    }

    /// Returns entries for the slots 0 to 4. All but slot 2 have a line.
    fn entries() -> Vec<Entry> {
        let entry = |(slot, text): (u64, &'static str)| Entry {
            slot: Slot(slot),
            body: Bytes::from_static(text.as_bytes()),
        };
        [(0, "a"), (1, "b\u{ef}"), (2, ""), (3, "c"), (4, "d")].map(entry).to_vec()
    }

    const WHOLE: &str = "0 a\n1 b\u{ef}\n3 c\n4 d\n";

    struct Place {
        folder: tempfile::TempDir,
    }

    impl Place {
        fn holding(bytes: &[u8]) -> Place {
            let place = Place { folder: tempfile::tempdir().expect("a folder") };
            fs::write(place.path(), bytes).expect("writes");
            place
        }

        fn path(&self) -> PathBuf {
            self.folder.path().join("a.log")
        }

        /// Runs a node that executes all entries in two pages, and returns the resulting file.
        fn run(&self) -> Result<Vec<u8>, Error> {
            let mut log = LogFile::open(&self.path(), line_of)?;
            for end in [Slot(2), Slot(5)] {
                let first = log.next();
                let page = entries().into_iter().filter(|it| (first..end).contains(&it.slot));
                if first < end {
                    log.take(end, &page.collect::<Vec<_>>())?;
                    log.write().expect("writes");
                }
            }
            assert_eq!((log.next(), log.is_ahead()), (Slot(5), false));
            Ok(fs::read(self.path()).expect("reads"))
        }
    }

    /// Fails if lines are not compared, if a torn end stays, or if the last whole line is cut off.
    #[test]
    fn whatever_a_crash_left_ends_as_the_whole_log() {
        let torn = (0..=WHOLE.len()).map(|end| WHOLE.as_bytes()[..end].to_vec());
        let zeros = [&b"0 a\n"[..], &[0; 100_000]].concat();
        for left in torn.chain([zeros, vec![0; 200_000]]) {
            let place = Place::holding(&left);
            let found = place.run().expect("continues");
            assert_eq!(found, WHOLE.as_bytes(), "from {}", left.escape_ascii());
        }
        let missing = Place::holding(b"");
        fs::remove_file(missing.path()).expect("removes");
        assert_eq!(missing.run().expect("begins"), WHOLE.as_bytes());
    }

    /// Fails if only the beginnings of lines are compared, or if a line is read completely before
    /// it is compared.
    #[test]
    fn a_file_that_contradicts_the_log_is_refused_and_stays() {
        let long = [&b"0 a\n1 "[..], &vec![b'x'; 1 << 20], b"\n"].concat();
        let cases: [(&[u8], &str); 6] = [
            (b"0 b\n", "line 1 is \"0 b\", but this cluster has executed \"0 a\""),
            (b"0 a\n3 c\n", "line 2 is \"3 c\", but this cluster has executed \"1 b\u{ef}\""),
            (b"0 a\n0 a\n", "line 2 is \"0 a\""),
            (b"0 a and more\n", "line 1 is \"0 a and more\""),
            (b"\n", "line 1 is \"\""),
            (&long, "line 2 is \"1 xxxxx"),
        ];
        for (held, expected) in cases {
            let place = Place::holding(held);
            let error = place.run().expect_err("contradicts").to_string();
            assert!(error.contains(expected) && error.len() < 600, "{error}");
            assert_eq!(fs::read(place.path()).expect("reads"), held, "it is left as it was");
        }
    }

    /// Fails if the part behind the last line end is cut off before it is compared, or if only its
    /// first bytes are compared.
    #[test]
    fn a_file_of_somebody_else_stays_byte_for_byte() {
        let others: [&[u8]; 6] = [
            b"{\"budget\": 12000, \"people\": [\"ann\", \"bob\"]}",
            b"notes",
            b"0 a\nand a note",
            b"0 a\n1 b!",
            b"0\0\0 a",
            &[&[0; 100_000][..], b"data"].concat(),
        ];
        for held in others {
            let place = Place::holding(held);
            let error = place.run().expect_err("not its own");
            assert!(matches!(error, Error::Differs { .. }), "{error}");
            assert_eq!(fs::read(place.path()).expect("reads"), held);
        }
    }

    /// Fails if the comparison always begins at slot 0, or if the first slot comes from the file
    /// without a comparison.
    #[test]
    fn a_file_that_was_rotated_is_continued() {
        for (held, whole) in [
            ("1 b\u{ef}\n", "1 b\u{ef}\n3 c\n4 d\n"),
            ("3 c\n4", "3 c\n4 d\n"),
            ("4 d\n", "4 d\n"),
            ("", WHOLE),
        ] {
            let place = Place::holding(held.as_bytes());
            assert_eq!(place.run().expect("continues"), whole.as_bytes(), "from {held:?}");
        }
        let other = Place::holding(b"3 x\n");
        assert!(other.run().expect_err("contradicts").to_string().contains("executed \"3 c\""));
    }

    /// Fails if new lines go into the moved file, or if the file that took its place is
    /// overwritten.
    #[test]
    fn a_running_node_goes_on_in_a_new_file_when_asked() {
        let place = Place::holding(b"");
        let (path, old) = (place.path(), place.folder.path().join("a.log.1"));
        let mut log = LogFile::open(&path, line_of).expect("opens");
        log.take(Slot(1), &entries()[..1]).expect("new");
        log.write().expect("writes");
        assert!(!log.reopen().expect("the same file"));
        fs::rename(&path, &old).expect("moves");
        log.take(Slot(2), &entries()[1..2]).expect("new");
        log.write().expect("writes");
        fs::write(&path, "mine").expect("writes");
        assert!(log.reopen().is_err());
        fs::remove_file(&path).expect("removes");
        assert!(log.reopen().expect("a new file"));
        log.take(Slot(4), &entries()[2..4]).expect("new");
        log.write().expect("writes");
        assert_eq!(fs::read(&old).expect("reads"), "0 a\n1 b\u{ef}\n".as_bytes());
        assert_eq!(fs::read(&path).expect("reads"), b"3 c\n");
        // The file is rotated by copying and truncating it.
        File::options().write(true).open(&path).and_then(|file| file.set_len(0)).expect("cuts");
        log.take(Slot(5), &entries()[4..]).expect("new");
        log.write().expect("writes");
        assert_eq!(fs::read(&path).expect("reads"), b"4 d\n");
        drop(log);
        assert_eq!(place.run().expect("starts again"), b"4 d\n");
    }

    #[test]
    fn a_file_that_is_ahead_is_compared_as_the_node_learns() {
        let place = Place::holding(WHOLE.as_bytes());
        let mut log = LogFile::open(&place.path(), line_of).expect("opens");
        log.take(Slot(2), &entries()[..2]).expect("the same");
        assert!(log.is_ahead());
        log.take(Slot(4), &entries()[2..4]).expect("the same");
        let other = Entry { slot: Slot(4), body: Bytes::from_static(b"x") };
        assert!(matches!(log.take(Slot(5), &[other]), Err(Error::Differs { line: 4, .. })));
    }

    #[test]
    fn two_nodes_do_not_share_a_file_and_a_folder_is_none() {
        let place = Place::holding(b"");
        let held = LogFile::open(&place.path(), line_of).expect("opens");
        assert!(matches!(LogFile::open(&place.path(), line_of), Err(Error::Busy(_))));
        drop(held);
        assert!(LogFile::open(&place.path(), line_of).is_ok());
        let folder = LogFile::open(place.folder.path(), line_of).expect_err("a folder");
        assert!(folder.to_string().contains("not a plain file"), "{folder}");
    }
}
