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
            self.canvass(fx);
        }
    }

    /// Whether this node could lead: it votes, applies commands, and can get those that it lacks.
    pub(crate) fn may_lead(&self) -> bool {
        let is_sound = !self.is_stranded() && self.is_whole();
        self.may_vote() && !self.config.is_witness() && is_sound
    }

    /// Campaigns at once, because the leader itself asks for it. A canvass would fail: all others
    /// still hear that leader. A late Handover from an earlier leader is ignored.
    pub(crate) fn on_handover(&mut self, from: NodeId, handover: &Handover, fx: &mut Effects) {
        let ballot = handover.ballot;
        let is_last = self.view() <= Some(ballot) || self.is_last_before_change(ballot);
        let is_current = ballot.node == from && is_last;
        let is_free = matches!(self.leadership, Leadership::None) && self.may_lead();
        if is_current && is_free && self.admit_owner(ballot, fx) {
            self.campaign(Some(ballot), Slot(0), None, fx);
        }
    }

    /// Asks all nodes whether they would follow this node, and counts this node's own yes.
    fn canvass(&mut self, fx: &mut Effects) {
        let round = self.election.begin_canvass(&self.config, self.now);
        let decided = self.learner.decided();
        for peer in self.config.peers() {
            fx.send_early(peer, Canvass { round, decided });
        }
        self.count_yes(self.config.node, round, self.acceptor.promised(), fx);
    }

    pub(crate) fn on_canvass(&mut self, from: NodeId, canvass: &Canvass, fx: &mut Effects) {
        self.learner.on_hint(from, canvass.decided);
        let leads = match &self.leadership {
            // A candidate has promised to itself, and is bound by that like any other node.
            Leadership::None | Leadership::Campaign(_) => false,
            Leadership::Lead(lead) => {
                lead.pulse.is_in_touch(self.now, self.config.timing.reach_ticks)
            }
        };
        let is_free = !leads && !self.election.hears_other_than(from, &self.config, self.now);
        // A canvass has no ballot. The decided slots show whether its sender knows these members.
        let is_equal = self.config.is_member(from) && self.config.since() <= canvass.decided;
        let yes = is_free && is_equal && self.may_vote();
        let answer = CanvassAnswer {
            round: canvass.round,
            yes,
            promised: self.acceptor.promised(),
            decided: self.learner.decided(),
            seal: self.confirmed_seal(),
        };
        fx.send_early(from, answer);
    }

    pub(crate) fn on_canvass_answer(
        &mut self,
        from: NodeId,
        answer: &CanvassAnswer,
        fx: &mut Effects,
    ) {
        self.learner.on_hint(from, answer.decided);
        let replaced = self.admit(from, &answer.seal, fx) == Admission::Replaced;
        let counts = !replaced && self.config.is_member(from);
        if answer.yes && counts && matches!(self.leadership, Leadership::None) {
            // The messages of a new campaign leave after the commit. So a yes counts even if this
            // step has just recorded the sender's store.
            self.count_yes(from, answer.round, answer.promised, fx);
        }
    }

    fn count_yes(&mut self, from: NodeId, round: u64, promised: Option<Ballot>, fx: &mut Effects) {
        let incarnation = self.acceptor.state.incarnation(from).unwrap_or(self.config.incarnation);
        let won = self.election.on_yes(&self.config, from, round, promised, incarnation);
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
        self.prepare_all(fx);
    }

    fn prepare_all(&self, fx: &mut Effects) {
        for peer in self.config.peers() {
            self.prepare(peer, fx);
        }
    }

    /// If this node campaigns, asks a member for its promise, unless the member has promised.
    pub(crate) fn prepare(&self, peer: NodeId, fx: &mut Effects) {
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
            self.prepare_all(fx);
        }
    }

    pub(crate) fn on_promise(&mut self, from: NodeId, promise: Promise, fx: &mut Effects) {
        if from != self.config.node {
            self.hear_pledges(from, promise.seal.incarnation, promise.pledges);
            match self.admit(from, &promise.seal, fx) {
                Admission::Known => (),
                // The vote of a new store counts only once the store is on record. The campaign
                // soon asks for the vote again.
                Admission::New | Admission::Replaced => return,
            }
        }
        self.learner.on_hint(from, promise.mark);
        if let Leadership::Campaign(campaign) = &mut self.leadership
            && campaign.scout.on_promise(from, promise)
        {
            self.take_office(fx);
        }
    }

    pub(crate) fn on_preempted(&mut self, from: NodeId, preempted: &Preempted, fx: &mut Effects) {
        if self.leadership.ballot() == Some(preempted.refused) {
            self.step_down(fx);
            self.election.hurry(self.now);
        }
        self.meets_later_members(from, preempted.promised, fx);
    }
}
