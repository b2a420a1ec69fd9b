//! The master program: runs a cluster and its clients on this machine, driven by a script.
//!
//! The master is the harness of the chat assignment. It starts servers and clients as processes,
//! crashes and restarts servers, sends messages, and prints the clients' chat logs. The master
//! reaches nodes only by signals and sockets. Standard output carries only what a script prints.
//! Standard error reports oversized messages, fatal errors and, on request, ignored lines and long
//! waits. A *server* is the master's name for a node.
//!
//! **Architecture invariant:** the master takes the place of the election timeouts, and has no
//! other part in the protocol's decisions.

mod disks;
pub(crate) mod expected_output;
pub(crate) mod ignored;
pub mod parse;
mod recorder;
mod room;
mod streams;

use std::io;
use std::path::PathBuf;
use std::pin::pin;
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

pub(crate) use recorder::counted;
pub(crate) use room::Error;
pub(crate) use streams::{Script, stdout_closed};

use crate::storage::wal::CommitMode;
use crate::text::{Cause, ReadError, Unreadable};
use crate::tools::local::driven::TEXT_BYTES_MAX;
use crate::tools::local::journal::Journal;
use crate::tools::local::power::Disks;
use crate::tools::signals::stop_signal;
use ignored::Problem;
use parse::{Command, Experiment};
use recorder::{End, Recorder};
use room::{Awaited, Outcome, Room};

/// The time after which the master reports what a line is waiting for.
const WAIT_REPORT_DELAY: Duration = Duration::from_secs(10);

/// The list of commands, for `--help` and for the command `help`.
pub(crate) const HELP: &str = "\
Commands:
  start N C             start N servers and C clients, numbered from 0, and wait until ready
  sendMessage I text..  client I sends the text
  crashServer I..       kill these servers at once (SIGKILL)
  restartServer I..     restart these servers with their existing data, one after the other
  allClear              wait until every message that can be decided has been delivered
  timeBombLeader N      make the leader crash after it sends N more Prepare or Accept messages
  skipSlots N           make the leader leave the next N slots empty
  printChatLog I        print the messages that client I has received

Commands for experiments:
  partition I..         split the servers into two sides, these and the others; clients reach both
  healPartition         reconnect all servers
  printText text..      print the text
  printDisk I           print the messages on the disk of the crashed server I, voted or decided
  crashClient I         kill client I
  restartClient I       start client I with an empty memory
  trackDisks            before `start`: enable the next three commands (needs seccomp, Linux 5.5)
  stallDisk I..         make these servers' fsync calls hang
  ignoreFsync I..       make these servers' fsync calls succeed without storing anything
  cutPower I..          kill these servers at once, and discard what they have not fsynced";

/// The options of a master.
#[derive(Clone, Debug)]
pub struct Options {
    /// The parent directory of the run's folder.
    pub data: PathBuf,
    /// Whether to keep the folder with its stores and logs.
    pub keep: bool,
    /// The path of this crate's binary.
    pub program: PathBuf,
    /// The commit mode of the nodes' write-ahead logs.
    pub commit: CommitMode,
    /// The log filter of nodes and clients. The logs go into the run's folder.
    pub log: String,
}

/// Executes the commands of a script. Returns when the script ends, standard output is closed,
/// or a termination signal arrives. On return, all child processes have exited, and the run's
/// folder is removed unless `options.keep` is set.
///
/// If `is_verbose` is set, ignored lines, long waits and the exits of servers that have lost data
/// are reported on standard error. The journal is complete on return, also after an error or a
/// signal.
///
/// Must run in a tokio runtime on the main thread, because child processes die with the thread that
/// started them.
///
/// # Errors
///
/// If the cluster cannot be started, a server or a client exits unexpectedly, a message is
/// rejected, a line must not be ignored, the script cannot be read, or the commands are not text (a
/// system error of the kind `InvalidData`).
pub(crate) async fn run(
    options: &Options,
    script: Script,
    is_verbose: bool,
    journal: Option<&mut Journal>,
) -> Result<(), Error> {
    let mut lines = streams::lines(script.input).map_err(Error::System)?;
    let asked = stop_signal().map_err(Error::System)?;
    let mut master = Master {
        options,
        script_name: script.name,
        is_verbose: is_verbose || script.is_interactive,
        is_interactive: script.is_interactive,
        disks: None,
        room: None,
        awaited: watch::Sender::new(Awaited::Cluster("the servers to start")),
        checker: ignored::Checker::new(script.is_interactive),
        recorder: journal.map(Recorder::new),
    };
    let executing = async {
        let done = master.execute_all(&mut lines).await;
        // Lets the runtime deliver a signal that has arrived meanwhile.
        tokio::task::yield_now().await;
        done
    };
    let end = tokio::select! {
        // Ctrl-C also ends the servers and clients, which must not count as their failure.
        biased;
        () = asked => Ok(End::Interrupted),
        () = stdout_closed() => Ok(End::OutputClosed),
        done = executing => match done {
            // A write may notice the closed pipe before `stdout_closed` does.
            Err(Error::Output(error)) if error.kind() == io::ErrorKind::BrokenPipe => {
                Ok(End::OutputClosed)
            }
            done => done.map(|()| End::Finished),
        },
    };
    if let Some(recorder) = master.recorder {
        recorder.record_end(master.room.as_mut(), &end);
    }
    end.map(drop)
}

/// The state of a run.
struct Master<'a> {
    options: &'a Options,
    script_name: String,
    is_verbose: bool,
    /// Whether a person types the commands. A line that cannot be executed then never ends the run.
    is_interactive: bool,
    /// The disks of `trackDisks`, until `start` passes them to the room.
    disks: Option<Disks>,
    /// The cluster, after the first valid `start`.
    room: Option<Room>,
    awaited: watch::Sender<Awaited>,
    checker: ignored::Checker,
    recorder: Option<Recorder<'a>>,
}

impl Master<'_> {
    async fn execute_all(
        &mut self,
        lines: &mut mpsc::Receiver<streams::InputLine>,
    ) -> Result<(), Error> {
        while let Some((number, line)) = lines.recv().await {
            if let Some(recorder) = &mut self.recorder {
                recorder.begin_line(number);
            }
            match line {
                Ok(line) if self.is_interactive && parse::first_word(&line) == b"help" => {
                    streams::print(format!("{HELP}\n").as_bytes()).map_err(Error::Output)?;
                }
                Ok(line) => self.execute_and_report(number, &line).await?,
                Err(ReadError::Line(Unreadable { line, cause: cause @ Cause::TooLong(_) })) => {
                    if self.checker.must_reject(line, &cause.to_string()) {
                        return Err(self.rejection(line, &cause.to_string()));
                    }
                    streams::report(
                        &self.script_name,
                        line,
                        &format!("{cause}; skipping this line"),
                    );
                }
                Err(ReadError::Line(unreadable)) => {
                    return Err(no_text(&self.script_name, unreadable));
                }
                Err(ReadError::Input(error)) => {
                    let why = format!("cannot read {}: {error}", self.script_name);
                    return Err(Error::System(io::Error::other(why)));
                }
            }
            if let Some(recorder) = &mut self.recorder {
                recorder.end_line(number);
            }
        }
        match &mut self.room {
            Some(room) => room.finish().await,
            None => Ok(()),
        }
    }

    /// Executes a line, and reports a long wait and the servers that have found lost data.
    async fn execute_and_report(&mut self, number: usize, line: &[u8]) -> Result<(), Error> {
        let script = self.script_name.clone();
        let is_verbose = self.is_verbose;
        let report = |text: String| {
            if is_verbose {
                streams::report(&script, number, &text);
            }
        };
        let awaited = self.awaited.subscribe();
        let done = {
            let mut executing = pin!(self.execute(number, line));
            match timeout(WAIT_REPORT_DELAY, &mut executing).await {
                Ok(done) => done,
                Err(_) => {
                    report(format!("still waiting for {}", *awaited.borrow()));
                    executing.await
                }
            }
        };
        for node in self.room.iter_mut().flat_map(Room::take_refusals) {
            report(format!(
                "server {} exited because its disk had ignored fsync and lost data; this counts as \
                 a scripted crash",
                node.0
            ));
        }
        let Err(Error::Stuck(reason)) = done else { return done };
        let rejection = ignored::rejection(line, &reason);
        if !self.is_interactive {
            return Err(self.rejection(number, &rejection));
        }
        report(rejection);
        Ok(())
    }

    fn rejection(&self, line: usize, report: &str) -> Error {
        Error::Script { script: self.script_name.clone(), line, report: report.to_owned() }
    }

    async fn execute(&mut self, number: usize, line: &[u8]) -> Result<(), Error> {
        let command = Command::parse(line);
        let mut problem = self.checker.check(number, line);
        let is_too_long =
            matches!(&command, Some(Command::Send { text, .. }) if text.len() > TEXT_BYTES_MAX);
        match (&mut self.room, &command) {
            (Some(room), Some(command)) if problem.is_none() => room.prepare(command).await?,
            // A zero byte here means a binary file. Only messages may hold zero bytes.
            (None, None) if line.contains(&0) && !self.is_interactive => {
                return Err(no_text(
                    &self.script_name,
                    Unreadable { line: number, cause: Cause::Zero },
                ));
            }
            // No cluster runs yet, or the line is not a valid command.
            (_, Some(_) | None) => (),
        }
        // A blank line or a comment.
        if command.is_none() && problem.is_none() {
            return Ok(());
        }
        if let Some(recorder) = &mut self.recorder {
            recorder.begin_step(self.room.as_mut(), number, line);
        }
        if problem.is_none()
            && let Some(command) = command
        {
            let (report, is_fatal) = match self.apply(command).await? {
                Outcome::Ignored(reason) => (ignored::report(line, reason), false),
                Outcome::Impossible(reason) => {
                    (ignored::rejection(line, &reason), !self.is_interactive)
                }
                Outcome::Done | Outcome::Ordered(_) | Outcome::Printed(_) => return Ok(()),
            };
            problem = Some(Problem { line: number, report, is_fatal });
        }
        let Some(Problem { line, report, is_fatal }) = problem else { return Ok(()) };
        if let Some(recorder) = &mut self.recorder {
            recorder.describe(format!("{}: {report}", if is_fatal { "Error" } else { "Warning" }));
        }
        if is_fatal {
            return Err(self.rejection(line, &report));
        }
        if self.is_verbose || is_too_long {
            streams::report(&self.script_name, line, &report);
        }
        Ok(())
    }

    /// Executes a command that the checker has passed.
    async fn apply(&mut self, command: Command) -> Result<Outcome, Error> {
        let Some(recorder) = &mut self.recorder else {
            return apply(
                &mut self.room,
                &mut self.disks,
                self.options,
                &self.awaited,
                command,
                None,
            )
            .await;
        };
        // The description comes first, because a signal may interrupt the command.
        recorder.describe(recorder::intent(&command));
        let journal = Some(recorder.journal());
        let outcome = apply(
            &mut self.room,
            &mut self.disks,
            self.options,
            &self.awaited,
            command.clone(),
            journal,
        )
        .await?;
        recorder.record_outcome(self.room.as_mut(), &command, &outcome);
        Ok(outcome)
    }
}

async fn apply(
    room: &mut Option<Room>,
    disks: &mut Option<Disks>,
    options: &Options,
    awaited: &watch::Sender<Awaited>,
    command: Command,
    journal: Option<&mut Journal>,
) -> Result<Outcome, Error> {
    if let Command::Experiment(Experiment::PrintText(text)) = &command {
        streams::print(&[text, &b"\n"[..]].concat()).map_err(Error::Output)?;
        return Ok(Outcome::Done);
    }
    if let Some(room) = room {
        return room.apply(command).await;
    }
    if let Command::Start { nodes, clients } = command {
        *room = Some(
            Room::start(options, nodes, clients, disks.take(), journal, awaited.clone()).await?,
        );
    } else if command == Command::Experiment(Experiment::TrackDisks) {
        *disks = Some(Disks::attach(&options.program).map_err(Error::Disks)?);
    }
    Ok(Outcome::Done)
}

fn no_text(script: &str, unreadable: Unreadable) -> Error {
    let line = format!("{script}: {unreadable}");
    Error::System(io::Error::new(io::ErrorKind::InvalidData, line))
}
