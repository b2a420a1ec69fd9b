//! The replica: one node's consensus state machine.
//!
//! [`Replica::step`] never fails and never blocks, and its effects depend only on the previous
//! steps. Stale or invalid input is ignored; a broken invariant panics. Durable state changes only
//! through [`Effects::record`].
//!
//! This file dispatches inputs and implements the follower: promise, accept, learn. `election` adds
//! pre-vote and phase 1; `leader::leading` adds phase 2.

pub(super) mod acceptor;
mod idle;
pub(super) mod learner;
pub(super) mod proposer;
mod reconfiguration;
pub(super) mod scripted;
mod snapshot_ahead;
mod snapshot_source;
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
use super::election::restart::Restarts;
use super::leader::Leadership;
use super::members::Members;
use super::message::{
    Accept, CatchUp, CatchUpAsk, Digest, Echo, Envelope, Heartbeat, Message, Prepare, Transfer,
};
use super::notice::{Notice, ReadId, Rejection};
use super::probe::is_probe;
use super::state_check::StateCheck;
use super::stores::dispute::Dispute;
use super::stores::voting::{self, VotingState};
use acceptor::Acceptor;
use learner::Learner;
use scripted::{Script, ScriptOrder};
use snapshot_ahead::StartupSnapshot;
use trimming::{Dropping, SnapshotCoverage};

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
    /// Queues a command that the leader itself issues. Ignored unless this node [is
    /// ready](Replica::is_ready), and lost if its ballot ends first. A `Node` needs no such input.
    Own(Command),
    /// A linearizable read arrived.
    Read(ReadId),
    /// The connection from a peer broke. If that peer was the leader, the election starts earlier.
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
    /// Fills the slots that `Skip` left empty with no-ops.
    Heal,
    /// Removes everything below this slot from the log. Durable snapshots cover the removed slots.
    Trim(Slot),
    /// A peer's snapshot of all slots below this one is durable here and has been applied. On a
    /// witness, the input means that the other members hold the snapshot.
    Install(Slot),
    /// A snapshot of all slots below this one is durable here, with its archive. A newer snapshot
    /// is durable too, so losing one of the two is harmless.
    Hold(Slot),
    /// Sends a body that the core does not interpret to a peer. A `Node` needs no such input.
    Transfer(NodeId, Bytes),
    /// A client has disconnected for good. The leader ends the client's session together with the
    /// next request that it proposes. Every member must support [`Command::RequestAfter`].
    Left(ClientId),
    /// Transfers leadership to this peer. Ignored if this node does not lead.
    Handover(NodeId),
    /// Proposes these members as the next configuration. Ignored unless this node is a ready leader
    /// without holes, a handover or another change, and their number is the next one.
    Change(Members),
    /// A peer or the operator reports that these members decide all slots from the given one on.
    Members(Slot, Members),
    /// The leader switches the hash function together with the next request that it proposes.
    /// Every member must support [`Command::SwitchHash`].
    SwitchHash,
    /// An order that takes the place of a timeout in a scripted cluster.
    Script(ScriptOrder),
}

/// One node's consensus state machine: acceptor, learner, and possibly candidate or leader.
#[derive(Clone, Debug)]
pub struct Replica {
    pub(super) config: Config,
    pub(super) acceptor: Acceptor,
    pub(super) learner: Learner,
    pub(super) election: Election,
    pub(super) restarts: Restarts,
    pub(super) script: Script,
    pub(super) leadership: Leadership,
    pub(super) voting: VotingState,
    pub(super) disputes: BTreeMap<NodeId, Dispute>,
    /// Counts of promises and votes that peers have reported, and that are not yet in the log.
    pub(super) peer_commitments: BTreeMap<NodeId, (Incarnation, u64)>,
    /// The number of ticks since the start.
    pub(super) now: u64,
    /// The `Node` has applied all slots below this one.
    pub(super) applied: Slot,
    pub(super) state_check: StateCheck,
    pub(super) snapshot_coverage: SnapshotCoverage,
    dropping: Dropping,
    startup_snapshot: StartupSnapshot,
    /// Whether the current configuration is known to have had a leader. If so, a majority of its
    /// members knows all earlier slots, and the removed nodes are no longer needed.
    pub(super) has_leader: bool,
    /// The time at which this node next polls the members, in case it was removed.
    pub(super) removal_poll_due: u64,
    /// The peers from which a part of a message has arrived since the last tick.
    pub(super) receiving: BTreeSet<NodeId>,
    steps: u64,
    /// Whether a record was written since the last flush. The decided mark can share that commit.
    recorded: bool,
    mark_due: u64,
    commitments_due: u64,
}

impl Replica {
    /// Restarts a replica from the state on its disk.
    #[must_use]
    pub fn recover(config: Config, state: AcceptorState) -> Replica {
        // The log may name newer members than the caller knows, and only these form quorums.
        let config = config.with_members_of(&state).bounded();
        Replica {
            // Votes above the mark may be undecided, and a damaged log lacks values below it.
            learner: Learner::new(state.known()),
            election: Election::new(&config, state.promised(), 0),
            restarts: Restarts::new(&config, &state),
            script: Script::default(),
            applied: state.known(),
            voting: VotingState::at_start(&config, &state),
            disputes: BTreeMap::new(),
            peer_commitments: BTreeMap::new(),
            acceptor: Acceptor { state },
            leadership: Leadership::None,
            now: 0,
            state_check: StateCheck::default(),
            snapshot_coverage: SnapshotCoverage::default(),
            dropping: Dropping::default(),
            startup_snapshot: StartupSnapshot::default(),
            has_leader: false,
            removal_poll_due: config.timing.election_ticks,
            receiving: BTreeSet::new(),
            steps: 0,
            recorded: false,
            mark_due: 0,
            commitments_due: 0,
            config,
        }
    }

    /// Handles one input. Returns the records to write, the messages to send and the notices.
    ///
    /// # Panics
    ///
    /// If a bug breaks an invariant of this replica. Invalid messages are ignored.
    pub fn step(&mut self, input: Input) -> Effects {
        let mut fx = self.next_effects();
        // The store may have lost votes or been replaced, so no answer of it may count any more.
        if self.is_stopped() {
            return fx;
        }
        let decided = self.learner.decided();
        let is_flush = matches!(input, Input::Flush);
        match input {
            Input::Message(envelope) => self.on_message(envelope, &mut fx),
            Input::Propose { request, applied } => self.on_propose(request, applied, &mut fx),
            Input::Own(command) => self.on_own(command),
            Input::Read(id) => self.on_read(id, &mut fx),
            Input::Reset(node) => self.on_reset(node),
            Input::Tick { elapsed } => self.on_tick(elapsed, &mut fx),
            Input::Flush => self.on_flush(&mut fx),
            Input::Skip(count) => self.on_skip(count),
            Input::Heal => self.fill_holes(&mut fx),
            Input::Script(order) => self.on_script_order(order),
            Input::Trim(below) => self.on_trim(below, &mut fx),
            Input::Install(below) => self.on_install(below, &mut fx),
            Input::Hold(below) => self.on_hold(below, &mut fx),
            Input::Transfer(to, body) => fx.send(to, Transfer { body }),
            Input::Handover(successor) => self.begin_handover(successor),
            // A step has no result. Its caller learns the outcome from `is_changing`.
            Input::Change(members) => _ = self.begin_change(members),
            // A founding store may be a wiped volume. It takes on no state until it is confirmed.
            Input::Members(..) if self.is_founding() => (),
            Input::Members(at, members) => self.on_members(at, members, &mut fx),
            Input::Left(client) => {
                if let Some(intake) = self.leadership.intake_mut() {
                    intake.record_left(client);
                }
            }
            Input::SwitchHash => {
                if let Some(intake) = self.leadership.intake_mut() {
                    intake.switch_hash();
                }
            }
        }
        // A flush ends the batch of steps that share one commit.
        self.recorded = !is_flush && (self.recorded || fx.is_recording());
        // No later step will run, so this is the last chance to reject the waiting reads.
        if self.is_stopped() {
            self.step_down(&mut fx);
        }
        assert!(self.learner.decided() >= decided, "R4: decided slots only grow");
        assert!(self.leadership.ballot() <= self.acceptor.promised(), "own ballot is promised");
        fx
    }

    /// Counts a step, and returns its empty effects.
    fn next_effects(&mut self) -> Effects {
        let fx = Effects::of_step(self.config.node, self.steps);
        self.steps += 1;
        fx
    }

    /// Returns the effect of sending a message of the layer above, which changes nothing here. The
    /// message keeps its place among those of the steps, and waits for the same commit.
    pub(crate) fn send_opaque(&mut self, to: NodeId, body: Bytes) -> Effects {
        let mut fx = self.next_effects();
        if !self.is_stopped() {
            fx.send(to, Transfer { body });
        }
        fx
    }

    /// Returns the effect of writing the decided mark now, instead of with the next commit.
    pub(crate) fn persist_mark(&mut self) -> Effects {
        let mut fx = self.next_effects();
        if !self.is_stopped() {
            self.acceptor.raise_mark(self.learner.decided(), &mut fx);
        }
        fx
    }

    /// Records that the `Node` has applied all slots below `applied`, with these state hashes.
    pub fn record_applied(&mut self, applied: Slot, passed: impl IntoIterator<Item = Digest>) {
        self.applied = applied;
        passed.into_iter().for_each(|digest| self.state_check.record_own(digest));
        if let Some(intake) = self.leadership.intake_mut() {
            intake.record_applied(applied);
        }
    }

    /// A fingerprint for the model checker: replicas with equal keys behave alike. The key omits
    /// clocks, timers and heartbeats. It is therefore valid only in runs without heartbeats,
    /// echoes, pre-votes and reads, and only if each tick is longer than all timers.
    #[cfg(feature = "sim")]
    pub(crate) fn search_key(&self) -> String {
        let Replica {
            config,
            acceptor,
            learner,
            election: _, // timers
            restarts: _, // affect only pre-votes
            script: _,   // no search is scripted
            leadership,
            voting,
            disputes: _, // no search has copies of a store
            peer_commitments,
            now,
            applied,
            state_check: _,       // rides on heartbeats
            snapshot_coverage: _, // of witnesses, whose logs are trimmed
            dropping: _,          // no search drops its snapshots
            startup_snapshot: _,  // no search has snapshots
            has_leader,
            removal_poll_due: _,
            receiving: _,
            steps: _,
            recorded,
            mark_due: _,
            commitments_due: _,
        } = self;
        let node = config.node;
        let learner = learner.search_key(*now);
        let role = leadership.search_key();
        // `has_leader` affects only removed nodes, and the first configuration has none.
        let has_leader = *has_leader && config.configuration() > 0;
        let others = format!("{voting:?} {peer_commitments:?} {has_leader}");
        format!("{node} {applied} {recorded} {acceptor:?} {learner} {role} {others}")
    }

    fn on_message(&mut self, envelope: Envelope, fx: &mut Effects) {
        let from = envelope.from;
        // The handlers below rely on valid ballots and slots, and could panic on others.
        if envelope.to != self.config.node || !envelope.message.is_valid() {
            return;
        }
        if self.is_founding() {
            // The store may be a wiped volume, so it takes part in nothing but its own check.
            return self.on_founding_message(from, envelope.message, fx);
        }
        if self.is_disputed(from, &envelope.message) {
            return;
        }
        // Before the test for membership: the sender may have joined in a change that this node has
        // missed.
        if self.catch_up_if_later(from, &envelope.message, fx) {
            return;
        }
        // The promises and votes of a non-member must never count towards a quorum.
        let is_admitted =
            self.config.is_member(from) || self.admit_non_member(from, &envelope.message, fx);
        if !is_admitted {
            return;
        }
        if let Message::Recall(_) | Message::Rejoin(_) | Message::Canvass(_) = envelope.message {
            self.election.doubt(from);
        }
        // Before the answer, so that a forked peer takes no decided value.
        self.send_fork_check_if_due(from, &envelope.message, fx);
        // Even without a vote, this node must learn from a pre-vote that it is behind.
        if let Message::Canvass(request) = &envelope.message
            && !self.may_vote()
        {
            return self.on_pre_vote_as_non_voter(from, request, fx);
        }
        // This store may lack promises, votes or slots that its answer would have to report.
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
            Message::Canvass(request) => self.on_pre_vote(from, &request, fx),
            Message::CanvassAnswer(answer) => self.on_pre_vote_answer(from, &answer, fx),
            Message::CatchUpAsk(ask) => self.on_catch_up_ask(from, &ask, fx),
            Message::CatchUp(chunk) => self.on_catch_up(from, chunk, fx),
            Message::Transfer(Transfer { body }) => fx.notify(Notice::Transfer(from, body)),
            Message::Pledged(report) => self.on_commitment_report(from, &report, fx),
            Message::Recall(recall) => {
                self.on_recall(from, &recall, fx);
                self.on_peer_restart(from, &recall, fx);
            }
            Message::Recollection(it) => self.on_rollback_report(from, &it, fx),
            Message::Rejoin(rejoin) => self.on_rejoin(from, &rejoin, fx),
            Message::Testimony(response) => self.on_recovery_response(from, response, fx),
            Message::Holds(holds) => self.on_holds(from, &holds, fx),
            Message::Handover(handover) => self.on_handover(from, &handover, fx),
            Message::HoldsAmong(among) => self.on_holds_among(from, &among, fx),
            Message::Removed(removed) => self.on_removed(&removed, fx),
            Message::ForkCheck(check) => self.on_fork_check(from, &check, fx),
            Message::ForkProbe(probe) => self.on_fork_probe(from, &probe, fx),
            Message::LinkProbe(probe) => self.on_link_probe(from, probe, fx),
        }
    }

    fn on_prepare(&mut self, from: NodeId, prepare: &Prepare, fx: &mut Effects) {
        let ballot = prepare.ballot;
        // Only its owner may use a ballot (L1), and a replaced store that still runs must not lead.
        if ballot.node != from || !self.admit_owner(ballot, fx) {
            return;
        }
        self.on_commitments(from, ballot.incarnation, prepare.pledges);
        if !self.may_support_candidates() {
            return;
        }
        let decided = self.learner.decided();
        if self.acceptor.on_prepare(&self.config, from, ballot, decided, fx) {
            // The candidate needs time to finish. A rival campaign would undo its work.
            self.election.on_promised(&self.config, ballot, self.now);
            self.step_down_if_preempted(fx);
        }
    }

    fn on_accept(&mut self, from: NodeId, accept: Accept, fx: &mut Effects) {
        let ballot = accept.run.ballot;
        // As for a Prepare: only the current store of its owner may use a ballot.
        if ballot.node != from || !self.admit_owner(ballot, fx) {
            return;
        }
        // A vote tells the others that this replica has a state, so that they may drop theirs.
        if self.lacks_state() {
            return;
        }
        self.on_watermark(ballot, accept.watermark, fx);
        let decided = self.learner.decided();
        self.acceptor.on_accept(&self.config, from, accept.run, decided, fx);
        // A vote raises the promise too, even if the ballot's Prepare never arrived here.
        self.step_down_if_preempted(fx);
    }

    pub(super) fn on_watermark(&mut self, ballot: Ballot, watermark: Slot, fx: &mut Effects) {
        // There is nothing to apply a decided command to.
        if self.lacks_state() {
            return;
        }
        // The ballot need not be the promised one: a decision holds even if its leader is deposed.
        let closed = self.learner.on_watermark(&self.acceptor.state, ballot, watermark, fx);
        if let Some(members) = closed {
            self.on_members(self.learner.decided(), members, fx);
        }
    }

    fn on_heartbeat(&mut self, from: NodeId, heartbeat: &Heartbeat, fx: &mut Effects) {
        let ballot = heartbeat.ballot;
        // As for a Prepare: only the current store of its owner may use a ballot.
        if ballot.node != from || !self.admit_owner(ballot, fx) {
            return;
        }
        // The leader still counts this node in, so there is no need to ask about a removal.
        if ballot.configuration() == self.config.configuration() {
            self.removal_poll_due = self.now + self.config.timing.election_ticks;
        }
        if !self.may_vote() {
            return self.on_heartbeat_as_non_voter(from, heartbeat, fx);
        }
        // An echo would let a deposed leader confirm a stale read.
        if self.acceptor.refuses(from, ballot, fx) {
            return;
        }
        // A quorum has promised the higher ballot, so this node's own can decide nothing new.
        if self.leadership.ballot().is_some_and(|mine| mine < ballot) {
            self.step_down(fx);
        }
        // Unlike a Prepare, a heartbeat proves that a campaign has succeeded.
        self.has_leader = true;
        self.election.on_elected();
        self.election.on_leader_contact(&self.config, ballot, self.now);
        self.state_check.on_leader_digests(&self.config, &heartbeat.digests);
        self.on_watermark(ballot, heartbeat.watermark, fx);
        // The watermark may have decided a reconfiguration, which ends the sender's ballot.
        if self.acceptor.promised() > Some(ballot) {
            return;
        }
        // Only a hint: a slot counts as decided here once this node has its value.
        self.learner.on_hint(from, heartbeat.decided);
        self.send_echo(ballot, heartbeat.round, fx);
        self.request_catch_up(Some(from), fx);
    }

    /// Follows the leader without a vote. Such a node gets its decisions by catch-up.
    fn on_heartbeat_as_non_voter(&mut self, from: NodeId, heartbeat: &Heartbeat, fx: &mut Effects) {
        let ballot = heartbeat.ballot;
        // Remember the leader in order to redirect clients, unless it is known to be deposed.
        if self.acceptor.promised() <= Some(ballot) {
            self.election.on_leader_contact(&self.config, ballot, self.now);
            // The leader may belong to a fork, whose hashes would stop this node before a dispute.
            if !self.is_in_rollback_check() {
                self.state_check.on_leader_digests(&self.config, &heartbeat.digests);
            }
        }
        self.learner.on_hint(from, heartbeat.decided);
        // A learner's echo only reports its progress. A member's echo would confirm reads, although
        // this store may have forgotten a higher promise.
        if self.config.is_learner(self.config.node) {
            self.send_echo(ballot, heartbeat.round, fx);
        }
        self.request_catch_up(Some(from), fx);
    }

    pub(super) fn send_echo(&self, ballot: Ballot, round: u64, fx: &mut Effects) {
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
        // A peer asks from its first undecided slot, so its request can show that it is ahead. The
        // slot of a probe says nothing about its log.
        if ask.from > self.learner.decided() && !is_probe(ask.from) {
            self.learner.on_hint(from, ask.from);
        }
        if self.withholds_log() {
            return;
        }
        let state = &self.acceptor.state;
        let chunk = self.learner.serve(state, from, ask.from, &self.config, self.now);
        let known = chunk.first.plus(chunk.commands.len() as u64);
        fx.send_early(from, chunk);
        // The distant slot of a probe would make a lagging peer look up to date.
        if !is_probe(ask.from) {
            self.on_catch_up_served(from, known, fx);
        }
        // Repeat the Prepare: the catch-up lets this member enter the configuration and promise.
        let enters = ask.from < self.config.since() && self.config.since() <= known;
        if enters && self.config.is_member(from) {
            self.send_prepare(from, fx);
        }
    }

    fn on_catch_up(&mut self, from: NodeId, mut chunk: CatchUp, fx: &mut Effects) {
        // Without a state, a peer's log is of no use: it counts as trimmed, and its snapshot comes.
        if self.lacks_state() {
            chunk.commands.clear();
            chunk.trimmed = chunk.decided;
        }
        let limit = self.catch_up_limit();
        // The stores that a list names must be in the log before the learner records the list.
        for members in chunk.commands.iter().filter_map(Command::members) {
            self.record_stores(members, fx);
        }
        let state = &mut self.acceptor.state;
        let ask_again = self.learner.on_catch_up(state, from, chunk, limit, self.now, fx);
        // The chunk may have ended with a reconfiguration.
        self.enter_configuration(fx);
        if ask_again {
            self.request_catch_up(Some(from), fx);
        }
        // A new leader steps down if its peers have trimmed decided commands that it lacks.
        if self.is_stranded() && !self.is_ready() {
            self.step_down(fx);
        }
    }

    /// The slot below which this node may learn decisions by catch-up.
    fn catch_up_limit(&self) -> Slot {
        match &self.leadership {
            Leadership::None | Leadership::Campaign(_) => Slot(u64::MAX),
            // A leader's own proposals must be decided by votes, or its watermark would depend on
            // another leader's ballot.
            Leadership::Lead(lead) => lead.first,
        }
    }

    /// Pauses the requests for missing decisions, or lets the next tick resume them.
    pub(crate) fn pause_catch_up(&mut self, is_paused: bool) {
        self.learner.is_paused = is_paused;
    }

    #[cfg(feature = "sim")]
    pub(crate) fn is_catch_up_paused(&self) -> bool {
        self.learner.is_paused
    }

    pub(super) fn request_catch_up(&mut self, preferred: Option<NodeId>, fx: &mut Effects) {
        if self.learner.decided() < self.catch_up_limit()
            && let Some(peer) = self.learner.next_source(&self.config, preferred, self.now, fx)
        {
            self.send_catch_up_ask(peer, fx);
        }
    }

    /// Requests missing decisions from a peer. A fork check comes first, so that a fork sends none.
    fn send_catch_up_ask(&self, peer: NodeId, fx: &mut Effects) {
        let from = self.learner.decided();
        self.send_fork_check(peer, from, fx);
        fx.send_early(peer, CatchUpAsk { from });
    }

    /// Whether the log has a command for every slot below the decided mark. Damage can leave gaps.
    pub(super) fn has_complete_log(&self) -> bool {
        self.learner.decided() >= self.acceptor.state.mark()
    }

    /// Marks each peer in turn as a source of the commands that this node's damaged log has lost.
    /// Waiting for a leader could deadlock: if every log is damaged somewhere, no node can lead.
    fn hint_repair_source(&mut self) {
        if self.has_complete_log() {
            return;
        }
        // A learner may have the only intact copy.
        let others: Vec<NodeId> = self.config.peers().chain(self.config.learners()).collect();
        // Any one peer may be down, or may have lost the same slots.
        let turn = self.now / self.config.timing.heartbeat_ticks;
        if let Some(peer) = others.get(turn as usize % others.len().max(1)) {
            self.learner.on_hint(*peer, self.acceptor.state.mark());
        }
    }

    fn on_reset(&mut self, node: NodeId) {
        // The answer to a request in flight is lost with the connection.
        self.learner.abandon_request(node);
        if self.config.is_scripted {
            self.script.on_disconnect(node);
        }
        // Another process may answer next, such as the true peer in place of its clone.
        self.disputes.entry(node).and_modify(|dispute| dispute.confirmed_at = None);
        match &mut self.leadership {
            Leadership::None => self.election.on_disconnect(&self.config, node, self.now),
            // A candidate repeats its Prepare anyway.
            Leadership::Campaign(_) => (),
            Leadership::Lead(lead) => lead.on_disconnect(node),
        }
    }

    fn on_tick(&mut self, elapsed: u64, fx: &mut Effects) {
        self.now = self.now.saturating_add(elapsed);
        // First, so that no timeout below fires for a peer whose bytes are arriving.
        self.tick_receiving(fx);
        self.tick_voting(fx);
        // A founding store neither campaigns nor catches up until it is confirmed.
        if self.is_founding() {
            return;
        }
        self.tick_script(fx);
        self.tick_disputes(fx);
        self.tick_snapshot_report(fx);
        self.tick_dropping(fx);
        self.tick_removal_poll(fx);
        self.election.check_progress(&self.config, self.learner.decided(), self.now);
        match &self.leadership {
            Leadership::None => self.tick_following(fx),
            Leadership::Campaign(_) => self.tick_campaigning(fx),
            Leadership::Lead(_) => self.tick_leading(fx),
        }
        self.hint_repair_source();
        self.request_catch_up(self.election.recent_leader(&self.config, self.now), fx);
        // An idle node has no commit that the mark could share. Without one of its own, the node
        // would have to learn its last slots again after a restart.
        if self.now >= self.mark_due && self.acceptor.state.mark() < self.learner.decided() {
            self.acceptor.raise_mark(self.learner.decided(), fx);
            self.mark_due = self.now + self.config.timing.heartbeat_ticks * 2;
        }
        // Likewise for the peers' counts: if a restart forgot them, a rollback could go unnoticed.
        if self.now >= self.commitments_due && !self.peer_commitments.is_empty() {
            self.record_peer_commitments(fx);
            self.commitments_due = self.now + self.config.timing.heartbeat_ticks * 2;
        }
    }

    fn on_flush(&mut self, fx: &mut Effects) {
        self.flush(fx);
        // Write the decided mark and the peers' counts only if a commit is due anyway.
        if self.recorded || fx.is_recording() {
            self.acceptor.raise_mark(self.learner.decided(), fx);
            self.record_peer_commitments(fx);
        }
        self.check_state(fx);
    }

    /// Steps down if this node has promised a higher ballot than its own.
    fn step_down_if_preempted(&mut self, fx: &mut Effects) {
        // A leader's own acceptor would refuse its proposals. A candidate must stop too, or a late
        // promise could still make it such a leader.
        if self.leadership.ballot().is_some_and(|mine| Some(mine) < self.acceptor.promised()) {
            self.step_down(fx);
        }
    }

    /// Stops leading or campaigning. A node never reuses a ballot: each campaign takes a new one.
    pub(super) fn step_down(&mut self, fx: &mut Effects) {
        if let Leadership::Lead(lead) = std::mem::replace(&mut self.leadership, Leadership::None) {
            // Nothing will answer these reads any more, so their clients must retry elsewhere.
            for id in lead.heartbeats.into_reads() {
                fx.notify(Notice::ReadRejected(id, Rejection::NotLeader(None)));
            }
        }
    }

    /// Compares the new state hashes, and steps down at once if this node has diverged.
    fn check_state(&mut self, fx: &mut Effects) {
        if !self.may_vote() {
            self.state_check.pause_while_behind(self.now);
        }
        for notice in self.state_check.compare_hashes(&self.config, self.now) {
            // A diverged leader would go on giving wrong answers to clients.
            if matches!(notice, Notice::Stop(_)) {
                self.step_down(fx);
            }
            fx.notify(notice);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::config::Timing;
    use crate::paxos::doubles::NullWal;
    use crate::paxos::durable::{Persister, Record};
    use crate::paxos::members::{Change, MemberEntry};

    /// Fails if a node asks only the voters for the slots that its log has lost.
    #[test]
    fn a_corrupted_log_is_requested_from_a_learner_too() {
        let config = Config::new(NodeId(0), Incarnation(1), 2, Timing::from_election(40));
        let learner = MemberEntry {
            id: NodeId(2),
            address: Bytes::new(),
            is_witness: false,
            votes: false,
            store: Incarnation(1),
        };
        let members = Members::first(&config).after(&Change::Learn(learner)).expect("a new ID");
        let state = AcceptorState::replay([
            Record::Members { at: Slot(0), members },
            Record::Lost { below: Slot(3), promised: None, accepted_in: None, pledges: 0 },
            Record::Decided(Slot(3)),
        ]);
        let mut replica = Replica::recover(config, state);
        let mut persister = Persister::new(NullWal);
        let mut asked = BTreeSet::new();
        for _ in 0..400 {
            let effects = replica.step(Input::Tick { elapsed: 1 });
            let released = persister.persist(effects).expect("no disk");
            let is_request = |sent: &&Envelope| matches!(sent.message, Message::CatchUpAsk(_));
            asked.extend(released.messages().iter().filter(is_request).map(|sent| sent.to));
        }
        assert_eq!(asked, [NodeId(1), NodeId(2)].into());
    }
}
