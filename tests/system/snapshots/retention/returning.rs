//! Tests a member that returns after the history has turned over.

use std::fs;

use indelible::paxos::NodeId;
use libtest_mimic::Failed;

use super::{NODES, audit, retain, verify, write};
use crate::support::exit::DISK;
use crate::support::small_disk::SmallDisk;
use crate::support::{Run, TIMEOUT, TestCluster, entries, until};

const AWAY: NodeId = NodeId(2);

/// Returns a cluster in which a stopped member holds a history of 8 MB that the others have cut.
async fn turned_over(mut cluster: TestCluster) -> Result<TestCluster, Failed> {
    cluster.set_flags(&["--snapshot-every=20", "--margin-slots=10"]);
    cluster.up().await?;
    retain(&cluster, "--max-bytes=8MB")?;
    write(&cluster, 160, 50_000)?;
    cluster.ready(TIMEOUT).await?;
    cluster.shut_down(AWAY).await?;
    write(&cluster, 200, 50_000)?;
    Ok(cluster)
}

/// Fails if a member needs room for two histories, with or without the third member.
pub(super) async fn small_disk() -> Result<(), Failed> {
    for is_third_down in [false, true] {
        let mut cluster = TestCluster::formatted(3)?;
        let disks = SmallDisk::for_each_store(&mut cluster, 128)?;
        let mut cluster = turned_over(cluster).await?;
        if is_third_down {
            cluster.shut_down(NODES[1]).await?;
        }
        // The disk fills only after the start, in which sled pads its last segment with up to
        // 8 MiB. The peers pause meanwhile, so that the transfer finds the disk almost full.
        let peers = cluster.alive();
        peers.iter().for_each(|peer| cluster.stop(*peer));
        cluster.restart(&[AWAY]).await?;
        disks[2].fill_until(4)?;
        cluster.wait_for_log(AWAY, "the disk is almost full").await?;
        peers.iter().for_each(|peer| cluster.resume(*peer));
        cluster.wait_for_log(AWAY, "discarding local snapshots").await?;
        let mark = cluster.store(AWAY).join("snapshots/dropped");
        until("the snapshot arrives", async || Ok(!mark.exists())).await?;
        cluster.up().await?;
        verify(&cluster).await?;
        audit(&mut cluster)?;
    }
    Ok(())
}

/// Fails if the entries of an earlier transfer that has filled the disk keep the log from opening.
pub(super) async fn full_disk() -> Result<(), Failed> {
    let mut cluster = TestCluster::formatted(3)?;
    let disks = SmallDisk::for_each_store(&mut cluster, 64)?;
    let mut cluster = turned_over(cluster).await?;
    let leftover = cluster.store(AWAY).join(format!("archive/{:020}.seg", 200));
    fs::rename(disks[2].fill()?, leftover)?;
    cluster.up().await?;
    verify(&cluster).await
}

/// Fails if a store that has dropped its state counts as damaged, as a source for a backup, or as
/// a reason not to start; or if one that has lost its snapshots passes for such a store.
pub(super) async fn without_a_state() -> Result<(), Failed> {
    let mut cluster = turned_over(TestCluster::formatted(3)?).await?;
    let snapshots = cluster.store(AWAY).join("snapshots");
    entries(&snapshots)?.iter().try_for_each(fs::remove_file)?;
    cluster.node(AWAY, "").run()?.fails(DISK, "no intact snapshot")?;

    fs::write(snapshots.join("dropped"), "")?;
    audit(&mut cluster)?;
    cluster.offline("inspect node-2").run()?.prints(0, "dropped for a state transfer")?;
    cluster
        .offline("backup --from-store node-2 --to=none")
        .run()?
        .fails(DISK, "another replica")?;
    cluster.offline("backup --from-store node-1 node-2 --to=whole").run()?.success()?;
    cluster.up().await?;
    verify(&cluster).await
}
