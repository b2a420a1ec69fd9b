//! The identity of a log, by which gateways and pages notice a restored or a new cluster.
//!
//! A log is identified by its cluster's name and id, or by its stores until the cluster has settled
//! its id. A single store can be replaced within one log, so stores are compared with
//! `Stores::are_foreign_to`.

use crate::cluster::Cluster;
use crate::paxos::{Incarnation, NodeId};
use crate::wire::client::NodeStatus;
use crate::wire::cluster_id::ClusterId;
use crate::wire::introduction::Stores;

/// The prefix of the id in the list of stores.
const ID_PREFIX: &str = "id=";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct LogId {
    cluster: String,
    id: Option<ClusterId>,
    stores: Stores,
    members: u16,
}

impl LogId {
    /// Returns the id of a log whose nodes have not answered yet.
    pub(super) fn new(cluster: &Cluster) -> LogId {
        let (stores, members) = (Stores::default(), cluster.members());
        LogId { cluster: cluster.identity(), id: None, stores, members }
    }

    /// Merges in the stores that a node reports, and the id of the cluster that the gateway keeps
    /// to. Returns whether anything has changed.
    pub(super) fn learn(&mut self, status: &NodeStatus, id: Option<ClusterId>) -> bool {
        let stores = status.stores.iter().copied().chain([(status.node, status.incarnation)]);
        let stores = stores.filter(|(_, store)| *store != Incarnation::NONE);
        let is_new_id = std::mem::replace(&mut self.id, id) != id;
        self.learn_stores(&Stores(stores.collect()), status.members) || is_new_id
    }

    fn learn_stores(&mut self, stores: &Stores, members: u16) -> bool {
        let before = self.clone();
        // With an id, the handshake has shown that the node is of this log, whatever its stores.
        let is_checked = self.id.is_some();
        // A node of a new cluster may report only its own store, which must not be merged in.
        if is_checked || !stores.are_foreign_to(&self.stores, 0) {
            self.stores.learn(stores);
            self.members = members;
        }
        *self != before
    }

    /// Returns the id in the text form that pages store; `None` until a node has answered.
    pub(super) fn text(&self) -> Option<String> {
        let store = |(node, store): (&NodeId, &Incarnation)| format!("{}.{}", node.0, store.0);
        let id = self.id.map(|id| format!("{ID_PREFIX}{id}"));
        let items: Vec<String> = self.stores.0.iter().map(store).chain(id).collect();
        (!items.is_empty()).then(|| format!("{} {}", self.cluster, items.join(",")))
    }

    /// Whether an id in text form belongs to a different log.
    pub(super) fn differs_from(&self, text: &str) -> bool {
        let store = |text: &str| {
            let (node, store) = text.split_once('.')?;
            Some((NodeId(node.parse().ok()?), Incarnation(store.parse().ok()?)))
        };
        let (cluster, items) = text.rsplit_once(' ').unwrap_or_default();
        let id = items.split(',').find_map(|it| it.strip_prefix(ID_PREFIX)?.parse().ok());
        let stores = Stores(items.split(',').filter_map(store).collect());
        let is_other = match self.id.zip::<ClusterId>(id) {
            Some((own, theirs)) => own != theirs,
            None => self.stores.are_foreign_to(&stores, self.members),
        };
        cluster != self.cluster || is_other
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
        assert!(!log.differs_from(&first));
        assert!(log.differs_from("a room 0.7,1.7,2.7") && log.differs_from("b 0.1,1.1,2.1"));
        assert!(!log.learn_stores(&stores(&[9]), 3));
        assert!(!log.learn_stores(&stores(&[9, 9]), 3));
    }

    /// Fails if a page starts afresh because all stores were replaced while it was closed, or if a
    /// twin with an equal store passes for its log.
    #[test]
    fn cluster_id_takes_precedence_over_store_ids() {
        let cluster = Cluster::from_addresses("a", &["a:1".to_owned()]).expect("a cluster");
        let mut log = LogId { id: Some(ClusterId(1)), ..LogId::new(&cluster) };
        log.learn_stores(&stores(&[1]), 1);
        let first = log.text().expect("an id");
        assert!(log.learn_stores(&stores(&[2]), 1));
        assert!(!log.differs_from(&first) && !log.differs_from("a 0.2"));
        assert!(log.differs_from(&format!("a 0.2,id={}", ClusterId(2))));
    }
}
