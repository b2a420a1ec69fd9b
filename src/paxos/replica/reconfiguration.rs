//! Changes of members: how a leader closes a configuration, and how nodes enter the next one.
//!
//! A node enters a configuration when it knows every slot before it, and does so in one commit.
//! From then on it refuses the ballots of earlier members like any lower ballot. A ballot of later
//! members gets neither a promise nor a vote: the node first asks the sender for the slots that it
//! lacks. So each slot is decided in ballots of its own configuration, and when a leader takes
//! office, a majority of its members holds everything before.
//!
//! A leader that remains a member campaigns at once, and keeps its waiting requests. A leader that
//! leaves hands over. A node that has left still answers, since it may be the only one that knows
//! about the change. The node stops when a member reports that the others have a leader.
//!
//! A member that missed a change must learn of it without a leader, and perhaps from nodes that it
//! does not know: it may be needed for their majority. So a node without a leader keeps reporting
//! its decided slots to its members, by a canvass or by asking for more. Every node acts on these
//! reports, whoever sends them and whether it may vote or not.

use super::Replica;
use crate::paxos::ballot::{Ballot, NodeId, Slot};
use crate::paxos::config::Timing;
use crate::paxos::durable::{Effects, Record};
use crate::paxos::election::Election;
use crate::paxos::leader::intake::Intake;
use crate::paxos::leader::{Closing, Leadership};
use crate::paxos::members::{Change, Impossible, Members};
use crate::paxos::message::{Canvass, Decide, Handover, Message, Removed};
use crate::paxos::notice::Notice;
use crate::paxos::stores::voting::VotingState;

/// The rest of a leadership among earlier members.
struct Former {
    ballot: Ballot,
    intake: Intake,
    /// The followers that answer, each with the number of slots that it lacks.
    followers: Vec<(u64, NodeId)>,
}

impl Replica {
    /// Whether this node leads and has closed its configuration, or is about to.
    #[must_use]
    pub fn is_changing(&self) -> bool {
        matches!(&self.leadership, Leadership::Lead(lead) if lead.closing.is_some())
    }

    /// The members after a change, with the newest stores that this node knows.
    ///
    /// # Errors
    ///
    /// If the change makes no sense for the present members.
    pub fn members_after(&self, change: &Change) -> Result<Members, Impossible> {
        let mut members = self.config.present().after(change)?;
        let known = self.acceptor.state.incarnations().into_iter();
        let known = known.chain([(self.config.node, self.config.incarnation)]);
        members.stores = known.filter(|(node, _)| members.seat(*node).is_some()).collect();
        members.stores.sort_unstable();
        Ok(members)
    }

    /// Closes the configuration, if this node leads and no slot below is left empty.
    pub(crate) fn begin_change(&mut self, members: Members) {
        let is_next = members.number == self.config.configuration() + 1;
        let is_free = self.is_ready() && !self.is_handing_over() && !self.is_changing();
        if let Leadership::Lead(lead) = &mut self.leadership
            && is_next
            && is_free
            && lead.commander.holes().is_empty()
        {
            lead.closing = Some(Closing::Due(members));
        }
    }

    /// Whether this node is a member and knows every slot before the present configuration.
    pub(crate) fn has_entered(&self) -> bool {
        let is_whole = self.config.since() <= self.acceptor.state.mark();
        self.config.is_member(self.config.node) && is_whole
    }

    /// Whether this node was a member and has left.
    pub(crate) fn has_left(&self) -> bool {
        self.config.has_removed(self.config.node)
    }

    /// Notes that these members decide all slots from `at` on.
    pub(crate) fn on_members(&mut self, at: Slot, members: Members, fx: &mut Effects) {
        self.meet_all(&members, fx);
        let state = &mut self.acceptor.state;
        if state.lacks_members(at, &members) {
            fx.record(state, Record::Members { at, members });
        }
        self.enter(fx);
    }

    /// Goes over to the newest members that this disk knows. A node that lacks slots before them
    /// does not vote until it has learnt these slots.
    pub(crate) fn enter(&mut self, fx: &mut Effects) {
        let newest = self.acceptor.state.members();
        let newer = newest.filter(|(_, it)| it.number > self.config.configuration());
        let Some((since, members)) = newer.map(|(since, it)| (since, it.clone())) else { return };
        self.acceptor.raise_mark(self.learner.decided(), fx);
        let former = self.leave_office(fx);
        self.config.change(since, &members);
        self.has_leader = false;
        self.election.enter(&self.config);
        self.voting.enter(&self.config);
        self.snapshot_coverage.enter(&self.config);
        self.state_check.enter(&self.config);
        self.leaving_due = self.now;
        fx.notify(Notice::Members(since, members));
        self.take_first_seat(fx);
        match former {
            // The list names a newer store of this node.
            _ if self.is_gone() => (),
            Some(former) if self.may_lead() => {
                self.campaign(None, Slot(0), Some(former.intake), fx);
            }
            Some(former) => self.hand_over_to_member(&former, fx),
            None => (),
        }
    }

    /// Stops leading or campaigning among the earlier members. A leader first informs them that
    /// their last slot is decided, or they could not enter the next configuration.
    fn leave_office(&mut self, fx: &mut Effects) -> Option<Former> {
        let lag = |node: NodeId| Some((self.lag_of(node)?, node));
        let followers = self.config.peers().filter_map(lag).collect();
        let former = match &mut self.leadership {
            Leadership::None => None,
            Leadership::Campaign(_) => {
                self.election.hurry(self.now);
                self.election.wait(&self.config, self.now);
                None
            }
            Leadership::Lead(lead) => {
                let (ballot, watermark) = (lead.ballot, lead.commander.watermark());
                for peer in self.config.peers() {
                    fx.send_early(peer, Decide { ballot, watermark });
                }
                Some(Former { ballot, intake: std::mem::take(&mut lead.intake), followers })
            }
        };
        self.step_down(fx);
        former
    }

    /// Asks the member that lacks the fewest slots to lead, because this leader has left. Clients
    /// learn at once where to go.
    fn hand_over_to_member(&mut self, former: &Former, fx: &mut Effects) {
        let config = &self.config;
        let can_lead = |node: &NodeId| config.is_member(*node) && !config.witnesses.contains(node);
        let followers = former.followers.iter().filter(|(_, node)| can_lead(node));
        let heir = followers.min().map(|(_, node)| *node);
        if let Some(heir) = heir.or_else(|| config.nodes().find(can_lead)) {
            fx.send_early(heir, Handover { ballot: former.ballot });
            self.election.expect(heir, self.now);
        }
    }

    /// Whether this is the last ballot of the earlier members, and nobody has campaigned since.
    pub(crate) fn is_last_before_change(&self, ballot: Ballot) -> bool {
        let configuration = self.config.configuration();
        ballot.configuration() + 1 == configuration
            && self.view() == Some(Ballot::lowest(configuration))
    }

    /// Asks for the right to vote if this node has joined. Its first store lacks no votes of an
    /// earlier one, but may itself be an old copy.
    pub(crate) fn take_first_seat(&mut self, fx: &mut Effects) {
        if self.is_rejoining() && self.config.is_first_store() && self.has_entered() {
            let state = &mut self.acceptor.state;
            let pledges = state.pledges();
            fx.record(state, Record::Standing { pledges, votes: true });
            self.voting = VotingState::asking(&self.config, self.config.incarnation);
            self.election = Election::new(&self.config, self.acceptor.promised(), self.now);
            self.ask_recollections(fx);
        }
    }

    /// Handles a canvass at a node that may not vote. One that joins or has left says no, so that
    /// the sender, too, learns who lacks decided slots.
    pub(super) fn on_canvass_without_vote(
        &mut self,
        from: NodeId,
        canvass: &Canvass,
        fx: &mut Effects,
    ) {
        self.learner.on_hint(from, canvass.decided);
        if self.config.configuration() > 0 || !self.config.is_member(self.config.node) {
            self.on_canvass(from, canvass, fx);
        }
    }

    /// Whether later members vote in the ballot of this message. Then the node neither promises nor
    /// votes, and asks the sender for the slots before these members.
    pub(super) fn is_of_later_members(
        &mut self,
        from: NodeId,
        message: &Message,
        fx: &mut Effects,
    ) -> bool {
        if let Message::Prepare(it) = message {
            self.meets_later_members(from, it.ballot, fx)
        } else if let Message::Accept(it) = message {
            self.meets_later_members(from, it.run.ballot, fx)
        } else if let Message::Heartbeat(it) = message {
            self.meets_later_members(from, it.ballot, fx)
        } else {
            false
        }
    }

    /// Whether later members vote in this ballot. Then this node asks the sender for the slots
    /// before them.
    pub(crate) fn meets_later_members(
        &mut self,
        from: NodeId,
        ballot: Ballot,
        fx: &mut Effects,
    ) -> bool {
        let is_later = ballot.configuration() > self.config.configuration();
        if is_later {
            self.step_down(fx);
            self.learner.on_hint(from, self.learner.decided().next());
            self.ask(Some(from), fx);
        }
        is_later
    }

    /// Whether this node handles a message of a node that is no member, as far as it knows. A node
    /// that has left is informed as soon as the others have a leader.
    pub(super) fn hears_outsider(
        &mut self,
        from: NodeId,
        message: &Message,
        fx: &mut Effects,
    ) -> bool {
        if self.has_leader && self.config.has_removed(from) {
            fx.send_early(from, Removed { since: self.config.since() });
            return false;
        }
        match message {
            Message::Canvass(_)
            | Message::CanvassAnswer(_)
            | Message::CatchUpAsk(_)
            | Message::CatchUp(_)
            | Message::Transfer(_)
            | Message::Recall(_)
            | Message::Handover(_)
            | Message::Removed(_)
            | Message::ForkCheck(_) => true,
            Message::Echo(_) => self.config.is_learner(from),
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

    /// Asks the members, now and then, if this node has left: they may still need it. A node that
    /// hears of no leader and may not lead also asks. It never canvasses, and nobody calls it if it
    /// was removed while it was away. A pending request serves the same purpose, and more of them
    /// would fill a slow link with copies of its answer.
    pub(super) fn tick_leaving(&mut self, fx: &mut Effects) {
        let is_asking = self.learner.is_asking() && !self.has_left();
        if !self.may_lead() && !is_asking && self.now >= self.leaving_due {
            let Timing { heartbeat_ticks, election_ticks, .. } = self.config.timing;
            let pause = if self.has_left() { heartbeat_ticks } else { election_ticks };
            self.leaving_due = self.now + pause;
            self.config.peers().for_each(|member| self.ask_for_values(member, fx));
        }
    }

    /// Stops this node for good: it is no member any more, and the others have a leader.
    pub(crate) fn on_removed(&mut self, removed: &Removed, fx: &mut Effects) {
        self.voting = VotingState::Gone;
        fx.notify(Notice::Removed(removed.since));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::doubles::NullWal;
    use crate::paxos::durable::AcceptorState;
    use crate::paxos::{CatchUpAsk, Config, Envelope, Incarnation, Input, Persister, Seat, Timing};

    /// Lets node 2 start on these records and receive a message from node 3. Returns the messages
    /// that it then sends to node 3.
    fn answers(records: Vec<Record>, message: Message) -> Vec<Message> {
        let (from, to) = (NodeId(3), NodeId(2));
        let config = Config::new(to, Incarnation(1), 3, Timing::from_election(400));
        let mut replica = Replica::recover(config, AcceptorState::replay(records));
        let effects = replica.step(Input::Message(Envelope { from, to, message }));
        let effects = effects.then(replica.step(Input::Tick { elapsed: 1 }));
        let sent = Persister::new(NullWal).persist(effects).expect("cannot fail").into_messages();
        sent.into_iter().filter(|it| it.to == from).map(|it| it.message).collect()
    }

    /// Fails if a member that has missed changes ignores a new replica, which canvasses, or a new
    /// witness, which only asks.
    #[test]
    fn a_starting_member_catches_up_from_a_node_that_it_does_not_know() {
        let decided = Slot(9);
        for report in [Canvass { round: 1, decided }.into(), CatchUpAsk { from: decided }.into()] {
            let sent = answers(Vec::new(), report);
            assert!(sent.contains(&CatchUpAsk { from: Slot(0) }.into()), "{sent:?}");
        }
    }

    /// Fails if a store that nobody has admitted gets on record by answering a canvass.
    #[test]
    fn an_unconfirmed_store_does_not_name_itself_after_a_change() {
        let config = Config::new(NodeId(2), Incarnation(1), 5, Timing::from_election(400));
        let members = Members::first(&config).after(&Change::Remove(NodeId(0))).expect("a member");
        let canvass = Canvass { round: 1, decided: Slot(9) };
        let sent = answers(vec![Record::Members { at: Slot(5), members }], canvass.into());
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
    fn who_joins_knows_which_stores_were_replaced() {
        let node = |id, records: &[Record]| {
            let config = Config::new(NodeId(id), Incarnation(1), 3, Timing::from_election(400));
            Replica::recover(config, AcceptorState::replay(records.iter().cloned()))
        };
        let (one, newer) = (NodeId(1), Incarnation(2));
        let leader = node(0, &[Record::Incarnation { node: one, incarnation: newer }]);
        let (address, store) = (bytes::Bytes::new(), Incarnation(1));
        let seat = Seat { id: NodeId(3), address, is_witness: false, votes: false, store };
        let members = leader.members_after(&Change::Learn(seat)).expect("the next id");
        let (mut joined, mut old) = (node(3, &[]), node(1, &[]));
        drop(joined.step(Input::Members(Slot(5), members.clone())));
        assert_eq!(joined.state().incarnation(one), Some(newer));
        drop(old.step(Input::Members(Slot(5), members)));
        assert!(old.is_gone(), "the old machine learns of its successor");
    }
}
