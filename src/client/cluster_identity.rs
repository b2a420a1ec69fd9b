//! Facts that distinguish a session's cluster from others of the same name.
//!
//! Many users call their cluster `room` and use the ports of the README, so a different cluster may
//! answer at a known address. The client must wait rather than write to that cluster.

use crate::wire::introduction::{Introduction, Stores};
use crate::wire::reason::Reason;

/// The service and the store ids by which a session recognizes its cluster.
#[derive(Debug)]
pub(super) struct ClusterIdentity {
    /// The service that the client requires, if any.
    service: Option<&'static str>,
    members: u16,
    stores: Stores,
}

impl ClusterIdentity {
    /// Creates an empty record for a cluster with this number of members.
    pub(super) fn new(service: Option<&'static str>, members: u16) -> ClusterIdentity {
        ClusterIdentity { service, members, stores: Stores::default() }
    }

    /// Updates the number of members after a reconfiguration.
    pub(super) fn count(&mut self, members: u16) {
        self.members = members;
    }

    /// Checks that a node's introduction matches this cluster, and records the store ids in it. A
    /// node of release 0.1.0 sends no introduction, and is accepted.
    ///
    /// # Errors
    ///
    /// Returns the reason why the client must not use this node.
    pub(super) fn compare(&mut self, cluster: &str, node: &Introduction) -> Result<(), String> {
        let cluster = cluster.strip_suffix(crate::cluster::ALL_SUFFIX).unwrap_or(cluster);
        // A node without an introduction names neither its members nor its service.
        if let Some(wanted) = self.service
            && node.members.is_some()
            && node.service != wanted
        {
            let runs = match node.service.as_str() {
                "" => "a service of its own".to_owned(),
                other => format!("the service {other:?}"),
            };
            let difference = format!("{cluster:?} with {runs}, not with {wanted:?}");
            return Err(Reason::OtherCluster.format(&[&difference]));
        }
        if node.stores.are_foreign_to(&self.stores, self.members) {
            let difference = format!(
                "{cluster:?} on other stores than those that this session began with: another one \
                 of the same name"
            );
            return Err(Reason::OtherCluster.format(&[&difference]));
        }
        // Only an accepted node is believed, or a foreign cluster would become the known one.
        self.stores.learn(&node.stores);
        Ok(())
    }
}
