//! The queue of outgoing frames for one socket. The thread that adds a frame also writes it,
//! because waking another thread takes longer than the write. If the socket buffer is full, the
//! connection's task writes the rest.

use std::collections::VecDeque;
use std::io::{ErrorKind, IoSlice, Result};
use std::sync::Arc;

use crate::net::tls::WriteHalf;
use bytes::{Buf, Bytes};

/// The maximum number of frames in one write.
const IOVEC_MAX: usize = 256;

/// A socket, and the frames that wait to be written to it.
#[derive(Debug)]
pub(crate) struct FrameQueue {
    socket: Arc<WriteHalf>,
    frames: VecDeque<Bytes>,
    bytes: usize,
    /// Whether the socket buffer was full, so that the connection's task must write the rest.
    has_backlog: bool,
}

impl FrameQueue {
    pub(crate) fn new(socket: Arc<WriteHalf>) -> FrameQueue {
        FrameQueue { socket, frames: VecDeque::new(), bytes: 0, has_backlog: false }
    }

    pub(crate) fn is_encrypted(&self) -> bool {
        self.socket.is_encrypted()
    }

    /// The number of frames that are not completely written.
    pub(crate) fn len(&self) -> usize {
        self.frames.len()
    }

    /// The number of bytes that are not written.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adds a complete frame, with its length.
    pub(crate) fn push(&mut self, frame: Bytes) {
        let frame = self.socket.seal(frame);
        self.bytes += frame.len();
        self.frames.push_back(frame);
    }

    /// Whether the socket buffer was full, so that the connection's task must write the rest.
    pub(crate) fn has_backlog(&self) -> bool {
        self.has_backlog
    }

    /// Writes the queued frames, unless the connection's task is already writing a backlog. Returns
    /// whether a new backlog has formed, for which that task must be woken.
    pub(crate) fn flush(&mut self) -> Result<bool> {
        if self.has_backlog { Ok(false) } else { self.write() }
    }

    /// Writes until the queue is empty or the socket buffer is full. Returns whether frames remain.
    pub(crate) fn write(&mut self) -> Result<bool> {
        while !self.frames.is_empty() {
            let written = if self.frames.len() == 1 {
                self.socket.try_write(&self.frames[0])
            } else {
                let frames = self.frames.iter().take(IOVEC_MAX).map(|frame| IoSlice::new(frame));
                self.socket.try_write_vectored(&frames.collect::<Vec<_>>())
            };
            match written {
                Ok(count) => self.consume(count),
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    self.has_backlog = true;
                    return Ok(true);
                }
                Err(error) => return Err(error),
            }
        }
        self.has_backlog = false;
        Ok(false)
    }

    /// Removes written bytes.
    fn consume(&mut self, mut count: usize) {
        self.bytes -= count;
        while let Some(frame) = self.frames.front_mut() {
            let written = count.min(frame.len());
            frame.advance(written);
            count -= written;
            if !frame.is_empty() {
                return;
            }
            self.frames.pop_front();
        }
    }
}
