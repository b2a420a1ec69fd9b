//! Authenticates incoming connections: the certificate must match the identity in the hello.

use tokio::net::TcpStream;

use crate::net::tls::{self, Certificate, Peer, Stream, Tls};
use crate::paxos::{Change, ClientId};
use crate::rsm::{self, Guard};
use crate::server::transport::incoming::Refused;
use crate::wire::hello::Caller;
use crate::wire::reason::Reason;

/// A node or client that has presented a valid certificate.
#[derive(Clone, Debug)]
pub(crate) struct Principal {
    /// The name in the certificate.
    name: String,
    peer: Peer,
    tls: Tls,
}

/// Accepts a connection, with TLS if both ends use it. `is_member_host` is true for a member's IP
/// address. Returns `None` if the other end goes away, and the reason if it is refused.
pub(crate) async fn take(
    stream: TcpStream,
    tls: Option<&Tls>,
    is_member_host: bool,
) -> Result<Option<Stream>, Refused> {
    match tls {
        Some(tls) => tls.accept(stream, is_member_host).await.map_err(Refused::Unwelcome),
        None => tls::accept_plain(stream).await.map_err(Refused::Foreign),
    }
}

/// Checks a caller's claimed identity against its certificate. Returns `None` without TLS.
pub(crate) fn identify(
    tls: Option<&Tls>,
    certificate: Option<&Certificate>,
    caller: &Caller,
) -> Result<Option<Principal>, String> {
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
    let principal = Principal { name, peer, tls: tls.clone() };
    if let Caller::Client { client } = caller {
        principal.must_own(*client)?;
    }
    Ok(Some(principal))
}

impl Principal {
    /// Checks that this client may send a command. The error is the reason for a refusal.
    pub(crate) fn may_send(&self, guard: Guard, command: &[u8]) -> Result<(), String> {
        self.as_caller(|caller| guard(caller, command))
    }

    /// Checks that a session belongs to this client. The error is the reason for a refusal.
    pub(super) fn must_own(&self, session: ClientId) -> Result<(), String> {
        match rsm::caller::owns(&self.name, session) {
            true => Ok(()),
            false => Err(Reason::OtherSession.format(&[&self.name])),
        }
    }

    /// Checks that this client is an admin. `what` names the operation in the error.
    pub(crate) fn must_be_admin_to(&self, what: &str) -> Result<(), String> {
        self.as_caller(|caller| caller.must_be_admin_to(what))
    }

    /// Whether this client may read keys and topics.
    pub(super) fn is_reader(&self) -> bool {
        let name = &self.name;
        self.tls.with_access(|access| access.admins.contains(name) || access.readers.contains(name))
    }

    /// Checks that this client may change the members. A node may join by itself.
    pub(crate) fn may_change(&self, change: &Change) -> Result<(), String> {
        let own = match change {
            Change::Learn(member) => Some(member.id),
            Change::Vote(node) => Some(*node),
            Change::Remove(_) => None,
        };
        if own.is_some() && own == self.peer.node() {
            return Ok(());
        }
        self.must_be_admin_to("change the membership")
    }

    fn as_caller<T>(&self, check: impl FnOnce(&rsm::Caller<'_>) -> T) -> T {
        let (Principal { name, tls, .. }, node) = (self, self.peer.node());
        tls.with_access(|access| {
            check(&rsm::Caller { name, is_member: node.is_some(), admins: &access.admins })
        })
    }

    /// Waits until this node no longer accepts the caller's certificate, and returns the reason.
    /// Never returns for a caller without a certificate.
    pub(crate) async fn denied(principal: Option<Principal>) -> String {
        Peer::revoked(principal.map(|principal| principal.peer)).await
    }
}
