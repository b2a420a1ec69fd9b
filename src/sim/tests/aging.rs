//! Tests that steps of log time age nothing at once, and that history still goes on time.
//!
//! The checks of the world compare each cut and each repeated key with true time.

use crate::paxos::{NodeId, Retain, RetentionPolicy, Slot};
use crate::sim::faults::leaps::Leaps;
use crate::sim::faults::scenario::Scenario;
use crate::sim::report::trace::Sinks;
use crate::sim::world::World;
use crate::wire::retention::RetentionHold;

const DAY_MS: u64 = 86_400_000;
const YEAR_MS: i64 = 365 * DAY_MS as i64;

/// Runs three nodes with this limit on the age, until they have some history. The leaps begin at
/// [`LEAP_AT`].
fn with_history(age_ms: u64, leaps: &[(Option<NodeId>, u64, i64)]) -> World {
    let mut world = World::new(1, Scenario::calm(3, 64), Sinks::default());
    let leaps = leaps.iter().map(|&(node, ticks, offset)| (node, LEAP_AT..LEAP_AT + ticks, offset));
    world.leaps = Leaps::scripted(leaps);
    run(&mut world, 500);
    world.order(Retain::Policy(RetentionPolicy::new(Some(age_ms), None), Vec::new()));
    run(&mut world, 500);
    assert!(world.divergence.reference().retention().is_aging());
    world
}

const LEAP_AT: u64 = 1200;

fn run(world: &mut World, ticks: u64) {
    let end = world.now + ticks;
    while world.now < end {
        world.next();
    }
}

fn restart(world: &mut World, nodes: std::ops::Range<u16>) {
    nodes.for_each(|node| world.crash_for(NodeId(node), "restarts", 10));
}

fn first(world: &World) -> Slot {
    world.divergence.reference().archive().first()
}

fn hold(world: &World) -> Option<RetentionHold> {
    let mut nodes = world.cluster.nodes();
    nodes.find(|node| node.replica().is_ready()).expect("a leader").retention_hold()
}

fn waits_to_cut(world: &World) -> bool {
    matches!(hold(world), Some(RetentionHold::Step { cuts_before: Some(_), .. }))
}

/// Fails if history or a key goes by log time alone, if nothing reports the wait, or if setting log
/// time back leaves the wait.
#[test]
#[ignore = "full tier"]
fn jump_of_all_clocks_deletes_nothing() {
    let mut world = with_history(90 * DAY_MS, &[(None, 1000, YEAR_MS)]);
    run(&mut world, 1000);
    assert!(waits_to_cut(&world), "{:?}", hold(&world));
    world.order(Retain::Policy(RetentionPolicy::new(Some(91 * DAY_MS), None), Vec::new()));
    run(&mut world, 3000);
    assert_eq!((first(&world), hold(&world)), (Slot(0), None));
    world.check_room();
}

/// Fails if a key expires, or history goes, when log time catches up with a member that returns.
#[test]
#[ignore = "full tier"]
fn a_slow_clock_in_a_bare_majority_deletes_nothing() {
    let mut world = with_history(DAY_MS, &[(Some(NodeId(1)), 10_000, -YEAR_MS)]);
    world.crash_for(NodeId(2), "stays away", 3000);
    restart(&mut world, 0..2);
    run(&mut world, 1000);
    // The clock is still behind after an outage, so log time stands still.
    world.clocks.outages_ms += 2 * DAY_MS;
    run(&mut world, 1000);
    assert_eq!(hold(&world), None);
    run(&mut world, 3000);
    assert!(first(&world) == Slot(0) && waits_to_cut(&world), "{:?}", hold(&world));
    world.check_room();
}

/// Fails if an outage cuts at once, or if an admin's order does not end the wait.
#[test]
#[ignore = "full tier"]
fn truncation_after_an_outage_waits_for_an_admin() {
    let mut world = with_history(30 * DAY_MS, &[]);
    let written = Slot(world.checks.decided());
    world.outage(40 * DAY_MS);
    run(&mut world, 2000);
    assert!(first(&world) == Slot(0) && waits_to_cut(&world), "{:?}", hold(&world));
    world.order(Retain::Resume);
    run(&mut world, 500);
    assert!(first(&world) > Slot(written.0 - 10) && first(&world) < Slot(written.0 + 10));
    assert_eq!(hold(&world), None);
    world.check_room();
}

/// Fails if measured time is lost at a restart, or counts only while clients write. Also fails if a
/// cluster without history goes on checking time.
#[test]
#[ignore = "full tier"]
fn history_expires_on_time_across_idle_periods_and_restarts() {
    const AGE_MS: u64 = 8000;
    for restarts in [false, true] {
        let mut world = with_history(AGE_MS, &[]);
        world.parties.muted_until = u64::MAX;
        for _ in 0..AGE_MS * 3 / 2 / 1000 {
            restart(&mut world, 0..if restarts { 3 } else { 0 });
            run(&mut world, 1000);
        }
        let end = world.divergence.reference().archive().extent().end;
        assert!(first(&world) == end && world.aging.cuts > 0, "restarts: {restarts}");
        let decided = world.checks.decided();
        run(&mut world, 2000);
        assert_eq!(world.checks.decided(), decided);
    }
}

/// Fails if checks follow each other without a pause, and so measure no time, when a decision takes
/// longer than their interval.
#[test]
#[ignore = "full tier"]
fn history_ages_on_slow_disks() {
    let mut scenario = Scenario::calm(3, 4096);
    scenario.disk.commit_ticks = 600;
    let mut world = World::new(1, scenario, Sinks::default());
    run(&mut world, 40_000);
    world.order(Retain::Policy(RetentionPolicy::new(Some(1000), None), Vec::new()));
    world.parties.muted_until = u64::MAX;
    run(&mut world, 40_000);
    let end = world.divergence.reference().archive().extent().end;
    assert!(end > Slot(0) && first(&world) == end, "{} of {end}", first(&world));
}
