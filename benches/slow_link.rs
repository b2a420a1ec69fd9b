//! Measures how a follower behind a slow link catches up, with real processes and default timeouts.
//!
//! A follower misses 8 MB of messages, and restarts behind a proxy that limits the bandwidth. It
//! fetches them from the log, or as a snapshot with its archive. The table compares the time until
//! it has applied them with the time that the link needs for their bytes; the goal is at most 1.5.
//! In the last row a client goes on writing at 45% of the bandwidth, and the follower must reach
//! the end of the growing log. Its writes count as bytes that the link needs time for.
//!
//! The follower's own messages do not pass the proxy, so the proxy adds the whole round trip.
//!
//! The rows `backup` fetch the same messages from a single node, with `indelible backup`.
//!
//! The rows of 40 MB/s fetch 400 MB; their goal is at most 1.43, or 0.7 of the link.
//!
//! `make measure NAME=slow-link SIZES="8 400"` selects the megabytes for the slow links and for
//! the fast one, and 0 skips these rows. `INDELIBLE_BENCH_DIR` selects the folder, and
//! `INDELIBLE_PROGRAM` another program.

#![allow(clippy::print_stdout, reason = "the table is what it is for")]

mod support;
#[path = "../tests/system/support/throttle.rs"]
mod throttle;

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use indelible::client::{Client, Probe};
use indelible::internals::tools::local::{LocalCluster, Ports};
use indelible::paxos::NodeId;
use support::{Outcome, TIMEOUT};
use throttle::Throttle;

const SLOW: NodeId = NodeId(2);
const MESSAGE_BYTES: u64 = 20_000;

/// The bandwidth of the fast link, whose nodes keep the default size of the log.
const FAST: u64 = 40_000_000;

/// The flags with which the others trim what the follower has missed.
const SHORT_LOG: [&str; 2] = ["--snapshot-every=50", "--margin-slots=0"];

/// One row of the table.
struct Case {
    bytes_per_second: u64,
    round_trip_ms: u64,
    is_snapshot: bool,
    /// The share of the bandwidth at which a client writes meanwhile.
    writes: f64,
}

fn main() -> Outcome<()> {
    let numbers = support::numbers()?;
    let messages =
        |at, default| numbers.get(at).copied().unwrap_or(default) * 1_000_000 / MESSAGE_BYTES;
    let (slow, fast) = (messages(0, 8), messages(1, 400));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    println!(
        "| kB/s | round trip | from | writes | MB | MB carried | seconds | of the link's time |"
    );
    println!("|---:|---:|---|---:|---:|---:|---:|---:|");
    for (bytes_per_second, round_trip_ms, is_snapshot, writes, messages) in [
        (FAST, 80, true, 0.0, fast),
        (1_000_000, 80, false, 0.0, slow),
        (1_000_000, 80, true, 0.0, slow),
        (125_000, 200, false, 0.0, slow),
        (125_000, 200, true, 0.0, slow),
        (125_000, 200, true, 0.45, slow),
    ] {
        let case = Case { bytes_per_second, round_trip_ms, is_snapshot, writes };
        if messages > 0 {
            runtime.block_on(measure(&case, messages))?;
        }
    }
    for (bytes_per_second, round_trip_ms, messages) in
        [(FAST, 80, fast), (1_000_000, 80, slow), (125_000, 200, slow)]
    {
        if messages > 0 {
            runtime.block_on(back_up(bytes_per_second, round_trip_ms, messages))?;
        }
    }
    Ok(())
}

async fn back_up(bytes_per_second: u64, round_trip_ms: u64, messages: u64) -> Outcome<()> {
    let cluster = support::start(1, &[]).await?;
    support::send(&cluster, 8, MESSAGE_BYTES as usize, messages).await?;
    let node: SocketAddr = cluster.cluster().nodes[0].address.parse()?;
    let delay = Duration::from_millis(round_trip_ms / 2);
    let link = Throttle::start(0, node.port(), bytes_per_second, delay)?;
    let (listed, via_link) =
        (std::fs::read_to_string(cluster.cluster_file())?, cluster.folder().join("link.toml"));
    std::fs::write(&via_link, listed.replace(&node.to_string(), &link.address().to_string()))?;
    let (seconds, bytes) =
        (support::back_up(&cluster, &via_link)?, (messages * MESSAGE_BYTES) as f64);
    println!(
        "| {} | {round_trip_ms} ms | backup | 0% | {:.1} | {:.1} | {seconds:.1} | {:.2} |",
        bytes_per_second / 1000,
        bytes / 1e6,
        link.carried() as f64 / 1e6,
        seconds * bytes_per_second as f64 / bytes,
    );
    Ok(())
}

async fn measure(case: &Case, missed: u64) -> Outcome<()> {
    let mut cluster = support::start(
        3,
        if case.is_snapshot && case.bytes_per_second < FAST { &SHORT_LOG } else { &[] },
    )
    .await?;
    cluster.kill(SLOW);
    support::send(&cluster, 8, MESSAGE_BYTES as usize, missed).await?;
    let listed: SocketAddr = cluster.cluster().nodes[usize::from(SLOW.0)].address.parse()?;
    let ports = Ports::reserve(1)?;
    let delay = Duration::from_millis(case.round_trip_ms);
    let link = Throttle::start(listed.port(), ports.port(0), case.bytes_per_second, delay)?;
    let direct = SocketAddr::new(link.address().ip(), ports.port(0)).to_string();
    cluster.set_flags_of(SLOW, &[&format!("--listen={direct}")]);
    cluster.start(SLOW)?;

    let client = Client::connect(cluster.cluster());
    let (began, mut written) = (Instant::now(), 0);
    let messages_per_second = case.bytes_per_second as f64 / MESSAGE_BYTES as f64;
    // Each message takes one slot. With writes, the last two may be on their way.
    let in_flight = if case.writes > 0.0 { 2 } else { 0 };
    while applied(&cluster, &direct).await.unwrap_or(0) + in_flight < missed + written {
        if began.elapsed() > TIMEOUT {
            return Err(format!("the follower does not catch up:\n{}", cluster.log(SLOW)).into());
        }
        if (written as f64) < began.elapsed().as_secs_f64() * messages_per_second * case.writes {
            support::write(&client, MESSAGE_BYTES as usize).await?;
            written += 1;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let (seconds, messages) = (began.elapsed().as_secs_f64(), (missed + written) as f64);
    println!(
        "| {} | {} ms | {} | {:.0}% | {:.1} | {:.1} | {seconds:.1} | {:.2} |",
        case.bytes_per_second / 1000,
        case.round_trip_ms,
        if case.is_snapshot { "snapshot" } else { "log" },
        case.writes * 100.0,
        messages * MESSAGE_BYTES as f64 / 1e6,
        link.carried() as f64 / 1e6,
        seconds * messages_per_second / messages,
    );
    Ok(())
}

/// Returns the number of slots that the node at this address has applied, if it answers.
async fn applied(cluster: &LocalCluster, address: &str) -> Option<u64> {
    let mut probe = Probe::dial(address, &cluster.cluster().identity(), TIMEOUT).await.ok()?;
    Some(probe.status().await.ok()?.applied.0)
}
