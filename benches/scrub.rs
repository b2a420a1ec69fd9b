//! Measures the rate of writers while all three nodes scrub; the goal is 0.97 of that without.
//!
//! A scrubber reads at one rate, whatever the size of the history. So each round has a short
//! history, and compares the rate during the first pass with those before and after it.
//!
//! `cargo bench --bench scrub -- ROUNDS` selects the number of rounds. Other load on the machine
//! affects the results.

#![allow(clippy::print_stdout, reason = "the table is what it is for")]

mod support;

use std::fs;
use std::time::{Duration, Instant};

use indelible::paxos::NodeId;
use indelible::tools::local::LocalCluster;
use support::writers::Writers;
use support::{Outcome, TIMEOUT, number_after};
use tokio::time::sleep;

const NODES: [NodeId; 3] = [NodeId(0), NodeId(1), NodeId(2)];

/// The time in which each rate is measured. It ends before the first pass begins.
const WINDOW: Duration = Duration::from_secs(6);

/// A scrubber that has read nothing for this long has ended its pass.
const IDLE: Duration = Duration::from_secs(1);

fn main() -> Outcome<()> {
    let rounds = support::numbers()?.first().copied().unwrap_or(9);
    println!("{}", support::conditions()?);
    println!("| writes/s before | during | after | MB/s that a node scrubs | ratio |");
    println!("|---:|---:|---:|---:|---:|");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut ratios = Vec::new();
    for _ in 0..rounds {
        ratios.push(runtime.block_on(round())?);
    }
    ratios.sort_by(f64::total_cmp);
    println!("median: {:.3}", ratios.get(ratios.len() / 2).ok_or("no round")?);
    Ok(())
}

/// Prints one row, and returns its ratio.
async fn round() -> Outcome<f64> {
    let mut cluster = support::start(3, &[]).await?;
    support::send(&cluster, 16, 20_000, 1000).await?;
    cluster.kill_all(&NODES);
    cluster.start_all()?;
    cluster.ready(TIMEOUT).await?;
    let writers = Writers::start(&cluster, 16, 256);
    let before = writers.rate(WINDOW).await;
    if scrubbed_bytes(&cluster)? > 0.0 {
        return Err("the pass has begun too early".into());
    }

    wait_for_scrubber(&cluster, true).await?;
    let (first, began) = (scrubbed_bytes(&cluster)?, Instant::now());
    let during = writers.rate(WINDOW).await;
    let megabytes = (scrubbed_bytes(&cluster)? - first) / 1e6;
    let scrub_rate = megabytes / began.elapsed().as_secs_f64();

    wait_for_scrubber(&cluster, false).await?;
    let after = writers.rate(WINDOW).await;
    let ratio = during / before.midpoint(after);
    println!("| {before:.0} | {during:.0} | {after:.0} | {scrub_rate:.1} | {ratio:.3} |");
    Ok(ratio)
}

/// Waits until the scrubber of the first node reads, or until it has stopped reading.
async fn wait_for_scrubber(cluster: &LocalCluster, is_reading: bool) -> Outcome<()> {
    let began = Instant::now();
    while began.elapsed() < TIMEOUT {
        let earlier = scrubbed_bytes(cluster)?;
        sleep(IDLE).await;
        if (scrubbed_bytes(cluster)? > earlier) == is_reading {
            return Ok(());
        }
    }
    Err("the pass has not begun, or not ended".into())
}

/// Returns the bytes that the scrubber of the first node has read from the disk.
fn scrubbed_bytes(cluster: &LocalCluster) -> Outcome<f64> {
    let process = cluster.process_id(NODES[0]).ok_or("the node does not run")?;
    for thread in fs::read_dir(format!("/proc/{process}/task"))? {
        let thread = thread?.path();
        if fs::read_to_string(thread.join("comm")).is_ok_and(|name| name == "scrub\n") {
            return number_after(&format!("{}/io", thread.display()), "read_bytes:");
        }
    }
    Err("the node has no scrubber".into())
}
