//! Test of random kills while messages flow, with a proof from the disks.
//!
//! At least one request is unanswered at each kill (SIGKILL). At the end the test compares the
//! replicas' logs, kills every server, and reads the stores offline. Each acknowledged message must
//! appear exactly once, at its slot, on a majority of the disks and in its client's order. Nodes
//! that have applied the same slots must have equal states.
//!
//! The test fails if the Persister does not commit, if a session applies a request twice, or if an
//! acceptor forgets its promise at a restart.

use std::time::Duration;

use fastrand::Rng;
use indelible::internals::tools::load::Storm;
use indelible::internals::tools::local::LocalCluster;
use indelible::paxos::NodeId;
use libtest_mimic::{Failed, Trial};

use crate::support::{TIMEOUT, TestCluster, final_checks, scale, test};

pub(crate) fn tests() -> Vec<Trial> {
    vec![
        test("consensus::random_kills::nothing_acknowledged_is_lost", || kills(&[])),
        test("consensus::random_kills::nothing_acknowledged_is_lost_with_commits_in_sled", || {
            kills(&["--commit=sled"])
        }),
    ]
}

#[derive(Debug, Default)]
struct Hits {
    kills: u32,
    leader: u32,
    majority: u32,
}

async fn kills(flags: &[&str]) -> Result<(), Failed> {
    let mut rng = Rng::with_seed(scale::seed());
    let mut cluster = TestCluster::running(5, flags).await?;
    let storm = Storm::start(cluster.cluster(), 4);
    let mut hits = Hits::default();
    while hits.kills < scale::kills() {
        storm.next(TIMEOUT).await.ok_or("no answer came any more")?;
        tokio::time::sleep(Duration::from_millis(rng.u64(0..150))).await;
        let leader = cluster.wait_for_leader().await?;
        let victims = choose(&mut cluster, leader, hits.kills, &mut rng);
        while storm.unacknowledged() == 0 {
            tokio::time::sleep(Duration::from_micros(100)).await;
        }
        cluster.kill_all(&victims);
        hits.kills += 1;
        hits.leader += u32::from(victims.contains(&leader));
        hits.majority += u32::from(victims.len() >= 3);
        if victims.len() < 3 && rng.bool() {
            storm.next(TIMEOUT).await.ok_or("a majority did not go on")?;
        }
        cluster.restart(&victims).await?;
    }
    final_checks::prove(storm, &mut cluster, TIMEOUT).await?;
    eprintln!("kills: {hits:?}");
    assert!(hits.leader * 4 >= hits.kills, "too few kills hit the leader: {hits:?}");
    assert!(hits.majority * 4 >= hits.kills, "too few kills took the majority: {hits:?}");
    Ok(())
}

/// Selects the nodes to kill. Half of the kills hit a majority, and at least half hit the leader.
fn choose(cluster: &mut LocalCluster, leader: NodeId, kill: u32, rng: &mut Rng) -> Vec<NodeId> {
    let mut nodes = cluster.alive();
    rng.shuffle(&mut nodes);
    if (kill / 2).is_multiple_of(2) {
        nodes.sort_by_key(|node| *node != leader);
    }
    let count = if kill.is_multiple_of(2) { rng.usize(3..=5) } else { rng.usize(1..=2) };
    nodes.truncate(count);
    nodes
}
