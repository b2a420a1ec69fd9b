//! Measures `replace` with a long history, on an idle cluster and beside writing clients.
//!
//! Three nodes run on this machine. The first row compares the time until a replaced follower votes
//! again with the time of `indelible backup`; the goal is 0.6 of the backup's rate. In the second
//! row, as many clients write as reach about half the rate of 64; the goal is that they keep 0.7 of
//! their rate. Each client sends its next message as soon as the last one is acknowledged.
//!
//! A second table compares that `replace` with the repair of one flipped bit, which a reader finds.
//! The goal is a twentieth of the time and of the bytes. The scrubber reads beside all rows.
//!
//! `cargo bench --bench transfer -- MEGABYTES BYTES` selects the size of the history, and that of
//! the clients' messages. `INDELIBLE_BENCH_DIR` selects the folder, and `INDELIBLE_PROGRAM` another
//! program. Other load on the machine affects the results.

#![allow(clippy::print_stdout, reason = "the table is what it is for")]

mod support;

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};

use indelible::client::Probe;
use indelible::internals::tools::local::LocalCluster;
use indelible::paxos::{NodeId, Slot};
use support::writers::Writers;
use support::{Outcome, TIMEOUT, number_after};
use tokio::time::sleep;

/// The size of the messages in the history.
const HISTORY_MESSAGE_BYTES: u64 = 20_000;

/// The number of clients that reach the full rate.
const CLIENTS: usize = 64;

/// The time in which a rate is measured during the search for half the full rate.
const WINDOW: Duration = Duration::from_secs(3);

/// The time in which each printed rate without a transfer is measured.
const BASELINE: Duration = Duration::from_secs(8);

/// The bytes that have passed the loopback interface, and those that a node has written to disk.
#[derive(Clone, Copy)]
struct Traffic {
    sent: f64,
    written: f64,
}

fn main() -> Outcome<()> {
    let numbers = support::numbers()?;
    let megabytes = numbers.first().copied().unwrap_or(1000);
    let message_bytes = numbers.get(1).copied().unwrap_or(256) as usize;
    println!("{}", support::conditions()?);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(measure(megabytes, message_bytes))
}

async fn measure(megabytes: u64, message_bytes: usize) -> Outcome<()> {
    let mut cluster = support::start(3, &[]).await?;
    let messages = megabytes * 1_000_000 / HISTORY_MESSAGE_BYTES;
    support::send(&cluster, 16, HISTORY_MESSAGE_BYTES as usize, messages).await?;
    let backup = support::back_up(&cluster, &cluster.cluster_file())?;
    let follower = wipe_follower(&mut cluster).await?;
    let before = Traffic { sent: bytes_sent()?, written: 0.0 };
    let idle = replace(&mut cluster, follower).await?;
    let of_replace = Traffic::now(&cluster, follower)?.since(before);
    let before = Traffic::now(&cluster, follower)?;
    let repair = repair_bit(&cluster, follower).await?;
    let of_repair = Traffic::now(&cluster, follower)?.since(before);
    let size = megabytes as f64;
    println!("| `replace` with {megabytes} MB | seconds | compared with | ratio |");
    println!("|---|---:|---|---:|");
    let (rate, backup_rate) = (size / idle, size / backup);
    println!(
        "| idle: {rate:.0} MB/s | {idle:.1} | a backup: {backup_rate:.0} MB/s | {:.2} |",
        rate / backup_rate
    );

    let (mut clients, mut writers) = (CLIENTS, Writers::start(&cluster, CLIENTS, message_bytes));
    let full = writers.rate(BASELINE).await;
    while writers.rate(WINDOW).await > 0.55 * full && clients > 1 {
        clients = clients * 4 / 5;
        writers = Writers::start(&cluster, clients, message_bytes);
    }
    let before = writers.rate(BASELINE).await;
    let follower = wipe_follower(&mut cluster).await?;
    let first = writers.count();
    let busy = replace(&mut cluster, follower).await?;
    let during = (writers.count() - first) / busy;
    let after = writers.rate(BASELINE).await;
    println!(
        "| {clients} clients: {during:.0} writes/s | {busy:.1} | before: {before:.0}, after: \
         {after:.0}, of {full:.0} writes/s | {:.2} |",
        during / before.midpoint(after)
    );

    println!("\n| | repair of one bit | `replace` | ratio |");
    println!("|---|---:|---:|---:|");
    for (unit, repair, replace) in [
        ("milliseconds", repair * 1e3, idle * 1e3),
        ("kB on the network", of_repair.sent / 1e3, of_replace.sent / 1e3),
        ("kB written", of_repair.written / 1e3, of_replace.written / 1e3),
    ] {
        println!("| {unit} | {repair:.0} | {replace:.0} | {:.4} |", repair / replace);
    }
    Ok(())
}

/// Flips a bit in the middle of a node's history. Returns the seconds in which a reader gets the
/// entries of that file from this node.
async fn repair_bit(cluster: &LocalCluster, node: NodeId) -> Outcome<f64> {
    let entries = fs::read_dir(cluster.store(node).join("archive"))?;
    let mut segments = Vec::from_iter(entries.flatten().map(|entry| entry.path()));
    segments.sort();
    let path = &segments[segments.len() / 2];
    let first = path.file_stem().and_then(|it| it.to_str()).ok_or("a name")?.parse()?;
    let intact = fs::read(path)?;
    File::options().write(true).open(path)?.write_all_at(&[intact[100] ^ 1], 100)?;
    let member = cluster.cluster().member(node).ok_or("a member")?;
    let mut probe = Probe::find(cluster.cluster(), member, TIMEOUT).await?;
    let began = Instant::now();
    probe.page(Slot(first)).await?;
    let seconds = began.elapsed().as_secs_f64();
    if fs::read(path)? == intact { Ok(seconds) } else { Err("the file is not repaired".into()) }
}

fn bytes_sent() -> Outcome<f64> {
    number_after("/proc/net/dev", "lo:")
}

impl Traffic {
    fn now(cluster: &LocalCluster, node: NodeId) -> Outcome<Traffic> {
        let process = cluster.process_id(node).ok_or("the node does not run")?;
        let written = number_after(&format!("/proc/{process}/io"), "write_bytes:")?;
        Ok(Traffic { sent: bytes_sent()?, written })
    }

    fn since(self, earlier: Traffic) -> Traffic {
        Traffic { sent: self.sent - earlier.sent, written: self.written - earlier.written }
    }
}

/// Removes the store of a follower, and returns that follower.
async fn wipe_follower(cluster: &mut LocalCluster) -> Outcome<NodeId> {
    let follower = support::follower(cluster).await?;
    cluster.wipe(follower)?;
    Ok(follower)
}

/// Replaces a node. Returns the seconds until it votes and has caught up.
async fn replace(cluster: &mut LocalCluster, node: NodeId) -> Outcome<f64> {
    let began = Instant::now();
    cluster.replace(node)?;
    loop {
        let decided = cluster.status(NodeId((node.0 + 1) % 3)).await.map(|it| it.decided);
        sleep(Duration::from_millis(20)).await;
        if let Some((status, decided)) = cluster.status(node).await.zip(decided)
            && status.votes
            && status.applied >= decided
        {
            return Ok(began.elapsed().as_secs_f64());
        }
        if began.elapsed() > TIMEOUT || !cluster.is_alive(node) {
            return Err(format!("node {node} does not recover:\n{}", cluster.log(node)).into());
        }
    }
}
