//! Clusters in which nodes run different releases: the protocol version of each node, and the
//! messages that an older release can read.

use super::World;
use crate::node::Event;
use crate::paxos::{Envelope, Message, NodeId};
use crate::wire::protocol::{CHANGING, NEWEST, OLDEST, Since};

impl World {
    fn protocol(&self, node: NodeId) -> u16 {
        if self.scenario.process.released.contains(&node.0) { OLDEST } else { NEWEST }
    }

    /// Whether the receiver knows this kind of message. Older releases are not sent newer kinds,
    /// and cannot read the offer of a snapshot that names members.
    pub(crate) fn is_known(&self, envelope: &Envelope) -> bool {
        let protocol = self.protocol(envelope.to);
        let names_members = || {
            matches!(envelope.message, Message::Transfer(_))
                && self.disk(envelope.from).inspect(|disk| disk.members().is_some())
        };
        envelope.is_known_to(protocol) && (protocol >= CHANGING || !names_members())
    }

    /// Whether a node runs release 0.1.0, which knows no changes of members.
    pub(crate) fn is_earlier_release(&self, node: NodeId) -> bool {
        self.protocol(node) < CHANGING
    }

    /// Restarts a node with today's release, unless it runs that already.
    pub(crate) fn upgrade(&mut self, node: NodeId) {
        if self.is_earlier_release(node) {
            self.scenario.process.released.retain(|it| *it != node.0);
            self.crash(node, "is upgraded");
        }
    }

    /// Prepends the protocol version of each sender to these events, as a real handshake reports
    /// it. Also adds the node's own version, so that an old release proposes no newer commands.
    pub(crate) fn with_protocols(&mut self, node: NodeId, events: Vec<Event>) -> Vec<Event> {
        let sender = |event: &Event| {
            if let Event::Message(envelope) = event { Some(envelope.from) } else { None }
        };
        events.iter().filter_map(sender).for_each(|peer| self.introduce(peer, node));
        let peers = events.iter().filter_map(sender).chain([node]);
        let spoken = peers.map(|peer| Event::Speaks(peer, self.protocol(peer)));
        let mut all: Vec<Event> = spoken.collect();
        all.extend(events);
        all
    }
}
