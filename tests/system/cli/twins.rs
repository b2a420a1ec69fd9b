//! Tests of commands and clients whose addresses lead to another cluster of the same name.

use std::path::Path;

use indelible::client::{self, Client};
use indelible::paxos::NodeId;
use indelible::tools::local::ports::Ports;
use libtest_mimic::{Failed, Trial};

use crate::support::exit::{CONFIG, UNAVAILABLE};
use crate::support::need::Need;
use crate::support::{PROGRAM, Run, TestCluster, command, released, test, test_if, until};

pub(super) fn tests() -> Vec<Trial> {
    let release = [Need::Released(released::release("0.4.0"))];
    vec![
        test("cli::twins::commands_never_mix_clusters", stale_addresses),
        test("cli::twins::only_the_expected_cluster_is_used", expected_id),
        test("cli::twins::a_client_keeps_to_its_first_cluster", running_client),
        test_if("cli::twins::releases_work_without_an_id", &release, without_id),
    ]
}

/// Starts a cluster with the default name and this line. Returns it with its id.
async fn with_line(nodes: u16, line: &str) -> Result<(TestCluster, String), Failed> {
    let mut cluster = TestCluster::by_addresses(nodes)?;
    cluster.up().await?;
    cluster.send(line)?;
    let id = cluster.wait_for_id().await?;
    Ok((cluster, id))
}

/// Fails if the first answer chooses the cluster, if `status` hides a stale address, or if a
/// command acts on a cluster that only one address of three shows.
async fn stale_addresses() -> Result<(), Failed> {
    let (own, id) = with_line(3, "own\n").await?;
    let (twin, twin_id) = with_line(3, "twin\n").await?;
    twin.expect_warnings(&["a client of the cluster with id"]);
    let table = own.command("status").run()?.prints(0, &format!("\ncluster id: {id}"))?.out;
    assert!(!table.contains("several clusters"), "{table}");

    let stale = twin.address(NodeId(0));
    let second = own.address(NodeId(1));
    let run = |line: &str, others: [&str; 2]| {
        own.offline(&format!("{line} --replicas={stale},{}", others.join(","))).run()
    };
    let majority = [second, own.address(NodeId(2))];
    let table = run("status", majority)?.prints(0, &format!("\ncluster id: {id}"))?.out;
    assert!(table.contains(&format!("{stale} to the cluster with id {twin_id}")), "{table}");
    run("verify", majority)?.success()?;

    let ports = Ports::reserve(2)?;
    let silent = [0, 1].map(|at| format!("127.0.0.1:{}", ports.port(at)));
    let contested = [second, &silent[0]];
    run("status", contested)?.prints(UNAVAILABLE, "the addresses lead to several clusters")?;
    run("backup --to=room.backup", contested)?.fails(CONFIG, "--cluster-id")?;
    run(&format!("verify --cluster-id={id}"), contested)?.success()?;

    for line in ["backup --to=room.backup", "remove 2", "verify"] {
        run(line, [&silent[0], &silent[1]])?.fails(UNAVAILABLE, "--cluster-id")?;
    }
    Ok(())
}

/// Fails if a session or a node ignores the flag or its variable.
async fn expected_id() -> Result<(), Failed> {
    let (mut cluster, id) = with_line(1, "one\n").await?;
    let other = format!("{:032}", 1);
    let refusal = format!("with id {id}, but the one with id {other} is expected");
    let mut chat = cluster.command("chat");
    chat.env("INDELIBLE_CLUSTER_ID", &other).run_with("stray\n")?.fails(CONFIG, &refusal)?;
    cluster.command(&format!("members --cluster-id={other}")).run()?.fails(CONFIG, &refusal)?;

    cluster.kill(NodeId(0));
    let mut node = cluster.node(NodeId(0), &format!("--cluster-id={other}"));
    node.run()?.fails(CONFIG, &format!("belongs to the cluster with id {id}"))?;
    cluster.set_flags(&[&format!("--cluster-id={id}")]);
    cluster.up().await?;
    let chat = cluster.command(&format!("chat --cluster-id={id}")).run()?.success()?;
    assert!(chat.contains("one") && !chat.contains("stray"), "{chat}");
    Ok(())
}

/// Fails if a later client of the process goes to the new cluster, or if `expect_id` moves an open
/// session there.
async fn running_client() -> Result<(), Failed> {
    let mut cluster = TestCluster::running(1, &[]).await?;
    let id = cluster.wait_for_id().await?;
    let first = Client::connect(cluster.cluster());
    first.query(Vec::new().into()).await?;
    cluster.create_again().await?;
    let later = Client::connect(cluster.cluster());
    for client in [&first, &later] {
        let refusal = until("the client refuses", async || Ok(client.refusal())).await?;
        assert!(refusal.is_final && refusal.cause.contains(&id), "{refusal:?}");
    }

    client::expect_id(cluster.cluster(), cluster.wait_for_id().await?.parse()?);
    Client::connect(cluster.cluster()).query(Vec::new().into()).await?;
    assert!(first.refusal().is_some() && first.status().borrow().connected.is_none());
    Ok(())
}

/// Fails if a released node is refused, or passes for a cluster with an expected id, or if a
/// release cannot read the cluster file of a cluster that has an id.
async fn without_id() -> Result<(), Failed> {
    let release = released::release("0.4.0").program;
    let mut cluster = TestCluster::formatted(1)?;
    cluster.set_program_of(NodeId(0), Path::new(release));
    cluster.up().await?;
    cluster.send("one\n")?;
    cluster.command("status").run()?.prints(0, "not settled, waits for the upgrade of node 0")?;
    let mut chat = cluster.command(&format!("chat --cluster-id={:032}", 1));
    chat.run()?.fails(CONFIG, "without an id")?;

    cluster.shut_down(NodeId(0)).await?;
    cluster.set_program_of(NodeId(0), Path::new(PROGRAM));
    cluster.up().await?;
    let id = cluster.wait_for_id().await?;
    cluster.command(&format!("members --write=new.toml --cluster-id={id}")).run()?.success()?;
    command(release, "chat -f").arg(cluster.path("new.toml")).run()?.prints(0, "one").map(drop)
}
