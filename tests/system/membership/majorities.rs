//! Tests of majorities around a reconfiguration: a bare majority goes on and can change the
//! members, and a majority of outdated stores stops.

use indelible::paxos::NodeId;
use indelible::tools::local::ports::Ports;
use libtest_mimic::{Failed, Trial};

use super::output;
use crate::history::{PACE, Teller};
use crate::support::exit::DISK;
use crate::support::{Child, TestCluster, test};

pub(super) fn tests() -> Vec<Trial> {
    vec![
        test("membership::a_member_that_missed_changes_completes_a_majority", missed),
        test("membership::two_dead_members_of_five_are_removed", two_dead),
        test("membership::outdated_stores_stop_at_the_first_contact", fork),
    ]
}

/// The node that joins a cluster of three.
const JOINER: NodeId = NodeId(3);

/// Starts [`JOINER`] with this command, at the first of these ports.
fn start(rig: &TestCluster, line: &str, ports: &Ports) -> Result<Child, Failed> {
    let address = format!("--address=127.0.0.1:{}", ports.port(0));
    rig.spawn(JOINER, rig.on_store(JOINER, line).arg(address))
}

/// Lets [`JOINER`] join, and waits until it votes.
async fn join(rig: &TestCluster, ports: &Ports) -> Result<Child, Failed> {
    let node = start(rig, "join 3 --ballast=0", ports)?;
    rig.wait_for_log(JOINER, "this node votes from slot ").await?;
    Ok(node)
}

/// Removes a member, and retries while the cluster is not ready for that. Returns the advice.
async fn remove(rig: &TestCluster, id: u16) -> Result<String, Failed> {
    Ok(rig.when_available(&format!("remove {id}")).await?.fails(0, "")?.err)
}

/// Node 2 is down while 3 joins and 0 is removed. Then 1 dies, and 2 returns.
///
/// Fails if a node that waits for its rollback check ignores the canvass of a node that it does not
/// know.
async fn missed() -> Result<(), Failed> {
    let mut rig = TestCluster::running(3, &PACE).await?;
    Teller::new(&rig).say(1, 16).await?;
    rig.kill(NodeId(2));
    let ports = Ports::reserve(1)?;
    let _running = join(&rig, &ports).await?;
    remove(&rig, 0).await?;
    rig.kill_all(&[NodeId(0), NodeId(1)]);
    rig.start(NodeId(2))?;
    Teller::new(&rig).say(1, 16).await
}

/// Fails if a member that has not connected since the leader started blocks the first change.
async fn two_dead() -> Result<(), Failed> {
    let mut rig = TestCluster::running(5, &PACE).await?;
    Teller::new(&rig).say(1, 16).await?;
    rig.kill_all(&[0, 1, 2, 3, 4].map(NodeId));
    (0..3).try_for_each(|id| rig.start(NodeId(id)))?;
    Teller::new(&rig).say(1, 16).await?;
    remove(&rig, 3).await?;
    remove(&rig, 4).await?;
    rig.kill(NodeId(0));
    Teller::new(&rig).say(1, 16).await
}

/// An old image of node 1 and the store of the removed node 0 acknowledge more lines than the
/// cluster has. Then the members 2 and 3 return.
///
/// Fails if the two go on, if a member learns their lines, or if `remove` does not advise wiping.
async fn fork() -> Result<(), Failed> {
    let mut rig = TestCluster::running(3, &PACE).await?;
    let [zero, one, two] = [0, 1, 2].map(NodeId);
    Teller::new(&rig).say(1, 16).await?;
    rig.kill_all(&[zero, one]);
    rig.keep_copy(one)?;
    rig.start(one)?;
    let ports = Ports::reserve(1)?;
    let running = join(&rig, &ports).await?;
    let advice = remove(&rig, 0).await?;
    assert!(advice.contains("Wipe the store of node 0"), "{advice}");
    // Nodes 2 and 3 have all slots once they have decided one without node 1.
    rig.kill(one);
    Teller::new(&rig).say(1, 16).await?;
    rig.kill(two);
    drop(running);

    rig.roll_back(one)?;
    [zero, one].into_iter().try_for_each(|node| rig.start(node))?;
    // A session of this process would start from the later members, which lack node 0.
    rig.send(&"outdated\n".repeat(30))?;

    rig.start(two)?;
    let _running = start(&rig, "node --id=3", &ports)?;
    let (status, line) = rig.wait_for_exit(one).await?;
    assert!(status == DISK && line.contains("`indelible replace 1 "), "{status}: {line}");
    rig.wait_for_exit(zero).await?;
    Teller::new(&rig).say(1, 16).await?;
    let room = output(&rig, "chat --name ann").await?;
    assert_eq!(room.lines().count(), 3, "{room}");
    Ok(())
}
