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
    /// The node has just started, and runs the rollback check.
    RollbackCheck(RollbackCheck),
    /// The node's store replaces a lost one, and collects recovery responses.
    Rejoining(Rejoining),
    /// The node has formatted its store automatically, and waits for all other founding members.
    Founding(Founding),
    /// The node has stopped for good: its store lost records or was replaced, or it was removed.
    Stopped,
}

/// A rollback check in progress.
#[derive(Clone, Debug)]
pub(crate) struct RollbackCheck {
    /// The store being checked: this node's own, or [`Incarnation::NONE`] if it has never voted.
    pub(crate) of: Incarnation,
    pub(crate) answers: BTreeMap<NodeId, Incarnation>,
    /// The time at which silent nodes are asked again.
    pub(crate) due: u64,
}

/// The recovery responses that a replacement store has collected.
#[derive(Clone, Debug, Default)]
pub(crate) struct Rejoining {
    pub(crate) responses: BTreeMap<NodeId, Testimony>,
    /// The time at which silent nodes are asked again.
    pub(crate) due: u64,
}

impl RollbackCheck {
    /// Starts a rollback check of the given store.
    pub(crate) fn about(of: Incarnation) -> RollbackCheck {
        RollbackCheck { of, answers: BTreeMap::new(), due: 0 }
    }

    /// Whether a peer need not be asked again. A peer's count is final only once the peer has
    /// passed its own rollback check.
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

    /// Starts the rollback check of store `of`. Without peers or the check, the node votes at once.
    pub(crate) fn asking(config: &Config, of: Incarnation) -> VotingState {
        match config.recalls && config.members > 1 {
            true => VotingState::RollbackCheck(RollbackCheck::about(of)),
            false => VotingState::Full,
        }
    }

    /// Drops the answers that do not count after a reconfiguration. A recovery response counts only
    /// in its own configuration, because quorums of different configurations need not intersect.
    pub(crate) fn on_reconfiguration(&mut self, config: &Config) {
        match self {
            VotingState::Full | VotingState::Founding(_) | VotingState::Stopped => (),
            VotingState::RollbackCheck(check) => {
                check.answers.retain(|node, _| config.is_member(*node));
            }
            VotingState::Rejoining(rejoining) => rejoining.responses.clear(),
        }
    }

    /// Drops the answers of a node's older stores, because a newer store is known.
    pub(crate) fn drop_replaced(&mut self, node: NodeId, older_than: Incarnation) {
        match self {
            VotingState::Full | VotingState::Founding(_) | VotingState::Stopped => (),
            VotingState::RollbackCheck(check) => {
                check.answers.retain(|from, store| *from != node || *store >= older_than);
            }
            VotingState::Rejoining(rejoining) => {
                let holds = |from: &NodeId, response: &mut Testimony| {
                    *from != node || response.seal.incarnation >= older_than
                };
                rejoining.responses.retain(holds);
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
    pub(crate) fn is_stopped(&self) -> bool {
        matches!(self.voting, VotingState::Stopped)
    }

    pub(crate) fn tick_voting(&mut self, fx: &mut Effects) {
        match &mut self.voting {
            VotingState::Full | VotingState::Stopped => (),
            VotingState::RollbackCheck(_) => self.request_rollback_reports(fx),
            VotingState::Founding(_) => self.ask_founders(fx),
            VotingState::Rejoining(_) => {
                self.finish_joining(fx);
                self.request_recovery(fx);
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
