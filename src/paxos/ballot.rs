//! Identifiers: members and their stores, log slots, and ballots.
//!
//! A ballot is a pair of a round and its owner, ordered lexicographically (PMMC 2), so no two nodes
//! ever share a ballot. A ballot also names the *incarnation* of its owner's store. A node whose
//! lost disk was replaced therefore never reuses a ballot of the lost store.
//!
//! The high bits of a round hold the number of the *configuration* (the set of voting members),
//! which is 0 until the first reconfiguration. Every ballot of a later configuration is therefore
//! higher than every ballot of an earlier one.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A member of the cluster, numbered from 0 in the order of the cluster file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct NodeId(pub u16);

impl NodeId {
    /// Formats IDs as `0, 1 and 2`. Some rejections that peers parse contain this text.
    pub(crate) fn list(nodes: &[NodeId]) -> String {
        let all: Vec<String> = nodes.iter().map(|node| node.0.to_string()).collect();
        match all.split_last() {
            Some((last, rest)) if !rest.is_empty() => format!("{} and {last}", rest.join(", ")),
            Some(_) | None => all.concat(),
        }
    }
}

/// The generation number of a node's store (data directory). A replacement store has a higher
/// number. The first store's number is its creation time, in milliseconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Incarnation(pub u64);

impl Incarnation {
    /// A placeholder that no store uses. A node asks about it to learn which stores peers know.
    pub const NONE: Incarnation = Incarnation(0);
}

/// A position in the log, counted from 0. Each slot holds one command.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Slot(pub u64);

/// The number of bits of a round that count campaigns. The bits above hold the configuration.
const COUNT_BITS: u32 = 40;

/// A ballot: the right of one node to propose, from phase 1 until a higher ballot is promised.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Ballot {
    /// The round number. It grows to outbid another ballot, and with each reconfiguration.
    pub round: u64,
    /// The node that may propose in this ballot.
    pub node: NodeId,
    /// The store that the owner used when it took the ballot.
    pub incarnation: Incarnation,
}

impl Slot {
    /// The slot after this one.
    #[must_use]
    pub fn next(self) -> Slot {
        self.plus(1)
    }

    /// The slot `count` places after this one. The sum saturates, so it cannot overflow.
    #[must_use]
    pub fn plus(self, count: u64) -> Slot {
        Slot(self.0.saturating_add(count))
    }

    /// The number of slots in `from..self`; 0 if `from` is not below `self`.
    #[must_use]
    pub fn since(self, from: Slot) -> u64 {
        self.0.saturating_sub(from.0)
    }
}

impl Ballot {
    /// The lowest ballot of `node` above `floor`, or its lowest ballot of all if `floor` is `None`.
    #[must_use]
    pub fn above(floor: Option<Ballot>, node: NodeId, incarnation: Incarnation) -> Ballot {
        let round = floor.map_or(0, |floor| floor.round);
        let same_round = Ballot { round, node, incarnation };
        match floor {
            // Also if the two are equal: a ballot that is used twice could propose two commands for
            // one slot (L1).
            Some(floor) if same_round <= floor => Ballot { round: round + 1, ..same_round },
            Some(_) | None => same_round,
        }
    }

    /// The lowest ballot of a configuration. No node uses this ballot, since no store has the
    /// number [`Incarnation::NONE`].
    #[must_use]
    pub fn lowest(configuration: u32) -> Ballot {
        let round = u64::from(configuration) << COUNT_BITS;
        Ballot { round, node: NodeId(0), incarnation: Incarnation::NONE }
    }

    /// The number of the configuration whose members vote in this ballot.
    #[must_use]
    pub fn configuration(self) -> u32 {
        (self.round >> COUNT_BITS) as u32
    }

    /// The round number without the configuration.
    fn count(self) -> u64 {
        self.round & ((1 << COUNT_BITS) - 1)
    }

    /// The number of this view within its configuration. In the first configuration, the primary of
    /// a view is node `view % members`.
    #[must_use]
    pub fn view(self, members: u16) -> u64 {
        self.count().saturating_mul(u64::from(members)).saturating_add(u64::from(self.node.0))
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "n{}", self.0)
    }
}

impl fmt::Display for Slot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl fmt::Display for Ballot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.configuration() > 0 {
            write!(f, "{}:", self.configuration())?;
        }
        write!(f, "{}.{}", self.count(), self.node.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ballot(round: u64, node: u16) -> Ballot {
        Ballot { round, node: NodeId(node), incarnation: Incarnation(1) }
    }

    #[test]
    fn the_lowest_own_ballot_above_a_floor() {
        let cases = [
            (None, 0, ballot(0, 0)),
            (None, 2, ballot(0, 2)),
            (Some(ballot(0, 0)), 1, ballot(0, 1)),
            (Some(ballot(0, 1)), 1, ballot(1, 1)),
            (Some(ballot(0, 2)), 1, ballot(1, 1)),
            (Some(ballot(7, 4)), 0, ballot(8, 0)),
        ];
        for (floor, node, expected) in cases {
            let found = Ballot::above(floor, NodeId(node), Incarnation(1));
            assert_eq!(found, expected, "above {floor:?} for node {node}");
            assert!(floor.is_none_or(|floor| found > floor));
        }
    }

    /// Fails if a ballot of an earlier configuration can outbid a ballot of a later one, or if a
    /// node could use the lowest ballot of a configuration.
    #[test]
    fn ballots_of_later_members_lie_above_all_earlier_ones() {
        let lowest = Ballot::lowest(3);
        assert!(ballot((3 << COUNT_BITS) - 1, u16::MAX) < lowest);
        let first = Ballot::above(Some(lowest), NodeId(0), Incarnation(1));
        assert!(first > lowest);
        assert_eq!(
            (first.configuration(), first.view(3), first.to_string()),
            (3, 0, "3:0.0".into())
        );
        assert_eq!(Ballot::lowest(0).to_string(), "0.0");
    }

    #[test]
    fn views_count_through_the_ring() {
        assert_eq!(ballot(0, 0).view(3), 0);
        assert_eq!(ballot(0, 2).view(3), 2);
        assert_eq!(ballot(1, 0).view(3), 3);
    }
}
