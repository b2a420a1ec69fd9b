//! The evidence that a process has of its cluster, and its comparison with that of a node.
//!
//! Only a settled id is recorded. Until a node of the cluster shows one, the stores are the
//! evidence.

use crate::wire::cluster_id::{Affiliation, ClusterId, IdState, Relation};

/// The evidence that the accepted nodes have shown.
#[derive(Clone, Debug)]
pub(super) struct KnownCluster(Affiliation);

impl Default for KnownCluster {
    fn default() -> KnownCluster {
        KnownCluster(Affiliation { is_incomplete: true, ..Affiliation::default() })
    }
}

impl KnownCluster {
    /// The cluster with this id, of which no node has been met.
    pub(super) fn with_id(id: ClusterId) -> KnownCluster {
        KnownCluster(Affiliation { id: IdState::Settled(id), ..Affiliation::default() })
    }

    /// The cluster of a store that this process runs.
    pub(super) fn of_store(store: &Affiliation) -> KnownCluster {
        let mut known = KnownCluster(Affiliation::default());
        known.merge(store);
        known
    }

    pub(super) fn id(&self) -> Option<ClusterId> {
        self.0.id.settled()
    }

    /// Whether the evidence tells this cluster from any other. Less than a majority of the stores
    /// does not: they may all be emptied ones.
    fn is_identified(&self) -> bool {
        !self.0.is_incomplete
    }

    /// Checks that a node may belong to this cluster of `members` members, and learns from it.
    ///
    /// # Errors
    ///
    /// Returns the difference between the clusters, as the end of a sentence.
    pub(super) fn admit(&mut self, node: &Affiliation, members: u16) -> Result<(), String> {
        let is_only_told = self.id().is_some() && self.0.stores.0.is_empty();
        match self.0.relation(node, members) {
            Relation::SameCluster => self.merge(node),
            // Whoever gives an id asks for proof.
            Relation::Unknown | Relation::OtherCluster if is_only_told => {
                return Err(format!(
                    "{}, but the cluster {} was expected",
                    by_id(node),
                    by_id(&self.0)
                ));
            }
            Relation::OtherCluster => {
                return Err(format!(
                    "{}, not the cluster {} that this client first connected to. Correct the \
                     address, or restart the client to use the new cluster",
                    by_id(node),
                    self.describe()
                ));
            }
            // The node may be a replacement that knows no id yet, so it is used. It is not
            // believed, or one store of a twin would vouch for all of them.
            Relation::Unknown if self.is_identified() => (),
            // For the same reason, the stores of nodes that may be strangers are never mixed.
            Relation::Unknown => {
                *self = KnownCluster::default();
                self.merge(node);
            }
        }
        if self.id().is_some() || self.0.stores.0.len() > usize::from(members) / 2 {
            self.0.is_incomplete = false;
        }
        Ok(())
    }

    /// Returns the words that tell this cluster from another in a message.
    pub(super) fn describe(&self) -> String {
        if self.id().is_some() { by_id(&self.0) } else { "of the same name".to_owned() }
    }

    fn merge(&mut self, node: &Affiliation) {
        // A proposal may still give way to a higher one.
        if node.id.settled().is_some() {
            self.0.id = node.id;
        }
        self.0.stores.learn(&node.stores);
        self.0.stores.learn(&node.inherited);
    }
}

/// Returns the words that follow the name of a cluster in a message.
pub(super) fn by_id(node: &Affiliation) -> String {
    match node.id.settled() {
        Some(id) => format!("with ID {id}"),
        None => "(which has no ID)".to_owned(),
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::IdState::{Missing, Proposed, Settled};
    use super::*;
    use crate::paxos::{Incarnation, NodeId};
    use crate::wire::introduction::Stores;

    const A: ClusterId = ClusterId(1);
    const B: ClusterId = ClusterId(2);

    /// A node that knows these stores of nodes 0, 1 and so on; 0 stands for none.
    pub(in crate::client) fn node(id: IdState, stores: &[u64]) -> Affiliation {
        let stores = (0..).map(NodeId).zip(stores.iter().copied().map(Incarnation));
        let stores = Stores(stores.filter(|(_, store)| *store != Incarnation::NONE).collect());
        Affiliation { id, stores, ..Affiliation::default() }
    }

    pub(in crate::client) fn released(stores: &[u64]) -> Affiliation {
        Affiliation { is_incomplete: true, ..node(Missing, stores) }
    }

    /// Returns `+` for each node that is accepted, and `-` for each that is refused.
    fn verdicts(mut known: KnownCluster, nodes: &[Affiliation]) -> String {
        nodes.iter().map(|node| if known.admit(node, 3).is_ok() { '+' } else { '-' }).collect()
    }

    /// Each row fails if one branch of `admit` or `merge` is dropped.
    #[test]
    fn a_process_keeps_to_the_cluster_that_it_has_met_first() {
        let own = || node(Settled(A), &[1, 2, 3]);
        let twin = || node(Settled(B), &[4, 5, 6]);
        let replaced = || node(Settled(A), &[7, 8, 9]);
        let cases = [
            ("a twin, and back", vec![own(), twin(), replaced()], "+-+"),
            ("a twin is founded", vec![own(), node(Missing, &[0, 5])], "+-"),
            ("a downgrade", vec![own(), released(&[1, 2, 3]), released(&[4, 5, 6])], "++-"),
            ("an upgrade", vec![released(&[1, 2, 3]), twin(), own(), replaced()], "+-++"),
            ("a proposal gives way", vec![node(Proposed(B), &[1, 2, 3]), twin(), own()], "+-+"),
            ("an emptied store", vec![node(Missing, &[0, 5]), own(), released(&[4, 5, 6])], "++-"),
            ("a twin's first node", vec![released(&[1, 2, 3]), released(&[0, 5]), twin()], "++-"),
        ];
        for (case, nodes, expected) in cases {
            assert_eq!(verdicts(KnownCluster::default(), &nodes), expected, "{case}");
        }
        let told = [twin(), released(&[1, 2, 3]), own(), released(&[1, 2, 3])];
        assert_eq!(verdicts(KnownCluster::with_id(A), &told), "--++");
        let beside_node = KnownCluster::of_store(&node(Missing, &[1]));
        assert_eq!(verdicts(beside_node, &[twin(), own()]), "-+");
    }
}
