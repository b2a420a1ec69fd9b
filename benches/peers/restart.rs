//! The time that killed servers need after their restart: a follower until it has applied the
//! writes that it missed, and a whole cluster until it acknowledges a write.

use std::time::{Duration, Instant};

use futures_util::future::{select_ok, try_join_all};
use tokio::time::{sleep, timeout};

use super::load::{Session, key, value};
use super::servers::{self, Layout, retry, retry_every};
use super::system::System;
use super::tables::Tables;
use super::{Options, Outcome, nats};

const CLIENTS: usize = 64;

const VALUE_BYTES: usize = 256;

/// The pause between two attempts to reach a server while the time is measured.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The time after which an attempt is repeated, because a starting server may drop a request.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);

/// The pause before each fault, in which the servers finish their background work.
const SETTLE_TIME: Duration = Duration::from_secs(1);

/// A cluster, and the number of writes that its follower misses in each round.
#[derive(Clone, Copy)]
pub(crate) struct Variant {
    label: &'static str,
    layout: Layout,
    writes: usize,
}

pub(crate) const BASIC: Variant = Variant { label: "", layout: Layout::THREE, writes: 20_000 };

pub(crate) const FURTHER: [Variant; 3] = [
    Variant { label: "TLS, ", layout: Layout { has_tls: true, ..Layout::THREE }, ..BASIC },
    Variant { label: "five nodes, ", layout: Layout { nodes: 5, ..Layout::THREE }, ..BASIC },
    // Indelible's follower then needs a snapshot.
    Variant { label: "200,000 writes, ", writes: 200_000, ..BASIC },
];

/// Measures both times `--kills` times for each system in turn, and prints their medians.
pub(crate) async fn run(variant: Variant, options: &Options, tables: &mut Tables) -> Outcome<()> {
    let folder = servers::folder()?;
    let mut options = options.clone();
    options.peers.retain(|peer| ![nats::SYNCED, nats::UNSYNCED].contains(peer));
    let mut systems = System::start_all(folder.path(), variant.layout, &options).await?;
    let mut times = vec![(Vec::new(), Vec::new()); systems.len()];
    for _ in 0..options.kills {
        for (system, (catch_ups, outages)) in systems.iter_mut().zip(&mut times) {
            catch_ups.push(catch_up(system, variant).await?);
            outages.push(restart_all(system, variant.layout).await?);
        }
    }
    for (system, (catch_ups, outages)) in systems.iter().zip(times) {
        let rows = [("a follower catches up", catch_ups), ("all nodes restart", outages)];
        for (row, mut times) in rows {
            times.sort_unstable();
            let (name, label) = (system.name(), format!("{}{row}", variant.label));
            println!("{name:<14} {label}: {times:.0?}");
            tables.add_gap(label, name, times[times.len() / 2]);
        }
    }
    Ok(())
}

/// Kills a follower, writes without it, and returns the time from its restart until it has applied
/// all those writes.
async fn catch_up(system: &mut System, variant: Variant) -> Outcome<Duration> {
    sleep(SETTLE_TIME).await;
    let leader = system.leader().await?;
    let follower = (leader + 1) % variant.layout.nodes;
    system.server(follower).kill()?;
    retry(|| write(system, leader, CLIENTS, variant.writes / CLIENTS)).await?;
    sleep(SETTLE_TIME).await;
    let target = applied(system, leader).await?;

    let began = Instant::now();
    system.server(follower).restart()?;
    retry_every(POLL_INTERVAL, async || {
        let applied = timeout(ATTEMPT_TIMEOUT, applied(system, follower)).await??;
        if applied >= target { Ok(()) } else { Err("the follower has not caught up".into()) }
    })
    .await?;
    Ok(began.elapsed())
}

/// Kills all servers, and returns the time from their restart to the first acknowledged write.
async fn restart_all(system: &mut System, layout: Layout) -> Outcome<Duration> {
    sleep(SETTLE_TIME).await;
    // Stopped servers cannot react to each other's death.
    for member in 0..layout.nodes {
        system.server(member).signal(rustix::process::Signal::STOP)?;
    }
    (0..layout.nodes).try_for_each(|member| system.server(member).kill())?;

    let began = Instant::now();
    (0..layout.nodes).try_for_each(|member| system.server(member).restart())?;
    let system = &*system;
    if let System::Indelible(ours) = system {
        // The client library looks for the leader itself, with its own pauses.
        ours.roaming()?.write(&key(0), value(0, 0, VALUE_BYTES)).await?;
    } else {
        let write_at = |member| {
            Box::pin(retry_every(POLL_INTERVAL, move || async move {
                timeout(ATTEMPT_TIMEOUT, write(system, member, 1, 1)).await?
            }))
        };
        select_ok((0..layout.nodes).map(write_at)).await?;
    }
    Ok(began.elapsed())
}

/// Connects clients to a server, and lets each of them overwrite its key `count` times.
async fn write(system: &System, member: usize, clients: usize, count: usize) -> Outcome<()> {
    let client = async |client| match system {
        System::Indelible(ours) => overwrite(ours.session(member).await?, client, count).await,
        System::Etcd(etcd) => overwrite(etcd.session(member).await?, client, count).await,
        System::ZooKeeper(it) => overwrite(it.session(member).await?, client, count).await,
        System::Nats(_) | System::Echo(_) | System::Floor(_) => Err("not measured".into()),
    };
    try_join_all((0..clients).map(client)).await.map(drop)
}

async fn overwrite(mut session: impl Session, client: usize, count: usize) -> Outcome<()> {
    let key = key(client);
    for number in 0..count {
        session.write(&key, value(client, number as u64, VALUE_BYTES)).await?;
    }
    Ok(())
}

/// Returns the position up to which a server has applied the writes, in the system's own unit.
async fn applied(system: &System, member: usize) -> Outcome<u64> {
    match system {
        System::Indelible(ours) => Ok(ours.status(member).await?.applied.0),
        System::Etcd(etcd) => etcd.revision(member).await,
        System::ZooKeeper(zookeeper) => zookeeper.last_transaction(member).await,
        System::Nats(_) | System::Echo(_) | System::Floor(_) => Err("not measured".into()),
    }
}
