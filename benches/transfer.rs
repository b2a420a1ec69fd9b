//! Measures how a transfer of snapshot and archive to one node slows down the rest of the cluster.
//! Prints the rate of acknowledgements before, during and after the transfer.
//!
//! Three nodes run on this machine. Each of 64 clients sends a chat message of 100 bytes as soon as
//! its last one is acknowledged. In every round a follower is killed (SIGKILL). The follower stays
//! down until the other nodes have trimmed the slots that it lacks; the last ten seconds of that
//! time are *before*. Then the follower restarts: *while* lasts as long as the node reports a
//! transfer. Once it has caught up, the next ten seconds are *after*. Each rate is followed by the
//! processor time, in cores, of the leader, the other follower, the receiver and the clients. On a
//! machine with two cores, all these processes compete for the cores.
//!
//! `INDELIBLE_BENCH_DIR` selects the folder, and so the disk. Other load on the machine affects the
//! results.

#![allow(clippy::print_stdout, reason = "the table is what it is for")]

mod support;

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use indelible::client::Client;
use indelible::paxos::NodeId;
use indelible::tools::local::LocalCluster;
use indelible::wire::client::NodeStatus;
use support::{Outcome, TIMEOUT};

/// The default numbers: messages that the follower misses, and rounds.
const MISSED: u64 = 1_000_000;
const ROUNDS: u64 = 4;

/// The minimum number of missed messages. If the follower missed fewer, the logs of the other nodes
/// might still hold them, and no transfer would follow.
const MISSED_MIN: u64 = 100_000;

const CLIENTS: usize = 64;

const MESSAGE_BYTES: usize = 100;

/// The length of the windows *before* and *after*.
const WINDOW: Duration = Duration::from_secs(10);

/// The number of clock ticks per second in which the kernel counts processor time.
const CLOCK_TICKS: f64 = 100.0;

/// The number of parties whose processor time is printed: leader, other follower, receiver,
/// clients.
const PARTIES: usize = 4;

/// The results of one window of time.
#[derive(Clone, Copy)]
struct Window {
    seconds: f64,
    /// The number of acknowledgements per second.
    rate: f64,
    /// The processor time of each party, in cores.
    processors: [f64; PARTIES],
}

/// The counters at one moment.
struct Sample {
    at: Instant,
    acknowledged: u64,
    ticks: [f64; PARTIES],
}

struct Round {
    before: Window,
    during: Window,
    after: Window,
    /// The number of archive entries that were transferred.
    entries: u64,
}

struct Bench {
    cluster: LocalCluster,
    acknowledged: Arc<AtomicU64>,
}

fn main() -> Outcome<()> {
    let (missed, rounds) = numbers()?;
    println!("{}\nmake bench-transfer MISSED={missed} ROUNDS={rounds}", support::conditions()?);
    println!("| round | | seconds | acknowledged/s | leader | other | receiver | clients |");
    println!("|---:|---|---:|---:|---:|---:|---:|---:|");
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let rounds = runtime.block_on(measure(missed, rounds))?;
    let ratios = |base: fn(&Round) -> f64| {
        let mut ratios: Vec<f64> = rounds.iter().map(|it| it.during.rate / base(it)).collect();
        ratios.sort_by(f64::total_cmp);
        (ratios[ratios.len() / 2], ratios[0], ratios[ratios.len() - 1])
    };
    let text =
        |(median, least, most): (f64, f64, f64)| format!("{median:.2} ({least:.2}-{most:.2})");
    println!("while / before (two nodes up): {}", text(ratios(|it| it.before.rate)));
    println!("while / after (three nodes up): {}", text(ratios(|it| it.after.rate)));
    let entries: u64 = rounds.iter().map(|it| it.entries).sum();
    let seconds: f64 = rounds.iter().map(|it| it.during.seconds).sum();
    println!("{:.0} entries a second came", entries as f64 / seconds);
    Ok(())
}

/// Returns the numbers of missed messages and of rounds.
fn numbers() -> Outcome<(u64, u64)> {
    let given = support::numbers()?;
    let missed = given.first().copied().unwrap_or(MISSED);
    let rounds = given.get(1).copied().unwrap_or(ROUNDS);
    if missed < MISSED_MIN || rounds == 0 {
        return Err(format!("at least {MISSED_MIN} messages and one round").into());
    }
    Ok((missed, rounds))
}

async fn measure(missed: u64, rounds: u64) -> Outcome<Vec<Round>> {
    let cluster = support::start(3, &[]).await?;
    let acknowledged = Arc::new(AtomicU64::new(0));
    let (config, counter) = (cluster.cluster().clone(), Arc::clone(&acknowledged));
    let count = move || _ = counter.fetch_add(1, Ordering::Relaxed);
    let load = support::load(CLIENTS, MESSAGE_BYTES, u64::MAX);
    let clients = tokio::spawn(load.run(move || Client::connect(&config), count));
    let mut bench = Bench { cluster, acknowledged };
    let mut done = Vec::new();
    for number in 1..=rounds {
        let round = bench.round(missed).await?;
        round.print(number);
        done.push(round);
    }
    clients.abort();
    Ok(done)
}

impl Bench {
    async fn round(&mut self, missed: u64) -> Outcome<Round> {
        let leader = self.cluster.leader().await.ok_or("nobody leads")?;
        let followers = [0, 1, 2].map(NodeId).into_iter().filter(|node| *node != leader);
        let [other, receiver] = followers.collect::<Vec<_>>()[..] else { unreachable!() };
        let nodes = [leader, other, receiver];
        self.cluster.kill(receiver);
        let until = self.acknowledged.load(Ordering::Relaxed) + missed;
        let mut samples = std::collections::VecDeque::new();
        self.wait("the load", async |bench: &mut Bench| {
            samples.push_back(bench.sample(nodes)?);
            while samples.len() > 2 && samples[1].at.elapsed() >= WINDOW {
                samples.pop_front();
            }
            Ok(bench.acknowledged.load(Ordering::Relaxed) >= until)
        })
        .await?;
        let before = self.window(&samples[0], nodes)?;
        self.cluster.start(receiver)?;
        self.wait("a transfer", async |bench: &mut Bench| {
            let status = bench.status(receiver).await?;
            Ok(status.is_some_and(|status| status.transfer.is_some()))
        })
        .await?;
        let (first, mut entries) = (self.sample(nodes)?, 0);
        self.wait("its end", async |bench: &mut Bench| {
            let Some(status) = bench.status(receiver).await? else { return Ok(false) };
            entries = status.transfer.map_or(entries, |it| it.done + it.to_come);
            Ok(status.transfer.is_none())
        })
        .await?;
        let during = self.window(&first, nodes)?;
        self.wait("the rest", async |bench: &mut Bench| {
            let status = bench.status(receiver).await?;
            let ahead = bench.status(leader).await?.ok_or("the leader is silent")?;
            Ok(status.is_some_and(|status| status.applied.0 + 1000 > ahead.applied.0))
        })
        .await?;
        let first = self.sample(nodes)?;
        tokio::time::sleep(WINDOW).await;
        let after = self.window(&first, nodes)?;
        Ok(Round { before, during, after, entries })
    }

    async fn wait(
        &mut self,
        what: &str,
        mut is_done: impl AsyncFnMut(&mut Bench) -> Outcome<bool>,
    ) -> Outcome<()> {
        let until = Instant::now() + TIMEOUT;
        while !is_done(self).await? {
            if Instant::now() > until {
                return Err(format!("{what} takes longer than {TIMEOUT:?}").into());
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        Ok(())
    }

    async fn status(&mut self, node: NodeId) -> Outcome<Option<NodeStatus>> {
        if !self.cluster.is_alive(node) {
            return Err(format!("node {node} is dead:\n{}", self.cluster.log(node)).into());
        }
        Ok(self.cluster.status(node).await)
    }

    fn sample(&mut self, nodes: [NodeId; 3]) -> Outcome<Sample> {
        let mut ticks = [0.0; PARTIES];
        for (at, node) in nodes.into_iter().enumerate() {
            let id = self.cluster.process_id(node).ok_or("it never ran")?;
            if self.cluster.is_alive(node) {
                ticks[at] = processor_ticks(&id.to_string())?;
            }
        }
        ticks[PARTIES - 1] = processor_ticks("self")?;
        let acknowledged = self.acknowledged.load(Ordering::Relaxed);
        Ok(Sample { at: Instant::now(), acknowledged, ticks })
    }

    /// Returns the results for the time since the counters in `first`.
    fn window(&mut self, first: &Sample, nodes: [NodeId; 3]) -> Outcome<Window> {
        let last = self.sample(nodes)?;
        let seconds = last.at.duration_since(first.at).as_secs_f64();
        let processors = std::array::from_fn(|at| {
            (last.ticks[at] - first.ticks[at]).max(0.0) / CLOCK_TICKS / seconds
        });
        let rate = (last.acknowledged - first.acknowledged) as f64 / seconds;
        Ok(Window { seconds, rate, processors })
    }
}

/// Returns the user and system time of a process in clock ticks.
fn processor_ticks(process: &str) -> Outcome<f64> {
    let stat = fs::read_to_string(format!("/proc/{process}/stat"))?;
    let (_, rest) = stat.rsplit_once(')').ok_or("no name in stat")?;
    let fields: Vec<&str> = rest.split_whitespace().collect();
    let field = |at: usize| fields.get(at).and_then(|it| it.parse::<f64>().ok()).ok_or("stat");
    Ok(field(11)? + field(12)?)
}

impl Round {
    fn print(&self, number: u64) {
        let windows = [("before", self.before), ("while", self.during), ("after", self.after)];
        for (name, Window { seconds, rate, processors: [leader, other, receiver, clients] }) in
            windows
        {
            println!(
                "| {number} | {name} | {seconds:.1} | {rate:.0} | {leader:.2} | {other:.2} | \
                 {receiver:.2} | {clients:.2} |"
            );
        }
    }
}
