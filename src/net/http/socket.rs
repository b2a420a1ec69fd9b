//! The socket of a connection, which can find out whether a client still waits for its response.
//!
//! A client that has closed its connection looks like one that has only shut down its sending side,
//! as `nc -N` does, until the server writes: then the first one answers with a reset. The socket
//! therefore writes the first byte of the coming response ahead, which is always the `H` of `HTTP`.

use std::io::{self, ErrorKind, IoSlice};
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use socket2::SockRef;
use tokio::io::{AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::sleep;

use super::{BUFFER_BYTES, HEADERS_MAX};

/// The interval at which a slow request checks its client. Quicker responses are written whole.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// The time for a reset to arrive from a client nearby. The next check sees a later one.
const RESET_DELAY: Duration = Duration::from_millis(5);

/// A socket that a connection shares with its current request.
#[derive(Clone)]
pub(super) struct SharedSocket(Arc<Mutex<Socket>>);

pub(super) struct Socket {
    pub(super) stream: TcpStream,
    /// Whether the first byte of the next response is already written.
    is_ahead: bool,
    /// Whether the last write has left bytes over, which must precede the next response.
    has_backlog: bool,
}

impl SharedSocket {
    pub(super) fn new(stream: TcpStream) -> SharedSocket {
        SharedSocket(Arc::new(Mutex::new(Socket { stream, is_ahead: false, has_backlog: false })))
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Socket> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Resolves when the client has closed its sending side, unless it has sent another request.
    pub(super) async fn end_of_input(&self) {
        let peek = |context: &mut Context<'_>| {
            self.lock().stream.poll_peek(context, &mut ReadBuf::new(&mut [0]))
        };
        if let Ok(1..) = std::future::poll_fn(peek).await {
            std::future::pending().await
        }
    }

    /// Resolves when the client cannot get a response any more. Drop the future before writing one.
    pub(super) async fn hung_up(&self) -> io::Error {
        let mut delay = CHECK_INTERVAL;
        loop {
            sleep(delay).await;
            delay = match self.lock().probe() {
                Ok(true) => RESET_DELAY,
                Ok(false) => CHECK_INTERVAL,
                Err(error) => return error,
            };
        }
    }
}

impl Socket {
    /// Fails after a reset. Writes ahead once the input has ended, and returns whether it did now.
    fn probe(&mut self) -> io::Result<bool> {
        self.stream.take_error()?.map_or(Ok(()), Err)?;
        let written = match SockRef::from(&self.stream).peek(&mut [MaybeUninit::uninit()]) {
            Ok(0) if !self.is_ahead && !self.has_backlog => self.stream.try_write(b"H"),
            peeked => peeked.map(|_| 0),
        };
        match written {
            Ok(count) => {
                self.is_ahead |= count > 0;
                Ok(count > 0)
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(false),
            Err(error) => Err(error),
        }
    }

    pub(super) fn poll_write(
        &mut self,
        context: &mut Context<'_>,
        bytes: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let length: usize = bytes.iter().map(|part| part.len()).sum();
        let (stream, refusal) =
            (Pin::new(&mut self.stream), bytes.first().and_then(|it| explain(it)));
        let written = match refusal.filter(|_| !self.has_backlog) {
            _ if length > 0 && std::mem::take(&mut self.is_ahead) => Poll::Ready(Ok(1)),
            // The connection closes after a refusal, so a short write is not continued.
            Some(refusal) => stream.poll_write(context, &refusal).map_ok(|_| length),
            None => stream.poll_write_vectored(context, bytes),
        };
        self.has_backlog = !matches!(written, Poll::Ready(Ok(count)) if count == length);
        written
    }
}

/// Adds a reason to hyper's refusal of a long request head, for which hyper has no hook. The body
/// has the shape of the HTTP API's errors. Returns `None` for any other bytes.
fn explain(response: &[u8]) -> Option<Vec<u8>> {
    if !response.starts_with(b"HTTP/1.1 414 ") && !response.starts_with(b"HTTP/1.1 431 ") {
        return None;
    }
    // The response of hyper is the same for both limits.
    let why = format!(
        "the request has more than {HEADERS_MAX} headers, or its URL and headers together exceed \
         {BUFFER_BYTES} bytes"
    );
    let body = serde_json::json!({ "error": "too_long", "message": why }).to_string();
    let headers = format!("content-type: application/json\r\ncontent-length: {}", body.len());
    let (before, after) = std::str::from_utf8(response).ok()?.split_once("content-length: 0")?;
    Some(format!("{before}{headers}{after}{body}").into_bytes())
}
