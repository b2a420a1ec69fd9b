//! Reports the events of a run to a callback, from which `indelible replay` builds its page.

use std::sync::{Arc, Mutex, PoisonError};

use super::trace::Line;
use crate::node::{Event, NodeInput, is_report};
use crate::paxos::{AcceptorState, Envelope, NodeId, Observed, Observer, Replica};
use crate::sim::world::World;

/// A callback that receives the observations of a run, in chronological order.
pub type ObservationSink = Arc<Mutex<dyn FnMut(Observation<'_>) + Send>>;

/// An event of a run. For a replaced machine that still runs, only messages are reported.
#[derive(Debug)]
pub enum Observation<'a> {
    /// A fault, or the start or end of a node, with the state of its disk.
    Note(&'a Line, &'a AcceptorState),
    /// At this time, a node begins to handle these events.
    Turn(u64, NodeId, &'a [Event]),
    /// An action of the node that has the current turn, or of a replaced machine.
    Observed(Observed<'a>),
    /// The turn of this node ends, with the state of its disk. After an error there is no replica.
    Done(NodeId, Option<&'a Replica>, &'a AcceptorState),
    /// The network loses a message, or the receiver is down.
    Lost(&'a Envelope),
}

pub(crate) fn emit(sink: &ObservationSink, observation: Observation<'_>) {
    let mut sink = sink.lock().unwrap_or_else(PoisonError::into_inner);
    sink(observation);
}

/// Reports the beginning of a turn. Reports between members bypass the core, so no observer sees
/// them leave, and none sees them arrive.
pub(crate) fn emit_turn(sink: &ObservationSink, now: u64, node: NodeId, inputs: &[NodeInput]) {
    let event = |input: &NodeInput| match input {
        NodeInput::Event(Event::Message(envelope)) if is_report(envelope) => None,
        NodeInput::Event(event) => Some(event.clone()),
        NodeInput::First(first) if first.is_post => Some(Event::Post(first.request.clone())),
        NodeInput::First(first) => Some(Event::Request(first.request.clone())),
        NodeInput::Tick { elapsed, .. } => Some(Event::Tick { elapsed: *elapsed }),
        _ => None,
    };
    emit(sink, Observation::Turn(now, node, &Vec::from_iter(inputs.iter().filter_map(event))));
}

/// Forwards the actions of one node to the run's observation sink.
pub(crate) struct SinkObserver {
    pub(crate) sink: ObservationSink,
    /// Whether the node has late commits, which are reported only when they reach the disk.
    pub(crate) is_late: bool,
}

impl Observer for SinkObserver {
    fn hear(&mut self, observed: Observed<'_>) {
        if !(self.is_late && matches!(observed, Observed::Recorded(_) | Observed::Synced)) {
            emit(&self.sink, Observation::Observed(observed));
        }
    }
}

impl World {
    /// Reports a fault, or the start or end of a node.
    pub(crate) fn report_line(&self, line: &Line) {
        if let (Some(sink), Some(node)) = (self.trace.observation_sink(), line.node)
            && !self.cluster.is_stale(node)
        {
            self.cluster[node].disk.inspect(|disk| emit(sink, Observation::Note(line, disk)));
        }
    }

    /// Reports a late commit that has just reached the disk, as a turn of its own.
    pub(crate) fn report_commit(&self, node: NodeId) {
        let running = self.cluster[node].node.as_ref();
        if let (Some(sink), Some(running)) = (self.trace.observation_sink(), running)
            && !self.cluster.is_stale(node)
        {
            let (disk, replica) = (&self.cluster[node].disk, Some(running.replica()));
            emit(sink, Observation::Turn(self.now, node, &[]));
            for record in &disk.written() {
                emit(sink, Observation::Observed(Observed::Recorded(record)));
            }
            emit(sink, Observation::Observed(Observed::Synced));
            disk.inspect(|disk| emit(sink, Observation::Done(node, replica, disk)));
        }
    }

    /// Reports the messages among these events as lost.
    pub(crate) fn report_lost<'a>(&self, events: impl IntoIterator<Item = &'a Event>) {
        let Some(sink) = self.trace.observation_sink() else { return };
        for event in events {
            if let Event::Message(envelope) = event
                && !is_report(envelope)
                && !self.cluster.is_stale(envelope.to)
            {
                emit(sink, Observation::Lost(envelope));
            }
        }
    }
}
