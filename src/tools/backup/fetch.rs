//! Makes a backup of a running cluster.
//!
//! The backup must hold every write that was acknowledged before the backup began. The leader first
//! reports a slot above all such writes. Any replica that has applied the log up to that slot can
//! then supply the snapshot; followers are preferred, because the leader is busier. Archive entries
//! never change, so another replica can supply the rest if the first one dies.

use std::path::Path;
use std::time::{Duration, Instant};

use tokio::time::sleep;

use super::erasure::Erased;
use super::file::{ArchivePage, Header, Writer};
use super::state::{Head, SnapshotSink};
use super::{Error, custom_service};
use crate::client::probe::download::Download;
use crate::client::{ClusterIdentity, LinkError, Present, Probe, admin};
use crate::cluster::Cluster;
use crate::paxos::{NodeId, Slot};
use crate::server::now_ms;
use crate::services::table;
use crate::wire::client::{NodeStatus, Refusal, Role};

/// The maximum time to wait for the next part of a member's answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// The time for which a replica may be silent while it takes its snapshot. A state machine without
/// a frozen view blocks its node for that time.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(60);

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
    /// What the backup leaves out.
    pub(crate) erased: Erased,
}

/// Writes a backup of a running cluster to `target`: a new file, a pipe, or `-` for standard
/// output. The backup holds every write that was acknowledged before the call. With `erases`, it
/// lacks hidden text and deleted topics.
///
/// # Errors
///
/// If the file cannot be written, or if the members do not answer. No file is left behind.
pub async fn fetch(cluster: &Cluster, target: &Path, erases: bool) -> Result<Fetched, Error> {
    let mut file = Writer::create(target)?.erasing(erases);
    // The snapshot and all pages must come from one cluster.
    let _identity = ClusterIdentity::of(cluster);
    let mut cluster = admin::discover(cluster).await?.cluster;
    let frontier = frontier(&cluster).await?;
    let (mut probe, head) = snapshot(&cluster, frontier, &mut file).await?;
    let Head { below, base, archive, hash_switch } = head;
    let from = probe.node();
    let (mut extent, mut next, mut moved) = (base, base.end, Instant::now());
    while extent != archive {
        let page = match probe.page_of_any_size(next).await {
            Ok(page) => page,
            Err(error) if moved.elapsed() > PROGRESS_TIMEOUT => return Err(error.into()),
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
            extent = extent.then_using(hash_switch.function(*slot), *slot, body);
        }
        if next >= archive.end && extent != archive {
            return Err(Error::Differs(from.0));
        }
        if !entries.is_empty() {
            file.add_page(&entries)?;
        }
        // Time spent writing to a slow pipe does not count towards the timeout.
        moved = Instant::now();
    }
    let erased = file.end_erasure()?;
    let entries = archive.entries - base.entries;
    Ok(Fetched { from, below, entries, bytes: file.finish()?, erased })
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
            return Err(Error::NoLeader);
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Writes the snapshot of a replica that has applied everything below this slot. Returns the
/// connection to that replica, and the snapshot's slot and archive.
async fn snapshot(
    cluster: &Cluster,
    below: Slot,
    file: &mut Writer,
) -> Result<(Probe, Head), Error> {
    let (start, mut failure) = (Instant::now(), None);
    loop {
        let replicas = replicas(cluster).await;
        let is_alone = replicas.len() == 1;
        for mut replica in replicas {
            let is_spared = replica.leads && !is_alone && start.elapsed() < FOLLOWER_TIMEOUT;
            if replica.applied < below || is_spared {
                continue;
            }
            match copy_snapshot(cluster, &mut replica.probe, file).await {
                Ok(Some(head)) if head.below >= below => return Ok((replica.probe, head)),
                // Another replica may answer.
                Ok(_) => (),
                Err(Error::Refused(error)) => failure = Some(error),
                Err(error) => return Err(error),
            }
            if !file.restart()? {
                let why = "the snapshot transfer was interrupted, and cannot be retried when \
                           writing to a stream; run the backup again";
                return Err(
                    LinkError::Broken(replica.probe.address().to_owned(), why.to_owned()).into()
                );
            }
        }
        if start.elapsed() > PROGRESS_TIMEOUT {
            return Err(failure.map_or_else(|| no_replica_error(below), Error::Refused));
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Writes the header and the state of the backup from one replica. Returns the snapshot's slot and
/// archive, or `None` if the replica is busy with a state transfer.
async fn copy_snapshot(
    cluster: &Cluster,
    probe: &mut Probe,
    file: &mut Writer,
) -> Result<Option<Head>, Error> {
    let listed = table::of(cluster);
    let own = probe.service().and_then(|name| custom_service(listed, name));
    let service = own.unwrap_or(listed.name).to_owned();
    let made_ms = now_ms();
    let header = |snapshot| Header {
        cluster: cluster.short_name().to_owned(),
        service: service.clone(),
        made_ms,
        snapshot,
    };
    let mut sink = SnapshotSink::new(file, &header);
    let mut download = Download::snapshot(SNAPSHOT_TIMEOUT);
    while !download.is_complete() {
        match probe.next_parts(&mut download).await? {
            Ok(parts) => parts.iter().try_for_each(|part| sink.add(part, download.total()))?,
            Err(Refusal::Denied(why)) => return Err(Error::Denied(why)),
            Err(_) => return Ok(None),
        }
    }
    let why = "this binary cannot read the snapshot; use the same release as the node";
    let unreadable = || LinkError::Broken(probe.address().to_owned(), why.to_owned());
    Ok(Some(sink.finish().ok_or_else(unreadable)?))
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
    let what = format!(
        "timed out after {} s waiting for a replica to catch up to slot {below}",
        PROGRESS_TIMEOUT.as_secs()
    );
    Error::Unanswered { what }
}

/// A reachable replica, with its status and connection.
struct Replica {
    leads: bool,
    applied: Slot,
    probe: Probe,
}

/// Returns the replicas that answer, the leader last.
async fn replicas(cluster: &Cluster) -> Vec<Replica> {
    let replica = |(probe, status): (Probe, NodeStatus)| {
        let leads = status.role == Role::Leader;
        let replica = Replica { leads, applied: status.applied, probe };
        (status.role != Role::Witness).then_some(replica)
    };
    let answers = admin::ask_all(cluster, &cluster.nodes, ANSWER_TIMEOUT, admin::status).await;
    let mut replicas: Vec<Replica> = answers.into_iter().flatten().filter_map(replica).collect();
    replicas.sort_by_key(|replica| replica.leads);
    replicas
}
