//! The master program: runs a cluster and its clients on this machine, driven by standard input.
//!
//! The master is the harness of the chat assignment. It starts servers and clients as processes,
//! crashes and restarts servers, sends messages, and prints the clients' chat logs. The master
//! reaches nodes only by signals and sockets. Standard output carries chat lines and nothing else.
//! Standard error reports oversized messages, fatal errors and, on request, ignored lines. A
//! *server* is the master's name for a node.
//!
//! **Architecture invariant:** the master takes no part in the protocol's decisions.

pub(crate) mod expected_output;
pub(crate) mod ignored;
pub mod parse;
mod room;
mod streams;

use std::io;
use std::path::PathBuf;

use tokio::sync::mpsc;

pub use room::Error;

use crate::text::{Cause, Unreadable};
use crate::tools::local::driven::TEXT_BYTES_MAX;
use parse::Command;
use room::Room;

/// The options of a master.
#[derive(Clone, Debug)]
pub struct Options {
    /// The parent directory of the run's folder. If it is not writable, a temporary one is used.
    pub data: PathBuf,
    /// Whether to keep the folder with its stores and logs.
    pub keep: bool,
    /// The path of this crate's binary.
    pub program: PathBuf,
    /// The log filter of nodes and clients. The logs go into the run's folder.
    pub log: String,
}

/// Executes the commands on standard input. Returns when the input ends, standard output is closed,
/// or a termination signal arrives. On return, all child processes have exited, and the run's
/// folder is removed unless `options.keep` is set.
///
/// Must run in a tokio runtime on the main thread, because child processes die with the thread that
/// started them.
///
/// # Errors
///
/// If the cluster cannot be started, a client ends unexpectedly, or the commands are not text (a
/// system error of the kind `InvalidData`).
pub async fn run(options: &Options) -> Result<(), Error> {
    run_with(options, false).await
}

/// Like [`run`]. If `is_verbose` is set, each ignored line is reported on standard error.
pub(crate) async fn run_with(options: &Options, is_verbose: bool) -> Result<(), Error> {
    let mut lines = streams::lines().map_err(Error::System)?;
    let asked = streams::termination_signal().map_err(Error::System)?;
    tokio::select! {
        done = execute_all(options, &mut lines, is_verbose) => match done {
            // A write may notice the closed pipe before `stdout_closed` does.
            Err(Error::Output(error)) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
            done => done,
        },
        () = streams::stdout_closed() => Ok(()),
        () = asked => Ok(()),
    }
}

async fn execute_all(
    options: &Options,
    lines: &mut mpsc::Receiver<streams::InputLine>,
    is_verbose: bool,
) -> Result<(), Error> {
    let mut room: Option<Room> = None;
    let mut checker = ignored::Checker::default();
    while let Some((number, line)) = lines.recv().await {
        let line = match line {
            Ok(line) => line,
            Err(Unreadable { line, cause: cause @ Cause::TooLong(_) }) => {
                streams::report(line, &format!("{cause}: it is passed over"));
                continue;
            }
            Err(unreadable) => return Err(no_text(unreadable)),
        };
        let mut report = checker.check(&line);
        match (&mut room, Command::parse(&line)) {
            (_, Some(Command::Send { text, .. })) if text.len() > TEXT_BYTES_MAX => {
                let (bytes, most) = (text.len(), TEXT_BYTES_MAX);
                let why = format!("a message of {bytes} bytes is not sent: {most} is the most");
                streams::report(number, &why);
            }
            (None, Some(Command::Start { nodes, clients })) => {
                room = Room::start(options, nodes, clients).await?;
            }
            (Some(room), Some(command)) => {
                let reason = room.apply(command).await?;
                report = report.or_else(|| reason.map(|reason| ignored::report(&line, reason)));
            }
            // A zero byte here means a binary file. Only messages may hold zero bytes.
            (None, None) if line.contains(&0) => {
                return Err(no_text(Unreadable { line: number, cause: Cause::Zero }));
            }
            // No cluster runs yet, or the line is not a command.
            (None, Some(_)) | (_, None) => (),
        }
        if let Some(report) = report.filter(|_| is_verbose) {
            streams::report(number, &report);
        }
    }
    Ok(())
}

fn no_text(unreadable: Unreadable) -> Error {
    let line = format!("standard input: {unreadable}");
    Error::System(io::Error::new(io::ErrorKind::InvalidData, line))
}
