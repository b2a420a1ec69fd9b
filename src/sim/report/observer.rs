//! The camera of a run: receives what a page of the run shows.

use std::sync::{Arc, Mutex, PoisonError};

use super::trace::Line;
use crate::node::Event;
use crate::paxos::{AcceptorState, Envelope, NodeId, Observed, Observer, Replica};
use crate::sim::world::World;

/// A function that receives the shots of a run, in the order in which they happen.
pub type Camera = Arc<Mutex<dyn FnMut(Shot<'_>) + Send>>;

/// A fact about a run. Machines that were replaced and still run are not in the picture, but their
/// messages are.
#[derive(Debug)]
pub enum Shot<'a> {
    /// A fault, or the start or end of a node, with the state of its disk.
    Note(&'a Line, &'a AcceptorState),
    /// At this time, a node begins to handle these events.
    Turn(u64, NodeId, &'a [Event]),
    /// The node of the present turn, or a replaced machine, does something.
    Observed(Observed<'a>),
    /// The turn of this node ends, with the state of its disk. After an error there is no replica.
    Done(NodeId, Option<&'a Replica>, &'a AcceptorState),
    /// The network loses a message, or the receiver is down.
    Lost(&'a Envelope),
}

/// Shows a shot to a camera.
pub(crate) fn shoot(camera: &Camera, shot: Shot<'_>) {
    let mut camera = camera.lock().unwrap_or_else(PoisonError::into_inner);
    camera(shot);
}

/// Shows a camera what one node does.
pub(crate) struct CameraObserver {
    pub(crate) camera: Camera,
    /// Whether the node has late commits, which are shown when they reach the disk.
    pub(crate) is_late: bool,
}

impl Observer for CameraObserver {
    fn hear(&mut self, observed: Observed<'_>) {
        if !(self.is_late && matches!(observed, Observed::Recorded(_) | Observed::Synced)) {
            shoot(&self.camera, Shot::Observed(observed));
        }
    }
}

impl World {
    /// Whether a replaced machine runs in place of its node at this moment.
    pub(crate) fn is_ghost(&self, node: NodeId) -> bool {
        self.disk(node).store() != self.stores.newest(node)
    }

    /// Shows the camera a fault, or the start or end of a node.
    pub(crate) fn show_note(&self, line: &Line) {
        if let (Some(camera), Some(node)) = (self.trace.camera(), line.node)
            && !self.is_ghost(node)
        {
            self.disk(node).inspect(|disk| shoot(camera, Shot::Note(line, disk)));
        }
    }

    /// Shows the camera a late commit that has just reached the disk, as a turn of its own.
    pub(crate) fn show_commit(&self, node: NodeId) {
        let running = self.machines[usize::from(node.0)].node.as_ref();
        if let (Some(camera), Some(running)) = (self.trace.camera(), running)
            && !self.is_ghost(node)
        {
            let (disk, replica) = (self.disk(node), Some(running.replica()));
            shoot(camera, Shot::Turn(self.now, node, &[]));
            for record in &disk.written() {
                shoot(camera, Shot::Observed(Observed::Recorded(record)));
            }
            shoot(camera, Shot::Observed(Observed::Synced));
            disk.inspect(|disk| shoot(camera, Shot::Done(node, replica, disk)));
        }
    }

    /// Shows the camera that these events reach nobody.
    pub(crate) fn show_lost<'a>(&self, events: impl IntoIterator<Item = &'a Event>) {
        let Some(camera) = self.trace.camera() else { return };
        for event in events {
            if let Event::Message(envelope) = event
                && !self.is_ghost(envelope.to)
            {
                shoot(camera, Shot::Lost(envelope));
            }
        }
    }
}
