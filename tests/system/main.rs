//! Tests with real processes, real disks and real sockets.
//!
//! All tests are in one binary, so that only one binary is linked. Each folder covers one subject
//! and lists its tests, and `support` has the helpers that several subjects share. The name of a
//! test begins with its folder, so `cargo test --test system -- storage::` runs one subject.
//!
//! Each test runs in a process of its own (`support::isolation`).
//!
//! A test whose tools are missing is skipped at run time, and the run ends with the reasons
//! (`support::need`). `support::tier` lists the tests that run by default, and `support::scale`
//! sets the amount of work.
//!
//! Some tests need a special child process. Such a test runs this binary again: with the
//! arguments `--role NAME ARGS..` the binary plays that role instead of running tests.

#![allow(clippy::print_stderr, reason = "a test runner talks on stderr")]

mod api;
mod backups;
mod cli;
mod consensus;
mod filters;
mod library;
mod master;
mod membership;
mod network;
mod operations;
mod releases;
mod services;
mod snapshots;
mod storage;
mod support;
mod web;

use std::fs;
use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

use libtest_mimic::{Arguments, Trial};

use crate::support::tier::Tier;
use crate::support::{durations, health, isolation, need, processes, scale, tier};

/// The main function of this binary as a child process.
type Role = fn(&[String]) -> ExitCode;

const ROLES: &[(&str, Role)] = &[
    ("test", isolation::test_role),
    ("sleep", processes::sleep_role),
    ("sweep", processes::sweep_role),
];

/// Name prefixes of the tests that take ten seconds or more.
const LONG: &[&str] = &[
    "api::guarantees_hold_while_leaders",
    "api::python::the_programs",
    "cli::demonstrations::the_",
    "consensus::views::",
    "membership::joins::",
    "membership::lost_disks::",
    "membership::under_load::",
    "network::hosts::",
    "network::message_loss::",
    "network::slow_clients::",
    "releases::upgrade::",
    "services::chat::the_log_so_far",
    "services::lock_command::a_lost_lease",
    "services::locks::",
    "services::poll_supervisor::",
    "services::polls::",
    "snapshots::compaction_kills::",
    "web::pages::",
];

const USAGE: u8 = 64;

fn main() -> ExitCode {
    let words: Vec<String> = std::env::args().skip(1).collect();
    if let [flag, name, rest @ ..] = words.as_slice()
        && flag == "--role"
    {
        return run_role(name, rest);
    }
    if let Err(error) = restore_default_signals(&words) {
        eprintln!("this program ignores signals, as its children will: {error}");
    }
    let mut arguments = Arguments::from_args();
    // Most tests start a cluster and then wait, so more run at a time than there are processors.
    // A few for each processor keep it busy. More would only starve nodes and browsers.
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    let threads = if arguments.bench { 1 } else { scale::count((2 * processors).min(12), 4) };
    arguments.test_threads = arguments.test_threads.or(Some(threads));
    scale::announce();
    let tier = Tier::of_run(&arguments);
    let mut tests: Vec<Trial> =
        tests().iter().map(|test| tier.select(isolation::isolate(test))).collect();
    if !arguments.list {
        tests.sort_by_key(start_order);
    }
    let conclusion = libtest_mimic::run(&arguments, tests);
    if arguments.list {
        return conclusion.exit_code();
    }
    if !arguments.bench {
        durations::print_slowest_first();
    }
    if tier == Tier::Quick {
        eprintln!("This was the quick tier. To run all tests: make test COUNTS=full");
    } else {
        eprint!("{}", need::skipped());
    }
    conclusion.exit_code()
}

/// Returns a sort key that mixes the modules, so that CPU-bound tests run beside tests that wait.
/// Long tests start in the first half of the run, so that no long test runs alone at the end.
fn start_order(test: &Trial) -> u32 {
    let is_long = LONG.iter().any(|long| test.name().starts_with(long));
    crc32fast::hash(test.name().as_bytes()) / if is_long { 2 } else { 1 }
}

/// Re-executes this program with default signal handlers if it ignores signals, as programs behind
/// `nohup` or `&` do. Child processes would inherit the ignored signals, and tests would hang.
fn restore_default_signals(words: &[String]) -> io::Result<()> {
    /// SIGHUP, SIGINT, SIGQUIT and SIGTERM.
    const SIGNALS: u64 = 1 | 1 << 1 | 1 << 2 | 1 << 14;
    let status = fs::read_to_string("/proc/self/status")?;
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:")).unwrap_or("0");
    if u64::from_str_radix(mask.trim(), 16).is_ok_and(|ignored| ignored & SIGNALS == 0) {
        return Ok(());
    }
    let program = std::env::current_exe()?;
    let mut again = Command::new("env");
    Err(again.arg("--default-signal=HUP,INT,QUIT,TERM").arg(program).args(words).exec())
}

fn run_role(name: &str, rest: &[String]) -> ExitCode {
    let mut roles = ROLES
        .iter()
        .chain(network::hosts::ROLES)
        .chain(library::kv::ROLES)
        .chain(library::state_machines::ROLES)
        .chain(library::versions::ROLES)
        .chain(services::lock_command::ROLES)
        .chain(services::lock_stops::ROLES)
        .chain(network::dns::ROLES)
        .chain(web::pages::ROLES)
        .chain(storage::power::ROLES)
        .chain(storage::store::ROLES);
    let Some((_, role)) = roles.find(|(known, _)| *known == name) else {
        eprintln!("no role is called {name}");
        return ExitCode::from(USAGE);
    };
    let status = role(rest);
    // Some roles play the scenario of a test, with its cluster.
    let Some(findings) = health::findings() else { return status };
    eprintln!("{findings}");
    ExitCode::FAILURE
}

fn tests() -> Vec<Trial> {
    let parts = [
        support::cluster::tests(),
        health::tests(),
        isolation::tests(),
        need::tests(),
        processes::tests(),
        tier::tests(),
        filters::tests(),
        api::tests(),
        backups::tests(),
        cli::tests(),
        consensus::tests(),
        library::tests(),
        master::tests(),
        membership::tests(),
        network::tests(),
        operations::tests(),
        releases::tests(),
        services::tests(),
        snapshots::tests(),
        storage::tests(),
        web::tests(),
    ];
    parts.into_iter().flatten().collect()
}
