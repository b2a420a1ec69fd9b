//! The *front* process of `lock -- COMMAND`, which the shell starts.
//!
//! The front starts a *keeper* process (module `keeper`) and waits for it. The keeper owns the lock
//! session and starts the command. The process tree, with each process group and session:
//!
//! ```text
//! indelible lock            the job's own: Ctrl-C, Ctrl-Z and `kill %1` reach it
//! `- lock-keeper            its own: it goes on while the job is stopped or killed
//!    |- the command         the job's own, with the terminal
//!    `- signal-sentinel     the job's own: it tells the keeper which signals were for the job
//! ```
//!
//! The command thus belongs to the shell's job as if it ran alone. If the front or the keeper is
//! killed, the survivor kills the command and its descendants.

use std::io::Write;
use std::os::fd::AsRawFd;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;

use rustix::process::{self, DumpableBehavior, Pid, Signal, WaitOptions, WaitStatus};
use serde_json::json;
use signal_hook::iterator::Signals;

use super::descendants::{self, Killer, Process};
use super::output::Output;
use super::signals::{FORWARDED, end_of, not_ignored};
use crate::cli::allocator::with_inherited_settings;
use crate::cli::common::exit::{Failure, Status};
use crate::cli::common::shell;

/// The path of the running binary, valid even if its file was replaced or removed.
pub(super) const OWN_PROGRAM: &str = "/proc/self/exe";

/// The environment variable that passes the front's process id to the keeper.
pub(super) const FRONT_VARIABLE: &str = "INDELIBLE_LOCK_FRONT";

/// The environment variable that passes the front's descriptor of the pipe of `arrivals`.
pub(super) const REPORTS_VARIABLE: &str = "INDELIBLE_LOCK_REPORTS";

/// The keeper's process name in `ps`. `killall indelible` does not match this name, so the keeper
/// survives to terminate the command.
pub(super) const KEEPER: &std::ffi::CStr = c"lock-keeper";

/// Interval between checks whether killed processes have exited.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Re-executes this command line as the keeper process, and returns the keeper's exit status.
pub(super) fn run(output: Output) -> Result<(), Failure> {
    let system = |error: std::io::Error| Failure::system(&error);
    // If the keeper is killed, its descendants are reparented to this process.
    descendants::adopt_orphans().map_err(system)?;
    let mut numbers: Vec<i32> = not_ignored(&FORWARDED).map(Signal::as_raw).collect();
    numbers.push(Signal::CHILD.as_raw());
    let mut signals = Signals::new(&numbers).map_err(system)?;
    // File capabilities turn this off, which hides the pipe in `/proc` from the keeper. The kernel
    // still keeps out every process that lacks those capabilities.
    let _ = process::set_dumpable_behavior(DumpableBehavior::Dumpable);
    let (reader, mut reports) = std::io::pipe().map_err(system)?;
    let mut keeper = Command::new(OWN_PROGRAM);
    keeper
        .arg0(KEEPER.to_string_lossy().as_ref())
        .args(std::env::args_os().skip(1))
        .env(FRONT_VARIABLE, std::process::id().to_string())
        .env(shell::PROGRAM_VARIABLE, shell::program())
        .env(REPORTS_VARIABLE, reader.as_raw_fd().to_string());
    let keeper = with_inherited_settings(|| keeper.spawn()).map_err(system)?;
    let keeper = Pid::from_child(&keeper);
    loop {
        for signal in signals.wait().filter(|signal| *signal != Signal::CHILD.as_raw()) {
            let _ = reports.write_all(&[signal as u8]);
        }
        let options = WaitOptions::NOHANG | WaitOptions::UNTRACED;
        match process::waitpid(Some(keeper), options).map_err(|error| system(error.into()))? {
            // Resume a stopped keeper, or it would lose the lock while the command runs on.
            Some((_, status)) if status.stopping_signal() == Some(Signal::STOP.as_raw()) => {
                let _ = process::kill_process(keeper, Signal::CONT);
            }
            Some((_, status)) if !status.stopped() => return ended(status, output),
            Some(_) | None => (),
        }
    }
}

/// Handles the keeper's exit, and kills its descendants if a signal ended it.
fn ended(keeper: WaitStatus, output: Output) -> Result<(), Failure> {
    if let Some(code) = keeper.exit_status() {
        return if code == 0 { Ok(()) } else { Err(Failure::silent(code as u8)) };
    }
    let signal = keeper.terminating_signal().unwrap_or_default();
    if FORWARDED.map(Signal::as_raw).contains(&signal) {
        // The keeper handles these signals while a job runs: it has started none, or is done.
        return Err(end_of(signal));
    }
    let mut killer = Killer::new(output);
    loop {
        let running = descendants::running();
        running.iter().for_each(|process| killer.send(process, Signal::KILL));
        if running.iter().all(Process::is_out_of_reach) {
            break;
        }
        std::thread::sleep(POLL_INTERVAL);
        descendants::reap();
    }
    let why = format!("the helper process that renews the lease was killed by signal {signal}");
    let object = json!({ "result": "lost", "why": why });
    Err(output.failure(Status::LockLost, &format!("the lock was lost: {why}"), &object))
}
