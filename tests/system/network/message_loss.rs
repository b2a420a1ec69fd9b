//! Tests with nodes and clients that drop a share of their outgoing messages while their
//! connections stay open.
//!
//! Nodes and clients resend lost messages after a time. So every message is decided once, in its
//! client's order, and shown, even if the leader is killed meanwhile.
//!
//! The tests fail if a leader does not resend a run, if a client does not resend a late message, if
//! it waits for the next page after one was lost, or if a session applies a request twice.

use std::time::Instant;

use bytes::Bytes;
use indelible::client::{Client, Probe};
use indelible::internals::tools::load::Storm;
use indelible::internals::tools::local::LocalCluster;
use indelible::internals::wire::Loss;
use indelible::paxos::ClientId;
use libtest_mimic::{Failed, Trial};

use crate::support::{Run, TIMEOUT, TestCluster, final_checks, scale, test};

pub(crate) fn tests() -> Vec<Trial> {
    let case = |nodes: u16, share: f64| {
        let name = format!("network::message_loss::of_{share}_among_{nodes}_nodes");
        test(&name, move || play(nodes, share))
    };
    vec![case(3, 0.05), case(3, 0.3), case(5, 0.3)]
}

/// The number of messages that one client sends as fast as it can.
const LINES: usize = 100;

/// Runs two clients that wait for each answer, and one that does not, while the leader dies.
async fn play(nodes: u16, share: f64) -> Result<(), Failed> {
    let seed = scale::seed();
    let flags = [format!("--drop-messages={share}"), format!("--drop-seed={seed}")];
    let mut cluster = TestCluster::running(nodes, &[&flags[0], &flags[1]]).await?;
    cluster.expect_faults();
    let started = Instant::now();
    let storm = Storm::lossy(cluster.cluster(), 2, Loss::new(share, seed).ok_or("a share")?);
    let wanted: Vec<String> = (0..LINES).map(|number| format!("line {number}")).collect();
    let (mut chat, input) =
        (cluster.command("chat --name=ann --wait=60s"), wanted.join("\n") + "\n");
    chat.args(flags);
    let chat = tokio::task::spawn_blocking(move || chat.run_with(input)?.success());
    final_checks::more(&storm, 10, TIMEOUT).await?;
    let leader = cluster.wait_for_leader().await?;
    cluster.kill(leader);
    final_checks::more(&storm, 10, TIMEOUT).await?;
    reads(&cluster, share, seed).await?;
    cluster.start(leader)?;
    let printed = chat.await??;
    let took = started.elapsed();
    let shown = printed.lines().filter_map(|line| Some(line.split_once(" ann: ")?.1));
    assert_eq!(shown.collect::<Vec<_>>(), wanted, "each line once, in order");
    let acknowledged = storm.end(TIMEOUT).await;
    let acknowledged = acknowledged.map_err(|open| format!("{open} messages had no answer"))?;
    let beside = acknowledged.len();
    eprintln!("loss: {nodes} nodes, {share}: {LINES} lines, {beside} beside, {took:.1?}");
    final_checks::same_state(&mut cluster, nodes).await?;
    assert_eq!(cluster.alive().len(), usize::from(nodes));
    final_checks::disks(&mut cluster, &acknowledged)
}

/// Checks that reads and status queries are answered too.
async fn reads(cluster: &LocalCluster, share: f64, seed: u64) -> Result<(), Failed> {
    let loss = Loss::new(share, seed).ok_or("a share")?;
    let reader = Client::open_lossy(cluster.cluster(), ClientId(fastrand::u128(..)), loss);
    for _ in 0..5 {
        tokio::time::timeout(TIMEOUT, reader.query(Bytes::new())).await??;
    }
    let mut answers = 0;
    for member in &cluster.cluster().nodes {
        let probe = Probe::dial(&member.address, &cluster.cluster().identity(), TIMEOUT / 10).await;
        if let Ok(mut probe) = probe {
            probe.status().await?;
            answers += 1;
        }
    }
    assert_eq!(answers, cluster.cluster().nodes.len() - 1, "all but the dead leader");
    Ok(())
}
