//! The id of a cluster, and the rule that tells a member from a node of another cluster.
//!
//! Names and addresses do not identify a cluster: one configuration may run many times, and an
//! address may be reused. Each side of a connection therefore sends its [`Affiliation`], and
//! compares it with the other's before it believes anything else.
//!
//! The members need a moment to agree on an id (`node::cluster_id`). Until then the stores serve
//! as evidence: two clusters have no store in common, and the members of one cluster record each
//! other's stores before they vote together.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::introduction::{Introduction, Stores};
use crate::paxos::{Incarnation, NodeId};

/// The random id of a cluster. It outlasts all changes of members, and a restore gets a new one.
///
/// The text form has 32 hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ClusterId(pub(crate) u128);

/// The progress of a store towards the id of its cluster. The order is that of the progress.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum IdState {
    #[default]
    Missing,
    /// The highest id that this store has seen. A higher one may still take its place.
    Proposed(ClusterId),
    /// The id of the cluster, which never changes.
    Settled(ClusterId),
}

/// The evidence that a node or a client has of its cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Affiliation {
    pub(crate) id: IdState,
    /// The node's own store, and the newest store of each other member that it has on disk.
    pub(crate) stores: Stores,
    /// The stores that the members reported when the node's store was made for them.
    pub(crate) inherited: Stores,
    /// Whether the node may belong to a cluster with which it has nothing in common. This holds for
    /// a replacement store that was created without asking a member.
    pub(crate) is_incomplete: bool,
}

/// The purpose for which a store was created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StoreOrigin {
    /// The first store of a founding member, or any store that has gained its vote since.
    Member,
    /// A replacement or a learner that has no vote yet.
    RunningCluster,
}

/// The result of comparing two affiliations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Relation {
    SameCluster,
    /// Nothing tells, as between two new stores that meet for the first time.
    Unknown,
    OtherCluster,
}

/// The reason why a node does not use the connection that a peer has answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rejection {
    /// The peer belongs to another cluster.
    Stranger,
    /// The peer has this newer store of the node on record.
    Replaced(Incarnation),
}

impl ClusterId {
    pub(crate) fn random() -> ClusterId {
        ClusterId(uuid::Uuid::new_v4().as_u128())
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl FromStr for ClusterId {
    type Err = String;

    fn from_str(text: &str) -> Result<ClusterId, String> {
        match uuid::Uuid::try_parse(text.trim()) {
            Ok(id) => Ok(ClusterId(id.as_u128())),
            Err(_) => {
                Err("expected 32 hexadecimal digits, as printed by `indelible status`".to_owned())
            }
        }
    }
}

impl IdState {
    /// The id, whether it is settled or only proposed.
    pub(crate) fn any(self) -> Option<ClusterId> {
        match self {
            IdState::Missing => None,
            IdState::Proposed(id) | IdState::Settled(id) => Some(id),
        }
    }

    pub(crate) fn settled(self) -> Option<ClusterId> {
        match self {
            IdState::Settled(id) => Some(id),
            IdState::Missing | IdState::Proposed(_) => None,
        }
    }
}

impl Affiliation {
    /// The evidence of a store of this release.
    pub(crate) fn new(
        id: IdState,
        mut stores: Stores,
        inherited: Stores,
        origin: StoreOrigin,
    ) -> Affiliation {
        // A peer is on record without a store until it has named one. As evidence, that record
        // would differ from the peer's real store, and equal the same record in another cluster.
        stores.0.retain(|_, store| *store != Incarnation::NONE);
        // A proposed id does not count: the members may still have other proposals, or none.
        let was_told_nothing = id.settled().is_none() && inherited.0.is_empty();
        let is_incomplete = origin == StoreOrigin::RunningCluster && was_told_nothing;
        Affiliation { id, stores, inherited, is_incomplete }
    }

    /// Compares two nodes of clusters with this number of members. Both get the same result.
    pub(crate) fn relation(&self, other: &Affiliation, members: u16) -> Relation {
        // A proposal counts too: a member may not have heard yet that its proposal is settled.
        if self.id.any().is_some() && self.id.any() == other.id.any() {
            return Relation::SameCluster;
        }
        let is_settled = [self.id, other.id].map(|id| id.settled().is_some());
        if is_settled == [true, true] {
            return Relation::OtherCluster;
        }
        if self.known_stores().any(|ours| other.known_stores().any(|theirs| ours == theirs)) {
            return Relation::SameCluster;
        }
        // Inherited stores count, because they are all that a new replacement knows of the others.
        let ours = self.known_nodes();
        let theirs = other.known_nodes();
        let differing = ours.intersection(&theirs).count();
        // One store that differs may be a replacement. A majority of them is never one.
        let is_majority = differing > usize::from(members) / 2;
        let is_other = match (self.is_incomplete, other.is_incomplete) {
            // A replacement would know stores of the other members, and so would every member of a
            // cluster that has settled its id. This is a foreign store, or an emptied one.
            (false, false) => is_settled.contains(&true) || differing > 0,
            // If all stores of the complete side differ, its own does, and that is no replacement.
            (false, true) => is_majority || (differing > 0 && differing == ours.len()),
            (true, false) => is_majority || (differing > 0 && differing == theirs.len()),
            (true, true) => is_majority,
        };
        if is_other { Relation::OtherCluster } else { Relation::Unknown }
    }

    fn known_stores(&self) -> impl Iterator<Item = (&NodeId, &Incarnation)> {
        self.stores.0.iter().chain(&self.inherited.0)
    }

    /// The nodes of which a store is known.
    fn known_nodes(&self) -> BTreeSet<NodeId> {
        self.known_stores().map(|(node, _)| *node).collect()
    }

    /// Names the cluster for a message, such as `the cluster with id 4f..`.
    pub(crate) fn describe(&self) -> String {
        match self.id.settled() {
            Some(id) => format!("the cluster with ID {id}"),
            None => "a cluster that has no ID".to_owned(),
        }
    }
}

impl Introduction {
    /// Whether the sender belongs to another cluster than the node with the introduction `mine`.
    pub(crate) fn is_from_stranger(&self, mine: &Introduction, members: u16) -> bool {
        mine.evidence().relation(&self.evidence(), members) == Relation::OtherCluster
    }

    /// Whether this introduction looks like a stranger's, but may be outdated. The node that judges
    /// it had the id `before` when the handshake began, and has settled one since. A member may
    /// have adopted that id only after it sent this, so the handshake must be repeated.
    pub(crate) fn is_outdated(&self, before: IdState, mine: &Introduction, members: u16) -> bool {
        let has_settled = before.settled() != mine.evidence().id.settled();
        has_settled && self.is_from_stranger(mine, members)
    }

    /// Judges this answer to a call of `node`, which runs on `store` with the introduction `mine`.
    pub(crate) fn rejection(
        &self,
        mine: &Introduction,
        node: NodeId,
        store: Incarnation,
        members: u16,
    ) -> Option<Rejection> {
        // This comes first, because the stores of another cluster say nothing about this node.
        if self.is_from_stranger(mine, members) {
            return Some(Rejection::Stranger);
        }
        let newest = *self.affiliation.as_ref()?.stores.0.get(&node)?;
        (newest > store).then_some(Rejection::Replaced(newest))
    }
}

#[cfg(test)]
mod tests {
    use super::IdState::{Missing, Proposed, Settled};
    use super::Relation::{OtherCluster, SameCluster, Unknown};
    use super::*;

    const A: ClusterId = ClusterId(1);
    const B: ClusterId = ClusterId(2);

    /// A node that knows these stores of nodes 0, 1 and so on; 0 stands for none.
    fn node(id: IdState, stores: &[u64]) -> Affiliation {
        let stores = (0..).map(NodeId).zip(stores.iter().copied().map(Incarnation));
        Affiliation::new(id, Stores(stores.collect()), Stores::default(), StoreOrigin::Member)
    }

    fn incomplete(stores: &[u64]) -> Affiliation {
        Affiliation { is_incomplete: true, ..node(Missing, stores) }
    }

    /// Each row fails if one condition of the rule is dropped.
    #[test]
    fn members_are_distinguished_from_nodes_of_other_clusters() {
        let settled = node(Settled(A), &[1, 2, 3]);
        let upgraded = node(Proposed(A), &[1, 2, 3]);
        let inherited = node(Missing, &[1, 0, 3]).stores;
        let replacement = Affiliation { inherited, ..node(Missing, &[0, 5]) };
        let founder = node(Missing, &[7]);
        let cases = [
            ("all stores replaced", &settled, node(Settled(A), &[4, 5, 6]), SameCluster),
            ("not told yet", &settled, node(Proposed(A), &[0, 5]), SameCluster),
            ("equal stores by chance", &settled, node(Settled(B), &[1, 2, 3]), OtherCluster),
            ("a copy from before the id", &settled, node(Missing, &[1, 2, 3]), SameCluster),
            ("a new store", &settled, node(Missing, &[0, 5]), OtherCluster),
            ("a new store of a fourth", &settled, node(Missing, &[0, 0, 0, 5]), OtherCluster),
            ("another proposal", &upgraded, node(Proposed(B), &[1, 2, 3]), SameCluster),
            ("an upgraded twin", &upgraded, node(Proposed(B), &[4, 5, 6]), OtherCluster),
            ("a twin is founded", &upgraded, node(Missing, &[0, 5]), OtherCluster),
            ("a replacement", &upgraded, replacement.clone(), SameCluster),
            ("a replacement and a new twin", &replacement, founder.clone(), OtherCluster),
            (
                "a replacement and an incomplete twin",
                &replacement,
                incomplete(&[7, 8]),
                OtherCluster,
            ),
            ("a founder and an incomplete twin", &founder, incomplete(&[4, 5, 6]), OtherCluster),
            ("an incomplete replacement", &settled, incomplete(&[0, 5]), Unknown),
            ("an incomplete twin", &settled, incomplete(&[4, 5, 6]), OtherCluster),
            ("founders", &node(Missing, &[1]), node(Missing, &[0, 2]), Unknown),
        ];
        for (case, one, other, expected) in cases {
            assert_eq!(one.relation(&other, 3), expected, "{case}");
            assert_eq!(other.relation(one, 3), expected, "{case}, from the other side");
        }
    }

    /// Fails if a proposal makes such a store complete, so that it refuses the member that still
    /// has its predecessor on record.
    #[test]
    fn a_released_replacement_with_a_proposal_refuses_no_member() {
        let stores = node(Missing, &[0, 5]).stores;
        let origin = StoreOrigin::RunningCluster;
        let replacement = Affiliation::new(Proposed(A), stores, Stores::default(), origin);
        assert_eq!(replacement.relation(&node(Missing, &[1, 2, 3]), 3), Unknown);
    }

    /// Fails if a member is refused for an introduction that it sent before it adopted the id, or
    /// if the handshake with a stranger is repeated for ever.
    #[test]
    fn an_id_that_settles_during_a_handshake_refuses_nobody() {
        let introduce = |affiliation| Introduction {
            affiliation: Some(affiliation),
            ..Introduction::own(None)
        };
        let mine = introduce(node(Settled(A), &[1, 2]));
        let theirs = introduce(node(Missing, &[0, 0, 3]));
        assert!(theirs.is_outdated(Proposed(A), &mine, 3));
        assert!(!theirs.is_outdated(Settled(A), &mine, 3));
        assert!(!introduce(node(Missing, &[0, 2])).is_outdated(Proposed(A), &mine, 3));
    }

    #[test]
    fn id_parsing_accepts_pasted_variants() {
        let id = ClusterId(0xab);
        assert_eq!(id.to_string(), "000000000000000000000000000000ab");
        for text in [id.to_string(), format!(" {}\r\n", id.to_string().to_uppercase())] {
            assert_eq!(text.parse(), Ok(id), "{text:?}");
        }
        assert!("ab".parse::<ClusterId>().is_err());
    }
}
