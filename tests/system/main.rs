//! Tests with real processes, real disks and real sockets.
//!
//! All tests are in one binary, so that only one binary is linked. Each module lists its tests, and
//! `support` has their shared parts. A test whose tools are missing is skipped at run time, and the
//! run ends with the reasons (`need`). The module `scale` sets the amount of work.
//!
//! Some tests need a special child process. Such a test runs this binary again: with the
//! arguments `--role NAME ARGS..` the binary plays that role instead of running tests.

#![allow(clippy::print_stderr, reason = "a test runner talks on stderr")]

mod advice;
mod api;
mod archive;
mod audits;
mod backups;
mod bad_input;
mod bench;
mod browser;
mod cases;
mod certificates;
mod chat;
mod corrupt;
mod demonstrations;
mod disks;
mod ending;
mod environment;
mod gateway;
mod growth;
mod history;
mod hosts;
mod init;
mod kills;
mod kv;
mod ledgers;
mod library;
mod live;
mod local;
mod lock_command;
mod lock_job;
mod locks;
mod logs;
mod long_values;
mod loss;
mod master;
mod members;
mod membership;
mod monitoring;
mod names;
mod need;
mod new_members;
mod node_disk;
mod one_cluster;
mod one_machine;
mod packaging;
mod pages;
mod poll_supervisor;
mod polls;
mod power;
mod process_faults;
mod processes;
mod programs;
mod released;
mod replace;
mod replay;
mod restarts;
mod rounds;
mod run;
mod scale;
mod scripts;
mod services;
mod shutdown_ioctl;
mod skip_slot;
mod slow_clients;
mod slow_disks;
mod small;
mod store;
mod strace;
mod strace_node;
mod support;
mod traces;
mod transfers;
mod upgrade;
mod views;
mod voters;
mod witness;

use std::fs;
use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

use libtest_mimic::{Arguments, Trial};

/// The main function of this binary as a child process.
type Role = fn(&[String]) -> ExitCode;

const ROLES: &[(&str, Role)] =
    &[("sleep", processes::sleep_role), ("sweep", processes::sweep_role)];

/// The beginnings of the names of tests that take ten seconds or more.
const LONG: &[&str] = &[
    "api::leaders",
    "chat::the_log_so_far",
    "demonstrations::the_",
    "disks::",
    "hosts::",
    "ledgers::",
    "lock_command::a_lost_lease",
    "locks::",
    "loss::",
    "members::",
    "pages::",
    "poll_supervisor::",
    "polls::",
    "slow_clients::",
    "upgrade::",
    "views::",
];

const USAGE: u8 = 64;

fn main() -> ExitCode {
    let words: Vec<String> = std::env::args().skip(1).collect();
    if let [flag, name, rest @ ..] = words.as_slice()
        && flag == "--role"
    {
        return play(name, rest);
    }
    if let Err(error) = heed_signals(&words) {
        eprintln!("this program ignores signals, as its children will: {error}");
    }
    let mut arguments = Arguments::from_args();
    // Most tests start a cluster and then wait, so more run at a time than there are processors.
    let threads = if arguments.bench { 1 } else { scale::count(10, 4) };
    arguments.test_threads = arguments.test_threads.or(Some(threads));
    scale::announce();
    let mut tests = tests();
    if !arguments.list {
        tests.sort_by_key(start_order);
    }
    let conclusion = libtest_mimic::run(&arguments, tests);
    if !arguments.list
        && let Err(error) = report_skipped()
    {
        eprintln!("cannot write the file in INDELIBLE_SKIPPED: {error}");
        return ExitCode::FAILURE;
    }
    conclusion.exit_code()
}

/// Mixes the modules, so that tests that compute run beside tests that wait. Long tests start in
/// the first half of the run, so that it does not end with one of them alone.
fn start_order(test: &Trial) -> u32 {
    let is_long = LONG.iter().any(|long| test.name().starts_with(long));
    crc32fast::hash(test.name().as_bytes()) / if is_long { 2 } else { 1 }
}

/// Prints the summary of skipped tests, and saves it in the file that `INDELIBLE_SKIPPED` names.
fn report_skipped() -> io::Result<()> {
    let summary = need::skipped();
    eprint!("{summary}");
    std::env::var_os("INDELIBLE_SKIPPED").map_or(Ok(()), |path| fs::write(path, summary))
}

/// Starts this program again if it ignores signals, as programs behind `nohup` or `&` do. Its
/// children would ignore them too, and tests would wait for ever.
fn heed_signals(words: &[String]) -> io::Result<()> {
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

fn play(name: &str, rest: &[String]) -> ExitCode {
    let mut roles = ROLES
        .iter()
        .chain(hosts::ROLES)
        .chain(kv::ROLES)
        .chain(library::ROLES)
        .chain(lock_command::ROLES)
        .chain(names::ROLES)
        .chain(pages::ROLES)
        .chain(power::ROLES)
        .chain(store::ROLES);
    let Some((_, role)) = roles.find(|(known, _)| *known == name) else {
        eprintln!("no role is called {name}");
        return ExitCode::from(USAGE);
    };
    role(rest)
}

fn tests() -> Vec<Trial> {
    let parts = [
        need::tests(),
        processes::tests(),
        advice::tests(),
        api::tests(),
        audits::tests(),
        backups::tests(),
        bad_input::tests(),
        cases::tests(),
        certificates::tests(),
        chat::tests(),
        corrupt::tests(),
        demonstrations::tests(),
        disks::tests(),
        environment::tests(),
        gateway::tests(),
        growth::tests(),
        hosts::tests(),
        init::tests(),
        kills::tests(),
        kv::tests(),
        ledgers::tests(),
        library::tests(),
        live::tests(),
        local::tests(),
        lock_command::tests(),
        lock_job::tests(),
        locks::tests(),
        logs::tests(),
        loss::tests(),
        master::tests(),
        membership::tests(),
        members::tests(),
        process_faults::tests(),
        monitoring::tests(),
        names::tests(),
        new_members::tests(),
        node_disk::tests(),
        slow_disks::tests(),
        long_values::tests(),
        bench::tests(),
        one_cluster::tests(),
        one_machine::tests(),
        packaging::tests(),
        pages::tests(),
        polls::tests(),
        power::tests(),
        programs::tests(),
        released::tests(),
        replace::tests(),
        replay::tests(),
        restarts::tests(),
        rounds::tests(),
        scripts::tests(),
        services::tests(),
        archive::tests(),
        skip_slot::tests(),
        slow_clients::tests(),
        poll_supervisor::tests(),
        store::tests(),
        strace_node::tests(),
        traces::tests(),
        transfers::tests(),
        upgrade::tests(),
        views::tests(),
        witness::tests(),
    ];
    parts.into_iter().flatten().collect()
}
