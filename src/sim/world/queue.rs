//! The queue of planned events, ordered by time.

use std::cmp::{Ordering, Reverse};
use std::collections::BinaryHeap;

use crate::node::{Event, Output};
use crate::paxos::{Envelope, NodeId};
use crate::sim::faults::Fault;
use crate::sim::lock::orphaned_expiry::Stage;
use crate::wire::client::FromNode;

/// A planned event.
#[derive(Debug)]
pub(crate) enum SimEvent {
    Deliver(Box<Envelope>),
    /// A part of a message arrives over a slow link.
    Receiving {
        from: NodeId,
        to: NodeId,
    },
    /// A client's request arrives at a node.
    Ask(NodeId, Box<Event>),
    /// A node's answer arrives at a client.
    Answer(usize, Box<Output>),
    /// The answer of a node whose state has diverged arrives at a client.
    WrongAnswer(usize, Box<Output>),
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
    Turn(usize),
    /// Clients connect to a deposed leader that may not know of its successor.
    Redirect(NodeId),
    Lose(NodeId),
    /// The next stage of the fault in `orphaned_expiry`.
    Orphan(NodeId, Stage),
    /// The machines that were replaced and still run have their turn.
    StaleTurn,
    Fault(Fault),
}

#[derive(Default)]
pub(crate) struct Queue {
    order: u64,
    planned: BinaryHeap<Reverse<Planned>>,
}

impl Queue {
    /// Plans an event at the given time, after all earlier plans for the same time.
    pub(crate) fn push(&mut self, at: u64, event: SimEvent) {
        self.order += 1;
        self.planned.push(Reverse(Planned { at, order: self.order, event }));
    }

    pub(crate) fn pop(&mut self) -> Option<(u64, SimEvent)> {
        self.planned.pop().map(|Reverse(planned)| (planned.at, planned.event))
    }
}

/// A planned event. Events of the same time happen in the order in which they were planned.
struct Planned {
    at: u64,
    order: u64,
    event: SimEvent,
}

impl PartialEq for Planned {
    fn eq(&self, other: &Planned) -> bool {
        self.order == other.order
    }
}

impl Eq for Planned {}

impl PartialOrd for Planned {
    fn partial_cmp(&self, other: &Planned) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Planned {
    fn cmp(&self, other: &Planned) -> Ordering {
        (self.at, self.order).cmp(&(other.at, other.order))
    }
}
