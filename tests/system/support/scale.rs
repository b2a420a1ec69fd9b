//! The amount of work and the seed of the tests. There are three levels:
//!
//! - quick, the default: few repetitions, and a load that an unoptimized binary can handle;
//! - full, with `INDELIBLE_COUNTS=core` or `full`: the counts of the continuous integration;
//! - soak, with `INDELIBLE_SOAK=1`: at least the full counts, and a new seed.
//!
//! `INDELIBLE_SEED=n` repeats a run. The seed is always printed.
//!
//! No test asserts a latency. A test with a goal of speed prints its time beside the goal.
//! `make measure NAME=waits` runs these tests as benchmarks: alone, and with the full counts.

use std::sync::OnceLock;
use std::time::Duration;

use libtest_mimic::{Failed, Measurement, Trial};

use super::program::PROGRAM_VARIABLE;

/// Returns `quick` by default, and `full` at the levels full and soak.
pub(crate) fn count<T>(quick: T, full: T) -> T {
    if is_full() { full } else { quick }
}

/// Returns whether the binary under test is optimized.
pub(crate) fn is_optimized() -> bool {
    // Without the variable, cargo builds the binary with the same profile as the tests.
    std::env::var_os(PROGRAM_VARIABLE).is_some() || !cfg!(debug_assertions)
}

/// Returns the value for the level of this run.
fn by_level<T>(quick: T, full: T, in_soak: T) -> T {
    if soak() { in_soak } else { count(quick, full) }
}

/// The number of scripts for the master whose output is compared with a model.
pub(crate) fn modeled_scripts() -> u64 {
    by_level(3, 24, 2_000)
}

/// The number of random kills under load.
pub(crate) fn kills() -> u32 {
    by_level(5, 15, 100)
}

/// The number of lines that each web page sends while gateways and leaders are killed.
pub(crate) fn page_lines() -> u64 {
    by_level(8, 20, 100)
}

/// The number of kills during snapshots, trims and transfers.
pub(crate) fn compaction_kills() -> u32 {
    by_level(6, 15, 200)
}

/// The number of disks that are wiped, set back or damaged under load.
pub(crate) fn lost_disks() -> u32 {
    by_level(5, 15, 200)
}

/// The total number of `lock` and `unlock` requests of all sessions.
pub(crate) fn lock_operations() -> u64 {
    by_level(640, 2_000, 20_000)
}

/// The number of kills of replicas and clients of the poll service.
pub(crate) fn poll_kills() -> u32 {
    by_level(8, 30, 500)
}

/// The number of poll replicas that are killed and restarted by the other replica.
pub(crate) fn revivals() -> u32 {
    by_level(2, 4, 30)
}

/// The time for which replicas are killed in turn.
pub(crate) fn rounds() -> Duration {
    Duration::from_secs(by_level(2, 10, 60))
}

/// The number of times that all nodes of a cluster are restarted in turn.
pub(crate) fn rolling_restarts() -> u32 {
    if is_benchmark() { 20 } else { by_level(1, 3, 20) }
}

/// The number of times that a cluster grows from one member to five and shrinks again.
pub(crate) fn growths() -> u16 {
    by_level(1, 5, 50)
}

/// The number of nodes that join and leave while the waits of clients are measured.
pub(crate) fn changes() -> u16 {
    if is_benchmark() { 50 } else { count(1, 2) }
}

/// The factor by which tests with lost packets exceed their minimum number of messages.
pub(crate) fn lossy_times() -> usize {
    by_level(1, 1, 5)
}

/// The number of replies of simulated nodes that are compared with their disks.
pub(crate) fn traced_replies() -> u64 {
    by_level(4_000, 20_000, 1_000_000)
}

/// The number of power cuts.
pub(crate) fn cuts() -> u32 {
    by_level(8, 20, 300)
}

/// The number of runs of a node in which a sync fails after the first answer.
pub(crate) fn failing_syncs() -> u64 {
    by_level(3, 4, 36)
}

/// The number of bytes that are written to a log and trimmed in turn.
pub(crate) fn growth_bytes() -> u64 {
    by_level(128 << 20, 128 << 20, 1 << 30)
}

/// Returns whether this run has at least the full counts.
pub(crate) fn is_full() -> bool {
    let is_asked = match std::env::var("INDELIBLE_COUNTS").unwrap_or_default().as_str() {
        "" | "quick" => false,
        "core" | "full" => true,
        other => panic!("INDELIBLE_COUNTS is `quick`, `core` or `full`, not `{other}`"),
    };
    is_asked || soak() || is_benchmark()
}

/// Returns whether this run is a soak.
pub(crate) fn soak() -> bool {
    std::env::var_os("INDELIBLE_SOAK").is_some_and(|soak| !soak.is_empty() && soak != "0")
}

/// Returns the seed of this run, from which all random choices of the tests derive. Only a soak
/// selects a new seed.
pub(crate) fn seed() -> u64 {
    static SEED: OnceLock<u64> = OnceLock::new();
    *SEED.get_or_init(|| match std::env::var("INDELIBLE_SEED") {
        Ok(text) => text.trim().parse().expect("INDELIBLE_SEED is a number below 2^64"),
        Err(_) if soak() => fastrand::u64(..),
        Err(_) => 1,
    })
}

/// Prints how this run can be repeated.
pub(crate) fn announce() {
    let level = by_level("", " INDELIBLE_COUNTS=full", " INDELIBLE_SOAK=1");
    eprintln!("the seed of this run: INDELIBLE_SEED={}{level}", seed());
}

/// Returns whether this run measures (`--bench`), in place of testing.
fn is_benchmark() -> bool {
    std::env::args().any(|word| word == "--bench")
}

/// Returns a benchmark, which also runs as a test that ignores the time. `measure` returns the
/// measured time and its goal.
pub(crate) fn benchmark(
    name: &'static str,
    measure: impl FnOnce() -> Result<(Duration, Duration), Failed> + Send + 'static,
) -> Trial {
    Trial::bench(name, move |is_test| {
        let (took, goal) = measure()?;
        if !is_test {
            report(name, took, goal);
        }
        Ok(Some(Measurement { avg: took.as_nanos() as u64, variance: 0 }))
    })
}

/// Prints a measured time beside its goal.
pub(crate) fn report(what: &str, took: Duration, goal: Duration) {
    let verdict = if took <= goal { "met" } else { "missed" };
    eprintln!("{what}: {took:.1?}; the goal of {goal:.1?} is {verdict}");
}
