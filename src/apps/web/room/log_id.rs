//! The identity of a log, by which gateways and pages notice a restored or a new cluster.
//!
//! A log is identified by its cluster's name and the incarnations of its members' stores. A restore
//! changes the name, and a new cluster changes all stores. A single store can be replaced within
//! one log, so ids are compared with `Stores::are_foreign_to` and not for equality.

use crate::cluster::Cluster;
use crate::paxos::{Incarnation, NodeId};
use crate::wire::client::NodeStatus;
use crate::wire::introduction::Stores;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct LogId {
    cluster: String,
    stores: Stores,
    members: u16,
    /// Whether a node with a different log has answered, which makes this id obsolete.
    pub(super) is_replaced: bool,
}

impl LogId {
    /// Returns the id of a log whose nodes have not answered yet.
    pub(super) fn new(cluster: &Cluster) -> LogId {
        let (stores, members) = (Stores::default(), cluster.members());
        LogId { cluster: cluster.identity(), stores, members, is_replaced: false }
    }

    /// Merges in the stores that a node reports. Returns whether the id has changed.
    pub(super) fn learn(&mut self, status: &NodeStatus) -> bool {
        let stores = status.stores.iter().copied().chain([(status.node, status.incarnation)]);
        let stores = stores.filter(|(_, store)| *store != Incarnation::NONE);
        self.learn_stores(&Stores(stores.collect()), status.members)
    }

    fn learn_stores(&mut self, stores: &Stores, members: u16) -> bool {
        let before = self.clone();
        self.is_replaced |= stores.are_foreign_to(&self.stores, members);
        // A node of a new cluster may report only its own store, which must not be merged in.
        if !stores.are_foreign_to(&self.stores, 0) {
            self.stores.learn(stores);
            self.members = members;
        }
        *self != before
    }

    /// Returns the id in the text form that pages store; `None` until a node has answered.
    pub(super) fn text(&self) -> Option<String> {
        let store = |(node, store): (&NodeId, &Incarnation)| format!("{}.{}", node.0, store.0);
        let stores: Vec<String> = self.stores.0.iter().map(store).collect();
        (!stores.is_empty()).then(|| format!("{} {}", self.cluster, stores.join(",")))
    }

    /// Whether an id in text form belongs to a different log.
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
