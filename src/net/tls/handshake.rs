//! The TLS handshake, in which both ends present certificates, and the fallback to plain TCP.
//!
//! One port accepts both kinds of connection, and the first byte distinguishes them. TLS begins
//! with 22. Plain TCP begins with 0, the highest byte of a frame's length.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::time::Duration;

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
use crate::wire::reason::Reason;

/// The first byte of a connection with TLS.
const HANDSHAKE: u8 = 22;

/// The time limit for a refused caller to read the reason.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// The reason why there is no connection.
#[derive(Debug, thiserror::Error)]
pub enum Failed {
    /// The TCP connection has failed.
    #[error("{0}")]
    Io(#[from] io::Error),
    /// The other end does not speak TLS: it closed the connection or sent other data.
    #[error("{}", Reason::NoTls.format(&[]))]
    Plain,
    /// The other end does not accept our certificate. Holds the reason as a sentence.
    #[error("{0}")]
    Refused(String),
    /// We do not accept the certificate of the other end. Holds the reason as a sentence.
    #[error("{0}")]
    Distrusted(String),
}

/// Connects to HOST:PORT, with TLS if there is a certificate. The caller must still compare the
/// other end's certificate with its name ([`Tls::check_member`]).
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

impl Tls {
    async fn call(&self, socket: TcpStream) -> Result<Stream, Failed> {
        socket.set_nodelay(true)?;
        let connector = TlsConnector::from(self.state().credentials.client_config.clone());
        // The name is neither sent nor compared here.
        let name = ServerName::try_from("member.invalid").expect("a name");
        let stream = connector.connect(name, socket).await;
        let stream = stream.map_err(|error| failed(error, &self.0.source.folder))?;
        let (socket, connection) = stream.into_inner();
        Ok(Stream::encrypted(socket, Connection::Client(connection)))
    }

    /// Accepts a connection, with TLS if the other end begins a handshake. `is_member_host` is true
    /// for a member's IP address. Returns `None` if the other end sends nothing.
    ///
    /// # Errors
    ///
    /// Returns the reason why the caller has no valid certificate. The caller was sent that reason.
    pub(crate) async fn accept(
        &self,
        socket: TcpStream,
        is_member_host: bool,
    ) -> Result<Option<Stream>, String> {
        let mut first = [0];
        match socket.peek(&mut first).await {
            Ok(1) if first[0] == HANDSHAKE => (),
            Ok(1) => return Ok(Some(socket.into())),
            Ok(_) | Err(_) => return Ok(None),
        }
        // The semaphore is never closed.
        let _permit = self.0.handshakes[usize::from(is_member_host)].acquire().await;
        let acceptor = TlsAcceptor::from(self.state().credentials.server_config.clone());
        match acceptor.accept(socket).into_fallible().await {
            Ok(stream) => {
                let (socket, connection) = stream.into_inner();
                Ok(Some(Stream::encrypted(socket, Connection::Server(connection))))
            }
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
        None => match error.kind() {
            ErrorKind::UnexpectedEof
            | ErrorKind::ConnectionReset
            | ErrorKind::ConnectionAborted
            | ErrorKind::BrokenPipe => Failed::Plain,
            _ => Failed::Io(error),
        },
    }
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
