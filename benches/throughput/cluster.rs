//! Three replicas in memory, for benches: without disk, socket or clock.

use std::collections::VecDeque;
use std::hint::black_box;

use bytes::Bytes;
use indelible::internals::paxos::{
    Envelope, Input, NullWal, Persister, Replica, Request, RequestNumber, Timing,
};
use indelible::paxos::{AcceptorState, ClientId, Config, Incarnation, NodeId, Slot};

const MEMBERS: u16 = 3;
const LEADER: NodeId = NodeId(0);
pub(crate) const COMMAND_BYTES: usize = 256;

/// More ticks than an election takes.
const TICKS_MAX: u64 = 1000;

/// Three replicas and the messages between them.
pub(crate) struct Cluster {
    nodes: Vec<(Replica, Persister<NullWal>)>,
    flying: VecDeque<Envelope>,
    next: u64,
}

impl Cluster {
    /// Returns a cluster with node 0 as its leader.
    pub(crate) fn elected() -> Cluster {
        let node = |id| {
            let timing = Timing::from_election(1000);
            let config = Config::new(NodeId(id), Incarnation(1), MEMBERS, timing);
            let replica = Replica::recover(config, AcceptorState::default());
            (replica, Persister::new(NullWal))
        };
        let nodes = (0..MEMBERS).map(node).collect();
        let mut cluster = Cluster { nodes, flying: VecDeque::new(), next: 0 };
        // A new store votes once the others have answered that they do not know it.
        for node in (0..MEMBERS).map(NodeId) {
            cluster.turn(node, vec![Input::Tick { elapsed: 1 }]);
            cluster.settle();
        }
        // From here on only node 0 sees time pass, so nobody else becomes a candidate.
        for _ in 0..TICKS_MAX {
            cluster.turn(LEADER, vec![Input::Tick { elapsed: 10 }]);
            cluster.settle();
            if cluster.nodes[usize::from(LEADER.0)].0.is_leading() {
                return cluster;
            }
        }
        panic!("node 0 was not elected");
    }

    /// Decides this many commands, as one batch.
    pub(crate) fn decide(&mut self, count: u64) {
        self.propose(count);
        self.settle();
        let decided = self.nodes.iter().all(|(replica, _)| replica.decided() == Slot(self.next));
        assert!(decided, "every node knows {} slots decided", self.next);
    }

    /// Proposes this many commands as one batch. Returns the messages under way to the other nodes.
    pub(crate) fn propose(&mut self, count: u64) -> &VecDeque<Envelope> {
        let first = self.next;
        self.next += count;
        let inputs = (first..self.next).map(proposal).collect();
        self.turn(LEADER, inputs);
        &self.flying
    }

    fn settle(&mut self) {
        while let Some(envelope) = self.flying.pop_front() {
            self.turn(envelope.to, vec![Input::Message(envelope)]);
        }
    }

    /// Runs one turn of a node's loop, in the same way as `Node::handle`.
    fn turn(&mut self, at: NodeId, mut inputs: Vec<Input>) {
        let (replica, persister) = &mut self.nodes[usize::from(at.0)];
        loop {
            let mut steps = inputs.into_iter().chain([Input::Flush]);
            let first = replica.step(steps.next().expect("a flush at least"));
            let mut effects = steps.fold(first, |fx, input| fx.then(replica.step(input)));
            self.flying.extend(persister.release_early(&mut effects).into_messages());
            let mut released = persister.persist(effects).expect("cannot fail");
            let own = released.take_loopback(at);
            black_box(released.take_notices());
            self.flying.extend(released.into_messages());
            replica.record_applied(replica.decided(), None);
            if own.is_empty() {
                return;
            }
            inputs = own.into_iter().map(Input::Message).collect();
        }
    }
}

/// Returns a proposal from a new client, so that sessions do not affect the result.
fn proposal(index: u64) -> Input {
    static BODY: [u8; COMMAND_BYTES] = [7; COMMAND_BYTES];
    let one = RequestNumber(1);
    let request = Request {
        client: ClientId(u128::from(index)),
        number: one,
        low_water: one,
        ttl_ms: 0,
        time_ms: 0,
        body: Bytes::from_static(&BODY),
    };
    Input::Propose { request, applied: RequestNumber(0) }
}
