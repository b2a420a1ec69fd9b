//! The durations of the tests, which the run prints at its end.

use std::cmp::Reverse;
use std::sync::Mutex;
use std::time::{Duration, Instant};

/// A test that has returned.
struct Finished {
    name: String,
    took: Duration,
}

static FINISHED: Mutex<Vec<Finished>> = Mutex::new(Vec::new());

/// Runs the body of the test with this name, and records its duration.
pub(super) fn record<T>(name: String, body: impl FnOnce() -> T) -> T {
    let start = Instant::now();
    let outcome = body();
    let took = start.elapsed();
    FINISHED.lock().expect("no holder panics").push(Finished { name, took });
    outcome
}

/// Prints the durations of all tests.
pub(crate) fn print_slowest_first() {
    let mut finished = FINISHED.lock().expect("no holder panics");
    finished.sort_by_key(|test| Reverse(test.took));
    let total: Duration = finished.iter().map(|test| test.took).sum();
    eprintln!("{:>7.1} s in all, the slowest tests first:", total.as_secs_f64());
    for test in finished.iter() {
        eprintln!("{:>7.1} s {}", test.took.as_secs_f64(), test.name);
    }
}
