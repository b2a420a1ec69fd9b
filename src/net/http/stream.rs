//! A socket with a read rate limit and a write timeout, which also apply after a WebSocket upgrade.

use std::io::{self, ErrorKind, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Sleep, sleep};

use super::WRITE_TIMEOUT;
use super::socket::SharedSocket;
use crate::net::limits::RateLimit;

/// The maximum burst of a client, in seconds of its read rate.
const BURST_SECONDS: u32 = 4;

pub(super) struct LimitedStream {
    socket: SharedSocket,
    rate: Option<RateLimit>,
    /// The timer that pauses reading after the client has exceeded its rate.
    pause: Option<Pin<Box<Sleep>>>,
    /// The deadline of a write that is blocked.
    stall: Option<Pin<Box<Sleep>>>,
    _permit: OwnedSemaphorePermit,
}

impl LimitedStream {
    pub(super) fn new(
        socket: SharedSocket,
        permit: OwnedSemaphorePermit,
        bytes_per_second: Option<u32>,
    ) -> LimitedStream {
        let period = Duration::from_secs(BURST_SECONDS.into());
        let rate = bytes_per_second.map(|bytes| RateLimit::new(bytes * BURST_SECONDS, period));
        LimitedStream { socket, rate, pause: None, stall: None, _permit: permit }
    }
}

impl AsyncRead for LimitedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Some(pause) = &mut self.pause {
            ready!(pause.as_mut().poll(context));
            self.pause = None;
        }
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.socket.lock().stream).poll_read(context, buffer))?;
        let read = u32::try_from(buffer.filled().len() - before).unwrap_or(u32::MAX);
        let wait = self.rate.as_mut().map(|rate| rate.take(read));
        self.pause = wait.filter(|wait| !wait.is_zero()).map(|wait| Box::pin(sleep(wait)));
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for LimitedStream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = self.socket.lock().poll_write(context, bytes);
        if written.is_ready() {
            self.stall = None;
            return written;
        }
        let stall = self.stall.get_or_insert_with(|| Box::pin(sleep(WRITE_TIMEOUT)));
        stall.as_mut().poll(context).map(|()| Err(ErrorKind::TimedOut.into()))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket.lock().stream).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket.lock().stream).poll_shutdown(context)
    }
}
