//! The master program: a whole system on this machine, driven by commands on standard input.
//!
//! This program is the harness of the chat assignment. It starts servers and clients as processes,
//! crashes and restarts servers, sends messages, and prints the clients' chat logs. Like a user, it
//! reaches nodes only by signals and sockets. Standard output carries chat lines and nothing else.
//! Standard error carries reports of messages that are too long, of fatal errors, and on request
//! of ignored lines. A *server* is the master's name for a node.
//!
//! **Architecture invariant:** the master decides nothing for the cluster: it waits, asks and
//! prints.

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

/// Executes the commands on standard input. Returns when the input ends, when nobody reads standard
/// output any more, or when the process is asked to end. By then all processes are gone, and so is
/// the folder unless it is kept.
///
/// Call this on the main thread, inside a tokio runtime that runs there: children die with the
/// thread that started them.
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
    let asked = streams::asked_to_end().map_err(Error::System)?;
    tokio::select! {
        done = obey_all(options, &mut lines, is_verbose) => match done {
            // Printing may notice a closed pipe before `nobody_reads` does.
            Err(Error::Output(error)) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
            done => done,
        },
        () = streams::nobody_reads() => Ok(()),
        () = asked => Ok(()),
    }
}

async fn obey_all(
    options: &Options,
    lines: &mut mpsc::Receiver<streams::Line>,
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
                let reason = room.obey(command).await?;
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
