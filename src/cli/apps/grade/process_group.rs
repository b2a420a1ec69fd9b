//! A process group for each case, so that a submission's `kill 0` spares `grade` and its caller.
//!
//! Ctrl-C does not reach that group either. So the group's first process waits on a pipe from
//! `grade`, and terminates the group when the pipe closes, however `grade` has ended.

use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

/// The script of the group's first process, which must outlive a submission's `kill 0`.
///
/// A line on the pipe means that the case is over. Without one, `grade` was interrupted, and the
/// submission gets time to clean up. SIGINT comes first, because Python skips `finally` blocks on
/// SIGTERM. SIGTERM follows, because a shell's background jobs ignore SIGINT.
const WATCHDOG: &str = "trap '' HUP INT TERM
    read -r line || { kill -INT 0; sleep 2; kill -TERM 0; sleep 1; }
    kill -KILL 0";

/// A new process group. Dropping this value kills its processes.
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

    /// Returns a shell that runs a command line in this group.
    pub(super) fn shell(&self, line: &str) -> Command {
        let mut shell = Command::new("sh");
        // The group is in the background, where a change of terminal modes would suspend it.
        shell.arg("-c").arg(format!("trap '' TTOU; {line}"));
        shell.process_group(self.watchdog.id().cast_signed());
        shell
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        // Both calls fail if the watchdog was already killed and reaped as an orphan.
        if let Some(pipe) = &mut self.watchdog.stdin {
            let _ = pipe.write_all(b"\n");
        }
        let _ = self.watchdog.wait();
    }
}
