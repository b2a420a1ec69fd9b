//! The events that the world plans.

use super::parties::Role;
use crate::node::{NodeInput, Output};
use crate::paxos::{Envelope, NodeId};
use crate::sim::faults::Fault;
use crate::sim::lock::orphaned_expiry::Stage;
use crate::wire::client::FromNode;

/// A planned event.
#[derive(Debug)]
pub(crate) enum SimEvent {
    Deliver(Box<Envelope>),
    /// An input other than a peer's message arrives at a node.
    Input(NodeId, Box<NodeInput>),
    /// A node's answer arrives at a client.
    Answer(Role, Box<Output>),
    /// The answer of a node whose state has diverged arrives at a client.
    WrongAnswer(Role, Box<Output>),
    /// A page of the archive arrives at a chat client.
    Page(usize, Box<FromNode>),
    Tick(NodeId),
    /// A machine that was busy may be able to continue.
    Wake(NodeId),
    /// A late commit may be due for its next stage.
    Commit(NodeId),
    /// A snapshot may have become durable.
    Persist(NodeId),
    Restart(NodeId),
    /// A node crashes.
    End(NodeId),
    /// A client has its turn.
    Turn(Role),
    /// Clients connect to a deposed leader that may not know of its successor.
    Redirect(NodeId),
    Lose(NodeId),
    /// The next stage of the fault in `orphaned_expiry`.
    Orphan(NodeId, Stage),
    /// The machines that were replaced and still run have their turn.
    StaleTurn,
    Fault(Fault),
}
