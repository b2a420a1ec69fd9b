//! Reconfiguration: how a leader closes a configuration, and how nodes enter the next one.
//!
//! A node enters a configuration, in one commit, when it knows every earlier slot. From then on the
//! node refuses the ballots of earlier configurations, like any lower ballot. A ballot of a later
//! configuration gets neither a promise nor a vote: the node first catches up from the sender. Each
//! slot is therefore decided in ballots of its own configuration. Also, a new leader's majority
//! holds all slots of earlier configurations.
//!
//! A leader that remains a member campaigns at once, and keeps its queued requests. A removed
//! leader hands over. A removed node still answers, because it may be the only node that knows of
//! the change. The removed node stops when a member reports that the new members have a leader.
//!
//! A member that missed a change may be needed for the new majority. That member must learn of the
//! change without a leader, perhaps from nodes that it does not know. A node without a leader
//! therefore keeps reporting its decided slots, in pre-vote or catch-up requests. Every node acts
//! on these reports, even if the sender is unknown or the receiver has no vote.

use super::Replica;
use crate::paxos::ballot::{Ballot, NodeId, Slot};
use crate::paxos::config::Timing;
use crate::paxos::durable::{Effects, Record};
use crate::paxos::election::Election;
use crate::paxos::leader::Leadership;
use crate::paxos::leader::intake::Intake;
use crate::paxos::members::{Change, Impossible, Members};
use crate::paxos::message::{Decide, Handover, Message, PreVote, Removed};
use crate::paxos::notice::Notice;
use crate::paxos::stores::voting::VotingState;

/// The state that a leader carries over from the previous configuration.
struct FormerLeader {
    ballot: Ballot,
    intake: Intake,
    /// The followers that answer heartbeats.
    followers: Vec<Follower>,
}

struct Follower {
    node: NodeId,
    /// The number of decided slots that the follower lacks.
    lag: u64,
}

impl Replica {
    /// Whether this node leads and has a reconfiguration queued or proposed.
    #[must_use]
    pub fn is_changing(&self) -> bool {
        matches!(&self.leadership, Leadership::Lead(lead) if lead.closing.is_some())
    }

    /// Returns the members that `change` would produce, with the newest known store of each.
    ///
    /// # Errors
    ///
    /// If the change is invalid for the current members.
    pub fn members_after(&self, change: &Change) -> Result<Members, Impossible> {
        let mut members = self.config.present().after(change)?;
        // A node that joins later learns from this list which stores were replaced. It could
        // otherwise count the votes of an old machine that still runs.
        let known = self.acceptor.state.incarnations().into_iter();
        let known = known.chain([(self.config.node, self.config.incarnation)]);
        members.stores = known.filter(|(node, _)| members.member(*node).is_some()).collect();
        members.stores.sort_unstable();
        Ok(members)
    }

    /// Whether this node is a member and knows every slot before the current configuration.
    pub(crate) fn has_entered(&self) -> bool {
        // A new leader begins at the highest mark of its quorum. With a lower mark, it could
        // propose in slots that the earlier members decide.
        let is_caught_up = self.config.since() <= self.acceptor.state.mark();
        self.config.is_member(self.config.node) && is_caught_up
    }

    /// Whether this node was removed from the cluster.
    pub(crate) fn has_left(&self) -> bool {
        self.config.has_removed(self.config.node)
    }

    /// Records that these members decide all slots from `at` on. Switches to them if they are new.
    pub(crate) fn on_members(&mut self, at: Slot, members: Members, fx: &mut Effects) {
        self.record_stores(&members, fx);
        let state = &mut self.acceptor.state;
        // Without the record, this node would vote with the earlier members after a restart.
        if state.lacks_members(at, &members) {
            fx.record(state, Record::Members { at, members });
        }
        self.enter_configuration(fx);
    }

    /// Switches to the newest configuration in the log. A node that lacks earlier slots does not
    /// vote until it has caught up.
    pub(crate) fn enter_configuration(&mut self, fx: &mut Effects) {
        let Some((since, members)) = self.acceptor.state.members() else { return };
        if members.number <= self.config.configuration() {
            return;
        }
        let members = members.clone();
        // This node votes again only once its mark has reached `since`.
        self.acceptor.raise_mark(self.learner.decided(), fx);
        // Before the switch, because the old members must get the last decision.
        let former = self.end_leadership(fx);
        self.config.change(since, &members);
        let lowest = Ballot::lowest(self.config.configuration());
        assert!(self.acceptor.promised() >= Some(lowest), "earlier configurations are rejected");
        // Removed nodes are needed until the new members have elected a leader.
        self.has_leader = false;
        // Answers collected from the old members must not count towards a quorum of the new ones.
        self.election.on_reconfiguration(&self.config);
        self.voting.on_reconfiguration(&self.config);
        self.snapshot_coverage.on_reconfiguration(&self.config);
        self.state_check.on_reconfiguration(&self.config);
        // If this node cannot lead, it polls at once. The members may not know of the change yet.
        self.removal_poll_due = self.now;
        fx.notify(Notice::Members(since, members));
        self.finish_joining(fx);
        match former {
            // The new configuration names a newer store of this node, so this node has stopped.
            _ if self.is_stopped() => (),
            // The new members must run phase 1. Starting it at once saves an election timeout.
            Some(former) if self.may_lead() => {
                self.campaign(None, Slot(0), Some(former.intake), fx);
            }
            // This node cannot lead the new members, who would otherwise wait for a timeout.
            Some(former) => self.hand_over_to_member(&former, fx),
            None => (),
        }
    }

    /// Stops leading or campaigning in the old configuration. A leader first announces that the
    /// last slot is decided, because its followers need that decision to switch members.
    fn end_leadership(&mut self, fx: &mut Effects) -> Option<FormerLeader> {
        let follower = |node: NodeId| Some(Follower { node, lag: self.lag_of(node)? });
        let followers = self.config.peers().filter_map(follower).collect();
        let former = match &mut self.leadership {
            Leadership::None => None,
            Leadership::Campaign(_) => {
                // The campaign's ballot is void now. This node tries again soon, and does not wait
                // for its own campaign as it would for a leader.
                self.election.expire_timer(self.now);
                self.election.schedule_retry(&self.config, self.now);
                None
            }
            Leadership::Lead(lead) => {
                let ballot = lead.ballot;
                let watermark = lead.commander.watermark();
                for peer in self.config.peers() {
                    fx.send_early(peer, Decide { ballot, watermark });
                }
                Some(FormerLeader { ballot, intake: std::mem::take(&mut lead.intake), followers })
            }
        };
        self.step_down(fx);
        former
    }

    /// Hands leadership to the most up-to-date member, because this leader was removed. Clients are
    /// redirected to that member at once.
    fn hand_over_to_member(&mut self, former: &FormerLeader, fx: &mut Effects) {
        let config = &self.config;
        let can_lead = |node: &NodeId| config.is_member(*node) && !config.witnesses.contains(node);
        let candidates = former.followers.iter().filter(|follower| can_lead(&follower.node));
        let best = candidates.min_by_key(|follower| (follower.lag, follower.node));
        let successor = best.map(|follower| follower.node);
        // If no follower has answered lately, any member is worth a try. A handover that fails
        // costs only the election timeout.
        if let Some(successor) = successor.or_else(|| config.nodes().find(can_lead)) {
            fx.send_early(successor, Handover { ballot: former.ballot });
            self.election.expect_leader(successor, self.now);
        }
    }

    /// Whether `ballot` is of the previous configuration, and no node has campaigned since.
    pub(crate) fn is_last_before_change(&self, ballot: Ballot) -> bool {
        let configuration = self.config.configuration();
        ballot.configuration() + 1 == configuration
            && self.view() == Some(Ballot::lowest(configuration))
    }

    /// Starts the rollback check once this node has joined as a voter. A first store has no
    /// predecessor whose votes it must recover, but the store may itself be an old copy.
    pub(crate) fn finish_joining(&mut self, fx: &mut Effects) {
        if self.is_rejoining() && self.config.is_first_store() && self.has_entered() {
            let state = &mut self.acceptor.state;
            let pledges = state.commitments();
            // The store was created without the right to vote, and must keep it after a restart.
            fx.record(state, Record::Standing { pledges, votes: true });
            self.voting = VotingState::asking(&self.config, self.config.incarnation);
            // Wait as after a restart, so that the new voter does not disturb a live leader.
            self.election = Election::new(&self.config, self.acceptor.promised(), self.now);
            self.request_rollback_reports(fx);
        }
    }

    /// Handles a pre-vote request at a node that has no vote. A joining or removed node answers no,
    /// because the answer shows the sender which of the two must catch up.
    pub(super) fn on_pre_vote_as_non_voter(
        &mut self,
        from: NodeId,
        request: &PreVote,
        fx: &mut Effects,
    ) {
        // The sender may be a new member that needs this node for a majority. There is then no
        // leader from which this node could learn of the change.
        self.learner.on_hint(from, request.decided);
        // A member of the first configuration has no change to report, and stays silent.
        if self.config.configuration() > 0 || !self.config.is_member(self.config.node) {
            self.on_pre_vote(from, request, fx);
        }
    }

    /// Returns true and starts to catch up if the message has a ballot of a later configuration.
    /// The caller must then neither promise nor vote.
    pub(super) fn catch_up_if_later(
        &mut self,
        from: NodeId,
        message: &Message,
        fx: &mut Effects,
    ) -> bool {
        // Only these messages ask the receiver to support a ballot.
        if let Message::Prepare(it) = message {
            self.catch_up_if_later_ballot(from, it.ballot, fx)
        } else if let Message::Accept(it) = message {
            self.catch_up_if_later_ballot(from, it.run.ballot, fx)
        } else if let Message::Heartbeat(it) = message {
            self.catch_up_if_later_ballot(from, it.ballot, fx)
        } else {
            false
        }
    }

    /// If `ballot` is of a later configuration, steps down, starts to catch up and returns true.
    pub(crate) fn catch_up_if_later_ballot(
        &mut self,
        from: NodeId,
        ballot: Ballot,
        fx: &mut Effects,
    ) -> bool {
        let is_later = ballot.configuration() > self.config.configuration();
        if is_later {
            // This node's configuration is closed, so its ballots can decide nothing new.
            self.step_down(fx);
            // The ballot does not say how far its sender has decided. The first chunk will. If this
            // log is damaged, the hint must exceed those of `hint_repair_source`, whose peers may
            // all have been removed.
            let known = self.learner.decided().max(self.acceptor.state.mark());
            self.learner.on_hint(from, known.next());
            self.request_catch_up(Some(from), fx);
        }
        is_later
    }

    /// Returns whether to handle this message from a non-member. A removed node is answered with
    /// `Removed` instead, once the current members have had a leader.
    pub(super) fn admit_non_member(
        &mut self,
        from: NodeId,
        message: &Message,
        fx: &mut Effects,
    ) -> bool {
        // Until there is a leader, the removed node may be the only source of the last slots.
        if self.has_leader && self.config.has_removed(from) {
            fx.send_early(from, Removed { since: self.config.since() });
            return false;
        }
        match message {
            // Joining and removed nodes need these to catch up, to pass on a change, and to check
            // stores. A removed leader hands over. None of these counts towards a quorum.
            Message::Canvass(_)
            | Message::CanvassAnswer(_)
            | Message::CatchUpAsk(_)
            | Message::CatchUp(_)
            | Message::Transfer(_)
            | Message::Recall(_)
            | Message::Handover(_)
            | Message::Removed(_)
            | Message::ForkProbe(_)
            | Message::ForkCheck(_) => true,
            // The leader tracks a learner's progress by its echoes, but does not count them.
            Message::Echo(_) => self.config.is_learner(from),
            // These act on ballots, quorums or the stores of members.
            Message::Prepare(_)
            | Message::Promise(_)
            | Message::Preempted(_)
            | Message::Accept(_)
            | Message::Heartbeat(_)
            | Message::Accepted(_)
            | Message::Resend(_)
            | Message::Decide(_)
            | Message::Pledged(_)
            | Message::Recollection(_)
            | Message::Rejoin(_)
            | Message::Testimony(_)
            | Message::Holds(_)
            | Message::LinkProbe(_)
            | Message::HoldsAmong(_) => false,
        }
    }

    /// Sends periodic catch-up requests to all members, if this node cannot lead and has no leader.
    /// Such a node sends no pre-votes, so it would otherwise never learn that it was removed while
    /// offline. A removed node polls too, because the members may still need its log. A request in
    /// flight serves the same purpose, and more requests would flood a slow link with answers.
    pub(super) fn tick_removal_poll(&mut self, fx: &mut Effects) {
        let is_asking = self.learner.is_asking() && !self.has_left();
        if !self.may_lead() && !is_asking && self.now >= self.removal_poll_due {
            let Timing { heartbeat_ticks, election_ticks, .. } = self.config.timing;
            // A removed node polls more often, because the new members may be waiting for its log.
            let pause = if self.has_left() { heartbeat_ticks } else { election_ticks };
            self.removal_poll_due = self.now + pause;
            self.config.peers().for_each(|member| self.send_catch_up_ask(member, fx));
        }
    }

    /// Stops this node for good, because it was removed and the remaining members have a leader.
    pub(crate) fn on_removed(&mut self, removed: &Removed, fx: &mut Effects) {
        self.voting = VotingState::Stopped;
        fx.notify(Notice::Removed(removed.since));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::doubles::NullWal;
    use crate::paxos::durable::AcceptorState;
    use crate::paxos::{
        CatchUpAsk, Config, Envelope, Incarnation, Input, MemberEntry, Persister, Timing,
    };

    /// Starts node 2 on these records, delivers a message from node 3, and returns the replies.
    fn answers(records: Vec<Record>, message: Message) -> Vec<Message> {
        let (from, to) = (NodeId(3), NodeId(2));
        let config = Config::new(to, Incarnation(1), 3, Timing::from_election(400));
        let mut replica = Replica::recover(config, AcceptorState::replay(records));
        let effects = replica.step(Input::Message(Envelope { from, to, message }));
        let effects = effects.then(replica.step(Input::Tick { elapsed: 1 }));
        let sent = Persister::new(NullWal).persist(effects).expect("cannot fail").into_messages();
        sent.into_iter().filter(|it| it.to == from).map(|it| it.message).collect()
    }

    /// Fails if a member that missed a reconfiguration ignores a new replica's pre-vote request, or
    /// a new witness's catch-up request.
    #[test]
    fn a_starting_member_catches_up_from_a_node_that_it_does_not_know() {
        let decided = Slot(9);
        for report in [PreVote { round: 1, decided }.into(), CatchUpAsk { from: decided }.into()] {
            let sent = answers(Vec::new(), report);
            assert!(sent.contains(&CatchUpAsk { from: Slot(0) }.into()), "{sent:?}");
        }
    }

    /// Fails if peers would record an unadmitted store because it answers a pre-vote request.
    #[test]
    fn an_unconfirmed_store_does_not_name_itself_after_a_change() {
        let config = Config::new(NodeId(2), Incarnation(1), 5, Timing::from_election(400));
        let members = Members::first(&config).after(&Change::Remove(NodeId(0))).expect("a member");
        let request = PreVote { round: 1, decided: Slot(9) };
        let sent = answers(vec![Record::Members { at: Slot(5), members }], request.into());
        let store = |message: &Message| {
            if let Message::CanvassAnswer(it) = message { Some(it.seal.incarnation) } else { None }
        };
        assert_eq!(sent.iter().find_map(store), Some(Incarnation::NONE));
    }

    /// The store of node 1 was replaced, but its old machine runs on. Then node 3 joins.
    ///
    /// Fails if the list of members does not name the newest stores, or if node 3 ignores them:
    /// node 3 and the old machine could decide a slot that others decide with the new store.
    #[test]
    fn a_joining_node_knows_which_stores_were_replaced() {
        let node = |id, records: &[Record]| {
            let config = Config::new(NodeId(id), Incarnation(1), 3, Timing::from_election(400));
            Replica::recover(config, AcceptorState::replay(records.iter().cloned()))
        };
        let (one, newer) = (NodeId(1), Incarnation(2));
        let leader = node(0, &[Record::Incarnation { node: one, incarnation: newer }]);
        let (address, store) = (bytes::Bytes::new(), Incarnation(1));
        let member = MemberEntry { id: NodeId(3), address, is_witness: false, votes: false, store };
        let members = leader.members_after(&Change::Learn(member)).expect("the next id");
        let (mut joined, mut old) = (node(3, &[]), node(1, &[]));
        drop(joined.step(Input::Members(Slot(5), members.clone())));
        assert_eq!(joined.state().incarnation(one), Some(newer));
        drop(old.step(Input::Members(Slot(5), members)));
        assert!(old.is_stopped(), "the old machine learns of its successor");
    }
}
