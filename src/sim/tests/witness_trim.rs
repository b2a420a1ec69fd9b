//! Tests a witness that must trim its log while one replica is away. Then the other replica is
//! lost, and every decided slot must survive.

use crate::paxos::{AcceptorState, NodeId, Slot};
use crate::rsm::SnapshotStore;
use crate::sim::faults::scenario::Scenario;
use crate::sim::report::trace::Sinks;
use crate::sim::world::World;
use crate::test_counts::count;

/// The replica that works with the witness until its store is lost.
const LOST: NodeId = NodeId(0);

/// The replica that is away while the other one works.
const AWAY: NodeId = NodeId(1);

const WITNESS: NodeId = NodeId(2);

/// The number of slots that are decided by the time the absent replica returns.
const MISSED: u64 = 300;

/// The number of slots that the witness may keep in its log.
const LOG_SLOTS: u64 = 60;

/// An upper limit for the slots in the witness' log: two snapshots, the margin, and the slots that
/// arrive until a copy is durable.
const HELD_MAX: u64 = 180;

/// The number of election timeouts within which the absent replica must catch up.
const CATCH_UP_ELECTIONS: u64 = 500;

/// Runs two replicas and a witness without faults. One replica is away while the other decides many
/// slots with the witness alone.
fn with_absent_replica(seed: u64, log_slots: u64) -> World {
    let mut world = begun(seed, log_slots);
    world.crash_for(AWAY, "stays away", u64::MAX / 2);
    decided(world, MISSED)
}

/// Runs two replicas and a witness without faults, all of them present.
fn healthy(seed: u64) -> World {
    decided(begun(seed, MISSED), MISSED)
}

fn begun(seed: u64, log_slots: u64) -> World {
    let mut scenario = Scenario::calm(3, 64);
    scenario.witnesses = vec![WITNESS.0];
    scenario.load.request_ticks = 4;
    (scenario.snapshot_slots, scenario.margin_slots, scenario.chunk_bytes) = (20, 10, 4096);
    scenario.witness_log_slots = log_slots;
    let mut world = World::new(seed, scenario, Sinks::default());
    world.has_late_snapshots = false;
    decided(world, 30)
}

/// Runs the world until `slots` slots are decided.
fn decided(mut world: World, slots: u64) -> World {
    while world.checks.decided() < slots {
        world.next();
    }
    world
}

/// Returns the range of slots that the witness' log holds.
fn held(world: &World) -> (Slot, Slot) {
    world.cluster[WITNESS].disk.inspect(|image: &AcceptorState| (image.trimmed(), image.mark()))
}

/// Brings the absent replica back, loses the other replica's store, and checks the recovery.
fn check_recovery(mut world: World) {
    let decided = world.checks.decided();
    world.crash_for(LOST, "for good", u64::MAX / 2);
    world.restart(AWAY);
    let deadline = world.now + world.scenario.election_ticks * CATCH_UP_ELECTIONS;
    while world.cluster[AWAY].node.as_ref().is_none_or(|node| node.applied().0 < decided) {
        assert!(world.now < deadline, "the last replica never gets the decided slots");
        world.next();
    }
    world.replace(LOST, false);
    world.calm();
    let report = world.final_checks();
    assert!(report.replaced == 1 && !report.lost, "{report:?}");
    assert!(report.decided >= decided, "{report:?}");
}

/// Fails if the witness trims slots that only one replica holds, takes no copy of a snapshot, or
/// does not pass that copy on.
#[test]
#[ignore = "full tier"]
fn a_copy_takes_the_place_of_the_log_and_outlives_the_last_replica() {
    for seed in 0..count(2, 10) {
        let world = with_absent_replica(seed, LOG_SLOTS);
        let (trimmed, mark) = held(&world);
        let copies = world.report.copies;
        assert!(copies >= 2, "seed {seed}: {copies} copies");
        assert!(mark.since(trimmed) < HELD_MAX, "seed {seed}: the log holds {trimmed}..{mark}");
        check_recovery(world);
    }
}

/// Fails if the witness trims any slot that only one replica holds.
#[test]
#[ignore = "full tier"]
fn where_there_is_room_the_log_is_kept() {
    for seed in 0..count(2, 10) {
        let world = with_absent_replica(seed, u64::MAX);
        let (trimmed, _) = held(&world);
        assert!(trimmed < Slot(30), "seed {seed}: it lost all below {trimmed}");
        assert_eq!(world.report.copies, 0, "seed {seed}");
        check_recovery(world);
    }
}

/// Fails if the witness applies commands, takes snapshots, or never trims what both replicas hold.
#[test]
#[ignore = "full tier"]
fn while_all_are_well_the_log_is_short_and_there_is_nothing_else() {
    for seed in 0..count(2, 10) {
        let mut world = healthy(seed);
        world.calm();
        let (trimmed, mark) = held(&world);
        assert!(mark.since(trimmed) < HELD_MAX, "seed {seed}: the log holds {trimmed}..{mark}");
        let witness = &mut world.cluster[WITNESS];
        let snapshots = witness.archive.kept().expect("a simulated archive can be read");
        let applied = witness.node.as_ref().map(crate::sim::world::machine::Running::applied);
        assert_eq!((snapshots.len(), applied), (0, Some(Slot(0))), "seed {seed}");
        let report = world.final_checks();
        assert_eq!(report.copies, 0, "seed {seed}");
    }
}

/// Fails if the witness fetches slots without need, or waits for slots that its peers have trimmed.
#[test]
#[ignore = "full tier"]
fn a_witness_on_a_new_store_begins_where_the_others_hold_what_was() {
    let mut checked = 0;
    for seed in 0..10 {
        let mut world = healthy(seed);
        // The clients finish, and the last snapshots become durable.
        world.calm();
        let until = world.now + world.scenario.election_ticks * 4;
        while world.now < until {
            world.next();
        }
        let older = [LOST, AWAY].map(|node| world.cluster[node].archive.kept().expect("read")[1].0);
        world.replace(WITNESS, false);
        world.calm();
        let (trimmed, mark) = held(&world);
        assert!(trimmed > Slot(100), "seed {seed}: the log holds {trimmed}..{mark}");
        // A copy may be needed if one replica has trimmed beyond the other's older snapshot.
        let trims =
            [LOST, AWAY].map(|node| world.cluster[node].disk.inspect(AcceptorState::trimmed));
        let needs_no_copy = trims.iter().max() <= older.iter().min();
        let report = world.final_checks();
        assert_eq!(report.replaced, 1, "seed {seed}");
        assert!(!needs_no_copy || report.copies == 0, "seed {seed}: {} copies", report.copies);
        checked += u32::from(needs_no_copy);
        if checked == count(1, 10) {
            break;
        }
    }
    assert!(checked > 0, "a copy may be needed with every seed");
}
