//! Tests of a flipped bit in a node's memory, which makes its state differ from the others.
//!
//! At the next checkpoint the nodes compare hashes of their states. A node whose hash has no
//! majority ends with status 70, and its last line names the slots. The other nodes go on and name
//! the failed one.
//!
//! The tests fail if hashes are not compared, if a part of the state is not in the hash, if a node
//! stops without a message, or if a restarted node trusts a wrong snapshot.

use indelible::cluster::Service;
use indelible::internals::tools::load::Storm;
use indelible::internals::tools::local::Options;
use indelible::paxos::NodeId;
use libtest_mimic::{Failed, Trial};

use crate::support::final_checks::{more, prove};
use crate::support::history::{self, ChatWriter, PACE};
use crate::support::{Run, TIMEOUT, TestCluster, only, options, test, until};

pub(crate) fn tests() -> Vec<Trial> {
    vec![
        test("consensus::divergence::one_of_three_ends_and_comes_back", || some(3, &[2])),
        test("consensus::divergence::two_of_five_that_differ_from_each_other_end", || {
            some(5, &[3, 4])
        }),
        test("consensus::divergence::a_leader_and_a_follower_of_five_end", || some(5, &[0, 4])),
        test("consensus::divergence::where_all_differ_all_end", all_differ),
        test("consensus::divergence::a_wrong_snapshot_ends_it_again", wrong_snapshot),
        test("consensus::divergence::a_transfer_that_keeps_failing_is_reported", failing_transfer),
    ]
}

/// The slot at which the bit flips, about halfway between two checkpoints.
const AT: u64 = 1_515;

const CLIENTS: usize = 8;

const SOFTWARE: i32 = 70;

/// A minority of the nodes diverges, each to a different state. The leader may be among them.
async fn some(nodes: u16, corrupt: &[u16]) -> Result<(), Failed> {
    let mut cluster = formatted(nodes)?;
    let corrupt: Vec<NodeId> = corrupt.iter().copied().map(NodeId).collect();
    let storm = start_diverging(&mut cluster, &corrupt, &[]).await?;
    for node in &corrupt {
        ends(&mut cluster, *node).await?;
    }
    more(&storm, 500, TIMEOUT).await?;
    let others = cluster.alive();
    assert_eq!(others.len(), usize::from(nodes) - corrupt.len(), "the others go on");
    let has_led =
        |node: &NodeId| cluster.log(*node).contains("this node became the leader in view");
    for (other, node) in others.iter().flat_map(|it| corrupt.iter().map(move |of| (*it, of))) {
        let report = format!("node {} has diverged from the majority", node.0);
        let reports = || cluster.log(other).matches(&report).count();
        // Hashes travel through the leader. One that has diverged may end before it passes them on.
        if !corrupt.iter().any(|it| it != node && has_led(it)) {
            until(&format!("{other} names {node}"), async || Ok(reports() > 0))
                .await
                .map_err(|failed| cluster.with_log(other, &failed))?;
        }
        assert!(reports() <= 1, "{other} names {node} again:\n{}", cluster.log(other));
    }
    // The diverged nodes can recover, because snapshots and logs are from before the fault.
    cluster.start_all()?;
    prove(storm, &mut cluster, TIMEOUT).await?;
    Ok(())
}

/// Three nodes diverge to three different states, so no state has a majority.
async fn all_differ() -> Result<(), Failed> {
    let mut cluster = formatted(3)?;
    let all = [NodeId(0), NodeId(1), NodeId(2)];
    let storm = start_diverging(&mut cluster, &all, &[]).await?;
    for node in all {
        ends(&mut cluster, node).await?;
    }
    cluster.start_all()?;
    prove(storm, &mut cluster, TIMEOUT).await?;
    Ok(())
}

/// A snapshot already contains the wrong state, so the restarted node ends again at once.
async fn wrong_snapshot() -> Result<(), Failed> {
    let mut cluster = formatted(3)?;
    let storm = start_diverging(&mut cluster, &[NodeId(2)], &PACE).await?;
    ends(&mut cluster, NodeId(2)).await?;
    cluster.start(NodeId(2))?;
    ends(&mut cluster, NodeId(2)).await?;
    more(&storm, 100, TIMEOUT).await?;
    assert_eq!(cluster.alive(), [NodeId(0), NodeId(1)]);
    Ok(())
}

/// A member diverges, and needs a transfer before the next checkpoint. No history of a peer
/// continues its own. Fails if it fetches and discards them in silence.
async fn failing_transfer() -> Result<(), Failed> {
    let node = NodeId(2);
    let options = Options { allow_faults: true, ..options(3) };
    // In a chat, the slot of the fault holds a line.
    let mut cluster = TestCluster::new(options, only(Service::Chat))?;
    cluster.set_flags(&[&PACE[..], &["--corrupt-at=30"]].concat());
    cluster.start(node)?;
    cluster.set_flags(&PACE);
    cluster.up().await?;
    let mut writer = ChatWriter::new(&cluster);
    // In step with the others, so that no transfer takes the member past the fault.
    while history::snapshots(&cluster.store(node)).len() < 2 {
        writer.say(10, 100).await?;
        cluster.ready(TIMEOUT).await?;
    }
    cluster.kill(node);
    let end = history::end(&mut cluster).await;
    while cluster.statuses().await.iter().flatten().any(|status| status.trimmed <= end) {
        writer.say(25, 100).await?;
    }
    cluster.start(node)?;
    cluster.wait_for_log(node, "state transfers keep failing").await?;
    until("the alert", async || {
        let output = cluster.command("status --check").run()?;
        Ok(output.status == 1 && output.out.contains("node 2 cannot catch up"))
    })
    .await
}

fn formatted(nodes: u16) -> Result<TestCluster, Failed> {
    TestCluster::new(Options { allow_faults: true, ..options(nodes) }, |cluster| cluster)
}

/// Starts a cluster under load in which these nodes will diverge.
async fn start_diverging(
    cluster: &mut TestCluster,
    corrupt: &[NodeId],
    flags: &[&str],
) -> Result<Storm, Failed> {
    let flip = format!("--corrupt-at={AT}");
    cluster.set_flags(&[flags, &[flip.as_str()]].concat());
    for node in corrupt {
        cluster.start(*node)?;
    }
    cluster.set_flags(flags);
    cluster.up().await?;
    Ok(Storm::start(cluster.cluster(), CLIENTS))
}

/// Waits until the node ends, and checks that it names the slots between which it diverged.
async fn ends(cluster: &mut TestCluster, node: NodeId) -> Result<(), Failed> {
    let (status, last) = cluster.wait_for_exit(node).await?;
    assert_eq!(status, SOFTWARE, "{node}:\n{}", cluster.log(node));
    let (from, to) = slots(&last).ok_or_else(|| format!("{node} names no slots: {last}"))?;
    assert!((from..to).contains(&AT), "{node} names slots {from}..{to}, the fault was at {AT}");
    assert!(last.contains("replace the node"), "and what to do: {last}");
    Ok(())
}

/// Returns the slots that a line names, as in `diverged in slots 1000..2000: ...`.
fn slots(line: &str) -> Option<(u64, u64)> {
    let (_, rest) = line.split_once("diverged in slots ")?;
    let (from, rest) = rest.split_once("..")?;
    let (to, _) = rest.split_once(':')?;
    Some((from.parse().ok()?, to.parse().ok()?))
}
