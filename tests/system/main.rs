//! Tests with real processes, real disks and real sockets.
//!
//! All tests are in one binary, so that only one binary is linked. Each module lists its trials. A
//! trial whose tools are missing is skipped at run time and reports this (`need`). The module
//! `scale` sets the amount of work. Four trials run at a time: most of them start a whole cluster,
//! and then mostly wait.
//!
//! Some trials need a special child process. Such a trial runs this binary again: with the
//! arguments `--role NAME ARGS..` the binary plays that role instead of running tests.

#![allow(clippy::print_stderr, reason = "a test runner talks on stderr")]

mod advice;
mod archive;
mod audits;
mod backups;
mod bad_input;
mod browser;
mod cases;
mod certificates;
mod chat;
mod corrupt;
mod disks;
mod ending;
mod environment;
mod growth;
mod history;
mod hosts;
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
mod loss;
mod master;
mod members;
mod membership;
mod monitoring;
mod names;
mod need;
mod new_members;
mod node_disk;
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

/// The number of parallel trials, unless `--test-threads` sets another.
const TRIALS_AT_ONCE: usize = 4;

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
    arguments.test_threads = arguments.test_threads.or(Some(TRIALS_AT_ONCE));
    scale::announce();
    libtest_mimic::run(&arguments, trials()).exit_code()
}

/// Starts this program again if it ignores signals, as programs behind `nohup` or `&` do. Its
/// children would ignore them too, and trials would wait for ever.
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

fn trials() -> Vec<Trial> {
    let parts = [
        need::trials(),
        processes::trials(),
        advice::tests(),
        audits::tests(),
        backups::tests(),
        bad_input::tests(),
        cases::trials(),
        certificates::tests(),
        chat::trials(),
        corrupt::trials(),
        disks::trials(),
        environment::tests(),
        growth::trials(),
        hosts::trials(),
        kills::tests(),
        kv::tests(),
        ledgers::trials(),
        library::tests(),
        live::trials(),
        local::tests(),
        lock_command::trials(),
        lock_job::trials(),
        locks::trials(),
        logs::tests(),
        loss::trials(),
        master::trials(),
        membership::trials(),
        members::tests(),
        process_faults::tests(),
        monitoring::tests(),
        names::tests(),
        new_members::tests(),
        node_disk::tests(),
        one_machine::tests(),
        packaging::trials(),
        pages::trials(),
        polls::trials(),
        power::trials(),
        programs::trials(),
        released::tests(),
        replace::tests(),
        replay::trials(),
        restarts::tests(),
        rounds::tests(),
        scripts::trials(),
        services::tests(),
        archive::trials(),
        skip_slot::trials(),
        slow_clients::trials(),
        poll_supervisor::trials(),
        store::trials(),
        strace_node::trials(),
        traces::tests(),
        transfers::trials(),
        upgrade::tests(),
        views::trials(),
        witness::trials(),
    ];
    parts.into_iter().flatten().collect()
}
