//! The event loop's [`Network`]: sends protocol messages to peers, with optional injected faults.
//!
//! A Decide is held back for up to [`DECIDE_DELAY`]. The next message to the same peer is usually
//! an Accept, which also reports the decided slots, so the peer wakes once instead of twice.
//!
//! The *bomb* fault kills the leader right after its Nth Prepare or Accept to another node. That
//! message still reaches its socket, and no later one does. The bomb is implemented here because
//! only the network knows which messages are sent, and in which order. In a scripted cluster, the
//! bomb counts only the first copy of each message, even on a cut link, because timers decide how
//! many copies follow.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::peers::Peers;
use crate::paxos::{Ballot, Envelope, Message, Network, NodeId, Released, Slot};
use crate::server::output::trace_file::Annotator;
use crate::server::transport::outgoing::{Outgoing, Traffic};
use crate::wire::drop::{Dropper, Loss};

/// Sends messages to peers, and counts down to an injected crash if one is armed.
pub(crate) struct PeerNetwork {
    /// The shared set of connections. The field `peers` is a local copy of it.
    source: Arc<Peers>,
    seen: u64,
    peers: Vec<PeerSender>,
    /// The time at which the oldest held-back Decide was produced.
    waiting_since: Option<Instant>,
    fuse: Option<u64>,
    /// In a scripted cluster, the ballot and the end of the newest proposal to each peer.
    proposed: Option<BTreeMap<NodeId, (Ballot, Slot)>>,
    annotator: Option<Annotator>,
}

struct PeerSender {
    id: NodeId,
    outgoing: Outgoing,
    /// The Decide that is held back until the next message to this peer.
    decide: Option<Envelope>,
    /// Chooses the messages to drop, if message loss is injected.
    dropper: Option<Dropper>,
    annotator: Option<Annotator>,
}

/// The maximum delay of a Decide.
pub(crate) const DECIDE_DELAY: Duration = Duration::from_millis(1);

/// The time limit for flushing the sockets before an injected crash.
const CRASH_FLUSH_TIMEOUT: Duration = Duration::from_millis(200);

impl PeerNetwork {
    pub(crate) fn new(
        source: Arc<Peers>,
        annotator: Option<Annotator>,
        is_scripted: bool,
    ) -> PeerNetwork {
        let mut network = PeerNetwork {
            source,
            seen: 0,
            peers: Vec::new(),
            waiting_since: None,
            fuse: None,
            proposed: is_scripted.then(BTreeMap::new),
            annotator,
        };
        network.refresh_peers();
        network
    }

    /// Updates the local copy of the connections if peers were added or removed.
    fn refresh_peers(&mut self) {
        let Some(connections) = self.source.changed_since(&mut self.seen) else { return };
        let mut before = std::mem::take(&mut self.peers);
        for (id, outgoing) in connections {
            let known =
                before.iter().position(|peer| peer.id == id && peer.outgoing.is_same(&outgoing));
            self.peers.push(match known {
                Some(at) => before.swap_remove(at),
                None => {
                    let annotator = self.annotator.clone();
                    PeerSender { id, outgoing, decide: None, dropper: None, annotator }
                }
            });
        }
        for mut peer in before {
            peer.queue_decide();
            peer.outgoing.flush();
        }
    }

    /// Returns the traffic to each peer since the start.
    pub(crate) fn traffic(&self) -> impl Iterator<Item = (NodeId, Traffic)> {
        self.peers.iter().map(|peer| (peer.id, peer.outgoing.traffic()))
    }

    /// Whether a Decide is being held back for any peer.
    pub(crate) fn has_delayed_decide(&self) -> bool {
        self.waiting_since.is_some()
    }

    /// Sends all held-back Decides if the oldest has waited for at least `delay`.
    pub(crate) fn send_delayed_decides(&mut self, delay: Duration) {
        if self.waiting_since.take_if(|since| since.elapsed() >= delay).is_some() {
            for peer in &mut self.peers {
                peer.queue_decide();
                peer.outgoing.flush();
            }
        }
    }

    /// Sends reports, which bypass the Paxos core.
    pub(crate) fn send_reports(&mut self, reports: Vec<Envelope>) {
        for report in reports {
            self.refresh_peers();
            if !self.loses(&report)
                && let Some(peer) = self.peers.iter().find(|peer| peer.id == report.to)
            {
                peer.outgoing.send(report);
            }
        }
    }

    /// Kills the process after this number of Prepares and Accepts to other nodes. 0 means now.
    pub(crate) fn arm_crash(&mut self, fuse: u64) {
        if fuse == 0 {
            self.crash();
        }
        self.fuse = Some(fuse);
    }

    /// Drops this percentage of all further messages to a peer.
    pub(crate) fn set_loss(&mut self, to: NodeId, percent: u8) {
        let loss = Loss::new(f64::from(percent) / 100.0, fastrand::u64(..));
        if let Some(peer) = self.peers.iter_mut().find(|peer| peer.id == to) {
            let dropper = loss.map(|loss| loss.dropper(0, u64::from(to.0)));
            peer.dropper = dropper.filter(|_| percent > 0);
        }
    }

    /// Returns whether a message counts for the bomb. It must see every message, even while no bomb
    /// is armed, to recognize later copies.
    fn burns_fuse(&mut self, envelope: &Envelope, is_dropped: bool) -> bool {
        let position = match &envelope.message {
            Message::Prepare(prepare) => (prepare.ballot, Slot(0)),
            Message::Accept(accept) => (accept.run.ballot, accept.run.end()),
            _ => return false,
        };
        let Some(proposed) = &mut self.proposed else { return !is_dropped };
        let is_new = proposed.get(&envelope.to).is_none_or(|newest| *newest < position);
        if is_new {
            proposed.insert(envelope.to, position);
        }
        is_new
    }

    /// Waits until all sent messages are in their sockets, then kills this process.
    fn crash(&self) {
        self.peers.iter().for_each(|peer| peer.outgoing.flush());
        let until = Instant::now() + CRASH_FLUSH_TIMEOUT;
        while self.peers.iter().any(|peer| peer.outgoing.pending() > 0) && Instant::now() < until {
            std::thread::sleep(Duration::from_micros(100));
        }
        loop {
            // SIGKILL ends this process. If sending the signal fails, retry.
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
        // The fuse counts here and not in `send`, so that a trace shows which messages of the last
        // batch never leave.
        if self.fuse == Some(0) {
            return true;
        }
        let Some(peer) = self.peers.iter_mut().find(|peer| peer.id == envelope.to) else {
            return false;
        };
        let is_dropped = peer.dropper.as_mut().is_some_and(Dropper::drops);
        if self.burns_fuse(envelope, is_dropped)
            && let Some(left) = &mut self.fuse
        {
            *left -= 1;
        }
        is_dropped
    }

    fn send(&mut self, released: Released) {
        self.refresh_peers();
        for envelope in released.into_messages() {
            if let Some(peer) = self.peers.iter_mut().find(|peer| peer.id == envelope.to) {
                peer.send(envelope);
            }
        }
        if self.fuse == Some(0) {
            self.crash();
        }
        self.peers.iter().for_each(|peer| peer.outgoing.flush());
        if self.peers.iter().all(|peer| peer.decide.is_none()) {
            self.waiting_since = None;
        } else {
            self.waiting_since.get_or_insert_with(Instant::now);
        }
    }
}

impl PeerSender {
    fn send(&mut self, envelope: Envelope) {
        match envelope.message {
            Message::Decide(_) => self.decide = Some(envelope),
            // These messages report the decided slots themselves.
            Message::Accept(_) | Message::Heartbeat(_) => {
                self.decide = None;
                self.queue(&envelope);
            }
            _ => {
                self.queue_decide();
                self.queue(&envelope);
            }
        }
    }

    /// Queues the Decide that is held back, if there is one.
    fn queue_decide(&mut self) {
        if let Some(decide) = self.decide.take() {
            self.queue(&decide);
        }
    }

    fn queue(&self, envelope: &Envelope) {
        match &self.annotator {
            Some(annotator) => annotator.record_send(envelope, || self.outgoing.queue(envelope)),
            None => _ = self.outgoing.queue(envelope),
        }
    }
}
