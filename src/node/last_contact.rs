//! Records when each member last sent a message. Operators, failure reports and the activation of
//! versions use these times; consensus does not depend on them.

use std::collections::BTreeMap;

use crate::paxos::NodeId;

/// The times of the last message from each member, and of the last known leader.
#[derive(Clone, Debug, Default)]
pub(super) struct LastContact {
    /// The time since the node started, in milliseconds.
    now: u64,
    received_at: BTreeMap<NodeId, u64>,
    leader_seen_at: u64,
}

impl LastContact {
    pub(super) fn tick(&mut self, elapsed: u64) {
        self.now += elapsed;
    }

    pub(super) fn on_message(&mut self, from: NodeId) {
        self.received_at.insert(from, self.now);
    }

    pub(super) fn record_leader(&mut self, leader: Option<NodeId>) {
        if leader.is_some() {
            self.leader_seen_at = self.now;
        }
    }

    /// The time since the last message of each peer, or since the start, in milliseconds.
    pub(super) fn silences(&self, peers: impl Iterator<Item = NodeId>) -> Vec<(NodeId, u64)> {
        let received_at = |peer| self.received_at.get(&peer).copied().unwrap_or(0);
        peers.map(|peer| (peer, self.now - received_at(peer))).collect()
    }

    /// The time without a leader, in milliseconds.
    pub(super) fn leaderless(&self) -> u64 {
        self.now - self.leader_seen_at
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if a silent member counts as active, or if another member's message ends its silence.
    #[test]
    fn silence_lasts_until_a_message_arrives() {
        let mut last_contact = LastContact::default();
        let peers = || [NodeId(1), NodeId(2)].into_iter();
        last_contact.tick(100);
        last_contact.on_message(NodeId(1));
        last_contact.record_leader(Some(NodeId(1)));
        last_contact.tick(30);
        last_contact.record_leader(None);
        assert_eq!(last_contact.silences(peers()), [(NodeId(1), 30), (NodeId(2), 130)]);
        assert_eq!(last_contact.leaderless(), 30);
    }
}
