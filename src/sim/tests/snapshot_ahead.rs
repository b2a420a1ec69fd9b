//! Tests nodes that restart with a snapshot ahead of their log, after a crash or on an old log.

use bytes::Bytes;

use crate::node::Event;
use crate::paxos::{AcceptorState, Change, Incarnation, MemberEntry, NodeId, Retain, Slot};
use crate::rsm::SnapshotStore;
use crate::sim::faults::scenario::Scenario;
use crate::sim::report::trace::Sinks;
use crate::sim::world::World;
use crate::test_counts::count;

const MEMBERS: [NodeId; 3] = [NodeId(0), NodeId(1), NodeId(2)];
const LEARNER: NodeId = NodeId(3);
const ELECTION: u64 = 64;

/// A number of slots that includes several snapshots.
const STRETCH: u64 = 100;

fn scenario() -> Scenario {
    let mut scenario = Scenario::calm(3, ELECTION);
    scenario.load.request_ticks = 4;
    (scenario.snapshot_slots, scenario.margin_slots, scenario.chunk_bytes) = (20, 10, 256);
    scenario.joiners = 1;
    scenario
}

fn start(seed: u64, scenario: Scenario) -> World {
    let mut world = World::new(seed, scenario, Sinks::default());
    world.has_late_snapshots = false;
    decide(&mut world, STRETCH);
    world
}

fn run_until(world: &mut World, what: &str, holds: impl Fn(&World) -> bool) {
    let holds = world.run_until(40 * ELECTION, holds);
    assert!(holds, "timed out waiting for {what}\n{}", world.status_report());
}

fn run_for(world: &mut World, ticks: u64) {
    let end = world.now + ticks;
    run_until(world, "time to pass", |world| world.now >= end);
}

fn decide(world: &mut World, slots: u64) {
    let end = world.checks.decided() + slots;
    run_until(world, "decisions", |world| world.checks.decided() >= end);
}

fn stop(world: &mut World, node: NodeId) {
    world.crash_for(node, "stays away", u64::MAX / 2);
}

/// Waits until the last messages of the stopped nodes have arrived or are lost.
fn drain_network(world: &mut World) {
    run_for(world, ELECTION);
}

fn catch_up(world: &mut World, node: NodeId) {
    let decided = Slot(world.checks.decided());
    run_until(world, "catch-up", |world| {
        world.cluster.running(node).is_some_and(|it| it.replica().decided() >= decided)
    });
}

fn reconfigure(world: &mut World, change: &Change) {
    let proposal = |world: &World| {
        let leader = world.cluster.leading().next()?;
        Some((leader, world.cluster.running(leader)?.members_after(change).ok()?))
    };
    run_until(world, "a leader", |world| proposal(world).is_some());
    let (leader, members) = proposal(world).expect("a leader is ready");
    let number = members.number;
    world.arrive(leader, Event::Change(members));
    run_until(world, "the change", |world| world.cluster.present().number == number);
}

fn add_learner(world: &mut World) {
    let learner = MemberEntry {
        id: LEARNER,
        address: Bytes::new(),
        is_witness: false,
        votes: false,
        store: Incarnation(1),
    };
    reconfigure(world, &Change::Learn(learner.clone()));
    world.set_up(&learner);
}

fn snapshot_slots(world: &World, node: NodeId) -> Vec<Slot> {
    let snapshots = world.cluster[node].archive.kept().expect("no damage");
    snapshots.into_iter().map(|(slot, _)| slot).collect()
}

fn mark(world: &World, node: NodeId) -> Slot {
    world.cluster[node].disk.inspect(AcceptorState::mark)
}

/// Stops a node, and replaces its log, but not its snapshots, with the backup.
fn restore_old_log(world: &mut World, node: NodeId) {
    stop(world, node);
    let disk = world.cluster[node].disk.clone();
    world.cluster.stores.add(disk.copy());
    disk.restore_backup();
    world.checks.forget(disk.store());
    assert!(snapshot_slots(world, node)[0] > mark(world, node), "the snapshot is ahead");
}

/// A voter's old log lacks a reconfiguration, and its only peer was down since before the backup.
/// Fails if the snapshot advances the log of either of them, at any restart.
#[test]
#[ignore = "full tier"]
fn a_voter_with_an_old_log_spreads_no_old_membership() {
    let [source, old, lagging] = MEMBERS;
    for seed in 0..count(2, 10) {
        let mut world = start(seed, scenario());
        stop(&mut world, lagging);
        decide(&mut world, 10);
        world.cluster[old].disk.take_backup();
        add_learner(&mut world);
        decide(&mut world, STRETCH);
        [source, LEARNER].into_iter().for_each(|node| stop(&mut world, node));
        restore_old_log(&mut world, old);
        drain_network(&mut world);
        let (since, _) = world.cluster.newest_members().expect("a reconfiguration");

        world.restart(lagging);
        for _ in 0..3 {
            world.restart(old);
            run_for(&mut world, 10 * ELECTION);
            assert!(mark(&world, old) < since && mark(&world, lagging) < since);
            stop(&mut world, old);
        }
        world.restart(source);
        catch_up(&mut world, lagging);
        decide(&mut world, 10);
    }
}

/// A learner has no votes by which its peers could notice an old log. Fails if its snapshot makes
/// it skip a reconfiguration, or if it does not catch up.
#[test]
#[ignore = "full tier"]
fn a_learner_with_an_old_log_learns_the_missed_reconfiguration() {
    for seed in 0..count(2, 10) {
        let mut world = start(seed, scenario());
        add_learner(&mut world);
        catch_up(&mut world, LEARNER);
        world.cluster[LEARNER].disk.take_backup();
        reconfigure(&mut world, &Change::Remove(NodeId(2)));
        decide(&mut world, STRETCH);
        restore_old_log(&mut world, LEARNER);
        for ticks in [1, 3, 10] {
            world.restart(LEARNER);
            run_for(&mut world, ticks);
            stop(&mut world, LEARNER);
        }
        world.restart(LEARNER);
        catch_up(&mut world, LEARNER);
        let learner = world.cluster.running(LEARNER).expect("it runs");
        assert_eq!(learner.replica().config().configuration(), 2);
    }
}

/// Fails if the members decide the slots of their snapshots again, or delete a snapshot.
#[test]
#[ignore = "full tier"]
fn old_logs_on_all_members_destroy_nothing() {
    let mut world = start(1, scenario());
    MEMBERS.into_iter().for_each(|node| world.cluster[node].disk.take_backup());
    decide(&mut world, STRETCH);
    MEMBERS.into_iter().for_each(|node| restore_old_log(&mut world, node));
    drain_network(&mut world);
    let files = |world: &World| {
        MEMBERS.map(|node| {
            let snapshots = snapshot_slots(world, node);
            // A simulated power cut may lose later segments, which are not yet durable.
            let mut segments = world.cluster[node].archive.segments();
            segments.retain(|first| *first < snapshots[0]);
            (snapshots, segments)
        })
    };
    let before = files(&world);
    MEMBERS.into_iter().for_each(|node| world.restart(node));
    for _ in 0..2 {
        let is_led = |world: &World| world.cluster.leading().next().is_some();
        assert!(!world.run_until(20 * ELECTION, is_led), "a member with an old log leads");
        MEMBERS.into_iter().for_each(|node| world.crash_for(node, "restarts", 1));
    }
    assert_eq!(files(&world), before);
}

/// Crashes a node when a received snapshot is durable, but not yet recorded in its log.
fn crash_before_install(world: &mut World, node: NodeId) {
    let is_received = |world: &World| {
        let pending = world.cluster[node].pending_snapshots.front();
        pending.is_some_and(|job| job.slot() > mark(world, node))
    };
    run_until(world, "a received snapshot", is_received);
    world.cluster[node].persist_snapshot().expect("the disk works");
    stop(world, node);
    assert!(snapshot_slots(world, node)[0] > mark(world, node), "the snapshot is ahead");
}

/// Fails if the node needs an operator or the snapshot's sender, also after it has dropped its own
/// snapshots to make room.
#[test]
#[ignore = "full tier"]
fn a_crash_before_the_install_of_a_snapshot_is_recovered() {
    let [source, receiver, _] = MEMBERS;
    for seed in 0..count(2, 10) {
        for is_truncated in [false, true] {
            let mut world = start(seed, scenario());
            stop(&mut world, receiver);
            decide(&mut world, STRETCH);
            if is_truncated {
                world.order(Retain::Before(Slot(world.checks.decided() - 30)));
                decide(&mut world, STRETCH);
            }
            world.restart(receiver);
            crash_before_install(&mut world, receiver);
            assert_eq!(!world.cluster[receiver].archive.drops().is_empty(), is_truncated);
            stop(&mut world, source);
            let snapshot = snapshot_slots(&world, receiver)[0];
            world.restart(receiver);
            decide(&mut world, 10);
            assert!(mark(&world, receiver) >= snapshot);
            world.audit();
        }
    }
}

/// Fails if a witness does not vote again after such a crash, although the majority needs it.
#[test]
#[ignore = "full tier"]
fn a_witness_recovers_from_a_crash_before_the_install_of_a_copy() {
    let [_, away, witness] = MEMBERS;
    for seed in 0..count(2, 10) {
        let mut scenario = scenario();
        (scenario.witnesses, scenario.witness_log_slots) = (vec![witness.0], u64::MAX);
        let mut world = start(seed, scenario);
        stop(&mut world, witness);
        decide(&mut world, 2 * STRETCH);
        // Without this member's report, the witness cannot skip the slots, and needs a copy.
        stop(&mut world, away);
        drain_network(&mut world);
        world.restart(witness);
        crash_before_install(&mut world, witness);
        world.restart(witness);
        decide(&mut world, STRETCH);
    }
}
