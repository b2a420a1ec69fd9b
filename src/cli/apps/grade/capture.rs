//! Reads the output of a graded program, within limits of time and size.
//!
//! The program may be anybody's. It may print without end, or leave processes behind that keep its
//! pipes open.

use std::io::{self, Read};
use std::os::fd::OwnedFd;
use std::process::Child;
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;

use super::orphans;

/// Interval between checks whether the program has ended.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The number of bytes of standard error that are kept for the report.
const STDERR_BYTES_MAX: usize = 2 << 10;

/// The number of bytes that one call reads from a pipe.
const PIECE_BYTES: usize = 64 << 10;

/// The reason why the reading of standard output has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    /// Its last writer has closed it.
    Closed,
    TimedOut,
    TooLong,
}

/// The beginning of what a program has written to a pipe.
pub(super) struct Stream {
    /// `None` once either side has closed the pipe.
    pipe: Option<io::PipeReader>,
    pub(super) bytes: Vec<u8>,
    bytes_max: usize,
    /// Whether the program has written more than `bytes_max`.
    pub(super) is_cut: bool,
}

/// The output of a running program.
pub(super) struct Capture {
    pub(super) stdout: Stream,
    pub(super) stderr: Stream,
}

impl Capture {
    /// Takes both output pipes of a child.
    pub(super) fn new(child: &mut Child, stdout_bytes_max: usize) -> Capture {
        Capture {
            stdout: Stream::new(child.stdout.take().map(OwnedFd::from), stdout_bytes_max),
            stderr: Stream::new(child.stderr.take().map(OwnedFd::from), STDERR_BYTES_MAX),
        }
    }

    /// Reads standard output until it ends or passes a limit, and closes it.
    pub(super) fn read_stdout(&mut self, until: Instant) -> io::Result<End> {
        let end = loop {
            if self.stdout.is_cut {
                break End::TooLong;
            } else if self.stdout.pipe.is_none() {
                break End::Closed;
            } else if Instant::now() >= until {
                break End::TimedOut;
            }
            self.read(POLL_INTERVAL)?;
        };
        self.stdout.pipe = None;
        Ok(end)
    }

    /// Reads standard error until the child ends or the deadline passes. Then kills what is left.
    pub(super) fn wait(&mut self, child: &mut Child, until: Instant) -> io::Result<()> {
        // `try_wait` fails if `read` has reaped the child.
        while let Ok(None) = child.try_wait() {
            if Instant::now() >= until {
                let _ = child.kill();
            }
            self.read(POLL_INTERVAL)?;
        }
        orphans::kill_all();
        // One piece is more than the report shows.
        self.read(Duration::ZERO)
    }

    /// Waits until an open pipe is ready, and reads a piece from each that is.
    fn read(&mut self, timeout: Duration) -> io::Result<()> {
        orphans::reap();
        let mut open = vec![&mut self.stdout, &mut self.stderr];
        open.retain(|stream| stream.pipe.is_some());
        let pipes = open.iter().filter_map(|stream| stream.pipe.as_ref());
        let mut polled: Vec<PollFd<'_>> = pipes.map(|it| PollFd::new(it, PollFlags::IN)).collect();
        let timeout = Timespec::try_from(timeout).map_err(io::Error::other)?;
        match poll(&mut polled, Some(&timeout)) {
            Ok(_) | Err(Errno::INTR) => (),
            Err(error) => return Err(error.into()),
        }
        let ready: Vec<bool> = polled.iter().map(|it| !it.revents().is_empty()).collect();
        for (stream, is_ready) in open.into_iter().zip(ready) {
            if is_ready {
                stream.read_piece()?;
            }
        }
        Ok(())
    }
}

impl Stream {
    fn new(pipe: Option<OwnedFd>, bytes_max: usize) -> Stream {
        Stream { pipe: pipe.map(io::PipeReader::from), bytes: Vec::new(), bytes_max, is_cut: false }
    }

    /// Reads once. Bytes past the limit are dropped, so that the writer never blocks.
    fn read_piece(&mut self) -> io::Result<()> {
        let Some(pipe) = &mut self.pipe else { return Ok(()) };
        let mut piece = vec![0; PIECE_BYTES];
        let count = pipe.read(&mut piece)?;
        if count == 0 {
            self.pipe = None;
        }
        let kept = count.min(self.bytes_max - self.bytes.len());
        self.bytes.extend_from_slice(&piece[..kept]);
        self.is_cut |= kept < count;
        Ok(())
    }
}
