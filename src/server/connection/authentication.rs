//! The identity of callers: a caller must have the certificate for the name that it gives.

use tokio::net::TcpStream;

use crate::net::tls::{self, Certificate, Peer, Stream, Tls};
use crate::paxos::Change;
use crate::rsm::{self, Guard};
use crate::wire::hello::Caller;
use crate::wire::reason::Reason;

/// A caller that has shown its certificate.
#[derive(Clone, Debug)]
pub(crate) struct Speaker {
    /// The name in the certificate.
    name: String,
    peer: Peer,
    tls: Tls,
}

/// Takes a call, encrypted if this node has a certificate and the caller wants that. `is_near` says
/// whether it comes from the address of a member. Returns `None` if the caller says nothing.
///
/// # Errors
///
/// Returns the reason why the caller was refused.
pub(crate) async fn take(
    stream: TcpStream,
    tls: Option<&Tls>,
    is_near: bool,
) -> Result<Option<Stream>, String> {
    match tls {
        Some(tls) => tls.accept(stream, is_near).await,
        None => Ok(Some(stream.into())),
    }
}

/// Compares a caller with its certificate. Returns the owner, if it has shown one.
///
/// # Errors
///
/// Returns the reason why the caller must be refused.
pub(crate) fn identify(
    tls: Option<&Tls>,
    certificate: Option<&Certificate>,
    caller: &Caller,
) -> Result<Option<Speaker>, String> {
    let Some(tls) = tls else { return Ok(None) };
    let Some(certificate) = certificate else {
        return match tls.is_required() {
            true => Err(Reason::TlsRequired.format(&[])),
            false => Ok(None),
        };
    };
    let claim = match caller {
        Caller::Peer { from, .. } => Some(*from),
        Caller::Client { .. } => None,
    };
    let peer = tls.authenticate(certificate.clone(), claim)?;
    let name = certificate.name().ok_or_else(|| Reason::NoHostName.format(&[]))?;
    if let Caller::Client { client } = caller
        && !tls::owns(&name, *client)
    {
        return Err(Reason::OtherSession.format(&[&name]));
    }
    Ok(Some(Speaker { name, peer, tls: tls.clone() }))
}

impl Speaker {
    /// Checks whether this client may send a command.
    ///
    /// # Errors
    ///
    /// Returns the reason for a refusal.
    pub(crate) fn may_send(&self, guard: Guard, command: &[u8]) -> Result<(), String> {
        self.as_caller(|caller| guard(caller, command))
    }

    /// Checks whether this client may do what only operators may do.
    ///
    /// # Errors
    ///
    /// Returns the reason for a refusal.
    pub(crate) fn must_be_admin_to(&self, what: &str) -> Result<(), String> {
        self.as_caller(|caller| caller.must_be_admin_to(what))
    }

    /// Checks whether this client may change the members. A node may join by itself.
    ///
    /// # Errors
    ///
    /// Returns the reason for a refusal.
    pub(crate) fn may_change(&self, change: &Change) -> Result<(), String> {
        let own = match change {
            Change::Learn(seat) => Some(seat.id),
            Change::Vote(node) => Some(*node),
            Change::Remove(_) => None,
        };
        if own.is_some() && own == self.peer.node() {
            return Ok(());
        }
        self.must_be_admin_to("change the members")
    }

    fn as_caller<T>(&self, check: impl FnOnce(&rsm::Caller<'_>) -> T) -> T {
        let (Speaker { name, tls, .. }, node) = (self, self.peer.node());
        tls.with_access(|access| {
            check(&rsm::Caller { name, is_member: node.is_some(), admins: &access.admins })
        })
    }

    /// Waits until this node no longer accepts the caller's certificate, and returns the reason.
    /// Never returns for a caller without a certificate.
    pub(crate) async fn denied(speaker: Option<Speaker>) -> String {
        Peer::revoked(speaker.map(|speaker| speaker.peer)).await
    }
}
