//! Tests nodes whose snapshots exceed the size limit of the log, so that they spill.

use std::cell::Cell;
use std::ops::Range;

use fastrand::Rng;

use crate::paxos::{AcceptorState, NodeId, Slot};
use crate::rsm::SnapshotStore;
use crate::sim::faults::scenario::Scenario;
use crate::sim::report::trace::Sinks;
use crate::sim::world::World;
use crate::test_counts::count;

const AWAY: NodeId = NodeId(2);

/// The number of election timeouts within which each condition must hold.
const DEADLINE_ELECTIONS: u64 = 2000;

fn worlds() -> impl Iterator<Item = World> {
    worlds_of(3).take(count(2, 10))
}

/// Returns worlds without faults in which a snapshot is due after almost every command.
fn worlds_of(members: u16) -> impl Iterator<Item = World> {
    let world = move |seed| {
        let mut scenario = Scenario::calm(members, 64);
        (scenario.snapshot_slots, scenario.margin_slots, scenario.log_bytes) = (1000, 0, 400);
        World::new(seed, scenario, Sinks::default())
    };
    (0..).map(world).filter(|world| world.divergence.freezes())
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
    let snapshots = world.cluster[node].archive.kept().expect("no damage");
    let newest = snapshots.first().map_or(Slot(0), |(slot, _)| *slot);
    (newest, world.cluster[node].disk.inspect(AcceptorState::trimmed))
}

/// Fails if a node trims no slots beyond its newest snapshot, if it trims slots that are not
/// durably spilled, or if a restart does not replay them.
#[test]
#[ignore = "full tier"]
fn a_restart_replays_the_spilled_log() {
    for mut world in worlds() {
        for _ in 0..4 {
            run_until(&mut world, "a trim beyond the newest snapshot", |world| {
                let (newest, trimmed) = extents(world, AWAY);
                newest < trimmed && world.cluster[AWAY].node.is_some()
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
#[ignore = "full tier"]
fn a_lagging_peer_catches_up_from_the_spilled_log() {
    let mut served = 0;
    for mut world in worlds_of(3).take(count(4, 10)) {
        run_until(&mut world, "a long state", |world| world.checks.decided() > 100);
        world.crash_for(AWAY, "stays away", u64::MAX / 2);
        let lacked = world.cluster[AWAY].disk.inspect(AcceptorState::mark);
        let known = world.cluster[AWAY].disk.inspect(AcceptorState::end);
        run_until(&mut world, "a trim", |world| {
            [0, 1].into_iter().all(|node| extents(world, NodeId(node)).1 > known)
        });
        world.restart(AWAY);
        let decided = world.checks.decided();
        let has_fetched = Cell::new(false);
        run_until(&mut world, "the catch-up", |world| {
            // The spilled log begins at the older snapshot, which may pass the slot meanwhile.
            let has_slot = |node| {
                let snapshots = world.cluster[NodeId(node)].archive.kept().expect("no damage");
                snapshots.get(1).is_none_or(|(older, _)| *older <= lacked)
            };
            let node = world.cluster.running(AWAY);
            let fetches = node.is_some_and(|node| node.transfer().is_some());
            has_fetched.set(has_fetched.get() || fetches);
            assert!(!(fetches && has_slot(0) && has_slot(1)), "it fetches a snapshot");
            node.is_some_and(|node| node.applied().0 >= decided)
        });
        served += u32::from(!has_fetched.get());
    }
    assert!(served > 0, "no peer has caught up without a snapshot");
}

/// Damages the file with the slots just below a node's log.
fn damage_spilled(world: &mut World, node: NodeId) {
    let trimmed = world.cluster[node].disk.inspect(AcceptorState::trimmed);
    let archive = &world.cluster[node].archive;
    let limit = format!("snapshots/{:020}.log", trimmed.0);
    let path = archive.paths(".log").into_iter().rfind(|path| *path < limit);
    archive.damage(&path.expect("it has spilled"), &mut Rng::with_seed(0));
    world.file_faults.has_damage = true;
}

/// Whether a node needs its spilled log after its newest snapshot, and writes no other.
fn depends_on_spilled(world: &mut World, node: NodeId) -> bool {
    let (newest, trimmed) = extents(world, node);
    newest < trimmed && world.cluster[node].pending_snapshots.is_empty()
}

fn decide(world: &mut World, slots: u64) {
    let end = world.checks.decided() + slots;
    let timeout = world.scenario.election_ticks * (slots + 40);
    assert!(world.run_until(timeout, |world| world.checks.decided() >= end), "no progress");
}

/// Fails if a damaged file stops a start, or if the next start needs the peers again.
#[test]
#[ignore = "full tier"]
fn peers_replace_a_damaged_spilled_file() {
    for mut world in worlds() {
        decide(&mut world, 100);
        run_until(&mut world, "a spill", |world| depends_on_spilled(world, AWAY));
        world.crash_for(AWAY, "restarts", u64::MAX / 2);
        damage_spilled(&mut world, AWAY);
        let trimmed = extents(&mut world, AWAY).1;
        world.restart(AWAY);
        assert!(world.cluster[AWAY].is_repairing());
        // The third member cannot decide without the vote of the damaged one.
        world.crash_for(NodeId(0), "stays away", u64::MAX / 2);
        decide(&mut world, 10);
        run_until(&mut world, "a snapshot", |world| extents(world, AWAY).0 >= trimmed);
        world.calm();
        world.final_checks();
    }
}

/// Fails if a member with a damaged file waits for a due snapshot, which needs the vote of the
/// member that waits for that snapshot.
#[test]
#[ignore = "full tier"]
fn a_damaged_spilled_file_does_not_stall_a_bare_majority() {
    const SOURCE: NodeId = NodeId(0);
    for mut world in worlds() {
        decide(&mut world, 100);
        world.crash_for(AWAY, "stays away", u64::MAX / 2);
        decide(&mut world, 20);
        run_until(&mut world, "a spill", |world| depends_on_spilled(world, SOURCE));
        world.crash_for(NodeId(1), "stays dead", u64::MAX / 2);
        let idle = world.now + 4 * world.scenario.election_ticks;
        run_until(&mut world, "the last jobs", |world| world.now > idle);
        damage_spilled(&mut world, SOURCE);
        world.cluster[SOURCE].archive.postpone_scrub();
        world.restart(AWAY);
        decide(&mut world, 10);
    }
}

/// Returns the slots of each spilled file that a start of this node replays.
fn replayed_files(world: &mut World, node: NodeId) -> Vec<Range<Slot>> {
    let (newest, trimmed) = extents(world, node);
    let paths = world.cluster[node].archive.paths(".log");
    let slot = |path: &String| path.trim_matches(|it: char| !it.is_ascii_digit()).parse();
    let slots = paths.iter().map(|path| Slot(slot(path).expect("the slot of a file")));
    let firsts: Vec<Slot> = slots.filter(|slot| (newest..trimmed).contains(slot)).collect();
    let ends = firsts.iter().skip(1).chain([&trimmed]);
    firsts.iter().zip(ends).map(|(first, end)| *first..*end).collect()
}

/// Starts a node whose spilled file with these slots is damaged.
fn restart_with_gap(world: &mut World, node: NodeId, gap: &Range<Slot>) {
    let path = format!("snapshots/{:020}.log", gap.start.0);
    world.cluster[node].archive.damage(&path, &mut Rng::with_seed(0));
    world.file_faults.has_damage = true;
    world.restart(node);
    assert!(world.cluster[node].is_repairing());
}

/// Checks that some worlds go on deciding after `damage`, which skips those with unsuitable files.
fn assert_progress_after(damage: impl Fn(World) -> Option<World>) {
    let damaged = worlds_of(3).take(200).filter_map(damage).take(count(3, 10));
    let decided = damaged.map(|mut world| decide(&mut world, 10));
    assert_eq!(decided.count(), count(3, 10), "too few worlds have suitable files");
}

/// Fails if a member ignores its spilled files after a damaged one. The only other member that
/// runs has the damaged slots, but not all later ones.
#[test]
#[ignore = "full tier"]
fn a_repair_continues_with_the_files_after_the_gap() {
    const DAMAGED: NodeId = NodeId(0);
    assert_progress_after(|mut world| {
        decide(&mut world, 100);
        world.crash_for(AWAY, "stays away", u64::MAX / 2);
        decide(&mut world, 10);
        world.crash_for(NodeId(1), "stays dead", u64::MAX / 2);
        world.crash_for(DAMAGED, "restarts", u64::MAX / 2);
        let gap = replayed_files(&mut world, DAMAGED).into_iter().next()?;
        let known = world.cluster[AWAY].disk.inspect(AcceptorState::known);
        let end = world.cluster[AWAY].disk.inspect(AcceptorState::end);
        if known < gap.end || extents(&mut world, DAMAGED).1 <= end {
            return None;
        }
        restart_with_gap(&mut world, DAMAGED, &gap);
        world.restart(AWAY);
        Some(world)
    });
}

/// Fails if a member with a gap does not serve the files before it, so that two members with
/// different gaps wait for each other.
#[test]
#[ignore = "full tier"]
fn members_with_different_gaps_repair_each_other() {
    const EARLY: NodeId = NodeId(0);
    const LATE: NodeId = NodeId(1);
    assert_progress_after(|mut world| {
        decide(&mut world, 100);
        world.cluster.ids().for_each(|node| world.crash_for(node, "stays away", u64::MAX / 2));
        let of_late = replayed_files(&mut world, LATE);
        let first = of_late.first()?.start;
        let late_gap = of_late.last()?;
        let mut of_early = replayed_files(&mut world, EARLY).into_iter();
        let early_gap = of_early.find(|file| first <= file.start && file.end <= late_gap.start)?;
        if world.cluster[EARLY].disk.inspect(AcceptorState::known) < late_gap.end {
            return None;
        }
        restart_with_gap(&mut world, EARLY, &early_gap);
        restart_with_gap(&mut world, LATE, late_gap);
        Some(world)
    });
}

/// Fails if a member without peers needs its only snapshot, although it has spilled all slots.
#[test]
#[ignore = "full tier"]
fn the_spilled_log_replaces_a_damaged_only_snapshot() {
    const ONLY: NodeId = NodeId(0);
    let mut repaired = 0;
    for mut world in worlds_of(1).take(10) {
        run_until(&mut world, "a trim", |world| extents(world, ONLY).1 > Slot(0));
        world.crash_for(ONLY, "restarts", 1);
        if let [only] = &world.cluster[ONLY].archive.paths(".snap")[..] {
            world.cluster[ONLY].archive.damage(only, &mut Rng::with_seed(0));
            world.file_faults.has_damage = true;
            decide(&mut world, 10);
            repaired += 1;
        }
    }
    assert!(repaired > 0, "no log was trimmed before the second snapshot");
}
