//! Routes each event, each tick, and each notice of the Paxos core to its handler.

use std::sync::Arc;

use super::clients::refusal;
use super::node_message::{Action, NodeMessage};
use super::reads::PendingRead;
use super::reports::OwnStatus;
use super::strangers::{Meeting, Suspicion};
use super::{Error, Event, Node, Output};
use crate::paxos::{
    ClientId, Config, Envelope, Input, Message, NodeId, Notice, Observed, Observer, Rejection, Wal,
};
use crate::rsm::{ArchiveError, StateMachine};

impl<W: Wal, M: StateMachine> Node<W, M> {
    /// Converts an event into actions, or answers it at once.
    pub(super) fn admit(
        &mut self,
        event: Event,
        actions: &mut Vec<Action>,
        outputs: &mut Vec<Output>,
    ) -> Result<(), Arc<ArchiveError>> {
        // Reports bypass the core, so that they wait for no commit and do not count as contact.
        if let Event::Message(envelope) = &event
            && self.on_report(envelope)
        {
            return Ok(());
        }
        match event {
            Event::Message(envelope) => {
                self.inspect_message(&envelope)?;
                actions.push(Input::Message(envelope).into());
            }
            Event::Request(request) => {
                self.admit_request(self.executor.admit(request), actions, outputs);
            }
            Event::Post(request) => {
                self.forward(self.executor.admit(request), None, actions, outputs)
            }
            Event::Query { id, body } => {
                actions.push(self.route_read(PendingRead::Query(id, body)))
            }
            // A deposed leader must not renew a lease, so a keep-alive is confirmed like a read.
            Event::KeepAlive { client, id } => {
                actions.push(self.route_read(PendingRead::Alive(client, id)));
            }
            Event::Lease { id, session } => {
                actions.push(self.route_read(PendingRead::Lease(id, session)));
            }
            Event::End(client) => actions.extend(self.admit_end(client, outputs)),
            Event::Leave(client) => actions.extend(self.admit_leave(client).map(Action::from)),
            Event::Tick { .. } => unreachable!("time passes only with a reading of the clock"),
            Event::Kept(slot, older) => self.on_snapshot_durable(slot, older, outputs)?,
            Event::Speaks(node, protocol) => self.on_protocol(node, protocol),
            Event::Reset(node) => actions.push(Input::Reset(node).into()),
            Event::Skip(count) => actions.push(Input::Skip(count).into()),
            Event::Heal => actions.push(Input::Heal.into()),
            Event::Script(order) => actions.push(Input::Script(order).into()),
            Event::Handover(target) => actions.push(Input::Handover(target).into()),
            Event::Change(members) => actions.push(Input::Change(members).into()),
            Event::Members(at, members) => actions.push(Input::Members(at, members).into()),
        }
        Ok(())
    }

    /// Advances the time of the core and of all components.
    pub(super) fn tick(
        &mut self,
        elapsed: u64,
        actions: &mut Vec<Action>,
        outputs: &mut Vec<Output>,
    ) -> Result<(), Arc<ArchiveError>> {
        self.now = self.now.saturating_add(elapsed);
        actions.push(Input::Tick { elapsed }.into());
        self.leasing.tick(self.now);
        self.clocks.tick(elapsed);
        self.time_checks.tick(elapsed, &self.executor);
        self.peers.reports.tick(elapsed, self.replica.config());
        self.peers.contact.tick(self.now, self.replica.leader().is_some());
        self.limits.update_space(&self.replica, &self.peers);
        self.tick_log();
        self.tick_transfer(actions)?;
        actions.extend(self.relearn_spilled()?);
        actions.extend(self.tick_cut_history()?);
        if self.replica.config().timing.watches_disk {
            actions.extend(self.watch_disk(elapsed).map(Action::from));
        }
        self.tick_repairs(actions, outputs)?;
        self.cover_lost_slots()
    }

    /// Records a reading of this node's wall clock.
    pub(super) fn on_clock(&mut self, clock_ms: u64) {
        self.executor.machine().set_clock(clock_ms);
        // The peers extrapolate this clock from its last report, which a jump makes wrong.
        if self.clocks.set(clock_ms) {
            self.peers.reports.expire_timer();
        }
        self.clocks.update(self.replica.config(), &self.peers);
    }

    /// Records the report in a peer's message. Returns false for any other message.
    pub(super) fn on_report(&mut self, envelope: &Envelope) -> bool {
        let is_report = self.peers.reports.on_message(envelope, self.now);
        if is_report {
            self.clocks.update(self.replica.config(), &self.peers);
        }
        is_report
    }

    /// Returns the reports that are due, for the network.
    pub(super) fn due_reports(&mut self) -> Vec<Envelope> {
        let own = OwnStatus {
            clock_ms: self.clocks.own_ms(),
            is_short_of_space: self.limits.is_short_of_space(),
            has_majority_time: self.clocks.has_majority_time(),
        };
        self.peers.reports.take_due(own, self.replica.config(), &self.peers.versions, self.now)
    }

    /// Records the protocol of a connecting peer.
    pub(super) fn on_protocol(&mut self, peer: NodeId, protocol: u16) {
        // A new peer gets a report at once, since it may need it for the majority time.
        if !self.peers.versions.has_connected(peer) {
            self.peers.reports.schedule(peer);
        }
        self.peers.versions.record(peer, protocol);
    }

    /// Records the newest version of the service that a connecting peer knows.
    pub(super) fn on_version(&mut self, peer: NodeId, newest: u32) {
        self.versions.record(peer, newest);
        self.peers.contact.on_message(peer);
    }

    /// Restarts the timeouts for a peer, because a part of a long message from it has arrived.
    pub(super) fn on_receiving(&mut self, from: NodeId) {
        self.peers.contact.on_message(from);
        self.replica.on_partial_message(from);
        self.transfers.on_partial_message(from, self.now);
    }

    /// Records whether this node's disk is almost full, and reports that to the others at once.
    pub(super) fn on_space(&mut self, is_short: bool) {
        self.limits.set_short_of_space(is_short);
        self.peers.reports.expire_timer();
        self.limits.update_space(&self.replica, &self.peers);
    }

    /// Advances the [eviction](super::evictions) of abandoned sessions, if a sample is due.
    pub(super) fn sample_clients(&mut self, connected: impl FnOnce() -> Vec<ClientId>) {
        let config = self.replica.config();
        if !self.evictions.take_sample_due(self.now, config) {
            return;
        }
        let connected = connected();
        let bounds = self.limits.session_bounds;
        self.evictions.on_sample(&connected, &self.replica, &self.executor, bounds);
        for (to, message) in self.evictions.messages(connected, config, &self.peers.versions) {
            self.pending_inputs.push(Input::Transfer(to, NodeMessage::Clients(message).encode()));
        }
    }

    /// Withholds the vote of an empty store that has met a node of another cluster, and stops it
    /// once that is evidence of a lost store. See [`strangers`](super::strangers).
    pub(super) fn on_stranger(
        &mut self,
        stranger: NodeId,
        meeting: Meeting,
    ) -> Result<(), Error<W::Error>> {
        let &Config { node, members, .. } = self.replica.config();
        let suspicion = self.strangers.on_stranger(stranger, meeting, members, self.now);
        if suspicion != Suspicion::None {
            self.replica.require_confirmation();
        }
        let is_emptied = suspicion == Suspicion::Confirmed && self.replica.is_empty_first_store();
        let has_grown = matches!(meeting, Meeting::Call { is_reconfigured: true, .. })
            && self.replica.is_unused_cluster_of_one(self.is_from_member);
        if is_emptied || has_grown {
            return Err(Error::Unadmitted { node, by: stranger, members });
        }
        Ok(())
    }

    /// Shows a message to the components, before the core handles it.
    fn inspect_message(&mut self, envelope: &Envelope) -> Result<(), ArchiveError> {
        let from = envelope.from;
        self.peers.contact.on_message(from);
        // The peers' trims help a transfer to decide whether this node may drop its old state.
        if let Message::CatchUp(chunk) = &envelope.message {
            self.transfers.on_catch_up(from, chunk, self.replica.decided());
        }
        if let Message::CatchUpAsk(ask) = &envelope.message {
            // This node retains its log for a receiver of its snapshot. The request restarts the
            // receiver's timeout, and releases the slots that it no longer needs.
            self.transfers.on_catch_up_ask(from, ask.from, self.now);
            // The core reads no files, so it gets any spilled commands ahead of the request.
            let archive = self.executor.archive();
            let spilled = self.compaction.serve_spilled(ask.from, &self.replica, archive)?;
            if let Some(spilled) = spilled {
                self.replica.serve_trimmed(from, ask.from, spilled);
            }
        }
        Ok(())
    }

    /// Handles the notices of the Paxos core, such as decisions, and returns the resulting actions.
    pub(super) fn on_notices(
        &mut self,
        notices: Vec<Notice>,
        outputs: &mut Vec<Output>,
    ) -> Result<Vec<Action>, Error<W::Error>> {
        let node = self.replica.config().node;
        let mut actions = Vec::new();
        let mut firsts = Vec::new();
        let mut posted = Vec::new();
        let mut ends = Vec::new();
        let mut has_proposed = false;
        let held_snapshots = self.held_snapshots.len();
        for notice in notices {
            match notice {
                // The snapshot that this node has started with already includes the slot.
                Notice::Decided(slot, _) if slot < self.replica.startup_snapshot_end() => (),
                Notice::Decided(slot, command) => {
                    assert!(!self.replica.lacks_state(), "nothing is applied to a dropped state");
                    self.observer.hear(Observed::Decided(slot));
                    self.apply_decided(slot, command, outputs)?;
                }
                Notice::Queued(client, number) => outputs.push(Output::Queued(client, number)),
                Notice::Rejected(client, number, why) => {
                    outputs.push(Output::Rejected(client, number, refusal(why)));
                }
                Notice::ReadReady(read, index) => {
                    // Decided commands wait while another node's snapshot is written to disk, or a
                    // cut needs a repair. The state would then give a stale answer.
                    let is_late = self.executor.applied() < index;
                    assert!(
                        !is_late || self.transfers.is_installing() || self.executor.is_stalled(),
                        "a read sees all up to its index"
                    );
                    // The service could not answer every query of its clients yet.
                    let is_early =
                        self.versions.is_floor_due(self.replica.config(), &self.executor);
                    let rejection = (is_late || is_early).then_some(Rejection::Busy);
                    actions.extend(self.finish_read(read, rejection, outputs));
                }
                Notice::ReadRejected(read, why) => {
                    actions.extend(self.finish_read(read, Some(why), outputs));
                }
                Notice::Stranded(peer) => self.on_stranded(peer),
                Notice::Transfer(from, body) => match NodeMessage::decode(&body) {
                    Some(NodeMessage::TransferMessage(message)) => {
                        self.on_transfer_message(from, message, &mut actions)?;
                    }
                    Some(NodeMessage::Repair(message)) => {
                        self.on_repair_message(from, message, &mut actions, outputs)?;
                    }
                    Some(NodeMessage::Post(request)) => posted.push(request),
                    Some(NodeMessage::First(first)) => firsts.push(first),
                    Some(NodeMessage::End(client)) => ends.push(client),
                    Some(NodeMessage::ForwardedQuery(id, query)) => {
                        let read = PendingRead::Follower(from, id, query);
                        actions.push(self.reads.start(read).into());
                    }
                    Some(NodeMessage::Response(id, response)) => {
                        self.reads.on_response(id, response, self.replica.config());
                    }
                    Some(NodeMessage::WantSnapshot) => has_proposed |= self.propose_snapshot(),
                    Some(NodeMessage::Clients(message)) => self.evictions.on_message(from, message),
                    // Reports are taken out before the core. A message that cannot be decoded is
                    // from a later release, and counts as lost.
                    Some(NodeMessage::Report(_)) | None => (),
                },
                Notice::Moved(peer, address) => outputs.push(Output::Moved(peer, address)),
                Notice::Rejoined => outputs.push(Output::Rejoined),
                Notice::Differs(difference) => outputs.push(Output::Differs(difference)),
                Notice::Members(at, members) => outputs.push(Output::Members(at, members)),
                // After each of these, a vote or an answer of this node could be wrong.
                Notice::Replaced(_) => return Err(Error::Replaced(node)),
                Notice::Forgot { by, told, held } => {
                    return Err(Error::Forgot { node, by, told, held });
                }
                Notice::Unadmitted { by, .. } => {
                    let members = self.replica.config().members;
                    return Err(Error::Unadmitted { node, by, members });
                }
                Notice::Stop(difference) => return Err(Error::Differs(Box::new(difference))),
                Notice::Removed(since) => return Err(Error::Removed { node, since }),
            }
        }
        let passed = self.executor.take_checkpoints();
        // Before the proposals: a new leader cannot propose until it has applied enough.
        self.replica.record_applied(self.executor.applied(), passed);
        self.leasing.track(&self.replica, &self.executor);
        has_proposed |= self.propose_due_commands();
        // Forwarded requests come last. The commands applied above may include them, and a request
        // that is in neither the session table nor the core's queue would be proposed again.
        for first in firsts {
            self.admit_first(first, &mut actions, outputs);
        }
        for request in posted {
            self.admit_request(request, &mut actions, outputs);
        }
        // A node that no longer leads drops an end. Forwarding it again could make a loop, and the
        // client retries.
        if self.replica.is_leading() {
            for client in ends {
                actions.extend(self.admit_end(client, outputs));
            }
        }
        self.answer_forwarded(outputs);
        // Any batch of actions ends with a flush. Without one, the commands would wait for a tick,
        // and a new snapshot would not wait for its decided mark.
        let has_new_snapshot = self.held_snapshots.len() > held_snapshots;
        if (has_proposed || has_new_snapshot) && actions.is_empty() {
            actions.push(Input::Flush.into());
        }
        Ok(actions)
    }

    /// Proposes the activation of the floor, if that is due. A leader can become ready and accept a
    /// request in one batch, before it has had a chance to propose its own commands.
    pub(super) fn propose_floor(&mut self) {
        let Node { replica, executor, peers, versions, .. } = self;
        if versions.is_floor_due(replica.config(), executor)
            && let Ok(mut proposer) = replica.proposer()
            && let Some(activation) =
                versions.due_activation(proposer.ballot(), proposer.replica(), executor, peers)
        {
            proposer.propose(activation);
        }
    }

    /// Proposes the commands that a leader issues by itself. Returns whether any was due.
    fn propose_due_commands(&mut self) -> bool {
        let Node { replica, executor, peers, clocks, .. } = self;
        // Each command stays due, for a later step or for the next leader.
        let Ok(mut proposer) = replica.proposer() else { return false };
        let ballot = proposer.ballot();
        let replica = proposer.replica();
        let config = replica.config();
        let time_ms = clocks.time_ms();
        let mut commands = self.leasing.due_commands(ballot, replica, executor);
        commands.extend(clocks.set_back_after_restore(ballot, config, executor, &peers.reports));
        // The first check ends the cuts by log time alone, so it precedes a wake-up for one.
        commands.extend(self.time_checks.due_check(time_ms, ballot, executor));
        // Only a confirmed leader: one that is cut off would queue wake-ups that its successor has
        // already decided.
        if let Some(deadline_ms) = executor.deadline()
            && self.leasing.confirmed_ballot(replica).is_some()
        {
            commands.extend(self.deadlines.due_wakeup(deadline_ms, time_ms, ballot));
        }
        commands.extend(self.versions.due_activation(ballot, replica, executor, peers));
        let is_any_due = !commands.is_empty();
        commands.into_iter().for_each(|command| proposer.propose(command));
        is_any_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::testing::{TestCluster, request};
    use crate::paxos::{Limits, Slot};
    use crate::rsm::machine::Stateless;

    /// Fails if a hole is filled only after a decision above it, for which this one leaves no room.
    /// Also fails if it is filled while no command waits.
    #[test]
    fn a_request_gets_past_a_hole_that_fills_the_window() {
        let mut cluster = TestCluster::new(100);
        (0..3).for_each(|id| cluster.start(id, Stateless, None));
        cluster.run(1000);
        let leader = cluster.node(0).leader().expect("a leader").0;
        let window = Limits::default().window_slots;
        cluster.handle(leader, Event::Skip(window));
        cluster.run(200);
        assert_eq!(cluster.node(leader).replica.holes().len(), 1);
        cluster.call(request(1, 1, "hello"), 200);
        assert!(cluster.node(leader).applied() > Slot(window));
    }
}
