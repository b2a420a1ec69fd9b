//! The replica: one node's share of the protocol, as a value with one method.
//!
//! [`Replica::step`] never fails and never waits, and its effects depend only on the previous
//! steps. Outdated or foreign input is ignored; a broken invariant panics. Durable state changes
//! only through [`Effects::record`].
//!
//! This file dispatches inputs and does what every replica does: promise, accept, learn.
//! `election::campaigning` adds canvass and phase 1; `leader::leading` adds phase 2.

pub(super) mod acceptor;
pub(super) mod learner;
mod receiving;
mod reconfiguration;
pub(super) mod requests;
pub(super) mod snapshot_coverage;
pub(super) mod status;
pub(super) mod trimming;
pub(super) mod validation;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::ballot::{Ballot, Incarnation, NodeId, Slot};
use super::command::{ClientId, Command, Request, RequestNumber};
use super::config::Config;
use super::durable::{AcceptorState, Effects};
use super::election::Election;
use super::leader::Leadership;
use super::members::Members;
use super::message::{
    Accept, CatchUp, CatchUpAsk, Digest, Echo, Envelope, Heartbeat, Message, Prepare, Transfer,
};
use super::notice::{Notice, ReadId, Rejection};
use super::probe::is_probe;
use super::state_check::StateCheck;
use super::stores::voting::{self, VotingState};
use acceptor::Acceptor;
use learner::Learner;
use snapshot_coverage::SnapshotCoverage;

/// An input of a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    /// A message arrived.
    Message(Envelope),
    /// A client's request arrived.
    Propose {
        /// The request.
        request: Request,
        /// The number of the last applied request of the same session; 0 if there is no session.
        applied: RequestNumber,
    },
    /// If this node leads: adds a command that is not a client's request to the end of the queue.
    Own(Command),
    /// A linearizable read arrived.
    Read(ReadId),
    /// The connection from a peer broke. If that peer led, the election can start earlier.
    Reset(NodeId),
    /// Time has passed.
    Tick {
        /// The number of ticks since the last `Tick`.
        elapsed: u64,
    },
    /// The input queue is empty, so the waiting commands can be proposed.
    Flush,
    /// Leaves the next slots empty, as if their proposals had been lost (for fault injection).
    Skip(u64),
    /// Fills the slots that were left empty.
    Heal,
    /// Removes everything below this slot from the log. Durable snapshots cover the removed slots.
    Trim(Slot),
    /// A peer's snapshot of everything below this slot is durable here and has been applied. For a
    /// witness: the other members hold the snapshot.
    Install(Slot),
    /// A snapshot of everything below this slot is durable here, with its archive and a newer
    /// snapshot. So one of the two snapshots may be lost.
    Hold(Slot),
    /// Sends a message from the node around this replica to the node around a peer's replica.
    Transfer(NodeId, Bytes),
    /// If this node leads: ends the session of a client that has left and expects no more replies,
    /// together with the next proposed request. Every member must support that command.
    Left(ClientId),
    /// If this node leads: hands over to this peer.
    Handover(NodeId),
    /// If this node leads: closes the configuration with these members, who must follow the present
    /// ones.
    Change(Members),
    /// These members decide all slots from the given one on, as another node or the operator knows.
    Members(Slot, Members),
}

/// One node's share of the protocol.
#[derive(Clone, Debug)]
pub struct Replica {
    pub(super) config: Config,
    pub(super) acceptor: Acceptor,
    pub(super) learner: Learner,
    pub(super) election: Election,
    pub(super) leadership: Leadership,
    pub(super) voting: VotingState,
    /// The reported numbers of promises and votes of peers' stores that are not yet recorded.
    pub(super) heard: BTreeMap<NodeId, (Incarnation, u64)>,
    /// The number of ticks since the start.
    pub(super) now: u64,
    /// The slot up to which the node around the core has applied everything.
    pub(super) applied: Slot,
    pub(super) state_check: StateCheck,
    pub(super) snapshot_coverage: SnapshotCoverage,
    /// Whether the present members are known to have had a leader. Then a majority of them knows
    /// every slot before their first, and can do without the nodes that have left.
    pub(super) has_leader: bool,
    /// The time at which a node that has left, or may have left, asks the members again.
    leaving_due: u64,
    /// The peers from which a part of a message has arrived since the last tick.
    receiving: BTreeSet<NodeId>,
    steps: u64,
    /// Whether anything was recorded since the last flush. Then the decided mark is recorded, too.
    recorded: bool,
    mark_due: u64,
    heard_due: u64,
}

impl Replica {
    /// Restarts a replica from the state on its disk.
    #[must_use]
    pub fn recover(config: Config, state: AcceptorState) -> Replica {
        let config = config.with_members_of(&state);
        Replica {
            learner: Learner::new(state.known()),
            election: Election::new(&config, state.promised(), 0),
            applied: state.known(),
            voting: VotingState::at_start(&config, &state),
            heard: BTreeMap::new(),
            acceptor: Acceptor { state },
            leadership: Leadership::None,
            now: 0,
            state_check: StateCheck::default(),
            snapshot_coverage: SnapshotCoverage::default(),
            has_leader: false,
            leaving_due: config.timing.election_ticks,
            receiving: BTreeSet::new(),
            steps: 0,
            recorded: false,
            mark_due: 0,
            heard_due: 0,
            config,
        }
    }

    /// Handles one input. Returns the records to write, the messages to send and the notices.
    pub fn step(&mut self, input: Input) -> Effects {
        let mut fx = Effects::of_step(self.config.node, self.steps);
        self.steps += 1;
        if self.is_gone() {
            return fx;
        }
        match input {
            Input::Message(envelope) => self.on_message(envelope, &mut fx),
            Input::Propose { request, applied } => self.on_propose(request, applied, &mut fx),
            Input::Own(command) => self.on_own(command),
            Input::Read(id) => self.on_read(id, &mut fx),
            Input::Reset(node) => self.on_reset(node),
            Input::Tick { elapsed } => self.on_tick(elapsed, &mut fx),
            Input::Flush => self.on_flush(&mut fx),
            Input::Skip(count) => self.on_skip(count),
            Input::Heal => self.heal(&mut fx),
            Input::Trim(below) => self.on_trim(below, &mut fx),
            Input::Install(below) => self.on_install(below, &mut fx),
            Input::Hold(below) => self.on_hold(below, &mut fx),
            Input::Transfer(to, body) => fx.send(to, Transfer { body }),
            Input::Handover(heir) => self.begin_handover(heir),
            Input::Change(members) => self.begin_change(members),
            Input::Members(..) if self.is_founding() => (),
            Input::Members(at, members) => self.on_members(at, members, &mut fx),
            Input::Left(client) => {
                if let Some(intake) = self.leadership.intake_mut() {
                    intake.note_left(client);
                }
            }
        }
        self.recorded |= fx.is_recording();
        if self.is_gone() {
            self.step_down(&mut fx);
        }
        fx
    }

    /// Notes that the node has applied all slots below `applied` and passed these checkpoints.
    pub fn note_applied(&mut self, applied: Slot, passed: impl IntoIterator<Item = Digest>) {
        self.applied = applied;
        passed.into_iter().for_each(|digest| self.state_check.note(digest));
        if let Some(intake) = self.leadership.intake_mut() {
            intake.note_applied(applied);
        }
    }

    /// Notes that a peer's state has replaced the state of the node around the core.
    pub fn note_replaced(&mut self) {
        self.state_check.restart();
    }

    /// Everything that determines this replica's future, as text: replicas with equal texts behave
    /// alike. Clocks, timers and heartbeats are left out. So the text is valid only without
    /// heartbeats, echoes, canvasses and reads, and if each tick is longer than all timers.
    #[cfg(feature = "sim")]
    pub(crate) fn search_key(&self) -> String {
        let Replica {
            config,
            acceptor,
            learner,
            election: _, // timers
            leadership,
            voting,
            heard,
            now,
            applied,
            state_check: _,       // rides on heartbeats
            snapshot_coverage: _, // of witnesses, whose logs are trimmed
            has_leader,
            leaving_due: _,
            receiving: _,
            steps: _,
            recorded,
            mark_due: _,
            heard_due: _,
        } = self;
        let (node, learner, office) =
            (config.node, learner.search_key(*now), leadership.search_key());
        // This matters only to nodes that have left.
        let has_leader = *has_leader && config.configuration() > 0;
        let others = format!("{voting:?} {heard:?} {has_leader}");
        format!("{node} {applied} {recorded} {acceptor:?} {learner} {office} {others}")
    }

    fn on_message(&mut self, envelope: Envelope, fx: &mut Effects) {
        let from = envelope.from;
        if envelope.to != self.config.node || !envelope.message.is_valid() {
            return;
        }
        if self.is_founding() {
            return self.on_founding_message(from, envelope.message, fx);
        }
        if self.is_of_later_members(from, &envelope.message, fx) {
            return;
        }
        let is_heard =
            self.config.is_member(from) || self.hears_outsider(from, &envelope.message, fx);
        if !is_heard {
            return;
        }
        self.check_sender(from, &envelope.message, fx);
        if let Message::Canvass(canvass) = &envelope.message
            && !self.may_vote()
        {
            return self.on_canvass_without_vote(from, canvass, fx);
        }
        if !self.may_vote() && voting::is_for_voters(&envelope.message) {
            return;
        }
        match envelope.message {
            Message::Prepare(prepare) => self.on_prepare(from, &prepare, fx),
            Message::Promise(promise) => self.on_promise(from, promise, fx),
            Message::Preempted(preempted) => self.on_preempted(from, &preempted, fx),
            Message::Accept(accept) => self.on_accept(from, accept, fx),
            Message::Accepted(accepted) => self.on_accepted(from, &accepted, fx),
            Message::Resend(resend) => self.on_resend(from, &resend, fx),
            Message::Decide(decide) => self.on_watermark(decide.ballot, decide.watermark, fx),
            Message::Heartbeat(heartbeat) => self.on_heartbeat(from, &heartbeat, fx),
            Message::Echo(echo) => self.on_echo(from, &echo, fx),
            Message::Canvass(canvass) => self.on_canvass(from, &canvass, fx),
            Message::CanvassAnswer(answer) => self.on_canvass_answer(from, &answer, fx),
            Message::CatchUpAsk(ask) => self.on_catch_up_ask(from, &ask, fx),
            Message::CatchUp(chunk) => self.on_catch_up(from, chunk, fx),
            Message::Transfer(Transfer { body }) => fx.notify(Notice::Transfer(from, body)),
            Message::Pledged(pledged) => self.on_pledged(from, &pledged, fx),
            Message::Recall(recall) => self.on_recall(from, &recall, fx),
            Message::Recollection(it) => self.on_recollection(from, &it, fx),
            Message::Rejoin(rejoin) => self.on_rejoin(from, &rejoin, fx),
            Message::Testimony(testimony) => self.on_testimony(from, testimony, fx),
            Message::Holds(holds) => self.on_holds(from, &holds, fx),
            Message::Handover(handover) => self.on_handover(from, &handover, fx),
            Message::HoldsAmong(among) => self.on_holds_among(from, &among, fx),
            Message::Removed(removed) => self.on_removed(&removed, fx),
            Message::ForkCheck(check) => self.on_fork_check(from, &check, fx),
            Message::LinkProbe(probe) => self.on_link_probe(from, probe, fx),
        }
    }

    fn on_prepare(&mut self, from: NodeId, prepare: &Prepare, fx: &mut Effects) {
        let ballot = prepare.ballot;
        if ballot.node != from || !self.admit_owner(ballot, fx) {
            return;
        }
        self.hear_pledges(from, ballot.incarnation, prepare.pledges);
        let decided = self.learner.decided();
        if self.acceptor.on_prepare(&self.config, from, ballot, decided, fx) {
            self.election.on_promised(&self.config, ballot, self.now);
            self.yield_to_promise(fx);
        }
    }

    fn on_accept(&mut self, from: NodeId, accept: Accept, fx: &mut Effects) {
        let ballot = accept.run.ballot;
        if ballot.node != from || !self.admit_owner(ballot, fx) {
            return;
        }
        self.on_watermark(ballot, accept.watermark, fx);
        let decided = self.learner.decided();
        self.acceptor.on_accept(&self.config, from, accept.run, decided, fx);
        self.yield_to_promise(fx);
    }

    pub(super) fn on_watermark(&mut self, ballot: Ballot, watermark: Slot, fx: &mut Effects) {
        let closed = self.learner.on_watermark(&self.acceptor.state, ballot, watermark, fx);
        if let Some(members) = closed {
            self.on_members(self.learner.decided(), members, fx);
        }
    }

    fn on_heartbeat(&mut self, from: NodeId, heartbeat: &Heartbeat, fx: &mut Effects) {
        let ballot = heartbeat.ballot;
        if ballot.node != from || !self.admit_owner(ballot, fx) {
            return;
        }
        if ballot.configuration() == self.config.configuration() {
            self.leaving_due = self.now + self.config.timing.election_ticks;
        }
        if !self.may_vote() {
            if self.acceptor.promised() <= Some(ballot) {
                // Clients that ask this node learn whom to ask.
                self.election.hear(&self.config, ballot, self.now);
                self.state_check.hear_all(&self.config, &heartbeat.digests);
            }
            self.learner.on_hint(from, heartbeat.decided);
            if self.config.is_learner(self.config.node) {
                self.echo(ballot, heartbeat.round, fx);
            }
            self.ask(Some(from), fx);
            return;
        }
        if self.acceptor.refuses(from, ballot, fx) {
            return;
        }
        if self.leadership.ballot().is_some_and(|mine| mine < ballot) {
            self.step_down(fx);
        }
        self.has_leader = true;
        self.election.on_elected();
        self.election.hear(&self.config, ballot, self.now);
        self.state_check.hear_all(&self.config, &heartbeat.digests);
        self.on_watermark(ballot, heartbeat.watermark, fx);
        if self.acceptor.promised() > Some(ballot) {
            return; // This node has just entered the next configuration.
        }
        self.learner.on_hint(from, heartbeat.decided);
        self.echo(ballot, heartbeat.round, fx);
        self.ask(Some(from), fx);
    }

    fn echo(&self, ballot: Ballot, round: u64, fx: &mut Effects) {
        let echo = Echo {
            ballot,
            round,
            decided: self.learner.decided(),
            seal: self.acceptor.seal(&self.config),
            digest: self.state_check.newest(),
        };
        fx.send_early(ballot.node, echo);
    }

    fn on_catch_up_ask(&mut self, from: NodeId, ask: &CatchUpAsk, fx: &mut Effects) {
        if ask.from > self.learner.decided() && !is_probe(ask.from) {
            self.learner.on_hint(from, ask.from);
        }
        let chunk = self.learner.serve(&self.acceptor.state, ask.from, &self.config.limits);
        let known = chunk.first.plus(chunk.commands.len() as u64);
        fx.send_early(from, chunk);
        if !is_probe(ask.from) {
            self.note_served(from, known, fx);
        }
        // A member that had not entered this configuration could not promise. Now it can.
        let enters = ask.from < self.config.since() && self.config.since() <= known;
        if enters && self.config.is_member(from) {
            self.prepare(from, fx);
        }
    }

    fn on_catch_up(&mut self, from: NodeId, chunk: CatchUp, fx: &mut Effects) {
        // A leader learns from peers only the slots below its first. For its own proposals, a
        // leader counts votes alone, or its watermarks would rest on another leader's ballot.
        let limit = match &self.leadership {
            Leadership::None | Leadership::Campaign(_) => Slot(u64::MAX),
            Leadership::Lead(lead) => lead.first,
        };
        let until = (limit, self.now);
        for members in chunk.commands.iter().filter_map(Command::members) {
            self.meet_all(members, fx);
        }
        let is_news = self.learner.on_catch_up(&mut self.acceptor.state, from, chunk, until, fx);
        self.enter(fx);
        if is_news {
            self.ask(Some(from), fx);
        }
        // A leader that cannot learn the slots below its first must make way for others.
        if self.is_stranded() && !self.is_ready() {
            self.step_down(fx);
        }
    }

    pub(super) fn ask(&mut self, preferred: Option<NodeId>, fx: &mut Effects) {
        let limit = match &self.leadership {
            Leadership::None | Leadership::Campaign(_) => Slot(u64::MAX),
            Leadership::Lead(lead) => lead.first,
        };
        if self.learner.decided() < limit
            && let Some(peer) = self.learner.ask(&self.config, preferred, self.now, fx)
        {
            self.ask_for_values(peer, fx);
        }
    }

    /// Asks a peer for the values after those decided here. A fork stops before it can answer.
    fn ask_for_values(&self, peer: NodeId, fx: &mut Effects) {
        let from = self.learner.decided();
        self.send_fork_check(peer, from, fx);
        fx.send_early(peer, CatchUpAsk { from });
    }

    /// Whether this node knows every value below its decided mark: not if its log was damaged.
    pub(super) fn is_whole(&self) -> bool {
        self.learner.decided() >= self.acceptor.state.mark()
    }

    /// Asks all peers in turn for values that a damaged log has lost, without waiting for a leader.
    /// If the logs of all nodes were damaged, each in another place, no node could lead.
    fn suppose_others_whole(&mut self) {
        if !self.is_whole() {
            let turn = self.now / self.config.timing.heartbeat_ticks;
            let mut others: Vec<NodeId> = self.config.peers().collect();
            if others.is_empty() {
                // The only member can have a learner that follows its log.
                others = self.config.learners();
            }
            let peer = others.get(turn as usize % others.len().max(1)).copied();
            let mark = self.acceptor.state.mark();
            peer.into_iter().for_each(|peer| self.learner.on_hint(peer, mark));
        }
    }

    fn on_reset(&mut self, node: NodeId) {
        self.learner.lose(node);
        match &mut self.leadership {
            Leadership::None => drop(self.election.lose(&self.config, node, self.now)),
            Leadership::Campaign(_) => (),
            Leadership::Lead(lead) => lead.lose(node),
        }
    }

    fn on_tick(&mut self, elapsed: u64, fx: &mut Effects) {
        self.now = self.now.saturating_add(elapsed);
        self.tick_receiving(fx);
        self.tick_voting(fx);
        if self.is_founding() {
            return;
        }
        self.tick_holding(fx);
        self.tick_leaving(fx);
        match &self.leadership {
            Leadership::None => self.tick_following(fx),
            Leadership::Campaign(_) => self.tick_campaigning(fx),
            Leadership::Lead(_) => self.tick_leading(fx),
        }
        self.suppose_others_whole();
        self.ask(self.election.heard(&self.config, self.now), fx);
        if self.now >= self.mark_due && self.acceptor.state.mark() < self.learner.decided() {
            self.acceptor.raise_mark(self.learner.decided(), fx);
            self.mark_due = self.now + self.config.timing.heartbeat_ticks * 2;
        }
        if self.now >= self.heard_due && !self.heard.is_empty() {
            self.write_heard(fx);
            self.heard_due = self.now + self.config.timing.heartbeat_ticks * 2;
        }
    }

    fn on_flush(&mut self, fx: &mut Effects) {
        self.flush(fx);
        // Recording the decided mark costs nothing if there is a commit anyway.
        if self.recorded || fx.is_recording() {
            self.acceptor.raise_mark(self.learner.decided(), fx);
            self.write_heard(fx);
        }
        self.recorded = false;
        self.judge(fx);
    }

    /// Steps down if this node has promised a higher ballot than its own.
    fn yield_to_promise(&mut self, fx: &mut Effects) {
        if self.leadership.ballot().is_some_and(|mine| Some(mine) < self.acceptor.promised()) {
            self.step_down(fx);
        }
    }

    /// Stops leading or campaigning. A node never reuses a ballot: each campaign takes a new one.
    pub(super) fn step_down(&mut self, fx: &mut Effects) {
        if let Leadership::Lead(lead) = std::mem::replace(&mut self.leadership, Leadership::None) {
            for id in lead.pulse.into_reads() {
                fx.notify(Notice::ReadRejected(id, Rejection::NotLeader(None)));
            }
        }
    }
}
