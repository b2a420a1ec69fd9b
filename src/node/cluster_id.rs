//! Decides how the members agree on the id of their cluster.
//!
//! The agreement takes no slot and writes nothing to the log, so slots keep their numbers. The
//! members tell each other their [`IdState`]:
//!
//! 1. A member that votes and knows no id proposes a random one.
//! 2. A node adopts any higher proposal, and any settled id.
//! 3. A member settles its proposal once **every** other member has reported the same one, in the
//!    configuration in which it is itself.
//!
//! A state is durable before it is reported.
//!
//! **Why all members settle the same id.** A store proposes only while it knows no id, and its id
//! only grows. If every member has held an id, none of them has proposed a higher one, and none
//! will. A new store votes only after a majority has answered it, so it knows that id by then, and
//! proposes nothing. A higher proposal can thus come only from a store that was lost or removed.
//! It is not settled while the store that settled the first id is a member: a member that has
//! reported an id in one configuration never reports a higher one in an earlier configuration.

use std::collections::BTreeMap;

use crate::paxos::{NodeId, Replica};
use crate::wire::cluster_id::{Affiliation, ClusterId, IdState, Relation};
use crate::wire::introduction::Introduction;

/// The initial and the maximum delay before the peers are asked again, or a write is repeated.
const RETRY_DELAY_MS: (u64, u64) = (10, 1000);

/// A node's part in the agreement.
#[derive(Clone, Debug, Default)]
pub(crate) struct IdAgreement {
    /// The durable state of this store; `None` if it takes no part.
    own: Option<IdState>,
    /// The state that the driver is writing.
    storing: Option<IdState>,
    /// An entry for each node that has ever reported a state.
    reported: BTreeMap<NodeId, Report>,
    /// The time before which no peer is asked, and no failed write is repeated.
    retry_at: u64,
    /// The last delay; 0 after any progress.
    retry_delay_ms: u64,
    has_write_failed: bool,
}

/// The state of a peer, and the number of the configuration in which it has reported that.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Report {
    state: IdState,
    configuration: u32,
}

/// The evidence that a node and a peer have exchanged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Handshake {
    pub(crate) peer: NodeId,
    pub(crate) theirs: Affiliation,
    /// The number of the peer's configuration.
    pub(crate) configuration: u32,
    pub(crate) own: Affiliation,
    /// The number of members by which the handshake has judged the peer.
    pub(crate) members: u16,
}

impl Handshake {
    pub(crate) fn new(
        peer: NodeId,
        theirs: &Introduction,
        mine: &Introduction,
        members: u16,
    ) -> Handshake {
        let configuration = theirs.configuration.as_ref().map_or(0, |it| it.number);
        let theirs = theirs.evidence();
        Handshake { peer, theirs, configuration, own: mine.evidence(), members }
    }
}

/// The work that the agreement leaves to the driver.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct IdWork {
    pub(super) store: Option<IdState>,
    pub(super) ask: Vec<NodeId>,
}

/// The facts about a node's own membership that the agreement needs.
#[derive(Clone, Debug)]
pub(crate) struct Electorate {
    may_vote: bool,
    configuration: u32,
    /// The other members that vote.
    peers: Vec<NodeId>,
}

impl Electorate {
    pub(crate) fn of(replica: &Replica) -> Electorate {
        let config = replica.config();
        Electorate {
            may_vote: replica.may_vote(),
            configuration: config.configuration(),
            peers: config.peers().collect(),
        }
    }

    /// Returns the report with which a peer agrees to this state. One from an earlier configuration
    /// does not count: the peer may have settled a higher id there, without this node.
    fn agreement(&self, state: IdState) -> Report {
        Report { state, configuration: self.configuration }
    }
}

impl IdAgreement {
    pub(super) fn new(own: Option<IdState>) -> IdAgreement {
        IdAgreement { own, ..IdAgreement::default() }
    }

    /// Returns the write or the questions that are due.
    pub(super) fn advance(
        &mut self,
        now: u64,
        electorate: impl FnOnce() -> Electorate,
        random_id: impl FnOnce() -> ClusterId,
    ) -> IdWork {
        let mut work = IdWork::default();
        let Some(own) = self.own else { return work };
        let is_retry_due = now >= self.retry_at;
        // Each state follows from the durable one, so there is one write at a time.
        let awaits_disk = self.storing.is_some() || (self.has_write_failed && !is_retry_due);
        if own.settled().is_some() || awaits_disk {
            return work;
        }
        let electorate = electorate();
        self.storing = self.next_state(own, &electorate, random_id);
        work.store = self.storing;
        // An open connection shows only the state of its handshake, so the peers must be asked.
        if self.storing.is_none() && is_retry_due {
            work.ask = self.awaited(own, &electorate);
            self.delay_retry(now);
        }
        work
    }

    /// Records that the state of the last write is durable.
    pub(super) fn on_stored(&mut self) {
        self.own = Some(self.storing.take().expect("a write was due"));
        self.has_write_failed = false;
        self.on_progress();
    }

    /// Records that the last write has failed. Unlike a write to the log, it may be repeated: it
    /// begins with a new file.
    pub(super) fn on_not_stored(&mut self, now: u64) {
        self.storing = None;
        self.has_write_failed = true;
        self.delay_retry(now);
    }

    pub(super) fn on_handshake(&mut self, handshake: &Handshake) {
        let peer = &handshake.peer;
        let before = self.reported.get(peer).copied();
        self.record_report(handshake);
        // An answer without news must not cause the next question at once.
        if self.reported.get(peer).copied() != before {
            self.on_progress();
        }
    }

    fn on_progress(&mut self) {
        self.retry_at = 0;
        self.retry_delay_ms = 0;
    }

    fn delay_retry(&mut self, now: u64) {
        self.retry_delay_ms = (self.retry_delay_ms * 2).clamp(RETRY_DELAY_MS.0, RETRY_DELAY_MS.1);
        self.retry_at = now.saturating_add(self.retry_delay_ms);
    }

    fn record_report(&mut self, handshake: &Handshake) {
        let &Handshake { peer, ref theirs, configuration, ref own, members } = handshake;
        let state = match own.relation(theirs, members) {
            Relation::SameCluster => theirs.id,
            // An id that was taken from another cluster would join the two for good.
            Relation::Unknown => IdState::Missing,
            Relation::OtherCluster => return,
        };
        self.reported.insert(peer, Report { state, configuration });
    }

    /// Returns the state that follows `own`, if one is due. The caller makes it durable.
    fn next_state(
        &self,
        own: IdState,
        electorate: &Electorate,
        random_id: impl FnOnce() -> ClusterId,
    ) -> Option<IdState> {
        // Clients rely on a settled id, so not even a higher settled one replaces it.
        if own.settled().is_some() {
            return None;
        }
        let highest = self.reported.values().map(|report| report.state).max().unwrap_or_default();
        if highest > own {
            return Some(highest);
        }
        // A store without a vote may not have heard yet of an id that is about to be settled.
        if !electorate.may_vote {
            return None;
        }
        let IdState::Proposed(id) = own else { return Some(IdState::Proposed(random_id())) };
        // A majority is not enough: any other member may have proposed a higher id.
        let agreed = electorate.agreement(own);
        let is_unanimous = electorate.peers.iter().all(|it| self.reported.get(it) == Some(&agreed));
        is_unanimous.then_some(IdState::Settled(id))
    }

    /// Returns the members to ask for their state. There are none while any member has never
    /// reported one: it is down, and its next handshake reports it.
    fn awaited(&self, own: IdState, electorate: &Electorate) -> Vec<NodeId> {
        let mut awaited = Vec::new();
        for peer in &electorate.peers {
            match self.reported.get(peer) {
                None => return Vec::new(),
                Some(report) if *report != electorate.agreement(own) => awaited.push(*peer),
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

    fn electorate(peer: NodeId) -> Electorate {
        Electorate { may_vote: true, configuration: 0, peers: vec![peer] }
    }

    /// Returns a handshake in which both sides hold this state.
    fn handshake(peer: NodeId, id: IdState) -> Handshake {
        let own = Affiliation { id, ..Affiliation::default() };
        Handshake { peer, theirs: own.clone(), configuration: 0, own, members: 2 }
    }

    fn next(own: IdState, may_vote: bool, reports: &[IdState]) -> Option<IdState> {
        let peers = vec![NodeId(1), NodeId(2)];
        let electorate = Electorate { may_vote, configuration: 0, peers };
        let reports = reports.iter().map(|state| electorate.agreement(*state));
        let reported = (1..).map(NodeId).zip(reports).collect();
        IdAgreement { reported, ..IdAgreement::default() }.next_state(own, &electorate, || DRAWN)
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

    /// Fails if a state counts before it is durable, if a failed write is repeated at once or
    /// never, or if an answer without news makes the node ask without a pause.
    #[test]
    fn writes_and_questions_are_repeated_after_a_delay() {
        let peer = NodeId(1);
        let mut agreement = IdAgreement::new(Some(Missing));
        let advance = |agreement: &mut IdAgreement, now| {
            let IdWork { store, ask } = agreement.advance(now, || electorate(peer), || DRAWN);
            (store, ask)
        };
        let (idle, proposal) = ((None, vec![]), (Some(Proposed(DRAWN)), vec![]));
        assert_eq!(advance(&mut agreement, 0), proposal);
        assert_eq!(advance(&mut agreement, 5000), idle);
        agreement.on_not_stored(5000);
        assert_eq!(advance(&mut agreement, 5009), idle);
        assert_eq!(advance(&mut agreement, 5010), proposal);
        agreement.on_stored();

        let mut answer = handshake(peer, Proposed(DRAWN));
        answer.theirs = Affiliation::default();
        for (now, is_asked) in [(5010, true), (5019, false), (5020, true), (5039, false)] {
            agreement.on_handshake(&answer);
            assert_eq!(advance(&mut agreement, now).1.contains(&peer), is_asked, "at {now}");
        }
        answer.theirs = answer.own.clone();
        agreement.on_handshake(&answer);
        assert_eq!(advance(&mut agreement, 5039).0, Some(Settled(DRAWN)));
    }

    /// The only member reports its proposal to a learner. Then it adopts a higher one, which a
    /// removed member has made, and settles that alone. Fails if the learner, once it votes,
    /// settles the old proposal: the two would take each other for strangers for ever.
    #[test]
    fn a_report_from_an_earlier_configuration_settles_nothing() {
        let member = NodeId(0);
        let own = Proposed(LOW);
        let electorate = Electorate { configuration: 3, ..electorate(member) };
        let mut agreement = IdAgreement::default();
        agreement.on_handshake(&Handshake { configuration: 2, ..handshake(member, own) });
        assert_eq!(agreement.next_state(own, &electorate, || DRAWN), None);
        assert_eq!(agreement.awaited(own, &electorate), [member]);
        agreement.on_handshake(&Handshake { configuration: 3, ..handshake(member, own) });
        assert_eq!(agreement.next_state(own, &electorate, || DRAWN), Some(Settled(LOW)));
    }
}
