//! Tests cuts of the history: the room that they give back, and members that have missed them.

use crate::paxos::{NodeId, Retain, RetentionPolicy, Slot};
use crate::rsm::ArchiveStore;
use crate::sim::faults::features::Feature;
use crate::sim::faults::scenario::Scenario;
use crate::sim::report::trace::Sinks;
use crate::sim::run::attempt;
use crate::sim::world::World;
use crate::test_counts::count;

const EVENTS_MAX: u64 = 200_000;

fn calm(seed: u64, snapshot_slots: u64) -> World {
    let mut scenario = Scenario::calm(3, 64);
    scenario.load.request_ticks = 4;
    (scenario.snapshot_slots, scenario.margin_slots) = (snapshot_slots, 20);
    let mut world = World::new(seed, scenario, Sinks::default());
    world.has_late_snapshots = false;
    run_until(&mut world, "slots are decided", |world| world.checks.decided() >= 200);
    world
}

fn run_until(world: &mut World, what: &str, is_done: impl Fn(&World) -> bool) {
    let end = world.report.events + EVENTS_MAX;
    while !is_done(world) {
        assert!(world.report.events < end, "retention: in vain, the test waits until {what}");
        world.next();
    }
}

/// Whether the files of a node lack the first entries.
fn has_removed(world: &World, node: NodeId) -> bool {
    world.cluster[node].archive.check_base(Default::default()).is_err()
}

/// Fails if the files of a cut wait for snapshots that only further writes would bring, also on a
/// node that was down during the cut, or if a node asks for snapshots for ever.
#[test]
#[ignore = "full tier"]
fn truncation_frees_disk_space_in_an_idle_cluster() {
    let mut world = calm(1, 10_000);
    world.scenario.load.request_ticks = u64::MAX / 4;
    world.order(Retain::Before(Slot(150)));
    let away = world.leader().map_or(NodeId(0), |leader| NodeId((leader.0 + 1) % 3));
    world.crash_for(away, "stays away", 2000);
    run_until(&mut world, "files go", |world| world.cluster.ids().all(|it| has_removed(world, it)));
    let idle = |world: &mut World| {
        let end = world.now + 2000;
        run_until(world, "time passes", |world| world.now > end);
        world.checks.decided()
    };
    assert_eq!(idle(&mut world), idle(&mut world));
}

/// Fails if a transfer asks for entries that are cut, or if a store with a gap does not open.
#[test]
#[ignore = "full tier"]
fn returning_member_skips_truncated_history() {
    for seed in 0..count(3, 20) {
        let (mut world, away) = (calm(seed, 20), NodeId(2));
        world.order(Retain::Policy(RetentionPolicy::new(None, Some(2000)), Vec::new()));
        run_until(&mut world, "it is cut", |it| it.divergence.reference().archive().first().0 > 0);
        world.crash_for(away, "stays away", u64::MAX / 2);
        run_until(&mut world, "slots are decided", |world| world.checks.decided() >= 600);
        world.scenario.load.request_ticks = 1000;
        for _ in 0..2 {
            world.restart(away);
            let applied =
                |world: &World| world.cluster[NodeId(2)].node.as_ref().map(|it| it.applied());
            run_until(&mut world, "it has caught up", |world| applied(world) >= Some(Slot(600)));
            world.crash_for(away, "ends", u64::MAX / 2);
        }
        world.audit();
    }
}

/// Runs the first seeds in which an admin cuts the history under random faults.
#[test]
#[ignore = "full tier"]
fn truncation_is_safe_under_random_faults() {
    for seed in Feature::Retention.seeds().take(count(2, 40)) {
        if let Err(why) = attempt(seed, Scenario::draw(seed, None)) {
            panic!("seed {seed}: {why}");
        }
    }
}
