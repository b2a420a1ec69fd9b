//! The amount of work and the seed of the tests: little work in `make test`, more in the soak.
//!
//! `INDELIBLE_SOAK=1` selects the full amount and a new seed. `INDELIBLE_SEED=n` repeats a run. The
//! seed is always printed.
//!
//! No test asserts a latency. A trial with a goal of speed prints its figure beside the goal. `make
//! bench-waits` runs these trials as benchmarks: alone, and with the full amount of work.

use std::sync::{OnceLock, RwLock, RwLockReadGuard};
use std::time::Duration;

use libtest_mimic::{Failed, Measurement, Trial};

pub(crate) fn scripts() -> u64 {
    if soak() { 200 } else { 20 }
}

/// The number of random kills in the storm.
pub(crate) fn kills() -> u32 {
    if soak() { 100 } else { 15 }
}

/// The number of lines that each web page sends while gateways and leaders are killed.
pub(crate) fn page_lines() -> u64 {
    if soak() { 100 } else { 20 }
}

/// The number of kills during snapshots, trims and transfers.
pub(crate) fn ledger_kills() -> u32 {
    if soak() { 200 } else { 15 }
}

/// The number of disks that are wiped, set back or damaged under load.
pub(crate) fn lost_disks() -> u32 {
    if soak() { 200 } else { 15 }
}

/// The total number of `lock` and `unlock` requests of all sessions.
pub(crate) fn lock_operations() -> u64 {
    if soak() { 20_000 } else { 2_000 }
}

/// The number of kills of replicas and clients of the poll service.
pub(crate) fn poll_kills() -> u32 {
    if soak() { 500 } else { 30 }
}

/// The number of poll replicas that are killed and restarted by the other replica.
pub(crate) fn revivals() -> u32 {
    if soak() { 30 } else { 4 }
}

/// The time for which replicas are killed in turn.
pub(crate) fn rounds() -> Duration {
    Duration::from_secs(if soak() { 60 } else { 10 })
}

/// The number of times that all nodes of a cluster are restarted in turn.
pub(crate) fn rolling_restarts() -> u32 {
    if soak() || is_benchmark() { 20 } else { 3 }
}

/// The number of times that a cluster grows from one member to five and shrinks again.
pub(crate) fn growths() -> u16 {
    if soak() { 50 } else { 5 }
}

/// The number of nodes that join and leave while the waits of clients are measured.
pub(crate) fn changes() -> u16 {
    if is_benchmark() { 50 } else { 2 }
}

/// The factor by which tests with lost packets exceed their minimum number of messages.
pub(crate) fn lossy_times() -> usize {
    if soak() { 5 } else { 1 }
}

/// The number of replies of simulated nodes that are compared with their disks.
pub(crate) fn traced_replies() -> u64 {
    if soak() { 1_000_000 } else { 20_000 }
}

pub(crate) fn cuts() -> u32 {
    if soak() { 300 } else { 20 }
}

/// The number of lives of a node in which a sync fails: the n-th sync in the n-th life.
pub(crate) fn failing_syncs() -> u64 {
    if soak() { 40 } else { 8 }
}

/// The number of bytes that are written to a log and trimmed in turn.
pub(crate) fn growth_bytes() -> u64 {
    if soak() { 1 << 30 } else { 128 << 20 }
}

/// Returns whether the full amount of work is requested.
pub(crate) fn soak() -> bool {
    std::env::var_os("INDELIBLE_SOAK").is_some_and(|soak| !soak.is_empty() && soak != "0")
}

/// Returns the seed of this run, from which all random choices of the trials derive. Only a soak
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
    let full = if soak() { " INDELIBLE_SOAK=1" } else { "" };
    eprintln!("the seed of this run: INDELIBLE_SEED={}{full}", seed());
}

/// The lock that lets benchmarks run alone. All other trials that start a cluster hold it for
/// reading.
static ALONE: RwLock<()> = RwLock::new(());

/// Returns the guard of a trial that may run beside others.
pub(crate) fn beside() -> RwLockReadGuard<'static, ()> {
    ALONE.read().unwrap_or_else(|poisoned| poisoned.into_inner())
}

/// Returns whether this run measures (`--bench`), in place of testing.
fn is_benchmark() -> bool {
    std::env::args().any(|word| word == "--bench")
}

/// Returns a benchmark, which is also a test of all that it checks besides time. `measure` returns
/// the measured time and its goal.
pub(crate) fn benchmark(
    name: &'static str,
    measure: impl FnOnce() -> Result<(Duration, Duration), Failed> + Send + 'static,
) -> Trial {
    Trial::bench(name, move |is_test| {
        let _beside = is_test.then(beside);
        let _alone = (!is_test).then(|| ALONE.write());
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
