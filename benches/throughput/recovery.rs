//! Measures how long a killed node takes to read its log, and to fetch the slots that it missed.

use std::time::Duration;

use criterion::{BenchmarkId, Criterion, SamplingMode, Throughput};
use indelible::internals::tools::local::LocalCluster;
use indelible::paxos::{NodeId, Slot};
use tokio::runtime::Runtime;

use crate::MODES;
use crate::cluster::COMMAND_BYTES;
use crate::support::{self, Outcome, TIMEOUT};

/// The clients that fill a log.
const CLIENTS: usize = 64;

/// The flags with which a node takes no snapshot, so that its log keeps all records.
const NO_SNAPSHOTS: [&str; 2] = ["--snapshot-every=1000000000", "--log-bytes=1000000000"];

/// The filter that lets a node log the end of a catch-up.
const CATCH_UP_LOG: &str = "warn,indelible::server::status_log=info";

/// `recover/MODE/N`: the time from starting a process until it has applied the N votes in its log.
pub(crate) fn recover(criterion: &mut Criterion, runtime: &Runtime) {
    let prepare = async |mode, count| {
        let flags = [NO_SNAPSHOTS, ["--commit", mode]].concat();
        let mut cluster = support::start(1, &flags).await?;
        support::send(&cluster, CLIENTS, COMMAND_BYTES, count).await?;
        // An idle node soon records that its last slots are decided. Without that record, the first
        // restart would also wait for an election.
        cluster.ready(TIMEOUT).await?;
        tokio::time::sleep(Duration::from_millis(500)).await;
        Ok(cluster)
    };
    let sample = async |cluster: &mut LocalCluster, count| {
        let status = cluster.status(NodeId(0)).await.ok_or("no status")?;
        assert_eq!(status.trimmed, Slot(0), "the log holds all slots");
        cluster.kill(NodeId(0));
        support::restart(cluster, NodeId(0), Slot(count)).await
    };
    measure(criterion, runtime, "recover", [1000, 10_000, 100_000], prepare, sample);
}

/// `learner-sync/MODE/N`: the time that a follower logs for fetching N missed slots. With the
/// default settings, its peers keep the slots of the largest N in their logs.
pub(crate) fn learner_sync(criterion: &mut Criterion, runtime: &Runtime) {
    let prepare =
        async |mode, _| support::start_logging(3, &["--commit", mode], CATCH_UP_LOG).await;
    measure(criterion, runtime, "learner-sync", [100, 1000, 10_000], prepare, miss_and_fetch);
}

async fn miss_and_fetch(cluster: &mut LocalCluster, count: u64) -> Outcome<Duration> {
    let late = support::follower(cluster).await?;
    cluster.kill(late);
    let logged = cluster.log(late).len();
    support::send(cluster, CLIENTS, COMMAND_BYTES, count).await?;
    cluster.start(late)?;
    cluster.ready(TIMEOUT).await?;
    let log = wait_for_line(cluster, late, logged).await?;
    let field = |name| {
        let value = log.split_once(name).and_then(|(_, rest)| rest.split_whitespace().next());
        value.and_then(|value| value.parse::<u64>().ok()).ok_or(format!("no {name} in:\n{log}"))
    };
    if log.contains("receiving a snapshot") || field(" slots=")? < count {
        return Err(format!("learner sync did not fetch all {count} slots:\n{log}").into());
    }
    Ok(Duration::from_micros(field(" took_us=")?))
}

/// Waits until a node has logged a catch-up. Returns its log from byte `from` on.
async fn wait_for_line(cluster: &LocalCluster, node: NodeId, from: usize) -> Outcome<String> {
    for _ in 0..1000 {
        let log = cluster.log(node).split_off(from);
        if log.contains("learner sync") && log.ends_with('\n') {
            return Ok(log);
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    Err(format!("node {node} logged no catch-up:\n{}", cluster.log(node)).into())
}

/// Runs a group. For each commit mode and size, `prepare` starts a cluster, and each call of
/// `sample` returns one measured time.
fn measure(
    criterion: &mut Criterion,
    runtime: &Runtime,
    name: &str,
    sizes: [u64; 3],
    prepare: impl AsyncFn(&'static str, u64) -> Outcome<LocalCluster>,
    sample: impl AsyncFn(&mut LocalCluster, u64) -> Outcome<Duration>,
) {
    let mut group = criterion.benchmark_group(name);
    group.sampling_mode(SamplingMode::Flat).sample_size(10);
    for mode in MODES {
        for size in sizes {
            // A filter on the command line may skip this benchmark.
            let mut cluster = None;
            group.throughput(Throughput::Elements(size));
            group.bench_function(BenchmarkId::new(mode, size), |bencher| {
                let cluster = cluster.get_or_insert_with(|| {
                    runtime.block_on(prepare(mode, size)).expect("a cluster")
                });
                bencher.iter_custom(|iterations| {
                    let times = (0..iterations).map(|_| runtime.block_on(sample(cluster, size)));
                    times.sum::<Outcome<Duration>>().expect("a measurement")
                });
            });
        }
    }
}
