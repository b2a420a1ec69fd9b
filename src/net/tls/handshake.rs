//! The TLS handshake, in which both ends present certificates, and the fallback to plain TCP.
//!
//! One port accepts both kinds of connection, and the first byte distinguishes them. TLS begins
//! with 22. Plain TCP begins with 0, the highest byte of a frame's length.
//!
//! A node that cannot begin a handshake says why in a plain frame: it has no certificate, or is too
//! crowded. A connection that merely ends proves nothing, and is no reason to give up: the node may
//! have stopped, or a proxy may have found no node.

use std::io::{self, ErrorKind, Write};
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use rustls::pki_types::ServerName;
use rustls::{AlertDescription, CertificateError, Connection, Error};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::credentials::AUTHORITIES;
use super::diagnosis::fault;
use super::{Stream, Tls};
use crate::net::dns;
use crate::wire::frame;
use crate::wire::hello::Greeting;
use crate::wire::reason::Reason;

/// The first byte of a connection with TLS.
const HANDSHAKE: u8 = 22;

/// The first byte of a frame without TLS.
const PLAIN: u8 = 0;

/// The time limit for a refused caller to read the reason.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// The reason why there is no connection.
#[derive(Debug, thiserror::Error)]
pub enum Failed {
    /// The TCP connection has failed.
    #[error("{0}")]
    Io(#[from] io::Error),
    /// The other end does not speak TLS: it says so, or has sent other data.
    #[error("{}", Reason::NoTls.format(&[]))]
    Plain,
    /// The other end does not accept our certificate, or is too crowded. Holds the reason as a
    /// sentence.
    #[error("{0}")]
    Refused(String),
    /// We do not accept the certificate of the other end. Holds the reason as a sentence.
    #[error("{0}")]
    Distrusted(String),
}

/// Connects to HOST:PORT, with TLS if there is a certificate. The caller must still compare the
/// other end's certificate with its name ([`Tls::authenticate`]).
///
/// # Errors
///
/// If nobody answers, or one end refuses the other.
pub async fn connect(address: &str, tls: Option<&Tls>) -> Result<Stream, Failed> {
    let socket = dns::connect(address).await?;
    let Some(tls) = tls else { return Ok(socket.into()) };
    tls.reload_if_changed();
    match tls.call(socket).await {
        Err(Failed::Plain) if !tls.is_required() => Ok(dns::connect(address).await?.into()),
        outcome => outcome,
    }
}

/// Accepts a connection for a node without a certificate. Returns `None` if the other end sends
/// nothing.
///
/// # Errors
///
/// If the caller begins a TLS handshake. The caller was sent the reason.
pub(crate) async fn accept_plain(mut socket: TcpStream) -> Result<Option<Stream>, String> {
    match first_byte(&socket).await {
        Ok(HANDSHAKE) => (),
        Ok(_) => return Ok(Some(socket.into())),
        Err(_) => return Ok(None),
    }
    // The caller may have gone already.
    let _ = socket.write_all(&plain_refusal(Reason::NoTls)).await;
    let _ = timeout(DRAIN_TIMEOUT, drain(socket)).await;
    Err("the remote side uses TLS, but this node has no certificate".to_owned())
}

/// Refuses a new connection at once, with or without TLS. The other end may retry.
pub(crate) fn refuse_crowded(socket: TcpStream) {
    // tokio does not know yet that a new socket is writable, so `try_write` would send nothing. On
    // an error, the caller just sees a close.
    if let Ok(mut socket) = socket.into_std() {
        let _ = socket.write(&plain_refusal(Reason::Crowded));
    }
}

fn plain_refusal(reason: Reason) -> Bytes {
    frame::framed(&Greeting::Refused(reason.format(&[])))
}

/// Waits for the first byte of the other end, and leaves it in the socket.
async fn first_byte(socket: &TcpStream) -> io::Result<u8> {
    let mut first = [0];
    match socket.peek(&mut first).await? {
        0 => Err(ErrorKind::UnexpectedEof.into()),
        _ => Ok(first[0]),
    }
}

/// Reads the plain frame that answers a handshake. Anybody can forge it, so it can only make the
/// caller retry, or show that the other end has no TLS.
async fn read_plain_refusal(socket: &mut TcpStream) -> io::Result<Failed> {
    for expected in plain_refusal(Reason::Crowded) {
        if socket.read_u8().await? != expected {
            return Ok(Failed::Plain);
        }
    }
    Ok(Failed::Refused(Reason::Crowded.format(&[])))
}

impl Tls {
    async fn call(&self, socket: TcpStream) -> Result<Stream, Failed> {
        socket.set_nodelay(true)?;
        let connector = TlsConnector::from(self.state().credentials.client_config.clone());
        // The name is neither sent nor compared here.
        let name = ServerName::try_from("member.invalid").expect("a name");
        let failed = |error| failed(error, &self.0.source.folder);
        // rustls would discard a plain answer, so the first message is sent here.
        let mut hello = Vec::new();
        let mut connecting = connector.connect_with(name, socket, |connection| {
            connection.write_tls(&mut hello).expect("a vector takes all bytes");
        });
        let socket = connecting.get_mut().expect("the handshake has not ended");
        socket.write_all(&hello).await.map_err(failed)?;
        if first_byte(socket).await.map_err(failed)? == PLAIN {
            return Err(read_plain_refusal(socket).await.unwrap_or_else(failed));
        }
        let (socket, connection) = connecting.await.map_err(failed)?.into_inner();
        Ok(Stream::encrypted(socket, Connection::Client(connection)))
    }

    /// Accepts a connection, with TLS if the other end begins a handshake. `is_member_host` is true
    /// for a member's IP address. Returns `None` if the other end goes away.
    ///
    /// # Errors
    ///
    /// Returns the reason why the caller has no valid certificate. The caller was sent that reason.
    pub(crate) async fn accept(
        &self,
        socket: TcpStream,
        is_member_host: bool,
    ) -> Result<Option<Stream>, String> {
        match first_byte(&socket).await {
            Ok(HANDSHAKE) => (),
            Ok(_) => return Ok(Some(socket.into())),
            Err(_) => return Ok(None),
        }
        let handshake = |socket| {
            let acceptor = TlsAcceptor::from(self.state().credentials.server_config.clone());
            acceptor.accept(socket).into_fallible()
        };
        let pool = &self.0.handshakes[usize::from(is_member_host)];
        let Some(result) = pool.run(socket, handshake).await else { return Ok(None) };
        match result {
            Ok(stream) => {
                let (socket, connection) = stream.into_inner();
                Ok(Some(Stream::encrypted(socket, Connection::Server(connection))))
            }
            // Clients cancel attempts that they no longer need. Nothing was refused.
            Err((error, _)) if is_closed(&error) => Ok(None),
            Err((error, socket)) => {
                let _ = timeout(DRAIN_TIMEOUT, drain(socket)).await;
                Err(match error.get_ref().and_then(|error| error.downcast_ref::<Error>()) {
                    Some(error) => fault(error),
                    None => error.to_string(),
                })
            }
        }
    }
}

/// Reads and discards a refused caller's remaining data. Closing with unread data would reset the
/// connection, and the caller would miss the TLS alert.
async fn drain(mut socket: TcpStream) -> io::Result<()> {
    socket.shutdown().await?;
    let mut rest = [0; 1024];
    while socket.read(&mut rest).await? > 0 {}
    Ok(())
}

/// Classifies the error of an outgoing handshake. `folder` holds this process's certificate.
fn failed(error: io::Error, folder: &Path) -> Failed {
    if let Some(why) = alert(&error) {
        return Failed::Refused(why);
    }
    match error.get_ref().and_then(|error| error.downcast_ref::<Error>()) {
        Some(Error::InvalidMessage(_)) => Failed::Plain,
        Some(Error::InvalidCertificate(
            CertificateError::UnknownIssuer | CertificateError::BadSignature,
        )) => {
            let own = folder.join(AUTHORITIES);
            Failed::Distrusted(Reason::UnknownAuthority.format(&[&own.display()]))
        }
        Some(error) => Failed::Distrusted(fault(error)),
        None if is_closed(&error) => Failed::Io(io::Error::new(
            error.kind(),
            "the node closed the connection during the TLS handshake; it may be busy or stopped",
        )),
        None => Failed::Io(error),
    }
}

/// Whether this error means that the other end has closed the connection.
fn is_closed(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::UnexpectedEof
            | ErrorKind::ConnectionReset
            | ErrorKind::ConnectionAborted
            | ErrorKind::BrokenPipe
    )
}

/// If this error means that the other end refused our certificate, returns the reason. In TLS 1.3,
/// such an error comes with the first answer.
#[must_use]
pub fn alert(error: &io::Error) -> Option<String> {
    let error = error.get_ref()?.downcast_ref::<Error>()?;
    let Error::AlertReceived(alert) = error else { return None };
    Some(match alert {
        // `DecryptError` means that the other end trusts a different authority with the same name.
        AlertDescription::UnknownCA | AlertDescription::DecryptError => {
            Reason::OwnUnsigned.format(&[])
        }
        AlertDescription::CertificateExpired => Reason::OwnExpired.format(&[]),
        AlertDescription::CertificateRequired => Reason::OwnAbsent.format(&[]),
        alert => Reason::OwnInvalid.format(&[&format!("{alert:?}")]),
    })
}
