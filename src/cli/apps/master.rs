//! `indelible master`: drives a test cluster by the commands of a script.

use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};

use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::LevelFilter;

use super::demo::{PlaceArgs, setup_failure};
use super::program;
use super::replay::RunPage;
use crate::apps::master::{self, HELP, Script};
use crate::cli::common::exit::{Failure, Status, die_of};
use crate::cli::common::{logging, volume};
use crate::cli::node::local::commit::CommitArgs;
use crate::storage::wal::CommitMode;
use crate::text::shell;
use crate::tools::blocking::Blocking;
use crate::tools::local::journal::Journal;
use crate::tools::signals;

/// Run a test cluster on this machine, controlled by commands from a file or standard input.
///
/// Each server and client is a separate process, and exits when the master does. Standard output
/// contains only the lines of printText, and those of printChatLog and printDisk, which have the
/// form `SLOT SENDER: text`. A busy machine makes a run slower, but changes its output only in rare
/// cases after `ignoreFsync` or a time bomb, which docs/master.md lists.
///
/// In a script that uses a command for experiments, any invalid line ends the run with status 64.
/// The status is 69 if this system does not support the command. In other scripts, invalid lines
/// are ignored, except for a misspelled command for experiments, a `start` beyond the limits (such
/// as `start 0 2`), and an invalid list of servers. On a terminal, or with `--log info`, each
/// ignored line is reported on standard error with the reason. A message that is too long is always
/// reported.
///
/// If you type the commands on a terminal, an invalid line is reported and never ends the run, and
/// `help` lists the commands.
///
/// If a server exits without the script asking for it, or the cluster rejects a message, the master
/// reports the cause on standard error and exits with a nonzero status.
///
/// Stores and logs are written to a new directory under --data, which is removed on exit. With
/// --keep, the directory stays, and also contains a trace of each server for `indelible replay
/// --trace DIR/*.replay --text`.
#[derive(clap::Args, Clone, Debug)]
#[command(after_long_help = format!("\
{HELP}

Examples:
  printf 'start 3 1\\nsendMessage 0 hello\\nallClear\\nprintChatLog 0\\n' | indelible master
  indelible master one.test --replay run.html"))]
pub(crate) struct MasterCommand {
    /// File to read commands from [default: standard input]
    script: Option<PathBuf>,
    #[command(flatten)]
    place: PlaceArgs,
    #[command(flatten)]
    commit: CommitArgs,
    /// Write an HTML page that replays this run step by step, even if the run is interrupted with
    /// Ctrl-C. The page shows each leader and how the value of each log slot was chosen. It
    /// includes the text of the chat messages
    #[arg(long, env = "INDELIBLE_REPLAY", value_name = "FILE")]
    replay: Option<PathBuf>,
}

fn open_script(path: Option<&Path>) -> Result<Script, Failure> {
    let Some(path) = path.filter(|path| *path != Path::new("-")) else {
        return Ok(Script::stdin());
    };
    if path.is_dir() {
        let program = shell::program();
        let line = format!(
            "{} is a directory: pass a script file, or run the test cases in the directory with \
             `{program} grade DIR`",
            path.display()
        );
        return Err(Failure::new(Status::Usage, line));
    }
    Script::open(path).map_err(|error| Failure::file(path, &error))
}

/// Runs the master, which needs the main thread. `log` is the log filter of its child processes.
pub(crate) fn run(command: MasterCommand, log: String) -> Result<(), Failure> {
    let MasterCommand { script, place: PlaceArgs { data, keep }, commit, replay } = command;
    let script = open_script(script.as_deref())?;
    let page = replay.as_deref().map(RunPage::check).transpose()?;
    let level = EnvFilter::try_new(&log).ok().and_then(|filter| filter.max_level_hint());
    let least = if io::stderr().is_terminal() { LevelFilter::WARN } else { LevelFilter::INFO };
    let is_verbose = level.is_some_and(|level| level >= least);
    // A grader fails a master that writes to standard error.
    let data = data.directory(is_verbose)?;
    if keep && let Some(warning) = volume::warning(&data) {
        logging::print_warning(&warning);
    }
    let commit = commit.mode_or(CommitMode::Sled);
    let options = master::Options { data, keep, program: program()?, commit, log };
    let mut journal = Journal::default();
    let is_recorded = keep || page.is_some();
    let running = master::run(&options, script, is_verbose, is_recorded.then_some(&mut journal));
    let runtime = crate::cli::runtime()?;
    let done = runtime.wait_for(running);
    drop(runtime);
    let written = page.map_or(Ok(()), |page| page.write("Replay of a master script", journal));
    if let Some(signal) = signals::received() {
        if let Err(failure) = written {
            let _ = failure.report();
        }
        // A shell stops its loop or script only if the child has died of the signal.
        return Err(die_of(signal.as_raw()));
    }
    done.map_err(|error| match error {
        master::Error::Rig(error) => Failure::from(error),
        master::Error::System(error) if error.kind() == io::ErrorKind::InvalidData => {
            Failure::new(Status::Usage, error)
        }
        master::Error::System(error) => Failure::system(&error),
        master::Error::Script { .. } | master::Error::Stuck(_) => {
            Failure::new(Status::Usage, error)
        }
        master::Error::Servers(_) | master::Error::Forked(..) => {
            Failure::new(Status::Unavailable, error)
        }
        master::Error::Disks(error) => setup_failure(&error),
        master::Error::Client(_) | master::Error::Output(_) => {
            Failure::new(Status::Internal, error)
        }
    })?;
    written
}
