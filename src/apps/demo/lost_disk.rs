//! The demonstration of damaged and lost disks. The members repair each other's history. One
//! rejoins on an empty store without breaking its earlier Paxos promises. A store that was rolled
//! back to an old copy is refused.

use std::io::Write;
use std::time::{Duration, Instant};

use tokio::time::sleep;

use super::harness::{CLIENTS, DemoHarness, WAIT_TIMEOUT, wait_until};
use super::kill::prove;
use super::{Error, Options, damaged_disks, refuted};
use crate::paxos::NodeId;
use crate::tools::local::LocalCluster;
use crate::wire::drop::Loss;

/// The number of replicas. With one of three dead, a quorum needs both remaining replicas.
const NODES: u16 = 3;

/// Time for which the clients send messages between two steps of the demo.
const STEP_INTERVAL: Duration = Duration::from_millis(1000);

/// Runs the demo and describes it on `out`. Must run on the main thread, inside a `LocalSet`.
///
/// # Errors
///
/// If the cluster cannot be created or does not recover, or if the final audit fails.
pub async fn play(options: &Options, out: &mut impl Write) -> Result<(), Error> {
    let cluster = LocalCluster::format(options.local(NODES))?;
    writeln!(out, "{NODES} replicas start, each a process with a ledger of its own.")?;
    writeln!(out, "{CLIENTS} clients send messages; each waits for its answer.\n")?;
    let flags = vec![damaged_disks::FLAG.to_owned()];
    let mut harness = DemoHarness::open(cluster, flags, Loss::default(), out).await?;
    damaged_disks::flip_bits(&mut harness, &options.program).await?;
    let lost = lose_the_leaders_disk(&mut harness).await?;
    kill_original_member(&mut harness, lost).await?;
    restore_old_copy(&mut harness, lost).await?;
    prove(harness, &options.program).await
}

/// Wipes the leader's store, and replaces that member with an empty store at another port.
async fn lose_the_leaders_disk(harness: &mut DemoHarness<'_>) -> Result<NodeId, Error> {
    let Some(leader) = harness.cluster.leader().await else { return Err(refuted("nobody leads")) };
    harness.kill(&[leader], "It leads, and its disk is lost: the store is removed").await?;
    harness.cluster.wipe(leader)?;
    let took = harness.wait_for_progress().await?;
    writeln!(harness.out, "  The others elected another and went on after {took:.0?}.")?;
    sleep(STEP_INTERVAL).await;
    harness.cluster.relocate(leader)?;
    let id = leader.0;
    writeln!(
        harness.out,
        "`indelible replace {id} -f FILE --store DIR` starts it again, on an empty store, at \
         another port.\n  It does not vote: it asks both others what they have promised and \
         accepted,\n  and fetches what is decided."
    )?;
    replace(harness, leader).await?;
    Ok(leader)
}

/// Replaces a member, and reports when it votes again.
async fn replace(harness: &mut DemoHarness<'_>, node: NodeId) -> Result<(), Error> {
    let started = Instant::now();
    harness.replace(node)?;
    loop {
        if !harness.cluster.is_alive(node) || started.elapsed() > WAIT_TIMEOUT {
            return Err(refuted(format!("replica {} does not vote again", node.0)));
        }
        // Clients must get answers meanwhile, so a replacement must not block the others.
        harness.wait_for_progress().await?;
        let status = harness.cluster.status(node).await;
        if let Some(status) = status.filter(|status| status.votes) {
            let (id, decided, took) = (node.0, status.decided, started.elapsed());
            writeln!(
                harness.out,
                "  Replica {id} votes again after {took:.0?}: it knows what is decided in \
                 {decided} slots, and what the\n  others accepted above."
            )?;
            return Ok(());
        }
    }
}

/// Kills a replica that never lost its disk. Then every decision needs the replaced replica.
async fn kill_original_member(harness: &mut DemoHarness<'_>, lost: NodeId) -> Result<(), Error> {
    let old = (0..NODES).map(NodeId).find(|node| *node != lost).unwrap_or(lost);
    harness.kill(&[old], "Two are left, and one of them was replaced").await?;
    let took = harness.wait_for_progress().await?;
    writeln!(harness.out, "  They went on after {took:.0?}: the replaced one carries the quorum.")?;
    harness.print_leader().await?;
    harness.restart(&[old]).await
}

/// Rolls a store back to an earlier copy, as restoring a disk image would, and expects a refusal.
async fn restore_old_copy(harness: &mut DemoHarness<'_>, lost: NodeId) -> Result<(), Error> {
    let node = (0..NODES).map(NodeId).rfind(|node| *node != lost).unwrap_or(lost);
    let id = node.0;
    writeln!(harness.out, "\nReplica {id} is killed, its store copied, and it goes on.")?;
    harness.cluster.keep_copy(node)?;
    harness.restart(&[node]).await?;
    sleep(STEP_INTERVAL * 2).await;
    harness.kill(&[node], "Its store is set back to the copy, and it is started").await?;
    harness.cluster.roll_back(node)?;
    harness.cluster.start(node)?;
    let has_ended = || Ok(!harness.cluster.is_alive(node));
    wait_until("a store that was set back was not refused", has_ended).await?;
    let log = harness.cluster.log(node);
    let last_line = log.lines().last().unwrap_or_default();
    if !last_line.contains("so this node must not vote") {
        return Err(refuted(format!("it should have told what it forgot, but said: {last_line}")));
    }
    writeln!(harness.out, "  {last_line}")?;
    writeln!(harness.out, "Its folder is removed, and it is replaced.")?;
    harness.cluster.wipe(node)?;
    replace(harness, node).await
}
