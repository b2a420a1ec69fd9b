//! Infers from the traces of real nodes whether each message arrived or was lost.
//!
//! A trace of an earlier release has sent messages and injected losses, but no arrivals and no
//! other losses. Both are inferred from the receiver's next actions:
//!
//! - A message has arrived if its receiver has acted since. A message to a dead node never arrives.
//! - A proposal has arrived if its receiver votes for it, or asks for an earlier proposal.
//! - A proposal is lost if the leader repeats it although the receiver has been active. It is also
//!   lost if the receiver learns the decision without a vote.

use super::moment::What;
use crate::paxos::{NodeId, Slot};

/// The shortest and the longest time that a message takes, in microseconds.
const FLIGHT_US: (u64, u64) = (20, 200);

/// A proposal counts as lost if its running receiver has not voted within this time.
const VOTE_TIMEOUT_US: u64 = 1_000_000;

#[derive(Debug, Default)]
pub(super) struct InFlight {
    packets: Vec<TracedPacket>,
    sent: u64,
}

/// A message in flight.
#[derive(Debug)]
pub(super) struct TracedPacket {
    pub(super) id: u64,
    pub(super) from: NodeId,
    pub(super) to: NodeId,
    /// The step (`t`) and the time (`us`) at which the message was sent.
    pub(super) t: u64,
    pub(super) us: u64,
    /// The slot range of a proposal, until the receiver's trace shows that the proposal arrived.
    pub(super) proposed: Option<(Slot, Slot)>,
}

/// The last time at which a node was active.
#[derive(Clone, Copy, Debug)]
pub(super) enum Seen {
    /// The time of the last line of the node's trace.
    At(u64),
    /// There is no trace, so the arrival of messages is an estimate.
    Never,
}

impl InFlight {
    /// Returns the number of the next message.
    pub(super) fn number(&mut self) -> u64 {
        self.sent += 1;
        self.sent - 1
    }

    /// Adds a message that may arrive.
    pub(super) fn send(&mut self, packet: TracedPacket) {
        self.packets.push(packet);
    }

    /// Records that the node has received the proposals for these slots.
    pub(super) fn prove(&mut self, node: NodeId, first: Slot, end: Slot) {
        let is_proved = |packet: &TracedPacket| {
            packet.to == node && packet.proposed.is_some_and(|it| first <= it.0 && it.1 <= end)
        };
        for packet in self.packets.iter_mut().filter(|packet| is_proved(packet)) {
            packet.proposed = None;
        }
    }

    /// Records that the node has received this leader's newest proposal, as its `Resend` shows.
    pub(super) fn prove_newest(&mut self, node: NodeId, leader: NodeId, us: u64) {
        let is_it = |packet: &&mut TracedPacket| {
            (packet.from, packet.to) == (leader, node)
                && packet.proposed.is_some()
                && packet.may_be_there(us)
        };
        if let Some(packet) = self.packets.iter_mut().rfind(is_it) {
            packet.proposed = None;
        }
    }

    /// Removes the unconfirmed proposals that `again` retransmits. Returns their ids.
    pub(super) fn repeat(&mut self, again: &TracedPacket, seen: Seen) -> Vec<u64> {
        let Some((first, end)) = again.proposed else { return Vec::new() };
        self.remove(|packet| {
            let is_repeated = packet.proposed.is_some_and(|it| first <= it.0 && it.0 < end);
            let is_same = (packet.from, packet.to) == (again.from, again.to);
            let has_acted = matches!(seen, Seen::At(us) if packet.us + FLIGHT_US.1 <= us);
            is_same && is_repeated && has_acted
        })
    }

    /// Removes the proposals for slots that the node has learned by catch-up. Returns their ids.
    pub(super) fn overtake(&mut self, node: NodeId, first: Slot, end: Slot, us: u64) -> Vec<u64> {
        self.remove(|packet| {
            let is_there = packet.proposed.is_some_and(|it| first <= it.0 && it.1 <= end);
            packet.to == node && is_there && packet.us + FLIGHT_US.1 <= us
        })
    }

    /// Whether a message sent in step `t` has reached the node by the time `us`.
    pub(super) fn has_cause(&self, node: NodeId, t: u64, us: u64) -> bool {
        self.packets.iter().any(|it| it.t == t && it.to == node && it.is_there(us))
    }

    /// Removes the messages from before step `t` that have reached the node. Returns their ids.
    pub(super) fn reach(&mut self, node: NodeId, t: u64, us: u64) -> Vec<u64> {
        self.remove(|packet| packet.t < t && packet.to == node && packet.is_there(us))
    }

    /// Removes the messages whose arrival or loss is known at this time. Returns the receiver and
    /// the outcome for each.
    pub(super) fn settle(&mut self, us: u64, seen: impl Fn(NodeId) -> Seen) -> Vec<(NodeId, What)> {
        let mut settled = Vec::new();
        self.packets.retain(|packet| {
            let is_proposal = packet.proposed.is_some();
            let what = match seen(packet.to) {
                Seen::At(us) if is_proposal && packet.us + VOTE_TIMEOUT_US <= us => What::Lost,
                Seen::At(us) if !is_proposal && packet.us + FLIGHT_US.0 <= us => What::Got,
                Seen::Never if packet.us + FLIGHT_US.1 <= us => What::Got,
                _ => return true,
            };
            settled.push((packet.to, what(packet.id)));
            false
        });
        settled
    }

    /// Removes the messages to a node that has ended. Returns their numbers.
    pub(super) fn lose(&mut self, node: NodeId) -> Vec<u64> {
        self.remove(|packet| packet.to == node)
    }

    pub(super) fn clear(&mut self) {
        self.packets.clear();
    }

    fn remove(&mut self, is_it: impl Fn(&TracedPacket) -> bool) -> Vec<u64> {
        self.packets.extract_if(.., |packet| is_it(packet)).map(|packet| packet.id).collect()
    }
}

impl TracedPacket {
    /// Whether the message has arrived if its receiver acts at this time.
    fn is_there(&self, us: u64) -> bool {
        self.proposed.is_none() && self.may_be_there(us)
    }

    fn may_be_there(&self, us: u64) -> bool {
        self.us + FLIGHT_US.0 <= us
    }
}
