//! The *front* process of `lock -- COMMAND`, which the shell starts.
//!
//! The front starts a *keeper* process (module `keeper`) and waits for it. The keeper owns the lock
//! session and starts the command. The process tree, with each process group and session:
//!
//! ```text
//! indelible lock            the job's own: Ctrl-C, Ctrl-Z and `kill %1` reach it
//! |- lock-keeper            its own: it goes on while the job is stopped or killed
//! |  `- the command         the job's own, with the terminal
//! `- lock-sentinel          the job's own: it tells the keeper which signals were for the job
//! ```
//!
//! The command thus belongs to the shell's job as if it ran alone. If the front or the keeper is
//! killed, the survivor kills the command and its descendants.

use std::os::fd::AsRawFd;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;

use rustix::process::{self, Pid, Signal, WaitOptions, WaitStatus};
use signal_hook::iterator::Signals;

use super::arrivals::{self, Receiver};
use super::descendants;
use super::sentinel::Sentinel;
use super::signals::{FORWARDED, not_ignored, status_of};
use crate::cli::common::exit::{Failure, Status};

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
pub(super) fn run() -> Result<(), Failure> {
    let system = |error: std::io::Error| Failure::system(&error);
    // If the keeper is killed, its descendants are reparented to this process.
    descendants::adopt_orphans().map_err(system)?;
    let mut numbers: Vec<i32> = not_ignored(&FORWARDED).collect();
    numbers.push(Signal::CHILD.as_raw());
    let mut signals = Signals::new(&numbers).map_err(system)?;
    let (reader, reports) = std::io::pipe().map_err(system)?;
    let keeper = Command::new(OWN_PROGRAM)
        .arg0(KEEPER.to_string_lossy().as_ref())
        .args(std::env::args_os().skip(1))
        .env(FRONT_VARIABLE, std::process::id().to_string())
        .env(REPORTS_VARIABLE, reader.as_raw_fd().to_string())
        .spawn()
        .map_err(system)?;
    let keeper = Pid::from_child(&keeper);
    // Without a sentinel, a signal for the group would only reach the command twice.
    let _sentinel = reports.try_clone().and_then(Sentinel::start);
    let mut seen = Vec::new();
    loop {
        for signal in signals.wait().filter(|signal| *signal != Signal::CHILD.as_raw()) {
            seen.push(signal);
            arrivals::report(&reports, Receiver::Front, signal);
        }
        let options = WaitOptions::NOHANG | WaitOptions::UNTRACED;
        match process::waitpid(Some(keeper), options).map_err(|error| system(error.into()))? {
            // Resume a stopped keeper, or it would lose the lock while the command runs on.
            Some((_, status)) if status.stopping_signal() == Some(Signal::STOP.as_raw()) => {
                let _ = process::kill_process(keeper, Signal::CONT);
            }
            Some((_, status)) if !status.stopped() => return ended(status, &seen),
            Some(_) | None => (),
        }
    }
}

/// Handles the keeper's exit, and kills its descendants if a signal ended it. `seen` lists the
/// signals that the front received.
fn ended(keeper: WaitStatus, seen: &[i32]) -> Result<(), Failure> {
    if let Some(code) = keeper.exit_status() {
        return if code == 0 { Ok(()) } else { Err(Failure::silent(code as u8)) };
    }
    let mut out_of_reach = descendants::send_to_all(Signal::KILL);
    while descendants::running().len() > out_of_reach.len() {
        std::thread::sleep(POLL_INTERVAL);
        descendants::reap();
        out_of_reach = descendants::send_to_all(Signal::KILL);
    }
    let signal = keeper.terminating_signal().unwrap_or_default();
    if seen.contains(&signal) {
        // The signal reached the keeper before it had registered a handler.
        return Err(Failure::silent(status_of(signal)));
    }
    let mut line = format!("the lock is lost: its keeper was killed by signal {signal}");
    if !out_of_reach.is_empty() {
        line.push_str(&format!("; {}", super::output::out_of_reach(&out_of_reach)));
    }
    Err(Failure::new(Status::LockLost, line))
}
