//! A node's input events, and its outputs to clients, the operator and the snapshot writer.

use bytes::Bytes;

use crate::paxos::{
    ClientId, Difference, Envelope, Members, NodeId, Request, RequestNumber, ScriptOrder, Slot,
};
use crate::rsm::SnapshotToken;
use crate::wire::client::{self, Refusal};

/// An input to a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A message from another node arrived.
    Message(Envelope),
    /// A client's request arrived.
    Request(Request),
    /// A client's request arrived that this node must forward to the leader. This node still
    /// replies once the request is applied.
    Post(Request),
    /// A client sent a keep-alive for its session. The answer confirms that the session has its
    /// full time to live again.
    KeepAlive {
        /// The session of the client.
        client: ClientId,
        /// The id of the keep-alive, returned with the answer.
        id: u64,
    },
    /// A client asks for the remaining time of a session.
    Lease {
        /// The id of the query, returned with the answer.
        id: u64,
        /// The session whose lease is queried.
        session: ClientId,
    },
    /// A client ends its session.
    End(ClientId),
    /// A linearizable read arrived.
    Query {
        /// The id of the query, returned with the answer.
        id: u64,
        /// The query for the state machine.
        body: Bytes,
    },
    /// The connection from a peer broke.
    Reset(NodeId),
    /// Time passed. Only observers see this event, because a node also needs its clock.
    Tick {
        /// Milliseconds since the last tick.
        elapsed: u64,
    },
    /// Fault injection: the leader leaves this number of slots empty, starting with the next one.
    Skip(u64),
    /// The leader fills the slots that [`Event::Skip`] left empty.
    Heal,
    /// The snapshot at this slot is durable. The token identifies the previous snapshot.
    Kept(Slot, Option<SnapshotToken>),
    /// A member has connected, and supports this protocol version.
    Speaks(NodeId, u16),
    /// A client closes its session. All its requests are answered, and no retry is in flight.
    Leave(ClientId),
    /// Asks the leader to transfer its leadership to this member.
    /// [`Node::successor`](super::Node::successor) chooses a suitable one.
    Handover(NodeId),
    /// Asks the leader to propose this new configuration.
    /// [`Node::members_after`](super::Node::members_after) builds and validates it. An earlier
    /// event may have made it impossible: if the [core](super::Node::replica) is then neither
    /// changing nor changed, the change has not begun.
    Change(Members),
    /// Installs a configuration that applies from the given slot on. A new node gets this from the
    /// cluster that it joins.
    Members(Slot, Members),
    /// An order that takes the place of a timeout in a scripted cluster.
    Script(ScriptOrder),
}

/// An output of a node to its clients, its operator or the snapshot writer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// The request is in this leader's queue, or was already proposed.
    Queued(ClientId, RequestNumber),
    /// The request was applied, now or earlier.
    Reply {
        /// The session of the request.
        client: ClientId,
        /// The number of the request.
        number: RequestNumber,
        /// The slot in which the request was applied.
        slot: Slot,
        /// The result of the request.
        outcome: client::Outcome,
    },
    /// The request was refused.
    Rejected(ClientId, RequestNumber, Refusal),
    /// A keep-alive was accepted. The time to live counts from when it was sent.
    Alive {
        /// The session of the client.
        client: ClientId,
        /// The id of the keep-alive.
        id: u64,
    },
    /// The session has ended: none of its requests will be applied any more.
    Ended(ClientId),
    /// The state machine sends a notice to a session.
    Notice {
        /// The session that receives the notice.
        client: ClientId,
        /// The slot whose command caused the notice.
        slot: Slot,
        /// The content of the notice.
        body: Bytes,
    },
    /// The remaining time of a session.
    Left {
        /// The id of the query.
        id: u64,
        /// The remaining milliseconds, `None` for a session without a lease, or the refusal.
        result: Result<Option<u64>, Refusal>,
    },
    /// The answer to a query.
    Answer {
        /// The id of the query.
        id: u64,
        /// The answer, or the reason of a refusal.
        result: Result<Bytes, Refusal>,
    },
    /// A peer has another address than the cluster file says.
    Moved(NodeId, Bytes),
    /// This node has recovered from the loss of its store, and votes again.
    Rejoined,
    /// The state of another node differs from the state of this node and of a majority.
    Differs(Difference),
    /// A new configuration applies from the given slot on.
    Members(Slot, Members),
}
