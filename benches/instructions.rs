//! Compares instruction counts of fixed work with the baseline in `benches/instructions.txt`.
//!
//! Unlike times, these counts do not depend on the load of the machine. Each kind of work runs in
//! `valgrind --tool=callgrind`, which counts only what the main thread does within [`repeat`].
//! The cost of opening a store varies between runs by more than that of all its commits.
//!
//! `make measure NAME=check` (Debian: valgrind) fails if a count exceeds the baseline by more than
//! 5 %. Another compiler can also change the counts: `BASELINE=new` writes a new baseline.

#![allow(clippy::print_stdout, reason = "the counts are the result")]

#[path = "throughput/cluster.rs"]
mod cluster;
#[path = "../tests/system/support/records.rs"]
mod records;
mod support;

use std::error::Error;
use std::hint::black_box;
use std::process::{Command, ExitCode};

use cluster::{COMMAND_BYTES, Cluster};
use indelible::internals::paxos::Envelope;
use indelible::internals::wire::frame;
use indelible::paxos::Wal;

const BASELINE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/benches/instructions.txt");

/// The argument that makes this program do one kind of work.
const ROLE: &str = "--do";

/// The share by which a count may exceed its baseline.
const TOLERANCE: f64 = 0.05;

/// The number of commands in each batch, frame and commit.
const COMMANDS: u64 = 16;

/// A kind of work: its name, the function that repeats it, and the number of repetitions.
type Work = (&'static str, fn(u64), u64);

const WORK: [Work; 3] = [("codec", code, 500), ("protocol", decide, 200), ("commit", commit, 200)];

fn main() -> Result<ExitCode, Box<dyn Error>> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    if let [role, name] = args.as_slice()
        && role == ROLE
    {
        let work = WORK.iter().find(|work| work.0 == name).ok_or("an unknown kind of work")?;
        (work.1)(work.2);
        return Ok(ExitCode::SUCCESS);
    }
    let mut counts = Vec::new();
    for (name, _, times) in WORK {
        counts.push((name, instructions(name)? / times));
    }
    if args.iter().any(|arg| arg == "--new") {
        let lines = counts.iter().map(|(name, count)| format!("{name} {count}\n"));
        std::fs::write(BASELINE, lines.collect::<String>())?;
    }
    let baseline = std::fs::read_to_string(BASELINE)?;
    let mut is_fine = true;
    for (name, count) in counts {
        let line = baseline.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        let before: u64 = line.ok_or("a count is missing in the baseline")?.parse()?;
        let ratio = count as f64 / before as f64;
        let grows = ratio > 1.0 + TOLERANCE;
        is_fine &= !grows;
        let verdict = if grows { "  too many" } else { "" };
        println!("{name:<9} {count:>8} instructions, {ratio:.3} of the baseline{verdict}");
    }
    Ok(if is_fine { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Counts the instructions of all repetitions of this work.
fn instructions(name: &str) -> Result<u64, Box<dyn Error>> {
    let mut valgrind = Command::new("valgrind");
    valgrind.args(["--tool=callgrind", "--callgrind-out-file=/dev/null"]);
    valgrind.arg("--toggle-collect=instructions::repeat");
    // Valgrind runs one thread at a time, and a spinning one could starve the others for minutes.
    valgrind.arg("--fair-sched=yes");
    valgrind.arg(std::env::current_exe()?).args([ROLE, name]);
    let output = valgrind.output().map_err(|error| format!("cannot run valgrind: {error}"))?;
    let printed = String::from_utf8_lossy(&output.stderr);
    let count = printed.lines().find_map(|line| line.split_once("Collected :"));
    match count {
        Some((_, " 0")) => Err(format!("{name} has not reached `repeat`:\n{printed}").into()),
        Some((_, count)) if output.status.success() => Ok(count.trim().parse()?),
        _ => Err(format!("{name} failed under valgrind:\n{printed}").into()),
    }
}

/// Calls `work` with the number of each repetition. Valgrind finds this function by its name.
#[inline(never)]
fn repeat(times: u64, work: &mut dyn FnMut(u64)) {
    (0..times).for_each(work);
}

/// Encodes and decodes the messages of one batch.
fn code(times: u64) {
    let mut cluster = Cluster::elected();
    let messages = cluster.propose(COMMANDS);
    repeat(times, &mut |_| {
        for message in messages {
            let frame = frame::seal(black_box(message));
            black_box(frame::open::<Envelope>(&frame)).expect("the same message");
        }
    });
}

/// Decides batches on three replicas in memory.
fn decide(times: u64) {
    let mut cluster = Cluster::elected();
    repeat(times, &mut |_| cluster.decide(COMMANDS));
    black_box(&cluster);
}

/// Commits accepted commands to a store on disk.
fn commit(times: u64) {
    let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a folder");
    let mut store = support::new_store(&folder.path().join("store")).expect("opens");
    repeat(times, &mut |number| {
        let first = number * COMMANDS;
        let record = records::accepted(first..first + COMMANDS, COMMAND_BYTES);
        store.commit(&[record]).expect("committed");
    });
    drop(folder);
    // A clean stop would move the commits to sled.
    std::process::exit(0);
}
