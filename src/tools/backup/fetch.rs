//! Makes a backup of a running cluster.
//!
//! The backup must hold every write that was acknowledged before the backup began. The leader first
//! reports a slot above all such writes. Any replica that has applied the log up to that slot can
//! then supply the snapshot; followers are preferred, because the leader is busier. Archive entries
//! never change, so another replica can supply the rest if the first one dies.

use std::path::Path;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use tokio::time::sleep;

use super::file::{ArchivePage, Header, Writer};
use super::{Error, custom_service};
use crate::client::{Present, Probe, admin};
use crate::cluster::Cluster;
use crate::paxos::{NodeId, Slot};
use crate::rsm::{Extent, Snapshot};
use crate::services::table;
use crate::wire::client::{NodeStatus, Refusal, Role};
use crate::wire::codec;

/// The maximum time to wait for the next part of a member's answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// The time without any progress after which a backup fails.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(10);

/// The time to wait for a lagging follower before the leader is asked for the snapshot.
const FOLLOWER_TIMEOUT: Duration = Duration::from_secs(1);

/// The pause before the members are asked again.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// A finished backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fetched {
    /// The replica that supplied the snapshot.
    pub from: NodeId,
    /// The first slot that the backup does not hold.
    pub below: Slot,
    /// The number of entries in the archive.
    pub entries: u64,
    /// The size of the file in bytes.
    pub bytes: u64,
}

/// Writes a backup of a running cluster to `target`: a new file, a pipe, or `-` for standard
/// output. The backup holds every write that was acknowledged before the call.
///
/// # Errors
///
/// If the file cannot be written, or if the members do not answer. No file is left behind.
pub async fn fetch(cluster: &Cluster, target: &Path) -> Result<Fetched, Error> {
    let mut file = Writer::create(target)?;
    let mut cluster = admin::discover(cluster).await?.cluster;
    let frontier = frontier(&cluster).await?;
    let (mut probe, from, snapshot) = snapshot(&cluster, frontier).await?;
    let (below, archive) = (snapshot.applied, snapshot.archive);
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let listed = table::of(&cluster);
    let own = probe.service().and_then(|name| custom_service(listed, name));
    file.begin(&Header {
        cluster: cluster.short_name().to_owned(),
        service: own.unwrap_or(listed.name).to_owned(),
        made_ms: since.as_millis() as u64,
        snapshot,
    })?;
    let (mut extent, mut next, mut moved) = (Extent::default(), Slot(0), Instant::now());
    while extent != archive {
        let page = match probe.page(next).await {
            Ok(page) => page,
            Err(error) if moved.elapsed() > PROGRESS_TIMEOUT => {
                let what = "no replica sends the rest of the history".to_owned();
                return Err(Error::Unanswered { what, errors: vec![error] });
            }
            Err(_) => {
                // The members may have changed during a long backup.
                cluster =
                    Present::ask(&probe.reported(&cluster).cluster, ANSWER_TIMEOUT).await.cluster;
                probe = any_replica(&cluster, archive.end).await?;
                continue;
            }
        };
        next = page.next;
        let entries = page.entries.into_iter().map(|entry| (entry.slot, entry.body));
        let entries: ArchivePage = entries.filter(|(slot, _)| *slot < archive.end).collect();
        for (slot, body) in &entries {
            if *slot < extent.end {
                return Err(Error::Differs(from.0));
            }
            extent = extent.then(*slot, body);
        }
        if next >= archive.end && extent != archive {
            return Err(Error::Differs(from.0));
        }
        if !entries.is_empty() {
            file.add(&entries)?;
        }
        // Time spent writing to a slow pipe does not count towards the timeout.
        moved = Instant::now();
    }
    Ok(Fetched { from, below, entries: archive.entries, bytes: file.finish()? })
}

/// Asks the leader for a slot above all writes that were acknowledged so far.
async fn frontier(cluster: &Cluster) -> Result<Slot, Error> {
    let start = Instant::now();
    loop {
        let query = async |mut probe: Probe| probe.frontier().await;
        let answers = admin::ask_all(cluster, &cluster.nodes, ANSWER_TIMEOUT, query).await;
        if let Some(frontier) = answers.iter().flatten().flatten().max() {
            return Ok(*frontier);
        }
        if start.elapsed() > PROGRESS_TIMEOUT {
            let errors = answers.into_iter().filter_map(Result::err).collect();
            let what = "no member leads (see `indelible status -f FILE`)".to_owned();
            return Err(Error::Unanswered { what, errors });
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Returns the snapshot of a replica that has applied everything below this slot.
async fn snapshot(cluster: &Cluster, below: Slot) -> Result<(Probe, NodeId, Snapshot), Error> {
    let start = Instant::now();
    loop {
        let replicas = replicas(cluster).await;
        let is_alone = replicas.len() == 1;
        for mut replica in replicas {
            let is_spared = replica.leads && !is_alone && start.elapsed() < FOLLOWER_TIMEOUT;
            if replica.applied < below || is_spared {
                continue;
            }
            match replica.probe.snapshot().await {
                Ok(Ok(bytes)) => match codec::decode::<Snapshot>(&bytes) {
                    Ok(snapshot) if snapshot.applied >= below => {
                        return Ok((replica.probe, replica.id, snapshot));
                    }
                    Ok(_) | Err(_) => (),
                },
                Ok(Err(Refusal::Denied(why))) => return Err(Error::Denied(why)),
                // Another replica may answer.
                Ok(Err(_)) | Err(_) => (),
            }
        }
        if start.elapsed() > PROGRESS_TIMEOUT {
            return Err(no_replica_error(below));
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Returns a connection to any replica that has applied everything below this slot.
async fn any_replica(cluster: &Cluster, below: Slot) -> Result<Probe, Error> {
    let start = Instant::now();
    loop {
        let replicas = replicas(cluster).await;
        if let Some(replica) = replicas.into_iter().find(|it| it.applied >= below) {
            return Ok(replica.probe);
        }
        if start.elapsed() > PROGRESS_TIMEOUT {
            return Err(no_replica_error(below));
        }
        sleep(RETRY_INTERVAL).await;
    }
}

fn no_replica_error(below: Slot) -> Error {
    let what =
        format!("no replica has applied slot {below} within {} s", PROGRESS_TIMEOUT.as_secs());
    Error::Unanswered { what, errors: Vec::new() }
}

/// A reachable replica, with its status and connection.
struct Replica {
    id: NodeId,
    leads: bool,
    applied: Slot,
    probe: Probe,
}

/// Returns the replicas that answer, the leader last.
async fn replicas(cluster: &Cluster) -> Vec<Replica> {
    let replica = |(probe, status): (Probe, NodeStatus)| {
        let leads = status.role == Role::Leader;
        let replica = Replica { id: probe.node(), leads, applied: status.applied, probe };
        (status.role != Role::Witness).then_some(replica)
    };
    let answers = admin::ask_all(cluster, &cluster.nodes, ANSWER_TIMEOUT, admin::status).await;
    let mut replicas: Vec<Replica> = answers.into_iter().flatten().filter_map(replica).collect();
    replicas.sort_by_key(|replica| replica.leads);
    replicas
}
