//! Finds nodes whose state has diverged because a bit flipped in their memory.
//!
//! A fault-free reference executor applies the log a second time. At each slot, every node must
//! have the same state as the reference (R3), except the few nodes that suffer bit flips. Such a
//! node is *wrong* until it restarts from a correct snapshot. A wrong node must stop as soon as a
//! majority has reported a different hash. Its earlier answers are not checked, because the fault
//! was still undetectable. Its snapshots are dropped, so that the fault cannot spread.

use std::collections::{BTreeMap, BTreeSet};

use fastrand::Rng;

use super::{Checks, demand};
use crate::node::{self, Event, Output, TransferMessage};
use crate::paxos::invariants;
use crate::paxos::{
    Ballot, Config, Difference, Digest, Echo, Incarnation, Members, Message, NodeId, Slot,
};
use crate::rsm::retention::Causes;
use crate::rsm::{Executor, Flip, Flipped, Rolling, StateMachine};
use crate::sim::faults::scenario::Scenario;
use crate::sim::lock::checks::AppliedSlot;
use crate::sim::report::effects::Effect;
use crate::sim::world::World;
use crate::sim::world::disk::DiskError;
use crate::sim::world::machine::Running;
use crate::sim::world::state_machine::{Freezing, SimStateMachine};
use crate::wire::client::Outcome;

/// The executor that applies the log without faults.
pub(crate) type Reference = Executor<SimStateMachine>;

/// The correct states, and the nodes whose state differs.
pub(crate) struct Divergence {
    rng: Rng,
    /// The nodes whose memory suffers bit flips: a minority of the replicas, and none in most runs.
    victims: BTreeSet<NodeId>,
    /// The probability of a bit flip after an affected node starts.
    share: f64,
    freezing: Freezing,
    reference: Reference,
    /// The slots applied since the last `take_applied`.
    unchecked: Vec<AppliedSlot>,
    /// The first slot after each cut by age alone, by the slot of the cut, until it is checked.
    cuts_by_age: BTreeMap<Slot, Slot>,
    /// The hashes of the correct state after each slot (`states`), and at the slots where nodes
    /// compare their states (`checkpoints`).
    states: BTreeMap<Slot, u64>,
    checkpoints: BTreeMap<Slot, u64>,
    /// For each node: the number of slots it had applied at the last check.
    checked: BTreeMap<NodeId, Slot>,
    wrong: BTreeSet<NodeId>,
    /// The nodes that were already wrong when they started, because their snapshot was wrong.
    from_snapshot: BTreeSet<NodeId>,
    /// Whether any node ever had a wrong state.
    ever: bool,
    /// For each leader: its ballot, and the digests that the echoes of that ballot reported.
    echoes: BTreeMap<NodeId, (Ballot, Echoes)>,
}

/// For each node: the incarnation of its store, and the digest that it reported.
type Echoes = BTreeMap<NodeId, (Incarnation, Digest)>;

/// The digests that a node receives in a turn, and the node's own state before the turn.
#[derive(Default)]
pub(crate) struct ReceivedDigests {
    /// The slot of the node's last checkpoint, if that checkpoint is wrong.
    wrong: Option<Slot>,
    heartbeat: Option<(Ballot, Vec<(NodeId, Digest)>)>,
    leads: Option<Ballot>,
}

/// The number of slots within which a planned bit flip happens.
const FLIP_WINDOW_SLOTS: u64 = 48;

impl Divergence {
    pub(crate) fn new(seed: u64, scenario: &Scenario) -> Divergence {
        let mut rng = Rng::with_seed(seed ^ 0xF11B);
        let share = scenario.process.flips;
        let count = if share > 0.0 { (scenario.replicas() - 1) / 2 } else { 0 };
        let replicas = (0..scenario.members).filter(|node| !scenario.witnesses.contains(node));
        let victims = rng.choose_multiple(replicas, count.into());
        let freezing = match Rng::with_seed(seed ^ 0xF20E).u8(0..4) {
            0 => Freezing::with_hash_in(scenario),
            // A state of this size is hashed at every second checkpoint.
            1 => Freezing::WithoutHash(scenario.checkpoint_slots.saturating_mul(2 << 10)),
            _ => Freezing::Never,
        };
        let reference = Executor::new(SimStateMachine::new(freezing))
            .with_checkpoints(scenario.checkpoint_slots);
        Divergence {
            rng,
            victims: victims.into_iter().map(NodeId).collect(),
            share,
            freezing,
            states: [(Slot(0), hash(&reference))].into(),
            reference,
            unchecked: Vec::new(),
            cuts_by_age: BTreeMap::new(),
            checkpoints: BTreeMap::new(),
            checked: BTreeMap::new(),
            wrong: BTreeSet::new(),
            from_snapshot: BTreeSet::new(),
            ever: false,
            echoes: BTreeMap::new(),
        }
    }

    /// Returns the state machine for a node that starts, perhaps with a planned bit flip.
    pub(crate) fn machine(
        &mut self,
        node: NodeId,
        newest: u32,
        decided: u64,
    ) -> Flipped<SimStateMachine> {
        let has_flip = self.victims.contains(&node) && self.rng.f64() < self.share;
        let flip = has_flip.then(|| Flip {
            at: Slot(
                decided.saturating_sub(FLIP_WINDOW_SLOTS / 2) + self.rng.u64(0..FLIP_WINDOW_SLOTS),
            ),
            bit: self.rng.u8(0..8),
        });
        Flipped::new(SimStateMachine::new(self.freezing).knowing(newest), flip)
    }

    /// Whether the state machines of this run offer frozen views.
    pub(crate) fn freezes(&self) -> bool {
        self.freezing != Freezing::Never
    }

    /// Whether the memory of this node suffers bit flips.
    pub(crate) fn may_diverge(&self, node: NodeId) -> bool {
        self.victims.contains(&node)
    }

    /// Whether bit flips affect only a minority of these replicas, so that comparing hashes reveals
    /// the correct state.
    pub(crate) fn is_outvoted_among(&self, members: &Members) -> bool {
        let replicas = || members.seats.iter().filter(|member| member.votes && !member.is_witness);
        replicas().filter(|member| self.victims.contains(&member.id)).count() * 2
            < replicas().count()
    }

    pub(crate) fn is_wrong(&self, node: NodeId) -> bool {
        self.wrong.contains(&node)
    }

    pub(crate) fn ever(&self) -> bool {
        self.ever
    }

    /// Whether this node has had a wrong state ever since it started.
    pub(crate) fn has_wrong_snapshot(&self, node: NodeId) -> bool {
        self.is_wrong(node) && self.from_snapshot.contains(&node)
    }

    /// Whether the node's last checkpoint was wrong, so that other nodes can detect the divergence.
    pub(crate) fn is_detectable(&self, node: &Running) -> bool {
        let last = node.executor().checkpoint();
        last.is_some_and(|last| self.checkpoints.get(&last.slot) != Some(&last.hash))
    }

    pub(crate) fn on_restart(&mut self, node: &Running, checks: &Checks) {
        let id = node.replica().config().node;
        self.echoes.remove(&id);
        self.checked.remove(&id);
        // If the snapshot reaches beyond a hole in the log, the replica does not yet report the
        // snapshot's slots as decided. The check then waits for the node's first event.
        if node.executor().applied() <= node.replica().decided() {
            self.after(node, checks);
        }
        self.from_snapshot.remove(&id);
        if self.is_wrong(id) {
            self.from_snapshot.insert(id);
        }
    }

    /// Compares a node's state with the correct one after each event.
    pub(crate) fn after(&mut self, node: &Running, checks: &Checks) {
        let (id, executor) = (node.replica().config().node, node.executor());
        // A stalled state is between two slots, and is compared when it reaches the next.
        if executor.is_stalled()
            || self.checked.insert(id, executor.applied()) == Some(executor.applied())
        {
            return;
        }
        self.learn(checks);
        let state = Digest { slot: executor.applied(), hash: hash(executor) };
        let is_known = self.states.contains_key(&state.slot);
        assert!(is_known, "{id} has applied {} slots, more than have been decided", state.slot);
        if self.victims.contains(&id) && self.states.get(&state.slot) != Some(&state.hash) {
            self.ever = true;
            self.wrong.insert(id);
            return;
        }
        self.wrong.remove(&id);
        demand(id, invariants::r3(&mut self.states, state));
        if let Some(last) = executor.checkpoint() {
            demand(id, invariants::r3(&mut self.checkpoints, last));
        }
    }

    fn learn(&mut self, checks: &Checks) {
        for (slot, command) in checks.log_from(self.reference.applied()) {
            if slot != self.reference.applied() {
                return;
            }
            let applied = self.reference.apply(slot, command);
            if self.reference.take_cut_causes() == (Causes { age: true, ..Causes::default() }) {
                self.cuts_by_age.insert(slot, self.reference.archive().first());
            }
            self.unchecked.push(AppliedSlot { slot, command: command.clone(), applied });
            self.states.insert(slot.next(), hash(&self.reference));
        }
        let passed = self.reference.take_checkpoints();
        self.checkpoints.extend(passed.into_iter().map(|digest| (digest.slot, digest.hash)));
    }

    /// Returns the results of applying the slots that were decided since the last call.
    pub(crate) fn take_applied(&mut self, checks: &Checks) -> Vec<AppliedSlot> {
        self.learn(checks);
        std::mem::take(&mut self.unchecked)
    }

    pub(crate) fn take_cuts_by_age(&mut self) -> BTreeMap<Slot, Slot> {
        std::mem::take(&mut self.cuts_by_age)
    }

    pub(crate) fn reference(&self) -> &Reference {
        &self.reference
    }

    /// Records the digests that a node is about to receive in this turn.
    pub(crate) fn record_digests<'a>(
        &mut self,
        node: &Running,
        mut events: impl Iterator<Item = &'a Event> + Clone,
    ) -> ReceivedDigests {
        if self.victims.is_empty() {
            return ReceivedDigests::default();
        }
        let (id, replica) = (node.replica().config().node, node.replica());
        let leads = replica.tenure().map(|tenure| tenure.ballot);
        let mut heartbeats = Vec::new();
        for event in events.clone() {
            let Event::Message(envelope) = event else { continue };
            if let Message::Heartbeat(it) = &envelope.message {
                heartbeats.push((it.ballot, it.digests.clone()));
            }
            if let Message::Echo(echo) = &envelope.message
                && leads == Some(echo.ballot)
                && replica.state().incarnation(envelope.from) == Some(echo.seal.incarnation)
            {
                self.record_echo(id, envelope.from, echo);
            }
        }
        let is_replaced = events.any(|event| matches!(event, Event::Kept(..)));
        let last =
            node.executor().checkpoint().filter(|_| self.is_detectable(node) && !is_replaced);
        // With several heartbeats in one turn, the check cannot know which one the node uses.
        // A node takes no hashes before it has passed its rollback check.
        let is_used = heartbeats.len() == 1 && !replica.is_in_rollback_check();
        let heartbeat = if is_used { heartbeats.pop() } else { None };
        ReceivedDigests { wrong: last.map(|last| last.slot), heartbeat, leads }
    }

    fn record_echo(&mut self, leader: NodeId, from: NodeId, echo: &Echo) {
        let (ballot, received) =
            self.echoes.entry(leader).or_insert((echo.ballot, BTreeMap::new()));
        if *ballot != echo.ballot {
            (*ballot, *received) = (echo.ballot, BTreeMap::new());
        }
        match echo.digest {
            Some(digest) => received.insert(from, (echo.seal.incarnation, digest)),
            None => received.remove(&from),
        };
    }

    /// Checks that a node stops once a majority has reported that the node's state is wrong.
    pub(crate) fn check_running(&self, node: &Running, received: &ReceivedDigests) {
        let Some(slot) = received.wrong else { return };
        let config = node.replica().config();
        let (id, majority) = (config.node, config.majority_of_replicas());
        let right = Digest { slot, hash: self.checkpoints[&slot] };
        let of = |digests: &[(NodeId, Digest)]| {
            let counts = |from: NodeId| from != id && config.is_member(from);
            let others = digests.iter().filter(|(from, digest)| counts(*from) && *digest == right);
            others.map(|(from, _)| *from).collect::<BTreeSet<_>>().len()
        };
        if let Some((ballot, digests)) = &received.heartbeat
            && ballot.configuration() == config.configuration()
            && Some(*ballot) >= node.replica().state().promised()
            && node.replica().state().incarnation(ballot.node) <= Some(ballot.incarnation)
        {
            assert!(
                of(digests) < majority,
                "{id} kept running although its leader reported that it has diverged: {digests:?}"
            );
        }
        let leads = node.replica().tenure().map(|tenure| tenure.ballot);
        if let Some((ballot, echoes)) = self.echoes.get(&id)
            && leads == Some(*ballot)
            && received.leads == leads
        {
            // Ignore echoes from replaced stores: the node may have learnt of the replacement
            // first.
            let is_newest = |from, store| node.replica().state().incarnation(from) == Some(store);
            let received = echoes.iter().filter(|(from, (store, _))| is_newest(**from, *store));
            let digests: Vec<_> = received.map(|(from, (_, digest))| (*from, *digest)).collect();
            assert!(
                of(&digests) < majority,
                "{id} kept running although heartbeat responses showed that it has diverged: \
                 {digests:?}"
            );
        }
    }

    /// Checks that a node had good reason to stop with a state mismatch.
    pub(crate) fn check_stop(&self, config: &Config, difference: &Difference) {
        let (node, majority) = (config.node, config.majority_of_replicas());
        // A bit may flip in the very turn in which the node stops.
        let may_differ = self.ever || self.may_diverge(node);
        assert!(may_differ, "{node} stopped although no state has diverged: {difference}");
        let alike = difference.alike.len() + 1;
        assert!(
            alike < majority,
            "{node} stopped although a majority has the same state: {difference}"
        );
        let is_wrong = |digest: &Digest| self.checkpoints.get(&digest.slot) != Some(&digest.hash);
        let own = Digest { slot: difference.to, hash: difference.own };
        let someone =
            is_wrong(&own) || difference.others.iter().any(|(_, received)| is_wrong(received));
        assert!(someone, "{node} stopped although all reported hashes are correct: {difference}");
    }
}

impl World {
    /// Handles a node that stops with an error: a failed commit, or a diverged state.
    pub(crate) fn end(&mut self, node: NodeId, error: &node::Error<DiskError>) {
        let node::Error::Differs(difference) = error else {
            if !self.upgrade_if_outdated(node, error) {
                self.effects.insert(Effect::FailedCommit);
                self.crash(node, "a commit failed");
            }
            return;
        };
        let running = self.cluster[node].node.as_ref().expect("it has just run");
        self.divergence.check_stop(running.replica().config(), difference);
        self.report.stopped += 1;
        self.log(node, "stops", || difference.to_string());
        let has_wrong_snapshot = self.divergence.has_wrong_snapshot(node);
        self.crash(node, "its state has diverged");
        if has_wrong_snapshot {
            self.cluster[node].gone =
                Some("the node's snapshot differs from the correct state".to_owned());
        }
    }
}

/// Whether this output reveals part of the service's state.
pub(crate) fn reveals_state(output: &Output) -> bool {
    match output {
        Output::Reply { outcome, .. } => matches!(outcome, Outcome::Applied(_)),
        Output::Answer { result, .. } => result.is_ok(),
        Output::Notice { .. } => true,
        _ => false,
    }
}

/// Whether a message can carry the state of its sender to another node, which could not detect a
/// wrong one. Only the requests of a transfer cannot: a diverged node may need a snapshot too.
pub(crate) fn spreads_state(message: &Message) -> bool {
    use TransferMessage::{WantArchive, WantOffer, WantRange, WantSnapshot};
    let Message::Transfer(transfer) = message else { return false };
    let decoded = node::decode_transfer(&transfer.body);
    !matches!(decoded, Some(WantOffer | WantSnapshot(..) | WantArchive(_) | WantRange(..)))
}

/// Hashes all applied commands and the machine's state. The archive is left out, because a transfer
/// writes entries there before the transferred snapshot is installed.
fn hash<M: StateMachine>(executor: &Executor<M>) -> u64 {
    let mut hash = Rolling::from_value(executor.digest().hash);
    hash.mix(&executor.machine().snapshot());
    hash.value()
}
