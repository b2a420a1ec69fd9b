//! The way from a silent leader to a new one: canvass, campaign, phase 1.
//!
//! A campaign begins with a durable promise to itself and always takes a new ballot. So neither a
//! crash nor a late message can make a node use a ballot twice.

use super::scout::Scout;
use crate::paxos::ballot::{Ballot, NodeId, Slot};
use crate::paxos::durable::Effects;
use crate::paxos::leader::intake::Intake;
use crate::paxos::leader::{Campaign, Leadership};
use crate::paxos::message::{Canvass, CanvassAnswer, Handover, Preempted, Prepare, Promise};
use crate::paxos::replica::Replica;
use crate::paxos::stores::incarnations::Admission;

impl Replica {
    pub(crate) fn tick_following(&mut self, fx: &mut Effects) {
        if self.may_lead() && self.election.is_due(&self.config, self.now) {
            self.send_pre_vote(fx);
        }
    }

    /// Whether this node may lead: it is a voter, is no witness, and needs no snapshot or log
    /// repair.
    pub(crate) fn may_lead(&self) -> bool {
        let is_intact = !self.is_stranded() && self.has_complete_log();
        self.may_vote() && !self.config.is_witness() && is_intact
    }

    /// Campaigns at once at the leader's request. A pre-vote would fail, because the other nodes
    /// still receive the leader's heartbeats. A late Handover from an earlier leader is ignored.
    pub(crate) fn on_handover(&mut self, from: NodeId, handover: &Handover, fx: &mut Effects) {
        let ballot = handover.ballot;
        let is_last = self.view() <= Some(ballot) || self.is_last_before_change(ballot);
        let is_current = ballot.node == from && is_last;
        let is_free = matches!(self.leadership, Leadership::None) && self.may_lead();
        if is_current && is_free && self.admit_owner(ballot, fx) {
            self.campaign(Some(ballot), Slot(0), None, fx);
        }
    }

    /// Sends a pre-vote request to all peers, and counts this node's own vote.
    fn send_pre_vote(&mut self, fx: &mut Effects) {
        let round = self.election.begin_pre_vote(&self.config, self.now);
        let decided = self.learner.decided();
        for peer in self.config.peers() {
            fx.send_early(peer, Canvass { round, decided });
        }
        self.count_pre_vote(self.config.node, round, self.acceptor.promised(), fx);
    }

    pub(crate) fn on_pre_vote(&mut self, from: NodeId, request: &Canvass, fx: &mut Effects) {
        self.learner.on_hint(from, request.decided);
        let leads = match &self.leadership {
            // A candidate's promise to itself has restarted its election timer, which is checked
            // below.
            Leadership::None | Leadership::Campaign(_) => false,
            Leadership::Lead(lead) => {
                lead.heartbeats.has_recent_quorum(self.now, self.config.timing.reach_ticks)
            }
        };
        let is_free = !leads && !self.election.follows_other_than(from, &self.config, self.now);
        // A pre-vote has no ballot. The sender's decided slot shows if it knows this configuration.
        let is_current_member = self.config.is_member(from) && self.config.since() <= request.decided;
        let yes = is_free && is_current_member && self.may_vote();
        let answer = CanvassAnswer {
            round: request.round,
            yes,
            promised: self.acceptor.promised(),
            decided: self.learner.decided(),
            seal: self.confirmed_seal(),
        };
        fx.send_early(from, answer);
    }

    pub(crate) fn on_pre_vote_answer(
        &mut self,
        from: NodeId,
        answer: &CanvassAnswer,
        fx: &mut Effects,
    ) {
        self.learner.on_hint(from, answer.decided);
        let replaced = self.admit(from, &answer.seal, fx) == Admission::Replaced;
        let counts = !replaced && self.config.is_member(from);
        if answer.yes && counts && matches!(self.leadership, Leadership::None) {
            // The pre-vote counts even if this step has just recorded the sender's store, because
            // the Prepare messages are sent only after the commit.
            self.count_pre_vote(from, answer.round, answer.promised, fx);
        }
    }

    fn count_pre_vote(&mut self, from: NodeId, round: u64, promised: Option<Ballot>, fx: &mut Effects) {
        let incarnation = self.acceptor.state.incarnation(from).unwrap_or(self.config.incarnation);
        let won = self.election.on_pre_vote_granted(&self.config, from, round, promised, incarnation);
        if let Some(highest) = won {
            self.campaign(highest, Slot(0), None, fx);
        }
    }

    /// Runs phase 1 in a new ballot above all known promises. Fills empty slots below `fill_to`.
    pub(crate) fn campaign(
        &mut self,
        highest: Option<Ballot>,
        fill_to: Slot,
        intake: Option<Intake>,
        fx: &mut Effects,
    ) {
        let is_ours = |it: &Ballot| it.configuration() == self.config.configuration();
        let floor = highest.filter(is_ours).max(self.acceptor.promised());
        let ballot = Ballot::above(floor, self.config.node, self.config.incarnation);
        let scout = Scout::new(ballot, self.config.quorum(), fill_to);
        self.election.on_promised(&self.config, ballot, self.now);
        let until = self.now + self.election.campaign_timeout(&self.config);
        let retry_at = self.now + self.config.timing.heartbeat_ticks;
        self.leadership =
            Leadership::Campaign(Campaign { scout, until, retry_at, intake: intake.map(Box::new) });
        let (me, decided) = (self.config.node, self.learner.decided());
        let promised = self.acceptor.on_prepare(&self.config, me, ballot, decided, fx);
        assert!(promised, "A1: a fresh ballot lies above every own promise");
        self.send_prepares(fx);
    }

    fn send_prepares(&self, fx: &mut Effects) {
        for peer in self.config.peers() {
            self.send_prepare(peer, fx);
        }
    }

    /// Sends a Prepare to `peer`, if this node campaigns and the peer has not promised yet.
    pub(crate) fn send_prepare(&self, peer: NodeId, fx: &mut Effects) {
        if let Leadership::Campaign(Campaign { scout, .. }) = &self.leadership
            && !scout.has_promise_of(peer)
        {
            let pledges = self.acceptor.state.pledges();
            fx.send(peer, Prepare { ballot: scout.ballot, pledges });
        }
    }

    pub(crate) fn tick_campaigning(&mut self, fx: &mut Effects) {
        let Leadership::Campaign(campaign) = &mut self.leadership else { return };
        if self.now >= campaign.until {
            self.step_down(fx);
            self.election.on_campaign_timeout(&self.config, self.now);
        } else if self.now >= campaign.retry_at {
            campaign.retry_at = self.now + self.config.timing.heartbeat_ticks;
            self.send_prepares(fx);
        }
    }

    pub(crate) fn on_promise(&mut self, from: NodeId, promise: Promise, fx: &mut Effects) {
        if from != self.config.node {
            self.on_commitments(from, promise.seal.incarnation, promise.pledges);
            match self.admit(from, &promise.seal, fx) {
                Admission::Known => (),
                // A new store's promise counts only once its incarnation is durable here. The
                // campaign soon repeats the Prepare.
                Admission::New | Admission::Replaced => return,
            }
        }
        self.learner.on_hint(from, promise.mark);
        if let Leadership::Campaign(campaign) = &mut self.leadership
            && campaign.scout.on_promise(from, promise)
        {
            self.become_leader(fx);
        }
    }

    pub(crate) fn on_preempted(&mut self, from: NodeId, preempted: &Preempted, fx: &mut Effects) {
        if self.leadership.ballot() == Some(preempted.refused) {
            self.step_down(fx);
            self.election.expire_timer(self.now);
        }
        self.catch_up_if_later_ballot(from, preempted.promised, fx);
    }
}
