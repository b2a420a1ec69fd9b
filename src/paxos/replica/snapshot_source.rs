//! The peer from which a replica catches up after it has installed a snapshot.
//!
//! Only the snapshot's source has retained the slots after it. Any other peer, the leader included,
//! may have trimmed them during a slow restore, and would send the next snapshot. The learner
//! therefore asks only the source, until it has caught up with it, or the source fails.

use super::Replica;
use crate::paxos::ballot::{NodeId, Slot};
use crate::paxos::message::CatchUp;

/// The number of requests in a row without an answer after which the source counts as gone. The
/// restore alone may cost two: it outlasts the timeout of the first, and may break the connection.
const ATTEMPTS: u8 = 3;

/// The source of the last snapshot, while the learner catches up from it.
#[derive(Clone, Debug, Default)]
pub(super) struct SnapshotSource {
    peer: Option<NodeId>,
    attempts_left: u8,
    /// The number of sources that had trimmed the slots after their snapshot.
    gaps: u64,
}

impl SnapshotSource {
    /// The only peer to ask, if there is one.
    pub(super) fn peer(&self) -> Option<NodeId> {
        self.peer
    }

    /// Records the answer to the request in flight, at a learner that has `decided` slots.
    pub(super) fn on_answer(&mut self, from: NodeId, chunk: &CatchUp, decided: Slot) {
        if self.peer != Some(from) {
            return;
        }
        self.attempts_left = ATTEMPTS;
        self.gaps += u64::from(chunk.trimmed > decided);
        // An empty chunk shows that the source lacks the slot, which no further request changes.
        let end = chunk.first.plus(chunk.commands.len() as u64);
        if chunk.commands.is_empty() || end >= chunk.decided {
            self.peer = None;
        }
    }

    /// Records that a request to this peer was abandoned.
    pub(super) fn on_abandoned(&mut self, peer: NodeId) {
        if self.peer != Some(peer) {
            return;
        }
        self.attempts_left -= 1;
        if self.attempts_left == 0 {
            self.peer = None;
        }
    }
}

impl Replica {
    /// Catches up from this peer, whose snapshot is being installed. The peer is asked even if it
    /// is not known to be ahead, because it retains its log until then.
    pub(crate) fn catch_up_from(&mut self, peer: NodeId) {
        self.learner.source.peer = Some(peer);
        self.learner.source.attempts_left = ATTEMPTS;
    }

    /// The source of the last snapshot, while this node still catches up from it.
    pub(crate) fn snapshot_source(&self) -> Option<NodeId> {
        self.learner.source.peer
    }

    /// The number of installed snapshots whose source no longer had the slots after them.
    pub(crate) fn gaps_after_snapshots(&self) -> u64 {
        self.learner.source.gaps
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::{AcceptorState, Config, Effects, Incarnation, Timing};

    const LEADER: NodeId = NodeId(0);
    const SOURCE: NodeId = NodeId(1);

    /// Fails if a replica asks the leader, or fetches its snapshot, while the source may have the
    /// slots; or if it waits for a silent source for ever.
    #[test]
    fn only_the_source_is_asked_until_it_fails() {
        let config = Config::new(NodeId(2), Incarnation(1), 3, Timing::from_election(80));
        let mut replica = Replica::recover(config.clone(), AcceptorState::default());
        replica.catch_up_from(SOURCE);
        let mut fx = Effects::of_step(config.node, 0);
        let trimmed =
            CatchUp { first: Slot(0), commands: vec![], decided: Slot(9), trimmed: Slot(5) };
        replica.on_catch_up(LEADER, trimmed, &mut fx);
        assert!(!replica.is_stranded());
        let asked = [0, 80, 160, 240].map(|now| {
            replica.learner.on_hint(LEADER, Slot(9));
            replica.learner.next_source(&config, Some(LEADER), now, &mut fx)
        });
        assert_eq!(asked, [SOURCE, SOURCE, SOURCE, LEADER].map(Some));
    }
}
