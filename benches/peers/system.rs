//! One interface for all systems under test.

use std::path::Path;
use std::time::Duration;

use super::Outcome;
use super::echo::Echo;
use super::etcd::{self, Etcd};
use super::load::{self, Case, Measured, Plan, Reading, Session};
use super::ours::{self, Ours};
use super::servers::{self, Layout, Server, retry};
use super::zookeeper::{self, ZooKeeper};

/// A system under test.
pub(crate) enum System {
    Indelible(Box<Ours>),
    Etcd(Etcd),
    ZooKeeper(ZooKeeper),
    /// An echo server, as a baseline without consensus or disk.
    Echo(Echo),
}

impl System {
    /// Starts Indelible, and its peers or else the other build.
    pub(crate) async fn start_all(
        folder: &Path,
        layout: Layout,
        against: Option<&Path>,
    ) -> Outcome<Vec<System>> {
        let start = async |name, program: &Path| {
            let ours = ours::start(name, program, folder, layout, |_, _| ()).await?;
            Outcome::Ok(System::Indelible(Box::new(ours)))
        };
        let mut systems = vec![start("indelible", &ours::program()).await?];
        if let Some(program) = against {
            systems.push(start("other", program).await?);
            return Ok(systems);
        }
        match etcd::start(folder, layout).await {
            Ok(started) => systems.push(System::Etcd(started)),
            Err(error) => println!("etcd is left out: {error}"),
        }
        match zookeeper::start(folder, layout).await {
            Ok(started) => systems.push(System::ZooKeeper(started)),
            Err(error) => println!("ZooKeeper is left out: {error}"),
        }
        Ok(systems)
    }

    pub(crate) fn name(&self) -> &'static str {
        match self {
            System::Indelible(ours) => ours.name,
            System::Etcd(_) => "etcd",
            System::ZooKeeper(_) => "zookeeper",
            System::Echo(_) => "echo",
        }
    }

    /// The process ids of its servers.
    pub(crate) fn processes(&self) -> Vec<u32> {
        servers::ids(match self {
            System::Indelible(ours) => &ours.servers,
            System::Etcd(etcd) => &etcd.servers,
            System::ZooKeeper(zookeeper) => &zookeeper.servers,
            System::Echo(echo) => &echo.servers,
        })
    }

    pub(crate) fn server(&mut self, index: usize) -> &mut Server {
        match self {
            System::Indelible(ours) => &mut ours.servers[index],
            System::Etcd(etcd) => &mut etcd.servers[index],
            System::ZooKeeper(zookeeper) => &mut zookeeper.servers[index],
            System::Echo(echo) => &mut echo.servers[index],
        }
    }

    /// Waits until a server leads, and returns its index.
    pub(crate) async fn leader(&self) -> Outcome<usize> {
        match self {
            System::Indelible(ours) => retry(|| ours.leader()).await,
            System::Etcd(etcd) => retry(|| etcd.leader()).await,
            System::ZooKeeper(zookeeper) => retry(|| zookeeper.leader()).await,
            System::Echo(_) => Ok(0),
        }
    }

    /// Loads the system without measuring. The JVM compiles for a while.
    pub(crate) async fn warm_up(&self) -> Outcome<()> {
        let seconds = if matches!(self, System::ZooKeeper(_)) { 15 } else { 2 };
        let plan = Plan { warm_up: Duration::ZERO, measure: Duration::from_secs(seconds) };
        // A system that has just started may refuse writes for a moment.
        retry(|| self.measure(Case { clients: 64, bytes: Some(256) }, plan)).await.map(drop)
    }

    /// Opens a session for each client, loads the system, and closes the sessions.
    pub(crate) async fn measure(&self, case: Case, plan: Plan) -> Outcome<Measured> {
        let (load, leader) = ((case, plan, self.processes()), self.leader().await?);
        match (self, case.bytes) {
            (System::Indelible(ours), Some(_)) => {
                run(load, async || ours.session(leader).await).await
            }
            (System::Indelible(ours), None) => {
                run(load, async || ours.session(leader).await.map(Reading)).await
            }
            (System::Etcd(etcd), Some(_)) => run(load, async || etcd.session(leader).await).await,
            (System::Etcd(etcd), None) => {
                run(load, async || etcd.session(leader).await.map(Reading)).await
            }
            (System::ZooKeeper(it), _) => run(load, async || it.session(leader).await).await,
            (System::Echo(echo), _) => run(load, async || echo.session().await).await,
        }
    }
}

async fn run<S: Session>(
    (case, plan, servers): (Case, Plan, Vec<u32>),
    open: impl AsyncFn() -> Outcome<S>,
) -> Outcome<Measured> {
    let mut sessions = Vec::with_capacity(case.clients);
    // Each of ZooKeeper's sessions begins with two writes, which take long over a slow link.
    while sessions.len() < case.clients {
        let some = (sessions.len()..case.clients).take(32).map(|_| open());
        sessions.extend(futures_util::future::try_join_all(some).await?);
    }
    load::run(sessions, case.bytes.unwrap_or(0), plan, &servers).await
}
