//! Tests of the cluster id between nodes: its agreement, and twin clusters with a stale address.

use std::fs;

use indelible::paxos::NodeId;
use libtest_mimic::{Failed, Trial};

use crate::support::{TestCluster, test, until};

pub(crate) fn tests() -> Vec<Trial> {
    vec![
        test("membership::cluster_id::id_survives_replacing_all_stores", outlasts_all_stores),
        test("membership::cluster_id::stale_address_harms_neither_cluster", stale_address),
        test("membership::cluster_id::new_cluster_starts_despite_a_stale_address", founded_twin),
    ]
}

const ALL: [NodeId; 3] = [NodeId(0), NodeId(1), NodeId(2)];

/// The member whose address passes from one cluster to the other.
const MOVED: NodeId = NodeId(1);

const SETTLED: &str = "the cluster ID is ";

/// Waits until each member has logged the id this often, and returns the one id of all logs.
async fn settled_id(cluster: &TestCluster, times: [usize; 3]) -> Result<String, Failed> {
    let ids_of = |node| -> Vec<String> {
        let log = cluster.log(node);
        log.split(SETTLED).skip(1).map(|rest| rest.chars().take(32).collect()).collect()
    };
    let are_logged = async || Ok(ALL.map(|node| ids_of(node).len()) == times);
    until("the members log the id", are_logged).await?;
    let mut ids: Vec<String> = ALL.into_iter().flat_map(ids_of).collect();
    ids.dedup();
    assert_eq!(ids.len(), 1, "{ids:?}");
    Ok(ids.remove(0))
}

/// Fails if a replacement proposes an id of its own, or if a damaged file keeps a member out.
async fn outlasts_all_stores() -> Result<(), Failed> {
    let mut cluster = TestCluster::running(3, &[]).await?;
    let id = settled_id(&cluster, [1, 1, 1]).await?;
    for node in ALL {
        cluster.wipe(node)?;
        cluster.replace(node)?;
        cluster.wait_for_vote(node).await?;
    }
    cluster.kill(MOVED);
    fs::write(cluster.store(MOVED).join("cluster-id"), "damaged")?;
    cluster.start(MOVED)?;
    assert_eq!(settled_id(&cluster, [1, 2, 1]).await?, id);
    cluster.wait_for_vote(MOVED).await
}

/// Stops a member of `own`, and runs that member of `twin` at its address until the other members
/// of `own` have refused it.
async fn take_address(own: &mut TestCluster, twin: &mut TestCluster) -> Result<(), Failed> {
    own.kill(MOVED);
    twin.kill(MOVED);
    twin.set_flags_of(MOVED, &[&format!("--address={}", own.address(MOVED))]);
    twin.start(MOVED)?;
    for node in [NodeId(0), NodeId(2)] {
        own.wait_for_log(node, "cannot accept node 1: the peer belongs to a different").await?;
    }
    Ok(())
}

/// Restarts both clusters in order, with the right addresses. Each must have only its own lines.
async fn check_unharmed(clusters: [(&mut TestCluster, &str); 2]) -> Result<(), Failed> {
    let mut restarted = Vec::new();
    for (cluster, name) in clusters {
        for node in [NodeId(0), NodeId(2)] {
            assert!(cluster.is_alive(node), "{}", cluster.log(node));
        }
        cluster.kill_all(&ALL);
        cluster.set_flags_of(MOVED, &[]);
        restarted.push((cluster, name));
    }
    for (cluster, name) in restarted {
        cluster.up().await?;
        let chat = cluster.send(&format!("{name}\n"))?;
        assert!(chat.lines().all(|line| line.ends_with(name)), "{chat}");
    }
    Ok(())
}

/// The twin has the newer stores, so without the check it tells the members that they are replaced,
/// and they record its store. Fails if either side believes the other.
async fn stale_address() -> Result<(), Failed> {
    let mut own = TestCluster::by_addresses(3)?;
    own.up().await?;
    own.send("own\n")?;
    let mut twin = TestCluster::by_addresses(3)?;
    twin.up().await?;
    twin.send("twin\n")?;
    take_address(&mut own, &mut twin).await?;
    assert!(twin.is_alive(MOVED), "{}", twin.log(MOVED));
    check_unharmed([(&mut own, "own"), (&mut twin, "twin")]).await
}

/// Fails if the running cluster takes the new store for a replacement, or if its calls stop that
/// store or keep it from founding its own cluster.
async fn founded_twin() -> Result<(), Failed> {
    let mut own = TestCluster::by_addresses(3)?;
    own.up().await?;
    own.send("own\n")?;
    let own_id = settled_id(&own, [1, 1, 1]).await?;
    let mut twin = TestCluster::by_addresses(3)?;
    ALL.into_iter().try_for_each(|node| twin.wipe(node))?;
    twin.set_flags(&["--init", "--ballast=0"]);
    take_address(&mut own, &mut twin).await?;
    twin.start(NodeId(0))?;
    twin.start(NodeId(2))?;
    assert_ne!(settled_id(&twin, [1, 1, 1]).await?, own_id);
    check_unharmed([(&mut own, "own"), (&mut twin, "twin")]).await
}
