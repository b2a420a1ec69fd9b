//! The demonstration of durability: whichever replicas are killed, no acknowledged message is lost.

use std::io::Write;
use std::time::{Duration, Instant};

use super::harness::{DemoHarness, names, print_introduction, wait_for_leader};
use super::{Error, final_check, refuted};
use crate::tools::local::LocalCluster;
use crate::wire::drop::Loss;

/// The options of the kill demo.
#[derive(Clone, Debug)]
pub struct Options {
    /// The options that all demos have.
    pub common: super::Options,
    /// The seed that selects the replicas for the random kills.
    pub seed: u64,
    /// The number of random kills after the planned ones.
    pub kills: u32,
}

const NODES: u16 = 5;

/// The number of messages that the clients send before a step, or while a replica is down.
const MESSAGES: usize = 100;

/// How long the demo shows that writes are blocked without a majority.
const OUTAGE: Duration = Duration::from_secs(1);

/// Runs the demo and describes it on `out`. Must run on the main thread, inside a `LocalSet`.
///
/// # Errors
///
/// If the cluster cannot be created or does not recover, or if the final audit fails.
pub async fn play(options: &Options, out: &mut impl Write) -> Result<(), Error> {
    let common = &options.common;
    let cluster = LocalCluster::format(common.local(NODES))?;
    print_introduction(out, NODES, common.commit)?;
    writeln!(
        out,
        "This demo shows recovery from process crashes. For power failures, see `demo power`."
    )?;
    let mut harness = DemoHarness::open(cluster, Vec::new(), Loss::default(), out).await?;
    kill_the_leader(&mut harness).await?;
    kill_a_majority(&mut harness).await?;
    kill_all(&mut harness).await?;
    let Options { seed, kills, .. } = *options;
    if kills > 0 {
        writeln!(harness.out, "\nStep 4: kill and restart nodes at random (seed {seed})")?;
    }
    let mut rng = fastrand::Rng::with_seed(seed);
    for _ in 0..kills {
        kill_some(&mut harness, &mut rng).await?;
    }
    final_check::run(harness, common, final_check::Table::Shown).await
}

async fn kill_the_leader(harness: &mut DemoHarness<'_>) -> Result<(), Error> {
    writeln!(harness.out, "\nStep 1: kill the leader")?;
    harness.wait_for_acks(MESSAGES).await?;
    let killed = harness.kill_leader().await?;
    harness.wait_for_acks(MESSAGES).await?;
    harness.restart(&[killed]).await
}

async fn kill_a_majority(harness: &mut DemoHarness<'_>) -> Result<(), Error> {
    writeln!(harness.out, "\nStep 2: kill a majority")?;
    harness.wait_for_acks(MESSAGES).await?;
    let leader = harness.announce_leader().await?;
    let mut victims = harness.cluster.alive();
    victims.retain(|node| *node != leader);
    victims.truncate(usize::from(NODES / 2));
    victims.push(leader);
    victims.sort();
    harness.kill(&victims, &format!("{} (including the leader)", names(&victims))).await?;
    // Replies to earlier messages may arrive arbitrarily late, so only new messages count.
    if harness.storm.next(OUTAGE).await.is_some() {
        return Err(refuted("a message was acknowledged without a quorum"));
    }
    let up = harness.cluster.alive().len();
    writeln!(
        harness.out,
        "  Only {up} of {NODES} nodes are up, so there is no quorum and writes are blocked."
    )?;
    harness.restart(&victims).await
}

async fn kill_all(harness: &mut DemoHarness<'_>) -> Result<(), Error> {
    writeln!(harness.out, "\nStep 3: kill all nodes at once")?;
    harness.wait_for_acks(MESSAGES).await?;
    let all = harness.cluster.alive();
    harness.kill(&all, &format!("all {NODES} nodes")).await?;
    harness.restart(&all).await
}

/// Kills and restarts a random set of replicas, which is a majority about half of the time.
async fn kill_some(harness: &mut DemoHarness<'_>, rng: &mut fastrand::Rng) -> Result<(), Error> {
    harness.wait_for_acks(rng.usize(1..MESSAGES)).await?;
    let mut victims = harness.cluster.alive();
    rng.shuffle(&mut victims);
    victims.truncate(rng.usize(1..=victims.len()));
    let old_leader = wait_for_leader(&mut harness.cluster).await?;
    harness.unanswered().await?;
    let killed = Instant::now();
    harness.cluster.kill_all(&victims);
    let resumed = if harness.cluster.has_majority() {
        harness.wait_for_progress().await?;
        let resumed = Instant::now();
        harness.restart_silently(&victims).await?;
        victims.contains(&old_leader).then_some(resumed)
    } else {
        Some(harness.restart_silently(&victims).await?)
    };
    let writes = match resumed {
        Some(resumed) => format!("writes resumed after {} ms", (resumed - killed).as_millis()),
        None => "writes continued".to_owned(),
    };
    let mut line = format!("  Killed {}; {writes}.", names(&victims));
    let leader = wait_for_leader(&mut harness.cluster).await?;
    if let Some(sentence) = harness.record_leader(leader) {
        line = format!("{line} {sentence}");
    }
    Ok(writeln!(harness.out, "{line}")?)
}
