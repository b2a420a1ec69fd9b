//! Keys, locks and watches: through Indelible's gateway, and over etcd's gRPC.

use std::cell::Cell;
use std::time::{Duration, Instant};

use futures_util::future::{try_join, try_join_all};
use tokio::time::{sleep, sleep_until};

use super::report::median;
use super::servers::{self, Layout, Usage, retry};
use super::system::System;
use super::{Options, Outcome, gateway};

/// A connection with one call at a time.
pub(crate) trait Api {
    /// Reads a key, and returns its version.
    async fn get(&mut self, key: &str) -> Outcome<u64>;
    /// Reads all keys with a prefix, and returns the size of the answer.
    async fn scan(&mut self, prefix: &str) -> Outcome<usize>;
    /// Writes [`VALUE`]. Returns false if the key does not have the given version.
    async fn put(&mut self, key: &str, version: Option<u64>) -> Outcome<bool>;
    async fn lock(&mut self, name: &str) -> Outcome<()>;
    async fn unlock(&mut self) -> Outcome<()>;
    async fn watch(&mut self, key: &str, is_lock: bool) -> Outcome<()>;
    /// Waits for the next event of the watch.
    async fn event(&mut self) -> Outcome<()>;
}

pub(crate) const VALUE: &[u8] = &[b'x'; 256];
const KEYS: usize = 1000;

#[derive(Clone, Copy, PartialEq)]
enum Load {
    Idle,
    /// Reads with this percentage, and else writes.
    Reads(u8),
    Scans,
    CompareAndSet,
    Handover,
    Watch {
        is_lock: bool,
    },
    /// Writes at this rate, whether or not earlier ones are answered.
    Paced(u32),
}

/// A label, the number of clients, and their load.
type Case = (&'static str, usize, Load);

const NEAR: &[Case] = &[
    ("idle members: processor time, ms a second", 0, Load::Idle),
    ("64 readers of 1,000 keys, a second", 64, Load::Reads(100)),
    ("64 clients, 90 % reads, a second", 64, Load::Reads(90)),
    ("16 readers of 100 keys, calls a second", 16, Load::Scans),
    ("64 writers, a second", 64, Load::Reads(0)),
    ("compare-and-set among 16, successes a second", 16, Load::CompareAndSet),
    ("a write reaches 200 watchers, median ms", 201, Load::Watch { is_lock: false }),
    ("a new holder reaches 20 watchers, median ms", 21, Load::Watch { is_lock: true }),
];

const FAR: &[Case] = &[
    ("40 ms: 64 readers, a second", 64, Load::Reads(100)),
    ("40 ms: a lock's handover among 8, median ms", 8, Load::Handover),
];

const PACED: &[Case] = &[("1,500 writes a second, p99.9 ms", 128, Load::Paced(1500))];

/// Runs a part, and prints a row of medians for each case. A ratio above 1 favours Indelible.
pub(crate) async fn run(part: &str, options: &Options) -> Outcome<()> {
    // The last part first overwrites the keys until the index of the topics is full.
    let (cases, round_trip, overwrites) = match part {
        "api" => (NEAR, Duration::ZERO, 1),
        "api-far" => (FAR, Duration::from_millis(40), 1),
        _ => (PACED, Duration::ZERO, 200),
    };
    let folder = servers::folder()?;
    let mut options = options.clone();
    options.peers.retain(|peer| *peer == "etcd");
    let layout = Layout { round_trip, ..Layout::THREE };
    let systems = System::start_all(folder.path(), layout, &options).await?;
    let mut gateways = Vec::new();
    for system in &systems {
        let leader = system.leader().await?;
        if let System::Indelible(ours) = system {
            let (server, port) = ours.start_gateway()?;
            fill(async || retry(|| gateway::Caller::connect(port)).await, overwrites).await?;
            gateways.push((server, port));
        } else if let System::Etcd(etcd) = system {
            fill(async || etcd.session(leader).await, 1).await?;
        }
    }
    println!("| case | {} |", Vec::from_iter(systems.iter().map(System::name)).join(" | "));
    for &(label, clients, load) in cases {
        let mut results = vec![Vec::new(); systems.len()];
        for (index, system) in (0..options.rounds).flat_map(|_| systems.iter().enumerate()) {
            rustix::fs::sync();
            let leader = system.leader().await?;
            let time = options.plan.measure;
            results[index].push(if let System::Etcd(etcd) = system {
                let clients = try_join_all((0..clients).map(|_| etcd.session(leader))).await?;
                measure(system, clients, load, time).await?
            } else {
                let connect = |_| gateway::Caller::connect(gateways[index].1);
                measure(system, try_join_all((0..clients).map(connect)).await?, load, time).await?
            });
        }
        let medians = Vec::from_iter(results.into_iter().map(|it| median(it.into_iter())));
        let is_rate = matches!(load, Load::Reads(_) | Load::Scans | Load::CompareAndSet);
        let ratio = |other: f64| if is_rate { medians[0] / other } else { other / medians[0] };
        let others = medians[1..].iter().map(|it| format!(" {it:.1} ({:.2}) |", ratio(*it)));
        println!("| {label} | {:.1} |{}", medians[0], String::from_iter(others));
    }
    Ok(())
}

fn key(number: usize) -> String {
    format!("r{:03}", number % KEYS)
}

async fn fill<A: Api>(connect: impl AsyncFn() -> Outcome<A>, times: usize) -> Outcome<()> {
    const WRITERS: usize = 100;
    let write = async |first| {
        let mut client = connect().await?;
        for number in (first..KEYS * times).step_by(WRITERS) {
            client.put(&key(number), None).await?;
        }
        Outcome::Ok(())
    };
    try_join_all((0..WRITERS).map(write)).await.map(drop)
}

async fn measure<A: Api>(
    system: &System,
    mut clients: Vec<A>,
    load: Load,
    time: Duration,
) -> Outcome<f64> {
    let name = &format!("n{}", fastrand::u64(..));
    let any = || key(fastrand::usize(..));
    let millis = |since: Instant| since.elapsed().as_secs_f64() * 1e3;
    let rate = |samples: Vec<()>| samples.len() as f64 / time.as_secs_f64();
    Ok(match load {
        Load::Idle => {
            let before = Usage::now(&system.processes());
            sleep(2 * time).await;
            1e3 * Usage::now(&system.processes()).since(before).servers.div_duration_f64(2 * time)
        }
        Load::Reads(percent) => {
            let step = async |client: &mut A| match fastrand::u8(..100) < percent {
                true => client.get(&any()).await.map(|_| Some(())),
                false => client.put(&any(), None).await.map(|_| Some(())),
            };
            rate(repeat(clients, time, step).await?)
        }
        Load::Scans => {
            let step = async |client: &mut A| {
                assert!(client.scan(&any()[..2]).await? > 100 * VALUE.len(), "a short answer");
                Ok(Some(()))
            };
            rate(repeat(clients, time, step).await?)
        }
        Load::CompareAndSet => {
            let step = async |client: &mut A| {
                let version = client.get(&key(0)).await?;
                Ok(client.put(&key(0), Some(version)).await?.then_some(()))
            };
            rate(repeat(clients, time, step).await?)
        }
        Load::Handover => {
            let released_at = Cell::new(None);
            let step = async |client: &mut A| {
                client.lock(name).await?;
                let handover = released_at.replace(Some(Instant::now())).map(millis);
                client.unlock().await.map(|()| handover)
            };
            median(repeat(clients, time, step).await?.into_iter())
        }
        Load::Watch { is_lock } => {
            try_join_all(clients[1..].iter_mut().map(|it| it.watch(name, is_lock))).await?;
            let step = async |clients: &mut Vec<A>| {
                let (actor, watchers) = clients.split_first_mut().ok_or("no client")?;
                sleep(Duration::from_millis(10)).await;
                let began = Instant::now();
                let arrival = async |it: &mut A| it.event().await.map(|()| millis(began));
                let arrivals = try_join_all(watchers.iter_mut().map(arrival));
                let delays = if is_lock {
                    let (delays, ()) = try_join(arrivals, actor.lock(name)).await?;
                    actor.unlock().await?;
                    try_join_all(watchers.iter_mut().map(A::event)).await?;
                    delays
                } else {
                    try_join(arrivals, actor.put(name, None)).await?.0
                };
                Ok(Some(median(delays.into_iter())))
            };
            median(repeat(vec![clients], time, step).await?.into_iter())
        }
        Load::Paced(rate) => {
            let next = Cell::new(Instant::now());
            let step = async |client: &mut A| {
                let due = next.replace(next.get() + Duration::from_secs(1) / rate);
                sleep_until(due.into()).await;
                client.put(&any(), None).await.map(|_| Some(millis(due)))
            };
            let mut latencies = repeat(clients, 10 * time, step).await?;
            latencies.sort_by(f64::total_cmp);
            latencies[latencies.len() * 999 / 1000]
        }
    })
}

/// Lets each client repeat a step, and returns the samples of this time, after a warm-up.
async fn repeat<C, T>(
    clients: Vec<C>,
    time: Duration,
    step: impl AsyncFn(&mut C) -> Outcome<Option<T>>,
) -> Outcome<Vec<T>> {
    let start = Instant::now() + Duration::from_millis(300);
    let measured = start..start + time;
    let run = async |mut client| {
        let mut samples = Vec::new();
        while Instant::now() < measured.end {
            samples.extend(step(&mut client).await?.filter(|_| measured.contains(&Instant::now())));
        }
        Outcome::Ok(samples)
    };
    Ok(try_join_all(clients.into_iter().map(run)).await?.into_iter().flatten().collect())
}
