//! Tests that one intact copy of an entry is enough, also for a cut and for a transfer.

use bytes::Bytes;

use crate::node::Unreadable;
use crate::paxos::{NodeId, Retain, Slot};
use crate::sim::faults::scenario::Scenario;
use crate::sim::report::trace::Sinks;
use crate::sim::world::World;
use crate::test_counts::count;

const MEMBERS: [NodeId; 3] = [NodeId(0), NodeId(1), NodeId(2)];

/// Returns an idle cluster of three, and the entries that lie below all its snapshots.
fn cluster_with_history(margin_slots: u64) -> (World, Vec<(Slot, Bytes)>) {
    let mut scenario = Scenario::calm(3, 64);
    (scenario.snapshot_slots, scenario.margin_slots) = (20, margin_slots);
    // Long entries then travel in parts.
    scenario.chunk_bytes = 64;
    let mut world = World::new(1, scenario, Sinks::default());
    while world.checks.decided() < 150 {
        world.next();
    }
    world.calm();
    let mut entries = world.divergence.reference().archive().page(Slot(0), usize::MAX);
    entries.retain(|(slot, _)| *slot < Slot(90));
    assert!(entries.len() >= 20, "only {} entries", entries.len());
    (world, entries)
}

fn run_until(world: &mut World, what: &str, holds: impl Fn(&World) -> bool) {
    let timeout = world.scenario.election_ticks * 10;
    assert!(world.run_until(timeout, holds), "never: {what}\n{}", world.status_report());
}

fn has_all(world: &World, entries: &[(Slot, Bytes)]) -> bool {
    let has_entry = |node: NodeId, (slot, body): &(Slot, Bytes)| {
        world.cluster[node].archive.has_entry(*slot, body)
    };
    MEMBERS.iter().all(|node| entries.iter().all(|entry| has_entry(*node, entry)))
}

fn order_cut(world: &mut World, first: Slot) {
    run_until(world, "an election", |world| {
        world.cluster.nodes().any(|it| it.replica().is_ready())
    });
    let leader = world.cluster.leading().next().expect("a leader");
    let node = world.cluster[leader].node.as_mut().expect("it runs");
    node.retain(Some(Retain::Before(first)), false).expect("the leader has no damage");
}

/// The patterns of "Protocol-Aware Recovery for Consensus-Based Storage": each of four entries is
/// damaged on any members but all. Fails if a repair needs one peer with the whole file, or drops
/// an intact entry of a damaged one.
#[test]
#[ignore = "full tier"]
fn all_patterns_of_four_damaged_entries_are_repaired() {
    let (mut world, entries) = cluster_with_history(0);
    for pattern in (0..7_usize.pow(4)).step_by(count(13, 1)) {
        // Neighbours, which share a file or not as the window moves.
        let four = &entries[pattern % (entries.len() - 3)..][..4];
        for (place, (slot, body)) in (0..).zip(four) {
            let damaged_on = pattern / 7_usize.pow(place) % 7;
            for node in MEMBERS.into_iter().filter(|node| damaged_on >> node.0 & 1 == 1) {
                world.cluster[node].archive.damage_entry(*slot, body, pattern);
                world.cluster[node].archive.postpone_scrub();
                let (next, page) = world.cluster.running(node).expect("it runs").entries(*slot, 0);
                assert!(next == *slot && page.is_empty(), "a damaged entry is read, or skipped");
            }
        }
        // A check after each event would take most of the time.
        let deadline = world.now + world.scenario.election_ticks * 10;
        while !has_all(&world, four) {
            assert!(world.now < deadline, "pattern {pattern} is not repaired");
            (0..20).for_each(|_| world.next());
        }
    }
    assert!(has_all(&world, &entries));
    world.final_checks();
}

/// Fails if a reader skips a lost entry, if it cannot read the entries around it, or if the failed
/// repair changes a file.
#[test]
#[ignore = "full tier"]
fn without_any_copy_only_the_lost_slots_cannot_be_read() {
    let (mut world, entries) = cluster_with_history(0);
    let (lost, body) = &entries[10];
    MEMBERS.iter().for_each(|node| world.cluster[*node].archive.damage_entry(*lost, body, 0));
    run_until(&mut world, "the verdict", |world| {
        world.cluster.nodes().all(|node| node.unrepaired().any(|part| part.is_lost))
    });
    let hole = entries[9].0.next()..entries[11].0;
    for node in world.cluster.nodes() {
        let read = |from: Slot| node.shown_entries(from, usize::MAX).expect("no repair is due");
        let slots = |from| Vec::from_iter(read(from).expect("intact").1.iter().map(|it| it.slot));
        assert_eq!(slots(Slot(0)), Vec::from_iter(entries[..10].iter().map(|(slot, _)| *slot)));
        let Err(Unreadable::Lost(named)) = read(hole.start) else {
            panic!("no error for the lost slot")
        };
        assert!(named.start == hole.start && named.contains(lost) && named.end <= hole.end);
        assert_eq!(slots(named.end)[0], entries[11].0);
    }
}

/// Fails if a cut that needs a damaged entry stops the node or cuts elsewhere, or if a restart
/// cannot get past it. All members stall, each for another entry.
#[test]
#[ignore = "full tier"]
fn a_cut_waits_for_the_repair_of_the_entries_that_it_reads() {
    for restarts in [false, true] {
        let (mut world, entries) = cluster_with_history(0);
        let first = entries[15].0;
        order_cut(&mut world, first);
        for (node, (slot, body)) in MEMBERS.into_iter().zip(&entries[13..]) {
            world.cluster[node].archive.damage_entry(*slot, body, 0);
            world.cluster[node].archive.postpone_scrub();
        }
        let is_stalled = |world: &World| world.cluster.nodes().any(|it| it.executor().is_stalled());
        run_until(&mut world, "a stall", is_stalled);
        if restarts {
            MEMBERS.into_iter().for_each(|node| world.crash_for(node, "restarts", 1));
        }
        run_until(&mut world, "the cut", |world| {
            world.cluster.nodes().filter(|it| it.executor().archive().first() == first).count() == 3
        });
        world.calm();
        world.final_checks();
    }
}

/// Fails if a stalled member waits for ever for a copy that the others have cut and removed.
#[test]
#[ignore = "full tier"]
fn a_stalled_member_fetches_a_snapshot_if_the_copies_are_cut() {
    let (mut world, entries) = cluster_with_history(10_000);
    let [.., away] = MEMBERS;
    world.crash_for(away, "stays away", u64::MAX / 2);
    let first = entries[entries.len() - 1].0;
    order_cut(&mut world, first);
    let (slot, body) = &entries[2];
    run_until(&mut world, "the removal", |world| {
        MEMBERS[..2].iter().all(|node| !world.cluster[*node].archive.has_entry(*slot, body))
    });
    for (slot, body) in &entries {
        world.cluster[away].archive.damage_entry(*slot, body, 0);
    }
    world.cluster[away].archive.postpone_scrub();
    world.restart(away);
    run_until(&mut world, "a stall", |world| {
        world.cluster.running(away).is_some_and(|it| it.executor().is_stalled())
    });
    run_until(&mut world, "the cut", |world| {
        world.cluster.running(away).is_some_and(|it| it.executor().archive().first() == first)
    });
    run_until(&mut world, "the repair of the kept entries", |world| {
        let archive = world.cluster.running(away).expect("it runs").executor().archive();
        archive.attempt(|| archive.page(first, usize::MAX)).is_ok()
    });
}

/// Fails if a source stops at a damaged entry, or sends the range without it.
#[test]
#[ignore = "full tier"]
fn a_transfer_waits_for_the_repair_of_its_source() {
    let (mut world, entries) = cluster_with_history(0);
    for (node, (slot, body)) in MEMBERS[..2].iter().zip(&entries[5..]) {
        world.cluster[*node].archive.damage_entry(*slot, body, 0);
        world.cluster[*node].archive.postpone_scrub();
    }
    world.replace(MEMBERS[2], false);
    world.calm();
    let (slot, body) = &entries[5];
    assert!(world.cluster[MEMBERS[2]].archive.has_entry(*slot, body));
    assert!(world.cluster.nodes().any(|node| node.repair_count() > 0));
    assert!(world.cluster.iter().all(|machine| machine.gone.is_none()));
}

/// Fails if nothing reports a transfer whose sources all fall silent at a lost entry.
#[test]
#[ignore = "full tier"]
fn a_transfer_of_lost_history_is_reported() {
    let (mut world, entries) = cluster_with_history(0);
    let (slot, body) = &entries[5];
    for node in &MEMBERS[..2] {
        world.cluster[*node].archive.damage_entry(*slot, body, 0);
        world.cluster[*node].archive.postpone_scrub();
    }
    world.replace(MEMBERS[2], false);
    let is_reported = |world: &World| world.cluster.nodes().any(|it| it.is_transfer_failing());
    assert!(world.run_until(world.scenario.election_ticks * 100, is_reported));
}
