//! The protocol version of each member. `peers` decides whether all of them know a feature.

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

    /// The protocol of this node or of a peer; `None` for a peer that has not connected.
    pub(super) fn protocol_of(&self, node: NodeId, config: &Config) -> Option<u16> {
        self.protocols.get(&node).copied().or((node == config.node).then_some(NEWEST))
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
