//! Commands, their output, and child processes that end with their test.

use std::ffi::OsStr;
use std::fmt;
use std::io::{Seek, Write};
use std::ops::{Deref, DerefMut};
use std::process::{self, Command, ExitStatus, Stdio};
use std::sync::LazyLock;

use libtest_mimic::Failed;
use rustix::process::{Pid, Signal, kill_process};

use super::{TIMEOUT, certificates, until};

/// The environment variable with which the full tier selects the release binary. It is read at run
/// time, so that both tiers share one build of the tests.
pub(super) const PROGRAM_VARIABLE: &str = "INDELIBLE_PROGRAM";

/// The binary under test. By default, this is the unoptimized one that cargo builds for the tests.
pub(crate) static PROGRAM: ProgramPath = ProgramPath(LazyLock::new(|| {
    std::env::var(PROGRAM_VARIABLE).map_or(env!("CARGO_BIN_EXE_indelible"), |path| path.leak())
}));

/// A lazily initialized path that can appear in a format string.
pub(crate) struct ProgramPath(LazyLock<&'static str>);

impl Deref for ProgramPath {
    type Target = &'static str;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl fmt::Display for ProgramPath {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

/// The documented exit statuses. They are repeated here, so that a changed status fails a test.
pub(crate) mod exit {
    pub(crate) const USAGE: i32 = 64;
    pub(crate) const REFUTED: i32 = 65;
    pub(crate) const MISSING: i32 = 66;
    pub(crate) const UNAVAILABLE: i32 = 69;
    pub(crate) const EXISTS: i32 = 73;
    pub(crate) const DISK: i32 = 74;
    pub(crate) const BUSY: i32 = 75;
    pub(crate) const FORBIDDEN: i32 = 77;
    pub(crate) const CONFIG: i32 = 78;
}

/// Returns a command of the program under test. See [`command`].
pub(crate) fn indelible(line: &str) -> Command {
    command(*PROGRAM, line)
}

/// Returns a command without input and without the user's `INDELIBLE_` variables. Once the test has
/// a cluster with TLS, the command gets the admin's certificate. `line` is split at white space, so
/// add absolute paths with [`Command::arg`].
pub(crate) fn command(program: impl AsRef<OsStr>, line: &str) -> Command {
    let mut command = Command::new(program);
    command.args(line.split_whitespace()).stdin(Stdio::null());
    for (name, _) in std::env::vars_os() {
        // A child that plays a role must test the same binary as its parent.
        if name.to_string_lossy().starts_with("INDELIBLE_") && name != PROGRAM_VARIABLE {
            command.env_remove(name);
        }
    }
    command.envs(certificates::of_admin().map(|folder| (certificates::VARIABLE, folder)));
    command
}

/// The ways to run a command.
pub(crate) trait Run {
    /// Runs the command to its end, and blocks the thread meanwhile.
    fn run(&mut self) -> Result<Output, Failed>;

    /// Like [`Run::run`], with this standard input.
    fn run_with(&mut self, input: impl AsRef<[u8]>) -> Result<Output, Failed>;

    /// Like [`Run::run`], but the other tasks of the test go on, and the command has a deadline.
    async fn run_async(&mut self) -> Result<Output, Failed>;

    /// Starts the command in the background.
    fn start(&mut self) -> Result<Child, Failed>;

    /// Like [`Run::start`], for a node. The node ends even if this process is killed.
    fn start_tied(&mut self) -> Result<Child, Failed>;

    /// Appends another command with its variables and its folder, for a wrapper such as `strace`.
    fn wrap(&mut self, inner: &Command) -> &mut Command;
}

impl Run for Command {
    fn run(&mut self) -> Result<Output, Failed> {
        Ok(Output::new(format!("{self:?}"), &self.output()?))
    }

    fn run_with(&mut self, input: impl AsRef<[u8]>) -> Result<Output, Failed> {
        let mut file = tempfile::tempfile()?;
        file.write_all(input.as_ref())?;
        file.rewind()?;
        self.stdin(file).run()
    }

    async fn run_async(&mut self) -> Result<Output, Failed> {
        let line = format!("{self:?}");
        let mut command = tokio::process::Command::from(std::mem::replace(self, Command::new("")));
        let output = tokio::time::timeout(TIMEOUT, command.kill_on_drop(true).output()).await;
        *self = command.into_std();
        let output = output.map_err(|_| format!("{line} does not end"))??;
        Ok(Output::new(line, &output))
    }

    fn start(&mut self) -> Result<Child, Failed> {
        Ok(Child(self.spawn()?))
    }

    fn start_tied(&mut self) -> Result<Child, Failed> {
        self.arg(format!("--tied={}", process::id()));
        self.stdin(Stdio::piped()).stdout(Stdio::null()).start()
    }

    fn wrap(&mut self, inner: &Command) -> &mut Command {
        self.envs(inner.get_envs().filter_map(|(name, value)| Some((name, value?))));
        if let Some(folder) = inner.get_current_dir() {
            self.current_dir(folder);
        }
        self.arg(inner.get_program()).args(inner.get_args())
    }
}

/// The results of a command that has ended.
#[derive(Debug)]
pub(crate) struct Output {
    command: String,
    /// The exit status, or -1 after a signal.
    pub(crate) status: i32,
    pub(crate) out: String,
    pub(crate) err: String,
}

impl Output {
    fn new(command: String, output: &process::Output) -> Output {
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        let status = output.status.code().unwrap_or(-1);
        Output { command, status, out: text(&output.stdout), err: text(&output.stderr) }
    }

    /// Checks that the command has succeeded, and returns its standard output.
    pub(crate) fn success(self) -> Result<String, Failed> {
        Ok(self.prints(0, "")?.out)
    }

    /// Checks the exit status, and that standard output has this text.
    pub(crate) fn prints(self, status: i32, text: &str) -> Result<Output, Failed> {
        if self.out.contains(text) { self.fails(status, "") } else { Err(self.lacks(status, text)) }
    }

    /// Checks the exit status, and that standard error has this text.
    pub(crate) fn fails(self, status: i32, text: &str) -> Result<Output, Failed> {
        let is_expected = self.status == status && self.err.contains(text);
        if is_expected { Ok(self) } else { Err(self.lacks(status, text)) }
    }

    /// Parses standard output. Returns `null` if it is no JSON.
    pub(crate) fn json(&self) -> serde_json::Value {
        serde_json::from_str(&self.out).unwrap_or_default()
    }

    fn lacks(&self, status: i32, text: &str) -> Failed {
        let Output { command, status: found, out, err } = self;
        format!("{command}: expected status {status} and {text:?}, got {found}:\n{out}{err}").into()
    }
}

/// A child process. Dropping this value kills the process and waits for its end.
#[derive(Debug)]
pub(crate) struct Child(process::Child);

impl Child {
    pub(crate) fn is_alive(&mut self) -> bool {
        self.0.try_wait().is_ok_and(|status| status.is_none())
    }

    /// Sends a signal. Fails if the process has ended.
    pub(crate) fn signal(&mut self, signal: Signal) -> Result<(), Failed> {
        match self.0.try_wait()? {
            Some(status) => Err(format!("the process has ended with {status}").into()),
            None => Ok(kill_process(Pid::from_child(&self.0), signal)?),
        }
    }

    /// Waits until the process ends. Its input stays open meanwhile.
    pub(crate) async fn ended(&mut self) -> Result<ExitStatus, Failed> {
        until("the process ends", async || Ok(self.0.try_wait()?)).await
    }

    /// Checks that the process still runs, and that it ends with success after this signal.
    pub(crate) async fn stop(mut self, signal: Signal) -> Result<(), Failed> {
        self.signal(signal)?;
        let status = self.ended().await?;
        if status.success() { Ok(()) } else { Err(format!("it ended with {status}").into()) }
    }
}

impl Deref for Child {
    type Target = process::Child;

    fn deref(&self) -> &process::Child {
        &self.0
    }
}

impl DerefMut for Child {
    fn deref_mut(&mut self) -> &mut process::Child {
        &mut self.0
    }
}

impl Drop for Child {
    fn drop(&mut self) {
        let _ended_before = self.0.kill();
        let _reaped_before = self.0.wait();
    }
}
