//! Tests that a cluster is founded once: by nodes that are given no id, and that nobody calls.

use std::fs;

use indelible::internals::tools::local::Ports;
use indelible::paxos::NodeId;
use libtest_mimic::{Failed, Trial};
use rustix::process::Signal;

use crate::support::exit::CONFIG;
use crate::support::processes::Process;
use crate::support::{Run, TestCluster, isolation, test, until};

pub(crate) fn tests() -> Vec<Trial> {
    vec![
        test("membership::given_id::empty_stores_do_not_form_a_cluster", empty_stores),
        test("membership::given_id::id_is_written_to_the_cluster_file_on_request", in_file),
        test("membership::given_id::an_emptied_founder_of_a_grown_cluster_stops", grown),
    ]
}

const ALL: [NodeId; 3] = [NodeId(0), NodeId(1), NodeId(2)];
const FOUNDED: &str = "formed a NEW cluster";
const EXISTS: &str = "indicates that the cluster already exists";
const OTHER_ID: &str = "0123456789abcdef0123456789abcdef";

/// Founds a cluster with `--init`, and returns its id.
async fn found(size: u16) -> Result<(TestCluster, String), Failed> {
    const LOGGED: &str = "the cluster ID is ";
    let mut cluster = TestCluster::formatted(size)?;
    for node in (0..size).map(NodeId) {
        cluster.wipe(node)?;
        cluster.set_flags_of(node, &["--init", "--ballast=0"]);
    }
    cluster.up().await?;
    cluster.send("kept\n")?;
    for node in (0..size).map(NodeId) {
        cluster.wait_for_log(node, LOGGED).await?;
        let log = cluster.log(node);
        assert!(log.lines().any(|line| line.contains("WARN") && line.contains(FOUNDED)), "{log}");
    }
    let log = cluster.log(NodeId(0));
    let (_, rest) = log.split_once(LOGGED).ok_or("no id")?;
    Ok((cluster, rest[..OTHER_ID.len()].to_owned()))
}

/// Fails if empty or formatted stores found a cluster in spite of an id, if the id keeps the real
/// stores from running, or if it keeps a lost one from being replaced.
async fn empty_stores() -> Result<(), Failed> {
    let (mut cluster, id) = found(3).await?;
    let given = format!("--cluster-id={id}");
    let away = |cluster: &TestCluster, node: NodeId| cluster.path(&format!("away-{}", node.0));
    cluster.kill_all(&ALL);
    for node in ALL {
        fs::rename(cluster.store(node), away(&cluster, node))?;
        cluster.node(node, &format!("--init {given}")).run_async().await?.fails(CONFIG, EXISTS)?;
        cluster.set_flags_of(node, &["--init", "--replace-lost", "--ballast=0", &given]);
        cluster.start(node)?;
    }
    for node in ALL {
        cluster.wait_for_log(node, "cannot replace the store yet").await?;
        cluster.wait_for_log(node, &format!("INDELIBLE_CLUSTER_ID) {EXISTS}")).await?;
        assert!(!cluster.store(node).join("identity").exists());
    }
    cluster.kill_all(&ALL);
    cluster.on_store(ALL[0], "format --id=0 --ballast=0").run_async().await?.success()?;
    cluster.node(ALL[0], &given).run_async().await?.fails(CONFIG, EXISTS)?;
    cluster.wipe(ALL[0])?;

    for node in [ALL[1], ALL[2]] {
        fs::rename(away(&cluster, node), cluster.store(node))?;
    }
    cluster.up().await?;
    cluster.wait_for_vote(ALL[0]).await?;
    assert!(cluster.send("after\n")?.contains("kept"));
    assert!(ALL.iter().all(|node| cluster.log(*node).matches(FOUNDED).count() == 1));
    Ok(())
}

/// Fails if the id is written without the request, or if a command ignores the id in its file.
async fn in_file() -> Result<(), Failed> {
    let (mut cluster, id) = found(1).await?;
    cluster.when_available("members --write=pinned.toml").await?.success()?;
    assert!(!fs::read_to_string(cluster.path("pinned.toml"))?.contains("cluster_id"));
    cluster.when_available("members --write=pinned.toml --with-id").await?.success()?;
    let pinned = fs::read_to_string(cluster.path("pinned.toml"))?;
    assert!(pinned.contains(&format!("\ncluster_id = \"{id}\"\n")), "{pinned}");
    fs::write(cluster.path("other.toml"), pinned.replace(&id, OTHER_ID))?;
    fs::copy(cluster.cluster_file(), cluster.path("plain.toml"))?;
    fs::write(cluster.path("typo.toml"), pinned.replace(&id, &id[1..]))?;

    cluster.expect_warnings(&["cluster ID mismatch: the client expects"]);
    let conflict = format!("status -f pinned.toml --cluster-id={OTHER_ID}");
    for (line, cause) in [
        ("node --init --id=0 --store=empty -f pinned.toml", EXISTS),
        ("format --id=0 --store=empty -f pinned.toml", "sets `cluster_id`"),
        ("status -f typo.toml", "cluster_id: expected 32 hexadecimal digits"),
        (&conflict, "but the ID in the cluster file is"),
        ("members -f other.toml", OTHER_ID),
        ("members -f plain.toml --write=other.toml", OTHER_ID),
        ("members -f pinned.toml --write=other.toml", "choose a different file"),
    ] {
        cluster.offline(line).run_async().await?.fails(CONFIG, cause)?;
    }
    cluster.offline("members --cluster-file=pinned.toml").run_async().await?.success()?;

    cluster.kill_all(&ALL[..1]);
    for line in ["audit", "backup --to=room.backup --from-store"] {
        let run = |file| cluster.offline(line).arg(cluster.store(ALL[0])).args(["-f", file]).run();
        run("other.toml")?.fails(CONFIG, &format!("belongs to the cluster with ID {id}"))?;
        run("pinned.toml")?.success()?;
    }
    Ok(())
}

/// Fails if the first member of a grown cluster, on an empty volume and its first cluster file,
/// runs on as a cluster of one. Its supervisor of polls has written to the log by then.
async fn grown() -> Result<(), Failed> {
    let (mut cluster, _) = found(1).await?;
    let ports = Ports::reserve(2)?;
    let mut joined = Vec::new();
    for id in [1, 2] {
        let address = isolation::address(ports.port(usize::from(id) - 1));
        let line = format!("join {id} --ballast=0 --address={address}");
        let mut join = cluster.on_store(NodeId(id), &line);
        joined.push(cluster.spawn(NodeId(id), &mut join)?);
        cluster
            .wait_for_log(NodeId(id), "this node is now a voting member (promoted at slot")
            .await?;
    }
    let others: Vec<Process> = joined.iter().filter_map(|it| Process::of(it.id())).collect();
    for other in &others {
        other.pause().await?;
    }
    cluster.wipe(ALL[0])?;
    cluster.start(ALL[0])?;
    let has_primary =
        async || Ok(cluster.command("poll status").run_async().await?.out.contains(": primary "));
    until("the supervisor has written", has_primary).await?;
    others.iter().for_each(|other| other.signal(Signal::CONT));
    for is_restart in [false, true] {
        if is_restart {
            cluster.start(ALL[0])?;
        }
        let (status, line) = cluster.wait_for_exit(ALL[0]).await?;
        assert!(status == CONFIG && line.contains("update the outdated cluster file"), "{line}");
    }
    Ok(())
}
