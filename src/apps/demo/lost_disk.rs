//! The demonstration of damaged and lost disks. The members repair each other's history. One
//! rejoins on an empty store without breaking its earlier Paxos promises. A store that was rolled
//! back to an old copy is refused.

use std::io::Write;
use std::time::{Duration, Instant};

use tokio::time::sleep;

use super::harness::{DemoHarness, WAIT_TIMEOUT, print_introduction, wait_until};
use super::{Error, Options, damaged_disks, final_check, refuted};
use crate::paxos::NodeId;
use crate::tools::local::LocalCluster;
use crate::wire::drop::Loss;

/// The number of replicas. With one of three dead, a quorum needs both remaining replicas.
const NODES: u16 = 3;

/// Time for which the clients send messages between two steps of the demo.
const STEP_INTERVAL: Duration = Duration::from_millis(1000);

/// The least number of messages that the clients send after a store is copied.
const MESSAGES_AFTER_COPY: usize = 100;

/// The exit status of a node whose store has lost data.
const DISK_STATUS: i32 = 74;

/// Runs the demo and describes it on `out`. Must run on the main thread, inside a `LocalSet`.
///
/// # Errors
///
/// If the cluster cannot be created or does not recover, or if the final audit fails.
pub async fn play(options: &Options, out: &mut impl Write) -> Result<(), Error> {
    let cluster = LocalCluster::format(options.local(NODES))?;
    print_introduction(out, NODES, options.commit)?;
    let flags = vec![damaged_disks::FLAG.to_owned()];
    let mut harness = DemoHarness::open(cluster, flags, Loss::default(), out).await?;
    writeln!(harness.out, "\nStep 1: corrupt every disk")?;
    damaged_disks::flip_bits(&mut harness, &options.program).await?;
    writeln!(harness.out, "\nStep 2: lose the leader's disk")?;
    let lost = lose_the_leaders_disk(&mut harness).await?;
    writeln!(
        harness.out,
        "\nStep 3: kill another node, so that the quorum depends on the replacement node"
    )?;
    kill_original_member(&mut harness, lost).await?;
    writeln!(harness.out, "\nStep 4: restore a node from an outdated copy of its disk")?;
    restore_old_copy(&mut harness, lost).await?;
    final_check::run(harness, options, final_check::Table::Shown).await
}

/// Wipes the leader's store, and replaces that member with an empty store at another port.
async fn lose_the_leaders_disk(harness: &mut DemoHarness<'_>) -> Result<NodeId, Error> {
    let lost = harness.kill_leader().await?;
    let id = lost.0;
    writeln!(harness.out, "  Erasing node {id}'s store (its data directory).")?;
    harness.cluster.wipe(lost)?;
    sleep(STEP_INTERVAL).await;
    harness.cluster.relocate(lost)?;
    writeln!(
        harness.out,
        "  Starting node {id} with an empty store on a new port: `indelible replace {id} -f FILE \
         --store DIR`.\n  The node has forgotten its votes, so it must not vote until it has \
         recovered from both peers."
    )?;
    replace(harness, lost).await?;
    Ok(lost)
}

/// Replaces a member, and reports when it votes again.
async fn replace(harness: &mut DemoHarness<'_>, node: NodeId) -> Result<(), Error> {
    let started = Instant::now();
    harness.replace(node)?;
    loop {
        if !harness.cluster.is_alive(node) {
            return Err(harness.cluster.failure_of(node).into());
        }
        if started.elapsed() > WAIT_TIMEOUT {
            return Err(refuted(format!("node {} did not become a voting member again", node.0)));
        }
        // Clients must get answers meanwhile, so a replacement must not block the others.
        harness.wait_for_progress().await?;
        let status = harness.cluster.status(node).await;
        if let Some(status) = status.filter(|status| status.votes) {
            let id = node.0;
            let decided = status.decided;
            let took = started.elapsed().as_millis();
            writeln!(
                harness.out,
                "  Node {id} fetched {decided} decided slots from its peers, and was voting again \
                 after {took} ms."
            )?;
            return Ok(());
        }
    }
}

/// Kills a replica that never lost its disk. Then every decision needs the replaced replica.
async fn kill_original_member(harness: &mut DemoHarness<'_>, lost: NodeId) -> Result<(), Error> {
    let old = (0..NODES).map(NodeId).find(|node| *node != lost).unwrap_or(lost);
    let killed = harness.kill(&[old], &format!("node {}", old.0)).await?;
    harness.wait_for_progress().await?;
    let took = killed.elapsed().as_millis();
    harness.announce_leader().await?;
    writeln!(
        harness.out,
        "  A write succeeded {took} ms after the kill. A quorum needs both remaining nodes,\n  \
         which proves that node {} is voting again.",
        lost.0
    )?;
    harness.restart(&[old]).await
}

/// Rolls a store back to an earlier copy, as restoring a disk image would, and expects a refusal.
async fn restore_old_copy(harness: &mut DemoHarness<'_>, lost: NodeId) -> Result<(), Error> {
    let node = (0..NODES).map(NodeId).rfind(|node| *node != lost).unwrap_or(lost);
    let id = node.0;
    writeln!(harness.out, "  Killing node {id} and copying its store.")?;
    harness.cluster.keep_copy(node)?;
    harness.restart(&[node]).await?;
    // The copy is outdated only after the node has voted again, and its peers have seen that.
    harness.wait_for_acks(MESSAGES_AFTER_COPY).await?;
    let end = harness.acknowledged_end();
    harness.cluster.wait_for_catch_up(&[node], end, WAIT_TIMEOUT).await?;
    sleep(STEP_INTERVAL * 2).await;
    harness.kill(&[node], &format!("node {id} again")).await?;
    writeln!(harness.out, "  Restarting node {id} from the copy, which lacks its latest votes.")?;
    harness.cluster.roll_back(node)?;
    harness.cluster.start(node)?;
    let has_ended = || Ok(!harness.cluster.is_alive(node));
    wait_until("a node kept running on an outdated copy of its store", has_ended).await?;
    if harness.cluster.ended(node).and_then(|status| status.code()) != Some(DISK_STATUS) {
        return Err(harness.cluster.failure_of(node).into());
    }
    let log = harness.cluster.log(node);
    writeln!(harness.out, "  Node {id} detected the rollback and exited with this error:")?;
    writeln!(harness.out, "    {}", log.lines().last().unwrap_or_default())?;
    writeln!(harness.out, "  Erasing the outdated copy, and rebuilding node {id} from its peers.")?;
    harness.cluster.wipe(node)?;
    replace(harness, node).await
}
