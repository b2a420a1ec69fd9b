//! Tests nodes whose snapshots exceed the size limit of the log, so that they spill.

use crate::paxos::{AcceptorState, NodeId, Slot};
use crate::rsm::SnapshotStore;
use crate::sim::faults::scenario::Scenario;
use crate::sim::report::trace::Sinks;
use crate::sim::world::World;
use crate::test_counts::count;

const AWAY: NodeId = NodeId(2);

/// The number of election timeouts within which each condition must hold.
const DEADLINE_ELECTIONS: u64 = 2000;

/// Returns worlds without faults in which a snapshot is due after almost every command.
fn worlds() -> impl Iterator<Item = World> {
    let world = |seed| {
        let mut scenario = Scenario::calm(3, 64);
        (scenario.snapshot_slots, scenario.margin_slots, scenario.log_bytes) = (1000, 0, 400);
        World::new(seed, scenario, Sinks::default())
    };
    (0..).map(world).filter(|world| world.divergence.freezes()).take(count(2, 10))
}

fn run_until(world: &mut World, what: &str, is_done: impl Fn(&mut World) -> bool) {
    let deadline = world.now + world.scenario.election_ticks * DEADLINE_ELECTIONS;
    while !is_done(world) {
        assert!(world.now < deadline, "never: {what}");
        world.next();
    }
}

/// Returns the slot of a node's newest snapshot, and the first slot of its write-ahead log.
fn extents(world: &mut World, node: NodeId) -> (Slot, Slot) {
    let snapshots = world.machine(node).archive.kept().expect("no damage");
    let newest = snapshots.first().map_or(Slot(0), |(slot, _)| *slot);
    (newest, world.disk(node).inspect(AcceptorState::trimmed))
}

/// Fails if a node trims no slots beyond its newest snapshot, if it trims slots that are not
/// durably spilled, or if a restart does not replay them.
#[test]
fn a_restart_replays_the_spilled_log() {
    for mut world in worlds() {
        for _ in 0..4 {
            run_until(&mut world, "a trim beyond the newest snapshot", |world| {
                let (newest, trimmed) = extents(world, AWAY);
                newest < trimmed && world.machine(AWAY).node.is_some()
            });
            world.crash_for(AWAY, "restarts", 1);
            let decided = world.checks.decided();
            run_until(&mut world, "progress", |world| world.checks.decided() > decided + 9);
        }
        world.calm();
        world.final_checks();
    }
}

/// Fails if a peer is sent a snapshot although the spilled log has all slots that it lacks.
#[test]
fn a_lagging_peer_catches_up_from_the_spilled_log() {
    for mut world in worlds() {
        run_until(&mut world, "a long state", |world| world.checks.decided() > 100);
        world.crash_for(AWAY, "stays away", u64::MAX / 2);
        let known = world.disk(AWAY).inspect(AcceptorState::end);
        run_until(&mut world, "a trim", |world| {
            [0, 1].into_iter().all(|node| extents(world, NodeId(node)).1 > known)
        });
        world.restart(AWAY);
        let decided = world.checks.decided();
        run_until(&mut world, "the catch-up", |world| {
            let node = world.machine(AWAY).node.as_ref();
            assert!(node.is_none_or(|node| node.transfer().is_none()), "it fetches a snapshot");
            node.is_some_and(|node| node.applied().0 >= decided)
        });
    }
}
