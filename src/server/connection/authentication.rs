//! The identity of callers: a caller must have the certificate for the name that it gives.

use tokio::net::TcpStream;

use crate::net::tls::{self, Certificate, Stream, Tls};
use crate::paxos::{Change, NodeId};
use crate::rsm::{self, Guard};
use crate::wire::hello::Caller;
use crate::wire::reason::Reason;

/// A client that has shown its certificate.
#[derive(Clone, Debug)]
pub(crate) struct Speaker {
    /// The name in the certificate.
    name: String,
    /// The node whose certificate it is.
    node: Option<NodeId>,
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

/// Compares a caller with its certificate. Returns the client's name, if it has shown one.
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
    let client = match caller {
        Caller::Peer { from, .. } => return tls.check_member(certificate, *from).map(|()| None),
        Caller::Client { client } => *client,
    };
    let name = certificate.name().ok_or_else(|| Reason::NoHostName.format(&[]))?;
    if tls.with_access(|access| access.denied.contains(&name)) {
        return Err(Reason::Denied.format(&[&name]));
    }
    if !tls::owns(&name, client) {
        return Err(Reason::OtherSession.format(&[&name]));
    }
    let node = tls.node_of(certificate);
    Ok(Some(Speaker { name, node, tls: tls.clone() }))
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
        if own.is_some() && own == self.node {
            return Ok(());
        }
        self.must_be_admin_to("change the members")
    }

    fn as_caller<T>(&self, check: impl FnOnce(&rsm::Caller<'_>) -> T) -> T {
        let Speaker { name, node, tls } = self;
        tls.with_access(|access| {
            check(&rsm::Caller { name, is_member: node.is_some(), admins: &access.admins })
        })
    }

    /// Waits until the cluster file denies this client. Never returns for a client without a
    /// certificate.
    pub(crate) async fn denied(speaker: Option<Speaker>) -> String {
        match speaker {
            Some(Speaker { name, tls, .. }) => {
                tls.denies(&name).await;
                Reason::Denied.format(&[&name])
            }
            None => std::future::pending().await,
        }
    }
}
