//! Counts the instructions of fixed work, and compares them with `benches/instructions.txt`.
//!
//! Unlike times, these counts hardly depend on the speed of the machine. `valgrind --tool=callgrind`
//! counts the user-space instructions of single [`components`], of one-shot [`commands`], and of
//! the real processes that serve each of the [`workloads`].
//!
//! `make measure NAME=instructions` (Debian: valgrind) prints the counts whose names contain `PART`,
//! and keeps the profiles of the processes for `callgrind_annotate`. `make measure NAME=check` also
//! fails if a count exceeds its baseline by more than the tolerance. Another compiler can change the
//! counts: `BASELINE=new` writes a new baseline.

#![allow(clippy::print_stdout, reason = "the counts are the result")]

mod callgrind;
#[path = "../throughput/cluster.rs"]
mod cluster;
mod commands;
mod components;
mod processes;
#[path = "../../tests/system/support/records.rs"]
mod records;
#[path = "../support/mod.rs"]
mod support;
mod workloads;

use std::process::ExitCode;

use support::Outcome;

const BASELINE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/benches/instructions.txt");

/// The maximum number of runs of a check.
const RUNS_MAX: usize = 3;

/// The instructions per operation of one component or process.
struct Count {
    name: String,
    instructions: u64,
    /// The share by which the count may exceed its baseline.
    tolerance: f64,
    /// The instructions by which the count may exceed its baseline in addition.
    slack: u64,
}

fn main() -> Outcome<ExitCode> {
    let args: Vec<String> = std::env::args().skip(1).filter(|arg| arg != "--bench").collect();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let count = |part: &str| -> Outcome<Vec<Count>> {
        let mut counts = components::count(part)?;
        counts.extend(runtime.block_on(commands::count(part))?);
        counts.extend(runtime.block_on(processes::count(part))?);
        Ok(counts)
    };
    match args.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        [components::ROLE, name] => components::run(name)?,
        [processes::CLIENT_ROLE, name, folder] => {
            runtime.block_on(processes::run_clients(name, folder.as_ref()))?;
        }
        ["--new"] => {
            let line = |count: &Count| format!("{} {}\n", count.name, count.instructions);
            std::fs::write(BASELINE, count("")?.iter().map(line).collect::<String>())?;
        }
        ["--check"] => {
            if !check(|| count(""))? {
                return Ok(ExitCode::FAILURE);
            }
        }
        [] => _ = compare(&count("")?)?,
        [part] => _ = compare(&count(part)?)?,
        _ => return Err("usage: instructions [PART | --check | --new]".into()),
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns whether the lowest value of each count is within the tolerance of its baseline.
///
/// A pause of the machine makes timers expire, which adds instructions to one run. A regression adds
/// them to every run.
fn check(count: impl Fn() -> Outcome<Vec<Count>>) -> Outcome<bool> {
    let mut lowest = count()?;
    for run in 2..=RUNS_MAX {
        if compare(&lowest)? {
            return Ok(true);
        }
        println!("\nstarting run {run} of at most {RUNS_MAX}; the lowest counts are kept");
        for (lowest, new) in lowest.iter_mut().zip(count()?) {
            lowest.instructions = lowest.instructions.min(new.instructions);
        }
    }
    compare(&lowest)
}

/// Prints the counts, and returns whether all are within the tolerance of their baselines.
fn compare(counts: &[Count]) -> Outcome<bool> {
    if counts.is_empty() {
        return Err(format!("PART matches none of the names in {BASELINE}").into());
    }
    let baseline = std::fs::read_to_string(BASELINE)?;
    let mut is_fine = true;
    for Count { name, instructions, tolerance, slack } in counts {
        print!("{name:<34} {instructions:>8} instructions, ");
        let line = baseline.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        let Some(before) = line else {
            println!("no baseline");
            is_fine = false;
            continue;
        };
        let before: f64 = before.parse()?;
        let ratio = *instructions as f64 / before;
        let grows = *instructions as f64 > before * (1.0 + tolerance) + *slack as f64;
        is_fine &= !grows;
        println!("{ratio:.3} of the baseline{}", if grows { "  too many" } else { "" });
    }
    Ok(is_fine)
}
