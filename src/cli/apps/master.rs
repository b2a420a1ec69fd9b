//! `indelible master`: drives a test cluster by the commands of a script.

use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};

use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::LevelFilter;

use super::program;
use super::replay::RunPage;
use crate::apps::master::{self, Script};
use crate::cli::common::exit::{Failure, Status};
use crate::cli::common::{logging, volume};
use crate::cli::node::local::commit::CommitArgs;
use crate::tools::blocking::Blocking;
use crate::tools::local::journal::Journal;
use crate::tools::local::local_cluster::COMMIT_FLAG;

/// Drive a test cluster on this machine by the commands in a file or on standard input.
///
/// The servers and clients are processes of their own, and end with this one. Standard output has
/// the lines of printChatLog and nothing else, `SLOT SENDER: text`. Lines that are no command or
/// make no sense are ignored. On a terminal, or with `--log info`, standard error names each with
/// the reason. A message that is too long is always reported.
///
/// Stores and logs are in a new folder under --data, which is removed at the end.
#[derive(clap::Args, Clone, Debug)]
#[command(after_long_help = "\
Commands:
  start N C             start N servers and C clients, numbered from 0, and wait until they work
  sendMessage I text..  client I sends the text
  crashServer I         kill server I (SIGKILL)
  restartServer I       start server I again, on its own store
  allClear              wait until everything is decided that can be, and all know it
  timeBombLeader N      the leader kills itself after its Nth Prepare or Accept from now on
  skipSlots N           the leader leaves the next N slots empty
  printChatLog I        print the lines that client I has read

Example:
  printf 'start 3 1\\nsendMessage 0 hello\\nallClear\\nprintChatLog 0\\n' | indelible master
  indelible master one.test --replay run.html")]
pub(crate) struct MasterCommand {
    /// File with the commands [default: standard input]
    script: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) args: MasterArgs,
    #[command(flatten)]
    commit: CommitArgs,
    /// Write a web page that explains this run, also after Ctrl-C: who led when, why each slot
    /// holds its value, and each step. The page holds the texts of the messages
    #[arg(long, env = "INDELIBLE_REPLAY", value_name = "FILE")]
    replay: Option<PathBuf>,
}

/// The flags of `master` for the folder of its run.
#[derive(clap::Args, Clone, Debug)]
pub struct MasterArgs {
    /// Parent of the run's folder. If it cannot be written, a temporary folder is used
    #[arg(long, env = "INDELIBLE_DATA", default_value = "data", value_name = "DIR")]
    pub data: PathBuf,
    /// Keep the folder of the run, with stores and logs
    #[arg(long, env = "INDELIBLE_KEEP")]
    pub keep: bool,
}

fn open_script(path: Option<&Path>) -> Result<Script, Failure> {
    let Some(path) = path.filter(|path| *path != Path::new("-")) else {
        return Ok(Script::stdin());
    };
    if path.is_dir() {
        let advice = "give a file with commands. `indelible grade DIR` runs the cases of a folder";
        let line = format!("{} is a folder: {advice}", path.display());
        return Err(Failure::new(Status::Usage, line));
    }
    Script::open(path).map_err(|error| Failure::file(path, &error))
}

/// Runs the master, which needs the main thread. `log` is the log filter of its child processes.
pub(crate) fn run(command: MasterCommand, log: String) -> Result<(), Failure> {
    let MasterCommand { script, args, commit, replay } = command;
    COMMIT_FLAG.get_or_init(|| commit.node_flag(true));
    let script = open_script(script.as_deref())?;
    let page = replay.as_deref().map(RunPage::check).transpose()?;
    let level = EnvFilter::try_new(&log).ok().and_then(|filter| filter.max_level_hint());
    let least = if io::stderr().is_terminal() { LevelFilter::WARN } else { LevelFilter::INFO };
    let is_verbose = level.is_some_and(|level| level >= least);
    if args.keep
        && let Some(warning) = volume::warning(&args.data)
    {
        logging::print_warning(&warning);
    }
    let options = master::Options { data: args.data, keep: args.keep, program: program()?, log };
    let mut journal = Journal::default();
    let running =
        master::run_with(&options, script, is_verbose, page.is_some().then_some(&mut journal));
    let done = crate::cli::runtime()?.wait_for(running);
    let written = page.map_or(Ok(()), |page| page.write("A run of the master", journal));
    done.map_err(|error| match error {
        master::Error::Rig(error) => Failure::from(error),
        master::Error::System(error) if error.kind() == io::ErrorKind::InvalidData => {
            Failure::new(Status::Usage, error)
        }
        master::Error::System(error) => Failure::system(&error),
        master::Error::Client(_) | master::Error::Output(_) => {
            Failure::new(Status::Internal, error)
        }
    })?;
    written
}
