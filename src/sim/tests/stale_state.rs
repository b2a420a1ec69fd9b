//! Tests members that return after a cut: they drop what is cut first, but only if that is safe.

use crate::node::NodeInput;
use crate::paxos::{NodeId, Retain, Slot};
use crate::sim::faults::scenario::Scenario;
use crate::sim::report::trace::Sinks;
use crate::sim::world::World;
use crate::sim::world::machine::Running;
use crate::test_counts::count;

const SOURCE: NodeId = NodeId(0);
const AWAY: NodeId = NodeId(1);

/// The third member, which is a witness in some tests.
const THIRD: NodeId = NodeId(2);

const EVENTS_MAX: u64 = 200_000;

/// The number of slots that are decided while all members run, and while one is away.
const STRETCH: u64 = 120;

/// The number of file operations that covers the drop of the snapshots, and some removals after it.
const OPERATIONS: u32 = 10;

fn begun(seed: u64, witness_log_slots: Option<u64>) -> World {
    let mut scenario = Scenario::calm(3, 64);
    scenario.load.request_ticks = 4;
    (scenario.snapshot_slots, scenario.margin_slots, scenario.chunk_bytes) = (20, 10, 256);
    if let Some(slots) = witness_log_slots {
        scenario.witnesses = vec![THIRD.0];
        scenario.witness_log_slots = slots;
    }
    let mut world = World::new(seed, scenario, Sinks::default());
    world.has_late_snapshots = false;
    decide(&mut world, STRETCH);
    world
}

fn run_until(world: &mut World, what: &str, is_done: impl Fn(&World) -> bool) {
    let end = world.report.events + EVENTS_MAX;
    while !is_done(world) {
        assert!(world.report.events < end, "stale state: in vain, the test waits until {what}");
        world.next();
    }
}

fn decide(world: &mut World, slots: u64) {
    let end = world.checks.decided() + slots;
    run_until(world, "slots are decided", |world| world.checks.decided() >= end);
}

fn running(world: &World, node: NodeId) -> Option<&Running> {
    world.cluster[node].node.as_ref()
}

fn has_dropped(world: &World, node: NodeId) -> bool {
    !world.cluster[node].archive.drops().is_empty()
}

fn has_fetched(world: &World, node: NodeId) -> bool {
    running(world, node).and_then(Running::transfer).is_some_and(|it| it.done > it.regained)
}

fn stop(world: &mut World, node: NodeId) {
    world.crash_for(node, "stays away", u64::MAX / 2);
}

/// Stops a member. The others cut the history at this distance from its end, and go on. Returns the
/// first slot that is kept.
fn cut_without(world: &mut World, node: NodeId, distance: i64) -> Slot {
    stop(world, node);
    let first = Slot(world.checks.decided().saturating_add_signed(distance));
    decide(world, STRETCH / 2);
    world.order(Retain::Before(first));
    decide(world, STRETCH / 2);
    assert_eq!(world.divergence.reference().archive().first(), first);
    first
}

fn return_short_of_space(world: &mut World, node: NodeId) {
    world.restart(node);
    world.arrive(node, NodeInput::Space { is_short: true });
}

fn catch_up(world: &mut World, node: NodeId) {
    let decided = Slot(world.checks.decided());
    run_until(world, "it has caught up", |world| {
        running(world, node).is_some_and(|it| it.applied() >= decided)
    });
}

/// Checks that a node has removed the files below a slot when its first entry arrives.
fn check_room_comes_first(world: &mut World, node: NodeId, first: Slot) {
    let below = |world: &mut World| {
        world.cluster[node].archive.segments().into_iter().filter(|it| *it < first).count()
    };
    assert!(below(world) > 2, "the test needs files to remove");
    run_until(world, "entries arrive", |world| has_fetched(world, node));
    // The node's own last segment stays, and the first new one may begin below the slot.
    assert!(below(world) <= 2, "stale state: {node} fetches beside the history that is cut");
}

/// Fails if a member keeps cut entries while it fetches, after a whole or a partial turnover.
#[test]
#[ignore = "full tier"]
fn returning_member_drops_truncated_history_before_a_transfer() {
    for seed in 0..count(2, 10) {
        for distance in [30, -10] {
            let mut world = begun(seed, None);
            let first = cut_without(&mut world, AWAY, distance);
            world.restart(AWAY);
            check_room_comes_first(&mut world, AWAY, first);
            let node = running(&world, AWAY).expect("it runs");
            assert_eq!(node.entries(first, usize::MAX), (first, Vec::new()));
            assert!(node.backup().is_err() && node.status().catching_up);
            catch_up(&mut world, AWAY);
            stop(&mut world, AWAY);
            world.audit();
        }
    }
}

/// Fails if a kill or a power cut during the drop leaves a store that does not start, that has
/// lost a vote, or that misleads the audit or a backup. The source is lost as well.
#[test]
#[ignore = "full tier"]
fn dropping_a_stale_state_is_crash_safe() {
    let wanted: usize = count(1, 6);
    for operations in 0..OPERATIONS {
        let seeds = (0..10).map(|round| round * 100 + u64::from(operations));
        let crashes = seeds.filter(|seed| crash_during_drop(*seed, operations));
        assert_eq!(crashes.take(wanted).count(), wanted, "too few seeds drop the state");
    }
}

/// Crashes a node after some file operations of its drop, and checks its recovery. Returns false if
/// the node keeps its state, as it may if it is busy, or if its peers answer late.
fn crash_during_drop(seed: u64, operations: u32) -> bool {
    let mut world = begun(seed, None);
    cut_without(&mut world, AWAY, if operations.is_multiple_of(2) { 30 } else { -10 });
    world.restart(AWAY);
    world.cluster[AWAY].archive.fail_after_drop(operations);
    let decided = Slot(world.checks.decided());
    run_until(&mut world, "it drops its state or has caught up", |world| {
        has_dropped(world, AWAY) || running(world, AWAY).is_some_and(|it| it.applied() >= decided)
    });
    if !has_dropped(&world, AWAY) {
        return false;
    }
    run_until(&mut world, "it crashes", |world| running(world, AWAY).is_none());
    world.audit();
    stop(&mut world, SOURCE);
    catch_up(&mut world, AWAY);
    decide(&mut world, 10);
    true
}

/// Fails if a replica drops its state although a witness' log continues only that state. The
/// cluster would not survive the loss of the source.
#[test]
#[ignore = "full tier"]
fn a_state_that_a_witness_relies_on_stays() {
    for seed in 0..count(2, 10) {
        let mut world = begun(seed, Some(u64::MAX));
        cut_without(&mut world, AWAY, 30);
        stop(&mut world, THIRD);
        return_short_of_space(&mut world, AWAY);
        run_until(&mut world, "entries arrive", |world| has_fetched(world, AWAY));
        stop(&mut world, SOURCE);
        world.restart(THIRD);
        catch_up(&mut world, AWAY);
    }
}

/// Fails if a replica keeps its state although the witness has a copy of a newer one.
#[test]
#[ignore = "full tier"]
fn replica_drops_its_state_if_the_witness_has_a_newer_copy() {
    let mut world = begun(1, Some(30));
    let first = cut_without(&mut world, AWAY, 30);
    decide(&mut world, STRETCH);
    world.restart(AWAY);
    check_room_comes_first(&mut world, AWAY, first);
    stop(&mut world, SOURCE);
    catch_up(&mut world, AWAY);
}

/// Fails if the only source is trusted while there is room for both histories, or if a full disk
/// must wait for the member that is down.
#[test]
#[ignore = "full tier"]
fn without_a_majority_of_peers_state_is_dropped_only_on_a_full_disk() {
    for is_short in [false, true] {
        let mut world = begun(2, None);
        cut_without(&mut world, AWAY, 30);
        stop(&mut world, THIRD);
        world.restart(AWAY);
        world.arrive(AWAY, NodeInput::Space { is_short });
        run_until(&mut world, "entries arrive", |world| has_fetched(world, AWAY));
        assert_eq!(has_dropped(&world, AWAY), is_short, "stale state: the drop");
        catch_up(&mut world, AWAY);
    }
}

/// Returns a cluster whose witness has a copy, and has then missed a cut. Also returns that cut.
fn with_outdated_copy(seed: u64) -> (World, Slot) {
    let mut world = begun(seed, Some(60));
    stop(&mut world, AWAY);
    decide(&mut world, STRETCH);
    assert!(world.report.copies > 0);
    world.restart(AWAY);
    catch_up(&mut world, AWAY);
    let first = cut_without(&mut world, THIRD, 30);
    // The source keeps its log for the witness, which fell silent soon after a transfer. This log
    // has no size limit, so only a restart ends that.
    for replica in [SOURCE, AWAY] {
        world.crash_for(replica, "restarts", 1);
        decide(&mut world, 10);
    }
    // A witness that can catch up from a log accepts the next copy's slots, and drops nothing.
    run_until(&mut world, "the source has trimmed", |world| {
        running(world, SOURCE).is_some_and(|it| it.status().trimmed > first)
    });
    (world, first)
}

/// Fails if a witness that has skipped beyond its copy keeps that history beside the next copy's.
#[test]
#[ignore = "full tier"]
fn a_witness_drops_a_copy_that_its_log_has_left_behind() {
    for seed in 0..count(1, 4) {
        let (mut world, first) = with_outdated_copy(seed);
        world.restart(THIRD);
        run_until(&mut world, "it has skipped", |world| {
            running(world, THIRD).is_some_and(|it| it.status().trimmed > first)
        });
        stop(&mut world, AWAY);
        check_room_comes_first(&mut world, THIRD, first);
        stop(&mut world, THIRD);
        world.restart(THIRD);
        decide(&mut world, STRETCH);
    }
}

/// Fails if a witness with a full disk needs room for two copies when it returns to one replica.
#[test]
#[ignore = "full tier"]
fn a_returning_witness_drops_its_copy() {
    for seed in 0..count(1, 4) {
        let (mut world, first) = with_outdated_copy(seed);
        stop(&mut world, AWAY);
        return_short_of_space(&mut world, THIRD);
        check_room_comes_first(&mut world, THIRD, first);
        decide(&mut world, 10);
    }
}

/// Fails if a witness drops the copy that its log continues, the only one besides the source's.
#[test]
#[ignore = "full tier"]
fn witness_keeps_the_snapshot_that_its_log_continues() {
    let mut world = begun(4, Some(60));
    stop(&mut world, AWAY);
    decide(&mut world, STRETCH);
    world.arrive(THIRD, NodeInput::Space { is_short: true });
    world.order(Retain::Before(Slot(world.checks.decided())));
    let copies = world.report.copies;
    run_until(&mut world, "it has new copies", |world| world.report.copies >= copies + 2);
    assert!(!has_dropped(&world, THIRD), "stale state: the witness has dropped its copy");
}
