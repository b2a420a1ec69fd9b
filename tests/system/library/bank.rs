//! Tests of `examples/bank.rs` with real nodes. The example has its own unit tests.

use std::fs;
use std::future::pending;

use indelible::internals::tools::local::Ports;
use indelible::{Client, Cluster, NodeId};
use libtest_mimic::{Failed, Trial};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::support::{TIMEOUT, data, test, until};

#[path = "../../../examples/bank.rs"]
#[allow(dead_code, unused_imports, unreachable_pub, reason = "a program, used in parts here")]
mod example;

use example::{Command, Payout, Query, Reply, call, read, run_node};

pub(crate) fn tests() -> Vec<Trial> {
    vec![
        test("library::bank::the_next_leader_continues_the_payouts", async || {
            timeout(3 * TIMEOUT, payouts()).await?
        }),
        test("library::bank::a_node_accepts_an_updated_cluster_file", async || {
            timeout(3 * TIMEOUT, updated_file()).await?
        }),
    ]
}

fn cluster_of(ports: &Ports, count: usize) -> Result<Cluster, Failed> {
    let addresses = Vec::from_iter((0..count).map(|at| format!("127.0.0.1:{}", ports.port(at))));
    Ok(Cluster::from_addresses("bank", &addresses)?)
}

/// Fails if the timer never fires, if version 2 is not activated, if the next leader does not take
/// over the payouts, or if the former payer's token stays valid.
async fn payouts() -> Result<(), Failed> {
    let (directory, ports) = (data()?, Ports::reserve(3)?);
    let (cluster, file) = (cluster_of(&ports, 3)?, directory.path().join("bank.toml"));
    cluster.write(&file)?;
    let (on_paid, mut paid) = mpsc::unbounded_channel();
    let mut nodes = Vec::new();
    for id in 0..3 {
        let (file, store) = (file.clone(), directory.path().join(id.to_string()));
        let (on_paid, stop) = (on_paid.clone(), CancellationToken::new());
        let pay = move |payout: &Payout, token| _ = on_paid.send((id, payout.clone(), token));
        let stopped = stop.clone().cancelled_owned();
        let node = async move { run_node(&file, &store, NodeId(id), pay, stopped).await };
        nodes.push((stop, tokio::task::spawn_local(node)));
    }
    let client = Client::connect(&cluster);
    let deposit = Command::Deposit { account: "ann".into(), amount: 100 };
    assert_eq!(call(&client, deposit).await?, Reply::Done);
    until("version 2 is active", async || {
        let transfer = Command::Transfer { from: "ann".into(), to: "bob".into(), amount: 30 };
        Ok(call(&client, transfer).await? == Reply::Done)
    })
    .await?;

    let withdraw = || Command::Withdraw { account: "bob".into(), amount: 10 };
    assert_eq!(call(&client, withdraw()).await?, Reply::Done);
    let (payer, first, old_token) = paid.recv().await.ok_or("no payout")?;
    let (stop, node) = nodes.remove(payer.into());
    stop.cancel();
    node.await??;

    assert_eq!(call(&client, withdraw()).await?, Reply::Done);
    // The first payout is repeated if its payer stopped before confirming it.
    let new_token = until("the second payout is made", async || {
        let (_, payout, token) = paid.recv().await.ok_or("no payout")?;
        Ok((payout != first).then_some(token))
    })
    .await?;
    assert!(new_token > old_token);
    assert_eq!(read(&client, Query::NextPayout { token: old_token }).await?, Reply::StaleToken);
    assert_eq!(read(&client, Query::Balance { account: "bob".into() }).await?, Reply::Balance(10));
    Ok(())
}

/// The node's log has no membership change, as if the node had been down during one. Fails if the
/// example ignores `configuration`, or accepts a changed list of members without it.
async fn updated_file() -> Result<(), Failed> {
    let (directory, ports) = (data()?, Ports::reserve(2)?);
    let (file, store) = (directory.path().join("bank.toml"), directory.path().join("store"));
    let (founders, grown) = (cluster_of(&ports, 1)?, cluster_of(&ports, 2)?);
    let deposit = async || {
        let command = Command::Deposit { account: "ann".into(), amount: 1 };
        let reply = call(&Client::connect(&founders), command).await.expect("a reply");
        assert_eq!(reply, Reply::Done);
    };
    founders.write(&file)?;
    run_node(&file, &store, NodeId(0), |_, _| (), deposit()).await?;

    grown.write(&file)?;
    let result = run_node(&file, &store, NodeId(0), |_, _| (), pending()).await;
    let error = result.expect_err("a changed list").to_string();
    assert!(error.contains("belongs to a cluster with members 0"), "{error}");

    fs::write(&file, format!("configuration = 1\n{}", grown.to_toml()))?;
    Ok(run_node(&file, &store, NodeId(0), |_, _| (), deposit()).await?)
}
