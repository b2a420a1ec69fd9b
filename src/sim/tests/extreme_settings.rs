//! Runs three nodes with each numeric setting at zero and at its maximum. None may panic or fail.

use bytes::Bytes;

use crate::node::{self, Event, Node, NodeInput, Pace, StoredFiles};
use crate::paxos::{
    ClientId, Config, Envelope, Incarnation, NodeId, Request, RequestNumber, Slot, Timing,
};
use crate::rsm::MemoryArchive;
use crate::sim::run::catch_panic;
use crate::sim::world::state_machine::{Freezing, SimStateMachine};
use crate::storage::wal::MemoryWal;

/// The node that misses all messages while requests arrive, and so needs a transfer.
const LATE: NodeId = NodeId(2);

/// The number of turns with a request, and the most turns of a run.
const REQUESTS: u64 = 60;
const TURNS: u64 = 400;
const TURN_TICKS: u64 = 10;

#[derive(Clone, Debug)]
struct Settings {
    config: Config,
    pace: Pace,
    log_bytes: u64,
    /// The size that the service's frozen views claim.
    view_bytes: u64,
}

type Setter = fn(&mut Settings, u64);

/// The settings with which the cluster must work as with any other value.
const HARMLESS: [(&str, Setter); 14] = [
    ("snapshot_slots", |it, number| it.pace.snapshot_slots = number),
    ("margin_slots", |it, number| it.pace.margin_slots = number),
    ("pace.chunk_bytes", |it, number| it.pace.chunk_bytes = number as usize),
    ("checkpoint_slots", |it, number| it.pace.checkpoint_slots = number),
    ("witness_log_slots", |it, number| {
        it.pace.witness_log_slots = number;
        it.config.witnesses.insert(NodeId(1));
    }),
    ("log_bytes", |it, number| it.log_bytes = number),
    ("view_bytes", |it, number| it.view_bytes = number),
    ("window_slots", |it, number| it.config.limits.window_slots = number),
    ("window_bytes", |it, number| it.config.limits.window_bytes = number as usize),
    ("window_runs", |it, number| it.config.limits.window_runs = number as usize),
    ("queue_requests", |it, number| it.config.limits.queue_requests = number as usize),
    ("limits.chunk_bytes", |it, number| it.config.limits.chunk_bytes = number as usize),
    ("seed", |it, number| it.config.seed = number),
    ("incarnation", |it, number| it.config.incarnation = Incarnation(number.max(1))),
];

/// The settings that may keep a cluster from deciding.
const BLOCKING: [(&str, Setter); 9] = [
    ("members", |it, number| it.config.members = number.min(3) as u16),
    ("election_ticks", |it, number| it.config.timing.election_ticks = number),
    ("heartbeat_ticks", |it, number| it.config.timing.heartbeat_ticks = number),
    ("reach_ticks", |it, number| it.config.timing.reach_ticks = number),
    ("step_ticks", |it, number| it.config.timing.step_ticks = number),
    ("jitter_ticks", |it, number| it.config.timing.jitter_ticks = number),
    ("from_election", |it, number| it.config.timing = Timing::from_election(number.max(16))),
    ("queue_bytes", |it, number| it.config.limits.queue_bytes = number as usize),
    ("skip_slots", |it, number| it.config.skip_slots = [Slot(number)].into()),
];

struct Member {
    node: Node<MemoryWal, SimStateMachine>,
    snapshots: MemoryArchive,
    inbox: Vec<NodeInput>,
}

impl Member {
    fn open(id: NodeId, settings: &Settings) -> Member {
        let mut config = settings.config.clone();
        config.node = id;
        let files = StoredFiles { pace: settings.pace, ..StoredFiles::default() };
        let machine = SimStateMachine::new(Freezing::WithoutHash(settings.view_bytes));
        let mut opening = node::Settings::new(0, None);
        opening.log_bytes = Some(settings.log_bytes);
        let node = Node::open_with(config, MemoryWal::default(), files, machine, opening);
        let node = node.expect("it opens");
        Member { node, snapshots: MemoryArchive::default(), inbox: Vec::new() }
    }

    /// Handles the waiting events, and returns the messages to send.
    fn turn(&mut self) -> Vec<Envelope> {
        let mut sent = Vec::new();
        let work = self.node.step_and_commit(std::mem::take(&mut self.inbox), &mut sent, &[]);
        for ready in work.expect("the node goes on") {
            for job in ready.snapshots {
                self.inbox.push(job.run(&mut self.snapshots, || false).expect("in memory").into());
            }
            if let Some(checkpoint) = ready.checkpoint {
                checkpoint.run().expect("a view can be written");
            }
        }
        sent
    }
}

/// Runs a cluster until the late node has caught up. Returns the number of slots it has applied.
fn run(settings: &Settings) -> u64 {
    let mut members = [0, 1, 2].map(|id| Member::open(NodeId(id), settings));
    for turn in 0..TURNS {
        let is_early = turn < REQUESTS;
        let late = members[usize::from(LATE.0)].node.applied();
        if !is_early && late > Slot(0) && members.iter().all(|it| it.node.applied() <= late) {
            break;
        }
        for member in &mut members {
            member.inbox.push(NodeInput::tick(TURN_TICKS));
            member.inbox.extend(is_early.then(|| request(turn).into()));
        }
        // The bound ends the exchange of a turn even if a timeout of one tick keeps it going.
        for at in (0..members.len()).cycle().take(40 * members.len()) {
            if members[at].inbox.is_empty() {
                continue;
            }
            for envelope in members[at].turn() {
                if !is_early || ![envelope.from, envelope.to].contains(&LATE) {
                    members[usize::from(envelope.to.0)].inbox.push(Event::Message(envelope).into());
                }
            }
        }
    }
    for Member { node, .. } in &members {
        // These serve `verify`, `backup` and `status`.
        node.state_hashes().inspect(|(_, current)| current.run().expect("a view can be written"));
        let _ = (node.backup(), node.status());
    }
    members[usize::from(LATE.0)].node.applied().0
}

fn request(turn: u64) -> Event {
    let number = RequestNumber(1);
    let client = ClientId(turn.into());
    let body = Bytes::from_static(b"x");
    Event::Request(Request { client, number, low_water: number, ttl_ms: 0, time_ms: 0, body })
}

/// Returns a line for each extreme value that causes a panic, or fewer than `slots_min` slots.
fn failures(setters: &[(&str, Setter)], slots_min: u64) -> Vec<String> {
    let usual = Settings {
        config: Config::new(NodeId(0), Incarnation(1), 3, Timing::from_election(80)),
        pace: Pace { snapshot_slots: 8, margin_slots: 2, checkpoint_slots: 4, ..Pace::default() },
        log_bytes: 1 << 20,
        view_bytes: 1 << 20,
    };
    let mut failures = Vec::new();
    for (name, set) in setters {
        for number in [0, u64::MAX] {
            let mut settings = usual.clone();
            let outcome = catch_panic(|| {
                set(&mut settings, number);
                run(&settings)
            });
            if !outcome.as_ref().is_ok_and(|slots| *slots >= slots_min) {
                failures.push(format!("{name} = {number}: {outcome:?}"));
            }
        }
    }
    failures
}

/// Fails if a setting is used as a divisor or in a sum without a bound, or admits no command.
#[test]
#[ignore = "full tier"]
fn cluster_works_with_extreme_size_settings() {
    assert_eq!(failures(&HARMLESS, REQUESTS / 2), [""; 0]);
}

/// Fails if `Config::bounded` misses a timeout.
#[test]
#[ignore = "full tier"]
fn extreme_timeouts_do_not_crash_a_node() {
    assert_eq!(failures(&BLOCKING, 0), [""; 0]);
}
