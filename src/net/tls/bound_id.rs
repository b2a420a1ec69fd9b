//! Binds the id of a client to its certificate, so that no other client can continue its session.
//!
//! A node refuses a client whose id lacks this binding. Only a [`BoundId`] makes the hello of a
//! client, so no caller can forget it.

use super::{Tls, installed};
use crate::paxos::ClientId;
use crate::rsm::caller::session_prefix;
use crate::wire::hello::{Caller, Hello};

/// A client id that nodes accept. With a certificate, its upper half is a hash of the client's
/// name. Binding an id twice to the same name changes nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct BoundId(ClientId);

impl BoundId {
    /// Binds an id to this certificate. Without a certificate, the id stays as it is.
    pub(crate) fn new(tls: Option<&Tls>, id: ClientId) -> BoundId {
        let Some(tls) = tls else { return BoundId(id) };
        BoundId(ClientId(u128::from(session_prefix(&tls.name())) << 64 | u128::from(id.0 as u64)))
    }

    /// Binds an id to the certificate that is installed for the cluster with this identity.
    pub(crate) fn in_cluster(cluster: &str, id: ClientId) -> BoundId {
        BoundId::new(installed(cluster).as_ref(), id)
    }

    pub(crate) fn get(self) -> ClientId {
        self.0
    }

    /// Returns the hello of this client to the cluster with this identity.
    pub(crate) fn hello(self, cluster: &str) -> Hello {
        Hello::new(cluster, Caller::Client { client: self.0 })
    }
}

/// Returns the id under which a client with a certificate opens this session. The upper half of
/// such an id is a hash of the client's name, so that no other client can continue the session.
/// Without a certificate, the id stays as it is.
#[must_use]
pub fn session_id(cluster: &str, id: ClientId) -> ClientId {
    BoundId::in_cluster(cluster, id).get()
}
