//! The network of the node's thread, and the bomb that a harness can arm in it.
//!
//! A Decide waits for the next message to the same peer, up to [`DECIDE_DELAY`]. Most often that is
//! an Accept, which also reports the decided slots. So the peer wakes once and not twice.
//!
//! A leader with a bomb kills itself right after its Nth Prepare or Accept to another node. That
//! message still reaches its socket, and no later one does. The bomb is in this module because only
//! the network knows which messages leave, and in which order.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::peers::Peers;
use crate::paxos::{Envelope, Message, Network, NodeId, Released};
use crate::server::transport::outgoing::{Outgoing, Traffic};
use crate::wire::drop::{Dropper, Loss};

/// The connections to the peers, and the fuse of an armed bomb.
pub(crate) struct PeerNetwork {
    /// The present connections, of which `peers` is a copy.
    source: Arc<Peers>,
    seen: u64,
    peers: Vec<Peer>,
    /// The time since which a Decide waits.
    waiting_since: Option<Instant>,
    fuse: Option<u64>,
}

struct Peer {
    id: NodeId,
    way: Outgoing,
    /// The Decide that waits for the next message.
    decide: Option<Envelope>,
    /// Chooses the messages to lose, if an order says so.
    dropper: Option<Dropper>,
}

/// The maximum delay of a Decide.
pub(crate) const DECIDE_DELAY: Duration = Duration::from_millis(1);

/// The time limit for the last messages to reach their sockets.
const LAST_WORDS: Duration = Duration::from_millis(200);

impl PeerNetwork {
    pub(crate) fn new(source: Arc<Peers>) -> PeerNetwork {
        let (seen, peers, waiting_since, fuse) = (0, Vec::new(), None, None);
        let mut network = PeerNetwork { source, seen, peers, waiting_since, fuse };
        network.look_around();
        network
    }

    /// Takes over the connections that were added, and drops those that are gone.
    fn look_around(&mut self) {
        let Some(ways) = self.source.changed_since(&mut self.seen) else { return };
        let mut before = std::mem::take(&mut self.peers);
        for (id, way) in ways {
            let known = before.iter().position(|peer| peer.id == id && peer.way.is_same(&way));
            self.peers.push(match known {
                Some(at) => before.swap_remove(at),
                None => Peer { id, way, decide: None, dropper: None },
            });
        }
        for Peer { way, decide, .. } in before {
            decide.iter().for_each(|decide| way.queue(decide));
            way.flush();
        }
    }

    /// Returns the traffic to each peer since the start.
    pub(crate) fn traffic(&self) -> impl Iterator<Item = (NodeId, Traffic)> {
        self.peers.iter().map(|peer| (peer.id, peer.way.traffic()))
    }

    /// Whether a Decide waits for the next message.
    pub(crate) fn is_waiting(&self) -> bool {
        self.waiting_since.is_some()
    }

    /// Sends each waiting Decide if the first has waited for this long.
    pub(crate) fn send_waiting(&mut self, delay: Duration) {
        if self.waiting_since.take_if(|since| since.elapsed() >= delay).is_some() {
            for Peer { way, decide, .. } in &mut self.peers {
                decide.take().iter().for_each(|decide| way.queue(decide));
                way.flush();
            }
        }
    }

    /// Kills the process after this number of Prepares and Accepts to other nodes. 0 means now.
    pub(crate) fn arm(&mut self, fuse: u64) {
        if fuse == 0 {
            self.explode();
        }
        self.fuse = Some(fuse);
    }

    /// Loses this share of the messages to a peer from now on.
    pub(crate) fn lose(&mut self, to: NodeId, percent: u8) {
        let loss = Loss::new(f64::from(percent) / 100.0, fastrand::u64(..));
        if let Some(peer) = self.peers.iter_mut().find(|peer| peer.id == to) {
            let dropper = loss.map(|loss| loss.dropper(0, u64::from(to.0)));
            peer.dropper = dropper.filter(|_| percent > 0);
        }
    }

    /// Waits until all sent messages are in their sockets, then kills this process.
    fn explode(&self) {
        self.peers.iter().for_each(|peer| peer.way.flush());
        let until = Instant::now() + LAST_WORDS;
        while self.peers.iter().any(|peer| peer.way.pending() > 0) && Instant::now() < until {
            std::thread::sleep(Duration::from_micros(100));
        }
        loop {
            // SIGKILL ends this process. If the system refuses it, trying again is all that is
            // left.
            let _ = rustix::process::kill_process(
                rustix::process::getpid(),
                rustix::process::Signal::KILL,
            );
            std::thread::sleep(Duration::from_secs(1));
        }
    }
}

impl Network for PeerNetwork {
    fn loses(&mut self, envelope: &Envelope) -> bool {
        let peer = self.peers.iter_mut().find(|peer| peer.id == envelope.to);
        peer.and_then(|peer| peer.dropper.as_mut()).is_some_and(Dropper::drops)
    }

    fn send(&mut self, released: Released) {
        self.look_around();
        for envelope in released.into_messages() {
            let counts = matches!(envelope.message, Message::Prepare(_) | Message::Accept(_));
            if let Some(peer) = self.peers.iter_mut().find(|peer| peer.id == envelope.to) {
                peer.send(envelope);
            }
            if counts && let Some(left) = self.fuse.as_mut() {
                *left -= 1;
                if *left == 0 {
                    self.explode();
                }
            }
        }
        self.peers.iter().for_each(|peer| peer.way.flush());
        if self.peers.iter().all(|peer| peer.decide.is_none()) {
            self.waiting_since = None;
        } else {
            self.waiting_since.get_or_insert_with(Instant::now);
        }
    }
}

impl Peer {
    fn send(&mut self, envelope: Envelope) {
        match envelope.message {
            Message::Decide(_) => self.decide = Some(envelope),
            // These messages report the decided slots themselves.
            Message::Accept(_) | Message::Heartbeat(_) => {
                self.decide = None;
                self.way.queue(&envelope);
            }
            _ => {
                self.decide.take().iter().for_each(|decide| self.way.queue(decide));
                self.way.queue(&envelope);
            }
        }
    }
}
