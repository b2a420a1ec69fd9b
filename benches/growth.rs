//! Measures how a long history affects a cluster, with one line for each number of messages.
//!
//! For each number, 64 clients send as many chat messages of 100 bytes to a cluster of three on
//! this machine. One follower is down from the first thousand messages until nine tenths are sent.
//! Then the follower comes back to an idle cluster, which gives the rate at which it catches up.
//! The last tenth of the messages is sent with all three nodes up, which gives the rate of
//! acknowledgements. Then the bench reads the resident memory of each process and the disk blocks
//! of each store. At last it kills a follower (SIGKILL), restarts it, and measures the time until
//! the follower has applied everything.
//!
//! `INDELIBLE_BENCH_DIR` selects the folder, and so the disk. Other load on the machine affects the
//! results.

#![allow(clippy::print_stdout, reason = "the table is what it is for")]

mod support;

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use indelible::internals::tools::local::LocalCluster;
use indelible::paxos::{NodeId, Slot};
use support::{Outcome, TIMEOUT, follower, number_after};

/// The program's allocator, so that these clients cost as much as those of `chat --batch`.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The default numbers of messages.
const SIZES: [u64; 3] = [10_000, 100_000, 1_000_000];

/// The minimum number of messages. The last tenth of fewer would be too short.
const SIZE_MIN: u64 = 10_000;

const CLIENTS: usize = 64;

const RESTARTS: usize = 5;

/// The number of messages before each restart.
const BETWEEN_RESTARTS: u64 = 1700;

const MESSAGE_BYTES: usize = 100;

/// The number of messages after which one node is stopped.
const BEFORE_STOP: u64 = 1000;

fn main() -> Outcome<()> {
    let sizes = sizes()?;
    let words: Vec<String> = sizes.iter().map(u64::to_string).collect();
    println!("{}\nmake measure NAME=growth SIZES=\"{}\"", support::conditions()?, words.join(" "));
    println!(
        "| messages | memory of a node | disk a message | acknowledged/s | restart | catch-up/s |"
    );
    println!("|---:|---:|---:|---:|---:|---:|");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    for size in sizes {
        runtime.block_on(measure(size))?;
    }
    Ok(())
}

/// Returns the numbers of messages to measure.
fn sizes() -> Outcome<Vec<u64>> {
    let given = support::numbers()?;
    if let Some(small) = given.iter().find(|size| **size < SIZE_MIN) {
        return Err(format!("{small} messages are too few: {SIZE_MIN} at least").into());
    }
    Ok(if given.is_empty() { SIZES.to_vec() } else { given })
}

/// Prints one row.
async fn measure(size: u64) -> Outcome<()> {
    let mut cluster = support::start(3, &[]).await?;
    send(&cluster, BEFORE_STOP).await?;
    let late = follower(&mut cluster).await?;
    cluster.kill(late);
    let missed = size - size / 10 - BEFORE_STOP;
    send(&cluster, missed).await?;
    let catch_up = missed as f64 / comes_back(&mut cluster, late).await?.as_secs_f64();
    let rate = send(&cluster, size / 10).await?;
    cluster.ready(TIMEOUT).await?;
    let mut memory_mb = 0.0;
    let mut disk = 0;
    for node in (0..3).map(NodeId) {
        let process = cluster.process_id(node).ok_or("the node does not run")?;
        let kibibytes = number_after(&format!("/proc/{process}/status"), "VmRSS:")?;
        memory_mb = f64::max(memory_mb, kibibytes * 1024.0 / 1e6);
        disk += disk_bytes(&cluster.store(node))?;
    }
    let restart = restart(&mut cluster).await?.as_secs_f64();
    println!(
        "| {size} | {memory_mb:.1} MB | {:.0} bytes | {rate:.0} | {restart:.2} s | {catch_up:.0} |",
        disk as f64 / 3.0 / size as f64,
    );
    Ok(())
}

/// Returns the median time of several restarts. Each restart is at another distance from the last
/// snapshot, because a node applies the slots above its snapshot again.
async fn restart(cluster: &mut LocalCluster) -> Outcome<Duration> {
    let mut took = Vec::new();
    for _ in 0..RESTARTS {
        send(cluster, BETWEEN_RESTARTS).await?;
        cluster.ready(TIMEOUT).await?;
        let killed = follower(cluster).await?;
        cluster.kill(killed);
        took.push(comes_back(cluster, killed).await?);
    }
    took.sort_unstable();
    Ok(took[took.len() / 2])
}

/// Sends this number of messages, and returns the number of acknowledgements per second.
async fn send(cluster: &LocalCluster, count: u64) -> Outcome<f64> {
    support::send(cluster, CLIENTS, MESSAGE_BYTES, count).await
}

/// Starts a node, and returns the time until it has applied as much as the others.
async fn comes_back(cluster: &mut LocalCluster, node: NodeId) -> Outcome<Duration> {
    let others = cluster.statuses().await;
    let end = others.into_iter().flatten().map(|status| status.end).max().unwrap_or(Slot(0));
    support::restart(cluster, node, end).await
}

/// Returns the size of all files below a path, in blocks rather than lengths: files may have holes.
fn disk_bytes(path: &Path) -> Outcome<u64> {
    let own = fs::metadata(path)?;
    if !own.is_dir() {
        return Ok(own.blocks() * 512);
    }
    fs::read_dir(path)?.map(|entry| disk_bytes(&entry?.path())).sum()
}
