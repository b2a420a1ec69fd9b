//! The demonstration of durability: whichever replicas are killed, no acknowledged message is lost.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use tokio::time::sleep;

use super::harness::{CLIENTS, DemoHarness, print_command};
use super::{Error, proof, refuted};
use crate::paxos::NodeId;
use crate::tools::local::LocalCluster;
use crate::wire::drop::Loss;

/// The options of the kill demo.
#[derive(Clone, Debug)]
pub struct Options {
    /// The parent directory of the run's folder.
    pub data: PathBuf,
    /// Whether to keep the folder.
    pub keep: bool,
    /// The path of this crate's binary.
    pub program: PathBuf,
    /// The seed that selects the replicas for the random kills.
    pub seed: u64,
    /// The number of random kills after the planned ones.
    pub kills: u32,
}

const NODES: u16 = 5;
/// Time for which in-flight replies may still arrive after a majority is killed.
const LATE_REPLY_GRACE: Duration = Duration::from_millis(400);

/// Runs the demo and describes it on `out`. Must run on the main thread, inside a `LocalSet`.
///
/// # Errors
///
/// If the cluster cannot be created or does not recover, or if the final audit fails.
pub async fn play(options: &Options, out: &mut impl Write) -> Result<(), Error> {
    let Options { data, keep, program, .. } = options.clone();
    let cluster = LocalCluster::format(super::Options { data, keep, program }.local(NODES))?;
    writeln!(out, "{NODES} replicas start, each a process with a ledger of its own.")?;
    writeln!(out, "{CLIENTS} clients send messages; each waits for its answer.\n")?;
    let mut harness = DemoHarness::open(cluster, Vec::new(), Loss::default(), out).await?;
    sleep(Duration::from_millis(700)).await;
    kill_the_leader(&mut harness).await?;
    kill_a_majority(&mut harness).await?;
    kill_all(&mut harness).await?;
    let mut rng = fastrand::Rng::with_seed(options.seed);
    writeln!(harness.out, "\n{} more kills at random (seed {}).", options.kills, options.seed)?;
    for _ in 0..options.kills {
        kill_some(&mut harness, &mut rng).await?;
    }
    prove(harness, &options.program).await
}

async fn kill_the_leader(harness: &mut DemoHarness<'_>) -> Result<(), Error> {
    let Some(leader) = harness.cluster.leader().await else { return Err(refuted("nobody leads")) };
    harness.kill(&[leader], "It leads").await?;
    let took = harness.wait_for_progress().await?;
    writeln!(harness.out, "  The others elected another and went on after {took:.0?}.")?;
    harness.print_leader().await?;
    harness.restart(&[leader]).await
}

async fn kill_a_majority(harness: &mut DemoHarness<'_>) -> Result<(), Error> {
    let leader = harness.cluster.leader().await;
    let all = harness.cluster.alive();
    let mut victims: Vec<NodeId> = leader.into_iter().collect();
    victims.extend(all.iter().filter(|node| Some(**node) != leader).take(2));
    harness.kill(&victims, "That is the leader, and a majority").await?;
    let silent_since = Instant::now();
    sleep(Duration::from_millis(1000)).await;
    let silent = harness.storm.last().is_none_or(|last| last < silent_since + LATE_REPLY_GRACE);
    if !silent {
        return Err(refuted("something was decided without a majority"));
    }
    writeln!(harness.out, "  For a second nothing is decided: two of five cannot speak for all.")?;
    harness.restart(&victims).await
}

async fn kill_all(harness: &mut DemoHarness<'_>) -> Result<(), Error> {
    let all = harness.cluster.alive();
    harness.kill(&all, "That is everyone, at once").await?;
    harness.restart(&all).await
}

/// Kills and restarts a random set of replicas, which is a majority about half of the time.
async fn kill_some(harness: &mut DemoHarness<'_>, rng: &mut fastrand::Rng) -> Result<(), Error> {
    sleep(Duration::from_millis(rng.u64(20..200))).await;
    let mut nodes = harness.cluster.alive();
    rng.shuffle(&mut nodes);
    nodes.truncate(rng.usize(1..=nodes.len()));
    harness.kill(&nodes, "At random").await?;
    harness.restart(&nodes).await
}

/// Kills all replicas, and compares their disks with the clients' acknowledgements.
pub(super) async fn prove(harness: DemoHarness<'_>, program: &Path) -> Result<(), Error> {
    let (mut cluster, acknowledged, out) = harness.end().await?;
    let all = cluster.alive();
    cluster.kill_all(&all);
    writeln!(out, "\nThe proof. All replicas are killed; what do their disks hold?")?;
    let audited = proof::prove(program, &cluster, &acknowledged)?;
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
