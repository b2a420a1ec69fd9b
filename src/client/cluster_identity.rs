//! Opens connections only to nodes of the cluster that the process keeps to.
//!
//! A connection is checked before it is returned, so nothing that a stranger says is ever used:
//! neither its leader, nor its addresses, nor its members. `known_cluster` has the rule.

use std::time::Duration;

use super::directory::Directory;
use super::link::{Dialing, Link, LinkError};
use crate::cluster::{Cluster, split_identity};
use crate::net::tls::BoundId;
use crate::wire::cluster_id::{Affiliation, ClusterId};
use crate::wire::protocol::NEWEST;
use crate::wire::reason::Reason;

/// The cluster that a node must belong to. The process remembers which cluster it has met as long
/// as such a value exists, so a task with several steps holds one throughout.
#[derive(Clone, Debug)]
pub(crate) struct ClusterIdentity {
    /// The name of the cluster, as in handshakes.
    name: String,
    /// The service that the client requires, if any.
    service: Option<&'static str>,
    directory: Directory,
}

impl ClusterIdentity {
    pub(crate) fn of(cluster: &Cluster) -> ClusterIdentity {
        ClusterIdentity::with_service(cluster, None)
    }

    /// The identity for the clients that run beside a node with this store.
    pub(crate) fn of_store(cluster: &Cluster, store: &Affiliation) -> ClusterIdentity {
        let identity = ClusterIdentity::of(cluster);
        identity.directory.keep_to_store(store);
        identity
    }

    pub(super) fn with_service(
        cluster: &Cluster,
        service: Option<&'static str>,
    ) -> ClusterIdentity {
        ClusterIdentity { name: cluster.identity(), service, directory: Directory::of(cluster) }
    }

    /// Records that `cluster` is this cluster with newer members.
    pub(crate) fn add_addresses(&self, cluster: &Cluster) {
        self.directory.add_addresses(&cluster.nodes);
    }

    pub(super) fn directory(&self) -> &Directory {
        &self.directory
    }

    /// Returns the id of the cluster, if it was given, or a node has shown it as settled.
    pub(crate) fn id(&self) -> Option<ClusterId> {
        self.directory.known().id()
    }

    /// Connects to a node of this cluster, without a session. `timeout` applies to each step of the
    /// handshake.
    pub(super) async fn dial(&self, address: &str, timeout: Duration) -> Result<Link, LinkError> {
        self.dial_with(NEWEST, address, None, timeout).await
    }

    /// Like [`ClusterIdentity::dial`], but for a session, and tries the given protocol version
    /// first.
    pub(super) async fn dial_with(
        &self,
        protocol: u16,
        address: &str,
        session: Option<BoundId>,
        timeout: Duration,
    ) -> Result<Link, LinkError> {
        let dialing = Dialing { cluster: &self.name, expected: self.id(), session, timeout };
        let link = Link::dial_with(protocol, address, dialing).await?;
        self.check(&link)?;
        Ok(link)
    }

    /// Checks the node's introduction, and learns from it. A node of release 0.1.0 sends none, and
    /// is accepted unless an id was given.
    pub(super) fn check(&self, link: &Link) -> Result<(), LinkError> {
        let node = &link.introduction;
        // This comes first, or a cluster of another service could become the known one. A node
        // without an introduction names neither its members nor its service.
        if let Some(wanted) = self.service
            && node.members.is_some()
            && node.service != wanted
        {
            let runs = match node.service.as_str() {
                "" => "a service of its own".to_owned(),
                other => format!("the service {other:?}"),
            };
            return Err(self.refusal(link.address(), &format!("with {runs}, not with {wanted:?}")));
        }
        let admitted = self.directory.admit(&node.evidence());
        admitted.map_err(|difference| self.refusal(link.address(), &difference))
    }

    /// Returns the error for a node of another cluster. `difference` follows the cluster's name.
    pub(super) fn refusal(&self, address: &str, difference: &str) -> LinkError {
        let (name, _service) = split_identity(&self.name);
        let reason = Reason::OtherCluster.format(&[&format!("{name:?} {difference}")]);
        LinkError::Refused(address.to_owned(), reason)
    }
}
