//! Whether this node may vote, and the answers that it still needs.
//!
//! A node that may not vote sends no promises, votes, echoes or canvasses. Such a node still learns
//! decided values and passes them on. The right to vote lasts until the node stops for good.

use std::collections::BTreeMap;

use super::founding::Founding;
use crate::paxos::ballot::{Incarnation, NodeId};
use crate::paxos::config::Config;
use crate::paxos::durable::{AcceptorState, Effects};
use crate::paxos::message::{Message, Testimony};
use crate::paxos::replica::Replica;

/// The voting right of a node.
#[derive(Clone, Debug)]
pub(crate) enum VotingState {
    /// The node may vote.
    Full,
    /// The node has just started and asks the others what they remember of its store.
    Recalling(Recalling),
    /// The node's store replaces a lost one and still collects testimonies.
    Rejoining(Rejoining),
    /// The node has created its own store, and waits for all other founding members.
    Founding(Founding),
    /// The node's store has lost records or was replaced. The node sends nothing any more.
    Gone,
}

/// The answers about the number of promises and votes of this store.
#[derive(Clone, Debug)]
pub(crate) struct Recalling {
    /// The store in question: this node's own, or [`Incarnation::NONE`] if that has never voted.
    pub(crate) of: Incarnation,
    pub(crate) answers: BTreeMap<NodeId, Incarnation>,
    /// The time at which silent nodes are asked again.
    pub(crate) due: u64,
}

/// The testimonies for a replacement store.
#[derive(Clone, Debug, Default)]
pub(crate) struct Rejoining {
    pub(crate) testimonies: BTreeMap<NodeId, Testimony>,
    /// The time at which silent nodes are asked again.
    pub(crate) due: u64,
}

impl Recalling {
    /// A question about the given store, without any answers yet.
    pub(crate) fn about(of: Incarnation) -> Recalling {
        Recalling { of, answers: BTreeMap::new(), due: 0 }
    }

    /// Whether a peer need not be asked again. Its number of pledges is final only once the peer
    /// knows that its own store is no old copy.
    pub(crate) fn has_final_answer_of(&self, peer: NodeId) -> bool {
        let is_final = |by: &Incarnation| self.of == Incarnation::NONE || *by != Incarnation::NONE;
        self.answers.get(&peer).is_some_and(is_final)
    }
}

impl VotingState {
    /// The voting right of a node that starts from this disk.
    pub(crate) fn at_start(config: &Config, state: &AcceptorState) -> VotingState {
        if !state.is_fit() {
            VotingState::Rejoining(Rejoining::default())
        } else {
            let has_voted = state.pledges() > 0;
            let of = if has_voted { config.incarnation } else { Incarnation::NONE };
            VotingState::asking(config, of)
        }
    }

    /// The voting right of a node that first asks the others about this store, if there are any.
    pub(crate) fn asking(config: &Config, of: Incarnation) -> VotingState {
        match config.recalls && config.members > 1 {
            true => VotingState::Recalling(Recalling::about(of)),
            false => VotingState::Full,
        }
    }

    /// Drops the answers that do not count among the new members. A testimony counts only in the
    /// configuration in which it was given: two sets of witnesses from different times need not
    /// have a member in common.
    pub(crate) fn enter(&mut self, config: &Config) {
        match self {
            VotingState::Full | VotingState::Founding(_) | VotingState::Gone => (),
            VotingState::Recalling(recalling) => {
                recalling.answers.retain(|node, _| config.is_member(*node));
            }
            VotingState::Rejoining(rejoining) => rejoining.testimonies.clear(),
        }
    }

    /// Drops the answers of a node's older stores, because a newer store is known.
    pub(crate) fn forget(&mut self, node: NodeId, older_than: Incarnation) {
        match self {
            VotingState::Full | VotingState::Founding(_) | VotingState::Gone => (),
            VotingState::Recalling(recalling) => {
                recalling.answers.retain(|from, store| *from != node || *store >= older_than);
            }
            VotingState::Rejoining(rejoining) => {
                let holds = |from: &NodeId, testimony: &mut Testimony| {
                    *from != node || testimony.seal.incarnation >= older_than
                };
                rejoining.testimonies.retain(holds);
            }
        }
    }
}

impl Replica {
    /// Whether this node's votes may count towards a quorum.
    #[must_use]
    pub fn may_vote(&self) -> bool {
        matches!(self.voting, VotingState::Full) && self.has_entered()
    }

    /// Whether this node's store replaces a lost one and may not vote yet.
    #[must_use]
    pub fn is_rejoining(&self) -> bool {
        matches!(self.voting, VotingState::Rejoining(_))
    }

    /// Whether this node has stopped for good and sends nothing any more.
    pub(crate) fn is_gone(&self) -> bool {
        matches!(self.voting, VotingState::Gone)
    }

    pub(crate) fn tick_voting(&mut self, fx: &mut Effects) {
        match &mut self.voting {
            VotingState::Full | VotingState::Gone => (),
            VotingState::Recalling(_) => self.ask_recollections(fx),
            VotingState::Founding(_) => self.ask_founders(fx),
            VotingState::Rejoining(_) => {
                self.take_first_seat(fx);
                self.ask_testimonies(fx);
            }
        }
    }
}

/// Whether a message is ignored by nodes that may not vote.
pub(crate) fn is_for_voters(message: &Message) -> bool {
    match message {
        Message::Prepare(_)
        | Message::Promise(_)
        | Message::Preempted(_)
        | Message::Accept(_)
        | Message::Accepted(_)
        | Message::Resend(_)
        | Message::Echo(_)
        | Message::Canvass(_)
        | Message::CanvassAnswer(_)
        | Message::Rejoin(_)
        | Message::LinkProbe(_)
        | Message::Handover(_) => true,
        Message::Decide(_)
        | Message::Heartbeat(_)
        | Message::CatchUpAsk(_)
        | Message::CatchUp(_)
        | Message::Transfer(_)
        | Message::Pledged(_)
        | Message::Recall(_)
        | Message::Recollection(_)
        | Message::Testimony(_)
        | Message::Holds(_)
        | Message::HoldsAmong(_)
        | Message::Removed(_)
        | Message::ForkCheck(_) => false,
    }
}
