//! Tests clients that send one request and leave. Afterwards no member may keep their sessions, or
//! decide a late copy of a request again.

use crate::node::Event;
use crate::paxos::{ClientId, NodeId, Request, RequestNumber};
use crate::sim::faults::scenario::Scenario;
use crate::sim::report::trace::Sinks;
use crate::sim::world::World;
use crate::test_counts::count;

/// The id of the first visitor, above those of the world's own clients.
const FIRST: u128 = 1000;

const VISITORS: u128 = 30;

fn request(visitor: u128) -> Request {
    let body = crate::sim::world::state_machine::message(ClientId(visitor), RequestNumber(1));
    Request::sample(visitor, 1, body)
}

/// Runs the world until a node leads, and returns this node.
pub(crate) fn leader(world: &mut World) -> NodeId {
    loop {
        if let Some(leader) = world.cluster.leading().next() {
            return leader;
        }
        world.next();
    }
}

/// Runs the world until `slots` more slots are decided.
fn pass(world: &mut World, slots: u64) {
    let until = world.checks.decided() + slots;
    while world.checks.decided() < until {
        world.next();
    }
}

/// Runs a world with visitors. Returns the maximum number of sessions that a node keeps at the end.
fn visited(seed: u64) -> usize {
    let mut scenario = Scenario::calm(3, 64);
    scenario.load.request_ticks = 4;
    (scenario.snapshot_slots, scenario.margin_slots, scenario.chunk_bytes) = (20, 10, 4096);
    let mut world = World::new(seed, scenario, Sinks::default());
    for visitor in FIRST..FIRST + VISITORS {
        let leader = leader(&mut world);
        world.arrive(leader, Event::Request(request(visitor)));
        pass(&mut world, 10);
        world.arrive(leader, Event::Leave(ClientId(visitor)));
        pass(&mut world, 2);
        // Late copies of the first and the latest request reach the leader and another node.
        for late in [visitor, FIRST] {
            world.arrive(leader, Event::Request(request(late)));
            let other = NodeId((leader.0 + 1) % 3);
            world.arrive(other, Event::Post(request(late)));
        }
    }
    // After a restart, the replay and the snapshot must not bring back sessions.
    world.crash_for(NodeId(1), "starts again", 1);
    pass(&mut world, 50);
    let nodes = world.cluster.nodes();
    nodes.map(|node| node.executor().sessions().len()).max().unwrap_or_default()
}

/// Fails if the nodes keep a departed client's session, or if they decide a late copy of its
/// request again in another slot.
#[test]
#[ignore = "full tier"]
fn a_departed_client_is_forgotten_and_its_request_decided_once() {
    for seed in 0..count(1, 10) {
        let sessions = visited(seed);
        assert!(sessions <= 3, "seed {seed}: {sessions} sessions are kept");
    }
}
