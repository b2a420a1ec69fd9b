//! Tests of the commands that show and change the members: what they print and refuse, and whether
//! other commands find the members although their cluster file is old.

use std::fs;
use std::time::Duration;

use indelible::cluster::Cluster;
use indelible::internals::paxos::Change;
use indelible::internals::server::change_members;
use indelible::internals::tools::local::Ports;
use indelible::paxos::NodeId;
use libtest_mimic::{Failed, Trial};
use tokio::time::sleep;

use crate::support::exit::{CONFIG, UNAVAILABLE, USAGE};
use crate::support::history::PACE;
use crate::support::{Run, TIMEOUT, TestCluster, isolation, test, until};

pub(crate) fn tests() -> Vec<Trial> {
    vec![
        test("membership::commands::a_leader_is_removed_by_command", remove_leader),
        test("membership::commands::node_joins_and_resumes_after_a_kill", join),
        test("membership::commands::a_starting_member_is_waited_for", starting_member),
        test("membership::commands::rejected_removal_changes_no_members", refusals),
    ]
}

/// Runs a command that must succeed, and returns its output.
pub(super) async fn output(cluster: &TestCluster, line: &str) -> Result<String, Failed> {
    Ok(cluster.command(line).run_async().await?.success()?.trim_end().to_owned())
}

/// Runs a command that must fail with this status, and returns the reason.
async fn refused(cluster: &TestCluster, line: &str, status: i32) -> Result<String, Failed> {
    let why = cluster.command(line).run_async().await?.fails(status, "")?.err;
    Ok(why.trim_end().replace("indelible: ", ""))
}

/// Like [`refused`], for a `join` with the certificate of that node.
async fn refused_join(
    cluster: &TestCluster,
    id: u16,
    flags: &str,
    status: i32,
) -> Result<String, Failed> {
    let mut join = cluster.command(&format!("join {id} --store new {flags}"));
    let why = cluster.as_node(NodeId(id), &mut join).run_async().await?.fails(status, "")?.err;
    Ok(why.trim_end().to_owned())
}

/// Removes the leader. All commands must still work with the old cluster file afterwards.
///
/// Fails if the command names no leader among the remaining members, if the removed node keeps
/// running, if the rewritten file loses a comment, or if a command uses the members of the old
/// file.
async fn remove_leader() -> Result<(), Failed> {
    let mut cluster = TestCluster::running(3, &PACE).await?;
    let old = cluster.path("old.toml");
    cluster.flag = "--cluster-file=old.toml".to_owned();
    fs::write(&old, format!("# by hand\n{}", fs::read_to_string(cluster.cluster_file())?))?;
    let table = output(&cluster, "members").await?;
    assert!(table.ends_with("the membership has never changed"), "{table}");
    let NodeId(leader) = cluster.wait_for_leader().await?;
    let rest: Vec<u16> = (0..3).filter(|id| *id != leader).collect();
    let id = leader.to_string();

    let lines = output(&cluster, &format!("remove {id}")).await?;
    let lines: Vec<&str> = lines.lines().collect();
    let [removed, leads] = lines[..] else { return Err(format!("{lines:?}").into()) };
    let (begins, ends) = (
        format!("node {id} is no member from slot "),
        format!(" on: members {}, {}", rest[0], rest[1]),
    );
    assert!(removed.starts_with(&begins) && removed.ends_with(&ends), "{removed}");
    let ends = format!(". Machine {id} may be switched off");
    assert!(leads.contains(" leads in view 1:") && leads.ends_with(&ends), "{leads}");
    let again = output(&cluster, &format!("remove {id}")).await?;
    assert!(again.contains("is no member any more") && again.ends_with(&ends), "{again}");
    let (status, line) = cluster.wait_for_exit(NodeId(leader)).await?;
    assert_eq!(status, CONFIG, "{line}");

    let table = output(&cluster, "members").await?;
    assert!(table.contains("configuration 1, from slot ") && table.contains("--write"), "{table}");
    let status = output(&cluster, "status").await?;
    let [first, second, ..] = isolation::host(NodeId(0)).octets();
    let network = format!("{first}.{second}.0.");
    let rows = status.lines().filter(|line| line.contains(&network));
    assert!(!status.contains("no answer") && rows.count() == 2, "{status}");
    // A slow sync at the successor may outlast the timeout of one attempt.
    cluster.when_available("handover").await?.success()?;
    output(&cluster, "verify").await?;
    let written = output(&cluster, "members --write old.toml").await?;
    assert!(
        written.ends_with(&format!("has the members {}, {} now", rest[0], rest[1])),
        "{written}"
    );
    let text = fs::read_to_string(&old)?;
    assert!(text.starts_with("# by hand\n") && text.contains("\nconfiguration = 1\n"), "{text}");
    let table = output(&cluster, "members").await?;
    assert!(!table.contains("--write"), "{table}");
    output(&cluster, "chat --name ann").await?;
    Ok(())
}

/// Fails if a join that cannot work leaves a store or a learner behind, if a node does not go on
/// after it was killed, or if a removed one does.
async fn join() -> Result<(), Failed> {
    // On a busy machine, unoptimized nodes miss the default timeout, and elections delay the join.
    let election = Duration::from_secs(3);
    let cluster = TestCluster::running_as(3, &PACE, |file| Cluster { election, ..file }).await?;
    let (new, ports) = (NodeId(3), Ports::reserve(1)?);
    let (address, taken) = (isolation::address(ports.port(0)), cluster.address(NodeId(1)));
    let cases = [
        (4, &*address, USAGE, "the next node ID is 3, not 4. Node IDs are never reused"),
        (1, &*address, USAGE, "node 1 is already a member. If that member has lost its disk, "),
        (3, taken, UNAVAILABLE, "is in use"),
    ];
    for (id, address, status, expected) in cases {
        let why = refused_join(&cluster, id, &format!("--address {address}"), status).await?;
        assert!(why.contains(expected), "{why}");
    }
    let why = refused_join(&cluster, 3, "", USAGE).await?;
    assert!(
        why.ends_with("pass --address HOST:PORT so that the other members can reach it"),
        "{why}"
    );
    assert!(
        !cluster.path("new").exists()
            && output(&cluster, "members").await?.ends_with("never changed")
    );

    let flags = format!("--address {address} --ballast=0");
    let join = format!("join 3 --store new {flags}");
    let mut node = None;
    for _ in 0..2 {
        drop(node.take());
        node = Some(cluster.spawn(new, &mut cluster.command(&join))?);
        let joined = until("the node is a member", async || {
            let table = output(&cluster, "status").await?;
            let row = table.lines().find(|line| line.contains(&address));
            Ok(row.is_some_and(|row| row.contains("follower") || row.contains("leader")))
        });
        joined.await.map_err(|failed| cluster.with_log(new, &failed))?;
    }
    let lines = output(&cluster, "remove 3").await?;
    assert!(lines.ends_with("Machine 3 may be switched off"), "{lines}");
    drop(node);
    let why = refused_join(&cluster, 3, &flags, CONFIG).await?;
    assert!(why.contains("node 3 was removed from the cluster at slot "), "{why}");
    Ok(())
}

/// Fails if a refused command changes the members, has the wrong exit status, or gives no advice.
async fn refusals() -> Result<(), Failed> {
    let mut cluster = TestCluster::running(3, &PACE).await?;
    assert_eq!(
        refused(&cluster, "remove 7", USAGE).await?,
        "node 7 is not a member (the members are 0, 1, 2)"
    );
    let NodeId(leader) = cluster.wait_for_leader().await?;
    let [dead, other] = [1, 2].map(|step| (leader + step) % 3);
    cluster.kill(NodeId(dead));
    sleep(Duration::from_secs(1)).await;
    let why = refused(&cluster, &format!("remove {other}"), UNAVAILABLE).await?;
    let expected = format!("node {dead} is not responding. Start that node first, or check its");
    assert!(why.contains(&expected), "{why}");
    cluster.kill(NodeId(other));
    sleep(Duration::from_secs(1)).await;
    let why = refused(&cluster, "members --write new.toml", UNAVAILABLE).await?;
    assert!(why.starts_with("no quorum: 1 of 3 members responded. "), "{why}");
    cluster.up().await?;
    let table = output(&cluster, "members").await?;
    assert!(table.ends_with("the membership has never changed"), "{table}");
    Ok(())
}

/// Fails if a leadership transfer or a removal is refused at once, because a member that it needs
/// has not echoed a heartbeat yet.
async fn starting_member() -> Result<(), Failed> {
    let mut cluster = TestCluster::formatted(3)?;
    // The leader waits half of this timeout for its successor, which may be slow on a busy machine.
    cluster.set_election(Duration::from_secs(4))?;
    cluster.up().await?;
    // Only the commands get this timeout, so that even a slow start is in time.
    let patient = Cluster { election: TIMEOUT, ..cluster.cluster().clone() };
    fs::write(cluster.path("patient.toml"), patient.to_toml())?;
    let restart_soon = async |cluster: &mut TestCluster, node| {
        sleep(Duration::from_millis(500)).await;
        cluster.start(node)
    };

    let NodeId(leader) = cluster.wait_for_leader().await?;
    let successor = NodeId((leader + 1) % 3);
    cluster.kill(successor);
    let line = format!("handover --to {}", successor.0);
    until("the leader has noticed the kill", async || {
        Ok(cluster.command(&line).run_async().await?.err.contains("is not responding"))
    })
    .await?;
    let mut handover = cluster.offline(&format!("{line} -f patient.toml"));
    let (handed, started) =
        tokio::join!(handover.run_async(), restart_soon(&mut cluster, successor));
    started?;
    handed?.success()?;

    let NodeId(leader) = cluster.wait_for_leader().await?;
    let [needed, removed] = [1, 2].map(|step| NodeId((leader + step) % 3));
    cluster.kill(needed);
    let change = Change::Remove(removed);
    let removal = change_members(&patient, &change, TIMEOUT);
    let (changed, started) = tokio::join!(removal, restart_soon(&mut cluster, needed));
    started?;
    assert!(changed?.1.has_removed(removed));
    Ok(())
}
