//! A state of a small world, and the events that can follow it.

use super::interner::{Call, Interner, MessageId, NodeStateId, Outcome, PreVote};
use super::seen::fingerprint;
use super::{NODES_MAX, World};
use crate::paxos::{NodeId, Slot};

/// The states of all nodes, the messages in flight, and the remaining budget of events.
#[derive(Clone, Debug)]
pub(super) struct State {
    pub(super) nodes: [NodeStateId; NODES_MAX],
    /// The ids of the messages in flight, in ascending order. Any of them may arrive next.
    pub(super) in_flight: Vec<MessageId>,
    pub(super) left: Budget,
    /// The id of the list of all decided commands.
    pub(super) decided: u32,
}

/// The remaining budget of events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Budget {
    pub(super) campaigns: u8,
    pub(super) commands: u8,
    pub(super) crashes: u8,
    pub(super) losses: u8,
    pub(super) changes: u8,
}

#[derive(Clone, Debug)]
pub(super) enum Event {
    /// A node receives an input.
    At(usize, Call),
    /// The power fails while a node handles an input.
    Cut(usize, Call),
    Lose(MessageId),
}

impl State {
    /// Returns a 128-bit hash of the state. The probability of a collision is negligible.
    pub(super) fn fingerprint(&self, members: usize) -> u128 {
        let Budget { campaigns, commands, crashes, losses, changes } = self.left;
        let left = u64::from_le_bytes([campaigns, commands, crashes, losses, changes, 0, 0, 0]);
        let head = [left, u64::from(self.decided)];
        let nodes = self.nodes[..members].iter().copied().map(u64::from);
        let in_flight = self.in_flight.iter().copied().map(u64::from);
        fingerprint(head.into_iter().chain(nodes).chain(in_flight))
    }

    /// Returns all events that can happen next, without those that would change nothing.
    pub(super) fn events(&self, world: &World, interner: &Interner) -> Vec<Event> {
        let mut events = Vec::with_capacity(self.in_flight.len() + 8);
        let mut last = None;
        for message_id in self.in_flight.iter().copied() {
            if last.replace(message_id) == Some(message_id) {
                continue;
            }
            events.push(Event::At(interner.message(message_id).to, Call::Deliver(message_id)));
            if self.left.losses > 0 {
                events.push(Event::Lose(message_id));
            }
        }
        for node in 0..usize::from(world.members) {
            if self.left.campaigns > 0 {
                let calls = self.campaigns(world, interner, node);
                events.extend(calls.into_iter().map(|call| Event::At(node, call)));
            }
            if interner.facts(self.nodes[node]).is_ready {
                let calls = self.requests(world).map(Call::Propose);
                events.extend(calls.map(|call| Event::At(node, call)));
                if self.left.changes > 0 {
                    events.push(Event::At(node, Call::Change));
                }
            }
            if self.left.crashes > 0 {
                events.push(Event::At(node, Call::Restart));
            }
        }
        events
    }

    /// Returns the state after one result of an input, or `None` if the budget does not allow it.
    /// Depending on the world, a delivered message is used up or stays in flight.
    pub(super) fn after(
        &self,
        world: &World,
        node: usize,
        call: &Call,
        outcome: &Outcome,
    ) -> Option<State> {
        let mut next = self.clone();
        next.nodes[node] = outcome.to;
        if outcome.is_crash {
            next.left.crashes = next.left.crashes.checked_sub(1)?;
        }
        match call {
            Call::Deliver(message_id) if !world.duplicates => next.take(*message_id),
            Call::Deliver(_) | Call::Restart => (),
            Call::Campaign(_) => next.left.campaigns = next.left.campaigns.checked_sub(1)?,
            Call::Propose(_) => next.left.commands = next.left.commands.checked_sub(1)?,
            Call::Change => next.left.changes = next.left.changes.checked_sub(1)?,
        }
        for message_id in outcome.sends.iter().copied() {
            let at = next.in_flight.partition_point(|other| *other < message_id);
            if !world.duplicates || next.in_flight.get(at) != Some(&message_id) {
                next.in_flight.insert(at, message_id);
            }
        }
        Some(next)
    }

    pub(super) fn without(&self, message_id: MessageId) -> State {
        let mut next = self.clone();
        next.left.losses -= 1;
        next.take(message_id);
        next
    }

    pub(super) fn drop_spent(&mut self, interner: &Interner) {
        let nodes = self.nodes;
        self.in_flight.retain(|message_id| !interner.is_spent(*message_id, &nodes));
    }

    fn take(&mut self, message_id: MessageId) {
        if let Ok(at) = self.in_flight.binary_search(&message_id) {
            self.in_flight.remove(at);
        }
    }

    /// Returns the ways in which a node can start a campaign. A quorum grants the pre-vote. Its
    /// answers report either the current promises, or no promises, as delayed answers would.
    fn campaigns(&self, world: &World, interner: &Interner, node: usize) -> Vec<Call> {
        let members = usize::from(world.members);
        let peers: Vec<usize> = (1..members).map(|step| (node + step) % members).collect();
        let now = |peer: &usize| interner.pre_vote(NodeId(*peer as u16), self.nodes[*peer]);
        let early = |peer: &usize| -> PreVote { (NodeId(*peer as u16), None, Slot(0)) };
        let answers = members / 2;
        let mut calls = vec![Call::Campaign(peers.iter().take(answers).map(early).collect())];
        for first in 0..peers.len() {
            let asked = peers.iter().cycle().skip(first).take(answers);
            let call = Call::Campaign(asked.map(now).collect());
            if !calls.contains(&call) {
                calls.push(call);
            }
        }
        calls
    }

    /// Returns the clients whose requests may arrive next: all earlier clients, and one new client.
    fn requests(&self, world: &World) -> impl Iterator<Item = u8> + use<> {
        let made = world.commands - self.left.commands;
        let newest = if self.left.commands > 0 { made + 1 } else { 0 };
        0..newest
    }
}
