//! Measures the rate of writers while all three nodes scrub; the goal is 0.97 of that without.
//!
//! The rate of a disk drifts by far more than that within seconds. But a scrubber reads one file
//! and then pauses for 250 ms, however long the history is. So each round compares the rate during
//! a pass with the rate in its quiet parts, in which no scrubber has run for a while.
//!
//! `make measure NAME=scrub ROUNDS=9` selects the number of rounds. Other load on the machine
//! affects the results.

#![allow(clippy::print_stdout, reason = "the table is what it is for")]

mod support;

use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use indelible::internals::tools::local::LocalCluster;
use indelible::paxos::NodeId;
use support::writers::Writers;
use support::{Outcome, TIMEOUT, number_after};
use tokio::time::sleep;

const NODES: [NodeId; 3] = [NodeId(0), NodeId(1), NodeId(2)];

/// The time that each round measures. The pass lasts longer.
const WINDOW: Duration = Duration::from_secs(12);

const SAMPLE_INTERVAL: Duration = Duration::from_millis(5);

/// The time for which the work of a scrubber is taken to affect the writers.
const AFTEREFFECT: Duration = Duration::from_millis(50);

/// The writes that were acknowledged in some samples, and the length of those.
#[derive(Default)]
struct Sum {
    writes: f64,
    seconds: f64,
}

impl Sum {
    fn add(&mut self, writes: f64, time: Duration) {
        self.writes += writes;
        self.seconds += time.as_secs_f64();
    }

    fn rate(&self) -> f64 {
        self.writes / self.seconds
    }
}

fn main() -> Outcome<()> {
    let rounds = support::numbers()?.first().copied().unwrap_or(9);
    println!("{}", support::conditions()?);
    println!("| writes/s | in the quiet parts | their share | MB/s that a node scrubs | ratio |");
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
    support::send(&cluster, 16, 60_000, 1000).await?;
    cluster.kill_all(&NODES);
    cluster.start_all()?;
    cluster.ready(TIMEOUT).await?;
    let scrubbers = NODES.iter().map(|node| scrubber(&cluster, *node));
    let scrubbers = scrubbers.collect::<Outcome<Vec<_>>>()?;
    let read_bytes = || number_after(&format!("{}/io", scrubbers[0].display()), "read_bytes:");
    let writers = Writers::start(&cluster, 16, 256);

    let started = Instant::now();
    while read_bytes()? == 0.0 {
        if started.elapsed() > TIMEOUT {
            return Err("the pass has not begun".into());
        }
        sleep(SAMPLE_INTERVAL).await;
    }
    let first = read_bytes()?;
    let (all, quiet) = sample(&writers, &scrubbers).await?;
    let scrub_rate = (read_bytes()? - first) / 1e6 / all.seconds;
    let share = quiet.seconds / all.seconds;
    let ratio = all.rate() / quiet.rate();
    let (all, quiet) = (all.rate(), quiet.rate());
    println!("| {all:.0} | {quiet:.0} | {share:.2} | {scrub_rate:.1} | {ratio:.3} |");
    Ok(ratio)
}

/// Returns the sums of all samples of one window, and of its quiet ones.
async fn sample(writers: &Writers, scrubbers: &[PathBuf]) -> Outcome<(Sum, Sum)> {
    let (mut all, mut quiet) = (Sum::default(), Sum::default());
    let mut last = (Instant::now(), writers.count(), activity(scrubbers)?);
    let mut active_at = Instant::now();
    while all.seconds < WINDOW.as_secs_f64() {
        sleep(SAMPLE_INTERVAL).await;
        let (began, count, earlier) = last;
        last = (Instant::now(), writers.count(), activity(scrubbers)?);
        let (now, new_count, later) = &last;
        if *later != earlier {
            active_at = *now;
        }
        all.add(new_count - count, *now - began);
        if began >= active_at + AFTEREFFECT {
            quiet.add(new_count - count, *now - began);
        }
    }
    Ok((all, quiet))
}

/// Returns the scheduler's counters of these threads, which change whenever a thread runs.
fn activity(threads: &[PathBuf]) -> Outcome<Vec<String>> {
    threads.iter().map(|thread| Ok(fs::read_to_string(thread.join("schedstat"))?)).collect()
}

/// Returns the folder of a node's scrubber in `/proc`.
fn scrubber(cluster: &LocalCluster, node: NodeId) -> Outcome<PathBuf> {
    let process = cluster.process_id(node).ok_or("the node does not run")?;
    for thread in fs::read_dir(format!("/proc/{process}/task"))? {
        let thread = thread?.path();
        if fs::read_to_string(thread.join("comm")).is_ok_and(|name| name == "scrub\n") {
            return Ok(thread);
        }
    }
    Err("the node has no scrubber".into())
}
