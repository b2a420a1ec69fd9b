//! One interface for all systems under test.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use futures_util::future::join_all;

use super::echo::Echo;
use super::etcd::{self, Etcd};
use super::floor::Floor;
use super::load::{self, Case, Measured, Plan, Reading, Session};
use super::nats::{self, Nats};
use super::ours::{self, Ours};
use super::servers::{self, Layout, Server, retry};
use super::zookeeper::{self, ZooKeeper};
use super::{Options, Outcome};

/// The names of the systems that Indelible's default configuration is compared with.
pub(crate) const PEERS: [&str; 5] = [ours::SLED, "etcd", "zookeeper", nats::SYNCED, nats::UNSYNCED];

/// A system under test.
pub(crate) enum System {
    Indelible(Box<Ours>),
    Etcd(Etcd),
    ZooKeeper(ZooKeeper),
    Nats(Nats),
    /// An echo server, as a baseline without consensus or disk.
    Echo(Echo),
    /// Three nodes that only copy and fsync bytes, as a baseline without consensus.
    Floor(Floor),
}

impl System {
    /// Starts Indelible, the other build and the peers.
    pub(crate) async fn start_all(
        folder: &Path,
        layout: Layout,
        options: &Options,
    ) -> Outcome<Vec<System>> {
        let ours = async |name, program: &Path, flags: &[&str]| {
            let add_flags = |_, command: &mut Command| _ = command.args(flags);
            let ours = ours::start(name, program, folder, layout, add_flags).await?;
            Outcome::Ok(System::Indelible(Box::new(ours)))
        };
        let mut systems = vec![ours("indelible", &ours::program(), &[]).await?];
        if let Some(program) = &options.against {
            systems.push(ours("other", program, &[]).await?);
            if options.peers.contains(&ours::SLED) {
                systems.push(ours("other-sled", program, &["--commit=sled"]).await?);
            }
        }
        let peer = async |name| {
            Outcome::Ok(match name {
                ours::SLED => ours(name, &ours::program(), &["--commit=sled"]).await?,
                "etcd" => System::Etcd(etcd::start(folder, layout).await?),
                "zookeeper" => System::ZooKeeper(zookeeper::start(folder, layout).await?),
                _ => System::Nats(nats::start(name, folder, layout).await?),
            })
        };
        // The client of NATS has no TLS.
        let is_nats = |name: &str| [nats::SYNCED, nats::UNSYNCED].contains(&name);
        let names = options.peers.iter().copied().filter(|name| !(layout.has_tls && is_nats(name)));
        for (name, started) in names.clone().zip(join_all(names.map(peer)).await) {
            match started {
                Ok(system) => systems.push(system),
                Err(error) => println!("{name} is left out: {error}"),
            }
        }
        Ok(systems)
    }

    /// Whether the system has the requests of this case.
    pub(crate) fn supports(&self, case: Case) -> bool {
        case.bytes.is_some()
            || !matches!(self, System::Nats(_) | System::Echo(_) | System::Floor(_))
    }

    pub(crate) fn name(&self) -> &'static str {
        match self {
            System::Indelible(ours) => ours.name,
            System::Etcd(_) => "etcd",
            System::ZooKeeper(_) => "zookeeper",
            System::Nats(nats) => nats.name,
            System::Echo(_) => "echo",
            System::Floor(_) => "floor",
        }
    }

    /// The process ids of its servers.
    pub(crate) fn processes(&self) -> Vec<u32> {
        servers::ids(match self {
            System::Indelible(ours) => &ours.servers,
            System::Etcd(etcd) => &etcd.servers,
            System::ZooKeeper(zookeeper) => &zookeeper.servers,
            System::Nats(nats) => &nats.servers,
            System::Echo(echo) => &echo.servers,
            System::Floor(floor) => &floor.servers,
        })
    }

    pub(crate) fn server(&mut self, index: usize) -> &mut Server {
        match self {
            System::Indelible(ours) => &mut ours.servers[index],
            System::Etcd(etcd) => &mut etcd.servers[index],
            System::ZooKeeper(zookeeper) => &mut zookeeper.servers[index],
            System::Nats(nats) => &mut nats.servers[index],
            System::Echo(echo) => &mut echo.servers[index],
            System::Floor(floor) => &mut floor.servers[index],
        }
    }

    /// Waits until a server leads, and returns its index.
    pub(crate) async fn leader(&self) -> Outcome<usize> {
        match self {
            System::Indelible(ours) => retry(|| ours.leader()).await,
            System::Etcd(etcd) => retry(|| etcd.leader()).await,
            System::ZooKeeper(zookeeper) => retry(|| zookeeper.leader()).await,
            System::Nats(nats) => retry(|| nats.leader()).await,
            System::Echo(_) | System::Floor(_) => Ok(0),
        }
    }

    /// Loads the system until its rate has stopped rising. Returns the rate of each second.
    pub(crate) async fn warm_up(&self, case: Case) -> Outcome<Vec<u64>> {
        const SECONDS_MAX: usize = 90;
        // A JVM compiles in steps, between which its rate stands still.
        let span = if matches!(self, System::ZooKeeper(_)) { 5 } else { 1 };
        let plan = Plan { warm_up: Duration::ZERO, measure: Duration::from_secs(1) };
        let mut rates = Vec::new();
        while !is_steady(&rates, span) {
            if rates.len() == SECONDS_MAX {
                println!("the rate of {} still rises after {SECONDS_MAX} s", self.name());
                break;
            }
            // A system that has just started may refuse writes for a moment.
            rates.push(retry(|| self.measure(case, plan)).await?.latency_us.len());
        }
        Ok(rates)
    }

    /// Opens a session for each client, loads the system, and closes the sessions.
    pub(crate) async fn measure(&self, case: Case, plan: Plan) -> Outcome<Measured> {
        let (load, leader) = ((case, plan, self.processes()), self.leader().await?);
        match (self, case.bytes) {
            (System::Indelible(ours), Some(_)) => {
                run(load, async |_| ours.session(leader).await).await
            }
            (System::Indelible(ours), None) => {
                run(load, async |client| {
                    Reading::prepare(ours.session(leader).await?, client).await
                })
                .await
            }
            (System::Etcd(etcd), Some(_)) => run(load, async |_| etcd.session(leader).await).await,
            (System::Etcd(etcd), None) => {
                run(load, async |client| {
                    Reading::prepare(etcd.session(leader).await?, client).await
                })
                .await
            }
            (System::ZooKeeper(it), None) => {
                run(load, async |client| Reading::prepare(it.session(leader).await?, client).await)
                    .await
            }
            (System::ZooKeeper(it), _) => run(load, async |_| it.session(leader).await).await,
            (System::Nats(nats), _) => run(load, async |_| nats.session(leader).await).await,
            (System::Echo(echo), _) => run(load, async |_| echo.session().await).await,
            (System::Floor(floor), _) => run(load, async |_| floor.session().await).await,
        }
    }
}

/// Whether the last `span` rates are at most 3 % above the `span` rates before them.
fn is_steady(rates: &[u64], span: usize) -> bool {
    let mut sums = rates.rchunks_exact(span).map(|rates| rates.iter().sum::<u64>());
    sums.next().zip(sums.next()).is_some_and(|(last, before)| last * 100 <= before * 103)
}

async fn run<S: Session, F: Future<Output = Outcome<S>>>(
    (case, plan, servers): (Case, Plan, Vec<u32>),
    open: impl Fn(usize) -> F,
) -> Outcome<Measured> {
    let mut sessions = Vec::with_capacity(case.clients);
    // Each of ZooKeeper's sessions begins with a write, which takes long over a slow link.
    while sessions.len() < case.clients {
        let some = (sessions.len()..case.clients).take(32).map(&open);
        sessions.extend(futures_util::future::try_join_all(some).await?);
    }
    load::run(sessions, case.bytes.unwrap_or(0), plan, &servers).await
}
