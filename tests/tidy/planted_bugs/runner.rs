//! `make sabotage`: builds one copy of the library with all bugs, and switches them on one by one.
//!
//! A bug counts as found if its directed test or a seed fails with it, and passes without it. The
//! recorded seed is tried first, and then the seeds from 0. Two variables control a run:
//!
//! - `INDELIBLE_SABOTAGE_BUGS` selects bugs by the beginning of their names, such as `007 012`.
//! - `INDELIBLE_SABOTAGE_SEEDS=new` records the seeds that were found.

use std::sync::{Mutex, mpsc};
use std::time::Instant;
use std::{env, fs, thread};

use super::program::Program;
use super::{Bug, EXAMPLE, SEEDS, load};

/// The number that switches all bugs off.
const NO_BUG: usize = 0;

/// A failure that a bug has caused.
struct Found {
    /// The seed that fails, or `None` for a directed test.
    seed: Option<u64>,
    why: String,
}

#[test]
#[ignore = "builds the library again, which takes minutes: make sabotage"]
fn every_planted_bug_is_found() {
    let bugs = load();
    let selected = select(&bugs, &env::var("INDELIBLE_SABOTAGE_BUGS").unwrap_or_default());
    let records = env::var("INDELIBLE_SABOTAGE_SEEDS").is_ok_and(|value| value == "new");
    println!("building a copy of the library with {} bugs", bugs.len());
    let start = Instant::now();
    let program = Program::build(&bugs).expect("a copy of the sources");
    println!("the build took {:.0?}", start.elapsed());

    let (start, total) = (Instant::now(), selected.len());
    let (mut done, mut missed, mut outdated) = (0, Vec::new(), 0);
    let report = |bug: &Bug, result: Result<Found, String>| {
        done += 1;
        print!("{done:>3}/{total} {:<46} ", bug.name);
        match result {
            Ok(Found { seed: None, why }) => println!("test       {why:.90}"),
            Ok(Found { seed: Some(seed), why }) => {
                let is_new = bug.seed != Some(seed);
                println!("{} {seed:>4}  {why:.90}", if is_new { "new " } else { "seed" });
                outdated += usize::from(is_new);
                if is_new && records {
                    let list = fs::read_to_string(&bug.list).expect("the list of this bug");
                    fs::write(&bug.list, with_seed(&list, &bug.name, seed)).expect("a list");
                }
            }
            Err(why) => {
                println!("NOT FOUND: {why}");
                missed.push(bug.name.clone());
            }
        }
    };
    find_all(&program, selected, report);
    println!("{} of {total} bugs were found in {:.0?}", total - missed.len(), start.elapsed());
    if outdated > 0 && !records {
        println!("{outdated} needed a new seed: `make sabotage SEEDS=new` records these");
    }
    assert!(missed.is_empty(), "these bugs were not found: {missed:?}");
}

/// Looks for the bugs on all cores, and reports each result as soon as it is known.
fn find_all(
    program: &Program,
    bugs: Vec<&Bug>,
    mut report: impl FnMut(&Bug, Result<Found, String>),
) {
    let queue = Mutex::new(bugs.into_iter());
    let next = &|| queue.lock().expect("no thread panics with the lock").next();
    let (sender, results) = mpsc::channel();
    thread::scope(|scope| {
        for sender in vec![sender; thread::available_parallelism().map_or(1, usize::from)] {
            let send = move |bug| sender.send((bug, find(program, bug)));
            scope.spawn(move || std::iter::from_fn(next).try_for_each(send).is_ok());
        }
        results.into_iter().for_each(|(bug, result)| report(bug, result));
    });
}

/// Returns a failure that the bug causes, or the reason why there is none.
fn find(program: &Program, bug: &Bug) -> Result<Found, String> {
    if let Some(test) = &bug.test {
        if let Some(why) = program.test_failure(NO_BUG, test) {
            return Err(format!("{test} also fails without a planted bug: {why}"));
        }
        let why = program.test_failure(bug.number(), test).ok_or(format!("{test} passes"))?;
        return Ok(Found { seed: None, why });
    }
    let run = |number, seeds| program.first_failure(number, bug.wal, seeds);
    let recorded = bug.seed.and_then(|seed| run(bug.number(), seed..seed + 1));
    let found = recorded.or_else(|| run(bug.number(), 0..SEEDS));
    let (seed, why) = found.ok_or(format!("{SEEDS} seeds pass"))?;
    match run(NO_BUG, seed..seed + 1) {
        Some((_, why)) => Err(format!("seed {seed} also fails without a planted bug: {why}")),
        None => Ok(Found { seed: Some(seed), why }),
    }
}

/// Returns the bugs whose names begin with one of these words, or all if there is no word.
fn select<'a>(bugs: &'a [Bug], prefixes: &str) -> Vec<&'a Bug> {
    let prefixes: Vec<&str> = prefixes.split_whitespace().collect();
    for prefix in &prefixes {
        let exists = bugs.iter().any(|bug| bug.name.starts_with(prefix));
        assert!(exists, "no planted bug has a name that begins with {prefix}");
    }
    let is_named = |bug: &Bug| prefixes.iter().any(|prefix| bug.name.starts_with(prefix));
    bugs.iter().filter(|bug| prefixes.is_empty() || is_named(bug)).collect()
}

/// Returns the text of a list in which the named bug has this seed. All other lines stay.
fn with_seed(list: &str, name: &str, seed: u64) -> String {
    let (mut out, mut is_inside) = (String::new(), false);
    for line in list.lines() {
        let entry: toml::Table = line.parse().unwrap_or_default();
        is_inside &= !line.starts_with('[');
        if !(is_inside && entry.contains_key("seed")) {
            out += &format!("{line}\n");
        }
        if entry.get("name").and_then(toml::Value::as_str) == Some(name) {
            out += &format!("seed = {seed}\n");
            is_inside = true;
        }
    }
    out
}

#[test]
fn a_new_seed_changes_one_line() {
    let list = |first: &str| {
        let second = EXAMPLE.replace("001-a\"", "002-b\"\nseed = 5");
        format!("# A comment.{}{second}", EXAMPLE.replace("-a\"", &format!("-a\"{first}")))
    };
    assert_eq!(with_seed(&list(""), "001-a", 7), list("\nseed = 7"));
    assert_eq!(with_seed(&list("\nseed=3"), "001-a", 7), list("\nseed = 7"));
}
