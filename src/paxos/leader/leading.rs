//! The leader's logic: queuing requests, phase 2, heartbeats, reads, and stepping down.

use std::collections::{BTreeMap, BTreeSet};

use super::commander::Commander;
use super::heartbeat::Heartbeats;
use super::intake::Next;
use super::{Closing, Lead, Leadership};
use crate::paxos::ballot::{NodeId, Slot};
use crate::paxos::command::{Command, Request, RequestNumber};
use crate::paxos::durable::Effects;
use crate::paxos::message::{Accept, Accepted, Decide, Echo, Heartbeat};
use crate::paxos::notice::{Notice, ReadId, Rejection};
use crate::paxos::replica::Replica;
use crate::paxos::replica::validation::SKIP_MAX;
use crate::paxos::stores::voting::Admission;

impl Replica {
    /// Ends phase 1 and begins to lead, from the highest decided mark of the quorum on.
    pub(crate) fn become_leader(&mut self, fx: &mut Effects) {
        let Leadership::Campaign(campaign) =
            std::mem::replace(&mut self.leadership, Leadership::None)
        else {
            unreachable!("only a candidate becomes leader");
        };
        let scout = campaign.scout;
        let ballot = scout.ballot;
        assert!(scout.voters().len() >= self.config.quorum(), "a quorum has promised");
        assert!(scout.has_promise_of(self.config.node), "the quorum includes the leader");
        let heartbeats =
            Heartbeats::new(self.config.node, self.config.quorum(), scout.voters(), self.now);
        let (ahead, _) = scout.highest_mark();
        // Drop the queued requests if another leader may have decided them meanwhile.
        let queued = campaign.intake.filter(|_| scout.saw_no_other_leader());
        let adopted = scout.adopt().up_to_change();
        let mut intake = queued.map(|queued| *queued).unwrap_or_default();
        intake.drop_own();
        intake.adopt(adopted.mark, &adopted.commands);
        self.has_leader = true;
        self.election.on_elected();
        self.leadership = Leadership::Lead(Box::new(Lead {
            ballot,
            first: adopted.mark,
            first_from: ahead,
            adopted_end: adopted.mark.plus(adopted.commands.len() as u64),
            commander: Commander::new(ballot, self.config.quorum(), adopted.mark),
            filled: adopted.commands.iter().filter(|it| **it == Command::Noop).count() as u64,
            learners: BTreeMap::new(),
            closing: adopted.closes().then_some(Closing::Proposed),
            adopted: Some(adopted.commands),
            intake,
            heartbeats,
            sent_watermark: adopted.mark,
            retry_at: self.now,
            proposed_at: self.now,
            resent_at: BTreeMap::new(),
            vote_due: BTreeMap::new(),
            lagging: BTreeSet::new(),
            handover: None,
            link_check: None,
        }));
        self.learner.on_hint(ahead, adopted.mark);
        self.request_catch_up(Some(ahead), fx);
        // Propose the adopted commands at once, because the leader refuses requests until then.
        self.propose_adopted(fx);
    }

    /// Proposes all commands adopted in phase 1 as one run, once all earlier slots are known.
    fn propose_adopted(&mut self, fx: &mut Effects) {
        let Leadership::Lead(lead) = &mut self.leadership else { return };
        if self.learner.decided() < lead.first {
            return;
        }
        match lead.adopted.take() {
            Some(commands) if !commands.is_empty() => {
                assert_eq!(lead.commander.next(), lead.first, "L2: adopted commands come first");
                let accept = lead.commander.propose(commands);
                self.send_accept(accept, fx);
            }
            Some(_) | None => (),
        }
    }

    /// Proposes the waiting commands as far as the window allows, and reports decided slots.
    pub(crate) fn flush(&mut self, fx: &mut Effects) {
        self.propose_adopted(fx);
        while let Some(accept) = self.next_run() {
            self.send_accept(accept, fx);
        }
        self.send_heartbeat_if_due(fx);
        let Leadership::Lead(lead) = &mut self.leadership else { return };
        let watermark = lead.commander.watermark();
        if lead.sent_watermark < watermark {
            lead.sent_watermark = watermark;
            let ballot = lead.ballot;
            for peer in self.config.peers().filter(|peer| !lead.lagging.contains(peer)) {
                fx.send_early(peer, Decide { ballot, watermark });
            }
        }
        self.answer_reads(fx);
        self.send_link_probes(fx);
        self.send_handover(fx);
    }

    fn next_run(&mut self) -> Option<Accept> {
        let decided = self.learner.decided();
        if !self.is_ready() || self.is_handing_over() {
            return None;
        }
        let Leadership::Lead(lead) = &mut self.leadership else { return None };
        if let Some(closing) = &mut lead.closing {
            let has_room = lead.commander.room(&self.config.limits, decided) > 0;
            let due =
                if let Closing::Due(members) = closing { Some(members.clone()) } else { None };
            return due.filter(|_| has_room).map(|members| {
                assert!(lead.commander.holes().is_empty(), "no hole precedes a reconfiguration");
                *closing = Closing::Proposed;
                lead.commander.propose(vec![Command::Members(members)])
            });
        }
        loop {
            let limits = &self.config.limits;
            let room = lead.commander.room(limits, decided);
            let slots = limits.window_slots.saturating_sub(lead.commander.next().since(decided));
            if room == 0 || slots == 0 {
                return None;
            }
            let next = lead.commander.next();
            let skipped = self.config.next_skipped(lead.ballot, next);
            if skipped == Some(next) && lead.intake.is_command_next() {
                lead.commander.skip(1);
                continue;
            }
            let slots = skipped.map_or(slots, |end| slots.min(end.since(next)));
            match lead.intake.next(room, slots)? {
                Next::Skip(count) => lead.commander.skip(count),
                Next::Commands(commands) => {
                    assert!(commands.len() as u64 <= slots, "R5: a run fits the window");
                    lead.intake.record_proposed(lead.commander.next(), &commands);
                    return Some(lead.commander.propose(commands));
                }
            }
        }
    }

    /// Whether fault injection requires a hole to stay open. Filling holes would start a new view.
    fn must_leave_hole(&self) -> bool {
        let Leadership::Lead(lead) = &self.leadership else { return false };
        lead.commander.holes().iter().any(|(from, to)| {
            self.config.next_skipped(lead.ballot, *from).is_some_and(|slot| slot < *to)
        })
    }

    /// Sends a run of commands to all nodes. The leader's own vote counts once it is on its disk.
    fn send_accept(&mut self, accept: Accept, fx: &mut Effects) {
        let Leadership::Lead(lead) = &mut self.leadership else { return };
        lead.sent_watermark = lead.sent_watermark.max(accept.watermark);
        lead.retry_at = self.now + self.config.timing.heartbeat_ticks * 2;
        lead.proposed_at = self.now;
        for peer in self.config.peers().filter(|peer| !lead.lagging.contains(peer)) {
            fx.send_early(peer, accept.clone());
        }
        assert_eq!(self.acceptor.promised(), Some(lead.ballot), "a leader's promise is its ballot");
        let (me, decided) = (self.config.node, self.learner.decided());
        self.acceptor.on_accept(&self.config, me, accept.run, decided, fx);
    }

    pub(crate) fn on_accepted(&mut self, from: NodeId, accepted: &Accepted, fx: &mut Effects) {
        if from != self.config.node {
            self.on_commitments(from, accepted.seal.incarnation, accepted.pledges);
            if self.admit(from, &accepted.seal, fx) != Admission::Known {
                return;
            }
        }
        let Leadership::Lead(lead) = &mut self.leadership else { return };
        lead.lagging.remove(&from);
        if lead.commander.on_accepted(from, accepted) {
            let (ballot, watermark) = (lead.ballot, lead.commander.watermark());
            let must_fill = lead.commander.has_decided_above_a_hole() && !self.must_leave_hole();
            self.on_watermark(ballot, watermark, fx);
            if must_fill {
                self.fill_holes(fx);
            }
        }
    }

    pub(crate) fn on_echo(&mut self, from: NodeId, echo: &Echo, fx: &mut Effects) {
        self.learner.on_hint(from, echo.decided);
        let admission = self.admit(from, &echo.seal, fx);
        if let Leadership::Lead(lead) = &mut self.leadership
            && !self.config.is_member(from)
        {
            lead.learners.insert(from, (self.now, echo.decided..self.learner.decided()));
            return;
        }
        let Leadership::Lead(lead) = &mut self.leadership else { return };
        if admission == Admission::Known && echo.ballot == lead.ballot {
            lead.heartbeats.on_echo(from, echo.round, echo.seal.incarnation);
            lead.heartbeats.on_contact(from, self.now);
            if echo.decided >= self.learner.decided() {
                lead.lagging.remove(&from);
            }
            lead.expect_vote(from, self.now + self.config.timing.heartbeat_ticks / 2);
            lead.heartbeats.record_lag(from, self.learner.decided().since(echo.decided));
            self.state_check.on_peer_digest(from, echo.digest);
        }
    }

    pub(crate) fn tick_leading(&mut self, fx: &mut Effects) {
        self.check_quorum(fx);
        let Leadership::Lead(lead) = &mut self.leadership else { return };
        let timing = self.config.timing;
        lead.handover.take_if(|handover| self.now >= handover.until);
        lead.retry_large(self.now, fx);
        if self.now >= lead.retry_at {
            lead.retry_at = self.now + timing.heartbeat_ticks * 2;
            for peer in self.config.peers() {
                lead.retry(peer, self.now, fx);
            }
        }
        self.send_heartbeat_if_due(fx);
    }

    fn send_heartbeat_if_due(&mut self, fx: &mut Effects) {
        let Leadership::Lead(lead) = &mut self.leadership else { return };
        if !lead.heartbeats.is_due(self.now) {
            return;
        }
        let heartbeat = Heartbeat {
            ballot: lead.ballot,
            round: lead.heartbeats.begin(self.now, self.config.timing.heartbeat_ticks),
            watermark: lead.commander.watermark(),
            decided: self.learner.decided(),
            digests: Vec::new(),
        };
        for peer in self.config.peers().chain(self.config.learners()) {
            let digests = self.state_check.all_for(self.config.node, peer);
            fx.send_early(peer, Heartbeat { digests, ..heartbeat.clone() });
        }
        self.send_commitments(fx);
    }

    fn answer_reads(&mut self, fx: &mut Effects) {
        let Leadership::Lead(lead) = &mut self.leadership else { return };
        for (id, index) in lead.heartbeats.ready(self.learner.decided()) {
            fx.notify(Notice::ReadReady(id, index));
        }
    }

    /// Leaves `count` slots empty after the commands that are queued now (for fault injection).
    pub(crate) fn on_skip(&mut self, count: u64) {
        if let Some(intake) = self.leadership.intake_mut() {
            intake.skip(count.min(SKIP_MAX));
        }
    }

    /// Fills the slots that were left empty on purpose, by running phase 1 in a new ballot.
    pub(crate) fn fill_holes(&mut self, fx: &mut Effects) {
        let Leadership::Lead(lead) = &mut self.leadership else { return };
        if lead.commander.holes().is_empty() {
            return;
        }
        let fill_to: Slot = lead.commander.next();
        let intake = std::mem::take(&mut lead.intake);
        self.step_down(fx);
        self.campaign(None, fill_to, Some(intake), fx);
    }

    pub(crate) fn on_propose(
        &mut self,
        request: Request,
        applied: RequestNumber,
        fx: &mut Effects,
    ) {
        let (client, number) = (request.client, request.number);
        let hint = self.leader();
        let limits = &self.config.limits;
        let (taken, following) = match (self.is_ready(), self.leadership.intake_mut()) {
            (true, Some(intake)) => {
                (intake.take(request, applied, limits), intake.enqueue_early(client, limits))
            }
            (false, _) | (true, None) => (Err(Rejection::NotLeader(hint)), Vec::new()),
        };
        fx.notify(match taken {
            Ok(()) => Notice::Queued(client, number),
            Err(why) => Notice::Rejected(client, number, why),
        });
        for number in following {
            fx.notify(Notice::Queued(client, number));
        }
    }

    pub(crate) fn on_own(&mut self, command: Command) {
        if let (true, Some(intake)) = (self.is_ready(), self.leadership.intake_mut()) {
            intake.take_own(command);
        }
    }

    pub(crate) fn on_read(&mut self, id: ReadId, fx: &mut Effects) {
        let hint = self.leader();
        match &mut self.leadership {
            Leadership::Lead(lead) => {
                let index = self.learner.decided().max(lead.adopted_end);
                lead.heartbeats.read(id, index);
            }
            Leadership::None | Leadership::Campaign(_) => {
                fx.notify(Notice::ReadRejected(id, Rejection::NotLeader(hint)));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::durable::{AcceptorState, Record};
    use crate::paxos::message::{Envelope, Message, PValue, PreVoteAnswer, Promise, Seal};
    use crate::paxos::{Ballot, Config, Incarnation, Input, Timing};

    /// Fails if a new leader refuses requests that arrive in the same batch as the last promise.
    /// Their clients would not notice that the node has become the leader.
    #[test]
    fn a_new_leader_takes_requests_at_once() {
        let mut config = Config::new(NodeId(0), Incarnation(1), 3, Timing::from_election(400));
        config.recalls = false;
        let known = Record::Incarnation { node: NodeId(1), incarnation: Incarnation(1) };
        let mut replica = Replica::recover(config, AcceptorState::replay([known]));
        let deliver = |replica: &mut Replica, from, message: Message| {
            let envelope = Envelope { from: NodeId(from), to: NodeId(0), message };
            drop(replica.step(Input::Message(envelope)));
        };
        let seal = || Seal { incarnation: Incarnation(1), known: Vec::new() };
        drop(replica.step(Input::Tick { elapsed: 1000 }));
        let (yes, promised, decided) = (true, None, Slot(0));
        let answer = PreVoteAnswer { round: 1, yes, promised, decided, seal: seal() };
        deliver(&mut replica, 1, answer.into());
        let ballot = replica.view().expect("it campaigns");
        for from in [0, 1] {
            assert!(!replica.is_ready());
            let (mark, accepted_in, accepted) = (Slot(0), None, Vec::new());
            let promise = Promise { ballot, mark, accepted_in, accepted, pledges: 1, seal: seal() };
            deliver(&mut replica, from, promise.into());
        }
        assert!(replica.is_ready());
    }

    /// Elects node 1 in a later view, with slot 1 in `skip_slots`. The node adopts a value in each
    /// `adopted` slot and proposes three commands. Returns the holes in its log.
    fn holes_in_a_later_view(skips_in_any_view: bool, adopted: &[u64]) -> Vec<(Slot, Slot)> {
        let mut config = Config::new(NodeId(1), Incarnation(1), 3, Timing::from_election(400));
        config.recalls = false;
        config.skip_slots = [Slot(1)].into();
        config.skips_in_any_view = skips_in_any_view;
        let known = Record::Incarnation { node: NodeId(2), incarnation: Incarnation(1) };
        let mut replica = Replica::recover(config, AcceptorState::replay([known]));
        let deliver = |replica: &mut Replica, from, message: Message| {
            let envelope = Envelope { from: NodeId(from), to: NodeId(1), message };
            drop(replica.step(Input::Message(envelope)));
        };
        let seal = || Seal { incarnation: Incarnation(1), known: Vec::new() };
        drop(replica.step(Input::Tick { elapsed: 1000 }));
        let (yes, promised, decided) = (true, None, Slot(0));
        let answer = PreVoteAnswer { round: 1, yes, promised, decided, seal: seal() };
        deliver(&mut replica, 2, answer.into());
        let ballot = replica.view().expect("it campaigns");
        let first = Ballot { round: 0, node: NodeId(0), incarnation: Incarnation(1) };
        let value =
            |slot: &u64| PValue { ballot: first, slot: Slot(*slot), command: Command::Wake(0) };
        for (from, slots) in [(1, &[][..]), (2, adopted)] {
            let accepted: Vec<PValue> = slots.iter().map(value).collect();
            let (mark, accepted_in) = (Slot(0), accepted.first().map(|it| it.ballot));
            let promise = Promise { ballot, mark, accepted_in, accepted, pledges: 1, seal: seal() };
            deliver(&mut replica, from, promise.into());
        }
        assert!(replica.is_ready());
        for time in 1..=3 {
            drop(replica.step(Input::Own(Command::Wake(time))));
            drop(replica.step(Input::Flush));
        }
        replica.holes()
    }

    /// Fails if a later view skips a slot by default, or ignores the setting. Also fails if the
    /// view skips a slot that phase 1 has adopted or that an earlier view has skipped.
    #[test]
    fn a_later_view_leaves_only_a_new_slot_empty() {
        assert_eq!(holes_in_a_later_view(false, &[]), []);
        assert_eq!(holes_in_a_later_view(true, &[]), [(Slot(1), Slot(2))]);
        assert_eq!(holes_in_a_later_view(true, &[0]), [(Slot(1), Slot(2))]);
        assert_eq!(holes_in_a_later_view(true, &[0, 1]), []);
        assert_eq!(holes_in_a_later_view(true, &[0, 2]), []);
    }
}
