//! The demonstration of durability: whichever replicas are killed, no acknowledged message is lost.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use tokio::time::sleep;

use super::stage::{CLIENTS, Stage, print_command};
use super::{Error, proof, refuted};
use crate::paxos::NodeId;
use crate::tools::local::{self, Rig};
use crate::wire::drop::Loss;

/// The options of a play.
#[derive(Clone, Debug)]
pub struct Options {
    /// The parent directory of the run's folder.
    pub data: PathBuf,
    /// Whether to keep the folder.
    pub keep: bool,
    /// The path of this crate's binary.
    pub program: PathBuf,
    /// The seed that selects the replicas of the random part.
    pub seed: u64,
    /// The number of random kills after the planned ones.
    pub kills: u32,
}

const NODES: u16 = 5;
/// The time for which answers may still arrive after the death of a majority.
const ECHO: Duration = Duration::from_millis(400);

/// Runs the play and describes it on `out`. Call this on the main thread, inside a `LocalSet`.
///
/// # Errors
///
/// If the cluster cannot be created or does not come back, or if the proof fails.
pub async fn play(options: &Options, out: &mut impl Write) -> Result<(), Error> {
    let rig = Rig::format(local::Options {
        nodes: NODES,
        data: options.data.clone(),
        keep: options.keep,
        program: options.program.clone(),
        allow_faults: false,
        log: "info".to_owned(),
    })?;
    writeln!(out, "{NODES} replicas start, each a process with a ledger of its own.")?;
    writeln!(out, "{CLIENTS} clients send messages; each waits for its answer.\n")?;
    let mut stage = Stage::open(rig, Vec::new(), Loss::default(), out).await?;
    sleep(Duration::from_millis(700)).await;
    kill_the_leader(&mut stage).await?;
    kill_a_majority(&mut stage).await?;
    kill_all(&mut stage).await?;
    let mut rng = fastrand::Rng::with_seed(options.seed);
    writeln!(stage.out, "\n{} more kills at random (seed {}).", options.kills, options.seed)?;
    for _ in 0..options.kills {
        kill_some(&mut stage, &mut rng).await?;
    }
    prove(stage, &options.program).await
}

async fn kill_the_leader(stage: &mut Stage<'_>) -> Result<(), Error> {
    let Some(leader) = stage.rig.leader().await else { return Err(refuted("nobody leads")) };
    stage.kill(&[leader], "It leads").await?;
    let took = stage.went_on().await?;
    writeln!(stage.out, "  The others elected another and went on after {took:.0?}.")?;
    stage.print_leader().await?;
    stage.come_back(&[leader]).await
}

async fn kill_a_majority(stage: &mut Stage<'_>) -> Result<(), Error> {
    let leader = stage.rig.leader().await;
    let all = stage.rig.alive();
    let mut victims: Vec<NodeId> = leader.into_iter().collect();
    victims.extend(all.iter().filter(|node| Some(**node) != leader).take(2));
    stage.kill(&victims, "That is the leader, and a majority").await?;
    let silent_since = Instant::now();
    sleep(Duration::from_millis(1000)).await;
    let silent = stage.storm.last().is_none_or(|last| last < silent_since + ECHO);
    if !silent {
        return Err(refuted("something was decided without a majority"));
    }
    writeln!(stage.out, "  For a second nothing is decided: two of five cannot speak for all.")?;
    stage.come_back(&victims).await
}

async fn kill_all(stage: &mut Stage<'_>) -> Result<(), Error> {
    let all = stage.rig.alive();
    stage.kill(&all, "That is everyone, at once").await?;
    stage.come_back(&all).await
}

/// Kills random replicas and starts them again. In about half of the cases, they are a majority.
async fn kill_some(stage: &mut Stage<'_>, rng: &mut fastrand::Rng) -> Result<(), Error> {
    sleep(Duration::from_millis(rng.u64(20..200))).await;
    let mut nodes = stage.rig.alive();
    rng.shuffle(&mut nodes);
    nodes.truncate(rng.usize(1..=nodes.len()));
    stage.kill(&nodes, "At random").await?;
    stage.come_back(&nodes).await
}

/// Kills all replicas, and compares their disks with the clients' acknowledgements.
pub(super) async fn prove(stage: Stage<'_>, program: &Path) -> Result<(), Error> {
    let (mut rig, acknowledged, out) = stage.end().await?;
    let all = rig.alive();
    rig.kill_all(&all);
    writeln!(out, "\nThe proof. All replicas are killed; what do their disks hold?")?;
    let audited = proof::prove(program, &rig, &acknowledged)?;
    print_command(out, &audited.command, &audited.said)?;
    let (count, of) = (acknowledged.len(), all.len());
    let majority = of / 2 + 1;
    writeln!(
        out,
        "Each of the {count} acknowledged messages stands at its slot on at least {majority} of \
         the {of} disks, once, in its client's order."
    )?;
    Ok(())
}
