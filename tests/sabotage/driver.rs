//! The switch of the planted bugs, and the search for a seed that finds one.
//!
//! `make sabotage` adds this file as a module to its copy of the library, and builds the unit tests
//! of that copy (see `tests/tidy/planted_bugs`). The variable `SABOTAGE_BUG` holds the number of
//! the bug that is switched on, for the search and for directed tests alike.

use std::sync::{LazyLock, mpsc};
use std::time::Duration;

use rustix::process::{Resource, Rlimit, setrlimit};

/// Limits for one seed, because a bug may cause an endless loop. A seed needs far less.
const TIMEOUT: Duration = Duration::from_secs(60);
const MEMORY_BYTES: u64 = 1 << 30;

static BUG: LazyLock<u64> = LazyLock::new(|| {
    let limit = Rlimit { current: Some(MEMORY_BYTES), maximum: Some(MEMORY_BYTES) };
    setrlimit(Resource::Data, limit).expect("a lower limit");
    variable("SABOTAGE_BUG")
});

/// Returns the number of the bug that is switched on, or 0.
#[inline]
pub(crate) fn bug() -> u64 {
    *BUG
}

fn variable<T: std::str::FromStr>(name: &str) -> T {
    std::env::var(name).ok().and_then(|text| text.parse().ok()).expect(name)
}

/// Runs the seeds from `SABOTAGE_FIRST` to `SABOTAGE_END`, and prints each seed before its run. If
/// a seed fails, the program writes the reason to stderr and exits.
#[test]
fn search() {
    let is_wal = variable("SABOTAGE_WAL");
    let seeds = variable::<u64>("SABOTAGE_FIRST")..variable("SABOTAGE_END");
    std::panic::set_hook(Box::new(|_| ()));
    for seed in seeds {
        println!("\n{seed}");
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
