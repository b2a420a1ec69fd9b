//! The criterion benchmarks of `make bench`: the throughput of the protocol core in memory, of the
//! log on disk, and of durable nodes, and the times of a restart and of learner sync. Commands
//! have 256 bytes, unless the name of the benchmark says otherwise.
//!
//! `INDELIBLE_BENCH_DIR` selects the folder, and so the disk. A file system in memory would measure
//! nothing.

mod cluster;
mod log;
#[path = "../../tests/system/support/records.rs"]
mod records;
mod recovery;
#[path = "../support/mod.rs"]
mod support;

use std::cell::LazyCell;
use std::time::Duration;

use cluster::{COMMAND_BYTES, Cluster};
use criterion::{BatchSize, BenchmarkId, Criterion, SamplingMode, Throughput};
use futures_util::future::try_join_all;
use indelible::client::Client;
use support::{Outcome, TIMEOUT};
use tokio::runtime::Runtime;
use tokio::time::timeout;

/// The number of batches before a cluster in memory is replaced. It grows, as nothing is trimmed.
const BATCHES_PER_CLUSTER: u64 = 64;

/// The writes of each client in one iteration. With few, the wait for the last client would count.
const WRITES_PER_CLIENT: u64 = 32;

/// The values of `--commit`.
const MODES: [&str; 2] = ["tail", "sled"];

/// The groups that write to a cluster: the name, the number of nodes and the size of a message.
const CLUSTERS: [(&str, u16, usize); 3] =
    [("nodes", 3, COMMAND_BYTES), ("five-nodes", 5, COMMAND_BYTES), ("4KiB", 3, 4096)];

fn main() -> Outcome<()> {
    let mut criterion = Criterion::default()
        .sample_size(20)
        .nresamples(10_000)
        .warm_up_time(Duration::from_secs(1))
        .measurement_time(Duration::from_secs(3))
        .configure_from_args();
    core(&mut criterion);
    log::commits(&mut criterion)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let _context = runtime.enter();
    for cluster in CLUSTERS {
        nodes(&mut criterion, &runtime, cluster);
    }
    recovery::recover(&mut criterion, &runtime);
    recovery::learner_sync(&mut criterion, &runtime);
    criterion.final_summary();
    Ok(())
}

/// Measures all work of three replicas for a command, except encoding.
fn core(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("core");
    for size in [1, 16, 256] {
        group.throughput(Throughput::Elements(size * BATCHES_PER_CLUSTER));
        group.bench_function(BenchmarkId::new("batch", size), |bencher| {
            let run = |cluster: &mut Cluster| {
                (0..BATCHES_PER_CLUSTER).for_each(|_| cluster.decide(size));
            };
            bencher.iter_batched_ref(Cluster::elected, run, BatchSize::PerIteration);
        });
    }
}

/// Measures the acknowledged writes of node processes. The clients stay connected between samples,
/// and each has one request in flight.
fn nodes(criterion: &mut Criterion, runtime: &Runtime, (name, nodes, bytes): (&str, u16, usize)) {
    let mut group = criterion.benchmark_group(name);
    group
        .sampling_mode(SamplingMode::Flat)
        .sample_size(10)
        .measurement_time(Duration::from_secs(5));
    for mode in MODES {
        // A filter on the command line may skip all benchmarks of this cluster.
        let cluster = LazyCell::new(|| {
            runtime.block_on(support::start(nodes, &["--commit", mode])).expect("a cluster")
        });
        for count in [1, 64] {
            let connect = |_| Client::connect(cluster.cluster());
            let clients = LazyCell::new(|| Vec::from_iter((0..count).map(connect)));
            group.throughput(Throughput::Elements(count * WRITES_PER_CLIENT));
            group.bench_function(BenchmarkId::new(mode, count), |bencher| {
                let clients = LazyCell::force(&clients);
                bencher.iter(|| {
                    let writing = try_join_all(clients.iter().map(|client| write(client, bytes)));
                    let written = runtime.block_on(timeout(TIMEOUT, writing));
                    written.expect("in time").expect("acknowledged")
                });
            });
        }
    }
}

async fn write(client: &Client, bytes: usize) -> Outcome<()> {
    for _ in 0..WRITES_PER_CLIENT {
        support::write(client, bytes).await?;
    }
    Ok(())
}
