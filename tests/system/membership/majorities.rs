//! Tests of majorities around a reconfiguration: a bare majority goes on and can change the
//! members, and a majority of outdated stores stops.

use std::fs;

use indelible::internals::tools::local::Ports;
use indelible::paxos::NodeId;
use libtest_mimic::{Failed, Trial};
use rustix::fs::{CWD, RenameFlags, renameat_with};

use super::commands::output;
use crate::support::exit::DISK;
use crate::support::history::{ChatWriter, PACE};
use crate::support::{Child, TIMEOUT, TestCluster, isolation, test};

pub(super) fn tests() -> Vec<Trial> {
    vec![
        test("membership::majorities::a_member_that_missed_changes_completes_a_majority", missed),
        test("membership::majorities::two_dead_members_of_five_are_removed", two_dead),
        test("membership::majorities::outdated_stores_stop_at_the_first_contact", fork),
        test("membership::majorities::a_stale_clone_stops_alone", stale_clone),
        test("membership::majorities::two_old_copies_exit_without_advising_replace", old_images),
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
    cluster.wait_for_log(JOINER, "this node is now a voting member (promoted at slot ").await?;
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

/// Runs copies of the stores of `copied` alone, with `on_copies` writes, and then the true stores
/// of all three members, with `on_members` writes. Returns the running members.
async fn with_forked_copies(
    copied: &[NodeId],
    on_copies: usize,
    on_members: usize,
) -> Result<TestCluster, Failed> {
    let all = [0, 1, 2].map(NodeId);
    let mut cluster = TestCluster::running(3, &[]).await?;
    cluster.send("common\n")?;
    cluster.wait_for_id().await?;
    cluster.kill_all(&all);
    for node in copied {
        cluster.keep_copy(*node)?;
        cluster.start(*node)?;
    }
    // One call for each line, so that each costs a vote.
    (0..on_copies).try_for_each(|_| cluster.send("on copies\n").map(drop))?;
    cluster.kill_all(copied);
    for node in copied {
        fs::rename(cluster.store(*node), cluster.path(&format!("fork-{}", node.0)))?;
        cluster.roll_back(*node)?;
    }
    cluster.up().await?;
    for node in all {
        cluster.wait_for_vote(node).await?;
    }
    (0..on_members).try_for_each(|_| cluster.send("on members\n").map(drop))?;
    Ok(cluster)
}

/// Exchanges the store of a node with its forked copy.
fn swap_stores(cluster: &mut TestCluster, node: NodeId) -> Result<(), Failed> {
    cluster.kill(node);
    let fork = cluster.path(&format!("fork-{}", node.0));
    Ok(renameat_with(CWD, cluster.store(node), CWD, fork, RenameFlags::EXCHANGE)?)
}

/// Fails if a member stops for the fork check of a store that it can prove outdated.
async fn stale_clone() -> Result<(), Failed> {
    let [zero, one, two] = [0, 1, 2].map(NodeId);
    let mut cluster = with_forked_copies(&[one, two], 1, 30).await?;
    swap_stores(&mut cluster, two)?;
    for _ in 0..3 {
        cluster.start(two)?;
        let (status, line) = cluster.wait_for_exit(two).await?;
        assert!(status == DISK && line.contains("must not vote"), "{status}: {line}");
        cluster.send("after\n")?;
        assert!(cluster.ended(zero).is_none() && cluster.ended(one).is_none());
    }
    Ok(())
}

/// The images have cast more votes than they had lost. Fails if they go on, if they advise
/// `replace`, or if the restart that they do advise loses or mixes lines.
async fn old_images() -> Result<(), Failed> {
    let [zero, one, two] = [0, 1, 2].map(NodeId);
    let mut cluster = with_forked_copies(&[zero, one], 30, 3).await?;
    // Node 2 must have the lines on its disk: it votes for this one after them.
    cluster.kill(zero);
    cluster.send("on members\n")?;
    cluster.kill_all(&[one, two]);
    for node in [zero, one] {
        swap_stores(&mut cluster, node)?;
        cluster.start(node)?;
    }
    cluster.send("on copies\n")?;
    cluster.start(two)?;
    for node in [zero, one] {
        let (status, line) = cluster.wait_for_exit(node).await?;
        assert!(cluster.log(node).contains("running as node 2 reported votes or decisions that"));
        let is_neutral = line.contains("`indelible audit ") && !line.contains("replace");
        assert!(status == DISK && is_neutral, "{status}: {line}");
    }
    for node in [zero, one] {
        swap_stores(&mut cluster, node)?;
        cluster.start(node)?;
    }
    cluster.wait_for_vote(two).await?;
    let room = output(&cluster, "chat --name ann").await?;
    assert!(room.matches("on members").count() == 4 && !room.contains("on copies"), "{room}");
    Ok(())
}
