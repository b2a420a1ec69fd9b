//! The set-up that the benches share: folders, local clusters, load, and the command line.

#![allow(dead_code, reason = "each bench uses a part")]

pub(crate) mod writers;

use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant, SystemTime};

use indelible::client::Client;
use indelible::internals::services::chat::Message;
use indelible::internals::storage::Identity;
use indelible::internals::tools::load::{Amount, Load, Work};
use indelible::internals::tools::local::{LocalCluster, Options};
use indelible::paxos::{Incarnation, NodeId, Slot};
use indelible::storage::wal::{self, Store};

pub(crate) type Outcome<T> = Result<T, Box<dyn Error>>;

/// The time limit of each request, and of each step of a bench.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(900);

/// Returns the folder for stores: `INDELIBLE_BENCH_DIR`, or one below `target`.
pub(crate) fn data() -> PathBuf {
    std::env::var_os("INDELIBLE_BENCH_DIR").map_or(env!("CARGO_TARGET_TMPDIR").into(), Into::into)
}

/// Returns the program to measure: `INDELIBLE_PROGRAM`, or the one that cargo has built.
pub(crate) fn program() -> PathBuf {
    std::env::var_os("INDELIBLE_PROGRAM").map_or(env!("CARGO_BIN_EXE_indelible").into(), Into::into)
}

/// Returns the numbers on the command line, without the flag that cargo adds.
pub(crate) fn numbers() -> Result<Vec<u64>, String> {
    let words = std::env::args().skip(1).filter(|word| word != "--bench");
    words.map(|word| word.parse().map_err(|_| format!("{word} is no number"))).collect()
}

/// Returns the date and the state of the machine, for later readers of a table.
pub(crate) fn conditions() -> Outcome<String> {
    let read = |path| std::fs::read_to_string(path).unwrap_or_default();
    let (kernel, load) = (read("/proc/sys/kernel/osrelease"), read("/proc/loadavg"));
    let cores = std::thread::available_parallelism()?;
    let date = humantime::format_rfc3339_seconds(SystemTime::now());
    let (kernel, load) = (kernel.trim(), load.split(' ').next().unwrap_or("?"));
    Ok(format!("{date}, {cores} cores, Linux {kernel}, load {load} before"))
}

/// Returns the number that follows `name` in a file of `/proc`.
pub(crate) fn number_after(path: &str, name: &str) -> Outcome<f64> {
    let text = std::fs::read_to_string(path)?;
    let number = text.split_once(name).and_then(|(_, rest)| rest.split_whitespace().next());
    Ok(number.ok_or_else(|| format!("no {name} in {path}"))?.parse()?)
}

/// Formats a store, and opens it.
pub(crate) fn new_store(path: &Path) -> Outcome<Store> {
    let identity = Identity::new("bench", NodeId(0), Incarnation(1));
    Store::format(path, &identity, wal::Options { ballast_bytes: 0 })?;
    Ok(Store::open(path)?)
}

/// Returns the options of a local cluster with this number of nodes.
pub(crate) fn options(nodes: u16) -> Options {
    Options {
        nodes,
        data: data(),
        keep: false,
        program: program(),
        allow_faults: false,
        commit: Default::default(),
        log: "warn".to_owned(),
    }
}

/// Starts a chat cluster whose nodes have these flags, and waits until it is ready.
pub(crate) async fn start(nodes: u16, flags: &[&str]) -> Outcome<LocalCluster> {
    start_logging(nodes, flags, "warn").await
}

/// Like [`start`], with this filter for `--log`.
pub(crate) async fn start_logging(nodes: u16, flags: &[&str], log: &str) -> Outcome<LocalCluster> {
    let mut cluster = LocalCluster::format(Options { log: log.to_owned(), ..options(nodes) })?;
    cluster.set_flags(flags);
    cluster.start_all()?;
    cluster.ready(TIMEOUT).await?;
    Ok(cluster)
}

/// Starts a node, and returns the time until it has applied all slots below `end`.
pub(crate) async fn restart(
    cluster: &mut LocalCluster,
    node: NodeId,
    end: Slot,
) -> Outcome<Duration> {
    Ok(cluster.restart_timed(&[node], end, TIMEOUT).await?[0].caught_up)
}

/// Returns a node of three that does not lead.
pub(crate) async fn follower(cluster: &mut LocalCluster) -> Outcome<NodeId> {
    Ok(NodeId((cluster.leader().await.ok_or("nobody leads")?.0 + 1) % 3))
}

/// Sends one chat message of this length, and waits for its acknowledgement.
pub(crate) async fn write(client: &Client, bytes: usize) -> Outcome<()> {
    let message = Message { sender: "bench".into(), text: vec![b'x'; bytes].into() };
    client.submit(message.encode()).await?.reply().await?;
    Ok(())
}

/// Returns a load of `count` chat messages of `bytes` bytes, under the default name of `chat`.
pub(crate) fn load(clients: usize, bytes: usize, count: u64) -> Load {
    Load::new(clients, "anon", Work::Chat(bytes), Amount::Messages { count, timeout: TIMEOUT })
}

/// Sends these messages, and returns the number of acknowledgements per second.
pub(crate) async fn send(
    cluster: &LocalCluster,
    clients: usize,
    bytes: usize,
    count: u64,
) -> Outcome<f64> {
    let tally =
        load(clients, bytes, count).run(|| Client::connect(cluster.cluster()), |_| ()).await?;
    if tally.acknowledged < count {
        return Err(format!("{} of {count} messages were acknowledged", tally.acknowledged).into());
    }
    Ok(count as f64 / tally.took.as_secs_f64())
}

/// Runs `indelible backup` with this cluster file, and returns the seconds that it took.
pub(crate) fn back_up(cluster: &LocalCluster, cluster_file: &Path) -> Outcome<f64> {
    let (target, began) = (cluster.folder().join("backup"), Instant::now());
    let mut command = Command::new(program());
    let output =
        command.args(["backup", "-f"]).arg(cluster_file).arg("--to").arg(&target).output()?;
    let seconds = began.elapsed().as_secs_f64();
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).into());
    }
    std::fs::remove_file(target)?;
    Ok(seconds)
}
