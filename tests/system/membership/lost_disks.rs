//! Test of repeated disk losses under load. Stores are wiped, rolled back to older copies, or
//! damaged by one bit. The printed seed determines the damage. The member is restored after each
//! loss.
//!
//! One or two of the five nodes lose their disks at a time. Snapshots and trims go on meanwhile, so
//! that replacements use transfers as well as chunks of the log. At the end of each cluster all
//! logs are equal, and the disks hold all acknowledged messages.
//!
//! The test fails if a replacement votes at once, if it takes the lowest ballot of the recovery
//! responses, or if rollback detection is off.

use std::collections::BTreeSet;
use std::time::Instant;

use fastrand::Rng;
use indelible::internals::tools::load::Storm;
use indelible::internals::tools::local::LocalCluster;
use indelible::paxos::{NodeId, Slot, Wal};
use indelible::storage::wal::Store;
use libtest_mimic::{Failed, Trial};

use super::replace::{REPORT_TIME, heals};
use crate::support::{TIMEOUT, TestCluster, exit, final_checks, history, scale, test};

pub(crate) fn tests() -> Vec<Trial> {
    vec![test("membership::lost_disks::lost_disks_lose_nothing", storm)]
}

/// The number of replicas. Two of them may be without a disk.
const NODES: u16 = 5;

/// The number of losses after which a new cluster with small disks starts.
const LOSSES_OF_A_CLUSTER: u32 = 20;

/// The maximum number of nodes whose address is not in the cluster file. A moved node must still
/// find the others.
const MOVED_MAX: usize = 2;

/// The number of messages after which an older copy of a store lacks enough votes.
const MISSED_MESSAGES: usize = 1000;

/// An upper bound on the votes that elections repeat.
const REPEATED_VOTES: u64 = 100;

/// The pace of snapshots and trims. Snapshots are rare enough that a node which was down briefly
/// needs no transfer.
const PACE: [&str; 2] = ["--snapshot-every=200", "--margin-slots=1000"];

/// The kinds of damage to a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Loss {
    /// The store is lost, and the member comes back at the same address.
    Wiped,
    /// The store is lost, and the member comes back at another address.
    Moved,
    /// The store is replaced by an older copy.
    SetBack,
    /// One bit of the store is flipped.
    Damaged,
}

#[derive(Debug, Default)]
struct Tally {
    replaced: u32,
    /// The number of replaced members whose store was refused because it lacked votes.
    forgot: u32,
}

/// The kinds of damage in the order in which they are applied.
const LOSSES: [Loss; 5] = [Loss::Wiped, Loss::SetBack, Loss::Damaged, Loss::SetBack, Loss::Moved];

async fn storm() -> Result<(), Failed> {
    let (started, mut rng) = (Instant::now(), Rng::with_seed(scale::seed()));
    let (mut done, mut tally, mut proven) = (0, Tally::default(), 0);
    while done < scale::lost_disks() {
        let count = LOSSES_OF_A_CLUSTER.min(scale::lost_disks() - done);
        proven += play(count, &mut tally, &mut rng).await?;
        done += count;
    }
    let took = started.elapsed();
    eprintln!("disks: {done} losses, {tally:?}, {proven} acknowledged, {took:.1?}");
    assert!(tally.forgot > 0 && tally.replaced > tally.forgot, "too little happened: {tally:?}");
    Ok(())
}

/// Runs one cluster with this number of losses, and returns the number of acknowledged messages.
async fn play(count: u32, tally: &mut Tally, rng: &mut Rng) -> Result<usize, Failed> {
    let mut cluster = TestCluster::running(NODES, &PACE).await?;
    let storm = Storm::start(cluster.cluster(), 4);
    final_checks::more(&storm, 20, TIMEOUT).await?;
    for number in 0..count {
        let loss = LOSSES[number as usize % LOSSES.len()];
        let mut nodes = cluster.alive();
        rng.shuffle(&mut nodes);
        nodes.truncate(rng.usize(1..=2));
        let lost = lose(&mut cluster, &storm, loss, &nodes, (tally, rng));
        if let Err(failed) = lost.await {
            let how = how_all_are(&mut cluster).await;
            return Err(format!("{number}: {loss:?} of {nodes:?}: {failed:?}\n{how}").into());
        }
        storm.next(TIMEOUT).await.ok_or("no answer came any more")?;
    }
    final_checks::prove(storm, &mut cluster, TIMEOUT).await
}

/// Returns the status and the last log lines of each node, for errors.
async fn how_all_are(cluster: &mut TestCluster) -> String {
    let mut how = String::new();
    for node in (0..NODES).map(NodeId) {
        let log = cluster.log(node);
        let lines: Vec<&str> = log.lines().collect();
        let last = lines[lines.len().saturating_sub(12)..].join("\n");
        how += &format!("{node}: {:?}\n{last}\n", cluster.status(node).await);
    }
    how
}

/// Copies a node's store, and waits until the node has made progress beyond the copy.
async fn copy_store(cluster: &mut TestCluster, node: NodeId) -> Result<(), Failed> {
    cluster.keep_copy(node)?;
    let end = history::end(cluster).await;
    cluster.start(node)?;
    cluster.wait_for_vote(node).await?;
    history::all_show(cluster, NODES.into(), |it| it.node != node || it.decided > end).await
}

/// Returns a slot below which the other members know all votes of these nodes.
async fn reported(cluster: &mut TestCluster, nodes: &[NodeId]) -> Slot {
    let mut reported = Slot(u64::MAX);
    for node in nodes {
        let decided = cluster.status(*node).await.map_or(Slot(0), |status| status.decided);
        reported = reported.min(decided);
    }
    tokio::time::sleep(REPORT_TIME).await;
    reported
}

/// Rolls a node's store back to its copy. Returns the node if the other members must refuse the
/// copy, because the copy lacks votes for slots below `reported`. A node on a busy machine can
/// commit many votes at once, and be killed before another member receives any of them.
async fn set_back(
    cluster: &mut TestCluster,
    node: NodeId,
    reported: Slot,
) -> Result<Option<NodeId>, Failed> {
    let voted = |cluster: &LocalCluster| -> Result<u64, Failed> {
        Ok(Store::open(&cluster.store(node))?.load()?.commitments())
    };
    cluster.kill(node);
    let unreported = history::end(cluster).await.0.saturating_sub(reported.0) + REPEATED_VOTES;
    let lost = voted(cluster)?;
    cluster.roll_back(node)?;
    Ok((lost > voted(cluster)? + unreported).then_some(node))
}

/// Damages the disks of these nodes, and brings the nodes back.
async fn lose(
    cluster: &mut TestCluster,
    storm: &Storm,
    loss: Loss,
    nodes: &[NodeId],
    (tally, rng): (&mut Tally, &mut Rng),
) -> Result<(), Failed> {
    let mut reported_below = Slot(0);
    if loss == Loss::SetBack {
        for node in nodes {
            copy_store(cluster, *node).await?;
        }
        final_checks::more(storm, MISSED_MESSAGES, TIMEOUT).await?;
        reported_below = reported(cluster, nodes).await;
    }
    let mut must_refuse = BTreeSet::new();
    final_checks::more(storm, rng.usize(20..100), TIMEOUT).await?;
    if loss == Loss::Moved && cluster.unlisted() + nodes.len() > MOVED_MAX {
        cluster.list_places()?;
    }
    for node in nodes {
        match loss {
            Loss::Wiped | Loss::Moved => cluster.wipe(*node)?,
            Loss::SetBack => must_refuse.extend(set_back(cluster, *node, reported_below).await?),
            Loss::Damaged => {
                let file = if rng.bool() { "tail" } else { "log/db" };
                cluster.flip(*node, file, |below| rng.u64(..below))?;
            }
        }
        if loss == Loss::Moved {
            cluster.relocate(*node)?;
        }
    }
    storm.next(TIMEOUT).await.ok_or("the others do not go on")?;
    for node in nodes {
        match loss {
            Loss::Wiped | Loss::Moved => cluster.replace(*node)?,
            Loss::SetBack | Loss::Damaged => cluster.start(*node)?,
        }
    }
    for node in nodes {
        match loss {
            Loss::Wiped | Loss::Moved => cluster.wait_for_vote(*node).await?,
            Loss::SetBack if must_refuse.contains(node) => {
                let (status, line) = cluster.wait_for_exit(*node).await?;
                assert_eq!(status, exit::DISK, "{line}");
                assert!(heals(cluster, *node).await?, "it is down");
                tally.forgot += 1;
            }
            Loss::SetBack | Loss::Damaged if !heals(cluster, *node).await? => continue,
            Loss::SetBack | Loss::Damaged => (),
        }
        tally.replaced += 1;
    }
    Ok(())
}
