//! The first of the two processes of `lock` with a command: the one that the shell has started.
//!
//! It starts the *keeper* and waits for it. The keeper has the session with the service and starts
//! the command (`keeper`). The tree, with the process group and session of each:
//!
//! ```text
//! indelible lock            the job's own: Ctrl-C, Ctrl-Z and `kill %1` reach it
//! `- lock-keeper            its own: it goes on while the job is stopped or killed
//!    `- the command         the job's own, with the terminal
//! ```
//!
//! So the command belongs to the job as if it ran alone. If the front or the keeper is killed, the
//! other one ends all processes.

use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;

use rustix::process::{self, Pid, Signal, WaitOptions, WaitStatus};
use signal_hook::iterator::SignalsInfo;
use signal_hook::iterator::exfiltrator::WithRawSiginfo;

use super::descendants;
use super::signals::{PASSED_ON, heeded, status_of};
use crate::cli::common::exit::{Failure, Status};

/// The running program, even if its file was replaced or removed.
pub(super) const OWN_PROGRAM: &str = "/proc/self/exe";

/// The variable that tells the keeper the process id of its front.
pub(super) const FRONT_VARIABLE: &str = "INDELIBLE_LOCK_FRONT";

/// The name of the keeper in `ps`. A kill by the name of this program does not reach the keeper, so
/// it can still end the command.
pub(super) const KEEPER: &std::ffi::CStr = c"lock-keeper";

/// The pause between two looks at processes that were killed.
const LOOK: Duration = Duration::from_millis(10);

/// Runs this command line again as the keeper, and returns its exit status.
pub(super) fn run() -> Result<(), Failure> {
    let system = |error: std::io::Error| Failure::system(&error);
    // If the keeper is killed, its processes become children of this one.
    descendants::adopt_orphans().map_err(system)?;
    let mut numbers: Vec<i32> = heeded(&PASSED_ON).collect();
    numbers.push(Signal::CHILD.as_raw());
    let mut signals = SignalsInfo::<WithRawSiginfo>::new(&numbers).map_err(system)?;
    let keeper = Command::new(OWN_PROGRAM)
        .arg0(KEEPER.to_string_lossy().as_ref())
        .args(std::env::args_os().skip(1))
        .env(FRONT_VARIABLE, std::process::id().to_string())
        .spawn()
        .map_err(system)?;
    let keeper = Pid::from_child(&keeper);
    let mut seen = Vec::new();
    loop {
        for signal in signals.wait() {
            let number = signal.si_signo;
            if number != Signal::CHILD.as_raw() {
                seen.push(number);
                // A signal from the kernel (a key, the end of the terminal) reaches the whole job.
                let is_from_kernel = signal.si_code > 0;
                if let Some(signal) = Signal::from_named_raw(number).filter(|_| !is_from_kernel) {
                    // It may have ended just now.
                    let _ = process::kill_process(keeper, signal);
                }
            }
        }
        let options = WaitOptions::NOHANG | WaitOptions::UNTRACED;
        match process::waitpid(Some(keeper), options).map_err(|error| system(error.into()))? {
            // Somebody has stopped the keeper alone. It must run, or it would lose the lock and
            // could not end the command.
            Some((_, status)) if status.stopping_signal() == Some(Signal::STOP.as_raw()) => {
                let _ = process::kill_process(keeper, Signal::CONT);
            }
            Some((_, status)) if !status.stopped() => return ended(status, &seen),
            Some(_) | None => (),
        }
    }
}

/// Handles the end of the keeper, which has finished or was killed. `seen` are the signals that
/// this process got.
fn ended(keeper: WaitStatus, seen: &[i32]) -> Result<(), Failure> {
    if let Some(code) = keeper.exit_status() {
        return if code == 0 { Ok(()) } else { Err(Failure::silent(code as u8)) };
    }
    let mut out_of_reach = descendants::send_to_all(Signal::KILL);
    while descendants::running().len() > out_of_reach.len() {
        std::thread::sleep(LOOK);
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
