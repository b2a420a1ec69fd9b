//! Decides whether an empty store that meets nodes of another cluster is that cluster's lost store.
//!
//! An empty store cannot tell two cases apart: its volume was emptied, and the strangers are its
//! own cluster; or its cluster is new, and a stale address leads to a twin. In both cases the store
//! must not vote, so it waits for all members like a founding store. Stopping only informs the
//! operator. It needs strangers at most addresses, or one that lasts: an emptied store may meet
//! only one member, and a new store that is stopped by mistake has lost nothing.
//!
//! A cluster of one has nobody to wait for, and votes at once. If a stranger from a reconfigured
//! cluster calls it, it is most likely the emptied founder of that cluster. It stops at the first
//! such call, unless a client has written to it.
//!
//! No other store that holds anything is ever stopped by a stranger.

use std::collections::{BTreeMap, BTreeSet};

use crate::paxos::NodeId;
use crate::wire::introduction::Introduction;

/// The time for which a single stranger must stand in place of a member.
pub(crate) const STRANGER_TIMEOUT_MS: u64 = 10_000;

/// The nodes of other clusters that a node has met since its start.
#[derive(Clone, Debug, Default)]
pub(crate) struct Strangers {
    /// The time of the first meeting with each stranger, by the node id that it claims.
    since_ms: BTreeMap<NodeId, u64>,
    /// The ids under which a node was accepted.
    accepted: BTreeSet<NodeId>,
}

/// The way in which a node has met a stranger.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Meeting {
    /// The stranger has answered at a member's address.
    Answer,
    /// The stranger has called.
    Call {
        /// Whether this node lists the stranger's id as a member.
        is_listed: bool,
        /// Whether the members of the stranger's cluster have ever changed.
        is_reconfigured: bool,
    },
}

impl Meeting {
    pub(crate) fn call(is_listed: bool, theirs: &Introduction) -> Meeting {
        let is_reconfigured = theirs.configuration.as_ref().is_some_and(|it| it.number > 0);
        Meeting::Call { is_listed, is_reconfigured }
    }
}

/// The meaning of a stranger for an empty store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Suspicion {
    /// The real member is known, so the stranger has only taken its address.
    None,
    /// The store may have been emptied, and must not vote until all members have confirmed it.
    Possible,
    /// The store has been emptied, and its node stops.
    Confirmed,
}

impl Strangers {
    /// Records a handshake with a node that is not known to belong to another cluster.
    pub(crate) fn on_accepted(&mut self, node: NodeId) {
        self.since_ms.remove(&node);
        self.accepted.insert(node);
    }

    /// Records a stranger that claims to be `node`.
    pub(crate) fn on_stranger(
        &mut self,
        node: NodeId,
        meeting: Meeting,
        members: u16,
        now_ms: u64,
    ) -> Suspicion {
        if self.accepted.contains(&node) {
            return Suspicion::None;
        }
        // Such calls stop nothing, because one stale address makes all members of a twin call. They
        // withhold the vote, because an emptied store hears of a member that moved in no other way.
        if matches!(meeting, Meeting::Call { is_listed: true, .. }) {
            return Suspicion::Possible;
        }
        let since_ms = *self.since_ms.entry(node).or_insert(now_ms);
        let listed = self.since_ms.keys().filter(|node| node.0 < members).count();
        let others = usize::from(members.saturating_sub(1));
        let is_majority = listed >= 2 && listed > others / 2;
        if is_majority || now_ms.saturating_sub(since_ms) >= STRANGER_TIMEOUT_MS {
            Suspicion::Confirmed
        } else {
            Suspicion::Possible
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Meeting::{Answer, Call};
    use super::*;

    /// Fails if one stale address stops a new store at once, or while the real member is known, or
    /// if an emptied store is never stopped.
    #[test]
    fn empty_store_stops_only_for_a_foreign_majority_or_persistent_foreign_peer() {
        let mut strangers = Strangers::default();
        let late = 5 + STRANGER_TIMEOUT_MS;
        assert_eq!(strangers.on_stranger(NodeId(1), Answer, 3, 5), Suspicion::Possible);
        assert_eq!(strangers.on_stranger(NodeId(1), Answer, 3, late - 1), Suspicion::Possible);
        assert_eq!(strangers.clone().on_stranger(NodeId(2), Answer, 3, 6), Suspicion::Confirmed);
        assert_eq!(strangers.clone().on_stranger(NodeId(2), Answer, 5, 6), Suspicion::Possible);
        assert_eq!(strangers.clone().on_stranger(NodeId(1), Answer, 3, late), Suspicion::Confirmed);
        let call = Call { is_listed: true, is_reconfigured: false };
        assert_eq!(strangers.on_stranger(NodeId(2), call, 3, late), Suspicion::Possible);
        strangers.on_accepted(NodeId(1));
        assert_eq!(strangers.on_stranger(NodeId(1), Answer, 3, late), Suspicion::None);
        assert_eq!(strangers.on_stranger(NodeId(2), Answer, 3, late), Suspicion::Possible);
    }
}
