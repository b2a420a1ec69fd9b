//! Makes room for a transfer: drops the history that the cluster has cut, before the new one comes.
//!
//! A node that has missed cuts would otherwise need room for two histories. Its snapshots need the
//! cut entries, and so does a replay of its log, so the snapshots go first. The log stays, with all
//! promises and votes. A replica then has no state until the transfer ends, also after a restart.
//! It answers no query, and neither learns nor accepts commands (`paxos::replica::trimming`).
//!
//! Invariant: a node drops its state only if every majority has another member with a newer one.
//! One offer does not show that. The offer's source and a witness may have decided alone, and then
//! this node's state and the witness' log are the only other copy of the history.

use std::collections::BTreeMap;

use super::OfferedCut;
use crate::paxos::{CatchUp, NodeId, Replica, Slot};

/// The evidence about a node's own state that it has collected during one transfer.
#[derive(Clone, Debug, Default)]
pub(super) struct StaleState {
    /// The first slot of each peer's log, as the peer has answered a catch-up request.
    trims: BTreeMap<NodeId, Slot>,
    /// Whether a peer has answered that it lacks slots below its log, after damage to its files.
    has_peer_in_repair: bool,
    /// The tick until which the transfer waits for those answers, once it has begun to wait.
    waits_until: Option<u64>,
}

/// The snapshots and the disk of the receiver.
#[derive(Clone, Copy, Debug)]
pub(in crate::node) struct StoredState {
    /// The slot of the newest durable snapshot.
    pub(in crate::node) snapshot_slot: Slot,
    /// The first slot of the archive that any stored snapshot needs.
    pub(in crate::node) first_needed: Slot,
    pub(in crate::node) is_writing_snapshot: bool,
    pub(in crate::node) is_short_of_space: bool,
}

/// The next step towards room for a transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::node) enum Room {
    /// Nothing needs to be removed, or nothing may be.
    Unchanged,
    /// Ask all peers where their logs begin.
    AskPeers,
    /// Drop the snapshots and stop using the state. Then remove the entries below the cut.
    DropState(OfferedCut),
    /// Remove the entries below the cut.
    RemoveEntries(OfferedCut),
}

impl StaleState {
    /// Whether the transfer must not ask for entries yet.
    pub(super) fn is_waiting(&self, now: u64) -> bool {
        self.waits_until.is_some_and(|until| now < until)
    }

    /// Records where a peer's log begins.
    pub(super) fn record_trim(&mut self, peer: NodeId, chunk: &CatchUp) {
        // A peer that repairs its files has trimmed slots that its state no longer covers.
        self.has_peer_in_repair |= chunk.decided < chunk.trimmed;
        self.trims.insert(peer, chunk.trimmed.min(chunk.decided));
    }

    /// Decides what becomes of a state that has entries, now that a snapshot with a cut is offered.
    pub(super) fn plan(
        &mut self,
        cut: OfferedCut,
        replica: &Replica,
        stored: StoredState,
        now: u64,
    ) -> Room {
        // This node has made the same cut, so its snapshots hold no cut entries back.
        if stored.first_needed >= cut.first {
            return Room::Unchanged;
        }
        if self.is_dispensable(cut, replica, stored) {
            // A snapshot that is being written would need the entries again. A leader needs its
            // state to apply what it decides, and a candidate may become one.
            let is_busy =
                stored.is_writing_snapshot || replica.is_leading() || replica.is_campaigning();
            return if is_busy { Room::Unchanged } else { Room::DropState(cut) };
        }
        // No answer of the peers would make the state dispensable.
        if cut.snapshot_slot <= replica.state().end() {
            return Room::Unchanged;
        }
        // A peer may stay away, so the transfer waits only once for the answers. It then goes on
        // beside the old history.
        self.waits_until.get_or_insert(now + replica.config().timing.election_ticks);
        Room::AskPeers
    }

    /// Whether the cluster survives the loss of any minority without this node's snapshots.
    fn is_dispensable(&self, cut: OfferedCut, replica: &Replica, stored: StoredState) -> bool {
        let config = replica.config();
        let log = replica.state();
        // A witness trims beyond its copy only where the snapshots of a quorum cover the slots.
        // Every majority then has a member whose snapshot is newer than the copy.
        if config.is_witness() && stored.snapshot_slot < log.trimmed() {
            return true;
        }
        // This node may be in the only majority that has accepted the snapshot's last slots.
        if cut.snapshot_slot <= log.end() {
            return false;
        }
        // A peer trims only slots that snapshots cover, so these peers are beyond this node.
        let is_beyond =
            |peer: &NodeId| self.trims.get(peer).is_some_and(|first| *first > log.end());
        if config.peers().filter(is_beyond).count() >= config.quorum() {
            return true;
        }
        // A majority has accepted the snapshot's slots without this node. If no witness is among
        // them, each has a state. But one of them may have no snapshot to offer yet, and this node
        // could not catch up from its log any more. So only a disk that fills up justifies this.
        let has_witness = config.peers().any(|peer| config.witnesses.contains(&peer));
        !has_witness && !self.has_peer_in_repair && stored.is_short_of_space
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::{AcceptorState, Command, Config, Incarnation, Record, Timing};

    /// Fails if a peer that has lost its state counts as a reason to drop this node's.
    #[test]
    fn peer_without_a_state_does_not_justify_dropping_the_local_state() {
        let config = Config::new(NodeId(2), Incarnation(1), 3, Timing::from_election(80));
        let replica = Replica::recover(config, AcceptorState::default());
        let cut = OfferedCut { snapshot_slot: Slot(900), first: Slot(500) };
        for (decided, is_short_of_space) in [(900, false), (0, false), (900, true), (0, true)] {
            let mut state = StaleState::default();
            for (peer, decided) in [(0, 900), (1, decided)] {
                let decided = Slot(decided);
                let chunk =
                    CatchUp { first: Slot(0), commands: vec![], decided, trimmed: Slot(800) };
                state.record_trim(NodeId(peer), &chunk);
            }
            let stored = StoredState {
                snapshot_slot: Slot(0),
                first_needed: Slot(0),
                is_writing_snapshot: false,
                is_short_of_space,
            };
            assert_eq!(state.is_dispensable(cut, &replica, stored), decided == 900);
        }
    }

    /// Fails if a witness with a full disk drops a copy that its own log continues. It may be in
    /// the only majority that has accepted the offered slots.
    #[test]
    fn a_witness_that_has_accepted_the_slots_keeps_its_copy() {
        let mut config = Config::new(NodeId(2), Incarnation(1), 3, Timing::from_election(80));
        config.witnesses.insert(NodeId(2));
        let log = [Record::Learned { first: Slot(0), commands: vec![Command::Noop; 9] }];
        let replica = Replica::recover(config, AcceptorState::replay(log));
        let stored = StoredState {
            snapshot_slot: Slot(0),
            first_needed: Slot(0),
            is_writing_snapshot: false,
            is_short_of_space: true,
        };
        let is_dispensable = |slot| {
            let cut = OfferedCut { snapshot_slot: Slot(slot), first: Slot(5) };
            StaleState::default().is_dispensable(cut, &replica, stored)
        };
        assert_eq!([9, 10].map(is_dispensable), [false, true]);
    }
}
