//! A benchmark of HTTP lock holders behind one gateway, while native clients overload the nodes.

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use indelible::cluster::Cluster;
use indelible::paxos::NodeId;
use indelible::services::kv::KvClient;
use libtest_mimic::{Failed, Measurement, Trial};
use tokio::task::{spawn_blocking, spawn_local};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::{step_downs, write_rate};
use crate::api::http_client::{ApiGateway, Http};
use crate::support::cpu_limit::CpuLimit;
use crate::support::{TIMEOUT, TestCluster, block_on, options};

const RENEWAL_INTERVAL: Duration = Duration::from_secs(2);

/// The pause of a watcher between two acquisitions of its lock.
const WATCHER_PAUSE: Duration = Duration::from_millis(100);

/// The number of reads that each native reader has in flight.
const READS_IN_FLIGHT: usize = 64;

/// The nodes, and the native clients that overload them.
struct Load {
    nodes: u16,
    /// The CPU limit of each node, in thousandths of a core.
    millicores: u32,
    /// The flags of `indelible bench`, if there are writers.
    writers: Option<&'static str>,
    readers: usize,
}

const LARGE_WRITES: Option<&str> = Some("--clients=64 --depth=2 --size=50000");

const SHORT_WRITES: Option<&str> = Some("--clients=200 --depth=64 --size=256");

const ONE_NODE: &[Load] = &[
    Load { nodes: 1, millicores: 200, writers: LARGE_WRITES, readers: 0 },
    Load { nodes: 1, millicores: 200, writers: SHORT_WRITES, readers: 0 },
    Load { nodes: 1, millicores: 200, writers: None, readers: 200 },
];

/// Fills all budgets at once, which delays the leader's heartbeats the most. A delay that rarely
/// deposes the leader at 200m does so in most runs at 130m.
const THREE_NODES: &[Load] = &[
    Load { nodes: 3, millicores: 200, writers: SHORT_WRITES, readers: 200 },
    Load { nodes: 3, millicores: 130, writers: SHORT_WRITES, readers: 200 },
];

/// The settings that differ between the benchmark and its test.
struct Size {
    seconds: u32,
    /// The number of HTTP clients that each keep one lock.
    holders: u32,
    /// The number of HTTP clients that each watch a lock, and repeatedly acquire and release it.
    watchers: u32,
    ttl: Duration,
}

pub(super) fn trials() -> [Trial; 2] {
    [trial("gateway_of_one_node", ONE_NODE), trial("gateway_of_three_nodes", THREE_NODES)]
}

fn trial(name: &str, loads: &'static [Load]) -> Trial {
    Trial::bench(format!("consensus::overload::{name}"), move |is_test| {
        if is_test {
            // The time to live outlasts any wait, so no lock may be lost, even on a slow machine.
            let size = Size { seconds: 1, holders: 4, watchers: 1, ttl: 2 * TIMEOUT };
            let load =
                Load { millicores: 1000, writers: Some("--clients=1"), readers: 1, ..loads[0] };
            assert_eq!(block_on(measure(&size, &load))?, 0, "lost locks");
            return Ok(None);
        }
        let ttl = 3 * RENEWAL_INTERVAL;
        let size = Size { seconds: 20, holders: 400, watchers: 20, ttl };
        for load in loads {
            block_on(measure(&size, load))?;
        }
        Ok(Some(Measurement { avg: 0, variance: 0 }))
    })
}

/// Prints the results of one load, and returns the number of lost locks.
async fn measure(size: &Size, load: &Load) -> Result<usize, Failed> {
    let mut cluster = TestCluster::plaintext(options(load.nodes), Cluster::with_all_services)?;
    cluster.expect_faults();
    cluster.up().await?;
    let gateway = ApiGateway::start(&cluster, "").await?;
    let http = gateway.http.retrying();
    for number in 0..size.holders {
        let request = format!("PUT {}?ttl_ms={}", held_path(number), size.ttl.as_millis());
        http.call(&request).await?.expect(200)?;
    }

    let process_ids = (0..load.nodes).filter_map(|node| cluster.process_id(NodeId(node)));
    let _limit = CpuLimit::start(process_ids, load.millicores);
    let began = Instant::now();
    let end = began + Duration::from_secs(size.seconds.into());
    let run = Run { size, http, began, end, renewal: Cell::default(), event: Cell::default() };
    let (are_kept, _, writes, reads) = tokio::try_join!(
        try_join_all((0..size.holders).map(|number| run.hold(number))),
        try_join_all((0..size.watchers).map(|number| run.watch(number))),
        write(&cluster, load.writers, size.seconds),
        read(cluster.cluster().clone(), load.readers, end),
    )?;

    let lost = are_kept.iter().filter(|is_kept| !**is_kept).count();
    eprintln!(
        "nodes: {} at {}m; writers: {}; readers: {}\n  {writes:.0} writes/s, {} reads/s, {} \
         step-downs, {lost} of {} locks lost, slowest renewal {:.1?}, slowest watcher {:.1?}",
        load.nodes,
        load.millicores,
        load.writers.unwrap_or("0"),
        load.readers,
        reads / size.seconds,
        step_downs(&cluster),
        size.holders,
        run.renewal.get(),
        run.event.get(),
    );
    Ok(lost)
}

fn held_path(number: u32) -> String {
    format!("/v1/locks/held-{number}/holds/one")
}

/// Runs the native writers, and returns their writes per second.
async fn write(cluster: &TestCluster, flags: Option<&str>, seconds: u32) -> Result<f64, Failed> {
    let Some(flags) = flags else { return Ok(0.0) };
    write_rate(cluster, &format!("{flags} --seconds={seconds}")).await
}

/// Runs the native readers, and returns the number of their reads. They have their own thread, so
/// that they do not delay the HTTP clients.
async fn read(cluster: Cluster, readers: usize, end: Instant) -> Result<u32, Failed> {
    let readers = async move {
        let mut tasks = Vec::new();
        for _ in 0..readers {
            let client = KvClient::open(&cluster, TIMEOUT)?;
            let start = |_| spawn_local(read_until(client.clone(), end));
            tasks.extend((0..READS_IN_FLIGHT).map(start));
        }
        Ok(join_all(tasks).await.into_iter().sum::<Result<u32, _>>()?)
    };
    spawn_blocking(|| block_on(readers)).await?
}

async fn read_until(client: KvClient, end: Instant) -> u32 {
    let mut reads = 0;
    while let Ok(result) = timeout_at(end, client.get("color")).await {
        reads += u32::from(result.is_ok());
    }
    reads
}

/// The state that the HTTP clients of a run share.
struct Run<'a> {
    size: &'a Size,
    http: Http,
    began: Instant,
    end: Instant,
    /// The duration of the slowest renewal.
    renewal: Cell<Duration>,
    /// The longest time from the grant of a lock until its stream reported the holder.
    event: Cell<Duration>,
}

impl Run<'_> {
    /// Renews one lock until the end of the run. Returns whether the lock is still held.
    async fn hold(&self, number: u32) -> Result<bool, Failed> {
        let mut connection = self.http.connect().await?;
        // The renewals of all locks are spread evenly over the interval.
        let mut due = self.began + RENEWAL_INTERVAL * number / self.size.holders;
        loop {
            sleep_until(due).await;
            let sent_at = Instant::now();
            let response = connection.send(&format!("POST {}", held_path(number)), "").await?;
            self.renewal.set(self.renewal.get().max(sent_at.elapsed()));
            if response.status == 410 {
                return Ok(false);
            }
            response.expect(200)?;
            if sent_at >= self.end {
                return Ok(true);
            }
            due = sent_at + RENEWAL_INTERVAL;
        }
    }

    /// Acquires a lock, waits until its stream reports that, and releases it, until the end.
    async fn watch(&self, number: u32) -> Result<(), Failed> {
        let lock = format!("/v1/locks/watched-{number}");
        let mut stream = self.http.stream(&lock).await?;
        let mut round = 0;
        while Instant::now() < self.end {
            round += 1;
            let hold = format!("{lock}/holds/{round}");
            // The hold must not expire before a slow stream has reported it.
            let request = format!("PUT {hold}?ttl_ms={}", (2 * TIMEOUT).as_millis());
            let response = self.http.call(&request).await?;
            // A request that has timed out under the load is over when it is repeated.
            if response.status == 410 {
                continue;
            }
            let grant = response.ok();
            let granted_at = Instant::now();
            loop {
                match stream.next().await? {
                    Some(event) if event.data["holder"]["token"] == grant["token"] => break,
                    Some(_) => {}
                    // The gateway closes its streams while the cluster is unavailable.
                    None => stream = self.http.stream(&lock).await?,
                }
                if granted_at.elapsed() > TIMEOUT {
                    return Err(format!("the stream of {lock} did not report its holder").into());
                }
            }
            self.event.set(self.event.get().max(granted_at.elapsed()));
            self.http.call(&format!("DELETE {hold}")).await?.expect(204)?;
            sleep(WATCHER_PAUSE).await;
        }
        Ok(())
    }
}
