//! Decides whether a node has a usable state: an applied state, and the archive that belongs to it.

use super::Node;
use crate::paxos::Wal;
use crate::rsm::StateMachine;

/// The condition of a node's state and archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Condition {
    /// The archive ends with the applied slots. Only such a state can be stored, copied or hashed.
    Whole,
    /// A transfer adds entries beyond the applied slots. The state can still be read, and can grow.
    Receiving,
    /// A received snapshot is about to replace the state, which can be read but does not grow.
    Installing,
    /// The next slot is applied in part, and waits for a repair. Only the archive can be read.
    Stalled,
    /// The state was dropped for a transfer, and its archive is gone. Nothing can be read.
    Dropped,
    /// The node is a witness, which has no state.
    Absent,
}

impl<W: Wal, M: StateMachine> Node<W, M> {
    pub(super) fn condition(&self) -> Condition {
        // Several of these may hold at once, so the one that allows the least comes first.
        if self.replica.lacks_state() {
            Condition::Dropped
        } else if self.executor.is_stalled() {
            Condition::Stalled
        } else if self.transfers.is_installing() {
            Condition::Installing
        } else if self.is_witness() {
            Condition::Absent
        } else if self.transfers.is_receiving() {
            Condition::Receiving
        } else {
            Condition::Whole
        }
    }
}
