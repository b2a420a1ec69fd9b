//! A storm of lost disks. While messages flow, stores are wiped, set back to older copies, or
//! damaged by one bit. The printed seed determines the damage. Each time the member is brought
//! back.
//!
//! One or two of the five nodes lose their disks at a time. Snapshots and trims go on meanwhile, so
//! that replacements use transfers as well as chunks of the log. At the end of each cluster all
//! logs are equal, and the disks hold all acknowledged messages.
//!
//! The test fails if a replacement votes at once, if it takes the lowest ballot of the testimonies,
//! or if `recalls` is off.

use std::collections::BTreeSet;
use std::time::Instant;

use fastrand::Rng;
use indelible::paxos::{NodeId, Slot, Wal};
use indelible::storage::wal::Store;
use indelible::tools::load::storm::Storm;
use indelible::tools::local::Rig;
use libtest_mimic::{Failed, Trial};

use crate::history;
use crate::replace::{REPORT_TIME, heals};
use crate::support::{PATIENCE, TestCluster, exit, test};
use crate::{ending, scale};

pub(crate) fn tests() -> Vec<Trial> {
    vec![test("disks::lost_disks_lose_nothing", storm)]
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

/// A number of votes above what elections repeat.
const REPEATED_VOTES: u64 = 100;

/// The pace of snapshots and trims. Snapshots are rare enough that a node which was down briefly
/// needs no transfer.
const PACE: [&str; 2] = ["--snapshot-slots=200", "--margin-slots=1000"];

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
    let mut rig = TestCluster::running(NODES, &PACE).await?;
    let storm = Storm::start(rig.cluster(), 4);
    ending::more(&storm, 20, PATIENCE).await?;
    for number in 0..count {
        let loss = LOSSES[number as usize % LOSSES.len()];
        let mut nodes = rig.alive();
        rng.shuffle(&mut nodes);
        nodes.truncate(rng.usize(1..=2));
        let lost = lose(&mut rig, &storm, loss, &nodes, (tally, rng));
        if let Err(failed) = lost.await {
            let how = how_all_are(&mut rig).await;
            return Err(format!("{number}: {loss:?} of {nodes:?}: {failed:?}\n{how}").into());
        }
        storm.next(PATIENCE).await.ok_or("no answer came any more")?;
    }
    ending::prove(storm, &mut rig, PATIENCE).await
}

/// Returns the status and the last log lines of each node, for errors.
async fn how_all_are(rig: &mut TestCluster) -> String {
    let mut how = String::new();
    for node in (0..NODES).map(NodeId) {
        let log = rig.log(node);
        let lines: Vec<&str> = log.lines().collect();
        let last = lines[lines.len().saturating_sub(12)..].join("\n");
        how += &format!("{node}: {:?}\n{last}\n", rig.status(node).await);
    }
    how
}

/// Copies a node's store, and waits until the node has made progress beyond the copy.
async fn keep_copy(rig: &mut TestCluster, node: NodeId) -> Result<(), Failed> {
    rig.keep_copy(node)?;
    let end = history::end(rig).await;
    rig.start(node)?;
    rig.wait_for_vote(node).await?;
    history::all_show(rig, NODES.into(), |it| it.node != node || it.decided > end).await
}

/// Returns a slot below which the other members know all votes of these nodes.
async fn reported(rig: &mut TestCluster, nodes: &[NodeId]) -> Slot {
    let mut reported = Slot(u64::MAX);
    for node in nodes {
        let decided = rig.status(*node).await.map_or(Slot(0), |status| status.decided);
        reported = reported.min(decided);
    }
    tokio::time::sleep(REPORT_TIME).await;
    reported
}

/// Sets a node's store back to its copy. Returns the node if the other members must refuse the
/// copy, because it lacks votes for slots below `reported`. A node on a busy machine can commit
/// many votes at once, and be killed before another member receives any of them.
async fn set_back(
    rig: &mut TestCluster,
    node: NodeId,
    reported: Slot,
) -> Result<Option<NodeId>, Failed> {
    let voted =
        |rig: &Rig| -> Result<u64, Failed> { Ok(Store::open(&rig.store(node))?.load()?.pledges()) };
    rig.kill(node);
    let unreported = history::end(rig).await.0.saturating_sub(reported.0) + REPEATED_VOTES;
    let lost = voted(rig)?;
    rig.roll_back(node)?;
    Ok((lost > voted(rig)? + unreported).then_some(node))
}

/// Damages the disks of these nodes, and brings the nodes back.
async fn lose(
    rig: &mut TestCluster,
    storm: &Storm,
    loss: Loss,
    nodes: &[NodeId],
    (tally, rng): (&mut Tally, &mut Rng),
) -> Result<(), Failed> {
    let mut reported_below = Slot(0);
    if loss == Loss::SetBack {
        for node in nodes {
            keep_copy(rig, *node).await?;
        }
        ending::more(storm, MISSED_MESSAGES, PATIENCE).await?;
        reported_below = reported(rig, nodes).await;
    }
    let mut must_refuse = BTreeSet::new();
    ending::more(storm, rng.usize(20..100), PATIENCE).await?;
    if loss == Loss::Moved && rig.unlisted() + nodes.len() > MOVED_MAX {
        rig.list_places()?;
    }
    for node in nodes {
        match loss {
            Loss::Wiped | Loss::Moved => rig.wipe(*node)?,
            Loss::SetBack => must_refuse.extend(set_back(rig, *node, reported_below).await?),
            Loss::Damaged => {
                let file = if rng.bool() { "tail" } else { "log/db" };
                rig.flip(*node, file, |below| rng.u64(..below))?;
            }
        }
        if loss == Loss::Moved {
            rig.relocate(*node)?;
        }
    }
    storm.next(PATIENCE).await.ok_or("the others do not go on")?;
    for node in nodes {
        match loss {
            Loss::Wiped | Loss::Moved => rig.replace(*node)?,
            Loss::SetBack | Loss::Damaged => rig.start(*node)?,
        }
    }
    for node in nodes {
        match loss {
            Loss::Wiped | Loss::Moved => rig.wait_for_vote(*node).await?,
            Loss::SetBack if must_refuse.contains(node) => {
                let (status, line) = rig.wait_for_exit(*node).await?;
                assert_eq!(status, exit::DISK, "{line}");
                assert!(heals(rig, *node).await?, "it is down");
                tally.forgot += 1;
            }
            Loss::SetBack | Loss::Damaged if !heals(rig, *node).await? => continue,
            Loss::SetBack | Loss::Damaged => (),
        }
        tally.replaced += 1;
    }
    Ok(())
}
