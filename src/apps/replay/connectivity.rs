//! Determines whether a node can reach a majority, and what prevents that otherwise.

use std::collections::BTreeSet;

use crate::paxos::NodeId;

/// The running nodes and their faults at one moment.
#[derive(Debug, Default)]
pub(super) struct Connectivity {
    pub(super) members: usize,
    pub(super) running: Vec<NodeId>,
    /// The nodes whose disks are stalled.
    pub(super) stalled: Vec<NodeId>,
    /// The sender and the receiver of each link that drops all messages.
    pub(super) cut: BTreeSet<(NodeId, NodeId)>,
}

/// The reason why a node cannot get the votes of a majority.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Obstacle {
    DownNodes,
    Partition,
    StalledDisks,
}

impl Connectivity {
    fn is_majority(&self, count: usize) -> bool {
        2 * count > self.members
    }

    pub(super) fn has_running_majority(&self) -> bool {
        self.is_majority(self.running.len())
    }

    /// Whether a majority runs on working disks, whichever links are cut.
    pub(super) fn has_working_majority(&self) -> bool {
        self.is_majority(self.running.iter().filter(|it| !self.stalled.contains(it)).count())
    }

    /// Whether a node can get the votes of a majority. Its own vote need not be among them.
    pub(super) fn reaches_majority(&self, node: NodeId) -> bool {
        self.obstacle(node).is_none()
    }

    fn obstacle(&self, node: NodeId) -> Option<Obstacle> {
        // A vote needs both directions: one for the proposal, and one for the response.
        let is_linked = |peer: &&NodeId| {
            !self.cut.contains(&(node, **peer)) && !self.cut.contains(&(**peer, node))
        };
        let reached = self.running.iter().filter(is_linked);
        let voters = reached.clone().filter(|it| !self.stalled.contains(it));
        if !self.has_running_majority() {
            Some(Obstacle::DownNodes)
        } else if !self.is_majority(reached.count()) {
            Some(Obstacle::Partition)
        } else if !self.is_majority(voters.count()) {
            Some(Obstacle::StalledDisks)
        } else {
            None
        }
    }

    /// Returns the reason why a script makes this leader step down.
    pub(super) fn step_down_reason(&self, leader: NodeId) -> &'static str {
        match self.obstacle(leader) {
            Some(Obstacle::DownNodes) => "too few nodes are running to form a majority",
            Some(Obstacle::Partition) => "the partition leaves it without a majority",
            _ if self.stalled.contains(&leader) => "its disk is stalled",
            Some(Obstacle::StalledDisks) => "stalled disks leave it without a majority",
            None => "the script ordered it to",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if a link that is cut in one direction counts as working, or if a node needs more
    /// than its own links to reach a majority.
    #[test]
    fn a_node_needs_two_way_links_to_a_majority() {
        let nodes = [0, 1, 2].map(NodeId);
        let reach = |cut: &[(u16, u16)]| {
            let cut = cut.iter().map(|(from, to)| (NodeId(*from), NodeId(*to))).collect();
            let cluster =
                Connectivity { members: 3, running: nodes.into(), stalled: Vec::new(), cut };
            nodes.map(|node| cluster.reaches_majority(node))
        };
        assert_eq!(reach(&[(0, 1), (1, 0)]), [true; 3]);
        assert_eq!(reach(&[(0, 1), (2, 0)]), [false, true, true]);
    }
}
