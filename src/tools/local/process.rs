//! A child process, which always ends with its parent.
//!
//! The child's standard input is a pipe, which closes when the parent ends (see
//! [`tied`](super::tied)). The child's standard error is a log file. The child never inherits the
//! parent's standard output, because a reader of that output would wait for the child too. The
//! parent's `INDELIBLE_` variables are not passed on, because a child gets all its options on the
//! command line.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io;
use std::path::Path;
use std::process::{Child, ChildStdin, ChildStdout, Command, ExitStatus, Stdio};

use rustix::process::{Pid, Signal, kill_process};

/// A child process. Dropping this value kills the process and waits for its end.
#[derive(Debug)]
pub struct Process {
    child: Child,
    /// The pipe to the child, kept open while the child may live.
    stdin: Option<ChildStdin>,
    ended: Option<ExitStatus>,
}

/// The destination of a child's standard output.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Output {
    /// Discards the output.
    Nowhere,
    /// Sends the output into a pipe: see [`Process::take_pipes`].
    Pipe,
}

/// Returns a command without the `INDELIBLE_` variables, which are meant for this process.
pub(crate) fn command(program: &Path) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("INDELIBLE_") {
            command.env_remove(name);
        }
    }
    command
}

/// Appends a path, which need not be UTF-8, to the beginning of a flag such as `--store=`.
pub(crate) fn path_flag(name: &str, path: &Path) -> OsString {
    let mut flag = OsString::from(name);
    flag.push(path);
    flag
}

impl Process {
    /// Starts `program` as a child that dies with this process. The child's standard error is
    /// appended to the file `log`.
    ///
    /// Call this on the main thread: the kernel kills a child when the thread that started it ends.
    ///
    /// # Errors
    ///
    /// If the program cannot be started, or the log file cannot be opened.
    pub fn spawn<A: AsRef<OsStr>>(
        program: &Path,
        args: impl IntoIterator<Item = A>,
        output: Output,
        log: &Path,
    ) -> io::Result<Process> {
        let log = File::options().create(true).append(true).open(log)?;
        let mut command = command(program);
        command.args(args).arg(format!("--tied={}", std::process::id()));
        command.stdin(Stdio::piped()).stderr(log);
        command.stdout(match output {
            Output::Nowhere => Stdio::null(),
            Output::Pipe => Stdio::piped(),
        });
        let mut child = command.spawn()?;
        let stdin = child.stdin.take();
        Ok(Process { child, stdin, ended: None })
    }

    /// Returns the pipes to a child that was started with [`Output::Pipe`]; works only once.
    pub fn take_pipes(&mut self) -> Option<(ChildStdin, ChildStdout)> {
        let stdout = self.child.stdout.take()?;
        Some((self.stdin.take()?, stdout))
    }

    /// Returns the process id of the child.
    #[must_use]
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Returns whether the child is alive. A stopped child counts as alive.
    pub fn is_alive(&mut self) -> bool {
        if self.ended.is_none() {
            self.ended = self.child.try_wait().ok().flatten();
        }
        self.ended.is_none()
    }

    /// Returns the exit status of the child, if it has ended.
    pub fn ended(&mut self) -> Option<ExitStatus> {
        self.is_alive();
        self.ended
    }

    /// Kills the child (SIGKILL) and waits for its end.
    pub fn kill(&mut self) {
        self.kill_without_waiting();
        if self.ended.is_none() {
            self.ended = self.child.wait().ok();
        }
    }

    /// Kills the child (SIGKILL) without waiting, so that several children can die together.
    pub fn kill_without_waiting(&mut self) {
        if self.is_alive() {
            // An error only means that the child has just ended by itself.
            let _ = self.child.kill();
        }
    }

    /// Stops the child (SIGSTOP). A stopped child keeps its files and sockets, but does nothing.
    pub fn stop(&mut self) {
        self.signal(Signal::STOP);
    }

    /// Resumes the stopped child (SIGCONT).
    pub fn resume(&mut self) {
        self.signal(Signal::CONT);
    }

    /// Asks the child to end (SIGTERM).
    pub fn terminate(&mut self) {
        self.signal(Signal::TERM);
    }

    fn signal(&mut self, signal: Signal) {
        // Only an unreaped child is signalled, because no other process can have its id.
        if self.is_alive() {
            let _ = kill_process(Pid::from_child(&self.child), signal);
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::time::{Duration, Instant};

    use super::*;

    fn shell(script: &str, output: Output, log: &Path) -> Process {
        // The shell uses the extra argument `--tied=...` as its `$0`.
        Process::spawn(Path::new("sh"), ["-c", script], output, log).expect("a shell")
    }

    fn log() -> tempfile::NamedTempFile {
        tempfile::NamedTempFile::new().expect("a log file")
    }

    fn until(what: &str, mut holds: impl FnMut() -> bool) {
        let start = Instant::now();
        while !holds() {
            assert!(start.elapsed() < Duration::from_secs(10), "{what}");
            std::thread::sleep(Duration::from_millis(2));
        }
    }

    #[test]
    fn a_child_that_is_dropped_is_gone() {
        let log = log();
        let child = shell("sleep 100", Output::Nowhere, log.path());
        let folder = format!("/proc/{}", child.id());
        assert!(Path::new(&folder).exists());
        drop(child);
        assert!(!Path::new(&folder).exists());
    }

    #[test]
    fn a_child_reports_its_exit_status_and_output() {
        let log = log();
        let mut child = shell("echo out; echo err >&2; exit 7", Output::Pipe, log.path());
        let (_stdin, mut stdout) = child.take_pipes().expect("pipes");
        let mut text = String::new();
        stdout.read_to_string(&mut text).expect("what it said");
        until("the child's end", || !child.is_alive());
        assert_eq!(text, "out\n");
        assert_eq!(child.ended().and_then(|status| status.code()), Some(7));
        assert_eq!(std::fs::read_to_string(log.path()).expect("its log"), "err\n");
    }

    #[test]
    fn a_stopped_child_lives_and_goes_on() {
        let log = log();
        let mut child = shell("sleep 100", Output::Nowhere, log.path());
        let stat = format!("/proc/{}/stat", child.id());
        let state = || {
            let text = std::fs::read_to_string(&stat).expect("its state");
            text.rsplit_once(") ").and_then(|(_, rest)| rest.chars().next())
        };
        child.stop();
        until("the stop", || state() == Some('T'));
        assert!(child.is_alive());
        child.resume();
        until("the resumption", || state() == Some('S'));
        child.kill();
        assert!(!child.is_alive());
    }
}
