//! The links between the nodes of the live view, and the messages that get lost on them.

use std::collections::BTreeSet;

use crate::apps::demo::stage;
use crate::paxos::NodeId;
use crate::tools::local::Rig;
use crate::wire::client::Order;

/// The share of messages that get lost on purpose, in percent.
const LOSS_PERCENT: u8 = 10;

/// The state of the links.
#[derive(Debug, Default)]
pub(super) struct Links {
    /// The nodes whose links are cut.
    cut: BTreeSet<NodeId>,
    is_lossy: bool,
    /// The nodes that do not know yet which messages to lose.
    uninformed: BTreeSet<NodeId>,
}

impl Links {
    /// Cuts or mends all links of a node. The nodes that are up must know it.
    pub(super) fn cut(&mut self, node: NodeId, is_cut: bool, up: &BTreeSet<NodeId>) {
        if is_cut {
            self.cut.insert(node)
        } else {
            self.cut.remove(&node)
        };
        self.uninformed.clone_from(up);
    }

    /// Sets whether all nodes lose a part of their messages.
    pub(super) fn lose(&mut self, is_lossy: bool, up: &BTreeSet<NodeId>) {
        self.is_lossy = is_lossy;
        self.uninformed.clone_from(up);
    }

    pub(super) fn is_lossy(&self) -> bool {
        self.is_lossy
    }

    /// Whether the links of this node are cut.
    pub(super) fn are_cut(&self, node: NodeId) -> bool {
        self.cut.contains(&node)
    }

    /// Returns the nodes that each of these nodes cannot reach.
    pub(super) fn unreachable(&self, all: &[NodeId]) -> Vec<Vec<NodeId>> {
        let lacks = |one: &NodeId| -> Vec<NodeId> {
            all.iter().copied().filter(|other| self.is_cut(*one, *other)).collect()
        };
        all.iter().map(lacks).collect()
    }

    fn is_cut(&self, one: NodeId, other: NodeId) -> bool {
        one != other && (self.are_cut(one) || self.are_cut(other))
    }

    /// A node that starts has forgotten which messages to lose.
    pub(super) fn on_start(&mut self, node: NodeId) {
        self.uninformed.insert(node);
    }

    pub(super) fn on_end(&mut self, node: NodeId) {
        self.uninformed.remove(&node);
    }

    /// Orders the nodes to lose messages. A paused node gets its order later.
    pub(super) async fn inform(
        &mut self,
        rig: &mut Rig,
        up: &BTreeSet<NodeId>,
        paused: &BTreeSet<NodeId>,
    ) {
        let is_calm = !self.is_lossy && self.cut.is_empty();
        for node in &self.uninformed - paused {
            let mut is_informed = true;
            for to in stage::replicas(rig) {
                let percent = match self.is_cut(node, to) {
                    true => 100,
                    false if self.is_lossy => LOSS_PERCENT,
                    false => 0,
                };
                if to != node && is_informed {
                    is_informed = rig.order(node, Order::Lose { to, percent }).await.is_ok();
                }
            }
            if is_informed || is_calm && !up.contains(&node) {
                self.uninformed.remove(&node);
            }
        }
    }
}
