//! The gap in acknowledged writes when the leader is killed or falls silent, under 64 clients.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use rustix::process::Signal;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::load::{Session, key, value};
use super::servers::{self, Layout, retry};
use super::system::System;
use super::tables::Tables;
use super::{Options, Outcome, etcd, nats, zookeeper};

const CLIENTS: usize = 64;

/// The time for a restarted server to catch up.
const CATCH_UP: Duration = Duration::from_secs(3);

/// The time for which answers that were sent before a fault may still arrive.
const DRAIN_TIME: Duration = Duration::from_millis(200);

/// The timeout after which a client of a peer leaves a silent server. Ours do so at the latest.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(1);

const FAULTS: [(Signal, &str); 2] = [
    (Signal::KILL, "the leader's process is killed"),
    (Signal::STOP, "the leader falls silent with open connections (SIGSTOP)"),
];

/// Injects each fault `--kills` times into each system, and prints the gaps.
pub(crate) async fn run(has_tls: bool, options: &Options, tables: &mut Tables) -> Outcome<()> {
    let (folder, faults) = (servers::folder()?, options.kills);
    let layout = Layout { has_tls, ..Layout::THREE };
    for mut system in System::start_all(folder.path(), layout, options).await? {
        let watch = match &system {
            System::Indelible(ours) => {
                Watch::start((0..CLIENTS).map(|_| ours.roaming()).collect::<Outcome<_>>()?)
            }
            System::Etcd(it) => {
                let dialer = it.dialer.clone();
                let connect = move |port| etcd::Caller::connect(dialer.clone(), port);
                Watch::start(Roaming::all(&it.ports, connect))
            }
            System::ZooKeeper(it) => {
                let dialer = it.dialer.clone();
                let connect = move |port| zookeeper::Caller::connect(dialer.clone(), port);
                Watch::start(Roaming::all(&it.ports, connect))
            }
            System::Nats(it) => Watch::start(Roaming::all(&it.ports, nats::Caller::connect)),
            System::Echo(_) | System::Floor(_) => continue,
        };
        for (signal, fault) in FAULTS {
            let mut gaps = Vec::new();
            for _ in 0..faults {
                gaps.push(strike(&mut system, signal, &watch).await?);
            }
            gaps.sort_unstable();
            let (name, median, longest) = (system.name(), gaps[faults / 2], gaps[faults - 1]);
            println!("{name:<14} {fault}: gap {median:.2?}, at most {longest:.2?} in {faults}");
            tables.add_gap(format!("{}{fault}", if has_tls { "TLS, " } else { "" }), name, median);
        }
    }
    Ok(())
}

/// Sends the leader a signal, and returns the gap. Restarts that server afterwards.
async fn strike(system: &mut System, signal: Signal, watch: &Watch) -> Outcome<Duration> {
    sleep(CATCH_UP).await;
    watch.acknowledgement().await?;
    let leader = system.leader().await?;
    watch.reset();
    system.server(leader).signal(signal)?;
    sleep(DRAIN_TIME).await;
    watch.acknowledgement().await?;
    let gap = watch.gap();
    system.server(leader).restart()?;
    Ok(gap)
}

/// Clients that write all the time, and the longest time without an acknowledgement of any.
struct Watch {
    acknowledged: Arc<Acknowledged>,
    // Dropped with the watch, which ends the clients.
    _clients: JoinSet<()>,
}

struct Acknowledged {
    began: Instant,
    /// The time of the last acknowledgement, and the longest gap, in microseconds.
    last_us: AtomicU64,
    gap_us: AtomicU64,
}

impl Acknowledged {
    fn record(&self) {
        let now = self.began.elapsed().as_micros() as u64;
        let last = self.last_us.fetch_max(now, Ordering::Relaxed);
        self.gap_us.fetch_max(now.saturating_sub(last), Ordering::Relaxed);
    }
}

impl Watch {
    fn start<S: Session>(sessions: Vec<S>) -> Watch {
        let acknowledged = Arc::new(Acknowledged {
            began: Instant::now(),
            last_us: AtomicU64::new(0),
            gap_us: AtomicU64::new(0),
        });
        let mut clients = JoinSet::new();
        for (index, mut session) in sessions.into_iter().enumerate() {
            let acknowledged = Arc::clone(&acknowledged);
            clients.spawn(async move {
                let key = key(index);
                for number in 0..u64::MAX {
                    if session.write(&key, value(index, number, 256)).await.is_ok() {
                        acknowledged.record();
                    }
                }
            });
        }
        Watch { acknowledged, _clients: clients }
    }

    fn reset(&self) {
        self.acknowledged.gap_us.store(0, Ordering::Relaxed);
    }

    /// Waits for the next acknowledgement.
    async fn acknowledgement(&self) -> Outcome<()> {
        let last = || self.acknowledged.last_us.load(Ordering::Relaxed);
        let before = last();
        retry(async || (last() > before).ok_or("nothing is acknowledged".into())).await
    }

    /// The longest gap since the reset.
    fn gap(&self) -> Duration {
        Duration::from_micros(self.acknowledged.gap_us.load(Ordering::Relaxed))
    }
}

/// A session that goes to the next server when a call fails.
struct Roaming<S, C> {
    ports: Vec<u16>,
    next: usize,
    connect: C,
    session: Option<S>,
}

impl<S, C: Clone> Roaming<S, C> {
    /// The clients spread over the servers, as the peers' own clients do.
    fn all(ports: &[u16], connect: C) -> Vec<Roaming<S, C>> {
        let one =
            |next| Roaming { ports: ports.to_vec(), next, connect: connect.clone(), session: None };
        (0..CLIENTS).map(one).collect()
    }
}

impl<S: Session, C, F> Session for Roaming<S, C>
where
    C: Fn(u16) -> F + Send + 'static,
    F: Future<Output = Outcome<S>> + Send,
{
    async fn write(&mut self, key: &str, value: Vec<u8>) -> Outcome<()> {
        let mut session = match self.session.take() {
            Some(session) => session,
            None => {
                sleep(Duration::from_millis(20)).await;
                self.next = (self.next + 1) % self.ports.len();
                timeout(SILENCE_TIMEOUT, (self.connect)(self.ports[self.next])).await??
            }
        };
        timeout(SILENCE_TIMEOUT, session.write(key, value)).await??;
        self.session = Some(session);
        Ok(())
    }
}
