//! Tests the return of a replica with a slow restore, in the cases that seeds leave out.

use super::*;
use crate::sim::report::trace::Sinks;

const AWAY: NodeId = NodeId(2);
const ELECTION_TICKS: u64 = 64;

/// A size limit that holds about 40 commands, far fewer than are decided during a restore.
const LOG_BYTES: u64 = 8000;

/// Returns a cluster without faults, in which a replica writes a snapshot that it restores slowly.
fn writing(log_bytes: u64) -> World {
    let mut scenario = Scenario::calm(3, ELECTION_TICKS);
    scenario.snapshot_slots = 4;
    scenario.chunk_bytes = 4096;
    scenario.log_bytes = log_bytes;
    scenario.load.clients = 1;
    // With some seeds, the replica catches up from the other follower's log.
    let with_seed = |seed| {
        let mut world = World::new(seed, scenario.clone(), Sinks::default());
        world.has_late_snapshots = false;
        world.write_until("slots to be decided", |world| world.checks.decided() > 10);
        world.slow_restores.restore_ticks = ELECTION_TICKS * SLOW_ELECTIONS;
        world.slow_restores.write_ticks = ELECTION_TICKS * 2;
        world.return_until_write(AWAY).then_some(world)
    };
    (1..20).find_map(with_seed).expect("the replica needs a snapshot")
}

fn restoring(log_bytes: u64) -> World {
    let mut world = writing(log_bytes);
    world.write_until_restore(AWAY);
    world
}

fn repeated_transfers(world: &World) -> u64 {
    world.cluster.running(AWAY).expect("it runs").repeated_transfers()
}

/// Fails if a source forgets a silent receiver, or retains its log when that has caught up.
#[test]
#[ignore = "full tier"]
fn one_transfer_is_enough_although_the_leader_changes() {
    let mut world = writing(u64::MAX);
    let source = world.leader().expect("a leader");
    world.change_leader();
    world.write_until_restore(AWAY);
    assert!(world.catches_up_from_log(AWAY), "the replica needs a second transfer");
    assert_ne!(world.leader(), Some(source));
    assert_eq!(repeated_transfers(&world), 0);
    let end = Slot(world.checks.decided());
    world.write_until("the source to trim its log", |world| {
        world.cluster.running(source).is_some_and(|it| it.replica().state().trimmed() > end)
    });
}

/// Fails if a receiver waits for a source that has died.
#[test]
#[ignore = "full tier"]
fn a_dead_source_costs_one_more_transfer() {
    let mut world = writing(u64::MAX);
    let source = world.leader().expect("a leader");
    world.change_leader();
    world.write_until_restore(AWAY);
    let end = world.checks.decided() + 2 * TRIMMED_WITHIN_SLOTS;
    world.write_until("the new leader to trim its log", |world| world.checks.decided() > end);
    world.crash_for(source, "stays away", u64::MAX / 2);
    assert!(!world.catches_up_from_log(AWAY));
    assert!(world.catches_up_from_log(AWAY));
}

/// Fails if a receiver that has died makes a log outgrow its limit.
#[test]
#[ignore = "full tier"]
fn a_dead_receiver_is_forgotten_at_the_limit_of_the_log() {
    let mut world = restoring(LOG_BYTES);
    world.crash_for(AWAY, "stays away", u64::MAX / 2);
    let end = world.checks.decided() + 150;
    world.write_until("slots to be decided", |world| {
        for node in world.cluster.ids().filter_map(|node| world.cluster.running(node)) {
            let votes = node.replica().state().votes(Slot(0));
            let bytes: usize = votes.map(|(_, vote)| vote.command.weight()).sum();
            assert!(bytes as u64 <= LOG_BYTES, "a log has {bytes} bytes");
        }
        world.checks.decided() > end
    });
}

/// Fails if a node gives no warning when the limit makes it fetch again.
#[test]
#[ignore = "full tier"]
fn transfer_repeated_because_of_the_log_limit_is_counted() {
    let mut world = restoring(LOG_BYTES);
    assert_eq!(repeated_transfers(&world), 0);
    world.slow_restores.restore_ticks = 0;
    world.slow_restores.write_ticks = 0;
    assert!(!world.catches_up_from_log(AWAY));
    assert!(world.catches_up_from_log(AWAY));
    assert_eq!(repeated_transfers(&world), 1);
}
