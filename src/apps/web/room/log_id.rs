//! The identity of a log, by which gateways and pages notice a restored or a new cluster.
//!
//! A log is known by the name of its cluster and the stores of its members. A restore changes the
//! name, and a new cluster changes all stores. Single stores change within one log, so two ids are
//! compared as clients compare them, and not for equality.

use crate::cluster::Cluster;
use crate::paxos::{Incarnation, NodeId};
use crate::wire::client::NodeStatus;
use crate::wire::introduction::Stores;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct LogId {
    cluster: String,
    stores: Stores,
    members: u16,
    /// Whether a node with another log has answered since.
    pub(super) is_replaced: bool,
}

impl LogId {
    /// Returns the id of a log whose nodes have not answered yet.
    pub(super) fn new(cluster: &Cluster) -> LogId {
        let (stores, members) = (Stores::default(), cluster.members());
        LogId { cluster: cluster.identity(), stores, members, is_replaced: false }
    }

    /// Learns from the status of a node. Returns whether the id has changed.
    pub(super) fn learn(&mut self, status: &NodeStatus) -> bool {
        let stores = status.stores.iter().copied().chain([(status.node, status.incarnation)]);
        let stores = stores.filter(|(_, store)| *store != Incarnation::NONE);
        self.learn_stores(&Stores(stores.collect()), status.members)
    }

    fn learn_stores(&mut self, stores: &Stores, members: u16) -> bool {
        let before = self.clone();
        self.is_replaced |= stores.are_foreign_to(&self.stores, members);
        // A node of a new cluster may know only its own store yet, which must not count as ours.
        if !stores.are_foreign_to(&self.stores, 0) {
            self.stores.learn(stores);
            self.members = members;
        }
        *self != before
    }

    /// Returns the id as pages keep it; `None` until a node has answered.
    pub(super) fn text(&self) -> Option<String> {
        let store = |(node, store): (&NodeId, &Incarnation)| format!("{}.{}", node.0, store.0);
        let stores: Vec<String> = self.stores.0.iter().map(store).collect();
        (!stores.is_empty()).then(|| format!("{} {}", self.cluster, stores.join(",")))
    }

    /// Whether the text of an id is that of another log.
    pub(super) fn differs_from(&self, text: &str) -> bool {
        let store = |text: &str| {
            let (node, store) = text.split_once('.')?;
            Some((NodeId(node.parse().ok()?), Incarnation(store.parse().ok()?)))
        };
        let (cluster, stores) = text.rsplit_once(' ').unwrap_or_default();
        let stores = Stores(stores.split(',').filter_map(store).collect());
        cluster != self.cluster || self.stores.are_foreign_to(&stores, self.members)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stores(numbers: &[u64]) -> Stores {
        Stores((0..).map(NodeId).zip(numbers.iter().copied().map(Incarnation)).collect())
    }

    /// Fails if a replaced store counts as another log, or if the first node of a new cluster makes
    /// the gateway take that cluster for the old one.
    #[test]
    fn a_replaced_store_is_the_same_log_and_a_new_cluster_is_not() {
        let addresses = ["a:1", "b:1", "c:1"].map(str::to_owned);
        let mut log = LogId::new(&Cluster::from_addresses("a room", &addresses).expect("three"));
        assert_eq!(log.text(), None);
        assert!(log.learn_stores(&stores(&[1, 1, 1]), 3));
        let first = log.text().expect("an id");
        assert!(log.learn_stores(&stores(&[1, 2, 1]), 3));
        assert!(!log.is_replaced && !log.differs_from(&first));
        assert!(log.differs_from("a room 0.7,1.7,2.7") && log.differs_from("b 0.1,1.1,2.1"));
        assert!(!log.learn_stores(&stores(&[9]), 3));
        assert!(log.learn_stores(&stores(&[9, 9]), 3) && log.is_replaced);
    }
}
