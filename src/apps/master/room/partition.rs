//! Partitions. Each server drops its messages to the other side, as it does for `indelible link`.

use std::collections::BTreeSet;

use super::{Error, Room};
use crate::paxos::NodeId;
use crate::wire::client::Order;

/// The servers that the last `partition` has listed. The set is empty if there is no partition.
#[derive(Clone, Debug, Default)]
pub(super) struct Partition(BTreeSet<NodeId>);

impl Partition {
    pub(super) fn of(nodes: Vec<NodeId>) -> Partition {
        Partition(nodes.into_iter().collect())
    }

    fn separates(&self, one: NodeId, other: NodeId) -> bool {
        self.0.contains(&one) != self.0.contains(&other)
    }

    /// Divides nodes into the two sides, either of which may be empty.
    pub(super) fn sides(&self, nodes: impl Iterator<Item = NodeId>) -> [Vec<NodeId>; 2] {
        let (listed, others) = nodes.partition(|node| self.0.contains(node));
        [listed, others]
    }

    /// Returns whether a node is on the same side as the nodes of `side`.
    pub(super) fn is_with(&self, node: NodeId, side: &[NodeId]) -> bool {
        side.first().is_some_and(|other| !self.separates(node, *other))
    }
}

impl Room {
    /// Replaces the partition. The new one is in effect on return.
    pub(super) async fn set_partition(&mut self, new: Partition) -> Result<(), Error> {
        for node in self.servers() {
            // A restarted server must have its cut links before it sends anything.
            let cut = self.servers().filter(|peer| new.separates(node, *peer));
            let flags: Vec<String> = cut.map(|peer| format!("--cut-link={}", peer.0)).collect();
            self.cluster.set_flags_of(node, &Vec::from_iter(flags.iter().map(String::as_str)));
        }
        let old = std::mem::replace(&mut self.partition, new.clone());
        // All cuts come first, so that no message takes a path that neither partition has.
        self.set_links(100, |from, to| new.separates(from, to) && !old.separates(from, to)).await?;
        self.set_links(0, |from, to| old.separates(from, to) && !new.separates(from, to)).await
    }

    /// Sets the message loss, in percent, of the selected links of all live servers.
    async fn set_links(
        &mut self,
        percent: u8,
        is_selected: impl Fn(NodeId, NodeId) -> bool,
    ) -> Result<(), Error> {
        for from in self.cluster.alive() {
            for to in self.servers().filter(|to| is_selected(from, *to)) {
                self.order(from, Order::Lose { to, percent }).await?;
            }
        }
        Ok(())
    }
}
