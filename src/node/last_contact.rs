//! Records when each member last sent a message. Operators, failure reports and the activation of
//! versions use these times; consensus does not depend on them.

use std::collections::BTreeMap;

use crate::paxos::NodeId;

/// The times of the last message from each member, and of the last known leader.
#[derive(Clone, Debug, Default)]
pub(super) struct LastContact {
    /// The node's time at its last tick. Messages are dated with it.
    ticked_at: u64,
    received_at: BTreeMap<NodeId, u64>,
    leader_seen_at: u64,
}

impl LastContact {
    /// Advances the time, and records whether the node has a leader at this time.
    pub(super) fn tick(&mut self, now: u64, has_leader: bool) {
        self.ticked_at = now;
        if has_leader {
            self.leader_seen_at = now;
        }
    }

    pub(super) fn on_message(&mut self, from: NodeId) {
        self.received_at.insert(from, self.ticked_at);
    }

    /// The time since the last message of a peer, or since the start, in milliseconds.
    pub(super) fn silence(&self, peer: NodeId) -> u64 {
        self.ticked_at - self.received_at.get(&peer).copied().unwrap_or(0)
    }

    /// The time without a leader, in milliseconds.
    pub(super) fn leaderless(&self) -> u64 {
        self.ticked_at - self.leader_seen_at
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if a silent member counts as active, or if another member's message ends its silence.
    #[test]
    fn silence_lasts_until_a_message_arrives() {
        let mut last_contact = LastContact::default();
        last_contact.tick(100, true);
        last_contact.on_message(NodeId(1));
        last_contact.tick(130, false);
        assert_eq!([1, 2].map(|peer| last_contact.silence(NodeId(peer))), [30, 130]);
        assert_eq!(last_contact.leaderless(), 30);
    }
}
