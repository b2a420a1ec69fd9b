//! A witness: a node that votes and keeps a log, but has no state machine and no clients.
//!
//! A witness applies no commands and takes no snapshots. A witness trims only slots that a quorum
//! covers with snapshots (`snapshot_coverage` in `paxos`). While a replica is down, there may be no
//! such quorum, and the log grows. At a size limit, the witness fetches a replica's newest snapshot
//! and archive by a normal transfer, and stores this *copy* without interpreting it. The log is
//! trimmed only after a second, newer copy is stored, because one copy may be lost. Other nodes can
//! fetch the newest copy if the witness still has all slots after it.
//!
//! A lagging witness needs no copy if a quorum's snapshots cover its missing slots. The witness
//! skips those slots, and restarts its log above them. Its old copy then goes before the next one
//! arrives, if the cluster has cut a part of that copy's history (`stale_state`).

use std::sync::Arc;

use super::Node;
use super::log_limit;
use super::recovery::{Error, Recovered, RecoveredFiles, StoredFiles};
use super::snapshot_codec::Opened;
use super::snapshots::SnapshotSchedule;
use super::transfer::Offered;
use crate::paxos::{AcceptorState, Command, Digest, Input, NodeId, Observed, Observer, Slot, Wal};
use crate::rsm::{Archive, ArchiveError, Executor, Extent, Rolling, Snapshot, StateMachine};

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
    let (archive, newest) = newest(state, files)?;
    let copy = newest.filter(|copy| copy.head.applied >= state.trimmed());
    let copy = copy.map(Offered::new).transpose().map_err(Arc::new)?;
    Ok((Executor::on(machine, archive), copy))
}

/// Returns the slot and the state hash of a witness' newest snapshot copy, for tools that inspect a
/// stopped node. Truncates the archive to the extent of the copy.
///
/// # Errors
///
/// Fails if the copy's archive is needed, but missing or damaged.
pub fn copied<E>(state: &AcceptorState, files: RecoveredFiles) -> Result<Digest, Error<E>> {
    let (_, newest) = newest(state, files.into())?;
    let of = |snapshot: Snapshot| Digest { slot: snapshot.applied, hash: snapshot.hash };
    let nothing = Digest { slot: Slot(0), hash: Rolling::default().value() };
    Ok(newest.map_or(nothing, |copy| of(copy.head)))
}

/// Returns a witness' archive, and the newest snapshot copy that matches it.
fn newest<E>(state: &AcceptorState, files: StoredFiles) -> Result<Found, Error<E>> {
    let newest = files.newest()?;
    let mut archive = Archive::on(files.archive);
    let extent = newest.as_ref().map_or(Extent::default(), |copy| copy.head.archive);
    let is_needed = newest.as_ref().is_some_and(|copy| copy.head.applied >= state.trimmed());
    let base = newest.as_ref().map_or(Extent::default(), |copy| copy.head.base());
    match archive.cut(extent).and_then(|()| archive.check_base(base)) {
        Ok(()) => Ok((archive, newest)),
        Err(error) if is_needed => Err(error.into()),
        Err(_) => {
            archive.cut(Extent::default())?;
            Ok((archive, None))
        }
    }
}

type Found = (Archive, Option<Opened>);

/// The size of a witness' log, and how far it may be trimmed.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct WitnessLog {
    /// The size of the decided commands in the log, in bytes.
    bytes: u64,
    /// The first slot of the log when its size was last computed.
    from: Option<Slot>,
    /// The slot up to which other nodes had snapshots when `below` was last computed.
    held: Slot,
    /// The first slot that the log must keep.
    below: Slot,
}

/// The time that a starting witness waits for its peers' snapshot reports, in election timeouts.
const STARTUP_WAIT_ELECTIONS: u64 = 2;

impl<W: Wal, M: StateMachine> Node<W, M> {
    pub(super) fn is_witness(&self) -> bool {
        self.replica.config().is_witness()
    }

    /// Returns the applied slot or the newest durable snapshot's slot, whichever is higher. Only a
    /// snapshot above this slot is worth fetching.
    pub(super) fn reached(&self) -> Slot {
        // The slots that were decided before the state was dropped are never reported again.
        if self.replica.lacks_state() {
            return self.replica.decided();
        }
        self.executor.applied().max(self.durable_slot())
    }

    /// Whether this node is a witness whose log exceeds its maximum size.
    #[must_use]
    pub fn is_pressed(&self) -> bool {
        let SnapshotSchedule { pace, log_limit, witness_log, .. } = &self.schedule;
        let slots = self.replica.decided().since(self.replica.state().trimmed());
        let slots_max = pace.witness_log_slots.max(log_limit.witness_slots());
        let is_long = slots > slots_max || witness_log.bytes > log_limit.witness_bytes();
        self.is_witness() && is_long
    }

    /// Counts a decided command's bytes. Aborts any transfer unless the witness' log is too long.
    pub(super) fn witness_decided(&mut self, command: &Command) -> Result<(), Arc<ArchiveError>> {
        self.schedule.witness_log.bytes += command.weight() as u64;
        if self.is_pressed() { Ok(()) } else { self.drop_transfer() }
    }

    /// Starts a transfer if a peer has trimmed slots that this witness lacks, and no quorum's
    /// snapshots cover them. A witness that has just started first waits for its peers to report
    /// their snapshots.
    pub(super) fn on_witness_stranded(&mut self, peer: NodeId) {
        let timing = self.replica.config().timing;
        let has_waited = self.schedule.now > timing.election_ticks * STARTUP_WAIT_ELECTIONS;
        if has_waited && self.replica.held() <= self.replica.decided() {
            self.on_stranded(peer);
        }
    }

    /// Runs a witness' periodic work. Trims the slots that a quorum's snapshots cover, except for a
    /// margin, and skips missing slots that those snapshots cover. Fetches a snapshot copy if the
    /// log is too long.
    pub(super) fn tick_witness(&mut self) {
        let (held, decided) = (self.replica.held(), self.replica.decided());
        let below = self.weigh_log(held);
        if self.replica.state().trimmed() < below.min(decided) {
            self.first.push(Input::Trim(below));
        }
        if self.replica.is_stranded() && held > decided {
            self.observer.hear(Observed::Installed(held));
            self.first.push(Input::Install(held));
        } else if self.is_pressed()
            && let Some(source) = self.source()
        {
            self.on_stranded(source);
        }
    }

    /// Updates the log's byte count after a trim, and returns the first slot to retain. Both values
    /// are cached, because each needs a pass over the whole log, and ticks are frequent.
    fn weigh_log(&mut self, held: Slot) -> Slot {
        let (state, decided) = (self.replica.state(), self.replica.decided());
        let mut witness_log = self.schedule.witness_log;
        if witness_log.from != Some(state.trimmed()) {
            witness_log.from = Some(state.trimmed());
            witness_log.bytes = log_limit::weigh(state, state.trimmed(), decided);
        }
        if witness_log.held != held.min(decided) {
            witness_log.held = held.min(decided);
            witness_log.below = self.below_margin(held);
        }
        self.schedule.witness_log = witness_log;
        witness_log.below
    }

    /// Picks the peer with the newest snapshot beyond this node's copy. Skips the current source,
    /// so that another peer can replace a source that is permanently gone.
    fn source(&self) -> Option<NodeId> {
        let (reached, trimmed) = (self.reached(), self.replica.state().trimmed());
        // Each peer reports the older of its two snapshots, so a newer snapshot exists.
        let has_newer = |(_, below): &(NodeId, Slot)| *below >= reached && *below > trimmed;
        let asked = self.schedule.transfer.as_ref().map(|transfer| transfer.source());
        let others = self.replica.holders().filter(|(node, _)| Some(*node) != asked);
        others.filter(has_newer).max_by_key(|(_, below)| *below).map(|(node, _)| node)
    }
}
