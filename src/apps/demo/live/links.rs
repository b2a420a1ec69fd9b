//! Network faults of the live demo: cut links between nodes, and random message loss.

use std::collections::BTreeSet;

use crate::apps::demo::harness;
use crate::paxos::NodeId;
use crate::tools::local::LocalCluster;
use crate::wire::client::Order;

/// Percentage of messages that are dropped when message loss is on.
const LOSS_PERCENT: u8 = 10;

/// The state of the links.
#[derive(Debug, Default)]
pub(super) struct Links {
    /// The nodes whose links are cut.
    cut: BTreeSet<NodeId>,
    is_lossy: bool,
    /// The nodes that have not received the current loss settings yet.
    outdated: BTreeSet<NodeId>,
}

impl Links {
    /// Cuts or heals all links of a node, and marks the `up` nodes as needing the new settings.
    pub(super) fn cut(&mut self, node: NodeId, is_cut: bool, up: &BTreeSet<NodeId>) {
        if is_cut {
            self.cut.insert(node)
        } else {
            self.cut.remove(&node)
        };
        self.outdated.clone_from(up);
    }

    /// Turns random message loss on or off for all nodes.
    pub(super) fn lose(&mut self, is_lossy: bool, up: &BTreeSet<NodeId>) {
        self.is_lossy = is_lossy;
        self.outdated.clone_from(up);
    }

    pub(super) fn is_lossy(&self) -> bool {
        self.is_lossy
    }

    /// Whether the links of this node are cut.
    pub(super) fn are_cut(&self, node: NodeId) -> bool {
        self.cut.contains(&node)
    }

    /// Whether the link between two nodes is cut.
    pub(super) fn is_cut(&self, one: NodeId, other: NodeId) -> bool {
        one != other && (self.are_cut(one) || self.are_cut(other))
    }

    /// Marks a started node as needing the loss settings, which a restart clears.
    pub(super) fn on_start(&mut self, node: NodeId) {
        self.outdated.insert(node);
    }

    pub(super) fn on_end(&mut self, node: NodeId) {
        self.outdated.remove(&node);
    }

    /// Sends the loss settings to the nodes that lack them. Paused nodes are skipped for now.
    pub(super) async fn send_settings(
        &mut self,
        cluster: &mut LocalCluster,
        up: &BTreeSet<NodeId>,
        paused: &BTreeSet<NodeId>,
    ) {
        let has_no_faults = !self.is_lossy && self.cut.is_empty();
        for node in &self.outdated - paused {
            let mut is_sent = true;
            for to in harness::replicas(cluster) {
                let percent = match self.is_cut(node, to) {
                    true => 100,
                    false if self.is_lossy => LOSS_PERCENT,
                    false => 0,
                };
                if to != node && is_sent {
                    is_sent = cluster.order(node, Order::Lose { to, percent }).await.is_ok();
                }
            }
            if is_sent || has_no_faults && !up.contains(&node) {
                self.outdated.remove(&node);
            }
        }
    }
}
