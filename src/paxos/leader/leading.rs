//! The leader's logic: queuing requests, phase 2, heartbeats, reads, and stepping down.

use std::collections::{BTreeMap, BTreeSet};

use super::commander::Commander;
use super::heartbeat::Heartbeats;
use super::intake::Next;
use super::{Closing, Lead, Leadership, LearnerEcho};
use crate::paxos::ballot::{NodeId, Slot};
use crate::paxos::command::{ClientId, Command, Request, RequestNumber};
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
        let promised_by = scout.voters().into_iter().map(|(node, _)| node).collect();
        // Drop the queued requests if another leader may have decided them meanwhile.
        let queued = if scout.saw_no_other_leader() { campaign.intake } else { None };
        let adopted = scout.adopt().up_to_change();
        if !self.check_adopted_against_snapshot(&adopted) {
            return;
        }
        let mut intake = queued.map(|queued| *queued).unwrap_or_default();
        intake.drop_own();
        // Clients will retry the adopted requests, which must not get a second slot.
        intake.adopt(adopted.mark, &adopted.commands);
        self.has_leader = true;
        self.election.on_elected();
        self.script.on_elected();
        self.leadership = Leadership::Lead(Box::new(Lead {
            ballot,
            first: adopted.mark,
            first_from: ahead,
            adopted_end: adopted.end(),
            commander: Commander::new(ballot, self.config.quorum(), adopted.mark),
            noops: adopted.noops(),
            promised_by,
            learners: BTreeMap::new(),
            // An adopted reconfiguration ends this ballot's proposals, like one of its own.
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
        // Phase 1 has found no values below the mark. The member that reported it has decided them.
        self.learner.on_hint(ahead, adopted.mark);
        self.request_catch_up(Some(ahead), fx);
        // Propose the adopted commands at once, because the leader refuses requests until then.
        self.propose_adopted(fx);
    }

    /// Proposes all commands adopted in phase 1 as one run, once all earlier slots are known.
    fn propose_adopted(&mut self, fx: &mut Effects) {
        let Leadership::Lead(lead) = &mut self.leadership else { return };
        // Until then, the leader's own acceptor could not vote for the run.
        if self.learner.decided() < lead.first {
            return;
        }
        match lead.adopted.take() {
            // One run, so that an acceptor holds all adopted commands or none. The next scout
            // ignores older ballots as soon as it sees one vote of this ballot.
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
        // Catch-up may have just reached the first slot of this ballot.
        self.propose_adopted(fx);
        while let Some(accept) = self.next_run() {
            self.send_accept(accept, fx);
        }
        // The script's next command would race with the tick that does this otherwise.
        if self.config.is_scripted {
            self.fill_blocking_hole(fx);
        }
        self.send_heartbeat_if_due(fx);
        let Leadership::Lead(lead) = &mut self.leadership else { return };
        let watermark = lead.commander.watermark();
        // No Accept has carried this watermark. Without a Decide, the followers would apply the
        // last commands only at the next heartbeat.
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
        // New commands must follow the adopted ones (L2).
        if !self.is_ready() {
            return None;
        }
        let Leadership::Lead(lead) = &mut self.leadership else { return None };
        // Clients retry their requests in the next ballot, but nobody repeats an accepted order. So
        // the queue is proposed up to the leader's last own command before the ballot ends.
        let is_ending = lead.handover.is_some() || matches!(lead.closing, Some(Closing::Due(_)));
        let is_draining = is_ending && lead.intake.has_own();
        // A handover waits until nothing is in flight, which under load would never happen.
        if lead.handover.is_some() && !is_draining {
            return None;
        }
        if let Some(closing) = &mut lead.closing
            && (!is_draining || matches!(closing, Closing::Proposed))
        {
            // Nothing follows a proposed reconfiguration: the new members decide the next slot.
            let Closing::Due(members) = closing else { return None };
            if lead.commander.room(&self.config.limits, decided) == 0 {
                return None;
            }
            assert!(lead.commander.holes().is_empty(), "no hole precedes a reconfiguration");
            let command = Command::Members(members.clone());
            *closing = Closing::Proposed;
            return Some(lead.commander.propose(vec![command]));
        }
        // The loop repeats only after fault injection has skipped slots.
        loop {
            let limits = &self.config.limits;
            let room = lead.commander.room(limits, decided);
            let slots = limits.window_slots.saturating_sub(lead.commander.next().since(decided));
            let slots = slots.min(self.script.gate.open_slots(lead.commander.next()));
            // R5: one Promise must be able to list all undecided commands.
            if room == 0 || slots == 0 {
                return None;
            }
            let next = lead.commander.next();
            // A hole would block the reconfiguration that is due.
            let may_skip = lead.closing.is_none();
            let skipped = if may_skip { self.config.next_skipped(lead.ballot, next) } else { None };
            // A slot is skipped only when a command waits to be proposed above it.
            if skipped == Some(next) && lead.intake.is_command_next() {
                lead.commander.skip(1);
                continue;
            }
            // A run is contiguous, so it must end before the next slot to skip.
            let slots = skipped.map_or(slots, |end| slots.min(end.since(next)));
            match lead.intake.next(room, slots)? {
                Next::Skip(count) if may_skip => lead.commander.skip(count),
                Next::Skip(_) => (),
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
        // A proposal claims nothing about this disk, so the followers sync in parallel with it. A
        // lagging peer could not accept the run, which would only slow its catch-up.
        for peer in self.config.peers().filter(|peer| !lead.lagging.contains(peer)) {
            fx.send_early(peer, accept.clone());
        }
        assert_eq!(self.acceptor.promised(), Some(lead.ballot), "a leader's promise is its ballot");
        let me = self.config.node;
        let decided = self.learner.decided();
        self.acceptor.on_accept(&self.config, me, accept.run, decided, fx);
    }

    pub(crate) fn on_accepted(&mut self, from: NodeId, accepted: &Accepted, fx: &mut Effects) {
        if from != self.config.node {
            self.on_commitments(from, accepted.seal.incarnation, accepted.pledges);
            // The vote of a replaced store never counts. A new store counts only once its
            // incarnation is durable here, and its next vote covers this one.
            if self.admit(from, &accepted.seal, fx) != Admission::Known {
                return;
            }
        }
        let Leadership::Lead(lead) = &mut self.leadership else { return };
        // A peer that votes can follow the proposals again.
        lead.lagging.remove(&from);
        if lead.commander.on_accepted(from, accepted) {
            let ballot = lead.ballot;
            let watermark = lead.commander.watermark();
            // Nothing above a hole can be applied, so its clients would wait forever.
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
        let Leadership::Lead(lead) = &mut self.leadership else { return };
        let lag = self.learner.decided().since(echo.decided);
        // A learner belongs to no quorum. Its echo only shows whether it is ready for promotion.
        if !self.config.is_member(from) {
            let progress = LearnerEcho { received_at: self.now, decided: echo.decided, lag };
            lead.learners.insert(from, progress);
            return;
        }
        // Echoes confirm reads. A replaced store does not know what its member has promised since,
        // and an earlier ballot of this leader has used the same round numbers.
        if admission == Admission::Known && echo.ballot == lead.ballot {
            lead.heartbeats.on_echo(from, echo.round, echo.seal.incarnation);
            lead.heartbeats.on_contact(from, self.now);
            // The peer has caught up, perhaps from another node, and needs proposals again.
            if lag == 0 {
                lead.lagging.remove(&from);
            }
            lead.expect_vote(from, self.now + self.config.timing.heartbeat_ticks / 2);
            lead.heartbeats.record_lag(from, lag);
            self.state_check.on_peer_digest(from, echo.digest);
        }
    }

    pub(crate) fn tick_leading(&mut self, fx: &mut Effects) {
        self.check_quorum(fx);
        let Leadership::Lead(lead) = &mut self.leadership else { return };
        let timing = self.config.timing;
        // The successor may be unable to lead, and the queued requests must not wait forever.
        lead.handover.take_if(|handover| self.now >= handover.until);
        lead.retry_large(self.now, fx);
        // A peer notices a lost run only when the next one arrives. If the last run or its vote is
        // lost, the leader must repeat it unasked.
        if self.now >= lead.retry_at {
            lead.retry_at = self.now + timing.heartbeat_ticks * 2;
            for peer in self.config.peers() {
                lead.retry(peer, self.now, fx);
            }
        }
        self.fill_blocking_hole(fx);
        self.send_heartbeat_if_due(fx);
    }

    fn fill_blocking_hole(&mut self, fx: &mut Effects) {
        let Leadership::Lead(lead) = &self.leadership else { return };
        // Nothing is proposed above a hole that fills the window, so no decision would fill it.
        let is_wide =
            |(from, to): &(Slot, Slot)| to.since(*from) >= self.config.limits.window_slots;
        let is_blocked = lead.commander.holes().iter().any(is_wide) && lead.intake.has_command();
        if is_blocked && !self.must_leave_hole() {
            self.fill_holes(fx);
        }
    }

    fn send_heartbeat_if_due(&mut self, fx: &mut Effects) {
        let Leadership::Lead(lead) = &mut self.leadership else { return };
        if !lead.heartbeats.is_due(self.now) {
            return;
        }
        let is_periodic = lead.heartbeats.is_periodic_due(self.now);
        let heartbeat = Heartbeat {
            ballot: lead.ballot,
            round: lead.heartbeats.begin(self.now, self.config.timing.heartbeat_ticks),
            // Not the learner's slot: followers take their votes in this ballot as decided below
            // the watermark, so only votes for this ballot may raise it.
            watermark: lead.commander.watermark(),
            decided: self.learner.decided(),
            digests: Vec::new(),
        };
        let mut send = |peer| {
            let digests = self.state_check.all_for(self.config.node, peer);
            fx.send_early(peer, Heartbeat { digests, ..heartbeat.clone() });
        };
        if is_periodic {
            // Learners get no proposals. The heartbeat tells them when to catch up.
            self.config.peers().chain(self.config.learners()).for_each(send);
            self.send_commitments(fx);
        } else {
            // Reads need only the echoes of a quorum.
            for peer in self.config.peers() {
                if lead.heartbeats.admit_read_round(peer) {
                    send(peer);
                }
            }
        }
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
            // Acceptors refuse a run that lies too far above their decided slots.
            intake.skip(count.min(SKIP_MAX));
        }
    }

    /// Fills the slots that were left empty on purpose, by running phase 1 in a new ballot.
    pub(crate) fn fill_holes(&mut self, fx: &mut Effects) {
        let Leadership::Lead(lead) = &mut self.leadership else { return };
        if lead.commander.holes().is_empty() {
            return;
        }
        // This ballot cannot go back to a hole, because acceptors take its runs only in order.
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
        let Request { client, number, .. } = request;
        // Until a new leader is ready, `applied` may be outdated, and a retry could look new.
        if self.is_ready()
            && let Some(intake) = self.leadership.intake_mut()
        {
            if self.script.gate.deferred.contains(&client) {
                return fx.notify(Notice::Rejected(client, number, Rejection::Busy));
            }
            let limits = &self.config.limits;
            match intake.take(request, applied, limits) {
                Ok(()) => fx.notify(Notice::Queued(client, number)),
                Err(why) => fx.notify(Notice::Rejected(client, number, why)),
            }
            // Later requests of the session may have overtaken this one, and can follow it now.
            for number in intake.enqueue_early(client, limits) {
                fx.notify(Notice::Queued(client, number));
            }
        } else {
            fx.notify(Notice::Rejected(client, number, Rejection::NotLeader(self.leader())));
        }
    }

    /// Whether this leader would queue a request, in a session whose last applied one is `applied`.
    pub(crate) fn is_next_request(
        &self,
        client: ClientId,
        number: RequestNumber,
        applied: RequestNumber,
    ) -> bool {
        let last = self.leadership.intake().map(|intake| intake.last(client, applied));
        self.is_ready() && last.is_some_and(|last| last.0.checked_add(1) == Some(number.0))
    }

    pub(crate) fn on_own(&mut self, command: Command) {
        // A leader that is not ready may have derived the command from an outdated state.
        if self.is_ready()
            && let Some(intake) = self.leadership.intake_mut()
        {
            intake.take_own(command);
        }
    }

    pub(crate) fn on_read(&mut self, id: ReadId, fx: &mut Effects) {
        let hint = self.leader();
        match &mut self.leadership {
            Leadership::Lead(lead) => {
                // The previous leader may have acknowledged the adopted commands, so the read must
                // see them, although they are not yet decided here.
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
