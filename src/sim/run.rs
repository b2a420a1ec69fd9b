//! Runs of the simulation: one seed, one seed with a trace, or many seeds.

use std::panic::{AssertUnwindSafe, catch_unwind};

use tracing::dispatcher::{self, Dispatch};

use super::faults::scenario::Scenario;
use super::report::Report;
use super::report::effects::{Effects, Pairs};
use super::report::observer::ObservationSink;
use super::report::trace::Sinks;
use super::world::World;
use super::{forks, twins};
use crate::rsm::call::panic_message;

/// Runs the simulation under the scenario that the seed draws, and its second run, if any.
///
/// # Panics
///
/// Panics if an invariant breaks, or if the cluster does not recover after the faults stop.
#[must_use]
#[cfg(test)]
pub fn run(seed: u64) -> Report {
    run_traced(seed, Scenario::draw(seed, None), Sinks::default())
}

/// Runs the simulation under this scenario.
///
/// # Panics
///
/// Panics like [`run`].
#[must_use]
#[cfg(test)]
pub fn run_in(seed: u64, scenario: Scenario) -> Report {
    run_world(&mut World::new(seed, scenario, Sinks::default()))
}

/// Runs the simulation under this scenario, and reports every event to `sinks`. Also makes the
/// seed's second run, if any, and reports its faults only if it fails.
///
/// # Panics
///
/// Panics if an invariant breaks, or if the cluster does not recover after the faults stop.
#[must_use]
pub fn run_traced(seed: u64, scenario: Scenario, sinks: Sinks) -> Report {
    run_seed(seed, scenario, sinks).0
}

fn run_seed(seed: u64, mut scenario: Scenario, mut sinks: Sinks) -> (Report, Effects) {
    without_logging(|| twins::run(seed, sinks.sink.as_mut()));
    forks::run(seed);
    if let Some(scripted) = failing_scripted_run(seed, &scenario) {
        scenario = scripted;
    }
    let mut world = World::new(seed, scenario, sinks);
    (run_world(&mut world), world.effects)
}

/// Like [`run_traced`], but reports every observation to `sink`. Returns the panic message if the
/// run fails. Silence the panic hook first, or the message also goes to stderr.
///
/// # Errors
///
/// If an invariant breaks, or if the cluster does not recover after the faults stop.
pub fn run_observed(
    seed: u64,
    scenario: Scenario,
    sink: ObservationSink,
) -> Result<Report, String> {
    let scenario = failing_scripted_run(seed, &scenario).unwrap_or(scenario);
    catch_panic(|| {
        let report = run_world(&mut World::new(seed, scenario, sink));
        without_logging(|| twins::run(seed, None));
        forks::run(seed);
        report
    })
}

/// Makes the seed's scripted run, if it has one, and returns its scenario if it fails. The caller
/// then repeats that run in place of the main one, so that the trace shows the failure.
fn failing_scripted_run(seed: u64, scenario: &Scenario) -> Option<Scenario> {
    let scripted = scenario.scripted(seed)?;
    let run = || run_world(&mut World::new(seed, scripted.clone(), Sinks::default()));
    catch_panic(run).is_err().then_some(scripted)
}

/// Runs real stores without their warnings about damage, which is intended here.
fn without_logging<T>(run: impl FnOnce() -> T) -> T {
    dispatcher::with_default(&Dispatch::none(), run)
}

fn run_world(world: &mut World) -> Report {
    without_logging(|| {
        world.run_with_faults();
        world.end_script();
        if !world.end_with_bare_majority() {
            world.run_with_lasting_faults();
            world.calm();
            world.run_slow_return();
        }
        world.final_checks()
    })
}

/// The results of many runs.
#[derive(Clone, Debug, Default)]
pub struct Findings {
    /// The sums over all successful runs.
    pub total: Total,
    /// The first seed that failed, with its panic message.
    pub failed: Option<(u64, String)>,
}

/// Sums over many runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Total {
    /// The number of runs.
    pub runs: u64,
    /// The sum of all reports. The `trace` of the sum is the sum of all trace hashes.
    pub sum: Report,
    /// The number of runs in which more disks were lost than a cluster can tolerate.
    pub lost: u64,
}

impl Total {
    /// Adds the report of one run.
    pub fn add(&mut self, report: &Report) {
        let lost = u64::from(report.lost);
        self.join(&Total { runs: 1, sum: *report, lost });
    }

    /// Adds the sums of other runs. The order does not matter.
    pub fn join(&mut self, other: &Total) {
        let (sum, more) = (&mut self.sum, &other.sum);
        self.runs += other.runs;
        self.lost += other.lost;
        sum.events += more.events;
        sum.ticks += more.ticks;
        sum.decided += more.decided;
        sum.answered += more.answered;
        sum.reads += more.reads;
        sum.grants += more.grants;
        sum.deadlocks += more.deadlocks;
        sum.polls += more.polls;
        sum.results += more.results;
        sum.ended += more.ended;
        sum.crashes += more.crashes;
        sum.refused += more.refused;
        sum.mended += more.mended;
        sum.replaced += more.replaced;
        sum.rejoined += more.rejoined;
        sum.changes += more.changes;
        sum.found_out += more.found_out;
        sum.trims += more.trims;
        sum.installs += more.installs;
        sum.copies += more.copies;
        sum.stopped += more.stopped;
        sum.fetched += more.fetched;
        sum.regained += more.regained;
        sum.unjudged += more.unjudged;
        sum.trace = sum.trace.wrapping_add(more.trace);
    }
}

/// Like [`run_many_counting`], without the pairs.
#[cfg(test)]
pub fn run_many(
    seeds: impl IntoIterator<Item = u64>,
    members: Option<u16>,
    go_on: impl FnMut(&Total) -> bool,
) -> Findings {
    run_many_counting(seeds, members, &mut Pairs::default(), go_on)
}

/// Runs these seeds, each under its own scenario, until a run fails or `go_on` returns false. Adds
/// the effects of each successful run to `pairs`. Catches a failing run's panic. Silence the panic
/// hook first to keep the message off stderr.
pub(crate) fn run_many_counting(
    seeds: impl IntoIterator<Item = u64>,
    members: Option<u16>,
    pairs: &mut Pairs,
    mut go_on: impl FnMut(&Total) -> bool,
) -> Findings {
    let mut findings = Findings::default();
    for seed in seeds {
        match catch_panic(|| run_seed(seed, Scenario::draw(seed, members), Sinks::default())) {
            Ok((report, effects)) => {
                findings.total.add(&report);
                pairs.add(effects);
            }
            Err(why) => {
                findings.failed = Some((seed, why));
                return findings;
            }
        }
        if !go_on(&findings.total) {
            return findings;
        }
    }
    findings
}

/// Runs one seed, and returns the panic message if the run fails.
#[cfg(test)]
pub(super) fn attempt(seed: u64, scenario: Scenario) -> Result<Report, String> {
    catch_panic(|| run_in(seed, scenario))
}

pub(super) fn catch_panic<T>(run: impl FnOnce() -> T) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(run)).map_err(|panic| panic_message(panic.as_ref()).to_owned())
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::collections::BTreeMap;
    use std::rc::Rc;

    use super::super::faults::scenario::PollWorkload;
    use super::super::report::trace::Sink;
    use super::*;
    use crate::test_counts::count;

    #[test]
    #[ignore = "full tier"]
    fn a_calm_world_decides_everything() {
        let report = run_in(1, Scenario::calm(3, 64));
        assert!(report.answered > 50 && report.reads > 10, "{report:?}");
        assert_eq!((report.crashes, report.refused), (0, 0));
        assert_eq!(report.decided, report.answered, "dense: nothing but requests takes a slot");
    }

    /// Fails if a handover needs a pre-vote or loses a request, or if a leader stops taking
    /// requests after a failed handover.
    #[test]
    #[ignore = "full tier"]
    fn a_calm_world_hands_over_without_an_election() {
        let mut scenario = Scenario::calm(3, 64);
        scenario.load.handover_ticks = 64;
        let counts = Rc::new(RefCell::new(BTreeMap::<&str, u64>::new()));
        let seen = Rc::clone(&counts);
        let sink: Sink =
            Box::new(move |line| *seen.borrow_mut().entry(line.what).or_default() += 1);
        let report = run_traced(1, scenario, Sinks { sink: Some(sink), tracer: None });
        let count = |what| counts.borrow().get(what).copied().unwrap_or_default();
        assert!(report.answered > 50, "{report:?}");
        assert!(count("Handover") > 10 && count("Prepare") > 10, "{counts:?}");
        assert!(count("Canvass") <= 2, "only the first leader needs a canvass: {counts:?}");
    }

    /// Fails if voters do nothing, or if nodes do not learn the time from their clocks.
    #[test]
    #[ignore = "full tier"]
    fn a_calm_world_comes_to_results() {
        let mut scenario = Scenario::calm(3, 64);
        scenario.polling = PollWorkload::calm(3, 64);
        let report = run_in(1, scenario);
        assert!(report.polls > 10 && report.results > 2 * report.polls, "{report:?}");
    }

    #[test]
    #[ignore = "full tier"]
    fn the_same_seed_is_the_same_run() {
        for seed in 0..count(2, 20) {
            assert_eq!(run(seed), run(seed));
        }
    }

    /// Seeds that have found bugs. A change of the simulator shifts what a seed does, so the
    /// lasting checks are the planted bugs in `tests/sabotage`.
    const FOUND: [(&str, u64); 27] = [
        ("a replacement is older than the store of a node that was just promoted", 72001),
        ("the bytes of a restarted leader keep a follower from voting", 92339),
        ("a rolled-back log gives the members for a newer snapshot", 46913),
        ("skipped slots fill the window, and nothing fills them", 37091),
        ("a backup calls a recovering store foreign, without a remedy", 27627),
        ("a store that catches up stops for the old hash of another node", 85081),
        ("a backup calls a replacement store foreign that has met nobody yet", 87386),
        ("a backup calls the store of a removed member foreign, without a remedy", 48895),
        ("a leader that fills its holes keeps requests that another has decided", 680),
        ("a leader that was deposed says that a session is gone", 252),
        ("an answer to an earlier life of a node counts, which has forgotten since", 15368),
        ("who learns of two changes at once ignores the stores in the second", 39),
        ("a replaced store that was removed while it was away runs on", 3086),
        ("a node that joins votes from an old copy of its store", 5564),
        ("clients wait for a learner that names no leader", 42696),
        ("a witness asks a node that has left for a snapshot, and nobody else", 198393),
        ("a witness asks two nodes that have left for a snapshot, in turn", 90407),
        ("a learner asks a witness without a copy for a snapshot, and nobody else", 147687),
        ("a member that missed a change ignores the new member that needs it", 256),
        ("the only member waits for the answer of a node that has left", 15088),
        ("the end of a session overtakes its first request", 27),
        ("a new leader replaces the hashes of its followers by older ones", 56903),
        ("a new leader waits for decided slots from a member that has died", 10052),
        ("a repaired log loses the count that would reveal a peer's rollback", 3741),
        ("the last copy of an entry is past the end of a peer's archive", 14856),
        ("two old copies are a majority of the smaller cluster that they remember", 24307),
        ("a new snapshot needs a damaged segment that is no longer scrubbed", 7017836),
    ];

    #[test]
    #[ignore = "full tier"]
    fn seeds_that_found_bugs_pass() {
        for (bug, seed) in FOUND.into_iter().rev().take(count(3, FOUND.len())) {
            if let Err(why) = attempt(seed, Scenario::draw(seed, None)) {
                panic!("seed {seed}, {bug}: {why}");
            }
        }
    }

    /// Tests the checks themselves: they must detect a disk that acknowledges lost records.
    #[test]
    #[ignore = "full tier"]
    fn a_disk_that_lies_is_caught() {
        for seed in 0..count(10, 50) {
            let mut scenario = Scenario::calm(3, 64);
            scenario.disk.lies = 0.1;
            let why = attempt(seed, scenario).expect_err("it said what it has not kept");
            let caught = ["persist before send", "watermark"]
                .iter()
                .any(|invariant| why.contains(invariant));
            assert!(caught, "seed {seed}: {why}");
        }
    }

    /// Fails if a node with a diverged state goes on, or if a node with the correct state stops.
    #[test]
    #[ignore = "full tier"]
    fn only_nodes_with_a_diverged_state_stop() {
        for seed in 0..count(1, 20) {
            let mut scenario = Scenario::calm(5, 64);
            assert_eq!(run_in(seed, scenario.clone()).stopped, 0, "seed {seed}");
            scenario.process.flips = 1.0;
            let report = run_in(seed, scenario);
            assert!(report.stopped >= 2, "seed {seed}: two are struck: {report:?}");
        }
    }

    /// These situations are too rare for the seeds that the tests run otherwise.
    #[test]
    #[ignore = "full tier"]
    fn seeds_of_rare_situations() {
        let cases = [
            (112_442, "a witness loses both copies, and the only current replica its store"),
            (7_303_412, "a stranger stops one of four founders while another still waits for it"),
            (7_310_192, "both replicas stall at a truncation, and one has lost history for good"),
        ];
        for (seed, situation) in cases {
            assert_eq!(run_many(seed..seed + 1, None, |_| true).failed, None, "{situation}");
        }
    }

    #[test]
    #[ignore = "full tier"]
    fn seeds() {
        let number = |name| std::env::var(name).ok().and_then(|text: String| text.parse().ok());
        let from = number("INDELIBLE_SIM_FROM").unwrap_or(0);
        // The coverage checks below need all of these seeds, so there is no quick count.
        let count = number("INDELIBLE_SIM_SEEDS").unwrap_or(60);
        let findings = run_many(from..from + count, None, |_| true);
        if let Some((seed, why)) = findings.failed {
            panic!("seed {seed} fails in {:?}: {why}", Scenario::draw(seed, None));
        }
        let sum = findings.total.sum;
        assert!(sum.crashes > 100 && sum.reads > 100, "too few faults or reads: {sum:?}");
        assert!(sum.polls > 0 && sum.results > 0, "some vote: {sum:?}");
        assert!(sum.stopped > 0 || count < 1000, "some states diverge: {sum:?}");
    }
}
