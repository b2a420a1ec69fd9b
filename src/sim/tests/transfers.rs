//! Tests a node that crashes repeatedly while it receives a snapshot. After each restart it must
//! not request data again that its disk already holds, unless the earlier transfer failed.

use crate::paxos::NodeId;
use crate::sim::faults::scenario::Scenario;
use crate::sim::report::Report;
use crate::sim::report::trace::Sinks;
use crate::sim::world::World;
use crate::test_counts::count;
use crate::wire::client::Transfer;

const RECEIVER: NodeId = NodeId(2);

/// The number of decided slots at which the receiver returns.
const MISSED: u64 = 400;

/// The number of new archive entries after which the receiver crashes again.
const CRASH_AFTER: u64 = 40;

/// The maximum number of events of a run. Bit flips stop halfway. Otherwise the archive would grow
/// with each failed transfer, and the next transfer would be even more likely to fail.
const EVENTS_MAX: u64 = 100_000;

/// A run until the first snapshot is installed, with counts of the transferred entries.
struct TransferRun {
    world: World,
    /// The number of transferred entries that crashes have destroyed.
    lost: u64,
    crashes: u64,
    /// The number of entries that survived a crash but were not used afterwards.
    left: u64,
    /// The number of entries that survived the last crash, until the node requests the rest.
    found: Option<u64>,
    /// The number of entries in the archive before the transfer (`own`) and at its end (`whole`).
    own: u64,
    whole: u64,
}

/// Runs three nodes without faults until the other nodes have trimmed the slots that the receiver
/// still needs.
fn stranded(seed: u64, flips: f64) -> World {
    let mut scenario = Scenario::calm(3, 64);
    scenario.disk.flips = flips;
    scenario.load.request_ticks = 4;
    // A chunk holds four lines. With more chunks, hardly any transfer escapes the bit flips.
    (scenario.snapshot_slots, scenario.margin_slots, scenario.chunk_bytes) = (20, 20, 270);
    let mut world = World::new(seed, scenario, Sinks::default());
    world.has_late_snapshots = false;
    while world.checks.decided() < 30 {
        world.next();
    }
    world.crash_for(RECEIVER, "stays away", u64::MAX / 2);
    while world.checks.decided() < MISSED {
        world.next();
    }
    // Requests now arrive more slowly than a transfer proceeds.
    world.scenario.load.request_ticks = 1000;
    world.restart(RECEIVER);
    world
}

impl TransferRun {
    fn play(seed: u64, flips: f64) -> TransferRun {
        let world = stranded(seed, flips);
        let (found, own) = (None, 0);
        let mut run = TransferRun { world, lost: 0, crashes: 0, left: 0, found, own, whole: 0 };
        for event in 0..EVENTS_MAX {
            if run.world.checks.installs > 0 {
                return run;
            }
            if event == EVENTS_MAX / 2 {
                let TransferRun { crashes, whole, world, .. } = &mut run;
                let fetched = world.report.fetched;
                eprintln!("seed {seed}: {crashes} crashes, {fetched} fetched of {whole}");
                for node in world.cluster.ids() {
                    world.cluster[node].archive.stop_faults();
                }
            }
            run.world.next();
            run.observe();
        }
        panic!("seed {seed}: no transfer succeeds, even without bit flips");
    }

    fn observe(&mut self) {
        let Some((transfer, held)) = self.transfer() else { return };
        if self.whole == 0 {
            self.own = held - transfer.done;
        }
        self.whole = held + transfer.to_come;
        if transfer.done > transfer.regained
            && let Some(found) = self.found.take()
        {
            self.left += self.own.max(found) - self.own - transfer.regained;
        }
        if transfer.done >= transfer.regained + CRASH_AFTER {
            self.world.crash_for(RECEIVER, "has got some", 1);
            let found = self.world.cluster[RECEIVER].archive.found();
            self.crashes += 1;
            // Entries of a failed transfer may still be stored above the end of the archive.
            self.lost += held.saturating_sub(found.max(self.own));
            self.found = Some(found);
        }
    }

    /// Returns the receiver's current transfer, and the number of entries in its archive.
    fn transfer(&mut self) -> Option<(Transfer, u64)> {
        let node = self.world.cluster[RECEIVER].node.as_ref()?;
        Some((node.transfer()?, node.executor().archive().extent().entries))
    }

    fn end(mut self) -> Report {
        self.world.calm();
        self.world.final_checks()
    }
}

/// Fails if a restarted node discards entries that had already arrived, or uses only some of them.
/// Only entries that crashes destroyed may be transferred twice.
#[test]
#[ignore = "full tier"]
fn what_came_before_a_crash_is_not_asked_for_again() {
    let (mut crashes, mut regained) = (0, 0);
    let seeds = count(4, 20);
    for seed in 0..seeds {
        let run = TransferRun::play(seed, 0.0);
        let (own, whole, lost) = (run.own, run.whole, run.lost);
        let fetched = run.world.report.fetched;
        assert_eq!((fetched, run.left), (whole - own + lost, 0), "seed {seed}");
        crashes += run.crashes;
        regained += run.end().regained;
    }
    assert!(
        crashes > count(12, 60) && regained > 50 * seeds,
        "{crashes} crashes, {regained} regained"
    );
}

/// Flips a bit in some transferred pages, which makes the whole transfer wrong. Fails if the next
/// transfer uses the damaged entries again, or if they stay in the archive because they were
/// recovered after a restart.
#[test]
#[ignore = "full tier"]
fn what_came_to_nothing_is_asked_for_again() {
    let (mut useless, mut regained) = (0, 0);
    let seeds = count(4, 20);
    for seed in 0..4 * seeds {
        // Only some seeds have a transfer that fails.
        if seed >= seeds && useless > count(0, 5) {
            break;
        }
        let run = TransferRun::play(seed, 0.02);
        let needed = run.whole - run.own + run.lost;
        useless += u64::from(run.world.report.fetched > needed);
        regained += run.end().regained;
    }
    assert!(
        useless > count(0, 5) && regained > 50 * seeds,
        "{useless} in vain, {regained} regained"
    );
}
