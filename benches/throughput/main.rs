//! The criterion benchmarks of `make bench`: the throughput of the protocol core in memory, of the
//! log on disk, and of three durable nodes. All commands have 256 bytes.
//!
//! `INDELIBLE_BENCH_DIR` selects the folder, and so the disk. A file system in memory would measure
//! nothing.

mod cluster;
mod log;
#[path = "../../tests/system/support/records.rs"]
mod records;
#[path = "../support/mod.rs"]
mod support;

use std::time::Duration;

use cluster::{COMMAND_BYTES, Cluster};
use criterion::{BatchSize, BenchmarkId, Criterion, SamplingMode, Throughput};
use futures_util::future::try_join_all;
use indelible::client::Client;
use support::{Outcome, TIMEOUT};
use tokio::time::timeout;

/// The number of batches before a cluster in memory is replaced. It grows, as nothing is trimmed.
const BATCHES_PER_CLUSTER: u64 = 64;

/// The writes of each client in one iteration. With few, the wait for the last client would count.
const WRITES_PER_CLIENT: u64 = 32;

fn main() -> Outcome<()> {
    let mut criterion = Criterion::default()
        .sample_size(20)
        .warm_up_time(Duration::from_secs(1))
        .measurement_time(Duration::from_secs(3))
        .configure_from_args();
    core(&mut criterion);
    log::commits(&mut criterion)?;
    nodes(&mut criterion)?;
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

/// Measures the acknowledged writes of three node processes. The clients stay connected between
/// samples, and each has one request in flight.
fn nodes(criterion: &mut Criterion) -> Outcome<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let _context = runtime.enter();
    let mut group = criterion.benchmark_group("nodes");
    group.sampling_mode(SamplingMode::Flat).measurement_time(Duration::from_secs(10));
    for mode in ["tail", "sled"] {
        let cluster = runtime.block_on(support::start(3, &["--commit", mode]))?;
        for count in [1, 64] {
            let clients = Vec::from_iter((0..count).map(|_| Client::connect(cluster.cluster())));
            group.throughput(Throughput::Elements(count * WRITES_PER_CLIENT));
            group.bench_function(BenchmarkId::new(mode, count), |bencher| {
                bencher.iter(|| {
                    let writing = timeout(TIMEOUT, try_join_all(clients.iter().map(write)));
                    runtime.block_on(writing).expect("in time").expect("acknowledged")
                });
            });
        }
    }
    Ok(())
}

async fn write(client: &Client) -> Outcome<()> {
    for _ in 0..WRITES_PER_CLIENT {
        support::write(client, COMMAND_BYTES).await?;
    }
    Ok(())
}
