//! Indelible beside etcd and ZooKeeper, on this machine, in one run.
//!
//! A closed loop drives each system over its own protocol: every client has a connection to the
//! leader, and sends its next request when the answer is in. All servers of a part run from its
//! start; the systems are measured in turn, round after round, after a warm-up that lets the JVM
//! compile. A system that is not installed is reported and left out.
//!
//! `make bench-peers PART="long reads"` runs some of the [`PARTS`]. With `--against PROGRAM`,
//! another build of Indelible takes the place of the peers.

#![allow(clippy::print_stdout, reason = "the table is what it is for")]

mod alone;
mod echo;
mod etcd;
mod failover;
mod load;
mod ours;
mod plot;
mod report;
mod servers;
mod system;
#[expect(dead_code, reason = "tests count the bytes")]
#[path = "../../tests/system/support/throttle.rs"]
mod throttle;
mod zookeeper;

use std::error::Error;
use std::path::PathBuf;
use std::time::Duration;

use load::{Case, Plan};
use report::{Report, Row};
use servers::Layout;
use system::System;

type Outcome<T> = Result<T, Box<dyn Error + Send + Sync>>;

/// The parts of the benchmark, with their subjects.
const PARTS: [(&str, &str); 10] = [
    ("short", "writes of 256 bytes, beside a server that only echoes"),
    ("long", "writes of 4 KiB and 64 KiB"),
    ("reads", "linearizable reads"),
    ("five", "five nodes"),
    ("far", "a round trip of 40 ms between nodes"),
    ("failover", "a leader that is killed, or falls silent"),
    ("disks", "slow syncs, of the leader or of all nodes"),
    ("depth", "one connection with 256 requests in flight"),
    ("readers", "16 writers beside 100 readers"),
    ("steady", "elections in ten minutes of full load; only by name"),
];

const USAGE: &str = "peers [PART..] [--rounds N] [--seconds S] [--clients N,N..] [--kills N] \
                     [--plot FILE.svg] [--against PROGRAM]";

struct Options {
    parts: Vec<String>,
    rounds: usize,
    kills: usize,
    plan: Plan,
    /// The numbers of clients in the part `short`.
    clients: Vec<usize>,
    plot: Option<PathBuf>,
    /// Another build of Indelible, which takes the place of the peers.
    against: Option<PathBuf>,
}

fn main() -> Outcome<()> {
    let mut args = std::env::args().skip(1).filter(|arg| arg != "--bench").peekable();
    if args.peek().is_some_and(|first| first == echo::ROLE) {
        return echo::serve();
    }
    let options = parse(args)?;
    // Several threads would wake each other on the cores that the servers need.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    for (part, subject) in PARTS {
        if options.parts.is_empty() && part != "steady" || options.parts.contains(&part.into()) {
            println!("\n# {part}: {subject}");
            runtime.block_on(run(part, &options))?;
        }
    }
    Ok(())
}

fn parse(mut args: impl Iterator<Item = String>) -> Outcome<Options> {
    let mut options = Options {
        parts: Vec::new(),
        rounds: 3,
        kills: 5,
        plan: Plan { warm_up: Duration::from_millis(500), measure: Duration::from_secs(3) },
        clients: vec![1, 16, 64, 256, 1024],
        plot: None,
        against: None,
    };
    while let Some(arg) = args.next() {
        let mut value = || args.next().ok_or(USAGE);
        match arg.as_str() {
            "--kills" => options.kills = value()?.parse()?,
            "--rounds" => options.rounds = value()?.parse()?,
            "--seconds" => options.plan.measure = Duration::from_secs_f64(value()?.parse()?),
            "--clients" => {
                let counts: Result<_, _> = value()?.split(',').map(str::parse).collect();
                options.clients = counts?;
            }
            "--plot" => options.plot = Some(value()?.into()),
            "--against" => options.against = Some(value()?.into()),
            part if PARTS.iter().any(|(name, _)| *name == part) => options.parts.push(arg),
            _ => return Err(format!("{USAGE}; parts: {:?}", PARTS.map(|it| it.0)).into()),
        }
    }
    Ok(options)
}

async fn run(part: &str, options: &Options) -> Outcome<()> {
    let writes = |clients: &[usize], bytes| -> Vec<Case> {
        clients.iter().map(|clients| Case { clients: *clients, bytes: Some(bytes) }).collect()
    };
    let (layout, cases) = match part {
        "short" => (Layout::THREE, writes(&options.clients, 256)),
        "long" => (Layout::THREE, [writes(&[16], 4 << 10), writes(&[16], 64 << 10)].concat()),
        "reads" => (Layout::THREE, [1, 64].map(|clients| Case { clients, bytes: None }).to_vec()),
        "five" => (Layout { nodes: 5, ..Layout::THREE }, writes(&[1, 64], 256)),
        "far" => {
            let round_trip = Duration::from_millis(40);
            (Layout { round_trip, ..Layout::THREE }, writes(&[1, 256], 256))
        }
        "failover" => (Layout::THREE, Vec::new()),
        "disks" => return alone::slow_disks(options).await,
        "depth" => return alone::depth(options).await,
        "readers" => return alone::readers(options).await,
        _ => return alone::steady().await,
    };
    let folder = servers::folder()?;
    let mut systems = System::start_all(folder.path(), layout, options.against.as_deref()).await?;
    if part == "failover" {
        return failover::run(systems, options.kills).await;
    }
    // ZooKeeper has no linearizable reads.
    systems.retain(|system| part != "reads" || !matches!(system, System::ZooKeeper(_)));
    for system in &systems {
        system.warm_up().await?;
    }
    if part == "short" {
        systems.push(System::Echo(echo::start(folder.path()).await?));
    }
    let mut report = Report::default();
    Row::print_heading();
    for round in 1..=options.rounds {
        println!("round {round}: one fdatasync takes {:?}", servers::sync_time(folder.path())?);
        for case in &cases {
            for system in &systems {
                let row = Row::measure(system, *case, options.plan).await?;
                println!("{row}");
                report.add(row);
            }
        }
    }
    report.print();
    if let Some(path) = options.plot.as_ref().filter(|_| part == "short") {
        std::fs::write(path, plot::draw(&report))?;
    }
    Ok(())
}
