//! The file of results: one line `ID YES NO` for each poll, in order and without gaps.
//!
//! The file is a client's only durable state: its last line determines which results to fetch next.
//! Each line is synced before the client writes another line or contacts the cluster. A crash can
//! therefore tear only the last line, which then lacks its line end, or contains zeros after a
//! power cut. A torn line is completed when its result is fetched again.
//!
//! The client never writes to a file that does not hold results. The client tolerates an editor's
//! changes: a byte order mark, CR LF, or a missing last line end.
//!
//! A lock on a second file, `NAME.lock`, excludes other processes. That file is never removed.

use std::collections::VecDeque;
use std::ffi::OsString;
use std::fs::{File, OpenOptions};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::path::{Path, PathBuf};

use encoding_rs::{Encoding, UTF_8};

use crate::services::poll::{PollId, Tally};
use crate::storage::disk::lock::{Lock, Refusal};
use crate::storage::disk::{sync, verdict};

/// An open and locked file of results.
#[derive(Debug)]
pub struct Results {
    path: PathBuf,
    file: File,
    content: Content,
    _lock: Lock,
}

/// The reason why a file of results cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ResultError {
    /// Another process uses the file.
    #[error("{}: the file is in use by another client{}", path.display(), by(*.holder))]
    Held {
        /// The path of the file.
        path: PathBuf,
        /// The id of that process, if it is known.
        holder: Option<u32>,
    },
    /// The file holds data that no client wrote.
    #[error(
        "{}: line {line} is invalid or out of order. Either this is not a poll results file, or it \
         has been edited. The file was left unchanged; pass a different file with --results",
        path.display()
    )]
    Foreign {
        /// The path of the file.
        path: PathBuf,
        /// The number of the first wrong line, counted from 1.
        line: usize,
    },
    /// The disk returned an error.
    #[error("{}", verdict::line(path, error))]
    Io {
        /// The path of the file.
        path: PathBuf,
        /// The error of the disk.
        error: io::Error,
    },
    /// The cluster has another result for a poll of the file, or does not know the poll.
    #[error(
        "{} belongs to a different cluster: its result for poll {poll} differs from the result in \
         this cluster. The file was left unchanged; pass a different file with --results",
        path.display()
    )]
    OtherCluster {
        /// The path of the file.
        path: PathBuf,
        /// The poll with the different result.
        poll: PollId,
    },
    /// An editor saved the file in UTF-16.
    #[error(
        "{}: the file is encoded as UTF-16 and was left unchanged; convert it to UTF-8",
        path.display()
    )]
    Utf16 {
        /// The path of the file.
        path: PathBuf,
    },
    /// The lock file exists already and is used for something else.
    #[error(
        "{}: the file already exists and is not a lock file. It was left unchanged; pass a \
         different file with --results", path.display()
    )]
    ForeignLock {
        /// The path of the lock file.
        path: PathBuf,
    },
}

/// The number of last results that are compared with those of the cluster.
const RECENT_MAX: usize = 64;

/// The maximum bytes in a line: three numbers, or the zeros that a power cut left in their place.
const LINE_MAX: u64 = 80;

#[derive(Debug, Default, PartialEq, Eq)]
struct Content {
    recent: VecDeque<StoredResult>,
    /// The beginning of a last line that was torn or has no end.
    torn: Vec<u8>,
    /// The number of trailing bytes to truncate before the next write, such as zeros after a crash.
    excess: u64,
    /// The length of the file, in bytes.
    len: u64,
}

/// One line of the results file: a poll and its numbers of yes and no votes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoredResult {
    /// The id of the poll.
    pub poll: PollId,
    /// The number of yes votes.
    pub yes: u64,
    /// The number of no votes.
    pub no: u64,
}

impl Results {
    /// Opens or creates the file.
    ///
    /// # Errors
    ///
    /// Fails if another process uses the file, if it does not hold results, or if the disk fails.
    pub fn open(path: &Path) -> Result<Results, ResultError> {
        let failed = |error| ResultError::Io { path: path.to_owned(), error };
        let path = &real(path).map_err(failed)?;
        // The file is checked before a lock file is created beside it.
        if path.exists() {
            read(path)?;
        }
        let lock = take_lock(path)?;
        let file = OpenOptions::new().read(true).append(true).create(true).open(path);
        let file = file.map_err(failed)?;
        let content = read(path)?;
        // An earlier process may have ended before it synced its last line.
        sync::data(&file).map_err(failed)?;
        sync::folder(sync::parent(path)).map_err(failed)?;
        Ok(Results { path: path.clone(), file, content, _lock: lock })
    }

    /// Returns the poll of the last complete line.
    #[must_use]
    pub fn last(&self) -> PollId {
        self.content.recent.back().map_or(PollId(0), |result| result.poll)
    }

    /// Returns the results of the last lines, in order.
    pub fn recent(&self) -> impl Iterator<Item = StoredResult> {
        self.content.recent.iter().copied()
    }

    /// Returns the error for a file whose result of this poll differs from the cluster's.
    #[must_use]
    pub fn of_another_cluster(&self, poll: PollId) -> ResultError {
        ResultError::OtherCluster { path: self.path.clone(), poll }
    }

    /// Appends a result and syncs it to disk. A result that the file already has is ignored.
    ///
    /// # Errors
    ///
    /// Fails on a disk error, after which the file must not be used again. Also fails if the file
    /// holds only the beginning of a different result.
    pub fn append(&mut self, tally: &Tally) -> Result<(), ResultError> {
        if tally.poll <= self.last() {
            return Ok(());
        }
        let line = format!("{} {} {}\n", tally.poll, tally.yes, tally.no);
        let rest = match line.as_bytes().strip_prefix(self.content.torn.as_slice()) {
            Some(rest) => rest,
            // Without a complete line, the digits may be foreign data that must be preserved.
            None if self.content.recent.is_empty() => {
                return Err(self.of_another_cluster(tally.poll));
            }
            None => {
                self.content.excess += self.content.torn.len() as u64;
                line.as_bytes()
            }
        };
        self.write(rest).map_err(|error| ResultError::Io { path: self.path.clone(), error })?;
        self.content.torn.clear();
        self.content.push_recent(StoredResult { poll: tally.poll, yes: tally.yes, no: tally.no });
        Ok(())
    }

    fn write(&mut self, rest: &[u8]) -> io::Result<()> {
        if self.content.excess > 0 {
            self.file.set_len(self.content.len - self.content.excess)?;
            self.content.excess = 0;
        }
        self.file.write_all(rest)?;
        sync::data(&self.file)
    }
}

impl Content {
    /// Reads a file of results. Returns the number of the first wrong line, if any, counted from 1.
    fn read(mut file: impl BufRead) -> io::Result<Result<Content, usize>> {
        let mut content = Content::default();
        if let Some((_, mark_bytes)) = Encoding::for_bom(file.fill_buf()?) {
            file.consume(mark_bytes);
            content.len = mark_bytes as u64;
        }
        for number in 1.. {
            let mut line = Vec::new();
            let read = file.by_ref().take(LINE_MAX).read_until(b'\n', &mut line)?;
            if read == 0 {
                break;
            }
            let last = content.recent.back().map_or(PollId(0), |result| result.poll);
            if let Some(result) = StoredResult::parse(&line).filter(|result| result.poll > last) {
                content.push_recent(result);
            } else if file.fill_buf()?.is_empty() {
                let Some(torn) = torn(&line) else { return Ok(Err(number)) };
                content.torn = torn.to_vec();
                content.excess = (line.len() - torn.len()) as u64;
            } else {
                return Ok(Err(number));
            }
            content.len += read as u64;
        }
        Ok(Ok(content))
    }

    fn push_recent(&mut self, result: StoredResult) {
        if self.recent.len() == RECENT_MAX {
            self.recent.pop_front();
        }
        self.recent.push_back(result);
    }
}

impl StoredResult {
    /// Returns the result in a complete line. An editor may have added a CR or blanks at its end.
    fn parse(line: &[u8]) -> Option<StoredResult> {
        let line = std::str::from_utf8(line.strip_suffix(b"\n")?).ok()?;
        let words: Vec<&str> = line.trim_ascii_end().split(' ').collect();
        let [poll, yes, no] = words.as_slice() else { return None };
        let is_number = |word: &&str| word.bytes().all(|byte| byte.is_ascii_digit());
        let [poll, yes, no] =
            [poll, yes, no].map(|word| Some(*word).filter(is_number)?.parse::<u64>().ok());
        Some(StoredResult { poll: PollId(poll?), yes: yes?, no: no? })
    }
}

/// Returns the beginning of a result from a torn last line, without any zeros after it. Returns
/// `None` if the line cannot be a torn result.
fn torn(line: &[u8]) -> Option<&[u8]> {
    let is_of_result = |byte: &u8| byte.is_ascii_digit() || *byte == b' ';
    let end = line.iter().position(|byte| !is_of_result(byte)).unwrap_or(line.len());
    let (torn, rest) = line.split_at(end);
    // A line that has a line end and no zeros is complete, not torn.
    let zeros = rest.strip_suffix(b"\n").filter(|zeros| !zeros.is_empty()).unwrap_or(rest);
    (line.len() < LINE_MAX as usize && zeros.iter().all(|byte| *byte == 0)).then_some(torn)
}

fn read(path: &Path) -> Result<Content, ResultError> {
    let failed = |error| ResultError::Io { path: path.to_owned(), error };
    let mut file = BufReader::new(File::open(path).map_err(failed)?);
    let start = file.fill_buf().map_err(failed)?;
    if Encoding::for_bom(start).is_some_and(|(encoding, _)| encoding != UTF_8) {
        return Err(ResultError::Utf16 { path: path.to_owned() });
    }
    let content = Content::read(file).map_err(failed)?;
    content.map_err(|line| ResultError::Foreign { path: path.to_owned(), line })
}

/// Returns the path without symbolic links, so that each file has only one lock.
fn real(path: &Path) -> io::Result<PathBuf> {
    match path.canonicalize() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let name = path.file_name().ok_or(error)?;
            Ok(sync::parent(path).canonicalize()?.join(name))
        }
        found => found,
    }
}

/// Locks the file beside the results. An existing lock file may contain only a process id.
fn take_lock(path: &Path) -> Result<Lock, ResultError> {
    let mut beside = OsString::from(path.as_os_str());
    beside.push(".lock");
    let beside = PathBuf::from(beside);
    let mut start = Vec::new();
    if let Ok(file) = File::open(&beside) {
        let read = file.take(LINE_MAX).read_to_end(&mut start);
        read.map_err(|error| ResultError::Io { path: beside.clone(), error })?;
    }
    if !start.trim_ascii_end().iter().all(u8::is_ascii_digit) {
        return Err(ResultError::ForeignLock { path: beside });
    }
    Lock::take(&beside).map_err(|refusal| match refusal {
        Refusal::Held(holder) => ResultError::Held { path: path.to_owned(), holder },
        Refusal::Io(error) => ResultError::Io { path: beside, error },
    })
}

fn by(holder: Option<u32>) -> String {
    holder.map_or_else(String::new, |holder| format!(" (process {holder})"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tally(poll: u64) -> Tally {
        Tally { poll: PollId(poll), yes: 2, no: 10, abstained: 3 }
    }

    fn read(path: &Path) -> String {
        String::from_utf8(std::fs::read(path).expect("it is there")).expect("text")
    }

    /// Fails if a torn line is accepted or damages the next, if zeros remain, or if a line repeats.
    #[test]
    fn a_torn_last_line_is_completed() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("results");
        let mut results = Results::open(&path).expect("made");
        assert_eq!(results.last(), PollId(0));
        for poll in [1, 2, 2, 1, 5] {
            results.append(&tally(poll)).expect("written");
        }
        drop(results);
        let content = "1 2 10\n2 2 10\n5 2 10\n";
        assert_eq!(read(&path), content);
        for end in 14..content.len() {
            for zeros in ["", "\0", "\0\0\n"] {
                let torn = content[..end].to_owned() + zeros;
                std::fs::write(&path, &torn).expect("written");
                let mut results = Results::open(&path).expect("a torn line is no harm");
                assert_eq!((results.last(), read(&path)), (PollId(2), torn), "{end} {zeros:?}");
                results.append(&tally(5)).expect("written");
                results.append(&tally(6)).expect("written");
                assert_eq!(read(&path), format!("{content}6 2 10\n"), "{end} {zeros:?}");
            }
        }
        assert_eq!(Results::open(&path).expect("whole").last(), PollId(6));
    }

    /// Fails if a CR makes a line wrong, if a line without an end is lost, or if the byte order
    /// mark is taken for data or left out of the length.
    #[test]
    fn a_file_that_an_editor_saved_is_read() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("results");
        let cases = [
            ("1 2 10\r\n2 2 10\r\n", 2, "1 2 10\r\n2 2 10\r\n5 2 10\n"),
            ("\u{feff}1 2 10\n5 2 1\0", 1, "\u{feff}1 2 10\n5 2 10\n"),
            ("1 2 10\n5 2 10", 1, "1 2 10\n5 2 10\n"),
            ("1 2 10 \r\n5 2 10", 1, "1 2 10 \r\n5 2 10\n"),
            ("\u{feff}", 0, "\u{feff}5 2 10\n"),
        ];
        for (saved, last, completed) in cases {
            std::fs::write(&path, saved).expect("written");
            let mut results = Results::open(&path).expect(saved);
            assert_eq!((results.last(), read(&path).as_str()), (PollId(last), saved));
            results.append(&tally(5)).expect("written");
            assert_eq!(read(&path), completed);
        }
        std::fs::write(&path, b"\xff\xfe1\0 \0").expect("written");
        let error = Results::open(&path).expect_err("UTF-16");
        assert!(error.to_string().contains("convert it to UTF-8"), "{error}");
    }

    /// Fails if a file that does not hold results is shortened, written to, or locked.
    #[test]
    fn what_is_no_file_of_results_is_left_alone() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("results");
        let zeros = "\0".repeat(4096);
        let cases = [
            ("hello\n", 1),
            ("hello", 1),
            ("{\"budget\": 12000}", 1),
            ("1 2 3\n1 2 3\n", 2),
            ("1 2\n", 1),
            ("1 2 3\n\n4 5", 2),
            ("2 -1 3\n", 1),
            ("2 +1 3\n", 1),
            ("1 2 3\r2 3 4\r", 1),
            ("1 2 3\nno result", 2),
            (&zeros, 1),
        ];
        for (content, bad) in cases {
            std::fs::write(&path, content).expect("written");
            let error = Results::open(&path).expect_err(content);
            assert!(matches!(error, ResultError::Foreign { line, .. } if line == bad), "{error}");
            assert_eq!(read(&path), content);
            assert_eq!(std::fs::read_dir(folder.path()).expect("a folder").count(), 1);
        }
        let (lock, content) = (folder.path().join("new.lock"), "version = 4\n");
        std::fs::write(&lock, content).expect("written");
        let error = Results::open(&folder.path().join("new")).expect_err("somebody's lock file");
        assert!(matches!(error, ResultError::ForeignLock { .. }), "{error}");
        assert_eq!(read(&lock), content);
    }

    /// Fails if a foreign number is completed to a result or removed, if a torn line damages the
    /// next one, or if results are forgotten before they are compared.
    #[test]
    fn results_of_another_cluster_stay() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("results");
        for content in ["1 2", "2024"] {
            std::fs::write(&path, content).expect("written");
            let mut results = Results::open(&path).expect("it may be torn");
            let error = results.append(&tally(2)).expect_err("another result");
            assert!(matches!(error, ResultError::OtherCluster { .. }), "{error}");
            assert_eq!(read(&path), content);
        }
        std::fs::write(&path, "1 2 10\n99").expect("written");
        Results::open(&path).expect("torn").append(&tally(2)).expect("written");
        assert_eq!(read(&path), "1 2 10\n2 2 10\n");
        let lines: String = (1..=70).map(|poll| format!("{poll} 2 10\n")).collect();
        std::fs::write(&path, lines).expect("written");
        let recent: Vec<u64> =
            Results::open(&path).expect("made").recent().map(|it| it.poll.0).collect();
        assert_eq!(recent, (7..=70).collect::<Vec<_>>());
    }

    /// Fails if the lock depends on the given path, so that two paths to one file have two locks.
    #[test]
    fn one_process_a_file() {
        let folder = tempfile::tempdir().expect("a folder");
        let (path, link) = (folder.path().join("results"), folder.path().join("link"));
        let held = Results::open(&path).expect("made");
        std::os::unix::fs::symlink(&path, &link).expect("a link");
        for path in [&path, &link] {
            let error = Results::open(path).expect_err("it is held");
            assert!(matches!(&error, ResultError::Held { holder: Some(_), .. }), "{error}");
        }
        drop(held);
        Results::open(&link).expect("free again");
    }
}
