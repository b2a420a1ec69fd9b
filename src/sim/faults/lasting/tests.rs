//! Elections and handovers on slow disks, with the default election timeout.

use crate::paxos::{Ballot, NodeId};
use crate::sim::faults::features::Feature;
use crate::sim::faults::scenario::Scenario;
use crate::sim::report::trace::Sinks;
use crate::sim::world::World;
use crate::sim::world::event::SimEvent;
use crate::sim::world::parties::Role;
use crate::test_counts::count;

const ELECTION: u64 = 400;

/// The seeds to try, all with late commits.
fn seeds() -> impl Iterator<Item = u64> {
    Feature::LateCommits.seeds().take(count(1, 3))
}

/// Returns a cluster under load, led by node 0, with this sync duration for each disk.
fn cluster(seed: u64, sync_ticks: &[u64]) -> World {
    let mut scenario = Scenario::calm(sync_ticks.len() as u16, ELECTION);
    (scenario.network.delay_ticks, scenario.load.clients) = (2, 1);
    let mut world = World::new(seed, scenario, Sinks::default());
    assert!(world.run_until(10 * ELECTION, |world| world.now > 2 * ELECTION));
    assert_eq!(world.leader(), Some(NodeId(0)));
    for (node, ticks) in world.cluster.ids().zip(sync_ticks) {
        world.cluster[node].disk.slow_down(*ticks);
    }
    world
}

fn cut(world: &mut World, links: &[(u16, u16)]) {
    for (one, other) in links {
        world.net.cut_link(NodeId(*one), NodeId(*other));
        world.net.cut_link(NodeId(*other), NodeId(*one));
    }
}

/// The leaders, outages and progress observed in a run.
#[derive(Debug, Default)]
struct Observed {
    /// The ballots of the leaders, in the order of their elections.
    leaders: Vec<Ballot>,
    /// The longest time without a leader.
    longest_outage: u64,
    /// The number of slots decided in the second half of the run.
    decided_late: u64,
}

fn observe(world: &mut World, ticks: u64) -> Observed {
    let (mut observed, end, mut led_at) = (Observed::default(), world.now + ticks, world.now);
    while world.now < end {
        let before = world.checks.decided();
        world.next();
        if world.now > end - ticks / 2 {
            observed.decided_late += world.checks.decided() - before;
        }
        observed.longest_outage = observed.longest_outage.max(world.now - led_at);
        let nodes = world.cluster.nodes();
        for tenure in nodes.filter_map(|node| node.replica().tenure()) {
            led_at = world.now;
            if !observed.leaders.contains(&tenure.ballot) {
                observed.leaders.push(tenure.ballot);
            }
        }
    }
    observed
}

/// Fails if a campaign ends before its promises can be durable, or if a leader steps down for slow
/// commits although all disks are equally slow.
#[test]
#[ignore = "full tier"]
fn equally_slow_disks_elect_a_leader_that_stays() {
    for seed in seeds() {
        for sync in [70, 250, 500] {
            let mut world = cluster(seed, &[sync; 3]);
            // In some seeds, the client would begin only after this short test.
            if world.checks.decided() == 0 {
                world.plan(1, SimEvent::Turn(Role::Client(0)));
            }
            assert_eq!(observe(&mut world, 20 * sync).leaders.len(), 1, "seed {seed}, {sync}");
            world.crash_for(NodeId(0), "restarts", 1);
            let run = observe(&mut world, 40 * sync);
            // Each of the two promises takes up to two syncs, behind a commit in flight.
            let is_quick = run.longest_outage <= 2 * ELECTION + 8 * sync;
            let is_stable = run.leaders.len() <= 2 && run.decided_late > 0;
            assert!(is_quick && is_stable, "seed {seed}, {sync}: {run:?}");
        }
    }
}

/// Fails if each leader falls silent during its first commit.
#[test]
#[ignore = "full tier"]
fn commits_that_always_take_seconds_are_decided() {
    // In some seeds, a commit ends before its leader is missed.
    for seed in Feature::LateCommits.seeds().take(3) {
        let mut world = cluster(seed, &[2500; 3]);
        // On such disks, competing candidates can delay the election by more than a minute.
        let run = observe(&mut world, 200_000);
        assert!(run.decided_late > 0, "seed {seed}: {run:?}");
    }
}

/// Fails if a node with a slow disk keeps the fast majority from electing, or disrupts it again and
/// again.
#[test]
#[ignore = "full tier"]
fn a_slow_successor_delays_the_fast_majority_only_once() {
    for seed in seeds() {
        for sync in [150, 1000, 4000] {
            let mut world = cluster(seed, &[0, sync, 0]);
            world.hand_over(NodeId(1));
            world.crash_for(NodeId(0), "restarts", 1);
            let run = observe(&mut world, 30_000);
            let is_stable = run.leaders.len() <= 4 && run.decided_late > 0;
            assert!(
                run.longest_outage <= 3 * ELECTION && is_stable,
                "seed {seed}, {sync}: {run:?}"
            );
        }
    }
}

/// Nodes 1 and 3 each reach a quorum: node 2, and one node with a slow disk. Fails if node 2 lets
/// them outbid each other for ever.
#[test]
#[ignore = "full tier"]
fn candidates_with_slow_quorums_back_off() {
    for seed in seeds() {
        let mut world = cluster(seed, &[500, 0, 0, 0, 500]);
        cut(&mut world, &[(0, 2), (0, 3), (0, 4), (1, 3), (1, 4), (2, 4)]);
        let run = observe(&mut world, 30_000);
        assert!(run.decided_late > 0 && run.leaders.len() <= 10, "seed {seed}: {run:?}");
    }
}

/// Fails if a slow leader hands over to an unsuitable node. Such a node is slow too, has no quorum,
/// or needs the slow disk for its quorum.
#[test]
#[ignore = "full tier"]
fn a_slow_leader_hands_over_only_to_a_better_one() {
    type Case = (&'static [u64], &'static [(u16, u16)], &'static [u16]);
    let cases: [Case; 6] = [
        (&[300, 0, 0], &[], &[0, 1]),
        (&[300, 300, 0, 0, 0], &[], &[0, 2]),
        (&[300, 0, 0], &[(1, 2)], &[0]),
        (&[300, 0, 0, 0, 300], &[(1, 2), (1, 3), (1, 4)], &[0]),
        (&[700, 300, 300], &[], &[0]),
        (&[140, 60, 60], &[], &[0]),
    ];
    for seed in seeds() {
        for (sync_ticks, links, expected) in cases {
            let mut world = cluster(seed, sync_ticks);
            cut(&mut world, links);
            let run = observe(&mut world, 10_000);
            let leaders: Vec<u16> = run.leaders.iter().map(|ballot| ballot.node.0).collect();
            assert_eq!(leaders, expected, "seed {seed}, {sync_ticks:?}, {links:?}");
            assert!(run.longest_outage < ELECTION / 4 && run.decided_late > 0, "{run:?}");
        }
    }
}
