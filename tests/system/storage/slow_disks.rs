//! Tests of nodes whose syncs are slow or hang. `support/faults.c` injects these faults.

use std::fs;
use std::time::Duration;

use indelible::client::Client;
use indelible::cluster::Cluster;
use indelible::internals::services::chat::Message;
use indelible::paxos::NodeId;
use libtest_mimic::{Failed, Trial};
use tempfile::TempDir;
use tokio::time::timeout;

use crate::support::faults::preloading;
use crate::support::need::Need;
use crate::support::{TIMEOUT, TestCluster, data, options, test_if, until};

pub(crate) fn tests() -> Vec<Trial> {
    let gcc = &[Need::Program("gcc")];
    vec![
        test_if("storage::slow_disks::followers_decide_without_the_leaders_disk", gcc, || {
            hanging_leader(&[])
        }),
        test_if("storage::slow_disks::followers_decide_without_the_leaders_sled", gcc, || {
            hanging_leader(&["--commit=sled"])
        }),
        test_if("storage::slow_disks::a_leader_with_a_slow_disk_hands_over", gcc, slow_leader),
        test_if("storage::slow_disks::slow_disks_elect_a_leader", gcc, election),
        test_if("storage::slow_disks::a_vote_waits_for_its_fsync", gcc, hanging_followers),
    ]
}

const LEADER: NodeId = NodeId(0);

/// Three nodes whose disk faults are switched on by files in a folder.
struct Faulty {
    cluster: TestCluster,
    client: Client,
    faults: TempDir,
}

impl Faulty {
    /// Starts the nodes, and makes node 0 the leader.
    async fn start(election: Duration, flags: &[&str]) -> Result<Faulty, Failed> {
        let faults = data()?;
        let enter = preloading(&faults)?;
        let mut cluster =
            TestCluster::wrapped(options(3), enter, |cluster| Cluster { election, ..cluster })?;
        cluster.set_flags(flags);
        cluster.expect_faults();
        cluster.up_led_by_first().await?;
        let client = Client::connect(cluster.cluster());
        let faulty = Faulty { cluster, client, faults };
        faulty.write(TIMEOUT).await?;
        Ok(faulty)
    }

    fn inject(&self, node: NodeId, fault: &str) -> Result<(), Failed> {
        Ok(fs::write(self.faults.path().join(format!("{}-{fault}", node.0)), "")?)
    }

    async fn write(&self, limit: Duration) -> Result<(), Failed> {
        let ticket = self.client.submit(Message { sender: "a".into(), text: "b".into() }.encode());
        timeout(limit, ticket.await?.reply()).await??;
        Ok(())
    }
}

/// Fails if the event loop waits for a commit, or if the leader's vote counts before it is durable.
async fn hanging_leader(flags: &[&str]) -> Result<(), Failed> {
    // This long timeout rules out elections and handovers, and a hanging node is not declared dead.
    let mut faulty = Faulty::start(Duration::from_secs(20), flags).await?;
    // Promises and new peers are barriers, and a node would wait for their commits.
    until("the leader knows both followers", async || {
        Ok(faulty.cluster.status(LEADER).await.is_some_and(|status| status.stores.len() >= 2))
    })
    .await?;
    faulty.inject(LEADER, "hang")?;
    for _ in 0..10 {
        faulty.write(TIMEOUT).await?;
    }
    timeout(TIMEOUT, faulty.client.query("".into())).await??;
    assert_eq!(faulty.cluster.leader().await, Some(LEADER));
    faulty.cluster.kill(NodeId(2));
    assert!(faulty.write(Duration::from_millis(500)).await.is_err(), "only one disk has it");
    fs::remove_file(faulty.faults.path().join("0-hang"))?;
    faulty.write(TIMEOUT).await
}

/// Fails if a follower votes without an fsync. `master::commit` checks `--commit sled`.
async fn hanging_followers() -> Result<(), Failed> {
    let faulty = Faulty::start(Duration::from_secs(5), &[]).await?;
    faulty.inject(NodeId(1), "hang")?;
    faulty.inject(NodeId(2), "hang")?;
    assert!(faulty.write(Duration::from_secs(1)).await.is_err(), "only one disk has it");
    for file in ["1-hang", "2-hang"] {
        fs::remove_file(faulty.faults.path().join(file))?;
    }
    faulty.write(TIMEOUT).await
}

/// Fails if a leader stays although its commits end long after their decisions.
async fn slow_leader() -> Result<(), Failed> {
    // A disk counts as slow only if it takes several times as long as a decision. The delay must
    // therefore dwarf the followers' latency on a busy machine, yet stay below the election timeout.
    let mut faulty = Faulty::start(Duration::from_secs(3), &[]).await?;
    faulty.inject(LEADER, "very-slow")?;
    until("another node leads", async || {
        faulty.write(TIMEOUT).await?;
        Ok(faulty.cluster.leader().await.is_some_and(|leader| leader != LEADER))
    })
    .await?;
    faulty.cluster.wait_for_log(LEADER, "because this node's disk is much slower").await
}

/// Fails if a campaign ends before the four syncs of its two promises, which take 600 ms here.
async fn election() -> Result<(), Failed> {
    let mut faulty = Faulty::start(Duration::from_millis(400), &[]).await?;
    for node in (0..3).map(NodeId) {
        faulty.inject(node, "slow")?;
    }
    let leader = faulty.cluster.leader().await.unwrap_or(LEADER);
    faulty.cluster.kill(leader);
    faulty.write(TIMEOUT).await
}
