//! The messages between running nodes, and what the traces show of their arrival.
//!
//! A trace shows the sending of a message, and a loss that was ordered. It shows neither an arrival
//! nor any other loss. Both follow from what the receiver does next:
//!
//! - A message has arrived if its receiver has done anything since. So a message to a dead node
//!   never arrives.
//! - A proposal has arrived if its receiver votes for it, or asks for an earlier one. It is lost if
//!   the receiver does other things and the leader repeats the proposal, or if the receiver learns
//!   the decision without a vote.

use super::moment::What;
use crate::paxos::{NodeId, Slot};

/// The shortest and the longest time that a message takes, in microseconds.
const FLIGHT_US: (u64, u64) = (20, 200);

/// The time after which a proposal is lost if its receiver runs and does not vote.
const PATIENCE_US: u64 = 1_000_000;

/// The messages on their way.
#[derive(Debug, Default)]
pub(super) struct Letters {
    flying: Vec<Letter>,
    sent: u64,
}

/// A message on its way.
#[derive(Debug)]
pub(super) struct Letter {
    pub(super) id: u64,
    pub(super) from: NodeId,
    pub(super) to: NodeId,
    /// The step and the time of the sending.
    pub(super) t: u64,
    pub(super) us: u64,
    /// The first slot of a proposal and the slot after the last one, until the receiver has shown
    /// that the proposal is there.
    pub(super) proposed: Option<(Slot, Slot)>,
}

/// The last sign of life of a node.
#[derive(Clone, Copy, Debug)]
pub(super) enum Seen {
    /// Its trace has nothing after this time.
    At(u64),
    /// There is no trace, so the arrival of messages is an estimate.
    Never,
}

impl Letters {
    /// Returns the number of the next message.
    pub(super) fn number(&mut self) -> u64 {
        self.sent += 1;
        self.sent - 1
    }

    /// Adds a message that may arrive.
    pub(super) fn send(&mut self, letter: Letter) {
        self.flying.push(letter);
    }

    /// The node has these slots from a proposal.
    pub(super) fn prove(&mut self, node: NodeId, first: Slot, end: Slot) {
        let is_proved = |letter: &Letter| {
            letter.to == node && letter.proposed.is_some_and(|it| first <= it.0 && it.1 <= end)
        };
        for letter in self.flying.iter_mut().filter(|letter| is_proved(letter)) {
            letter.proposed = None;
        }
    }

    /// The node lacks an earlier proposal than the one that it has just got from this leader.
    pub(super) fn prove_newest(&mut self, node: NodeId, leader: NodeId, us: u64) {
        let is_it = |letter: &&mut Letter| {
            (letter.from, letter.to) == (leader, node)
                && letter.proposed.is_some()
                && letter.may_be_there(us)
        };
        if let Some(letter) = self.flying.iter_mut().rfind(is_it) {
            letter.proposed = None;
        }
    }

    /// Removes the proposals that this one repeats, if the receiver has not got them. Returns the
    /// numbers of these messages.
    pub(super) fn repeat(&mut self, again: &Letter, seen: Seen) -> Vec<u64> {
        let Some((first, end)) = again.proposed else { return Vec::new() };
        self.remove(|letter| {
            let is_repeated = letter.proposed.is_some_and(|it| first <= it.0 && it.0 < end);
            let is_same = (letter.from, letter.to) == (again.from, again.to);
            let has_acted = matches!(seen, Seen::At(us) if letter.us + FLIGHT_US.1 <= us);
            is_same && is_repeated && has_acted
        })
    }

    /// Removes the proposals for these slots, because the node has learned from a peer what is
    /// decided there. Returns their numbers.
    pub(super) fn overtake(&mut self, node: NodeId, first: Slot, end: Slot, us: u64) -> Vec<u64> {
        self.remove(|letter| {
            let is_there = letter.proposed.is_some_and(|it| first <= it.0 && it.1 <= end);
            letter.to == node && is_there && letter.us + FLIGHT_US.1 <= us
        })
    }

    /// Whether a message from this step has arrived when the node acts.
    pub(super) fn has_cause(&self, node: NodeId, t: u64, us: u64) -> bool {
        self.flying.iter().any(|it| it.t == t && it.to == node && it.is_there(us))
    }

    /// Removes the messages from earlier steps that have arrived when the node acts in this step.
    /// Returns their numbers.
    pub(super) fn reach(&mut self, node: NodeId, t: u64, us: u64) -> Vec<u64> {
        self.remove(|letter| letter.t < t && letter.to == node && letter.is_there(us))
    }

    /// Removes the messages whose arrival or loss is known at this time. Returns the receiver and
    /// the fate of each.
    pub(super) fn settle(&mut self, us: u64, seen: impl Fn(NodeId) -> Seen) -> Vec<(NodeId, What)> {
        let mut settled = Vec::new();
        self.flying.retain(|letter| {
            let is_proposal = letter.proposed.is_some();
            let what = match seen(letter.to) {
                Seen::At(us) if is_proposal && letter.us + PATIENCE_US <= us => What::Lost,
                Seen::At(us) if !is_proposal && letter.us + FLIGHT_US.0 <= us => What::Got,
                Seen::Never if letter.us + FLIGHT_US.1 <= us => What::Got,
                _ => return true,
            };
            settled.push((letter.to, what(letter.id)));
            false
        });
        settled
    }

    /// Removes the messages to a node that has ended. Returns their numbers.
    pub(super) fn lose(&mut self, node: NodeId) -> Vec<u64> {
        self.remove(|letter| letter.to == node)
    }

    pub(super) fn clear(&mut self) {
        self.flying.clear();
    }

    fn remove(&mut self, is_it: impl Fn(&Letter) -> bool) -> Vec<u64> {
        self.flying.extract_if(.., |letter| is_it(letter)).map(|letter| letter.id).collect()
    }
}

impl Letter {
    /// Whether the message has arrived if its receiver acts at this time.
    fn is_there(&self, us: u64) -> bool {
        self.proposed.is_none() && self.may_be_there(us)
    }

    fn may_be_there(&self, us: u64) -> bool {
        self.us + FLIGHT_US.0 <= us
    }
}
