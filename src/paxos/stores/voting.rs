//! Tracks the newest store of each member, and whether this node's own store may vote.
//!
//! A member whose disk was lost returns with a store of a newer incarnation. Every message that
//! counts towards a quorum carries a [`Seal`], which names the sender's store and the newest known
//! store of each peer. A node that learns of a newer store records it, and drops all votes of the
//! older store. A replaced store thus never forms a quorum with a node that knows its replacement.
//!
//! A node without the right to vote sends no promises, votes, echoes or pre-votes, but still learns
//! and serves decided values. Once gained, the right to vote lasts until the node stops for good.

use std::collections::BTreeMap;

use super::founding::Founding;
use crate::paxos::ballot::{Ballot, Incarnation, NodeId};
use crate::paxos::config::Config;
use crate::paxos::durable::{AcceptorState, Effects, Record};
use crate::paxos::leader::Leadership;
use crate::paxos::members::Members;
use crate::paxos::message::{Message, RecoveryResponse, Seal};
use crate::paxos::notice::Notice;
use crate::paxos::replica::Replica;

/// The status of the store that sent a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Admission {
    /// The store is already in the log, so its votes count.
    Known,
    /// The store was recorded in this step. Messages sent before the commit must not depend on it.
    New,
    /// The log names a newer store of the same node, so this store's votes no longer count.
    Replaced,
}

/// The voting right of a node.
#[derive(Clone, Debug)]
pub(crate) enum VotingState {
    /// The node may vote.
    Full,
    /// The node has just started, and runs the rollback check.
    RollbackCheck(RollbackCheck),
    /// The node's store replaces a lost one, and collects recovery responses.
    Rejoining(Rejoining),
    /// The node has formatted its store automatically, and waits for all other initial members.
    Founding(Founding),
    /// The node has stopped for good: it was removed, or its store lost records or was replaced.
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
    pub(crate) responses: BTreeMap<NodeId, RecoveryResponse>,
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
            // The store lacks the promises and votes of a lost one, or its node has yet to join.
            VotingState::Rejoining(Rejoining::default())
        } else {
            // An empty store may have been formatted in place of a lost one, so it first asks which
            // stores of its node the peers know.
            let has_voted = state.commitments() > 0;
            let of = if has_voted { config.incarnation } else { Incarnation::NONE };
            VotingState::asking(config, of)
        }
    }

    /// Starts the rollback check of store `of`. Without peers or the check, the node votes at once.
    pub(crate) fn asking(config: &Config, of: Incarnation) -> VotingState {
        if config.recalls && config.members > 1 {
            VotingState::RollbackCheck(RollbackCheck::about(of))
        } else {
            VotingState::Full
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
                let holds = |from: &NodeId, response: &mut RecoveryResponse| {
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

    /// Whether this node's store replaces a lost one and must not vote yet.
    #[must_use]
    pub fn is_rejoining(&self) -> bool {
        matches!(self.voting, VotingState::Rejoining(_))
    }

    /// Whether this node has started, and its peers have yet to confirm its store.
    pub(crate) fn is_in_rollback_check(&self) -> bool {
        matches!(self.voting, VotingState::RollbackCheck(_))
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
                // A joining node waits in this state too. At most one of the two calls applies.
                self.finish_joining(fx);
                self.request_recovery(fx);
            }
        }
    }

    /// Records the newer stores that a message names, and returns the status of the sender's store.
    pub(crate) fn admit(&mut self, from: NodeId, seal: &Seal, fx: &mut Effects) -> Admission {
        // The sender may have helped a new store to recover. Its vote must then not form a quorum
        // with a vote of the lost store, even if this node has never met the new one.
        for (node, incarnation) in &seal.known {
            self.record_store(*node, *incarnation, fx);
        }
        self.record_store(from, seal.incarnation, fx)
    }

    /// Records the store of a ballot's owner if new. Returns false if that store was replaced.
    pub(crate) fn admit_owner(&mut self, ballot: Ballot, fx: &mut Effects) -> bool {
        self.record_store(ballot.node, ballot.incarnation, fx) != Admission::Replaced
    }

    /// Records a node's store if it is newer than the known one. Returns the status of the store.
    pub(crate) fn record_store(
        &mut self,
        node: NodeId,
        incarnation: Incarnation,
        fx: &mut Effects,
    ) -> Admission {
        if node == self.config.node {
            // This store was declared lost. If it went on, two stores would vote for one node.
            if incarnation > self.config.incarnation {
                self.voting = VotingState::Stopped;
                fx.notify(Notice::Replaced(incarnation));
            }
            return Admission::Known;
        }
        match self.acceptor.state.incarnation(node) {
            Some(known) if known == incarnation => return Admission::Known,
            Some(known) if known > incarnation => return Admission::Replaced,
            Some(_) | None => (),
        }
        // A non-member casts no votes. A member list brings its store once it becomes a voter.
        if self.config.is_member(node) {
            fx.record(&mut self.acceptor.state, Record::Incarnation { node, incarnation });
            self.drop_replaced_votes(node, incarnation);
        }
        Admission::New
    }

    /// Records the newest stores that a member list names.
    pub(crate) fn record_stores(&mut self, members: &Members, fx: &mut Effects) {
        // A learner's store may still be exchanged without a recovery, so it is not recorded.
        let voters = members.seats.iter().filter(|member| member.votes);
        let first = voters.map(|member| (member.id, member.store));
        for (node, incarnation) in first.chain(members.stores.iter().copied()) {
            let is_newer = self.acceptor.state.incarnation(node) < Some(incarnation);
            if node == self.config.node {
                // Stops this node if the list names a newer store of it.
                self.record_store(node, incarnation, fx);
            } else if is_newer && incarnation != Incarnation::NONE {
                // Not through `record_store`, which skips a node that is not a member yet.
                fx.record(&mut self.acceptor.state, Record::Incarnation { node, incarnation });
                self.drop_replaced_votes(node, incarnation);
            }
        }
    }

    fn drop_replaced_votes(&mut self, node: NodeId, older_than: Incarnation) {
        // Every tally must forget the old store, or it could still complete a quorum there.
        self.election.drop_replaced(node, older_than);
        self.voting.drop_replaced(node, older_than);
        self.snapshot_coverage.drop_replaced(node, older_than);
        match &mut self.leadership {
            Leadership::None => (),
            Leadership::Campaign(campaign) => campaign.scout.drop_replaced(node, older_than),
            Leadership::Lead(lead) => {
                lead.commander.drop_replaced(node, older_than);
                lead.heartbeats.drop_replaced(node, older_than);
            }
        }
    }
}

/// Whether only voting nodes handle this message.
pub(crate) fn is_for_voters(message: &Message) -> bool {
    match message {
        // These ask for the word of a voter, or belong to a campaign or a leadership. A store
        // without a vote must not answer a Rejoin either: its response could omit lost votes.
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
        // A node needs these to follow the log, to gain its vote, or to learn that it must stop.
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
        | Message::ForkProbe(_)
        | Message::ForkCheck(_) => false,
    }
}
