//! Tests data directories in which an old copy of the log is combined with newer snapshots, as
//! after a file backup is unpacked over them.

use std::fs;

use indelible::cluster::Cluster;
use indelible::paxos::NodeId;
use libtest_mimic::{Failed, Trial};

use crate::support::history::{self, PACE};
use crate::support::{Run, TestCluster, options, test, until};

/// The slot that a snapshot must reach. Most slots below it hold messages written after the copy.
const SNAPSHOT_SLOT: u64 = 100;

pub(crate) fn tests() -> Vec<Trial> {
    vec![
        test("snapshots::old_logs::a_sole_member_uses_its_snapshot", sole_member),
        test("snapshots::old_logs::a_backup_recovers_from_old_logs_on_all_members", all_members),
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
    let has_snapshot = |node: &NodeId| {
        history::snapshots(&cluster.store(*node)).iter().any(|slot| *slot >= SNAPSHOT_SLOT)
    };
    // A node skips a snapshot while it writes the previous one, so no fixed count is enough.
    until("all members have a snapshot", async || {
        cluster.send(&"after the copy\n".repeat(25))?;
        Ok(nodes.iter().all(has_snapshot))
    })
    .await?;
    cluster.kill_all(&nodes);

    for node in nodes {
        let store = cluster.store(node);
        let newer = cluster.path(&format!("newer-{}", node.0));
        fs::rename(&store, &newer)?;
        cluster.roll_back(node)?;
        for directory in ["archive", "snapshots"] {
            fs::remove_dir_all(store.join(directory))?;
            fs::rename(newer.join(directory), store.join(directory))?;
        }
    }
    Ok(cluster)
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
    backup.arg(new.path("backup")).run()?.fails(0, "logs end before the snapshot")?;
    new.wipe(NodeId(0))?;
    let restore = "restore backup --id=0 --ballast=0 --first-slot=1000000";
    new.on_store(NodeId(0), restore).run()?.success()?;
    new.expect_faults();
    new.up().await?;
    check_messages(&new)
}
