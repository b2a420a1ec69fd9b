//! A process group for each case, so that a submission's `kill 0` spares `grade` and its caller.
//!
//! Ctrl-C does not reach that group either. So the group's first process waits on a pipe from
//! `grade`, and terminates the group when the pipe closes, however `grade` has ended.

use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

/// The group's first process ignores SIGTERM, in order to outlive a submission's `kill 0`.
const WATCHDOG: &str = "trap '' TERM; read -r line; kill 0";

/// A new process group. Dropping this value sends SIGTERM to its processes.
pub(super) struct ProcessGroup {
    watchdog: Child,
}

impl ProcessGroup {
    pub(super) fn create() -> io::Result<ProcessGroup> {
        let watchdog = Command::new("sh")
            .args(["-c", WATCHDOG])
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()?;
        Ok(ProcessGroup { watchdog })
    }

    pub(super) fn id(&self) -> i32 {
        self.watchdog.id().cast_signed()
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        // `wait` closes the pipe first. It fails if the watchdog was already reaped as an orphan.
        let _ = self.watchdog.wait();
    }
}
