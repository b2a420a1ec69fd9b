//! Records when each member last sent a message. Operators and failure reports use these times; the
//! protocol does not depend on them.

use std::collections::BTreeMap;

use crate::paxos::NodeId;

/// The times of the last message from each member, and of the last known leader.
#[derive(Clone, Debug, Default)]
pub(super) struct LastContact {
    /// The time since the node started, in milliseconds.
    now: u64,
    heard: BTreeMap<NodeId, u64>,
    led: u64,
}

impl LastContact {
    /// Advances the time, in milliseconds.
    pub(super) fn pass(&mut self, elapsed: u64) {
        self.now += elapsed;
    }

    pub(super) fn hear(&mut self, from: NodeId) {
        self.heard.insert(from, self.now);
    }

    pub(super) fn note_leader(&mut self, leader: Option<NodeId>) {
        if leader.is_some() {
            self.led = self.now;
        }
    }

    /// The time since the last message of each peer, or since the start, in milliseconds.
    pub(super) fn silences(&self, peers: impl Iterator<Item = NodeId>) -> Vec<(NodeId, u64)> {
        let heard = |peer| self.heard.get(&peer).copied().unwrap_or(0);
        peers.map(|peer| (peer, self.now - heard(peer))).collect()
    }

    /// The time without a leader, in milliseconds.
    pub(super) fn leaderless(&self) -> u64 {
        self.now - self.led
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if a silent member counts as active, or if another member's message ends its silence.
    #[test]
    fn silence_lasts_until_one_is_heard() {
        let mut last_contact = LastContact::default();
        let peers = || [NodeId(1), NodeId(2)].into_iter();
        last_contact.pass(100);
        last_contact.hear(NodeId(1));
        last_contact.note_leader(Some(NodeId(1)));
        last_contact.pass(30);
        last_contact.note_leader(None);
        assert_eq!(last_contact.silences(peers()), [(NodeId(1), 30), (NodeId(2), 130)]);
        assert_eq!(last_contact.leaderless(), 30);
    }
}
