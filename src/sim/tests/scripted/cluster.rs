//! A cluster of real nodes on logs in memory, driven by a script.
//!
//! Each step names the *group* of machines that take part. The other machines are paused: their
//! clocks stand still, and messages to them are lost. So a leader outside the group still believes
//! that it leads. After every turn, the cluster checks R1 and that no request is decided twice.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::node::{Event, Node, NodeInput, Output, StoredFiles};
use crate::paxos::doubles::SharedWal;
use crate::paxos::{
    Change, ClientId, Command, Config, Envelope, Incarnation, MemberEntry, Message, NodeId, Record,
    Replica, Request, RequestNumber, Slot, Timing, invariants,
};
use crate::rsm::machine::Stateless;

/// The election timeout, in ticks.
pub(super) const ELECTION: u64 = 400;

/// The time between two turns of a node.
const STEP: u64 = 10;

/// The time within which a condition must hold.
const DEADLINE: u64 = 100 * ELECTION;

/// A store with its node. The founding machines have the indices of their node ids.
struct Machine {
    config: Config,
    wal: SharedWal,
    /// The node, unless it has stopped with an error.
    node: Option<Node<SharedWal, Stateless>>,
    outputs: Vec<Output>,
}

pub(super) struct Cluster {
    founders: u16,
    witnesses: BTreeSet<NodeId>,
    machines: Vec<Machine>,
    now: u64,
    /// The messages on their way, each with the time of its arrival.
    in_flight: Vec<(u64, Envelope)>,
    /// Every message that was ever sent, for late deliveries.
    sent: Vec<Envelope>,
    decided: BTreeMap<Slot, Command>,
    /// The only nodes whose pre-votes arrive.
    pub(super) candidates: Vec<NodeId>,
    /// Returns the delay of a message.
    pub(super) delay: fn(&Envelope) -> u64,
    /// Selects the messages that the network loses.
    pub(super) loses: fn(&Message) -> bool,
    writes: u128,
}

/// Returns a request of a session without a lease, whose earlier requests are answered.
pub(super) fn request(client: u128, number: u64) -> Request {
    let (client, number) = (ClientId(client), RequestNumber(number));
    Request { client, number, low_water: number, ttl_ms: 0, time_ms: 0, body: Bytes::new() }
}

impl Cluster {
    /// Starts a cluster, elects this leader, and decides one write on all nodes.
    pub(super) fn new(founders: u16, leader: usize) -> Cluster {
        Cluster::with_witnesses(founders, &[], leader)
    }

    pub(super) fn with_witnesses(founders: u16, witnesses: &[NodeId], leader: usize) -> Cluster {
        let mut cluster = Cluster {
            founders,
            witnesses: witnesses.iter().copied().collect(),
            machines: Vec::new(),
            now: 0,
            in_flight: Vec::new(),
            sent: Vec::new(),
            decided: BTreeMap::new(),
            candidates: Vec::new(),
            delay: |_| 0,
            loses: |_| false,
            writes: 0,
        };
        let start = |id| cluster.add_machine(NodeId(id), Incarnation(1), Vec::new());
        let all: Vec<usize> = (0..founders).map(start).collect();
        cluster.elect(leader, &all);
        cluster.write(leader, &all);
        cluster.run(&all, ELECTION);
        cluster
    }

    fn add_machine(&mut self, id: NodeId, store: Incarnation, records: Vec<Record>) -> usize {
        let mut config = Config::new(id, store, self.founders, Timing::from_election(ELECTION));
        config.witnesses = self.witnesses.clone();
        let wal = SharedWal::default();
        self.machines.push(Machine { config, wal, node: None, outputs: Vec::new() });
        self.restart_from(self.machines.len() - 1, records);
        self.machines.len() - 1
    }

    fn add_non_voter(&mut self, id: NodeId, store: Incarnation) -> usize {
        self.add_machine(id, store, vec![Record::Standing { pledges: 0, votes: false }])
    }

    /// Starts a machine with a replacement for this machine's store. The old machine can run on.
    pub(super) fn replace(&mut self, lost: usize) -> usize {
        let Config { node, incarnation, .. } = self.machines[lost].config;
        self.add_non_voter(node, Incarnation(incarnation.0 + 1))
    }

    /// Returns a copy of a machine's log.
    pub(super) fn backup(&self, machine: usize) -> Vec<Record> {
        self.machines[machine].wal.records.borrow().clone()
    }

    pub(super) fn restart(&mut self, machine: usize) {
        self.restart_from(machine, self.backup(machine));
    }

    /// Restarts all machines as nodes of a scripted cluster.
    pub(super) fn make_scripted(&mut self) {
        for machine in 0..self.machines.len() {
            self.machines[machine].config.make_scripted();
            self.restart(machine);
        }
    }

    /// Restarts a machine on a log with these records.
    pub(super) fn restart_from(&mut self, machine: usize, records: Vec<Record>) {
        let Machine { config, wal, node, .. } = &mut self.machines[machine];
        *wal.records.borrow_mut() = records;
        config.seed += 100;
        let opened = Node::open(config.clone(), wal.clone(), StoredFiles::default(), Stateless);
        *node = Some(opened.expect("the log is sound"));
    }

    pub(super) fn has_stopped(&self, machine: usize) -> bool {
        self.machines[machine].node.is_none()
    }

    pub(super) fn replica(&self, machine: usize) -> &Replica {
        self.machines[machine].node.as_ref().expect("the node runs").replica()
    }

    /// Returns all outputs of a machine's node to its clients.
    pub(super) fn outputs(&self, machine: usize) -> &[Output] {
        &self.machines[machine].outputs
    }

    /// Returns all messages ever sent to a machine's node, filtered by `is_wanted`.
    pub(super) fn sent_to(&self, machine: usize, is_wanted: fn(&Message) -> bool) -> Vec<Event> {
        let to = self.machines[machine].config.node;
        let wanted = self.sent.iter().filter(|it| it.to == to && is_wanted(&it.message));
        wanted.cloned().map(Event::Message).collect()
    }

    /// Gives a node these events in one turn. Its messages wait for the next exchange.
    pub(super) fn handle(
        &mut self,
        machine: usize,
        events: impl IntoIterator<Item = impl Into<NodeInput>>,
    ) {
        let Machine { node: running, outputs, .. } = &mut self.machines[machine];
        let Some(node) = running else { return };
        let (from, mut sent) = (node.replica().decided(), Vec::new());
        match node.handle(events, &mut sent) {
            Ok(new) => {
                outputs.extend(new);
                if let Err(broken) = invariants::r1(&mut self.decided, node.replica(), from) {
                    panic!("{broken}");
                }
            }
            Err(_) => *running = None,
        }
        let mut requests = BTreeSet::new();
        for Request { client, number, .. } in self.decided.values().filter_map(Command::request) {
            assert!(requests.insert((client, number)), "a request is decided twice: {client:?}");
        }
        self.sent.extend(sent.clone());
        self.in_flight.extend(sent.into_iter().map(|it| (self.now + (self.delay)(&it), it)));
    }

    /// Delivers the messages within a group until none is due. No time passes.
    pub(super) fn exchange(&mut self, group: &[usize]) {
        while let Some(next) = self.in_flight.iter().position(|(at, _)| *at <= self.now) {
            let (_, envelope) = self.in_flight.remove(next);
            let is_rival = matches!(envelope.message, Message::Canvass(_))
                && !self.candidates.contains(&envelope.from);
            let receiver = group.iter().find(|it| self.machines[**it].config.node == envelope.to);
            if let Some(&receiver) = receiver
                && !is_rival
                && !(self.loses)(&envelope.message)
            {
                self.handle(receiver, [Event::Message(envelope)]);
            }
        }
    }

    /// Runs a group for this time.
    pub(super) fn run(&mut self, group: &[usize], ticks: u64) {
        for _ in 0..ticks / STEP {
            self.now += STEP;
            for machine in group {
                self.handle(*machine, [NodeInput::Tick { elapsed: STEP, clock_ms: self.now }]);
            }
            self.exchange(group);
        }
    }

    /// Runs a group until the condition holds.
    pub(super) fn run_until(&mut self, group: &[usize], what: &str, holds: impl Fn(&Self) -> bool) {
        self.exchange(group);
        for _ in 0..DEADLINE / STEP {
            if holds(self) {
                return;
            }
            self.run(group, STEP);
        }
        panic!("timed out waiting for {what} among {group:?}");
    }

    /// Runs a group until this machine is the leader. Only this machine is allowed to lead.
    pub(super) fn elect(&mut self, leader: usize, group: &[usize]) {
        self.candidates = vec![self.machines[leader].config.node];
        let leads = |replica: &Replica| replica.is_leading() && replica.is_ready();
        self.run_until(group, "a leader", |cluster| leads(cluster.replica(leader)));
        self.candidates.clear();
    }

    /// Sends a request to the leader, and runs the group until the reply.
    pub(super) fn submit(&mut self, leader: usize, group: &[usize], request: &Request) {
        self.handle(leader, [Event::Request(request.clone())]);
        self.await_reply(leader, group, request);
    }

    pub(super) fn await_reply(&mut self, leader: usize, group: &[usize], request: &Request) {
        let is_reply = |output: &Output| {
            matches!(output, Output::Reply { client, number, .. }
                if (*client, *number) == (request.client, request.number))
        };
        self.run_until(group, "a reply", |cluster| cluster.outputs(leader).iter().any(is_reply));
    }

    /// Decides the request of a new client.
    pub(super) fn write(&mut self, leader: usize, group: &[usize]) {
        self.writes += 1;
        self.submit(leader, group, &request(1000 + self.writes, 1));
    }

    /// Lets the leader propose a change of the members.
    pub(super) fn propose_change(&mut self, leader: usize, change: &Change) {
        let members = self.replica(leader).members_after(change).expect("a possible change");
        self.handle(leader, [Event::Change(members)]);
    }

    /// Changes the members, and runs the group until the same machine leads the new configuration.
    pub(super) fn change(&mut self, leader: usize, group: &[usize], change: &Change) {
        let number = |cluster: &Cluster| cluster.replica(leader).config().configuration();
        let before = number(self);
        self.propose_change(leader, change);
        self.run_until(group, "a change", |cluster| number(cluster) > before);
        self.elect(leader, group);
    }

    /// Adds a learner to the members, and starts its machine.
    pub(super) fn add_learner(&mut self, leader: usize, group: &[usize]) -> usize {
        let (id, store) = (self.replica(leader).config().present().next_id, Incarnation(1));
        let learner =
            MemberEntry { id, address: Bytes::new(), is_witness: false, votes: false, store };
        self.change(leader, group, &Change::Learn(learner));
        let config = self.replica(leader).config();
        let members = Event::Members(config.since(), config.present());
        let machine = self.add_non_voter(id, store);
        self.handle(machine, [members]);
        machine
    }
}
