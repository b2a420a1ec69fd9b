//! Tests of the first start on a store of `format` or `node --init`, and of the recovery of a
//! member whose volume was emptied.

use std::process::Command;
use std::time::Duration;

use indelible::paxos::NodeId;
use indelible::storage::wal::Store;
use libtest_mimic::{Failed, Trial};

use crate::support::exit::{CONFIG, USAGE};
use crate::support::{Run, TestCluster, replace_file, test, until};

pub(crate) fn tests() -> Vec<Trial> {
    vec![
        test("membership::init::two_emptied_volumes_do_not_form_a_new_cluster", two_emptied),
        test(
            "membership::init::an_emptied_volume_is_replaced_by_a_repeatable_command",
            one_emptied,
        ),
        test("membership::init::two_reformatted_members_do_not_form_a_new_cluster", reformatted),
        test("membership::init::format_majority_starts_without_all_members", majority),
        test("membership::init::only_founding_members_get_a_store", refused),
    ]
}

const INIT: [&str; 2] = ["--init", "--ballast=0"];
const ALL: [NodeId; 3] = [NodeId(0), NodeId(1), NodeId(2)];

/// Starts these nodes, and checks that each reports its wait for node 2 alone, and does not vote.
/// The report comes after several times the timeout of an ordinary empty store.
async fn wait_for_node_2(cluster: &mut TestCluster, nodes: &[NodeId]) -> Result<(), Failed> {
    let line = format!("waiting for node 2 at {}.", cluster.address(NodeId(2)));
    let count = |cluster: &TestCluster, node| cluster.log(node).matches(&line).count();
    let before: Vec<usize> = nodes.iter().map(|node| count(cluster, *node)).collect();
    cluster.restart(nodes).await?;
    for (node, before) in nodes.iter().zip(before) {
        let reported =
            until("the node reports its wait", async || Ok(count(cluster, *node) > before));
        reported.await.map_err(|failed| cluster.with_log(*node, &failed))?;
        let status = until("the node answers", async || Ok(cluster.status(*node).await)).await?;
        assert!(!status.votes, "{status:?}");
    }
    Ok(())
}

async fn is_refused(cluster: &mut TestCluster, node: NodeId) -> Result<(), Failed> {
    let (status, line) = cluster.wait_for_exit(node).await?;
    let cause = format!("cannot start node {} on an empty store", node.0);
    let remedy = format!("`indelible replace {} -f ", node.0);
    assert!(status == CONFIG && line.contains(&cause) && line.contains(&remedy), "{line}");
    assert!(!line.contains("-f FILE"), "{line}");
    Ok(())
}

/// Fails if a timeout ends the wait, if a start without `--init` forgets it, if a kill during the
/// formatting leaves an ordinary store or a stuck folder, or if later starts need all members.
async fn two_emptied() -> Result<(), Failed> {
    let mut cluster = TestCluster::without_stores(&INIT)?;
    let two = &ALL[..2];
    cluster.up().await?;
    cluster.kill_all(&ALL);
    cluster.restart(&ALL[1..]).await?;
    cluster.send("kept\n")?;

    cluster.kill_all(&ALL);
    for node in two {
        cluster.wipe(*node)?;
        cluster.start(*node)?;
        let lock = cluster.store(*node).join("lock");
        until("the formatting begins", async || Ok(lock.exists())).await?;
        tokio::time::sleep(Duration::from_millis(fastrand::u64(0..20))).await;
        cluster.kill(*node);
    }
    wait_for_node_2(&mut cluster, two).await?;
    cluster.kill_all(two);
    two.iter().for_each(|node| cluster.set_flags_of(*node, &[]));
    wait_for_node_2(&mut cluster, two).await?;
    cluster.start(NodeId(2))?;
    for node in two {
        is_refused(&mut cluster, *node).await?;
    }
    Ok(())
}

/// Fails if `replace` refuses the folder of the empty store, or draws a second incarnation when it
/// is repeated. The last volume has a lower incarnation than the replacement, and so fails if that
/// refusal gives no remedy.
async fn one_emptied() -> Result<(), Failed> {
    let mut cluster = TestCluster::without_stores(&INIT)?;
    let victim = NodeId(1);
    cluster.up().await?;
    cluster.send("before\n")?;
    cluster.wipe(victim)?;
    cluster.start(victim)?;
    is_refused(&mut cluster, victim).await?;

    cluster.set_flags_of(victim, &[]);
    let mut incarnations = Vec::new();
    for _ in 0..2 {
        cluster.replace(victim)?;
        cluster.wait_for_vote(victim).await?;
        cluster.kill(victim);
        incarnations.push(Store::open(&cluster.store(victim))?.identity().incarnation);
    }
    assert_eq!(incarnations[0], incarnations[1]);
    cluster.set_flags_of(victim, &INIT);
    cluster.kill(NodeId(0));
    cluster.start(victim)?;
    let chat = cluster.send("after\n")?;
    assert!(chat.contains("before") && chat.contains("after"), "{chat}");

    cluster.wipe(victim)?;
    cluster.start(victim)?;
    is_refused(&mut cluster, victim).await
}

/// Fails if a member that has joined, or one of a reconfigured cluster, gets an empty store.
async fn refused() -> Result<(), Failed> {
    let cluster = TestCluster::without_stores(&INIT)?;
    cluster.node(NodeId(3), "--init").run_async().await?.fails(USAGE, "indelible replace 3")?;
    let file = std::fs::read_to_string(cluster.cluster_file())?;
    replace_file(cluster.cluster_file(), format!("configuration = 2\n{file}"))?;
    cluster.node(NodeId(0), "--init").run_async().await?.fails(CONFIG, "indelible replace ID")?;
    assert!(!cluster.store(NodeId(0)).exists() && !cluster.store(NodeId(3)).exists());
    Ok(())
}

fn format(cluster: &TestCluster, node: NodeId) -> Command {
    cluster.on_store(node, &format!("format --id={} --ballast=0", node.0))
}

/// Fails if stores of `format` vote before all members have answered, if a later start needs all
/// members, or if the member that kept its store is the one that is locked out.
async fn reformatted() -> Result<(), Failed> {
    let mut cluster = TestCluster::without_stores(&[])?;
    let two = &ALL[..2];
    for node in ALL {
        format(&cluster, node).run()?.success()?;
    }
    cluster.up().await?;
    cluster.wait_for_id().await?;
    cluster.kill_all(&ALL);
    cluster.restart(&ALL[1..]).await?;
    cluster.send("kept\n")?;

    cluster.kill_all(&ALL);
    for node in two {
        cluster.wipe(*node)?;
        format(&cluster, *node).run()?.success()?;
    }
    wait_for_node_2(&mut cluster, two).await?;
    cluster.start(NodeId(2))?;
    for node in two {
        is_refused(&mut cluster, *node).await?;
    }
    assert!(cluster.is_alive(NodeId(2)));
    Ok(())
}

/// Fails if the flag or its variable is ignored, or if the last member cannot start later.
async fn majority() -> Result<(), Failed> {
    let mut cluster = TestCluster::without_stores(&[])?;
    format(&cluster, ALL[0]).arg("--majority").run()?.success()?;
    for node in &ALL[1..] {
        format(&cluster, *node).env("INDELIBLE_MAJORITY", "1").run()?.success()?;
    }
    cluster.restart(&ALL[..2]).await?;
    cluster.send("early\n")?;
    cluster.up().await?;
    cluster.kill(ALL[0]);
    assert!(cluster.send("late\n")?.contains("early"));
    Ok(())
}
