//! Notices: the events that the consensus core reports to the `Node` that embeds it.

use bytes::Bytes;

use super::ballot::{Incarnation, NodeId, Slot};
use super::command::{ClientId, Command, RequestNumber};
use super::members::Members;
use super::state_check::Difference;

/// The identifier of a waiting read, chosen by the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReadId(pub u64);

/// An event that the core reports to its node. Notices arrive in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// The next slot is decided. Decisions are reported in slot order, without gaps.
    Decided(Slot, Command),
    /// The request is in the leader's queue, or is already proposed.
    Queued(ClientId, RequestNumber),
    /// The request was refused.
    Rejected(ClientId, RequestNumber, Rejection),
    /// The read may be answered from a state that has applied every slot below the given one.
    ReadReady(ReadId, Slot),
    /// This node cannot answer the read.
    ReadRejected(ReadId, Rejection),
    /// The given peer has trimmed slots that this node lacks. This node needs a snapshot.
    Stranded(NodeId),
    /// A peer's `Node` sent this body, which the core does not interpret.
    Transfer(NodeId, Bytes),
    /// A peer's address differs from the cluster file.
    Moved(NodeId, Bytes),
    /// This store replaced a lost store, and may now vote.
    Rejoined,
    /// This node's store was replaced by the given newer store, so this node must stop.
    Replaced(Incarnation),
    /// This store has lost promises or votes that a peer remembers, and must not be used any more.
    Forgot {
        /// The peer that remembers more promises and votes.
        by: NodeId,
        /// The number of promises and votes that the peer remembers. 0 if a fork revealed the loss:
        /// this store and the peer have decided different commands.
        told: u64,
        /// The number of promises and votes in this store; 0 if either side of a fork may be true.
        held: u64,
    },
    /// This store is empty, but a peer knows an earlier store of this node. The empty store was not
    /// created as a replacement, so it must not vote.
    Unadmitted {
        /// The peer that knows the earlier store.
        by: NodeId,
        /// The earlier store.
        earlier: Incarnation,
    },
    /// A peer's state hash differs from the hash of this node and of a majority.
    Differs(Difference),
    /// This node must stop, because no majority shares its state hash.
    Stop(Difference),
    /// These members decide all slots from the given one on.
    Members(Slot, Members),
    /// This node must stop: it was removed at this slot, and the other members have a leader.
    Removed(Slot),
}

/// The reason why a request or a read was refused. Nothing was changed, so the client may retry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rejection {
    /// This node does not lead. The leader's identifier is given if it is known.
    NotLeader(Option<NodeId>),
    /// The leader's queue is full.
    Busy,
    /// The session's earlier request with this number has not arrived.
    Gap(RequestNumber),
}
