//! Runs seeds with one planted bug switched on: `sabotage cluster|wal BUG FIRST END`.
//!
//! `make sabotage` adds this file as a module to its copy of the library (see
//! `tests/tidy/planted_bugs`). The program prints each seed before it runs it. If a seed fails, the
//! program writes the reason to stderr and exits.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc;
use std::time::Duration;

use rustix::process::{Resource, Rlimit, setrlimit};

/// Limits for one seed, because a bug may cause an endless loop. A seed needs far less.
const TIMEOUT: Duration = Duration::from_secs(60);
const MEMORY_BYTES: u64 = 1 << 30;

static BUG: AtomicU64 = AtomicU64::new(0);

/// Returns the number of the bug that is switched on, or 0.
pub(crate) fn bug() -> u64 {
    BUG.load(Ordering::Relaxed)
}

/// The entry point of the program.
pub fn main() {
    let args: Vec<String> = std::env::args().collect();
    let is_wal = args[1] == "wal";
    let [bug, first, end] = [2, 3, 4].map(|at| args[at].parse().expect("a number"));
    BUG.store(bug, Ordering::Relaxed);
    let limit = Rlimit { current: Some(MEMORY_BYTES), maximum: Some(MEMORY_BYTES) };
    setrlimit(Resource::Data, limit).expect("a lower limit");
    std::panic::set_hook(Box::new(|_| ()));
    for seed in first..end {
        println!("{seed}");
        let (sender, result) = mpsc::channel();
        std::thread::spawn(move || sender.send(failure(is_wal, seed)));
        if let Some(why) = result.recv_timeout(TIMEOUT).unwrap_or(Some("no end".to_owned())) {
            eprintln!("{why}");
            std::process::exit(1);
        }
    }
}

fn failure(is_wal: bool, seed: u64) -> Option<String> {
    if is_wal {
        crate::storage::wal::sim::run(seed, None).err()
    } else {
        crate::sim::run_many([seed], None, |_| true).failed.map(|(_, why)| why)
    }
}
