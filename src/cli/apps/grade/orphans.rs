//! Ends the processes that a case leaves behind, so that they keep no port from the next one.
//!
//! `grade` is a subreaper: a descendant whose parent ends becomes its child, even from another
//! session. It signals only its own children, whose ids no other process can have.

use std::time::Duration;
use std::{fs, io, thread};

use rustix::process::{self, Pid, Signal, WaitOptions};

/// The interval and the number of the rounds of kills. A process may hang in the kernel for ever.
const KILL_INTERVAL: Duration = Duration::from_millis(10);
const KILL_ROUNDS_MAX: u32 = 500;

/// Becomes a subreaper and returns true, unless this process could have children that no case has
/// started: process 1 gets all orphans, and a shell that calls `exec` passes on its jobs.
pub(super) fn adopt() -> io::Result<bool> {
    let has_children = process::wait(WaitOptions::NOHANG).is_ok();
    if has_children || process::getpid().is_init() {
        return Ok(false);
    }
    process::set_child_subreaper(Some(process::getpid()))?;
    Ok(true)
}

fn is_subreaper() -> bool {
    matches!(process::child_subreaper(), Ok(Some(_)))
}

/// Reaps the children that have ended. To a master that has killed a server, a zombie seems alive.
pub(super) fn reap() {
    while is_subreaper() && matches!(process::wait(WaitOptions::NOHANG), Ok(Some(_))) {}
}

/// Kills all descendants, one generation in each round, and waits for their end.
pub(super) fn kill_all() {
    for _ in 0..KILL_ROUNDS_MAX {
        // `wait` fails when no child is left.
        if !is_subreaper() || process::wait(WaitOptions::NOHANG).is_err() {
            return;
        }
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        for pid in entries.filter_map(|it| Pid::from_raw(it.file_name().to_str()?.parse().ok()?)) {
            // Only a running child gives this answer. The kill fails if it has changed its user.
            if let Ok(None) = process::waitpid(Some(pid), WaitOptions::NOHANG) {
                let _ = process::kill_process(pid, Signal::KILL);
            }
        }
        thread::sleep(KILL_INTERVAL);
    }
}
