//! Indelible beside etcd, ZooKeeper and NATS JetStream, on this machine, in one run.
//!
//! A closed loop drives each system over its own protocol: every client has a connection to the
//! leader, and sends its next request when the answer is in. The servers of all systems run
//! together, and are measured in turn, round after round. Before that, each system runs each case
//! until its rate is steady. Clients connect before the measured time. A system that is not on the
//! `PATH` is reported and left out. The run ends with the tables of docs/performance.md.
//!
//! Client N of Indelible, etcd and ZooKeeper overwrites or reads the key `bench/N`. The clients of
//! NATS append to one stream. The parts `short` and `long` also measure the [`floor`].
//!
//! `make bench-peers PART="long reads"` runs some of the [`PARTS`]. `--peers` selects some of the
//! [`PEERS`] or `none`, and `--against PROGRAM` adds another build of Indelible.

#![allow(clippy::print_stdout, reason = "the table is what it is for")]

mod alone;
mod api;
mod echo;
mod etcd;
mod failover;
mod floor;
mod gateway;
mod load;
mod nats;
mod ours;
mod plot;
mod report;
mod restart;
mod servers;
mod system;
mod tables;
#[expect(dead_code, reason = "tests count the bytes")]
#[path = "../../tests/system/support/throttle.rs"]
mod throttle;
mod tls;
mod zookeeper;

use std::error::Error;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use load::{Case, Plan};
use report::{Report, Row};
use servers::Layout;
use system::{PEERS, System};
use tables::Tables;
use tempfile::TempDir;

type Outcome<T> = Result<T, Box<dyn Error + Send + Sync>>;

/// The parts of the benchmark, with their subjects.
const PARTS: [(&str, &str); 17] = [
    ("tls", "writes of all sizes, with mutual TLS on every connection"),
    ("short", "writes of 256 bytes, beside a server that only echoes"),
    ("long", "writes of 4 KiB and 64 KiB"),
    ("reads", "reads of 256 bytes, which are linearizable except for ZooKeeper's"),
    ("five", "five nodes"),
    ("far", "a round trip of 40 ms between nodes"),
    ("failover", "a leader that is killed, or falls silent"),
    ("failover-tls", "the same with mutual TLS"),
    ("restart", "a follower that catches up, and a restart of all nodes"),
    ("restart-more", "the same with mutual TLS, with five nodes, and with ten times the writes"),
    ("api", "keys, locks and watches through the gateway, beside etcd's gRPC"),
    ("api-far", "the same with a round trip of 40 ms between nodes"),
    ("api-snapshots", "the same for writes at a fixed rate, across snapshots"),
    ("disks", "slow syncs, of the leader or of all nodes"),
    ("depth", "one connection with 256 requests in flight"),
    ("readers", "16 writers beside 100 readers"),
    ("steady", "elections in ten minutes of full load; only by name"),
];

const USAGE: &str = "peers [PART..] [--rounds N] [--seconds S] [--clients N,N..] [--kills N] \
                     [--plot FILE.svg] [--peers NAME,NAME..] [--against PROGRAM]";

/// Each client has a key, and Indelible stores at most this many. Their 256-byte values and the 16
/// values of 64 KiB also fit into its limit of 4 MiB.
const CLIENTS_MAX: usize = 10_000;

#[derive(Clone)]
struct Options {
    parts: Vec<String>,
    rounds: usize,
    kills: usize,
    plan: Plan,
    /// The numbers of clients that write 256 bytes, in the parts `short` and `tls`.
    clients: Option<Vec<usize>>,
    plot: Option<PathBuf>,
    peers: Vec<&'static str>,
    /// Another build of Indelible.
    against: Option<PathBuf>,
}

/// The running systems. Consecutive parts with the same layout share them.
struct Running {
    layout: Layout,
    systems: Vec<System>,
    folder: TempDir,
}

fn main() -> Outcome<()> {
    let mut args = std::env::args().skip(1).filter(|arg| arg != "--bench").peekable();
    if args.peek().is_some_and(|first| first == echo::ROLE) {
        return echo::serve();
    }
    if args.next_if_eq(floor::ROLE).is_some() {
        return floor::serve(args);
    }
    let options = parse(args)?;
    // Several threads would wake each other on the cores that the servers need.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let (mut running, mut tables) = (None, Tables::default());
    for (part, subject) in PARTS {
        if options.parts.is_empty() && part != "steady" || options.parts.contains(&part.into()) {
            println!("\n# {part}: {subject}");
            runtime.block_on(run(part, &options, &mut running, &mut tables))?;
        }
    }
    tables.print();
    Ok(())
}

fn parse(mut args: impl Iterator<Item = String>) -> Outcome<Options> {
    let mut options = Options {
        parts: Vec::new(),
        rounds: 3,
        kills: 5,
        plan: Plan { warm_up: Duration::from_millis(500), measure: Duration::from_secs(3) },
        clients: None,
        plot: None,
        peers: PEERS.to_vec(),
        against: None,
    };
    while let Some(arg) = args.next() {
        let mut value = || args.next().ok_or(USAGE);
        match arg.as_str() {
            "--kills" => options.kills = number(&arg, &value()?)?,
            "--rounds" => options.rounds = number(&arg, &value()?)?,
            "--seconds" => {
                let measure = Duration::try_from_secs_f64(number(&arg, &value()?)?)?;
                options.plan = Plan { warm_up: options.plan.warm_up.min(measure / 4), measure };
            }
            "--clients" => {
                let counts: Outcome<_> = value()?.split(',').map(|it| number(&arg, it)).collect();
                let counts: Vec<usize> = counts?;
                if counts.iter().any(|count| *count > CLIENTS_MAX) {
                    return Err(format!("{arg} must be at most {CLIENTS_MAX}").into());
                }
                options.clients = Some(counts);
            }
            "--plot" => options.plot = Some(value()?.into()),
            "--peers" => {
                let names = value()?;
                let known = |name| PEERS.into_iter().find(|peer| *peer == name);
                let peers = names.split(',').filter(|name| *name != "none").map(known);
                options.peers = peers.collect::<Option<_>>().ok_or(format!("peers: {PEERS:?}"))?;
            }
            "--against" => options.against = Some(value()?.into()),
            part if PARTS.iter().any(|(name, _)| *name == part) => options.parts.push(arg),
            _ => return Err(format!("{USAGE}; parts: {:?}", PARTS.map(|it| it.0)).into()),
        }
    }
    Ok(options)
}

fn number<T: FromStr>(flag: &str, text: &str) -> Outcome<T> {
    text.parse().map_err(|_| format!("{flag} takes a number, not `{text}`").into())
}

async fn run(
    part: &'static str,
    options: &Options,
    running: &mut Option<Running>,
    tables: &mut Tables,
) -> Outcome<()> {
    let earlier = running.take();
    let writes = |clients: &[usize], bytes| -> Vec<Case> {
        clients.iter().map(|clients| Case { clients: *clients, bytes: Some(bytes) }).collect()
    };
    let long = [writes(&[16], 4 << 10), writes(&[16], 64 << 10)].concat();
    let (layout, cases) = match part {
        "tls" => {
            let short = writes(options.clients.as_deref().unwrap_or(&[1, 64, 256]), 256);
            (Layout { has_tls: true, ..Layout::THREE }, [short, long].concat())
        }
        "short" => {
            let clients = options.clients.as_deref().unwrap_or(&[1, 16, 64, 256, 1024]);
            (Layout::THREE, writes(clients, 256))
        }
        "long" => (Layout::THREE, long),
        "reads" => (Layout::THREE, [1, 64].map(|clients| Case { clients, bytes: None }).to_vec()),
        "five" => (Layout { nodes: 5, ..Layout::THREE }, writes(&[1, 64], 256)),
        "far" => {
            let round_trip = Duration::from_millis(40);
            (Layout { round_trip, ..Layout::THREE }, writes(&[1, 256], 256))
        }
        _ => {
            drop(earlier);
            return match part {
                "failover" => failover::run(false, options, tables).await,
                "failover-tls" => failover::run(true, options, tables).await,
                "restart" => restart::run(restart::BASIC, options, tables).await,
                "restart-more" => {
                    for variant in restart::FURTHER {
                        restart::run(variant, options, tables).await?;
                    }
                    Ok(())
                }
                "api" | "api-far" | "api-snapshots" => api::run(part, options).await,
                "disks" => alone::slow_disks(options).await,
                "depth" => alone::depth(options).await,
                "readers" => alone::readers(options).await,
                _ => alone::steady().await,
            };
        }
    };
    let Running { systems, folder, .. } = match earlier.filter(|it| it.layout == layout) {
        Some(earlier) => running.insert(earlier),
        None => {
            let folder = servers::folder()?;
            let systems = System::start_all(folder.path(), layout, options).await?;
            // One client would take minutes to make a JVM compile its code.
            for system in &systems {
                system.warm_up(Case { clients: 64, bytes: Some(256) }).await?;
            }
            running.insert(Running { layout, systems, folder })
        }
    };
    let mut baselines = Vec::new();
    if matches!(part, "short" | "long") {
        baselines.push(System::Floor(floor::start(folder.path()).await?));
    }
    if part == "short" {
        baselines.push(System::Echo(echo::start(folder.path()).await?));
    }
    let mut report = Report::default();
    println!("one fdatasync takes {:?}", servers::sync_time(folder.path())?);
    // One case after the other, because a JVM optimises for the load that it has seen last.
    for case in cases {
        let systems = || systems.iter().chain(&baselines).filter(|it| it.supports(case));
        for system in systems() {
            println!("warm-up of {}: {:?}", system.name(), system.warm_up(case).await?);
        }
        Row::print_heading();
        for system in (0..options.rounds).flat_map(|_| systems()) {
            let row = Row::measure(system, case, options.plan).await?;
            println!("{row}");
            report.add(row);
        }
    }
    report.print();
    tables.add(part, &report);
    if let Some(path) = options.plot.as_ref().filter(|_| part == "short") {
        std::fs::write(path, plot::draw(&report))?;
    }
    Ok(())
}
