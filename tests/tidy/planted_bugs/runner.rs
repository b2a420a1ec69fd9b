//! `make sabotage`: builds one copy of the library with all bugs, and switches them on one by one.
//!
//! A bug counts as found if a seed fails with it and passes without it. The recorded seed is tried
//! first, and then the seeds from 0. Two variables control a run:
//!
//! - `INDELIBLE_SABOTAGE_BUGS` selects bugs by the beginning of their names, such as `007 012`.
//! - `INDELIBLE_SABOTAGE_SEEDS=new` records the seeds that were found.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs, io};

use super::plant::plant;
use super::{Bug, EXAMPLE, load, read_source, root};

/// The number that switches all bugs off.
const NO_BUG: usize = 0;

#[test]
#[ignore = "builds the library again, which takes minutes: make sabotage"]
fn the_simulator_finds_every_planted_bug() {
    let bugs = load();
    let selected = select(&bugs, &env::var("INDELIBLE_SABOTAGE_BUGS").unwrap_or_default());
    let records = env::var("INDELIBLE_SABOTAGE_SEEDS").is_ok_and(|value| value == "new");
    println!("building a copy of the library with {} bugs", bugs.len());
    let driver = build(&bugs).expect("a copy of the sources");
    let (mut missed, mut outdated) = (Vec::new(), 0);
    for bug in &selected {
        let run = |number, seeds| first_failure(&driver, number, bug.wal, seeds);
        let recorded = bug.seed.and_then(|seed| run(bug.number(), seed..seed + 1));
        let Some((seed, why)) = recorded.or_else(|| run(bug.number(), 0..bug.seed_limit())) else {
            println!("{:<46} NOT FOUND in {} seeds", bug.name, bug.seed_limit());
            missed.push(&bug.name);
            continue;
        };
        if let Some((_, why)) = run(NO_BUG, seed..seed + 1) {
            panic!("seed {seed} of {} also fails without a planted bug: {why}", bug.name);
        }
        let is_new = bug.seed != Some(seed);
        println!("{:<46} {} {seed:>5}  {why:.90}", bug.name, if is_new { "new " } else { "seed" });
        outdated += usize::from(is_new);
        if is_new && records {
            let list = fs::read_to_string(&bug.list).expect("the list of this bug");
            fs::write(&bug.list, with_seed(&list, &bug.name, seed)).expect("a writable list");
        }
    }
    println!("{} of {} bugs were found", selected.len() - missed.len(), selected.len());
    if outdated > 0 && !records {
        println!("{outdated} needed a new seed: `make sabotage SEEDS=new` records these");
    }
    assert!(missed.is_empty(), "the simulator does not find {missed:?}");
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

/// Builds `tests/sabotage/driver.rs` into a copy of the library with all bugs. Returns the program.
fn build(bugs: &[Bug]) -> io::Result<PathBuf> {
    let planted = plant(bugs, read_source).unwrap_or_else(|all| panic!("{}", all.join("\n")));
    let scratch = Path::new(env!("CARGO_TARGET_TMPDIR"));
    let (copy, target) = (scratch.join("sabotage"), scratch.parent().expect("the target folder"));
    if copy.exists() {
        fs::remove_dir_all(&copy)?;
    }
    fs::create_dir_all(copy.join("src/bin"))?;
    // Cargo looks for all targets of the manifest, also for those that it does not build.
    for entry in fs::read_dir(root())? {
        let name = entry?.file_name();
        if !["src", "target", ".git"].iter().any(|own| name == *own) {
            std::os::unix::fs::symlink(root().join(&name), copy.join(&name))?;
        }
    }
    let copied = Command::new("cp").arg("-R").arg(root().join("src")).arg(&copy).status()?;
    assert!(copied.success(), "the sources were not copied");
    for (file, text) in planted {
        fs::write(copy.join(file), text)?;
    }
    // The driver is a module of the library, because the simulation of the log is not public.
    fs::copy(root().join("tests/sabotage/driver.rs"), copy.join("src/sabotage.rs"))?;
    let library = fs::read_to_string(copy.join("src/lib.rs"))?;
    fs::write(copy.join("src/lib.rs"), library + "pub mod sabotage;\n")?;
    fs::write(copy.join("src/bin/sabotage.rs"), "use indelible::sabotage::main;\n")?;

    let built = Command::new(env!("CARGO"))
        .args(["build", "--locked", "--bin=sabotage", "--no-default-features", "--features=sim"])
        .args(["--config=profile.dev.package.indelible.opt-level=1", "--target-dir"])
        .arg(target)
        .current_dir(&copy)
        .output()?;
    assert!(built.status.success(), "{}", String::from_utf8_lossy(&built.stderr));
    Ok(target.join("debug/sabotage"))
}

/// Runs seeds with the bug of this number. Returns the first seed that fails, and the reason.
fn first_failure(driver: &Path, bug: usize, wal: bool, seeds: Range<u64>) -> Option<(u64, String)> {
    let output = Command::new(driver)
        .arg(if wal { "wal" } else { "cluster" })
        .args([bug.to_string(), seeds.start.to_string(), seeds.end.to_string()])
        .output()
        .expect("the driver starts");
    if output.status.success() {
        return None;
    }
    let (begun, why) = (String::from_utf8_lossy(&output.stdout), output.stderr);
    let why = String::from_utf8_lossy(&why);
    // A driver that is killed from outside gives no reason, and has found nothing.
    match (begun.lines().last().and_then(|seed| seed.parse().ok()), why.trim().lines().next()) {
        (Some(seed), Some(why)) => Some((seed, why.to_owned())),
        _ => panic!("the driver has failed with {}: {why}", output.status),
    }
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
