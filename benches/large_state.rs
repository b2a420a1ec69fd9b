//! Measures a cluster of `examples/kv.rs` with a large state, and with the default settings.
//!
//! Three node processes run on this machine. Clients fill the state, and then overwrite random keys
//! until each node has written further snapshots, and removed the files that these replace. The
//! bench prints the elections, the peak memory of each node, and the bytes of snapshots for each
//! byte of commands. It prints the waits during snapshots apart from the others, which show how
//! long the machine stalls anyway.
//!
//! It then times a restart, a `replace`, a `join` that is killed halfway, and backups of the running
//! cluster and of its stores, each with a restore. After each, the node with the new state takes
//! the lead, and the bench reads and checks every key. `rsm::check` on such a state comes last.
//!
//! `INDELIBLE_BENCH_DIR` selects the folder, and so the disk. The stores need about 20 times the
//! state, and the processes 9 times the state in memory. A tmpfs shows the waits without those that
//! the disk causes.

#![allow(clippy::print_stdout, reason = "the table is what it is for")]

#[path = "../examples/kv.rs"]
#[allow(dead_code, missing_docs, unreachable_pub, reason = "a program, used in parts here")]
mod example;
mod support;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use indelible::client::Probe;
use indelible::internals::tools::backup;
use indelible::internals::tools::local::{Ports, tied};
use indelible::storage::wal;
use indelible::{Client, Cluster, NodeId, NodeStatus, Role, Slot, Storage, rsm, server};
use support::{Outcome, TIMEOUT};
use tokio::time::{sleep, timeout};

/// The default size of the state in MB.
const STATE_MB: u64 = 1000;

const VALUE_BYTES: usize = 4000;

const CLIENTS: usize = 16;

/// The number of snapshots that each node writes after the state is full. The third is the first
/// to replace a snapshot of the full size.
const SNAPSHOTS: usize = 3;

/// The time around a snapshot's file operations that counts as part of the snapshot. A node
/// measures the state before it creates the file, and frees blocks after it has removed a file.
const SNAPSHOT_MARGIN: Duration = Duration::from_secs(5);

/// The goal is that no write waits this long for a snapshot.
const WAIT_LIMIT: Duration = Duration::from_millis(100);

/// The three founding nodes, the one that joins, and the only node of the restored cluster.
const PROCESSES: usize = 5;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The interval between two listings of the snapshot folders, which hold thousands of files.
const WATCH_INTERVAL: Duration = Duration::from_millis(250);

const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// A node process, which a drop kills.
struct Process(Child);

struct Bench {
    processes: BTreeMap<NodeId, Process>,
    cluster: Cluster,
    addresses: Vec<String>,
    folder: tempfile::TempDir,
    /// The number of acknowledged writes of each key.
    versions: Vec<Cell<u32>>,
    /// The size of each snapshot file that each founding node has had.
    snapshots: RefCell<[BTreeMap<OsString, u64>; 3]>,
    /// The times at which a node was writing a snapshot or removing files, in ascending order.
    snapshot_times: RefCell<Vec<Instant>>,
    /// The start and the duration of each write.
    waits: RefCell<Vec<(Instant, Duration)>>,
}

fn main() -> Outcome<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let words: Vec<String> = std::env::args().skip(1).collect();
    if let [role, parent, id, store, file] = &words[..]
        && role == "node"
    {
        tied::die_with(parent.parse()?)?;
        return runtime.block_on(run_node(NodeId(id.parse()?), store.as_ref(), file.as_ref()));
    }
    let state_mb = support::numbers()?.first().copied().unwrap_or(STATE_MB).max(1);
    println!("{}\nmake measure NAME=state MB={state_mb}", support::conditions()?);
    runtime.block_on(async { timeout(2 * TIMEOUT, measure(state_mb)).await? })?;
    check(state_mb)
}

/// Times `rsm::check` with commands that fill the state.
fn check(state_mb: u64) -> Outcome<()> {
    let write = |key| format!(r#"{{"key": "{key}", "new": "{}"}}"#, value(key, 1));
    let began = Instant::now();
    rsm::check(example::Kv::default, (0..keys(state_mb)).map(write), 1)?;
    println!("`rsm::check`: {:.0?}, {} MB", began.elapsed(), peak_mb("self")?);
    Ok(())
}

async fn run_node(node: NodeId, store: &Path, cluster_file: &Path) -> Outcome<()> {
    tracing_subscriber::fmt()
        .with_max_level(tracing::Level::ERROR)
        .with_writer(std::io::stderr)
        .init();
    let cluster = Cluster::read(cluster_file)?;
    let storage = Storage::open_or_format(store, &cluster, node)?;
    Ok(server::run_member(&cluster, storage, example::Kv::default(), std::future::pending())
        .await?)
}

async fn measure(state_mb: u64) -> Outcome<()> {
    let ports = Ports::reserve(PROCESSES)?;
    let addresses: Vec<_> =
        (0..PROCESSES).map(|at| format!("127.0.0.1:{}", ports.port(at))).collect();
    let mut bench = Bench {
        processes: BTreeMap::new(),
        cluster: Cluster::from_addresses("large", &addresses[..3])?,
        addresses,
        folder: tempfile::tempdir_in(support::data())?,
        versions: vec![Cell::new(0); keys(state_mb)],
        snapshots: RefCell::default(),
        snapshot_times: RefCell::default(),
        waits: RefCell::default(),
    };
    (0..3).try_for_each(|id| bench.start(NodeId(id)))?;
    for id in 0..3 {
        bench.wait_until_ready(NodeId(id), Slot(0)).await?;
    }
    println!("\n| writes | seconds | MB/s | new views | snapshots / log |");
    println!("|---|---:|---:|---:|---:|");
    bench.write("fill", |_, count| count < bench.versions.len()).await?;
    let before = bench.snapshot_counts();
    let goes_on = |bench: &Bench, _| {
        let counts = bench.snapshot_counts().into_iter().zip(before);
        let written = counts.map(|(now, before)| now - before).min().unwrap_or_default();
        written < SNAPSHOTS || written == SNAPSHOTS && bench.is_during_snapshot(Instant::now())
    };
    bench.write("overwrite", goes_on).await?;
    bench.print_waits();
    let peaks = (0..3).map(|id| Ok(bench.peak_mb(NodeId(id))?.to_string()));
    let (peaks, limit) = (peaks.collect::<Outcome<Vec<_>>>()?.join(", "), state_mb * 3 / 2 + 250);
    println!("\npeak memory of the nodes: {peaks} MB; the limit is {limit} MB\n");
    println!("| step | seconds | peak memory, MB | state |\n|---|---:|---:|---|");
    bench.recover().await
}

impl Bench {
    /// Writes while `goes_on` holds for the number of writes so far, and prints a row.
    async fn write(&self, name: &str, goes_on: impl Fn(&Bench, usize) -> bool) -> Outcome<()> {
        let view = self.view().await?;
        let (began, next) = (Instant::now(), Cell::new(0));
        let keys = self.versions.len();
        let client = async |number: usize| -> Outcome<()> {
            let client = Client::connect(&self.cluster);
            example::read(&client, "").await?;
            while goes_on(self, next.get()) {
                let mut key = next.replace(next.get() + 1);
                if self.versions.get(key).is_none_or(|version| version.get() > 0) {
                    // Each key has one writer, so that its last value is known.
                    key = fastrand::usize(..keys / CLIENTS) * CLIENTS + number;
                }
                let version = self.versions[key].get() + 1;
                let (value, sent) = (value(key, version), Instant::now());
                example::write(&client, &key.to_string(), None, &value).await?;
                self.waits.borrow_mut().push((sent, sent.elapsed()));
                self.versions[key].set(version);
            }
            Ok(())
        };
        tokio::select! {
            written = try_join_all((0..CLIENTS).map(client)) => written?,
            error = self.watch_snapshots() => return error,
        };
        let seconds = began.elapsed().as_secs_f64();
        // A snapshot is due because of earlier writes, so the ratio counts from the start.
        let logged = (self.waits.borrow().len() * VALUE_BYTES) as f64;
        println!(
            "| {name} | {seconds:.1} | {:.1} | {} | {:.2} |",
            (next.get() * VALUE_BYTES) as f64 / seconds / 1e6,
            self.view().await? - view,
            self.snapshot_bytes() as f64 / 3.0 / logged,
        );
        Ok(())
    }

    fn print_waits(&self) {
        println!("\n| waits | writes | p99 | p99.9 | longest | above {WAIT_LIMIT:?} |");
        println!("|---|---:|---:|---:|---:|---:|");
        let (during, between): (Vec<(Instant, Duration)>, _) =
            self.waits.take().into_iter().partition(|(sent, _)| self.is_during_snapshot(*sent));
        for (name, mut waits) in [("during snapshots", during), ("between them", between)] {
            let Some(last) = waits.len().checked_sub(1) else { continue };
            waits.sort_by_key(|(_, wait)| *wait);
            let [p99, p999, longest] = [990, 999, 1000].map(|rank| waits[last * rank / 1000].1);
            let above = waits.iter().filter(|(_, wait)| *wait > WAIT_LIMIT).count();
            let count = waits.len();
            println!("| {name} | {count} | {p99:.0?} | {p999:.0?} | {longest:.0?} | {above} |");
        }
    }

    fn is_during_snapshot(&self, time: Instant) -> bool {
        let times = self.snapshot_times.borrow();
        let next = times.partition_point(|it| *it + SNAPSHOT_MARGIN < time);
        times.get(next).is_some_and(|it| *it < time + SNAPSHOT_MARGIN)
    }

    /// Records the snapshot files as they appear and disappear. Returns only on an error.
    async fn watch_snapshots(&self) -> Outcome<()> {
        let mut files_before = 0;
        loop {
            let (mut files, mut is_writing) = (0, false);
            for (id, sizes) in (0..).zip(self.snapshots.borrow_mut().iter_mut()) {
                for file in fs::read_dir(self.store(NodeId(id)).join("snapshots"))?.flatten() {
                    let name = file.file_name();
                    files += 1;
                    is_writing |= name.as_encoded_bytes().starts_with(b".tmp");
                    let is_finished = name.as_encoded_bytes().ends_with(b".snap");
                    if is_finished && let Ok(metadata) = file.metadata() {
                        sizes.insert(name, metadata.len());
                    }
                }
            }
            if files < std::mem::replace(&mut files_before, files) || is_writing {
                self.snapshot_times.borrow_mut().push(Instant::now());
            }
            sleep(WATCH_INTERVAL).await;
        }
    }

    fn snapshot_counts(&self) -> [usize; 3] {
        self.snapshots.borrow().each_ref().map(BTreeMap::len)
    }

    fn snapshot_bytes(&self) -> u64 {
        self.snapshots.borrow().iter().flat_map(BTreeMap::values).sum()
    }

    /// Times each way in which a node gets its state.
    async fn recover(&mut self) -> Outcome<()> {
        let options = wal::Options::default();
        let end = self.leader().await?.applied;

        let node = self.follower().await?;
        self.processes.remove(&node);
        self.time_start("restart", Instant::now(), node, end).await?;

        let node = self.follower().await?;
        self.processes.remove(&node);
        fs::remove_dir_all(self.store(node))?;
        let began = Instant::now();
        server::format_replacement(&self.store(node), &self.cluster, node, options).await?;
        self.time_start("replace", began, node, end).await?;

        let (node, address, began) = (NodeId(3), self.addresses[3].clone(), Instant::now());
        let newcomer = server::Newcomer { node, address, is_witness: false };
        server::join(&self.store(node), &self.cluster, &newcomer, options).await?;
        self.kill_halfway(node).await?;
        self.time_start("join, killed halfway", began, node, end).await?;

        let (file, began) = (self.folder.path().join("state.backup"), Instant::now());
        let source = backup::fetch(&self.cluster, &file, false).await?.from;
        let (seconds, peak) = (began.elapsed().as_secs_f64(), self.peak_mb(source)?);
        println!("| backup | {seconds:.1} | {peak} | see restore |");

        self.processes.clear();
        self.addresses.drain(..PROCESSES - 1);
        let stores = [0, 1, 2, 3].map(|id| self.store(NodeId(id)));
        self.time_restore("restored", &file).await?;
        let peak = peak_mb("self")?;

        let (file, began) = (self.folder.path().join("stores.backup"), Instant::now());
        indelible::tools::backup::Stores::read(&stores)?.back_up(example::Kv::default, &file)?;
        let seconds = began.elapsed().as_secs_f64();
        println!("| backup of stores | {seconds:.1} | {} | see restore |", peak_mb("self")?);
        self.time_restore("recovered", &file).await?;
        println!("\npeak memory of the bench during the first backup and restore: {peak} MB");
        Ok(())
    }

    /// Restores a backup to a new cluster of one node, and prints a row.
    async fn time_restore(&mut self, name: &str, file: &Path) -> Outcome<()> {
        self.cluster = Cluster::from_addresses(name, &self.addresses)?;
        let (node, began, options) = (NodeId(0), Instant::now(), wal::Options::default());
        let restored =
            backup::restore(file, &self.cluster, node, &self.store(node), options, None)?;
        self.time_start("restore", began, node, restored.begin).await?;
        self.processes.clear();
        Ok(())
    }

    /// Starts a node, and kills it when half of its snapshot has arrived.
    async fn kill_halfway(&mut self, node: NodeId) -> Outcome<()> {
        self.start(node)?;
        let (folder, half) =
            (self.store(node).join("snapshots"), self.versions.len() * VALUE_BYTES / 2);
        let has_half = |file: fs::DirEntry| file.metadata().is_ok_and(|it| it.len() > half as u64);
        while !fs::read_dir(&folder).is_ok_and(|files| files.flatten().any(has_half)) {
            sleep(POLL_INTERVAL).await;
        }
        self.processes.remove(&node);
        Ok(())
    }

    /// Starts a node, waits until it has applied the slots below `end`, and prints a row.
    async fn time_start(
        &mut self,
        step: &str,
        began: Instant,
        node: NodeId,
        end: Slot,
    ) -> Outcome<()> {
        self.start(node)?;
        self.wait_until_ready(node, end).await?;
        let seconds = began.elapsed().as_secs_f64();
        self.check_state(node).await.map_err(|error| format!("after the {step}: {error}"))?;
        println!("| {step} | {seconds:.1} | {} | complete |", self.peak_mb(node)?);
        Ok(())
    }

    /// Makes a node the leader, which answers all queries, and compares every value.
    async fn check_state(&self, node: NodeId) -> Outcome<()> {
        while let leader = self.leader().await?.node
            && leader != node
        {
            let _refused_for_now = self.probe(leader).await?.hand_over(Some(node)).await;
            sleep(POLL_INTERVAL).await;
        }
        let (view, client) = (self.view().await?, Client::connect(&self.cluster));
        let readers = 4 * CLIENTS;
        let read = async |first: usize| -> Outcome<()> {
            for (key, version) in self.versions.iter().enumerate().skip(first).step_by(readers) {
                if example::read(&client, &key.to_string()).await? != value(key, version.get()) {
                    return Err(format!("key {key} lacks its last value").into());
                }
            }
            Ok(())
        };
        try_join_all((0..readers).map(read)).await?;
        if self.view().await? == view { Ok(()) } else { Err("another node took the lead".into()) }
    }

    fn start(&mut self, node: NodeId) -> Outcome<()> {
        // Each node has its own file, because another node may be reading its file now.
        let file = self.store(node).with_extension("toml");
        self.cluster.write(&file)?;
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["node", &std::process::id().to_string(), &node.0.to_string()]);
        self.processes.insert(node, Process(command.arg(self.store(node)).arg(file).spawn()?));
        Ok(())
    }

    async fn wait_until_ready(&mut self, node: NodeId, end: Slot) -> Outcome<()> {
        while !self.status(node).await.is_ok_and(|it| it.votes && it.applied >= end) {
            for (node, process) in &mut self.processes {
                if let Some(status) = process.0.try_wait()? {
                    return Err(format!("node {} has ended: {status}", node.0).into());
                }
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    async fn leader(&self) -> Outcome<NodeStatus> {
        let until = Instant::now() + Duration::from_secs(60);
        while Instant::now() < until {
            for node in self.processes.keys() {
                match self.status(*node).await {
                    Ok(status) if status.role == Role::Leader => return Ok(status),
                    Ok(_) | Err(_) => (),
                }
            }
            sleep(POLL_INTERVAL).await;
        }
        Err("nobody leads".into())
    }

    async fn follower(&self) -> Outcome<NodeId> {
        Ok(NodeId((self.leader().await?.node.0 + 1) % 3))
    }

    /// Returns the number of the leader's view, which each election raises.
    async fn view(&self) -> Outcome<u64> {
        let leader = self.leader().await?;
        Ok(leader.ballot.ok_or("a leader has a ballot")?.view(leader.members))
    }

    async fn status(&self, node: NodeId) -> Outcome<NodeStatus> {
        Ok(self.probe(node).await?.status().await?)
    }

    async fn probe(&self, node: NodeId) -> Outcome<Probe> {
        let address = &self.addresses[usize::from(node.0)];
        Ok(Probe::dial(address, &self.cluster.identity(), STATUS_TIMEOUT).await?)
    }

    fn store(&self, node: NodeId) -> PathBuf {
        self.folder.path().join(format!("{}-{}", self.cluster.name, node.0))
    }

    fn peak_mb(&self, node: NodeId) -> Outcome<u64> {
        peak_mb(&self.processes[&node].0.id().to_string())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // An error means that the process has already ended.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn keys(state_mb: u64) -> usize {
    state_mb as usize * 1_000_000 / VALUE_BYTES
}

/// Returns the value of a key after this many writes.
fn value(key: usize, version: u32) -> String {
    format!("{key:>12}{version:>8}").repeat(VALUE_BYTES / 20)
}

/// Returns the highest resident memory of a process.
fn peak_mb(process: &str) -> Outcome<u64> {
    let kibibytes = support::number_after(&format!("/proc/{process}/status"), "VmHWM:")?;
    Ok(kibibytes as u64 * 1024 / 1_000_000)
}
