//! The servers under test: their processes, and the resources that these use.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use super::Outcome;
use super::throttle::Throttle;
use super::tls::Authority;

/// Creates a folder for the stores of all servers, in `INDELIBLE_BENCH_DIR` or in `target`.
pub(crate) fn folder() -> Outcome<tempfile::TempDir> {
    let target = || PathBuf::from(env!("CARGO_TARGET_TMPDIR"));
    let folder = std::env::var_os("INDELIBLE_BENCH_DIR").map_or_else(target, PathBuf::from);
    Ok(tempfile::Builder::new().prefix("peers").tempdir_in(folder)?)
}

/// Ports that are free now, and that this process has not chosen before. They lie below those
/// that the system gives to outgoing connections.
pub(crate) fn free_ports(count: usize) -> Outcome<Vec<u16>> {
    static NEXT: AtomicU16 = AtomicU16::new(27_000);
    let unused = (0..1000).map(|_| NEXT.fetch_add(1, Ordering::Relaxed));
    let free = unused.filter(|port| std::net::TcpListener::bind(("127.0.0.1", *port)).is_ok());
    let ports: Vec<u16> = free.take(count).collect();
    if ports.len() == count { Ok(ports) } else { Err("too few ports are free".into()) }
}

/// The number of nodes, and the network between them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Layout {
    pub(crate) nodes: usize,
    pub(crate) round_trip: Duration,
    /// Whether all connections, of nodes and of clients, use mutual TLS.
    pub(crate) has_tls: bool,
}

impl Layout {
    pub(crate) const THREE: Layout =
        Layout { nodes: 3, round_trip: Duration::ZERO, has_tls: false };

    /// Returns the authority for the cluster in this folder, if it uses TLS.
    pub(crate) fn authority(self, folder: &Path) -> Outcome<Option<Authority>> {
        self.has_tls.then(|| Authority::new(folder)).transpose()
    }
}

/// The ports between nodes, with a proxy in front of each if they are far apart.
pub(crate) struct Links {
    /// The port at which each node listens.
    pub(crate) own: Vec<u16>,
    /// The port at which the other nodes reach it.
    pub(crate) public: Vec<u16>,
    _proxies: Vec<Throttle>,
}

impl Links {
    pub(crate) fn new(layout: Layout) -> Outcome<Links> {
        let own = free_ports(layout.nodes)?;
        if layout.round_trip.is_zero() {
            return Ok(Links { public: own.clone(), own, _proxies: Vec::new() });
        }
        let proxy = |port: &u16| Throttle::start(0, *port, u64::MAX, layout.round_trip / 2);
        let proxies = own.iter().map(proxy).collect::<io::Result<Vec<_>>>()?;
        let public = proxies.iter().map(|proxy| proxy.address().port()).collect();
        Ok(Links { own, public, _proxies: proxies })
    }
}

/// Runs a command to its end, and returns its output.
pub(crate) fn output(command: &mut Command) -> Outcome<Vec<u8>> {
    let output = command.output()?;
    if !output.status.success() {
        return Err(format!("{command:?}: {}", String::from_utf8_lossy(&output.stderr)).into());
    }
    Ok(output.stdout)
}

/// A process, which is killed when this is dropped.
pub(crate) struct Server {
    child: Child,
    command: Command,
}

impl Server {
    /// Starts a program that logs into a file of this folder.
    pub(crate) fn start(mut command: Command, folder: &Path) -> Outcome<Server> {
        fs::create_dir_all(folder)?;
        let log = File::create(folder.join("log"))?;
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        Server::spawn(command)
    }

    pub(crate) fn spawn(mut command: Command) -> Outcome<Server> {
        let child = command.spawn().map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => format!("no program {:?}", command.get_program()),
            _ => error.to_string(),
        })?;
        Ok(Server { child, command })
    }

    pub(crate) fn runs(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }

    pub(crate) fn signal(&self, signal: Signal) -> Outcome<()> {
        Ok(kill_process(Pid::from_child(&self.child), signal)?)
    }

    /// Kills the process, and starts it again.
    pub(crate) fn restart(&mut self) -> Outcome<()> {
        self.kill()?;
        self.child = self.command.spawn()?;
        Ok(())
    }

    pub(crate) fn kill(&mut self) -> Outcome<()> {
        self.child.kill()?;
        self.child.wait()?;
        Ok(())
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.kill();
    }
}

/// The process ids of these servers.
pub(crate) fn ids(servers: &[Server]) -> Vec<u32> {
    servers.iter().map(|server| server.child.id()).collect()
}

/// Tries again until it works, or 90 seconds are over.
pub(crate) async fn retry<T, F: Future<Output = Outcome<T>>>(
    attempt: impl FnMut() -> F,
) -> Outcome<T> {
    retry_every(Duration::from_millis(100), attempt).await
}

/// Like [`retry`], with this pause between the attempts.
pub(crate) async fn retry_every<T, F: Future<Output = Outcome<T>>>(
    pause: Duration,
    mut attempt: impl FnMut() -> F,
) -> Outcome<T> {
    let until = Instant::now() + Duration::from_secs(90);
    loop {
        match attempt().await {
            Err(_) if Instant::now() < until => tokio::time::sleep(pause).await,
            ended => return ended,
        }
    }
}

/// The resources that were used up to now.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Usage {
    /// Processor time of the servers.
    pub(crate) servers: Duration,
    /// Processor time of this process, which has the clients.
    pub(crate) clients: Duration,
    /// Voluntary context switches of the servers' threads: each ends with a wake-up.
    pub(crate) wake_ups: u64,
    /// Flushes of the disks of this machine: an `fdatasync` takes one.
    pub(crate) flushes: u64,
    /// Bytes that those disks have written, for each server.
    pub(crate) written: u64,
}

impl Usage {
    pub(crate) fn now(servers: &[u32]) -> Usage {
        Usage {
            servers: servers.iter().map(|id| processor_time(&id.to_string())).sum(),
            clients: processor_time("self"),
            wake_ups: servers.iter().map(|id| wake_ups(*id)).sum(),
            flushes: disks(18),
            written: disks(9) * 512 / servers.len() as u64,
        }
    }

    pub(crate) fn since(self, earlier: Usage) -> Usage {
        Usage {
            servers: self.servers.saturating_sub(earlier.servers),
            clients: self.clients.saturating_sub(earlier.clients),
            wake_ups: self.wake_ups.saturating_sub(earlier.wake_ups),
            flushes: self.flushes.saturating_sub(earlier.flushes),
            written: self.written.saturating_sub(earlier.written),
        }
    }
}

/// The user and system time of all threads of a process.
fn processor_time(process: &str) -> Duration {
    const TICKS_A_SECOND: f64 = 100.0;
    let stat = fs::read_to_string(format!("/proc/{process}/stat")).unwrap_or_default();
    let rest = stat.rsplit_once(") ").map_or("", |(_, rest)| rest);
    let ticks: f64 = rest.split(' ').skip(11).take(2).flat_map(str::parse::<f64>).sum();
    Duration::from_secs_f64(ticks / TICKS_A_SECOND)
}

/// The memory of the largest of these processes, in megabytes.
pub(crate) fn memory_mb(processes: &[u32]) -> u64 {
    let of = |id: &u32| status_field(format!("/proc/{id}").as_ref(), "VmRSS:");
    processes.iter().map(of).max().unwrap_or(0) / 1024
}

/// The voluntary context switches of the living threads of a process.
fn wake_ups(process: u32) -> u64 {
    let threads = fs::read_dir(format!("/proc/{process}/task")).into_iter().flatten().flatten();
    threads.map(|thread| status_field(&thread.path(), "voluntary_ctxt_switches:")).sum()
}

/// A number from the status of a process or thread; 0 if it has ended.
fn status_field(folder: &Path, name: &str) -> u64 {
    let status = fs::read_to_string(folder.join("status")).unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix(name));
    line.and_then(|line| line.split_whitespace().next()?.parse().ok()).unwrap_or(0)
}

/// The sum of one column of `/proc/diskstats` over all whole disks.
fn disks(column: usize) -> u64 {
    let stats = fs::read_to_string("/proc/diskstats").unwrap_or_default();
    let of = |line: &str| {
        let words: Vec<&str> = line.split_whitespace().collect();
        let is_disk = Path::new("/sys/block").join(words.get(2)?).join("device").exists();
        words.get(column).filter(|_| is_disk)?.parse::<u64>().ok()
    };
    stats.lines().filter_map(of).sum()
}

/// The median time of one `fdatasync` after 300 bytes were written to a preallocated file.
pub(crate) fn sync_time(folder: &Path) -> Outcome<Duration> {
    const WRITES: usize = 400;
    const BYTES: usize = 300;
    let file = File::create(folder.join("preallocated"))?;
    file.write_all_at(&vec![1; WRITES * BYTES], 0)?;
    file.sync_all()?;
    let mut times = Vec::with_capacity(WRITES);
    for number in 0..WRITES {
        let began = Instant::now();
        file.write_all_at(&[2; BYTES], (number * BYTES) as u64)?;
        file.sync_data()?;
        times.push(began.elapsed());
    }
    times.sort_unstable();
    Ok(times[WRITES / 2])
}
