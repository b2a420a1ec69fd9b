//! Benchmarks that compare `indelible kv` with `etcdctl`, and the key routes with the topic routes.
//!
//! The two sides of a comparison take turns, so that a change in the machine's load affects both.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use indelible::cluster::Cluster;
use indelible::internals::tools::local::Ports;
use libtest_mimic::{Failed, Measurement, Trial};

use super::kv;
use crate::api::http_client::{ApiGateway, Http};
use crate::api::running;
use crate::api::topic_rates::verdict;
use crate::support::need::KUBERNETES;
use crate::support::{Child, Run, TestCluster, block_on, command, options, scale, until};

const VALUE_BYTES: usize = 256;

struct Size {
    nodes: u16,
    processes: usize,
    connections: usize,
    rounds: usize,
    round_duration: Duration,
}

const TEST: Size =
    Size { nodes: 1, processes: 1, connections: 2, rounds: 1, round_duration: Duration::ZERO };
const BENCHMARK: Size = Size {
    nodes: 3,
    processes: 101,
    connections: 64,
    rounds: 15,
    round_duration: Duration::from_millis(400),
};

/// An etcd cluster on loopback, without TLS.
struct Etcd {
    endpoints: String,
    _members: Vec<Child>,
    _ports: Ports,
}

/// Returns the benchmarks. As tests, they fail if a measured command or request fails.
pub(super) fn tests() -> Vec<Trial> {
    let no_measurement = |()| Some(Measurement { avg: 0, variance: 0 });
    vec![
        Trial::bench("api::kv::rates::commands_compared_with_etcdctl", move |is_test| {
            block_on(commands(is_test)).map(no_measurement)
        }),
        Trial::bench("api::kv::rates::routes_compared_with_topics", move |is_test| {
            block_on(routes(is_test)).map(no_measurement)
        }),
    ]
}

/// Measures the median time from the start of a process to its exit. A test does not need etcd.
async fn commands(is_test: bool) -> Result<(), Failed> {
    let size = if is_test { TEST } else { BENCHMARK };
    let mut cluster = TestCluster::plaintext(options(size.nodes), Cluster::with_all_services)?;
    cluster.up().await?;
    let etcd =
        if is_test { None } else { Some(Etcd::start(cluster.folder(), size.nodes.into()).await?) };
    for line in ["put color blue", "get color"] {
        let mut ours = Vec::new();
        let mut theirs = Vec::new();
        for _ in 0..size.processes {
            ours.push(seconds_to_run(kv(&cluster, line))?);
            if let Some(etcd) = &etcd {
                theirs.push(seconds_to_run(etcd.etcdctl(line))?);
            }
        }
        if !is_test {
            let [ours, theirs] = [ours, theirs].map(median).map(Duration::from_secs_f64);
            scale::report(&format!("kv {line}, with etcdctl as the goal"), ours, theirs);
        }
    }
    Ok(())
}

async fn routes(is_test: bool) -> Result<(), Failed> {
    let size = if is_test { TEST } else { BENCHMARK };
    let cluster = running("all", size.nodes).await?;
    let gateway = ApiGateway::start(&cluster, "").await?;
    let http = gateway.http.with("Content-Type: text/plain");
    let value = "x".repeat(VALUE_BYTES);
    for (key_route, topic_route, body) in [
        ("PUT /v1/kv/KEY", "POST /v1/topics/KEY/events?keep=true", value.as_str()),
        ("GET /v1/kv/KEY", "GET /v1/topics/KEY/last", ""),
    ] {
        let mut keys = Vec::new();
        let mut topics = Vec::new();
        for _ in 0..size.rounds {
            keys.push(requests_per_second(&http, &size, key_route, body).await?);
            topics.push(requests_per_second(&http, &size, topic_route, body).await?);
        }
        if !is_test {
            let [keys, topics] = [keys, topics].map(median);
            let rates = format!("{key_route} {keys:.0}/s, {topic_route} {topics:.0}/s");
            eprint!("{}", verdict(&rates, keys / topics, 0.95));
        }
    }
    Ok(())
}

fn seconds_to_run(mut command: Command) -> Result<f64, Failed> {
    let start = Instant::now();
    command.run()?.success()?;
    Ok(start.elapsed().as_secs_f64())
}

/// Runs one round. Each connection uses its own key, and sends at least one request.
async fn requests_per_second(
    http: &Http,
    size: &Size,
    route: &str,
    body: &str,
) -> Result<f64, Failed> {
    let start = Instant::now();
    let client = async |number| {
        let request = route.replace("KEY", &format!("key.{number}"));
        let mut connection = http.connect().await?;
        let mut count = 0;
        while count == 0 || start.elapsed() < size.round_duration {
            let response = connection.try_send(&request, body).await?;
            assert!(response.status < 300, "{response:?}");
            count += 1;
        }
        Ok::<u32, Failed>(count)
    };
    let total: u32 = try_join_all((0..size.connections).map(client)).await?.into_iter().sum();
    Ok(f64::from(total) / start.elapsed().as_secs_f64())
}

fn median(mut samples: Vec<f64>) -> f64 {
    samples.sort_by(f64::total_cmp);
    samples[samples.len() / 2]
}

impl Etcd {
    async fn start(directory: &Path, count: usize) -> Result<Etcd, Failed> {
        let ports = Ports::reserve(2 * count)?;
        let url = |at| format!("http://127.0.0.1:{}", ports.port(at));
        let peers: Vec<String> =
            (0..count).map(|id| format!("m{id}={}", url(count + id))).collect();
        let mut members = Vec::new();
        for id in 0..count {
            let flags = format!(
                "--name=m{id} --initial-cluster={peers} \
                 --listen-client-urls={client} --advertise-client-urls={client} \
                 --listen-peer-urls={peer} --initial-advertise-peer-urls={peer}",
                peers = peers.join(","),
                client = url(id),
                peer = url(count + id),
            );
            let mut etcd = command(Path::new(KUBERNETES).join("etcd"), &flags);
            let member = etcd.env_clear().current_dir(directory).stderr(Stdio::null()).start();
            members.push(member.map_err(|_| "cannot start etcd; run `.ci/deps` as root")?);
        }
        let endpoints = (0..count).map(url).collect::<Vec<_>>().join(",");
        let etcd = Etcd { endpoints, _members: members, _ports: ports };
        let is_healthy = async || Ok(etcd.etcdctl("endpoint health").run()?.status == 0);
        until("etcd is healthy", is_healthy).await?;
        Ok(etcd)
    }

    fn etcdctl(&self, line: &str) -> Command {
        let mut etcdctl = command(Path::new(KUBERNETES).join("etcdctl"), line);
        etcdctl.env_clear().args(["--endpoints", &self.endpoints]);
        etcdctl
    }
}
