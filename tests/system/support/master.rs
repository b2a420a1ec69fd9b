//! Runs the master program: sends it commands, reads its output, and kills it when the test ends.
//!
//! Each master has its own data folder below the build folder, on a real disk, so that tests can
//! check which files a run leaves behind. Threads read the output continuously. Every wait has a
//! timeout.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Read, Write};
use std::path::Path;
use std::process::{ChildStdin, ChildStdout, Command, ExitStatus, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::thread::{JoinHandle, spawn};
use std::time::{Duration, Instant};

use libtest_mimic::Failed;

use super::processes::{Process, survivors};
use super::{Child, Run, data, entries, indelible};

/// The time within which processes must end after their parent has ended.
const EXIT_TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) struct Master {
    child: Child,
    input: Option<ChildStdin>,
    output: Option<Receiver<Vec<u8>>>,
    unread: Option<ChildStdout>,
    errors: Option<JoinHandle<Vec<u8>>>,
}

/// The results of a master that has ended.
#[derive(Debug)]
pub(crate) struct Finished {
    /// The part of its standard output that was not read before.
    pub(crate) output: Vec<u8>,
    pub(crate) errors: Vec<u8>,
    pub(crate) status: ExitStatus,
    orphans: Vec<Process>,
}

impl Master {
    /// Starts a master that keeps its stores below `data`.
    pub(crate) fn start(data: &Path) -> Result<Master, Failed> {
        Master::start_with(data, &[])
    }

    /// Like [`Master::start`], with further flags.
    pub(crate) fn start_with(data: &Path, flags: &[&str]) -> Result<Master, Failed> {
        Master::of(command(data, flags))
    }

    /// Like [`Master::start`], but nobody reads the output.
    pub(crate) fn unread(data: &Path) -> Result<Master, Failed> {
        Master::piped(command(data, &[]))
    }

    /// Starts a master through any command, such as a shell.
    pub(crate) fn of(command: Command) -> Result<Master, Failed> {
        let mut master = Master::piped(command)?;
        master.output = master.unread.take().map(lines);
        Ok(master)
    }

    fn piped(mut command: Command) -> Result<Master, Failed> {
        let pipes = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = pipes.start()?;
        let (input, unread) = (child.stdin.take(), child.stdout.take());
        let errors = child.stderr.take().map(|mut stderr| spawn(move || all(&mut stderr)));
        Ok(Master { child, input, output: None, unread, errors })
    }

    pub(crate) fn process(&self) -> Result<Process, Failed> {
        Process::of(self.child.id()).ok_or_else(|| "the master is gone".into())
    }

    pub(crate) fn say(&mut self, command: &str) -> Result<(), Failed> {
        let input = self.input.as_mut().ok_or("its input is closed")?;
        writeln!(input, "{command}")?;
        Ok(input.flush()?)
    }

    /// Returns the next line of output without its line end.
    pub(crate) fn line(&mut self, limit: Duration) -> Result<String, Failed> {
        let output = self.output.as_ref().ok_or("its output is closed")?;
        let line = output.recv_timeout(limit).map_err(|e| format!("no line came: {e}"))?;
        Ok(String::from_utf8_lossy(&line).trim_end_matches('\n').to_owned())
    }

    /// Closes the read end of the master's output pipe, as a reader does when it exits.
    pub(crate) fn close_unread(&mut self) {
        self.unread = None;
    }

    /// Waits until the master has ended by itself, with its input still open.
    pub(crate) fn await_end(&mut self, limit: Duration) -> Result<(), Failed> {
        let process = self.process()?;
        let alive = survivors(&[process], limit);
        if alive.is_empty() { Ok(()) } else { Err("the master still runs".into()) }
    }

    /// Sends `script` and the end of input. Waits until no process holds the master's output.
    pub(crate) fn finish(mut self, script: &[u8], limit: Duration) -> Result<Finished, Failed> {
        let end = Instant::now() + limit;
        let family = self.process()?;
        let feeding = self.input.take().map(|mut input| {
            let script = script.to_vec();
            spawn(move || drop(input.write_all(&script)))
        });
        let mut output = Vec::new();
        let mut seen: BTreeSet<Process> = family.descendants().into_iter().collect();
        let lines = self.output.take().ok_or("its output is closed")?;
        loop {
            let wait = end.saturating_duration_since(Instant::now());
            match lines.recv_timeout(wait.min(Duration::from_millis(100))) {
                Ok(line) => output.extend(line),
                Err(RecvTimeoutError::Disconnected) => break,
                Err(RecvTimeoutError::Timeout) if wait.is_zero() => {
                    return Err(late(limit, &output));
                }
                Err(RecvTimeoutError::Timeout) => seen.extend(family.descendants()),
            }
        }
        feeding.map(JoinHandle::join);
        let status = self.child.wait()?;
        let errors = self.errors.take().and_then(|reader| reader.join().ok()).unwrap_or_default();
        let orphans = survivors(&seen.into_iter().collect::<Vec<_>>(), EXIT_TIMEOUT);
        Ok(Finished { output, errors, status, orphans })
    }
}

impl Finished {
    /// Removes the reports of long waits, which `--log info` prints only on a busy machine.
    pub(crate) fn without_wait_reports(self) -> Finished {
        let errors = String::from_utf8_lossy(&self.errors);
        let kept = errors.split_inclusive('\n').filter(|line| !line.contains("still waiting for"));
        Finished { errors: kept.collect::<String>().into_bytes(), ..self }
    }

    /// Checks that standard error is empty, that the exit status is 0, and that no process remains.
    pub(crate) fn cleanly(self) -> Result<Finished, Failed> {
        if !self.errors.is_empty() {
            let text = String::from_utf8_lossy(&self.errors);
            return Err(format!("on stderr, which must be empty:\n{text}").into());
        }
        if !self.status.success() {
            return Err(format!("the master ended with {}", self.status).into());
        }
        if !self.orphans.is_empty() {
            return Err(format!("these still run: {:?}", self.orphans).into());
        }
        Ok(self)
    }
}

fn command(data: &Path, flags: &[&str]) -> Command {
    let mut command = indelible("master --data");
    command.arg(data).args(flags);
    command
}

/// Runs a demonstration, which must succeed and print all of these texts.
pub(crate) fn demonstration(play: &str, expected: &[&str]) -> Result<(), Failed> {
    let out = indelible("demo").args([play, "--data"]).arg(data()?.path()).run()?.success()?;
    match expected.iter().find(|expected| !out.contains(**expected)) {
        Some(missing) => Err(format!("\"{missing}\" is not told in\n{out}").into()),
        None => Ok(()),
    }
}

/// Runs `script` until it ends, in its own data folder. Checks that nothing remains there.
pub(crate) fn script(script: &[u8], limit: Duration) -> Result<Finished, Failed> {
    let data = data()?;
    let finished = Master::start(data.path())?.finish(script, limit)?.cleanly()?;
    let left = entries(data.path())?;
    if left.is_empty() { Ok(finished) } else { Err(format!("left behind: {left:?}").into()) }
}

fn late(limit: Duration, output: &[u8]) -> Failed {
    let text = String::from_utf8_lossy(output);
    format!("not at its end after {limit:?}; so far it said:\n{text}").into()
}

/// Reads lines with their line ends until the end of the input, or until the receiver is dropped.
fn lines(source: impl Read + Send + 'static) -> Receiver<Vec<u8>> {
    let (sender, receiver) = channel();
    spawn(move || {
        let mut reader = BufReader::new(source);
        let mut line = Vec::new();
        while reader.read_until(b'\n', &mut line).is_ok_and(|bytes| bytes > 0) {
            if sender.send(std::mem::take(&mut line)).is_err() {
                return;
            }
        }
    });
    receiver
}

fn all(source: &mut impl Read) -> Vec<u8> {
    let mut bytes = Vec::new();
    let _until_the_end = source.read_to_end(&mut bytes);
    bytes
}
