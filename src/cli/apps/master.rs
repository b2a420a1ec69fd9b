//! `indelible master`: drives a test cluster by the commands of a script.

use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};

use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::LevelFilter;

use super::demo::{PlaceArgs, setup_failure};
use super::program;
use super::replay::RunPage;
use crate::apps::master::{self, Script};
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
/// as `start 0 2`), and a list with an unknown server. On a terminal, or with `--log info`, each
/// ignored line is reported on standard error with the reason. A message that is too long is always
/// reported.
///
/// If a server exits without the script asking for it, or the cluster rejects a message, the master
/// reports the cause on standard error and exits with a nonzero status.
///
/// Stores and logs are written to a new directory under --data, which is removed on exit.
#[derive(clap::Args, Clone, Debug)]
#[command(after_long_help = "\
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
  cutPower I..          kill these servers at once, and discard what they have not fsynced

Examples:
  printf 'start 3 1\\nsendMessage 0 hello\\nallClear\\nprintChatLog 0\\n' | indelible master
  indelible master one.test --replay run.html")]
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
    if keep && let Some(warning) = volume::warning(&data) {
        logging::print_warning(&warning);
    }
    let commit = commit.mode_or(CommitMode::Sled);
    let options = master::Options { data, keep, program: program()?, commit, log };
    let mut journal = Journal::default();
    let running = master::run(&options, script, is_verbose, page.is_some().then_some(&mut journal));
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
