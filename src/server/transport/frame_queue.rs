//! The frames that wait for one socket. Whoever adds a frame also writes it, because waking another
//! thread takes longer than the write. A task writes the rest if the socket does not take
//! everything at once.

use std::collections::VecDeque;
use std::io::{ErrorKind, IoSlice, Result};
use std::sync::Arc;

use crate::net::tls::WriteHalf;
use bytes::{Buf, Bytes};

/// The maximum number of frames in one write.
const BATCH: usize = 256;

/// The queue, with its socket.
#[derive(Debug)]
pub(crate) struct FrameQueue {
    socket: Arc<WriteHalf>,
    frames: VecDeque<Bytes>,
    bytes: usize,
    /// Whether the socket did not take everything, so that a task writes the rest.
    is_left: bool,
}

impl FrameQueue {
    pub(crate) fn new(socket: Arc<WriteHalf>) -> FrameQueue {
        FrameQueue { socket, frames: VecDeque::new(), bytes: 0, is_left: false }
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

    /// Whether a task must write the rest.
    pub(crate) fn is_left(&self) -> bool {
        self.is_left
    }

    /// Writes the added frames, unless a task writes them anyway. Returns whether the task must
    /// begin.
    ///
    /// # Errors
    ///
    /// If the connection is broken.
    pub(crate) fn flush(&mut self) -> Result<bool> {
        if self.is_left { Ok(false) } else { self.write() }
    }

    /// Writes until the socket takes no more. Returns whether anything is left.
    ///
    /// # Errors
    ///
    /// If the connection is broken.
    pub(crate) fn write(&mut self) -> Result<bool> {
        while !self.frames.is_empty() {
            let written = if self.frames.len() == 1 {
                self.socket.try_write(&self.frames[0])
            } else {
                let frames = self.frames.iter().take(BATCH).map(|frame| IoSlice::new(frame));
                self.socket.try_write_vectored(&frames.collect::<Vec<_>>())
            };
            match written {
                Ok(count) => self.forget(count),
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    self.is_left = true;
                    return Ok(true);
                }
                Err(error) => return Err(error),
            }
        }
        self.is_left = false;
        Ok(false)
    }

    /// Removes written bytes.
    fn forget(&mut self, mut count: usize) {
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
