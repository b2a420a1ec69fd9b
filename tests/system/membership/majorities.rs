//! Tests of majorities around a reconfiguration: a bare majority goes on and can change the
//! members, and a majority of outdated stores stops.

use indelible::paxos::NodeId;
use indelible::tools::local::ports::Ports;
use libtest_mimic::{Failed, Trial};

use super::commands::output;
use crate::support::exit::DISK;
use crate::support::history::{ChatWriter, PACE};
use crate::support::{Child, TIMEOUT, TestCluster, isolation, test};

pub(super) fn tests() -> Vec<Trial> {
    vec![
        test("membership::majorities::a_member_that_missed_changes_completes_a_majority", missed),
        test("membership::majorities::two_dead_members_of_five_are_removed", two_dead),
        test("membership::majorities::outdated_stores_stop_at_the_first_contact", fork),
    ]
}

/// The node that joins a cluster of three.
const JOINER: NodeId = NodeId(3);

/// Starts [`JOINER`] with this command, at the first of these ports.
fn start(cluster: &TestCluster, line: &str, ports: &Ports) -> Result<Child, Failed> {
    let address = format!("--address={}", isolation::address(ports.port(0)));
    cluster.spawn(JOINER, cluster.on_store(JOINER, line).arg(address))
}

/// Lets [`JOINER`] join, and waits until it votes.
async fn join(cluster: &TestCluster, ports: &Ports) -> Result<Child, Failed> {
    let node = start(cluster, "join 3 --ballast=0", ports)?;
    cluster.wait_for_log(JOINER, "this node votes from slot ").await?;
    Ok(node)
}

/// Removes a member, and retries while the cluster is not ready for that. Returns the advice.
async fn remove(cluster: &TestCluster, id: u16) -> Result<String, Failed> {
    Ok(cluster.when_available(&format!("remove {id}")).await?.fails(0, "")?.err)
}

/// Node 2 is down while 3 joins and 0 is removed. Then 1 dies, and 2 returns.
///
/// Fails if a node that waits for its rollback check ignores the pre-vote request of an unknown
/// node.
async fn missed() -> Result<(), Failed> {
    let mut cluster = TestCluster::running(3, &PACE).await?;
    ChatWriter::new(&cluster).say(1, 16).await?;
    cluster.kill(NodeId(2));
    let ports = Ports::reserve(1)?;
    let _running = join(&cluster, &ports).await?;
    remove(&cluster, 0).await?;
    cluster.kill_all(&[NodeId(0), NodeId(1)]);
    cluster.start(NodeId(2))?;
    ChatWriter::new(&cluster).say(1, 16).await
}

/// Fails if a member that has not connected since the leader started blocks the first change.
async fn two_dead() -> Result<(), Failed> {
    let mut cluster = TestCluster::running(5, &PACE).await?;
    ChatWriter::new(&cluster).say(1, 16).await?;
    cluster.kill_all(&[0, 1, 2, 3, 4].map(NodeId));
    (0..3).try_for_each(|id| cluster.start(NodeId(id)))?;
    ChatWriter::new(&cluster).say(1, 16).await?;
    remove(&cluster, 3).await?;
    remove(&cluster, 4).await?;
    cluster.kill(NodeId(0));
    ChatWriter::new(&cluster).say(1, 16).await
}

/// An old image of node 1 and the store of the removed node 0 acknowledge more lines than the
/// cluster has. Then the members 2 and 3 return.
///
/// Fails if the two go on, if a member learns their lines, or if `remove` does not advise wiping.
async fn fork() -> Result<(), Failed> {
    let mut cluster = TestCluster::running(3, &PACE).await?;
    let [zero, one, two] = [0, 1, 2].map(NodeId);
    ChatWriter::new(&cluster).say(1, 16).await?;
    cluster.kill_all(&[zero, one]);
    cluster.keep_copy(one)?;
    cluster.start(one)?;
    // `join` gives up after a few seconds without a leader.
    cluster.ready(TIMEOUT).await?;
    let ports = Ports::reserve(1)?;
    let running = join(&cluster, &ports).await?;
    let advice = remove(&cluster, 0).await?;
    assert!(advice.contains("Wipe the store of node 0"), "{advice}");
    // Nodes 2 and 3 have all slots once they have decided one without node 1.
    cluster.kill(one);
    ChatWriter::new(&cluster).say(1, 16).await?;
    cluster.kill(two);
    drop(running);

    cluster.roll_back(one)?;
    [zero, one].into_iter().try_for_each(|node| cluster.start(node))?;
    // A session of this process would start from the later members, which lack node 0.
    cluster.send(&"outdated\n".repeat(30))?;

    cluster.start(two)?;
    let _running = start(&cluster, "node --id=3", &ports)?;
    let (status, line) = cluster.wait_for_exit(one).await?;
    assert!(status == DISK && line.contains("`indelible replace 1 "), "{status}: {line}");
    cluster.wait_for_exit(zero).await?;
    ChatWriter::new(&cluster).say(1, 16).await?;
    let room = output(&cluster, "chat --name ann").await?;
    assert_eq!(room.lines().count(), 3, "{room}");
    Ok(())
}
