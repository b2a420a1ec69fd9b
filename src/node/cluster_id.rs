//! Decides how the members agree on the id of their cluster.
//!
//! The agreement takes no slot and writes nothing to the log, so slots keep their numbers, and an
//! earlier release can still open the store. The members tell each other their [`IdState`]:
//!
//! 1. A member that votes and knows no id proposes a random one.
//! 2. A node adopts any higher proposal, and any settled id.
//! 3. A member settles its proposal once **every** other member has reported the same one.
//!
//! A state is durable before it is reported.
//!
//! **Why all members settle the same id.** A store proposes only while it knows no id, and its id
//! only grows. If every member has held an id, none of them has proposed a higher one, and none
//! will. A new store votes only after a majority has answered it, so it knows that id by then, and
//! proposes nothing. A higher proposal can thus come only from a store that was lost or removed.
//! It is not settled while the store that settled the first id is a member.

use std::collections::BTreeMap;

use crate::paxos::{NodeId, Replica};
use crate::wire::cluster_id::{Affiliation, ClusterId, IdState, Relation};

/// The states that the other nodes of the cluster have reported.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct IdAgreement {
    /// An entry for each node that has ever reported a state.
    reported: BTreeMap<NodeId, IdState>,
}

/// The facts about a node's own membership that the agreement needs.
#[derive(Clone, Debug)]
pub(crate) struct Electorate {
    may_vote: bool,
    /// The other members that vote.
    peers: Vec<NodeId>,
}

impl Electorate {
    pub(crate) fn of(replica: &Replica) -> Electorate {
        Electorate { may_vote: replica.may_vote(), peers: replica.config().peers().collect() }
    }
}

impl IdAgreement {
    /// Records the affiliation that a peer has reported to a node with the affiliation `own`. An
    /// earlier release reports none.
    pub(crate) fn on_report(
        &mut self,
        from: NodeId,
        theirs: Option<&Affiliation>,
        own: &Affiliation,
        members: u16,
    ) {
        let Some(theirs) = theirs else {
            // The entry stays, so that the member is asked again. This node may be a twin's, and
            // then the real member keeps its connections, and makes no new handshake.
            self.reported.entry(from).and_modify(|state| *state = IdState::Missing);
            return;
        };
        let state = match own.relation(theirs, members) {
            Relation::SameCluster => theirs.id,
            // An id that was taken from another cluster would join the two for good.
            Relation::Unknown => IdState::Missing,
            Relation::OtherCluster => return,
        };
        self.reported.insert(from, state);
    }

    /// Returns the state that follows `own`, if one is due. The caller makes it durable.
    pub(crate) fn next_state(
        &self,
        own: IdState,
        electorate: &Electorate,
        random_id: impl FnOnce() -> ClusterId,
    ) -> Option<IdState> {
        // Clients rely on a settled id, so not even a higher settled one replaces it.
        if own.settled().is_some() {
            return None;
        }
        let highest = self.reported.values().copied().max().unwrap_or_default();
        if highest > own {
            return Some(highest);
        }
        // A store without a vote may not have heard yet of an id that is about to be settled.
        if !electorate.may_vote {
            return None;
        }
        let IdState::Proposed(id) = own else { return Some(IdState::Proposed(random_id())) };
        // A majority is not enough: any other member may have proposed a higher id.
        let is_unanimous = electorate.peers.iter().all(|it| self.reported.get(it) == Some(&own));
        is_unanimous.then_some(IdState::Settled(id))
    }

    /// Returns the members to ask for their state. There are none while any member has never
    /// reported one: it is down or runs an earlier release, and its next handshake reports it.
    pub(crate) fn awaited(&self, own: IdState, electorate: &Electorate) -> Vec<NodeId> {
        let mut awaited = Vec::new();
        for peer in &electorate.peers {
            match self.reported.get(peer) {
                None => return Vec::new(),
                Some(state) if *state != own => awaited.push(*peer),
                Some(_) => (),
            }
        }
        awaited
    }
}

#[cfg(test)]
mod tests {
    use super::IdState::{Missing, Proposed, Settled};
    use super::*;

    const LOW: ClusterId = ClusterId(1);
    const HIGH: ClusterId = ClusterId(2);
    const DRAWN: ClusterId = ClusterId(3);

    fn next(own: IdState, may_vote: bool, reports: &[IdState]) -> Option<IdState> {
        let reported = (1..).map(NodeId).zip(reports.iter().copied()).collect();
        let electorate = Electorate { may_vote, peers: vec![NodeId(1), NodeId(2)] };
        IdAgreement { reported }.next_state(own, &electorate, || DRAWN)
    }

    /// Each row fails if one rule of the agreement is dropped.
    #[test]
    fn an_id_is_settled_only_by_all_members() {
        let low = Proposed(LOW);
        assert_eq!(next(Missing, true, &[]), Some(Proposed(DRAWN)));
        assert_eq!(next(Missing, false, &[]), None);
        assert_eq!(next(Missing, true, &[low]), Some(low));
        assert_eq!(next(low, false, &[low, Proposed(HIGH)]), Some(Proposed(HIGH)));
        assert_eq!(next(low, true, &[low]), None);
        assert_eq!(next(low, true, &[low, Missing]), None);
        assert_eq!(next(low, true, &[low, low]), Some(Settled(LOW)));
        assert_eq!(next(Proposed(HIGH), false, &[Settled(LOW)]), Some(Settled(LOW)));
        assert_eq!(next(Settled(LOW), true, &[Settled(HIGH)]), None);
    }

    /// Fails if one answer of a released twin ends the questions, so that no id is ever settled.
    #[test]
    fn a_member_is_asked_again_after_an_earlier_release_answered_for_it() {
        let member = NodeId(1);
        let electorate = Electorate { may_vote: true, peers: vec![member] };
        let own = Affiliation { id: Proposed(LOW), ..Affiliation::default() };
        let mut agreement = IdAgreement::default();
        agreement.on_report(member, None, &own, 2);
        assert_eq!(agreement.awaited(own.id, &electorate), []);
        agreement.on_report(member, Some(&own), &own, 2);
        agreement.on_report(member, None, &own, 2);
        assert_eq!(agreement.awaited(own.id, &electorate), [member]);
    }
}
