//! A benchmark of the pause that clients see when the leader falls silent, with TLS and without.

use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use indelible::client::Client;
use indelible::cluster::Cluster;
use indelible::internals::services::chat::Message;
use libtest_mimic::{Failed, Trial};
use tokio::time::timeout;

use crate::support::{TIMEOUT, TestCluster, block_on, options, scale, until};

const NODES: u16 = 3;
const CLIENTS: usize = 8;

/// The time by which TLS may lengthen the pause. Elections vary by as much.
const TOLERANCE: Duration = Duration::from_millis(100);

pub(crate) fn tests() -> Vec<Trial> {
    let name = "consensus::failover_pause::failover_is_as_fast_with_tls";
    vec![scale::benchmark(name, || block_on(compare()))]
}

/// Returns the median pause with TLS, and its goal. As a test, it fails if a member refuses a
/// client that asks for the new leader, which the final checks of the cluster find.
async fn compare() -> Result<(Duration, Duration), Failed> {
    let plaintext = TestCluster::plaintext(options(NODES), Cluster::with_all_services)?;
    let without = median_pause(plaintext).await?;
    let with = median_pause(TestCluster::formatted(NODES)?).await?;
    eprintln!("the pause after SIGSTOP of the leader: {with:.2?} with TLS, {without:.2?} without");
    Ok((with, without + TOLERANCE))
}

/// Stops the leader several times. A pause lasts until all clients have written again.
async fn median_pause(mut cluster: TestCluster) -> Result<Duration, Failed> {
    cluster.up().await?;
    let clients: Vec<Client> = (0..CLIENTS).map(|_| Client::connect(cluster.cluster())).collect();
    let mut pauses = Vec::new();
    for _ in 0..scale::count(1, 7) {
        let leader = until("all clients are at the leader", async || {
            try_join_all(clients.iter().map(write)).await?;
            let leader = cluster.leader().await;
            let are_there = clients.iter().all(|it| it.status().borrow().connected == leader);
            Ok(leader.filter(|_| are_there))
        })
        .await?;
        cluster.stop(leader);
        let stopped_at = Instant::now();
        try_join_all(clients.iter().map(write)).await?;
        pauses.push(stopped_at.elapsed());
        cluster.resume(leader);
        cluster.ready(TIMEOUT).await?;
    }
    pauses.sort_unstable();
    Ok(pauses[pauses.len() / 2])
}

async fn write(client: &Client) -> Result<(), Failed> {
    let message = Message { sender: "ann".into(), text: "hello".into() };
    let ticket = client.submit(message.encode()).await?;
    timeout(TIMEOUT, ticket.reply()).await??;
    Ok(())
}
