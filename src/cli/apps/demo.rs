//! `indelible demo`: runs a demonstration.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use clap::Subcommand;

use super::program;
use crate::apps::demo::{self, kill, live, locks, lost_disk, polls, views};
use crate::cli::common::exit::{Failure, Status};
use crate::cli::common::volume;
use crate::cli::node::local::commit::CommitArgs;
use crate::tools::blocking::Blocking;
use crate::tools::local::local_cluster::COMMIT_FLAG;

#[derive(clap::Args)]
pub(crate) struct DemoCommand {
    #[command(flatten)]
    pub(crate) args: DemoArgs,
    #[command(flatten)]
    commit: CommitArgs,
}

/// Watch servers fail and recover on this machine.
#[derive(clap::Args, Clone, Debug)]
pub struct DemoArgs {
    /// Demonstration to run
    #[command(subcommand)]
    pub play: Play,
}

/// The demonstrations.
#[derive(Subcommand, Clone, Debug)]
#[allow(missing_docs, reason = "a doc comment would hide the help that stands at the arguments")]
pub enum Play {
    #[command(about = "Kill leaders, majorities and all servers while messages flow")]
    Kill(KillArgs),
    #[command(about = "Watch five servers in a browser, and break them")]
    Live(LiveArgs),
    #[command(about = "Kill and pause lock holders, and try a deadlock")]
    Lock(LockPlayArgs),
    #[command(about = "Damage all disks, delete the store of the leader, and recover")]
    LostDisk(LostDiskArgs),
    #[command(about = "Kill the primary and a client while a poll is open")]
    Poll(PollPlayArgs),
    #[command(about = "Go through view changes step by step")]
    Views(ViewsArgs),
}

/// Flags for the folder of a demonstration.
#[derive(clap::Args, Clone, Debug)]
pub struct PlaceArgs {
    /// Parent of the run's folder. If it cannot be written, a temporary folder is used
    #[arg(long, env = "INDELIBLE_DATA", default_value = "data", value_name = "DIR")]
    pub data: PathBuf,
    /// Keep the folder of the run, with stores and logs
    #[arg(long, env = "INDELIBLE_KEEP")]
    pub keep: bool,
}

/// Kill leaders, majorities and all servers while messages flow.
///
/// Five servers take messages from clients while the demonstration kills them (SIGKILL). At the end
/// it reads the stores and checks that each acknowledged message is on a majority of the disks.
/// Exit status 70 if a check fails.
#[derive(clap::Args, Clone, Debug)]
pub struct KillArgs {
    /// Flags for its folder
    #[command(flatten)]
    pub place: PlaceArgs,
    /// Seed that selects the servers to kill at random. By default each run has another
    #[arg(long, env = "INDELIBLE_SEED")]
    pub seed: Option<u64>,
    /// Number of random kills after the planned ones
    #[arg(long, env = "INDELIBLE_KILLS", default_value_t = 5)]
    pub kills: u32,
}

/// Kill and pause lock holders, and try a deadlock.
///
/// Ten sessions count under one lock while the leader is killed. A holder is killed, and its lock
/// becomes free when its lease expires. A holder is paused for longer than its lease, and its
/// fencing token is refused afterwards. Three sessions wait for each other, and the last request is
/// refused with the cycle. At the end the demonstration checks the stores. Exit status 70 if a
/// check fails.
#[derive(clap::Args, Clone, Debug)]
pub struct LockPlayArgs {
    /// Flags for its folder
    #[command(flatten)]
    pub place: PlaceArgs,
}

/// Watch five servers in a browser, and break them.
///
/// The page shows what each disk holds, which messages travel, and what happens, in words. Its
/// buttons kill servers, wipe their disks and partition the network. You can step back in time
/// while they run on. "Check the disks" kills all servers, and checks that each acknowledged
/// message is on a majority of the disks.
///
/// With --listen 0.0.0.0:7090, others can watch from their machines. The buttons are for a browser
/// on this machine, and for one that opens the printed link with the key.
#[derive(clap::Args, Clone, Debug)]
pub struct LiveArgs {
    /// Flags for its folder
    #[command(flatten)]
    pub place: PlaceArgs,
    /// Address of the page
    #[arg(long, env = "INDELIBLE_DEMO_LISTEN", value_name = "IP:PORT")]
    #[arg(default_value = "127.0.0.1:7090")]
    pub listen: SocketAddr,
}

/// Damage all disks, delete the store of the leader, and recover.
///
/// While messages flow, a bit flips on each of three disks, and the servers repair each other.
///
/// Then the leader loses its store, and `replace` brings it back at another port. It votes once it
/// knows what the others have promised and accepted, and the cluster then survives the failure of
/// another server. A store that is restored from an old copy is refused. At the end the
/// demonstration checks the stores. Exit status 70 if a check fails.
#[derive(clap::Args, Clone, Debug)]
pub struct LostDiskArgs {
    /// Flags for its folder
    #[command(flatten)]
    pub place: PlaceArgs,
}

/// Kill the primary and a client while a poll is open.
///
/// The backup takes over, closes the poll, and restarts the old primary, which becomes the backup.
/// That backup is then stopped on purpose, and stays stopped. A client is killed while it writes a
/// line of its results file. At the end the files of all three clients are the same, and the
/// demonstration checks the stores. It takes less than a minute. Exit status 70 if a check fails.
#[derive(clap::Args, Clone, Debug)]
pub struct PollPlayArgs {
    /// Flags for its folder
    #[command(flatten)]
    pub place: PlaceArgs,
}

/// Go through view changes, in which a new primary takes over, step by step.
///
/// Each step runs a new chat room of 2f+1 servers on this machine, with clients that send messages.
/// At its end the step checks the views, the executed logs and the stores against the messages that
/// were acknowledged. All steps together take less than a minute. Exit status 70 if a check fails.
#[derive(clap::Args, Clone, Debug)]
#[command(after_long_help = "\
Steps:
  normal        no server fails
  primary-dies  the primary is killed, and the next one begins a view
  in-a-row      f primaries are killed, each as soon as it has taken over
  at-once       f servers are killed together, the primary among them
  skipped-slot  the primary leaves a slot empty, and the next one fills it
  loss          5 % and then 30 % of the messages are lost
  recovery      all servers are killed, and start again from their disks

Examples:
  indelible demo views
  indelible demo views --f 3 --step in-a-row --step at-once")]
pub struct ViewsArgs {
    /// Flags for its folder
    #[command(flatten)]
    pub place: PlaceArgs,
    /// Number of servers that may fail at the same time, from 1 to 31. There are 2f+1 servers
    #[arg(long, env = "INDELIBLE_F", default_value_t = 2)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=31))]
    pub f: u16,
    /// Run only this step. Give it again for more steps
    #[arg(long, env = "INDELIBLE_STEP", value_name = "NAME", value_delimiter = ',')]
    pub step: Vec<String>,
    /// Seed that selects the messages to lose. By default each run has another
    #[arg(long, env = "INDELIBLE_SEED")]
    pub seed: Option<u64>,
}

pub(crate) fn run(DemoCommand { args, commit }: DemoCommand) -> Result<(), Failure> {
    COMMIT_FLAG.get_or_init(|| commit.node_flag(matches!(args.play, Play::Kill(_))));
    let (Play::Kill(KillArgs { place, .. })
    | Play::Live(LiveArgs { place, .. })
    | Play::Lock(LockPlayArgs { place })
    | Play::LostDisk(LostDiskArgs { place })
    | Play::Poll(PollPlayArgs { place })
    | Play::Views(ViewsArgs { place, .. })) = &args.play;
    if place.keep {
        volume::warn_if_outside(&place.data);
    }
    let (runtime, program) = (crate::cli::runtime()?, program()?);
    let tasks = tokio::task::LocalSet::new();
    runtime.wait_for(tasks.run_until(play(args.play, program))).map_err(|error| match error {
        demo::Error::Rig(error) => Failure::from(error),
        demo::Error::System(error) => Failure::system(&error),
        demo::Error::Refuted(_) => Failure::new(Status::Internal, error),
        demo::Error::Listen(..) => Failure::new(Status::Unavailable, error),
        demo::Error::NoStep(_) => Failure::new(Status::Usage, error),
    })
}

async fn play(play: Play, program: PathBuf) -> Result<(), demo::Error> {
    let options = |PlaceArgs { data, keep }, program| demo::Options { data, keep, program };
    let out = &mut io::stdout();
    match play {
        Play::Kill(KillArgs { place: PlaceArgs { data, keep }, seed, kills }) => {
            let seed = seed.unwrap_or_else(random_seed);
            kill::play(&kill::Options { data, keep, program, seed, kills }, out).await
        }
        Play::Live(args) => live::play(&options(args.place, program), args.listen, out).await,
        Play::Lock(args) => locks::play(&options(args.place, program), out).await,
        Play::LostDisk(args) => lost_disk::play(&options(args.place, program), out).await,
        Play::Poll(args) => polls::play(&options(args.place, program), out).await,
        Play::Views(ViewsArgs { place: PlaceArgs { data, keep }, f, step, seed }) => {
            let (steps, seed) = (views::steps(&step)?, seed.unwrap_or_else(random_seed));
            let options = views::Options { data, keep, program, f, seed };
            views::play(&options, &steps, &mut views::Loopback, out).await
        }
    }
}

/// Returns a seed that is short enough to type again.
fn random_seed() -> u64 {
    fastrand::u64(..1_000_000)
}
