//! Tests of commands and clients whose addresses lead to another cluster of the same name.

use std::fs;

use indelible::client::{self, Client};
use indelible::cluster::Cluster;
use indelible::internals::tools::local::Ports;
use indelible::paxos::NodeId;
use libtest_mimic::{Failed, Trial};

use crate::api::http_client::ApiGateway;
use crate::support::exit::{CONFIG, UNAVAILABLE};
use crate::support::{Run, TestCluster, options, replace_file, test, until};

pub(super) fn tests() -> Vec<Trial> {
    vec![
        test("cli::twins::commands_never_mix_clusters", stale_addresses),
        test("cli::twins::irreversible_commands_need_an_unambiguous_cluster", final_orders),
        test("cli::twins::gateway_switches_to_the_cluster_of_the_majority", yielding_gateway),
        test("cli::twins::emptied_member_is_not_reported_as_foreign", emptied_member),
        test("cli::twins::only_the_expected_cluster_is_used", expected_id),
        test("cli::twins::a_client_keeps_to_its_first_cluster", running_client),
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

/// Fails if the first answer chooses the cluster, if `status` hides a stale address, or if silent
/// addresses stop a command, get no warning, or let a store be replaced.
async fn stale_addresses() -> Result<(), Failed> {
    let (own, id) = with_line(3, "own\n").await?;
    let (twin, twin_id) = with_line(3, "twin\n").await?;
    twin.expect_warnings(&["cluster ID mismatch: the client expects"]);
    let table = own.command("status").run()?.prints(0, &format!("\ncluster id: {id}"))?.out;
    assert!(!table.contains("several clusters"), "{table}");

    let stale = twin.address(NodeId(0));
    let second = own.address(NodeId(1));
    let run = |line: &str, others: [&str; 2]| {
        own.offline(&format!("{line} --replicas={stale},{}", others.join(","))).run()
    };
    let majority = [second, own.address(NodeId(2))];
    let table = run("status", majority)?.prints(0, &format!("\ncluster id: {id}"))?.out;
    assert!(table.contains(&format!("{stale} (the cluster with ID {twin_id})")), "{table}");
    run("verify", majority)?.success()?;
    // A session tries a random address first.
    for _ in 0..12 {
        let lines = run("chat", majority)?.success()?;
        assert!(lines.contains("own") && !lines.contains("twin"), "{lines}");
    }

    let ports = Ports::reserve(3)?;
    let silent = [0, 1].map(|at| format!("127.0.0.1:{}", ports.port(at)));
    let contested = [second, &silent[0]];
    run("status", contested)?.prints(UNAVAILABLE, "addresses belong to several clusters")?;
    run("backup --to=room.backup", contested)?.fails(CONFIG, "--cluster-id")?;
    run(&format!("verify --cluster-id={id}"), contested)?.success()?;

    run("chat --wait=1s", contested)?.fails(UNAVAILABLE, "several clusters")?;

    let alone = [&*silent[0], &*silent[1]];
    for line in ["backup --to=room.backup", "retention", "chat"] {
        let output = run(line, alone)?.prints(0, "")?;
        assert_eq!(
            output.err.matches("most configured members are not responding").count(),
            1,
            "{output:?}"
        );
    }
    let replace = format!("replace 1 --store=new --ballast=0 --listen=127.0.0.1:{}", ports.port(2));
    let replace = format!("{replace} --yes --replicas={stale},{}", alone.join(","));
    let _replace = own.spawn(NodeId(1), &mut own.offline(&replace))?;
    own.wait_for_log(NodeId(1), "waiting to replace the store: most configured members are not")
        .await?;
    assert!(!own.path("new").exists());
    Ok(())
}

/// Fails if a command that cannot be undone skips `confirm`, or if that ignores the addresses that
/// a node reports, gives no warning, or objects to a given id.
async fn final_orders() -> Result<(), Failed> {
    let ports = Ports::reserve(2)?;
    let silent = [0, 1].map(|at| format!("127.0.0.1:{}", ports.port(at))).join(",");
    let orders = [
        "retention --yes --before=1",
        "retention --yes --max-age=1d",
        "clock --set-back",
        "lock break door --token=1 --reason=test",
        "remove 1",
    ];
    // A single node knows no other addresses, and so contradicts nothing.
    for (nodes, text) in
        [(3, "are not at the configured addresses"), (1, "this admin command may reach")]
    {
        let mut twin = TestCluster::plaintext(options(nodes), Cluster::with_all_services)?;
        twin.expect_faults();
        twin.up().await?;
        let id = twin.wait_for_id().await?;
        let (name, stale) = (twin.cluster().short_name(), twin.address(NodeId(0)));
        let flags = format!("--cluster-name={name} --service=all --replicas={stale},{silent}");
        let run = async |order: &str| {
            until(order, async || {
                let output = twin.offline(&format!("{order} {flags}")).run()?;
                Ok((output.status != UNAVAILABLE).then_some(output))
            })
            .await
        };
        for order in orders {
            let output = run(order).await?;
            assert!(output.err.contains(text), "{output:?}");
            assert_eq!(output.status == CONFIG, nodes == 3, "{output:?}");
        }
        let is_unchanged = twin.when_available("retention").await?.out.contains("keep everything");
        assert_eq!(is_unchanged, nodes == 3);
        assert_eq!(
            run(&format!("retention --off --cluster-id={id}")).await?.prints(0, "")?.err,
            ""
        );
    }
    Ok(())
}

/// Fails if a process that has met only a twin stops asking, or if the gateway stays unready
/// after it has yielded.
async fn yielding_gateway() -> Result<(), Failed> {
    let (mut own, id) = with_line(3, "own\n").await?;
    let (twin, _) = with_line(1, "twin\n").await?;
    twin.expect_warnings(&["cluster ID mismatch: the client expects"]);
    own.kill_all(&[NodeId(0), NodeId(1), NodeId(2)]);
    let file = fs::read_to_string(own.cluster_file())?;
    replace_file(
        own.cluster_file(),
        file.replace(own.address(NodeId(0)), twin.address(NodeId(0))),
    )?;
    let gateway = ApiGateway::start(&own, "").await?;
    replace_file(own.cluster_file(), file)?;
    assert_eq!(gateway.http.retrying().lines(10).await?[0]["text"], "twin");

    own.up().await?;
    let has_yielded = async || {
        let lines = gateway.http.try_send("GET /v1/lines?from=0", b"").await?;
        let readiness = gateway.http.try_send("GET /readyz", b"").await?;
        Ok(lines.body.contains("own") && readiness.head.contains(" 200 "))
    };
    until("the gateway serves the majority", has_yielded).await?;
    gateway.http.retrying().append("later").await?;
    assert!(own.command(&format!("chat --cluster-id={id}")).run()?.success()?.contains("later"));
    Ok(())
}

/// Fails if an outage with an empty store is blamed on its address.
async fn emptied_member() -> Result<(), Failed> {
    let (mut cluster, id) = with_line(3, "one\n").await?;
    cluster.kill_all(&[NodeId(0), NodeId(1), NodeId(2)]);
    cluster.wipe(NodeId(0))?;
    cluster.set_flags_of(NodeId(0), &["--init", "--ballast=0"]);
    cluster.start(NodeId(0))?;
    let chat = format!("chat --wait=1s --cluster-id={id}");
    until("the empty store is named", async || {
        let err = cluster.command(&chat).run()?.fails(UNAVAILABLE, "no quorum")?.err;
        Ok(err.contains("Node 0 has an empty store. Nodes 1 and 2 are not responding"))
    })
    .await
}

/// Fails if a session or a node ignores the flag or its variable.
async fn expected_id() -> Result<(), Failed> {
    let (mut cluster, id) = with_line(1, "one\n").await?;
    let other = format!("{:032}", 1);
    let refusal = format!("with ID {id}, but the cluster with ID {other} was expected");
    let mut chat = cluster.command("chat");
    chat.env("INDELIBLE_CLUSTER_ID", &other).run_with("stray\n")?.fails(CONFIG, &refusal)?;
    cluster.command(&format!("members --cluster-id={other}")).run()?.fails(CONFIG, &refusal)?;

    cluster.kill(NodeId(0));
    let mut node = cluster.node(NodeId(0), &format!("--cluster-id={other}"));
    node.run()?.fails(CONFIG, &format!("belongs to the cluster with ID {id}"))?;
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
