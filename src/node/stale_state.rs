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
use std::sync::Arc;

use super::Node;
use super::transfer::OfferedCut;
use crate::paxos::{CatchUp, NodeId, Slot, Wal};
use crate::rsm::{ArchiveError, StateMachine};

/// What a node has found out about its own state during one transfer.
#[derive(Clone, Debug, Default)]
pub(super) struct StaleState {
    /// The first slot of each peer's log, as the peer has answered a catch-up request.
    trims: BTreeMap<NodeId, Slot>,
    /// The tick until which the transfer waits for those answers, once it has begun to wait.
    waits_until: Option<u64>,
}

impl StaleState {
    /// Whether the transfer must not ask for entries yet.
    pub(super) fn is_waiting(&self, now: u64) -> bool {
        self.waits_until.is_some_and(|until| now < until)
    }
}

impl<W: Wal, M: StateMachine> Node<W, M> {
    /// Records where a peer's log begins.
    pub(super) fn record_trim(&mut self, peer: NodeId, chunk: &CatchUp) {
        // The answer to another request says nothing about this slot: it may be in a spilled log.
        if self.schedule.transfer.is_some() && chunk.first == self.replica.decided() {
            self.schedule.stale_state.trims.insert(peer, chunk.trimmed);
        }
    }

    /// Removes the entries that the arriving snapshot does not need, if that is safe by now.
    pub(super) fn make_room(&mut self) -> Result<(), Arc<ArchiveError>> {
        let Some(transfer) = &self.schedule.transfer else { return Ok(()) };
        let Some(cut) = transfer.offered_cut() else { return Ok(()) };
        // A state without entries needs none. All that the archive holds has come by transfers.
        if transfer.own().entries > 0 {
            if self.schedule.reclaim.first_needed() >= cut.first {
                return Ok(());
            }
            if !self.is_state_dispensable(cut) {
                self.ask_for_trims(cut);
                return Ok(());
            }
            if !self.drop_state()? {
                return Ok(());
            }
        }
        self.executor.archive_mut().remove_all_before(cut.first)?;
        self.schedule.stale_state = StaleState::default();
        if let Some(transfer) = &mut self.schedule.transfer {
            transfer.on_cut_removed(cut);
        }
        Ok(())
    }

    /// Whether the cluster survives the loss of any minority without this node's snapshots.
    fn is_state_dispensable(&self, cut: OfferedCut) -> bool {
        let (config, state) = (self.replica.config(), self.replica.state());
        // A witness trims beyond its copy only where the snapshots of a quorum cover the slots.
        if self.is_witness() && self.durable_slot() < state.trimmed() {
            return true;
        }
        // This node may be in the only majority that has accepted the snapshot's last slots.
        if cut.snapshot_slot <= state.end() {
            return false;
        }
        let trims = &self.schedule.stale_state.trims;
        let is_beyond = |peer: &NodeId| trims.get(peer).is_some_and(|first| *first > state.end());
        if config.peers().filter(is_beyond).count() >= config.quorum() {
            return true;
        }
        // A majority has accepted the snapshot's slots without this node. If no witness is among
        // them, each has a state. But one of them may have no snapshot to offer yet, and this node
        // could not catch up from its log any more. So only a disk that fills up justifies this.
        let has_witness = config.peers().any(|peer| config.witnesses.contains(&peer));
        !has_witness && self.limits.is_short_of_space
    }

    /// Asks all peers where their logs begin. The transfer waits one election timeout for that, and
    /// then goes on beside the old history, since a peer may stay away.
    fn ask_for_trims(&mut self, cut: OfferedCut) {
        if cut.snapshot_slot > self.replica.state().end() {
            let until = self.schedule.now + self.replica.config().timing.election_ticks;
            self.schedule.stale_state.waits_until.get_or_insert(until);
            self.replica.ask_all_peers();
        }
    }

    /// Drops the snapshots, and stops using the state. Returns false if that is impossible now.
    fn drop_state(&mut self) -> Result<bool, Arc<ArchiveError>> {
        // A snapshot that is being written would need the entries again, and a leader applies.
        let is_busy = !self.schedule.pending.is_empty()
            || self.replica.is_leading()
            || self.replica.is_campaigning();
        if is_busy || !self.executor.archive_mut().drop_snapshots()? {
            return Ok(false);
        }
        self.schedule.forget_snapshots();
        self.replica.on_snapshots_dropped();
        Ok(true)
    }
}
