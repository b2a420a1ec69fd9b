//! The trace file: a record of the node's actions as JSON lines, for `audit` and `replay`.
//!
//! The event loop only appends to a buffer in memory, so the trace's disk delays no commit. Another
//! thread writes the buffer to the file: ten times a second, whenever the buffer is large, and at a
//! clean stop. A kill may lose the last tenth of a second. A power cut may lose more, because the
//! file is never synced. The next start truncates an incomplete last line, and appends a start
//! marker. A [hole](holes) stays in the file, because its lines cannot be reconstructed. A file
//! that does not begin like a trace is refused and stays unchanged.
//!
//! After a write error, the trace ends: the node logs the error once and goes on. The trace also
//! ends if its disk is too slow, because a trace with a gap would prove nothing.
//!
//! `demo live` and `--replay` show the last actions of killed nodes, so their nodes write each line
//! at once, from the event loop. Written lines survive a kill without a sync.

mod annotator;
mod formatter;

use std::fs::File;
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Seek, Write};
use std::mem;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use super::log_file::{self, Error, Extent};
use crate::node::trace::annotation::{Entry, TextOf};
use crate::storage::disk::mode;
use crate::text::holes;
use crate::threads;
pub(crate) use annotator::Annotator;
use formatter::Formatter;

const LOG_TARGET: &str = "indelible::server::trace_file";

/// The size in bytes at which the buffer is written at once.
const CHUNK_BYTES: usize = 256 << 10;

/// The longest time before the buffer is written.
const FLUSH_INTERVAL: Duration = Duration::from_millis(100);

/// The maximum size of the buffer in bytes. Only a hanging disk fills the buffer.
const WAITING_BYTES_MAX: usize = 64 << 20;

/// An open trace file with the thread that writes it.
pub(crate) struct TraceFile {
    shared: Arc<Shared>,
    writer: Option<JoinHandle<()>>,
}

struct Shared {
    file: File,
    path: PathBuf,
    /// Whether the event loop writes each line itself. Then there is no thread.
    is_at_once: bool,
    waiting: Mutex<TraceBuffer>,
    flush_due: Condvar,
}

struct TraceBuffer {
    formatter: Formatter,
    lines: Vec<u8>,
    /// Whether more lines may follow. A stop or a failure ends the trace.
    is_open: bool,
}

impl TraceFile {
    /// Opens the file or creates it, and cuts off a torn end. With `text_of`, it gets texts.
    ///
    /// # Errors
    ///
    /// If the file cannot be opened, is not a regular file or not a trace, or is written by another
    /// process; or if the thread cannot be started.
    pub(crate) fn open(
        path: &Path,
        is_at_once: bool,
        text_of: Option<TextOf>,
    ) -> Result<TraceFile, Error> {
        let failed = |error| Error::Io { path: path.to_owned(), error };
        let formatter = Formatter::new(text_of);
        let shared = Arc::new(Shared {
            file: open_own(path)?,
            path: path.to_owned(),
            is_at_once,
            waiting: Mutex::new(TraceBuffer { formatter, lines: Vec::new(), is_open: true }),
            flush_due: Condvar::new(),
        });
        if text_of.is_some() {
            // Only the owner of the store may read the texts of commands.
            mode::set(path).map_err(failed)?;
        }
        if is_at_once {
            return Ok(TraceFile { shared, writer: None });
        }
        let of_writer = Arc::clone(&shared);
        let writer = threads::spawn("trace", move || of_writer.write_all()).map_err(failed)?;
        Ok(TraceFile { shared, writer: Some(writer) })
    }
}

/// The beginning of every trace. The rest of that line holds the state from which the node starts.
const BEGINNING: &[u8] = br#"{"started":{"node":"#;

/// The maximum length of a line in bytes. Most of a line is a message, which fits into a frame.
const LINE_BYTES_MAX: u64 = 16 << 20;

/// Opens a trace or creates it, and cuts off a torn end.
fn open_own(path: &Path) -> Result<File, Error> {
    let failed = |error| Error::Io { path: path.to_owned(), error };
    let file = log_file::open_to_append(path)?;
    let Extent { whole, length } = log_file::extent(&file).map_err(failed)?;
    if !is_trace(&file, whole).map_err(failed)? {
        let why = "this file is not a node trace and was left unchanged; pass a different path to \
            --trace";
        return Err(failed(io::Error::new(ErrorKind::InvalidData, why)));
    }
    if whole < length {
        file.set_len(whole).map_err(failed)?;
    }
    Ok(file)
}

/// Returns whether the file begins like a trace, ignoring a hole in its first line. A file without
/// a complete line must be a prefix of the start marker. A rotated trace may begin with any trace
/// line.
fn is_trace(file: &File, whole: u64) -> io::Result<bool> {
    let mut start = BufReader::new(file);
    start.rewind()?;
    let mut line = Vec::new();
    start.take(LINE_BYTES_MAX).read_until(b'\n', &mut line)?;
    let written = line.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    let is_torn = whole == 0 && BEGINNING.starts_with(&line[..written]);
    let is_line = |line: &[u8]| Entry::read(line).is_ok();
    Ok(is_torn
        || line.starts_with(BEGINNING)
        || is_line(&line)
        || holes::lost_start(file, is_line)?.is_some())
}

/// Writes the buffered lines, and stops the writer thread.
impl Drop for TraceFile {
    fn drop(&mut self) {
        self.shared.waiting().is_open = false;
        self.shared.flush_due.notify_one();
        if let Some(writer) = self.writer.take() {
            // A panic of the writer is already logged.
            let _ = writer.join();
        }
    }
}

impl Shared {
    fn waiting(&self) -> MutexGuard<'_, TraceBuffer> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Lets `write` append lines, unless the trace has ended.
    fn append(&self, write: impl FnOnce(&mut Formatter, &mut Vec<u8>)) {
        let mut waiting = self.waiting();
        let TraceBuffer { formatter, lines, is_open } = &mut *waiting;
        if !*is_open {
            return;
        }
        write(formatter, lines);
        if self.is_at_once {
            formatter.finish(lines);
            *is_open = self.flush(lines);
        } else if lines.len() > WAITING_BYTES_MAX {
            *is_open = false;
            tracing::warn!(
                target: LOG_TARGET,
                "stopped writing the trace file because its disk is too slow; the node keeps \
                 running"
            );
        } else if lines.len() >= CHUNK_BYTES {
            self.flush_due.notify_one();
        }
    }

    /// Writes until the last line is written, or an error occurs.
    fn write_all(&self) {
        let mut chunk = Vec::new();
        let is_early = |it: &mut TraceBuffer| it.is_open && it.lines.len() < CHUNK_BYTES;
        loop {
            let waited =
                self.flush_due.wait_timeout_while(self.waiting(), FLUSH_INTERVAL, is_early);
            let (mut waiting, _) = waited.unwrap_or_else(PoisonError::into_inner);
            let is_last = !waiting.is_open;
            let TraceBuffer { formatter, lines, .. } = &mut *waiting;
            formatter.finish(lines);
            mem::swap(&mut chunk, lines);
            // The event loop must not wait for this disk.
            drop(waiting);
            if !self.flush(&mut chunk) || is_last {
                self.waiting().is_open = false;
                return;
            }
        }
    }

    /// Moves the lines to the file. Returns whether that has succeeded.
    fn flush(&self, lines: &mut Vec<u8>) -> bool {
        if let Err(error) = (&self.file).write_all(lines) {
            tracing::warn!(
                target: LOG_TARGET,
                "stopped writing the trace file {}: {error}; the node keeps \
                 running", self.path.display()
            );
            return false;
        }
        lines.clear();
        true
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    use super::*;
    use crate::node::trace::Line;
    use crate::paxos::{
        AcceptorState, Config, Incarnation, NodeId, Observed, Observer, Slot, Timing,
    };

    const LINE: &[u8] = b"{\"synced\":7}\n";

    fn opened(held: &[u8]) -> (bool, Vec<u8>) {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("a.trace");
        fs::write(&path, held).expect("writes");
        let is_opened = TraceFile::open(&path, false, None).is_ok();
        (is_opened, fs::read(&path).expect("reads"))
    }

    /// Fails if a line is written only when the next line comes, or if the start marker is missing.
    #[test]
    fn a_trace_that_is_written_at_once_has_each_line() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("0.trace");
        let trace = TraceFile::open(&path, true, None).expect("a trace");
        let mut observer = Annotator::new(&trace);
        let config = Config::new(NodeId(0), Incarnation(1), 3, Timing::from_election(80));
        observer.hear(Observed::Started(&config, &AcceptorState::default(), Slot(0)));
        let text = fs::read(&path).expect("reads");
        let lines = text.split_inclusive(|byte| *byte == b'\n');
        let lines: Vec<Entry> = lines.map(|line| Entry::read(line).expect("a line")).collect();
        assert!(matches!(
            lines[..],
            [Entry::Line(Line::Started(_)), Entry::Annotation(_), Entry::Line(Line::At(_))]
        ));
    }

    /// Fails if other users can read the texts of commands.
    #[test]
    fn a_trace_with_texts_is_private() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("0.replay");
        fs::write(&path, "").expect("writes");
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).expect("changed");
        TraceFile::open(&path, true, Some(|_| None)).expect("a trace");
        assert_eq!(fs::metadata(&path).expect("there").permissions().mode() & 0o777, 0o600);
    }

    /// Fails if a torn end is cut off before the file is recognised as a trace, or if a rotated
    /// trace is refused because it lacks the usual first line.
    #[test]
    fn a_trace_is_continued_and_any_other_file_stays_as_it_is() {
        let others: [&[u8]; 7] = [
            b"{\"budget\": 12000, \"people\": [\"ann\", \"bob\"]}",
            b"{\"budget\": 12000}\nand more",
            b"[{\"synced\": 7}]\n",
            b"\n",
            b"notes",
            b"0 ann: hello\n1 ann",
            b"\0\0\0\x18ftypmp42",
        ];
        for other in others {
            assert_eq!(opened(other), (false, other.to_vec()), "{}", other.escape_ascii());
        }
        let torn = [LINE, b"{\"sent\":{\"fr"].concat();
        let rotated = b"{\"decided_below\":7}\n";
        for (held, left) in [(&torn[..], LINE), (LINE, LINE), (rotated, rotated), (b"", b"")] {
            assert_eq!(opened(held), (true, left.to_vec()), "{}", held.escape_ascii());
        }
        for end in 0..BEGINNING.len() {
            let zeros = [&BEGINNING[..end], &[0; 9]].concat();
            assert_eq!(opened(&zeros), (true, Vec::new()), "{end} bytes, and a hole");
        }
        for hole in [[0; 512], [0xff; 512]] {
            let held = [&hole[..], b"7}\n", LINE].concat();
            assert_eq!(opened(&held), (true, held), "a power cut has taken the first block");
        }
    }
}
