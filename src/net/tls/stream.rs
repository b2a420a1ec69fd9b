//! Connections, plain or encrypted.
//!
//! The event loop and the client write directly to their sockets, and a task writes only the
//! backlog. TLS works the same way: [`WriteHalf::seal`] encrypts a frame into the bytes to send. On
//! a plain connection, `seal` returns the frame unchanged.
//!
//! The writing half sends close_notify when it is shut down or dropped.

use std::io::{self, BufRead, ErrorKind, IoSlice, Read, Write};
use std::os::fd::AsFd;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use rustls::Connection;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};

use super::certificate::Certificate;

/// A connection after the handshake.
#[derive(Debug)]
pub struct Stream {
    reading: ReadHalf,
    writing: WriteHalf,
}

/// The TLS state of a connection. Both halves share it, because a read may trigger a key update.
#[derive(Clone, Debug)]
struct Session(Arc<Mutex<Connection>>);

impl From<TcpStream> for Stream {
    fn from(socket: TcpStream) -> Stream {
        Stream::new(socket, None)
    }
}

impl Stream {
    pub(super) fn encrypted(socket: TcpStream, mut connection: Connection) -> Stream {
        // Callers bound their own queues, so rustls needs no buffer limit.
        connection.set_buffer_limit(None);
        Stream::new(socket, Some(Session(Arc::new(Mutex::new(connection)))))
    }

    fn new(socket: TcpStream, session: Option<Session>) -> Stream {
        let (reading, writing) = socket.into_split();
        Stream {
            reading: ReadHalf { socket: reading, session: session.clone() },
            writing: WriteHalf { socket: writing, session, unwritten: AtomicUsize::new(0) },
        }
    }

    /// Registers the socket with the current runtime, in place of the one that has opened it.
    pub(crate) fn move_to_current_runtime(&mut self) -> io::Result<()> {
        let socket = self.socket().as_fd().try_clone_to_owned()?;
        let (reading, writing) = TcpStream::from_std(socket.into())?.into_split();
        self.reading.socket = reading;
        // A dropped writing half would shut the connection down.
        std::mem::replace(&mut self.writing.socket, writing).forget();
        Ok(())
    }

    /// The socket, for its settings and addresses.
    #[must_use]
    pub fn socket(&self) -> &TcpStream {
        self.reading.socket.as_ref()
    }

    /// Whether the connection is encrypted.
    #[must_use]
    pub fn is_encrypted(&self) -> bool {
        self.writing.is_encrypted()
    }

    /// Returns the certificate of the other end, if the connection is encrypted.
    #[must_use]
    pub fn certificate(&self) -> Option<Certificate> {
        let session = self.reading.session.as_ref()?.lock();
        let chain = session.peer_certificates().unwrap_or_default();
        Some(Certificate(chain.iter().map(|it| it.clone().into_owned()).collect()))
    }

    /// Splits the connection into halves for different tasks or threads.
    #[must_use]
    pub fn into_split(self) -> (ReadHalf, WriteHalf) {
        (self.reading, self.writing)
    }
}

impl Session {
    fn lock(&self) -> MutexGuard<'_, Connection> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn poll_read(
        &self,
        socket: &mut OwnedReadHalf,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut connection = self.lock();
        loop {
            let mut reader = connection.reader();
            match reader.fill_buf() {
                Ok(opened) => {
                    let count = opened.len().min(buf.remaining());
                    buf.put_slice(&opened[..count]);
                    reader.consume(count);
                    return Poll::Ready(Ok(()));
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => (),
                // Frames have lengths, so an end without close_notify is harmless.
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => {
                    return Poll::Ready(Ok(()));
                }
                Err(error) => return Poll::Ready(Err(error)),
            }
            // Most polls find no data, and rustls would prepare its buffer before it notices that.
            ready!(socket.as_ref().poll_read_ready(cx))?;
            match connection.read_tls(&mut NonBlocking { socket: &mut *socket, cx: &mut *cx }) {
                Ok(_) => (),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Poll::Pending,
                Err(error) => return Poll::Ready(Err(error)),
            }
            let processed = connection.process_new_packets();
            processed.map_err(|error| io::Error::new(ErrorKind::InvalidData, error))?;
        }
    }

    fn seal(&self, plain: &[u8]) -> Bytes {
        /// The overhead of one TLS record in bytes.
        const RECORD: usize = 22;
        let mut connection = self.lock();
        let mut sealed = Vec::with_capacity(plain.len() + (plain.len() / (16 << 10) + 1) * RECORD);
        // An error means that the other end has sent invalid data. The reading half gets the same
        // error, and ends the connection.
        let _ = connection.writer().write_all(plain);
        while connection.wants_write() && connection.write_tls(&mut sealed).is_ok() {}
        sealed.into()
    }
}

/// Adapts an async socket to the non-blocking `Read` and `Write` that rustls expects.
struct NonBlocking<'s, 'c, 'w, S> {
    socket: &'s mut S,
    cx: &'c mut Context<'w>,
}

impl<S: AsyncRead + Unpin> Read for NonBlocking<'_, '_, '_, S> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let mut buf = ReadBuf::new(buf);
        match Pin::new(&mut *self.socket).poll_read(self.cx, &mut buf) {
            Poll::Ready(read) => read.map(|()| buf.filled().len()),
            Poll::Pending => Err(ErrorKind::WouldBlock.into()),
        }
    }
}

impl<S: AsyncWrite + Unpin> Write for NonBlocking<'_, '_, '_, S> {
    fn write(&mut self, buf: &[u8]) -> io::Result<usize> {
        match Pin::new(&mut *self.socket).poll_write(self.cx, buf) {
            Poll::Ready(written) => written,
            Poll::Pending => Err(ErrorKind::WouldBlock.into()),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().reading).poll_read(cx, buf)
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let WriteHalf { socket, session, .. } = &mut self.get_mut().writing;
        match session {
            None => Pin::new(socket).poll_write(cx, buf),
            // The data is only buffered here, and `poll_flush` sends it.
            Some(session) => Poll::Ready(session.lock().writer().write(buf)),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let WriteHalf { socket, session, .. } = &mut self.get_mut().writing;
        if let Some(session) = session {
            let mut connection = session.lock();
            while connection.wants_write() {
                match connection.write_tls(&mut NonBlocking { socket: &mut *socket, cx: &mut *cx })
                {
                    Ok(_) => (),
                    Err(error) if error.kind() == ErrorKind::WouldBlock => return Poll::Pending,
                    Err(error) => return Poll::Ready(Err(error)),
                }
            }
        }
        Pin::new(socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if let Some(session) = &self.writing.session {
            session.lock().send_close_notify();
        }
        ready!(self.as_mut().poll_flush(cx))?;
        Pin::new(&mut self.get_mut().writing.socket).poll_shutdown(cx)
    }
}

/// The reading half of a connection.
#[derive(Debug)]
pub struct ReadHalf {
    socket: OwnedReadHalf,
    session: Option<Session>,
}

impl AsyncRead for ReadHalf {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let ReadHalf { socket, session } = self.get_mut();
        match session {
            None => Pin::new(socket).poll_read(cx, buf),
            Some(session) => session.poll_read(socket, cx, buf),
        }
    }
}

/// The writing half of a connection. Its methods for writing take sealed bytes.
#[derive(Debug)]
pub struct WriteHalf {
    socket: OwnedWriteHalf,
    session: Option<Session>,
    /// The number of sealed bytes that the socket has not taken.
    unwritten: AtomicUsize,
}

impl WriteHalf {
    /// Whether the connection is encrypted.
    #[must_use]
    pub fn is_encrypted(&self) -> bool {
        self.session.is_some()
    }

    /// Returns the bytes to send for a frame. The caller must send all sealed bytes, in the order
    /// of sealing.
    #[must_use]
    pub fn seal(&self, frame: Bytes) -> Bytes {
        match &self.session {
            None => frame,
            Some(session) => {
                let sealed = session.seal(&frame);
                self.unwritten.fetch_add(sealed.len(), Ordering::Relaxed);
                sealed
            }
        }
    }

    /// Writes as many sealed bytes as fit into the socket buffer, without blocking.
    ///
    /// # Errors
    ///
    /// `WouldBlock` if the socket buffer is full, and any error of the connection.
    pub fn try_write(&self, sealed: &[u8]) -> io::Result<usize> {
        self.count(self.socket.try_write(sealed))
    }

    /// Like [`try_write`](WriteHalf::try_write), from several buffers.
    ///
    /// # Errors
    ///
    /// `WouldBlock` if the socket buffer is full, and any error of the connection.
    pub fn try_write_vectored(&self, sealed: &[IoSlice<'_>]) -> io::Result<usize> {
        self.count(self.socket.try_write_vectored(sealed))
    }

    /// Waits until the socket is writable.
    ///
    /// # Errors
    ///
    /// If the connection is broken.
    pub async fn writable(&self) -> io::Result<()> {
        self.socket.writable().await
    }

    /// Writes some of the sealed bytes. This method is cancel safe.
    ///
    /// # Errors
    ///
    /// If the connection is broken.
    pub async fn write(&mut self, sealed: &[u8]) -> io::Result<usize> {
        let written = self.socket.write(sealed).await;
        self.count(written)
    }

    /// Shuts down the writing direction, after close_notify on a TLS connection.
    ///
    /// # Errors
    ///
    /// If the connection is broken.
    pub async fn shutdown(&mut self) -> io::Result<()> {
        self.send_close_notify();
        self.socket.shutdown().await
    }

    /// Makes the kernel drop all undelivered bytes when the connection is closed. Otherwise the
    /// kernel keeps sending them for minutes.
    pub(crate) fn discard_on_close(&self) {
        // A socket that refuses the option is broken, and delivers nothing.
        let _ = socket2::SockRef::from(self.socket.as_ref())
            .set_linger(Some(std::time::Duration::ZERO));
    }

    fn count(&self, written: io::Result<usize>) -> io::Result<usize> {
        if let (Some(_), Ok(count)) = (&self.session, &written) {
            self.unwritten.fetch_sub(*count, Ordering::Relaxed);
        }
        written
    }

    /// Sends close_notify without blocking. Sends nothing if earlier sealed bytes are unwritten,
    /// because the other end could not decrypt the alert without them.
    fn send_close_notify(&self) {
        if let Some(session) = &self.session
            && self.unwritten.load(Ordering::Relaxed) == 0
        {
            session.lock().send_close_notify();
            let sealed = self.seal(Bytes::new());
            if !sealed.is_empty() {
                // The connection ends either way.
                let _ = self.try_write(&sealed);
            }
        }
    }
}

impl Drop for WriteHalf {
    fn drop(&mut self) {
        self.send_close_notify();
    }
}
