//! A command that runs in a terminal of its own.

use std::process::Command;

use libtest_mimic::Failed;
use rexpect::session::{PtySession, spawn_command};

use crate::support::TIMEOUT;

pub(super) struct Terminal(PtySession);

impl Terminal {
    pub(super) fn start(mut command: Command) -> Result<Terminal, Failed> {
        command.stdin(std::process::Stdio::inherit());
        Ok(Terminal(spawn_command(command, Some(TIMEOUT.as_secs() * 1000))?))
    }

    /// Returns the unread output, up to the end of the first line that contains `text`.
    pub(super) fn read_through(&mut self, text: &str) -> Result<String, Failed> {
        Ok(self.0.exp_string(text)? + text + &self.0.read_line()?)
    }

    /// Waits until the command has exited, and returns the unread output.
    pub(super) fn finish(mut self) -> Result<String, Failed> {
        Ok(self.0.exp_eof()?)
    }

    /// Presses Ctrl-C, and then does the same as [`Terminal::finish`].
    pub(super) fn interrupt(mut self) -> Result<String, Failed> {
        self.0.send_control('c')?;
        self.finish()
    }
}
