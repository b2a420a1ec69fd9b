//! Tests data directories in which an old copy of the log is combined with newer snapshots, as
//! after a file backup is unpacked over them.

use std::fs;

use indelible::cluster::Cluster;
use indelible::internals::paxos::{self, Command};
use indelible::paxos::{NodeId, Record, Wal};
use indelible::storage::wal::Store;
use libtest_mimic::{Failed, Trial};

use crate::support::history::{self, PACE};
use crate::support::{Run, TestCluster, exit, options, test, until};

/// The slot that a snapshot must reach. Most slots below it hold messages written after the copy.
const SNAPSHOT_SLOT: u64 = 100;

pub(crate) fn tests() -> Vec<Trial> {
    vec![
        test("snapshots::old_logs::a_sole_member_uses_its_snapshot", sole_member),
        test("snapshots::old_logs::a_backup_recovers_from_old_logs_on_all_members", all_members),
        test("snapshots::old_logs::leader_logs_why_it_withholds_its_snapshot", withheld_snapshot),
    ]
}

/// Returns a stopped cluster whose logs are older than the messages in its snapshots.
async fn with_old_logs(members: u16) -> Result<TestCluster, Failed> {
    let nodes: Vec<NodeId> = (0..members).map(NodeId).collect();
    let mut cluster = TestCluster::running(members, &PACE).await?;
    cluster.send("before the copy\n")?;
    cluster.wait_for_id().await?;
    cluster.kill_all(&nodes);
    for node in &nodes {
        cluster.keep_copy(*node)?;
    }
    cluster.up().await?;
    write_until_snapshot(&cluster, &nodes, SNAPSHOT_SLOT).await?;
    cluster.kill_all(&nodes);
    for node in nodes {
        roll_back_log(&mut cluster, node)?;
    }
    Ok(cluster)
}

fn newest_snapshot(cluster: &TestCluster, node: NodeId) -> u64 {
    history::snapshots(&cluster.store(node)).into_iter().max().unwrap_or(0)
}

async fn write_until_snapshot(
    cluster: &TestCluster,
    nodes: &[NodeId],
    slot: u64,
) -> Result<(), Failed> {
    // A node skips a snapshot while it writes the previous one, so no fixed count is enough.
    until("the members have a snapshot", async || {
        cluster.send(&"after the copy\n".repeat(25))?;
        Ok(nodes.iter().all(|node| newest_snapshot(cluster, *node) >= slot))
    })
    .await
}

/// Replaces a store with its copy, but keeps the newer snapshots and history.
fn roll_back_log(cluster: &mut TestCluster, node: NodeId) -> Result<(), Failed> {
    let store = cluster.store(node);
    let newer = cluster.path(&format!("newer-{}", node.0));
    fs::rename(&store, &newer)?;
    cluster.roll_back(node)?;
    for directory in ["archive", "snapshots"] {
        fs::remove_dir_all(store.join(directory))?;
        fs::rename(newer.join(directory), store.join(directory))?;
    }
    Ok(())
}

/// Checks that a cluster has the messages of the snapshots, and accepts more.
fn check_messages(cluster: &TestCluster) -> Result<(), Failed> {
    cluster.send("after the recovery\n")?;
    let messages = cluster.command("chat --from=0").run()?.success()?;
    let recovered = messages.matches("after the copy").count() as u64;
    assert!(recovered >= SNAPSHOT_SLOT / 2, "{messages}");
    assert!(messages.contains("before the copy") && messages.contains("after the recovery"));
    Ok(())
}

/// Fails if the only member waits for a peer, or discards its snapshot.
async fn sole_member() -> Result<(), Failed> {
    let mut cluster = with_old_logs(1).await?;
    cluster.up().await?;
    check_messages(&cluster)
}

/// Fails if the members wait without a warning, or if starting them destroys the messages that only
/// their snapshots and archives have.
async fn all_members() -> Result<(), Failed> {
    let nodes = [0, 1, 2].map(NodeId);
    let mut old = with_old_logs(3).await?;
    for node in nodes {
        old.start(node)?;
    }
    for node in nodes {
        old.wait_for_log(node, "before the snapshot at slot").await?;
        old.wait_for_vote(node).await?;
    }
    old.kill_all(&nodes);

    let renamed = |it| Cluster { name: "restored".to_owned(), ..it }.with_all_services();
    let mut new = TestCluster::plaintext(options(1), renamed)?;
    let mut backup = old.offline("backup --from-store node-0 node-1 node-2 --to");
    backup.arg(new.path("backup")).run()?.fails(exit::USAGE, "--accept-loss")?;
    backup.arg("--accept-loss").run()?.fails(0, "logs end before the snapshot")?;
    new.wipe(NodeId(0))?;
    let restore = "restore backup --id=0 --ballast=0 --first-slot=1000000";
    new.on_store(NodeId(0), restore).run()?.success()?;
    new.expect_faults();
    new.up().await?;
    check_messages(&new)
}

/// Imitates a store of release 0.7.0 that has voted for all slots of its snapshot, but has not
/// marked them as decided. Fails if that node leads a stalled majority without logging the cause,
/// or if a node with an ordinary store logs the warning.
async fn withheld_snapshot() -> Result<(), Failed> {
    const WARNING: &str = "this leader cannot send its snapshot";
    let [lost, leader, lagging] = [0, 1, 2].map(NodeId);
    let mut cluster = TestCluster::running(3, &PACE).await?;
    cluster.wait_for_id().await?;
    cluster.kill_all(&[lagging]);
    let lagging_end = Store::open(&cluster.store(lagging))?.load()?.end();
    let old = until("only a snapshot can catch up the lagging member", async || {
        let next = newest_snapshot(&cluster, leader) + SNAPSHOT_SLOT;
        write_until_snapshot(&cluster, &[leader], next).await?;
        cluster.kill_all(&[leader]);
        let state = Store::open(&cluster.store(leader))?.load()?;
        let is_trimmed = state.trimmed() > lagging_end;
        if is_trimmed {
            cluster.keep_copy(leader)?;
        }
        cluster.start(leader)?;
        Ok(is_trimmed.then_some(state))
    })
    .await?;
    write_until_snapshot(&cluster, &[leader], old.end().0 + 1).await?;
    cluster.kill_all(&[lost, leader]);
    assert!([lost, leader].iter().all(|node| !cluster.log(*node).contains(WARNING)));

    roll_back_log(&mut cluster, leader)?;
    // The node never applies these commands, because its snapshot includes their slots.
    let commands =
        (old.end().0..newest_snapshot(&cluster, leader)).map(|_| Command::Noop).collect();
    let ballot = old.promised().ok_or("no promise")?;
    let votes = paxos::Run { ballot, after: old.end(), first: old.end(), commands };
    Store::open(&cluster.store(leader))?.commit(&[Record::Accepted(votes)])?;
    cluster.start(leader)?;
    cluster.start(lagging)?;
    cluster.wait_for_log(leader, WARNING).await
}
