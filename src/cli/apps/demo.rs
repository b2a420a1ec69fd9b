//! `indelible demo`: runs a demonstration.

use std::io;
use std::net::SocketAddr;

use clap::Subcommand;

use super::data_dir::DataArgs;
use super::program;
use crate::apps::demo::{self, kill, live, locks, lost_disk, polls, power, views};
use crate::cli::common::exit::{Failure, Status, die_if_stopped};
use crate::cli::common::volume;
use crate::cli::node::local::commit::CommitArgs;
use crate::storage::wal::CommitMode;
use crate::tools::blocking::Blocking;
use crate::tools::local::power::{Disks, SetupError};
use crate::tools::signals;

/// Run a demo in which nodes on this machine fail and recover.
#[derive(clap::Args)]
pub(crate) struct DemoCommand {
    #[command(subcommand)]
    play: Play,
    #[command(flatten)]
    commit: CommitArgs,
}

// A doc comment on a variant would replace the longer help on its argument struct.
#[derive(Subcommand)]
enum Play {
    #[command(about = "Kill the leader, then a majority, then all nodes while clients write")]
    Kill(KillArgs),
    #[command(about = "Watch five nodes in a browser and inject faults")]
    Live(LiveArgs),
    #[command(about = "Kill and pause lock holders, and provoke a deadlock")]
    Lock(LockPlayArgs),
    #[command(about = "Corrupt every disk, erase the leader's disk, and recover")]
    LostDisk(LostDiskArgs),
    #[command(about = "Kill the primary server and a client while a poll is open")]
    Poll(PollPlayArgs),
    #[command(about = "Walk through leader changes (view changes) step by step")]
    Views(ViewsArgs),
    #[command(about = "Cut the power while clients write, so that all unsynced data is lost")]
    Power(PowerArgs),
}

/// Flags for the directory of a demo or a master run.
#[derive(clap::Args, Clone, Debug)]
pub(super) struct PlaceArgs {
    #[command(flatten)]
    pub(super) data: DataArgs,
    /// Keep the nodes' data and logs instead of removing them on exit, and print their directory
    #[arg(long, env = "INDELIBLE_KEEP")]
    pub(super) keep: bool,
}

/// Kill the leader, then a majority, then all nodes while clients write.
///
/// Clients send messages to a cluster of five nodes, while the demo kills nodes with SIGKILL and
/// restarts them. At the end, it reads every disk and checks that each acknowledged message is
/// stored on a majority. Exits with status 70 if a check fails.
#[derive(clap::Args, Clone, Debug)]
struct KillArgs {
    #[command(flatten)]
    place: PlaceArgs,
    /// Seed for choosing which nodes to kill [default: random]
    #[arg(long, env = "INDELIBLE_SEED")]
    seed: Option<u64>,
    /// Number of additional rounds that kill random nodes, after the scripted failures
    #[arg(long, env = "INDELIBLE_KILLS", default_value_t = 5)]
    kills: u32,
}

/// Cut the power while clients write, so that all unsynced data is lost.
///
/// The demo intercepts the fsync calls of five nodes, and copies each file when it is fsynced. To
/// simulate a power failure, it kills nodes and sets their files back to these copies. A majority
/// loses power first, and then all nodes do. No acknowledged message may be lost. As a control, the
/// demo then cuts the power to a cluster whose disks ignore fsync, which must lose messages.
///
/// The demo does not need root, but it needs seccomp user notification (Linux 5.5 or later), and
/// access to its nodes' open files in /proc. Exits with status 69 if either is unavailable, and
/// with status 70 after any other failure.
#[derive(clap::Args)]
struct PowerArgs {
    #[command(flatten)]
    place: PlaceArgs,
    /// Seed for choosing which followers lose power together with the leader [default: random]
    #[arg(long, env = "INDELIBLE_SEED")]
    seed: Option<u64>,
}

/// Kill and pause lock holders, and provoke a deadlock.
///
/// Ten sessions increment a counter under one lock while the leader is killed. Next, a lock holder
/// is killed, and its lock passes to the next session. Another holder is paused until its lease
/// expires, after which its fencing token is rejected. Finally, three sessions wait for each
/// other's locks, and the request that would complete the cycle is rejected. The demo then audits
/// the disks. Exits with status 70 if a check fails.
#[derive(clap::Args, Clone, Debug)]
struct LockPlayArgs {
    #[command(flatten)]
    place: PlaceArgs,
}

/// Watch five nodes in a browser and inject faults.
///
/// The live view shows what each disk contains, which messages are in flight, and a description of
/// each event. Its buttons kill nodes, wipe their disks and partition the network. You can step
/// back in time while the nodes keep running. "Check the disks" kills all nodes and checks that
/// each acknowledged message is stored on a majority of the disks.
///
/// With --listen 0.0.0.0:7090, other people can watch from their own machines. The buttons are
/// available only in a browser on this machine, or through the printed link, which contains a key.
#[derive(clap::Args, Clone, Debug)]
struct LiveArgs {
    #[command(flatten)]
    place: PlaceArgs,
    /// Address on which to serve the demo's web page
    #[arg(long, env = "INDELIBLE_DEMO_LISTEN", value_name = "IP:PORT")]
    #[arg(default_value = "127.0.0.1:7090")]
    listen: SocketAddr,
}

/// Corrupt every disk, erase the leader's disk, and recover.
///
/// While clients write, the demo flips a bit on each of three disks, and the nodes repair the
/// corruption from each other's copies.
///
/// Then the leader's disk is erased, and `replace` brings the node back on a different port. The
/// node votes again once it has learned what the others promised and accepted, after which the
/// cluster survives the failure of another node. A node that is restored from an outdated copy of
/// its disk detects this and exits. At the end, the demo audits the disks. Exits with status 70 if
/// a check fails.
#[derive(clap::Args, Clone, Debug)]
struct LostDiskArgs {
    #[command(flatten)]
    place: PlaceArgs,
}

/// Kill the primary server and a client while a poll is open.
///
/// The backup takes over, closes the poll and restarts the old primary, which becomes the backup.
/// That backup is then suspended, and the primary continues without it. A client is killed while
/// it writes to its results file. At the end, the demo checks that all three clients have identical
/// results files, and audits the disks. Takes less than a minute. Exits with status 70 if a check
/// fails.
#[derive(clap::Args, Clone, Debug)]
struct PollPlayArgs {
    #[command(flatten)]
    place: PlaceArgs,
}

/// Walk through view changes, in which a new primary takes over, step by step.
///
/// Each step starts a new chat cluster of 2f+1 nodes on this machine, with clients that send
/// messages. At the end of the step, the demo checks the views, and compares the executed logs and
/// the disks with the acknowledged messages. Running all steps takes less than a minute. Exits with
/// status 70 if a check fails.
#[derive(clap::Args, Clone, Debug)]
#[command(after_long_help = "\
Steps:
  normal        no node fails
  primary-dies  the primary is killed, and the next node starts a new view
  in-a-row      f primaries are killed in turn, each right after it takes over
  at-once       f nodes, including the primary, are killed at once
  skipped-slot  the primary leaves a slot empty, and the next primary fills it
  loss          5% and then 30% of network messages are dropped
  recovery      all nodes are killed, and recover from their disks

Examples:
  indelible demo views
  indelible demo views --f 3 --step in-a-row --step at-once")]
struct ViewsArgs {
    #[command(flatten)]
    place: PlaceArgs,
    /// Number of simultaneous failures to tolerate, from 1 to 31. The cluster has 2f+1 nodes
    #[arg(long, env = "INDELIBLE_F", default_value_t = 2)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=31))]
    f: u16,
    /// Run only this step. Repeat the flag to run several steps
    #[arg(long, env = "INDELIBLE_STEP", value_name = "NAME", value_delimiter = ',')]
    step: Vec<String>,
    /// Seed for choosing which network messages to drop [default: random]
    #[arg(long, env = "INDELIBLE_SEED")]
    seed: Option<u64>,
}

pub(crate) fn run(DemoCommand { play, commit }: DemoCommand) -> Result<(), Failure> {
    let options = |PlaceArgs { data, keep }, default| {
        let data = data.directory(true)?;
        if keep {
            volume::warn_if_outside(&data);
        }
        let commit = commit.mode_or(default);
        program().map(|program| demo::Options { data, keep, program, commit })
    };
    let out = &mut io::stdout();
    let played = match play {
        Play::Kill(KillArgs { place, seed, kills }) => {
            let common = options(place, CommitMode::Sled)?;
            let seed = seed.unwrap_or_else(random_seed);
            wait_for(kill::play(&kill::Options { common, seed, kills }, out))?
        }
        Play::Live(LiveArgs { place, listen }) => {
            block_on(live::play(&options(place, CommitMode::Tail)?, listen, out))?
        }
        Play::Lock(args) => wait_for(locks::play(&options(args.place, CommitMode::Tail)?, out))?,
        Play::LostDisk(args) => {
            wait_for(lost_disk::play(&options(args.place, CommitMode::Tail)?, out))?
        }
        Play::Poll(args) => wait_for(polls::play(&options(args.place, CommitMode::Tail)?, out))?,
        Play::Views(ViewsArgs { place, f, step, seed }) => {
            let steps = views::steps(&step).map_err(failure)?;
            let common = options(place, CommitMode::Tail)?;
            let options = views::Options { common, f, seed: seed.unwrap_or_else(random_seed) };
            wait_for(views::play(&options, &steps, &mut views::Loopback, out))?
        }
        Play::Power(PowerArgs { place, seed }) => {
            return run_power(&options(place, CommitMode::Sled)?, seed.unwrap_or_else(random_seed));
        }
    };
    played.map_err(failure)
}

fn run_power(options: &demo::Options, seed: u64) -> Result<(), Failure> {
    let disks = Disks::attach(&options.program)
        .map_err(|error| setup_failure(&error).and("The demo did not run, so it shows nothing"))?;
    wait_for(power::play(options, seed, &disks, &mut io::stdout()))?.map_err(|error| match error {
        demo::Error::System(error) if error.kind() == io::ErrorKind::BrokenPipe => {
            Failure::system(&error)
        }
        // Callers treat status 69 as a skip, so even a node that cannot restart must not cause it.
        error => Failure::new(Status::Internal, error),
    })
}

/// Returns the failure of a command that cannot attach its simulated disks.
pub(super) fn setup_failure(error: &SetupError) -> Failure {
    Failure::new(if error.is_unsupported() { Status::Unavailable } else { Status::Internal }, error)
}

/// Runs a demo to its end. A signal drops the demo, which stops its nodes and removes their files.
fn wait_for<T>(demo: impl Future<Output = T>) -> Result<T, Failure> {
    let played = block_on(async {
        let stop = signals::stop_signal()?;
        tokio::select! {
            biased;
            () = stop => Err(io::Error::from(io::ErrorKind::Interrupted)),
            played = demo => Ok(played),
        }
    })?;
    // Ctrl-C also stops the nodes, which must not count as a failure of the demo.
    die_if_stopped()?;
    played.map_err(|error| Failure::system(&error))
}

/// Runs a demo on this thread, where it may spawn local tasks.
fn block_on<T>(demo: impl Future<Output = T>) -> Result<T, Failure> {
    let runtime = crate::cli::runtime()?;
    let tasks = tokio::task::LocalSet::new();
    Ok(runtime.wait_for(tasks.run_until(demo)))
}

fn failure(error: demo::Error) -> Failure {
    match error {
        demo::Error::Rig(error) => Failure::from(error),
        demo::Error::System(error) => Failure::system(&error),
        demo::Error::Refuted(_) => Failure::new(Status::Internal, error),
        demo::Error::Listen(..) => Failure::new(Status::Unavailable, error),
        demo::Error::NoStep(_) => Failure::new(Status::Usage, error),
    }
}

/// Returns a seed that is short enough to type again.
fn random_seed() -> u64 {
    fastrand::u64(..1_000_000)
}
