//! The trace file: a record of the node's actions as JSON lines, for `indelible audit`.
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
//! unbuffered ([`write_at_once`], [`Annotator`]). Written lines survive a kill without a sync.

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
use crate::node::trace::Line;
use crate::node::trace::annotation::TextOf;
use crate::paxos::{Envelope, Observed, Observer};
use crate::text::holes;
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

/// The observer that appends trace lines to the shared buffer, from the event loop.
struct BufferedObserver(Arc<Shared>);

/// The observer that writes each line itself.
struct UnbufferedObserver {
    /// The trace file, or `None` after a write has failed.
    file: Option<File>,
    path: PathBuf,
    formatter: Formatter,
}

#[derive(Default)]
struct Shared {
    waiting: Mutex<TraceBuffer>,
    flush_due: Condvar,
}

#[derive(Default)]
struct TraceBuffer {
    formatter: Formatter,
    lines: Vec<u8>,
    state: State,
}

/// The state of the trace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    /// More lines may follow.
    #[default]
    Open,
    /// The trace is closed, and only the buffered lines remain to be written.
    Finished,
    /// The file could not be written.
    Failed,
}

impl TraceFile {
    /// Opens the file or creates it, and cuts off a torn end.
    ///
    /// # Errors
    ///
    /// If the file cannot be opened, is not a regular file or not a trace, or is written by another
    /// process; or if the thread cannot be started.
    pub(crate) fn open(path: &Path) -> Result<TraceFile, Error> {
        let file = open_own(path)?;
        let shared = Arc::new(Shared::default());
        let (of_writer, path) = (Arc::clone(&shared), path.to_owned());
        let thread = std::thread::Builder::new().name("trace".to_owned());
        let writer = thread.spawn({
            let path = path.clone();
            move || of_writer.write_all(file, &path)
        });
        let writer = Some(writer.map_err(|error| Error::Io { path, error })?);
        Ok(TraceFile { shared, writer })
    }

    /// Returns the observer to register at the node.
    pub(crate) fn observer(&self) -> Box<dyn Observer + Send> {
        Box::new(BufferedObserver(Arc::clone(&self.shared)))
    }
}

/// Opens the file like [`TraceFile::open`], and returns an observer that writes each line at once.
///
/// # Errors
///
/// In the same cases as [`TraceFile::open`].
pub(crate) fn write_at_once(path: &Path) -> Result<Box<dyn Observer + Send>, Error> {
    Ok(Box::new(UnbufferedObserver::open(path, None)?))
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
        let why = "this file is no trace of a node, and stays as it is; name another for --trace";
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
    let is_line = |line: &[u8]| Line::read(line).is_ok();
    Ok(is_torn
        || line.starts_with(BEGINNING)
        || is_line(&line)
        || holes::lost_start(file, is_line)?.is_some())
}

/// Writes the buffered lines, and stops the writer thread.
impl Drop for TraceFile {
    fn drop(&mut self) {
        self.shared.waiting().finish();
        self.shared.flush_due.notify_one();
        if let Some(writer) = self.writer.take() {
            // A panic of the writer is already logged.
            let _ = writer.join();
        }
    }
}

impl BufferedObserver {
    fn write(&self, write: impl FnOnce(&mut Formatter, &mut Vec<u8>)) {
        let mut waiting = self.0.waiting();
        let TraceBuffer { formatter, lines, state } = &mut *waiting;
        if *state != State::Open {
            return;
        }
        write(formatter, lines);
        let bytes = lines.len();
        if bytes > WAITING_BYTES_MAX {
            *state = State::Failed;
            tracing::warn!(
                target: LOG_TARGET,
                "the trace file ends here, because its disk is too slow. The node runs on"
            );
        }
        drop(waiting);
        if bytes >= CHUNK_BYTES {
            self.0.flush_due.notify_one();
        }
    }
}

impl Observer for BufferedObserver {
    fn hear(&mut self, observed: Observed<'_>) {
        self.write(|formatter, lines| formatter.write(observed, lines));
    }

    fn lose(&mut self, lost: &Envelope) {
        self.write(|formatter, lines| formatter.write_lost(lost, lines));
    }
}

impl UnbufferedObserver {
    fn open(path: &Path, text_of: Option<TextOf>) -> Result<UnbufferedObserver, Error> {
        let file = Some(open_own(path)?);
        Ok(UnbufferedObserver { file, path: path.to_owned(), formatter: Formatter::new(text_of) })
    }

    fn write(&mut self, write: impl FnOnce(&mut Formatter, &mut Vec<u8>)) {
        let mut lines = Vec::new();
        write(&mut self.formatter, &mut lines);
        self.formatter.finish(&mut lines);
        let Some(file) = &mut self.file else { return };
        if let Err(error) = file.write_all(&lines) {
            warn_of_end(&self.path, &error);
            self.file = None;
        }
    }
}

impl Observer for UnbufferedObserver {
    fn hear(&mut self, observed: Observed<'_>) {
        self.write(|formatter, lines| formatter.write(observed, lines));
    }

    fn lose(&mut self, lost: &Envelope) {
        self.write(|formatter, lines| formatter.write_lost(lost, lines));
    }
}

fn warn_of_end(path: &Path, error: &io::Error) {
    tracing::warn!(
        target: LOG_TARGET,
        "the trace file {} ends here: {error}. The node runs on", path.display()
    );
}

impl TraceBuffer {
    fn finish(&mut self) {
        if self.state == State::Open {
            self.state = State::Finished;
        }
    }
}

impl Shared {
    fn waiting(&self) -> MutexGuard<'_, TraceBuffer> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Writes until the last line is written, or an error occurs.
    fn write_all(&self, mut file: File, path: &Path) {
        let mut chunk = Vec::new();
        loop {
            let state = {
                let is_early = |waiting: &mut TraceBuffer| {
                    waiting.state == State::Open && waiting.lines.len() < CHUNK_BYTES
                };
                let waited =
                    self.flush_due.wait_timeout_while(self.waiting(), FLUSH_INTERVAL, is_early);
                let (mut waiting, _) = waited.unwrap_or_else(PoisonError::into_inner);
                let TraceBuffer { formatter, lines, state } = &mut *waiting;
                formatter.finish(lines);
                mem::swap(&mut chunk, lines);
                *state
            };
            if let Err(error) = file.write_all(&chunk) {
                self.waiting().state = State::Failed;
                warn_of_end(path, &error);
                return;
            }
            chunk.clear();
            if state != State::Open {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    use super::*;
    use crate::paxos::{AcceptorState, Config, Incarnation, NodeId, Slot, Timing};

    const LINE: &[u8] = b"{\"synced\":7}\n";

    fn opened(held: &[u8]) -> (bool, Vec<u8>) {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("a.trace");
        fs::write(&path, held).expect("writes");
        let is_opened = TraceFile::open(&path).is_ok();
        (is_opened, fs::read(&path).expect("reads"))
    }

    /// Fails if a line is written only when the next line comes, or if the start marker is missing.
    #[test]
    fn a_trace_that_is_written_at_once_has_each_line() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("0.trace");
        let mut observer = write_at_once(&path).expect("a trace");
        let config = Config::new(NodeId(0), Incarnation(1), 3, Timing::from_election(80));
        observer.hear(Observed::Started(&config, &AcceptorState::default(), Slot(0)));
        let text = fs::read(&path).expect("reads");
        let lines = text.split_inclusive(|byte| *byte == b'\n');
        let lines: Vec<Line> = lines.map(|line| Line::read(line).expect("a line")).collect();
        assert!(matches!(lines[..], [Line::Started(_), Line::At(_)]), "{lines:?}");
    }

    /// Fails if other users can read the texts of commands.
    #[test]
    fn a_trace_with_texts_is_private() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("0.replay");
        fs::write(&path, "").expect("writes");
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).expect("changed");
        Annotator::open(&path, |_| None).expect("a trace");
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
        for (held, left) in [(&torn[..], LINE), (LINE, LINE), (b"", b"")] {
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
