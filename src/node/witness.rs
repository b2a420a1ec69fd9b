//! A witness: a node that votes and keeps a log, but has no state machine and no clients.
//!
//! A witness applies no commands and takes no snapshots. A witness trims only slots that a quorum
//! covers with snapshots (`snapshot_coverage` in `paxos`). While a replica is down, there may be no
//! such quorum, and the log grows. At a size limit, the witness fetches a replica's newest snapshot
//! and archive by a normal transfer, and stores this *copy* without interpreting it. The log is
//! trimmed only after a second, newer copy is stored, because one copy may be lost. Other nodes can
//! fetch the newest copy if the witness still has all slots after it. During a long copy, the
//! witness slows the writers (`backpressure`).
//!
//! A lagging witness needs no copy if a quorum's snapshots cover its missing slots. The witness
//! skips those slots, and restarts its log above them. Its old copy then goes before the next one
//! arrives, if the cluster has cut a part of that copy's history (`transfer::stale_state`).

use std::sync::Arc;

use super::recovery::{Error, Recovered, StoredFiles};
use super::snapshot_codec::Opened;
use super::transfer::Offered;
use crate::paxos::{AcceptorState, Digest, NodeId, Replica, Slot};
use crate::rsm::{Archive, ArchiveStore, Executor, Extent, Rolling, Snapshot, StateMachine};

/// The time that a starting witness waits for its peers' snapshot reports, in election timeouts.
const STARTUP_WAIT_ELECTIONS: u64 = 2;

/// Recovers a witness: its newest snapshot copy with the archive, and an empty state machine. A
/// copy older than the log's start is not offered, but the next transfer reuses its archive.
///
/// # Errors
///
/// Fails if the log continues from a copy whose archive is missing or damaged. That copy may be
/// needed, because other nodes may have trimmed its slots.
pub(super) fn recover_copy<M: StateMachine, E>(
    state: &AcceptorState,
    files: StoredFiles,
    machine: M,
) -> Result<Recovered<M>, Error<E>> {
    let (archive, newest) = newest(state, files, Archive::repairable)?;
    // A receiver needs the log from the copy's slot on, or it would be stranded again.
    let copy = newest.filter(|copy| copy.head.applied >= state.trimmed());
    let newest = copy.map(Offered::new).transpose().map_err(Arc::new)?;
    Ok(Recovered { executor: Executor::on(machine, archive), newest })
}

/// Returns the slot and the state hash of a witness' newest snapshot copy, for tools that inspect a
/// stopped node. Truncates the archive to the extent of the copy.
///
/// # Errors
///
/// Fails if the copy's archive is needed, but missing or damaged.
pub(crate) fn copied<E>(state: &AcceptorState, files: StoredFiles) -> Result<Digest, Error<E>> {
    let (_, newest) = newest(state, files, Archive::on)?;
    let of = |snapshot: Snapshot| Digest { slot: snapshot.applied, hash: snapshot.hash };
    let nothing = Digest { slot: Slot(0), hash: Rolling::default().value() };
    Ok(newest.map_or(nothing, |copy| of(copy.head)))
}

/// Returns a witness' archive, and the newest snapshot copy that matches it.
fn newest<E>(
    state: &AcceptorState,
    files: StoredFiles,
    archive_on: fn(Box<dyn ArchiveStore>) -> Archive,
) -> Result<(Archive, Option<Opened>), Error<E>> {
    let newest = files.newest()?;
    let mut archive = archive_on(files.archive);
    // A witness applies nothing, so only its copy names the switch, which a repair needs.
    if let Some(copy) = &newest {
        archive.set_hash_switch(copy.head.hash_switch());
    }
    let extent = newest.as_ref().map_or(Extent::default(), |copy| copy.head.archive);
    let is_needed = newest.as_ref().is_some_and(|copy| copy.head.applied >= state.trimmed());
    let base = newest.as_ref().map_or(Extent::default(), |copy| copy.head.base());
    // Entries beyond the copy are from a transfer that has not ended.
    match archive.cut_to_own(extent).and_then(|()| archive.check_base(base)) {
        Ok(()) => Ok((archive, newest)),
        Err(error) if is_needed => Err(error.into()),
        // A quorum's snapshots cover more than this copy, so the witness can do without it.
        Err(_) => {
            archive.cut(Extent::default())?;
            Ok((archive, None))
        }
    }
}

/// Whether a witness that lacks slots which a peer has trimmed must fetch a copy for them.
pub(super) fn must_fetch(replica: &Replica, now: u64) -> bool {
    // Right after a start, the witness knows of no snapshots, although they may cover the slots.
    let has_waited = now > replica.config().timing.election_ticks * STARTUP_WAIT_ELECTIONS;
    // If snapshots cover slots beyond the decided ones, the witness skips to there instead.
    has_waited && replica.held() <= replica.decided()
}

/// Picks the peer with the newest snapshot beyond the copy at `reached`. Skips the `current`
/// source, so that another peer can replace a source that is permanently gone.
pub(super) fn source(replica: &Replica, reached: Slot, current: Option<NodeId>) -> Option<NodeId> {
    let trimmed = replica.state().trimmed();
    // Each peer reports the older of its two snapshots, so a newer snapshot exists. Only a report
    // beyond the start of the log shows that a copy of it would cover any slot of the log.
    let has_newer = |(_, below): &(NodeId, Slot)| *below >= reached && *below > trimmed;
    let others = replica.holders().filter(|(node, _)| Some(*node) != current);
    others.filter(has_newer).max_by_key(|(_, below)| *below).map(|(node, _)| node)
}
