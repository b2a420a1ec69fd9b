//! The checks of a run. This file checks the safety invariants after every event, with the help of
//! these modules:
//!
//! - `votes`, `claims`: every vote that was ever cast, and the messages that count in a quorum;
//! - `membership`: the configurations and their changes;
//! - `snapshot_coverage`, `snapshot_schedule`: log trimming by witnesses; snapshots and replays;
//! - `divergence`: a node stops if its state differs from that of the others.
//!
//! After the faults stop, `liveness` requires that the cluster recovers. `audit` checks the disks,
//! and `room` checks the room's names, keys and polls. `backup` makes backups from the stores, also
//! during faults. The clients' [`history`] is checked twice: in slot order ([`slot_order`]), and by
//! a search that ignores slots ([`linearizability`]).

pub(super) mod aging;
pub(super) mod audit;
pub(super) mod backup;
pub(super) mod claims;
pub(super) mod divergence;
pub mod history;
pub mod linearizability;
pub(super) mod liveness;
pub(super) mod membership;
pub(super) mod room;
pub mod slot_order;
pub(super) mod snapshot_coverage;
pub(super) mod snapshot_schedule;
pub(super) mod votes;

use std::collections::{BTreeMap, VecDeque};

use super::faults::scenario::Scenario;
use super::faults::stores::Stores;
use super::world::archive::SimArchive;
use super::world::disk::Disk;
use crate::node::Node;
use crate::paxos::claims::persist_before_send;
use crate::paxos::invariants::{self, Broken, Proposed};
use crate::paxos::{
    AcceptorState, Ballot, ClientId, Command, Envelope, Message, NodeId, PValue, Record,
    RequestNumber, Run, Slot,
};
use crate::rsm::StateMachine;
use membership::Membership;
use snapshot_coverage::SnapshotCoverage;
use votes::{Store, Votes};

/// The maximum number of slots that a leader may leave empty above the decided mark.
const EMPTY_SLOTS_MAX: u64 = 1 << 12;

/// Everything that any node, running or crashed, has ever written, sent or decided.
#[derive(Debug)]
pub(super) struct Checks {
    votes: Votes,
    decided: BTreeMap<Slot, Command>,
    requests: BTreeMap<(ClientId, RequestNumber), Slot>,
    promises: BTreeMap<Store, Ballot>,
    proposed: Proposed,
    /// The highest watermark that was claimed in each ballot.
    watermarks: BTreeMap<Ballot, Slot>,
    /// For each unanswered read: the number of slots that were decided anywhere when the read
    /// arrived. Clients repeat reads under the same id, so one id may have several numbers. A
    /// replaced store that still runs answers its own copies, so reads are tracked per store.
    asked: BTreeMap<(Store, u64), VecDeque<Slot>>,
    /// The number of times that a node trimmed its log below its own snapshot.
    pub(super) trims: u64,
    pub(super) installs: u64,
    /// The number of replacement stores that were admitted to vote.
    pub(super) rejoined: u64,
    /// For each store: the slot up to which its decided log was checked since the node started.
    compared: BTreeMap<Store, Slot>,
    coverage: SnapshotCoverage,
    membership: Membership,
}

impl Checks {
    pub(super) fn new(scenario: &Scenario) -> Checks {
        Checks {
            votes: Votes::new(),
            coverage: SnapshotCoverage::new(scenario),
            membership: Membership::new(scenario),
            decided: BTreeMap::new(),
            requests: BTreeMap::new(),
            promises: BTreeMap::new(),
            proposed: Proposed::new(),
            watermarks: BTreeMap::new(),
            asked: BTreeMap::new(),
            compared: BTreeMap::new(),
            trims: 0,
            installs: 0,
            rejoined: 0,
        }
    }

    /// Forgets the promise of a rolled-back store, because the older copy may hold a lower promise.
    pub(super) fn forget(&mut self, store: Store) {
        self.promises.remove(&store);
        self.compared.remove(&store);
    }

    /// Records that a joining node is a witness.
    pub(super) fn add_witness(&mut self, node: NodeId) {
        self.coverage.add_witness(node);
    }

    /// Returns the number of changes of members.
    pub(super) fn changes(&self) -> u64 {
        self.membership.changes()
    }

    /// Whether this configuration or a later one has only one member.
    pub(super) fn had_one_member_since(&self, configuration: u32) -> bool {
        self.membership.had_one_member_since(configuration)
    }

    /// Whether these nodes are a majority in this configuration or a later one.
    pub(super) fn were_majority_since(&self, nodes: &[NodeId], configuration: u32) -> bool {
        self.membership.were_majority_since(nodes, configuration)
    }

    /// Whether the newest configuration has had a leader.
    pub(super) fn is_change_complete(&self) -> bool {
        self.membership.is_change_complete()
    }

    /// Whether a removed node may shut down.
    pub(super) fn may_end(&self, node: NodeId) -> bool {
        self.membership.may_end(node)
    }

    /// Returns the number of slots that are known to be decided.
    pub(super) fn decided(&self) -> u64 {
        self.decided.len() as u64
    }

    /// Iterates over all slots that any node has ever known to be decided.
    pub(super) fn log(&self) -> impl Iterator<Item = (Slot, &Command)> {
        self.decided.iter().map(|(slot, command)| (*slot, command))
    }

    pub(super) fn log_from(&self, from: Slot) -> impl Iterator<Item = (Slot, &Command)> {
        self.decided.range(from..).map(|(slot, command)| (*slot, command))
    }

    /// Checks that a restarted node recovered everything that its disk held. The node's decided
    /// slots are then compared again from the start.
    pub(super) fn on_restart(&mut self, node: NodeId, disk: &Disk, recovered: &AcceptorState) {
        self.compared.remove(&disk.store());
        self.asked.retain(|(asked, _), _| *asked != disk.store());
        demand(node, disk.inspect(|image| invariants::a3(image, recovered)));
    }

    /// Checks the invariants of a node after each event.
    pub(super) fn after<M: StateMachine>(&mut self, node: &Node<Disk, M>, disk: &Disk) {
        let replica = node.replica();
        let (id, store) = (replica.config().node, disk.store());
        let from = self.compared.get(&store).copied().unwrap_or_default();
        let promised = disk.inspect(AcceptorState::promised);
        demand(id, invariants::a1(self.promises.get(&store).copied(), promised));
        self.promises.extend(promised.map(|promised| (store, promised)));
        demand(id, invariants::r5(replica, EMPTY_SLOTS_MAX));
        demand(id, invariants::r4(from, replica.decided()));
        let is_new = !self.compared.contains_key(&store);
        if is_new || from < replica.decided() {
            demand(id, invariants::r2(replica, from));
            demand(id, invariants::r1(&mut self.decided, replica, from));
            self.check_quorums(id, from, replica.decided());
            self.each_request_once(from, replica.decided());
            self.compared.insert(store, replica.decided());
        }
    }

    fn check_quorums(&self, node: NodeId, from: Slot, to: Slot) {
        if from < to {
            for (slot, command) in self.decided.range(from..to) {
                demand(node, self.votes.rests_on_a_quorum(*slot, command));
            }
        }
    }

    /// Checks that no request is decided in two slots. The slots in `from..to` are new.
    fn each_request_once(&mut self, from: Slot, to: Slot) {
        if from >= to {
            return;
        }
        for (slot, command) in self.decided.range(from..to) {
            if let Some(request) = command.request() {
                let key = (request.client, request.number);
                let first = self.requests.entry(key).or_insert(*slot);
                assert_eq!(first, slot, "request {key:?} was decided in two slots");
            }
        }
    }

    /// Checks the records that reached the disk in the last commit. Even a failed commit may have
    /// written all its records, and then the node finds them when it restarts.
    pub(super) fn committed(&mut self, disk: &Disk, archive: &SimArchive) {
        let written = disk.take_written();
        if written.is_empty() {
            return;
        }
        demand(disk.node(), disk.inspect(|image| invariants::a2(image, image.mark())));
        let store = disk.store();
        for record in &written {
            if let Record::Members { at, members } = record
                && self.membership.learn(*at, members)
            {
                demand(store.0, self.votes.enter(&self.membership, *at));
            }
        }
        self.membership.check_disk(disk);
        self.coverage.written(&self.membership, (disk, archive), &written);
        for (at, record) in written.iter().enumerate() {
            match record {
                Record::Accepted(run) => {
                    demand(store.0, self.votes.accepted(&self.membership, store, run));
                }
                Record::Imported { promised, accepted, .. } => {
                    self.rejoined += 1;
                    // The same commit may also enter the next configuration (seed 14176).
                    let next = written[at..].iter().find_map(number_of_members);
                    let number = next.map_or_else(|| configuration(disk), |next| next - 1);
                    self.membership.check_admission(store, number);
                    // A replacement store never votes below its promise, so lower pvalues do not
                    // count.
                    for pvalue in accepted.iter().filter(|p| Some(p.ballot) >= *promised) {
                        let vote = to_run(pvalue);
                        demand(store.0, self.votes.accepted(&self.membership, store, &vote));
                    }
                }
                Record::Incarnation { node, incarnation }
                | Record::Heard { node, incarnation, .. }
                | Record::Testified { node, incarnation }
                | Record::Moved { node, incarnation, .. } => {
                    self.votes.met(store, *node, *incarnation);
                }
                Record::Trimmed { below, mark, .. } if below == mark => self.installs += 1,
                Record::Trimmed { .. } => self.trims += 1,
                _ => (),
            }
        }
    }

    /// Checks that an outgoing message claims only what is already on its sender's disk.
    pub(super) fn released(
        &mut self,
        (disk, archive): (&Disk, &SimArchive),
        stores: &Stores,
        envelope: &Envelope,
    ) {
        demand(envelope.from, disk.inspect(|image| persist_before_send(image, envelope)));
        check_configuration(disk, envelope);
        if claims::counts(disk, &envelope.message) {
            disk.check_may_count();
        }
        self.coverage.released(disk, archive, envelope);
        match &envelope.message {
            Message::Heartbeat(it) => {
                self.membership.record_leader(it.ballot.configuration(), stores)
            }
            Message::Removed(_) => self.membership.record_leader(configuration(disk), stores),
            Message::Testimony(it) => {
                let to = (envelope.to, it.to);
                self.membership.record_response(to, envelope.from, configuration(disk));
            }
            _ => (),
        }
        self.proposed(envelope);
        self.claimed(stores, envelope);
    }

    /// Checks that every slot below a leader's claimed watermark is really decided.
    fn claimed(&mut self, stores: &Stores, envelope: &Envelope) {
        let (ballot, to) = match &envelope.message {
            Message::Accept(accept) => (accept.run.ballot, accept.watermark),
            Message::Decide(decide) => (decide.ballot, decide.watermark),
            Message::Heartbeat(heartbeat) => (heartbeat.ballot, heartbeat.watermark),
            _ => return,
        };
        let from = self.watermarks.get(&ballot).copied().unwrap_or_default();
        if from < to {
            let (claim, proposed) = ((ballot, from, to), &self.proposed);
            let voters = self.membership.voters(ballot.configuration());
            let quorum = self.membership.quorum(ballot.configuration());
            let verdict = stores.inspect(|stores| {
                let members = stores.iter().filter(|(node, _)| voters.contains(node));
                let members: Vec<_> = members.copied().collect();
                invariants::watermark(&members, quorum, proposed, claim)
            });
            demand(envelope.from, verdict);
            self.watermarks.insert(ballot, to);
        }
    }

    /// Checks that a node's own snapshot at this slot is not ahead of its durable log.
    pub(super) fn check_snapshot(&self, disk: &Disk, end: Slot) {
        let mark = disk.inspect(AcceptorState::mark);
        assert!(
            end <= mark,
            "{} has a snapshot at slot {end}, ahead of the first undecided slot on its disk \
             ({mark})",
            disk.node()
        );
    }

    pub(super) fn on_read(&mut self, store: Store, id: u64) {
        let decided = Slot(self.decided());
        self.asked.entry((store, id)).or_default().push_back(decided);
    }

    /// Checks that the answer to a read includes all slots known to be decided, at any node, when
    /// the read arrived. This check is stronger than linearizability, which covers only decisions
    /// that a client has seen.
    pub(super) fn check_read(&mut self, store: Store, id: u64, applied: Slot) {
        let (node, _) = store;
        let asked = self.asked.get_mut(&(store, id));
        let Some(decided) = asked.and_then(VecDeque::pop_front) else { return };
        assert!(
            decided <= applied,
            "stale read: {node} served a read with {applied} slots applied, but {decided} were \
             decided when the read began"
        );
    }

    /// Records a leader's proposal when it is sent, which may be before the leader's own commit.
    fn proposed(&mut self, envelope: &Envelope) {
        let Message::Accept(accept) = &envelope.message else { return };
        demand(envelope.from, invariants::l1(&mut self.proposed, &accept.run));
        demand(envelope.from, self.votes.proposed(&accept.run));
    }
}

/// Checks that a node promises and votes only in configurations that its disk has reached.
fn check_configuration(disk: &Disk, envelope: &Envelope) {
    let ballot = match &envelope.message {
        Message::Prepare(it) => it.ballot,
        Message::Promise(it) => it.ballot,
        Message::Accepted(it) => it.ballot,
        _ => return,
    };
    let is_own = ballot.configuration() <= configuration(disk);
    assert!(
        is_own,
        "invariant `members` violated: {} took part in ballot {ballot} without knowing that \
         ballot's membership configuration",
        envelope.from
    );
}

/// Returns the number of the configuration that decides the next slot of a disk.
pub(super) fn configuration(disk: &Disk) -> u32 {
    disk.inspect(configuration_in)
}

/// Returns the number of the configuration that decides the next slot of a state.
pub(super) fn configuration_in(state: &AcceptorState) -> u32 {
    state.members_at(state.mark()).map_or(0, |(_, it)| it.number)
}

fn number_of_members(record: &Record) -> Option<u32> {
    if let Record::Members { members, .. } = record { Some(members.number) } else { None }
}

/// Converts an imported pvalue to a vote for one slot.
fn to_run(pvalue: &PValue) -> Run {
    let PValue { ballot, slot, command } = pvalue.clone();
    Run { ballot, after: slot, first: slot, commands: vec![command] }
}

pub(super) fn demand(node: NodeId, verdict: Result<(), Broken>) {
    if let Err(broken) = verdict {
        panic!("{node}: {broken}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::Incarnation;

    const OLD: Store = (NodeId(0), Incarnation(1));
    const NEW: Store = (NodeId(0), Incarnation(2));

    /// A read is sent twice. Fails if the first answer is compared with the slots decided when the
    /// second copy arrived, or if the second answer is not checked.
    #[test]
    fn each_copy_of_a_question_has_a_time_of_its_own() {
        let mut checks = Checks::new(&Scenario::calm(3, 64));
        checks.on_read(OLD, 7);
        checks.decided.insert(Slot(0), Command::Noop);
        checks.on_read(OLD, 7);
        checks.check_read(OLD, 7, Slot(0));
        let second = || checks.check_read(OLD, 7, Slot(0));
        assert!(std::panic::catch_unwind(std::panic::AssertUnwindSafe(second)).is_err());
    }

    /// A read reaches a new store, and later its predecessor, which answers first. Fails if either
    /// answer is compared with the slots decided when the other store's copy arrived.
    #[test]
    fn a_replaced_store_and_its_successor_answer_their_own_copies_of_a_read() {
        let answer = |old: Slot, new: Slot| {
            let mut checks = Checks::new(&Scenario::calm(3, 64));
            checks.on_read(NEW, 7);
            checks.decided.insert(Slot(0), Command::Noop);
            checks.on_read(OLD, 7);
            checks.check_read(OLD, 7, old);
            checks.check_read(NEW, 7, new);
        };
        answer(Slot(1), Slot(0));
        assert!(std::panic::catch_unwind(|| answer(Slot(0), Slot(1))).is_err(), "a stale read");
    }
}
