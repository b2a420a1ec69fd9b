//! The other end of an open connection. Its certificate is checked again after each reload.
//!
//! A change of names, rights or authorities closes the connections that would now be refused. A
//! former admin's connections close too, because they may carry an admin-only subscription.
//!
//! Certificate expiry never closes a connection, because the checks use the connection's start
//! time. A cluster therefore stays connected while an operator renews expired certificates.

use std::sync::Arc;
use std::time::{Instant, SystemTime};

use rustls::{CertificateError, Error};
use tokio::sync::watch;

use super::chain::Usage;
use super::{Certificate, State, Tls, diagnosis};
use crate::paxos::NodeId;
use crate::wire::reason::Reason;

/// A member or client that has shown an accepted certificate.
#[derive(Clone)]
pub(crate) struct Peer {
    tls: Tls,
    certificate: Certificate,
    /// The member that the other end claims to be; `None` for a client.
    claim: Option<NodeId>,
    /// The member that owns the certificate.
    node: Option<NodeId>,
    is_admin: bool,
    since: SystemTime,
    state: watch::Receiver<Arc<State>>,
    /// The next time at which [`Peer::check`] considers a reload.
    reload_at: Instant,
}

impl Tls {
    /// Checks the certificate of the other end. `claim` is its member id, or `None` for a client.
    ///
    /// # Errors
    ///
    /// Returns the reason for a refusal as a sentence.
    pub(crate) fn authenticate(
        &self,
        certificate: Certificate,
        claim: Option<NodeId>,
    ) -> Result<Peer, String> {
        let (mut state, since) = (self.0.state.subscribe(), SystemTime::now());
        let present = Arc::clone(&state.borrow_and_update());
        let node = present.identify(&certificate, claim, since)?;
        let (is_admin, reload_at) = (present.is_admin(&certificate), Instant::now());
        Ok(Peer { tls: self.clone(), certificate, claim, node, is_admin, since, state, reload_at })
    }
}

impl Peer {
    /// Returns the member that owns the certificate; `None` for a client's certificate.
    pub(crate) fn node(&self) -> Option<NodeId> {
        self.node
    }

    /// Waits until a reload has made the certificate unacceptable, and returns the reason. Never
    /// returns for a connection without a certificate.
    pub(crate) async fn revoked(peer: Option<Peer>) -> String {
        if let Some(mut peer) = peer {
            // The sender lives as long as `peer`.
            while peer.state.changed().await.is_ok() {
                if let Err(why) = peer.check_again() {
                    return why;
                }
            }
        }
        std::future::pending().await
    }

    /// Like [`Peer::revoked`], but does not wait. Also reloads the files if a reload is due.
    /// Clients call this for each message, since they have no task for reloads.
    ///
    /// # Errors
    ///
    /// Returns the reason why the connection must end.
    pub(crate) fn check(&mut self) -> Result<(), String> {
        if self.reload_at <= Instant::now() {
            self.reload_at = self.tls.reload_if_due();
        }
        if self.state.has_changed().unwrap_or(false) { self.check_again() } else { Ok(()) }
    }

    fn check_again(&mut self) -> Result<(), String> {
        let state = Arc::clone(&self.state.borrow_and_update());
        if state.identify(&self.certificate, self.claim, self.since)? != self.node {
            return Err("after a TLS reload, the peer's certificate no longer matches its node ID"
                .to_owned());
        }
        let was_admin = std::mem::replace(&mut self.is_admin, state.is_admin(&self.certificate));
        if self.claim.is_none() && was_admin && !self.is_admin {
            let name = self.certificate.name().unwrap_or_default();
            return Err(format!("{name} is no longer an admin"));
        }
        Ok(())
    }
}

impl std::fmt::Debug for Peer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Peer({:?})", self.certificate.name())
    }
}

/// The reason why a certificate is not accepted as a member's. Holds the text that a peer receives.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) enum MemberFault {
    OtherName(String),
    Denied(String),
    Invalid(String),
}

impl State {
    /// Checks a certificate, and returns the member that owns it.
    fn identify(
        &self,
        certificate: &Certificate,
        claim: Option<NodeId>,
        at: SystemTime,
    ) -> Result<Option<NodeId>, String> {
        if let Some(node) = claim {
            self.check_member(certificate, node, at).map_err(|fault| fault.to_string())?;
            return Ok(claim);
        }
        let names = certificate.names();
        self.check_not_denied(&names)?;
        let verified = self.credentials.authorities.verify(certificate, Usage::Client, at);
        verified.map_err(|error| diagnosis::fault(&error))?;
        let node = names.iter().find_map(|name| self.access.node_called(name));
        Ok(node.filter(|node| self.check_member(certificate, *node, at).is_ok()))
    }

    /// Checks that a certificate is that of this member.
    pub(super) fn check_member(
        &self,
        certificate: &Certificate,
        node: NodeId,
        at: SystemTime,
    ) -> Result<(), MemberFault> {
        let (name, found) = (self.access.name_of(node), certificate.names());
        if !found.iter().any(|found| **found == *name) {
            let why = Reason::OtherMember.format(&[&node.0, &found.join(", "), &name]);
            return Err(MemberFault::OtherName(why));
        }
        self.check_not_denied(&found).map_err(MemberFault::Denied)?;
        let verified = self.credentials.authorities.verify(certificate, Usage::Server, at);
        verified.map_err(|error| match error {
            Error::InvalidCertificate(
                CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. },
            ) => MemberFault::Invalid(Reason::ClientOnly.format(&[&name])),
            error => MemberFault::Invalid(diagnosis::fault(&error)),
        })
    }

    fn is_admin(&self, certificate: &Certificate) -> bool {
        certificate.name().is_some_and(|name| self.access.admins.contains(&name))
    }

    fn check_not_denied(&self, names: &[String]) -> Result<(), String> {
        let denied = names.iter().find(|name| self.access.denied.contains(*name));
        denied.map_or(Ok(()), |name| Err(Reason::Denied.format(&[name])))
    }
}
