//! Three nodes that exchange messages in memory, for unit tests.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::{Event, Node, NodeInput, Output, Settings, SnapshotJob, StoredFiles};
use crate::paxos::doubles::SharedWal;
use crate::paxos::{
    ClientId, Config, Envelope, Incarnation, NodeId, Record, Request, RequestNumber, Slot, Timing,
};
use crate::rsm::{ExecutorState, Extent, Snapshot, StateMachine};
use crate::wire::client::Outcome;
use crate::wire::codec;

pub(super) const STEP_MS: u64 = 5;

pub(super) struct TestCluster<M: StateMachine> {
    /// The nodes that run. Inputs for the others are lost.
    pub(super) nodes: BTreeMap<u16, Node<SharedWal, M>>,
    pub(super) messages: Vec<Envelope>,
    /// The snapshots that the nodes have begun. Only a test writes them.
    pub(super) snapshots: Vec<SnapshotJob>,
    pub(super) witnesses: BTreeSet<NodeId>,
    /// The clients that are connected to each node.
    pub(super) clients: [Vec<ClientId>; 3],
    pub(super) now_ms: u64,
    /// How far the wall clock of each node is ahead of `now_ms`.
    pub(super) offsets_ms: [i64; 3],
    /// Whether the wall clocks stand still while timers run.
    pub(super) has_stopped_clocks: bool,
    /// The errors that have stopped nodes. With `None`, an error fails the test.
    pub(super) errors: Option<Vec<String>>,
    /// The last reply of a leader.
    reply: Option<Bytes>,
    logs: [SharedWal; 3],
    election_ms: u64,
}

/// Returns a request of a session without a lease, whose client may repeat any earlier request.
pub(super) fn request(client: u128, number: u64, body: impl Into<Bytes>) -> Request {
    let client = ClientId(client);
    let number = RequestNumber(number);
    let low_water = RequestNumber(1);
    Request { client, number, low_water, ttl_ms: 0, time_ms: 0, body: body.into() }
}

/// Returns the files of a store whose only snapshot has no state, and this slot as its hash.
pub(super) fn snapshot_at(applied: u64) -> StoredFiles {
    let snapshot = Snapshot {
        applied: Slot(applied),
        time_ms: 0,
        hash: applied,
        checkpoint: None,
        archive: Extent::default(),
        sessions: ExecutorState::default(),
        machine: Bytes::new(),
    };
    let snapshots = vec![(Slot(applied), Bytes::from(codec::encode(&snapshot)).into())];
    StoredFiles { snapshots, ..StoredFiles::default() }
}

impl<M: StateMachine> TestCluster<M> {
    /// Returns a cluster in which no node runs yet.
    pub(super) fn new(election_ms: u64) -> Self {
        TestCluster {
            nodes: BTreeMap::new(),
            messages: Vec::new(),
            snapshots: Vec::new(),
            witnesses: BTreeSet::new(),
            clients: Default::default(),
            now_ms: 1 << 40,
            offsets_ms: [0; 3],
            has_stopped_clocks: false,
            errors: None,
            reply: None,
            logs: Default::default(),
            election_ms,
        }
    }

    /// Starts or restarts a node. Without settings, it gets the default ones.
    pub(super) fn start(&mut self, id: u16, machine: M, settings: Option<Settings>) {
        self.open(id, machine, StoredFiles::default(), settings);
    }

    /// Starts a node on a store with these log records and files.
    pub(super) fn start_on(
        &mut self,
        id: u16,
        machine: M,
        records: Vec<Record>,
        files: StoredFiles,
    ) {
        *self.logs[usize::from(id)].records.borrow_mut() = records;
        self.open(id, machine, files, None);
    }

    fn open(&mut self, id: u16, machine: M, files: StoredFiles, settings: Option<Settings>) {
        let timing = Timing::from_election(self.election_ms);
        let mut config = Config::new(NodeId(id), Incarnation(1), 3, timing);
        config.witnesses = self.witnesses.clone();
        let log = self.logs[usize::from(id)].clone();
        let settings = settings.unwrap_or_else(|| Settings::new(self.now_ms, None));
        match Node::open_with(config, log, files, machine, settings) {
            Ok(node) => drop(self.nodes.insert(id, node)),
            Err(error) => self.on_error(id, error.to_string()),
        }
    }

    pub(super) fn node(&mut self, id: u16) -> &mut Node<SharedWal, M> {
        self.nodes.get_mut(&id).expect("runs")
    }

    pub(super) fn clock(&self, id: u16) -> u64 {
        self.now_ms.saturating_add_signed(self.offsets_ms[usize::from(id)])
    }

    pub(super) fn handle(&mut self, id: u16, input: impl Into<NodeInput>) -> Vec<Output> {
        let Some(node) = self.nodes.get_mut(&id) else { return Vec::new() };
        let sent = &mut self.messages;
        let work = node.step_and_commit([input], sent, &self.clients[usize::from(id)]);
        let outcome = work.map(|work| {
            let mut outputs = Vec::new();
            for ready in work {
                sent.extend(ready.reports);
                self.snapshots.extend(ready.snapshots);
                outputs.extend(ready.outputs);
            }
            outputs
        });
        for output in outcome.iter().flatten() {
            if let Output::Reply { outcome: Outcome::Applied(reply), .. } = output
                && node.replica.is_leading()
            {
                self.reply = Some(reply.clone());
            }
        }
        outcome.unwrap_or_else(|error| {
            self.on_error(id, error.to_string());
            Vec::new()
        })
    }

    pub(super) fn run(&mut self, millis: u64) {
        for _ in 0..millis / STEP_MS {
            if !self.has_stopped_clocks {
                self.now_ms += STEP_MS;
            }
            for id in 0..3 {
                self.handle(id, NodeInput::Tick { elapsed: STEP_MS, clock_ms: self.clock(id) });
            }
            for envelope in std::mem::take(&mut self.messages) {
                self.handle(envelope.to.0, Event::Message(envelope));
            }
        }
    }

    /// Sends a request to the leader, runs for this time, and returns the reply.
    pub(super) fn call(&mut self, request: Request, millis: u64) -> Bytes {
        let leader = self.nodes.values().find_map(Node::leader).expect("a leader");
        self.handle(leader.0, Event::Request(request));
        self.run(millis);
        self.reply.take().expect("a reply")
    }

    fn on_error(&mut self, id: u16, error: String) {
        let Some(errors) = &mut self.errors else { panic!("node {id} has stopped: {error}") };
        errors.push(error);
        self.nodes.remove(&id);
    }
}
