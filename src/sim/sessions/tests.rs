//! Tests of evictions in an orderly cluster, which drawn scenarios rarely are for long.

use std::collections::BTreeSet;

use crate::paxos::NodeId;
use crate::sim::faults::features::Feature;
use crate::sim::tests::departing_clients::leader;
use crate::sim::world::World;
use crate::sim::{Scenario, Sinks};

const ORDERLY_EVICTION: &str = "session eviction in a stable cluster";

/// Iterates over worlds with users and without crashes. Each has elected the given leader.
fn worlds() -> impl Iterator<Item = (World, NodeId)> {
    let mut scenario = Scenario::calm(3, 400);
    scenario.storm_ticks = 35_000;
    scenario.load.clients = 1;
    scenario.load.request_ticks = 2000;
    // A seed adds its features only to a scenario in which nodes may restart.
    scenario.process.restart_ticks = 400;
    let is_calm = |seed: &u64| !Feature::Rollout.is_in(*seed) && !Feature::Outage.is_in(*seed);
    Feature::Sessions.seeds().filter(is_calm).map(move |seed| {
        let mut world = World::new(seed, scenario.clone(), Sinks::default());
        let leader = leader(&mut world);
        (world, leader)
    })
}

/// Runs a world to the end of its faults, and returns the situations that its users have met.
fn situations(mut world: World) -> BTreeSet<&'static str> {
    world.run_with_faults();
    world.parties.sessions.checker.situations
}

/// Fails if a change of the simulation makes one of its situations unreachable.
#[test]
fn simulation_covers_all_session_scenarios() {
    let mut missing = BTreeSet::from([
        ORDERLY_EVICTION,
        "rejection",
        "remaining lease",
        "withdrawal in time",
        "late withdrawal",
    ]);
    for (mut world, leader) in worlds().take(12) {
        // A request that is withdrawn while there is no connection was never sent.
        world.crash_for(leader, "restarts", 2000);
        missing = &missing - &situations(world);
        if missing.is_empty() {
            return;
        }
    }
    panic!("no run has the situations {missing:?}");
}

/// Fails if the leader evicts without a grace period, or ignores the clients of its followers.
#[test]
fn clients_that_cannot_reach_the_leader_are_not_evicted() {
    for (mut world, leader) in worlds().take(2) {
        world.parties.cut = Some((leader, u64::MAX));
        assert!(situations(world).contains(ORDERLY_EVICTION));
    }
}

/// Fails if an idle client stays with a node that is cut off, where the new leader cannot see it.
#[test]
fn idle_clients_of_an_isolated_leader_are_not_evicted() {
    for (mut world, leader) in worlds().take(2) {
        // The idle users open their sessions first.
        while world.now < 5000 {
            world.next();
        }
        world.net.isolate(leader, u64::MAX);
        assert!(situations(world).contains(ORDERLY_EVICTION));
    }
}
