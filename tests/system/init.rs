//! Tests of `node --init`, which creates a store at the first start, and of the way back for a
//! member whose volume was emptied.

use std::path::Path;
use std::time::Duration;

use indelible::paxos::NodeId;
use indelible::storage::wal::Store;
use libtest_mimic::{Failed, Trial};

use crate::need::{Need, PROGRAM_0_2};
use crate::support::exit::{CONFIG, USAGE};
use crate::support::{PROGRAM, Run, TestCluster, command, test, test_if, until};

pub(crate) fn tests() -> Vec<Trial> {
    vec![
        test("init::two_emptied_volumes_begin_no_second_history", two_emptied),
        test("init::an_emptied_volume_is_replaced_by_a_repeatable_command", one_emptied),
        test("init::only_founding_members_get_a_store", refused),
        test_if("init::beside_release_0_2", &[Need::Released(PROGRAM_0_2)], beside_release),
    ]
}

const INIT: [&str; 2] = ["--init", "--ballast=0"];
const ALL: [NodeId; 3] = [NodeId(0), NodeId(1), NodeId(2)];

/// Returns a cluster of three without stores, whose nodes start with `--init`.
fn without_stores() -> Result<TestCluster, Failed> {
    let mut rig = TestCluster::formatted(3)?;
    for node in ALL {
        rig.wipe(node)?;
        rig.set_flags_of(node, &INIT);
    }
    Ok(rig)
}

/// Starts these nodes, and checks that each reports its wait for node 2 alone, and does not vote.
/// The report comes after several times the timeout of an ordinary empty store.
async fn wait_for_node_2(rig: &mut TestCluster, nodes: &[NodeId]) -> Result<(), Failed> {
    let line = format!("it waits for node 2 at {}.", rig.address(NodeId(2)));
    let count = |rig: &TestCluster, node| rig.log(node).matches(&line).count();
    let before: Vec<usize> = nodes.iter().map(|node| count(rig, *node)).collect();
    rig.restart(nodes).await?;
    for (node, before) in nodes.iter().zip(before) {
        let reported = until("the node reports its wait", async || Ok(count(rig, *node) > before));
        reported.await.map_err(|failed| rig.with_log(*node, &failed))?;
        let status = until("the node answers", async || Ok(rig.status(*node).await)).await?;
        assert!(!status.votes, "{status:?}");
    }
    Ok(())
}

async fn is_refused(rig: &mut TestCluster, node: NodeId) -> Result<(), Failed> {
    let (status, line) = rig.wait_for_exit(node).await?;
    let cause = format!("knows an earlier store of node {}, but this one is empty", node.0);
    let remedy = format!("`indelible replace {} -f FILE --store DIR`", node.0);
    assert!(status == CONFIG && line.contains(&cause) && line.contains(&remedy), "{line}");
    Ok(())
}

/// Fails if a timeout ends the wait, if a start without `--init` forgets it, if a kill during the
/// formatting leaves an ordinary store or a stuck folder, or if later starts need all members.
async fn two_emptied() -> Result<(), Failed> {
    let mut rig = without_stores()?;
    let two = &ALL[..2];
    rig.up().await?;
    rig.kill_all(&ALL);
    rig.restart(&ALL[1..]).await?;
    rig.send("kept\n")?;

    rig.kill_all(&ALL);
    for node in two {
        rig.wipe(*node)?;
        rig.start(*node)?;
        let lock = rig.store(*node).join("lock");
        until("the formatting begins", async || Ok(lock.exists())).await?;
        tokio::time::sleep(Duration::from_millis(fastrand::u64(0..20))).await;
        rig.kill(*node);
    }
    wait_for_node_2(&mut rig, two).await?;
    rig.kill_all(two);
    two.iter().for_each(|node| rig.set_flags_of(*node, &[]));
    wait_for_node_2(&mut rig, two).await?;
    rig.start(NodeId(2))?;
    for node in two {
        is_refused(&mut rig, *node).await?;
    }
    Ok(())
}

/// Fails if `replace` refuses the folder of the empty store, or draws a second incarnation when it
/// is repeated. The last volume has a lower incarnation than the replacement, and so fails if that
/// refusal gives no remedy.
async fn one_emptied() -> Result<(), Failed> {
    let mut rig = without_stores()?;
    let victim = NodeId(1);
    rig.up().await?;
    rig.send("before\n")?;
    rig.wipe(victim)?;
    rig.start(victim)?;
    is_refused(&mut rig, victim).await?;

    rig.set_flags_of(victim, &[]);
    let mut incarnations = Vec::new();
    for _ in 0..2 {
        rig.replace(victim)?;
        rig.wait_for_vote(victim).await?;
        rig.kill(victim);
        incarnations.push(Store::open(&rig.store(victim))?.identity().incarnation);
    }
    assert_eq!(incarnations[0], incarnations[1]);
    rig.set_flags_of(victim, &INIT);
    rig.kill(NodeId(0));
    rig.start(victim)?;
    let chat = rig.send("after\n")?;
    assert!(chat.contains("before") && chat.contains("after"), "{chat}");

    rig.wipe(victim)?;
    rig.start(victim)?;
    is_refused(&mut rig, victim).await
}

/// Fails if a member that has joined, or one of a reconfigured cluster, gets an empty store.
async fn refused() -> Result<(), Failed> {
    let rig = without_stores()?;
    rig.node(NodeId(3), "--init").run_async().await?.fails(USAGE, "indelible replace 3")?;
    let file = std::fs::read_to_string(rig.cluster_file())?;
    std::fs::write(rig.cluster_file(), format!("configuration = 2\n{file}"))?;
    rig.node(NodeId(0), "--init").run_async().await?.fails(CONFIG, "indelible replace ID")?;
    assert!(!rig.store(NodeId(0)).exists() && !rig.store(NodeId(3)).exists());
    Ok(())
}

/// Fails if the release takes a waiting store for an ordinary one, or refuses one that has voted,
/// or if the wait needs a message that the release does not know.
async fn beside_release() -> Result<(), Failed> {
    let mut rig = TestCluster::formatted(3)?;
    let (new, release) = (NodeId(0), Path::new(PROGRAM_0_2));
    ALL[1..].iter().for_each(|node| rig.set_program_of(*node, release));
    rig.wipe(new)?;
    rig.set_flags_of(new, &INIT);
    rig.restart(&ALL[1..2]).await?;
    wait_for_node_2(&mut rig, &[new]).await?;
    rig.kill(new);
    let mut released = command(release, "node --id=0 --store=node-0");
    released.arg(&rig.flag).current_dir(rig.folder());
    released.run_async().await?.fails(CONFIG, "format 2")?;

    rig.up().await?;
    rig.send("mixed\n")?;
    rig.shut_down(new).await?;
    rig.set_program_of(new, release);
    rig.set_flags_of(new, &[]);
    rig.up().await?;

    rig.wipe(new)?;
    rig.set_program_of(new, Path::new(PROGRAM));
    rig.set_flags_of(new, &INIT);
    rig.start(new)?;
    is_refused(&mut rig, new).await
}
