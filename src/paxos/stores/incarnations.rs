//! Tracks the newest store of each member, and whether this node's own store may vote.
//!
//! A member whose disk was lost returns with a store of a newer incarnation. Every message that
//! counts towards a quorum carries a [`Seal`], which names the sender's store and the newest known
//! store of each peer. A node that learns of a newer store records it, and drops all votes of the
//! older store. A replaced store thus never forms a quorum with a node that knows its replacement.
//!
//! A node that may not vote sends no promises, votes, echoes or pre-votes, but still learns and
//! serves decided values. Once gained, the right to vote lasts until the node stops for good.

use super::voting::VotingState;
use crate::paxos::ballot::{Ballot, Incarnation, NodeId};
use crate::paxos::durable::{Effects, Record};
use crate::paxos::leader::Leadership;
use crate::paxos::members::Members;
use crate::paxos::message::Seal;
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

impl Replica {
    /// Records the newer stores that a message names, and returns the status of the sender's store.
    pub(crate) fn admit(&mut self, from: NodeId, seal: &Seal, fx: &mut Effects) -> Admission {
        for (node, incarnation) in &seal.known {
            self.record_store(*node, *incarnation, fx);
        }
        self.record_store(from, seal.incarnation, fx)
    }

    /// Records the store of a ballot's owner if it is new. Returns false if that store was
    /// replaced.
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
        if self.config.is_member(node) {
            fx.record(&mut self.acceptor.state, Record::Incarnation { node, incarnation });
            self.drop_replaced_votes(node, incarnation);
        }
        Admission::New
    }

    /// Records the newest stores that a member list names. These records must precede the list's
    /// own record, because a crash may preserve only a prefix of a commit.
    pub(crate) fn record_stores(&mut self, members: &Members, fx: &mut Effects) {
        let voters = members.seats.iter().filter(|member| member.votes);
        let first = voters.map(|member| (member.id, member.store));
        for (node, incarnation) in first.chain(members.stores.iter().copied()) {
            let is_newer = self.acceptor.state.incarnation(node) < Some(incarnation);
            if node == self.config.node {
                self.record_store(node, incarnation, fx);
            } else if is_newer && incarnation != Incarnation::NONE {
                fx.record(&mut self.acceptor.state, Record::Incarnation { node, incarnation });
                self.drop_replaced_votes(node, incarnation);
            }
        }
    }

    fn drop_replaced_votes(&mut self, node: NodeId, older_than: Incarnation) {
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
