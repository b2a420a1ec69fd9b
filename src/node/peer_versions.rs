//! The protocol version of each member. A command that an earlier release cannot apply may be
//! proposed only if all members support it.

use std::collections::BTreeMap;

use crate::paxos::{Config, NodeId};
use crate::wire::protocol::NEWEST;

/// The protocol versions of the members that have connected since this node started. A member's
/// last reported version stays valid while the member is disconnected.
#[derive(Clone, Debug, Default)]
pub(super) struct PeerVersions {
    protocols: BTreeMap<NodeId, u16>,
}

impl PeerVersions {
    /// Records the protocol version of a member that connects. (This node itself has the newest
    /// version, unless a test reports another.)
    pub(super) fn record(&mut self, node: NodeId, protocol: u16) {
        self.protocols.insert(node, protocol);
    }

    /// Whether every member supports at least this protocol version.
    pub(super) fn all(&self, config: &Config, protocol: u16) -> bool {
        self.without(config, protocol).next().is_none()
    }

    /// The members that do not support this protocol version, or have not connected yet.
    pub(super) fn without(
        &self,
        config: &Config,
        protocol: u16,
    ) -> impl Iterator<Item = NodeId> + use<'_> {
        let own = config.node;
        config.nodes().filter(move |node| match self.protocols.get(node) {
            Some(spoken) => *spoken < protocol,
            None if *node == own => NEWEST < protocol,
            // A member that has not connected may run any release.
            None => true,
        })
    }

    /// Like [`without`](PeerVersions::without), for the members and the learners.
    pub(super) fn present_without(&self, config: &Config, protocol: u16) -> Vec<NodeId> {
        let present = config.present().seats.into_iter().map(|member| member.id);
        let learners = present.filter(|node| config.is_learner(*node));
        let older = learners.filter(|node| !self.supports(*node, protocol));
        self.without(config, protocol).chain(older).collect()
    }

    /// Whether another member has connected since this node started.
    pub(super) fn has_connected(&self, node: NodeId) -> bool {
        self.protocols.contains_key(&node)
    }

    /// Whether another member supports at least this protocol version.
    pub(super) fn supports(&self, node: NodeId, protocol: u16) -> bool {
        self.protocols.get(&node).is_some_and(|spoken| *spoken >= protocol)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::{Incarnation, Timing};

    /// Fails if a silent member counts as up to date, if one report counts for all members, or if
    /// an older report replaces a newer one.
    #[test]
    fn a_protocol_is_spoken_by_all_once_each_member_has_reported_it() {
        let config = Config::new(NodeId(0), Incarnation(1), 3, Timing::from_election(80));
        let mut peer_versions = PeerVersions::default();
        peer_versions.record(NodeId(1), 4);
        assert!(!peer_versions.all(&config, 3), "node 2 has not connected");
        peer_versions.record(NodeId(2), 3);
        assert!(peer_versions.all(&config, 3) && !peer_versions.all(&config, 4));
        peer_versions.record(NodeId(2), 4);
        assert!(peer_versions.all(&config, 4) && !peer_versions.all(&config, 5));
        peer_versions.record(NodeId(1), 3);
        assert!(!peer_versions.all(&config, 4), "back on the earlier release");
    }
}
