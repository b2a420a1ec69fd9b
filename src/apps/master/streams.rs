//! The master's standard streams: reads commands, prints, and detects closed output.

use std::fs::File;
use std::io::{self, IsTerminal, Read, Write};
use std::os::fd::AsFd;
use std::path::Path;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use tokio::sync::mpsc;

use crate::text::terminal::harmless;
use crate::text::{ReadError, Reader};
use crate::threads;
use crate::tools::local::driven::TEXT_BYTES_MAX;

/// The maximum number of lines read ahead of the current command.
const LINES_MAX: usize = 64;

/// The maximum length of a line in bytes: enough for `sendMessage` with the longest text.
const LINE_BYTES_MAX: usize = TEXT_BYTES_MAX + 1024;

/// Interval between checks whether standard output still has a reader.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) type InputLine = (usize, Result<Vec<u8>, ReadError>);

/// The source of the master's commands.
pub(crate) struct Script {
    /// The name for messages.
    pub(super) name: String,
    pub(super) input: Box<dyn Read + Send>,
    /// Whether the input is a terminal.
    pub(super) is_interactive: bool,
}

impl Script {
    pub(crate) fn stdin() -> Script {
        Script::new("standard input".to_owned(), io::stdin())
    }

    /// Opens a file or a pipe.
    pub(crate) fn open(path: &Path) -> io::Result<Script> {
        let name = harmless(path.as_os_str().as_encoded_bytes());
        Ok(Script::new(name, File::open(path)?))
    }

    fn new(name: String, input: impl Read + AsFd + Send + 'static) -> Script {
        let is_interactive = input.as_fd().is_terminal();
        Script { name, input: Box::new(WaitingInput(input)), is_interactive }
    }
}

/// An input whose reads wait for data, even if a different program has made it non-blocking.
struct WaitingInput<R>(R);

impl<R: Read + AsFd> Read for WaitingInput<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            match self.0.read(buffer) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    let mut input = [PollFd::new(&self.0, PollFlags::IN)];
                    rustix::io::retry_on_intr(|| poll(&mut input, None))?;
                }
                result => return result,
            }
        }
    }
}

/// Returns the lines of a script until the input ends or fails.
///
/// A separate thread reads the lines, because only a blocking read works for a terminal, a pipe and
/// a file alike. The thread is never joined.
///
/// # Errors
///
/// If the thread cannot be started.
pub(super) fn lines(input: Box<dyn Read + Send>) -> io::Result<mpsc::Receiver<InputLine>> {
    let (sender, received) = mpsc::channel(LINES_MAX);
    let read = move || {
        let mut lines = Reader::new(input, LINE_BYTES_MAX);
        while let Some(line) = lines.next() {
            if sender.blocking_send((lines.last_line(), line)).is_err() {
                return;
            }
        }
    };
    threads::spawn("stdin", read)?;
    Ok(received)
}

/// Reports something about a line of the script on standard error.
pub(super) fn report(script: &str, line: usize, why: &str) {
    // Errors are ignored: if standard error is closed, nobody reads it.
    let _ = writeln!(io::stderr(), "indelible: {script}: line {line}: {why}");
}

/// Prints lines, which must include their line ends, and waits until they are written.
///
/// # Errors
///
/// If nobody reads standard output.
pub(super) fn print(lines: &[u8]) -> io::Result<()> {
    let mut out = io::stdout().lock();
    out.write_all(lines)?;
    out.flush()
}

/// Resolves when the reader of standard output has closed its end.
pub(crate) async fn stdout_closed() {
    while !is_closed(io::stdout()) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns whether the other end of a pipe or socket is closed. Always false for a file.
fn is_closed(stream: impl AsFd) -> bool {
    let mut streams = [PollFd::new(&stream, PollFlags::empty())];
    let now = Timespec { tv_sec: 0, tv_nsec: 0 };
    let gone = PollFlags::ERR | PollFlags::HUP | PollFlags::NVAL;
    // A failed poll counts as "not closed"; the next poll may succeed.
    poll(&mut streams, Some(&now)).is_ok() && streams[0].revents().intersects(gone)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pipe_is_closed_when_its_reader_goes() {
        let (reader, mut writer) = io::pipe().expect("a pipe");
        assert!(!is_closed(&writer));
        writer.write_all(&[0; 1000]).expect("room in the pipe");
        assert!(!is_closed(&writer), "unread is not abandoned");
        drop(reader);
        assert!(is_closed(&writer));
    }

    #[test]
    fn a_file_is_never_closed() {
        assert!(!is_closed(tempfile::tempfile().expect("a file")));
    }
}
