//! A witness: a node that promises, accepts, learns and logs, but has no state machine and no
//! clients.
//!
//! A witness applies nothing and takes no snapshots; its state machine stays empty. A witness trims
//! only slots that a quorum of the members covers by snapshots (`snapshot_coverage` in `paxos`).
//! While a replica is away, there may be no such quorum, and the log grows. Beyond a set size, the
//! witness fetches a replica's newest snapshot and archive by the usual transfer. The witness
//! stores this *copy* without interpreting it. As with snapshots, the log is trimmed only after a
//! second, newer copy is stored, because one copy may be lost. Other nodes can fetch the newest
//! copy, if the log of the witness continues from it.
//!
//! A witness that lags behind its peers' logs needs no copy if a quorum covers the missing slots.
//! The log of the witness then restarts above the missing slots.

use std::sync::Arc;

use bytes::Bytes;

use super::Node;
use super::log_limit;
use super::recovery::{Error, Recovered, RecoveredFiles};
use super::snapshots::SnapshotSchedule;
use super::transfer::Offered;
use crate::paxos::{AcceptorState, Command, Digest, Input, NodeId, Observed, Observer, Slot, Wal};
use crate::rsm::{Archive, ArchiveError, Executor, Extent, Rolling, Snapshot, StateMachine};
use crate::wire::codec;

/// Recovers a witness: its newest copy with the archive, and an empty state. A copy below the start
/// of the log is useless to others, but the next copy extends its archive.
///
/// # Errors
///
/// Fails if the archive of the copy is missing or damaged, and the log continues from that copy.
/// Other nodes may have trimmed the slots in the copy.
pub(super) fn recover_copy<M: StateMachine, E>(
    state: &AcceptorState,
    files: RecoveredFiles,
    machine: M,
) -> Result<Recovered<M>, Error<E>> {
    let (archive, newest) = newest(state, files)?;
    let copy = newest.filter(|(snapshot, _)| snapshot.applied >= state.trimmed());
    let copy = copy.map(|(snapshot, bytes)| Offered::new(&snapshot, bytes));
    Ok((Executor::on(machine, archive), copy))
}

/// The slot of a witness' newest copy, and the state hash in it. Tools use it to inspect a store on
/// which no node runs. Cuts the archive to the extent of the copy.
///
/// # Errors
///
/// Fails like the start of a witness.
pub fn copied<E>(state: &AcceptorState, files: RecoveredFiles) -> Result<Digest, Error<E>> {
    let (_, newest) = newest(state, files)?;
    let of = |snapshot: Snapshot| Digest { slot: snapshot.applied, hash: snapshot.hash };
    let nothing = Digest { slot: Slot(0), hash: Rolling::default().value() };
    Ok(newest.map_or(nothing, |(snapshot, _)| of(snapshot)))
}

/// Returns the archive, and the newest copy that belongs to it.
fn newest<E>(state: &AcceptorState, files: RecoveredFiles) -> Result<Found, Error<E>> {
    let mut archive = Archive::on(files.shelf);
    let newest = files.snapshots.into_iter().find_map(|(_, bytes)| {
        let snapshot = codec::decode::<Snapshot>(&bytes).ok()?;
        Some((snapshot, bytes))
    });
    let extent = newest.as_ref().map_or(Extent::default(), |(snapshot, _)| snapshot.archive);
    let is_needed = newest.as_ref().is_some_and(|(it, _)| it.applied >= state.trimmed());
    match archive.cut(extent) {
        Ok(()) => Ok((archive, newest)),
        Err(error) if is_needed => Err(error.into()),
        Err(_) => {
            archive.cut(Extent::default())?;
            Ok((archive, None))
        }
    }
}

type Found = (Archive, Option<(Snapshot, Bytes)>);

/// The size of a witness' log, and how far it may be trimmed.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Logged {
    /// The size of the decided commands in the log, in bytes.
    bytes: u64,
    /// The first slot of the log when its size was last computed.
    from: Option<Slot>,
    /// The slot up to which other nodes had snapshots when `below` was computed.
    held: Slot,
    /// The first slot that the log must keep.
    below: Slot,
}

/// The number of election timeouts in which a new witness learns of its peers' snapshots.
const TOLD_ELECTIONS: u64 = 2;

impl<W: Wal, M: StateMachine> Node<W, M> {
    pub(super) fn is_witness(&self) -> bool {
        self.replica.config().is_witness()
    }

    /// The slot up to which this node has applied commands, or has a snapshot or copy. Older
    /// snapshots are useless to this node.
    pub(super) fn reached(&self) -> Slot {
        self.executor.applied().max(self.kept())
    }

    /// Whether this node is a witness whose log exceeds its maximum size.
    #[must_use]
    pub fn is_pressed(&self) -> bool {
        let SnapshotSchedule { pace, log_limit, logged, .. } = &self.schedule;
        let slots = self.replica.decided().since(self.replica.state().trimmed());
        let is_long = slots > pace.witness_log_slots || logged.bytes > log_limit.log_bytes();
        self.is_witness() && is_long
    }

    /// Counts a decided command at a witness. Drops a running transfer, unless the log is too long.
    pub(super) fn witness_decided(&mut self, command: &Command) -> Result<(), Arc<ArchiveError>> {
        self.schedule.logged.bytes += command.weight() as u64;
        if self.is_pressed() { Ok(()) } else { self.drop_transfer() }
    }

    /// Starts a transfer if a peer has trimmed slots that this witness lacks, and no quorum covers
    /// them. A witness that has just started waits first, since its peers soon report their
    /// snapshots.
    pub(super) fn on_witness_stranded(&mut self, peer: NodeId) {
        let timing = self.replica.config().timing;
        let is_told = self.schedule.now > timing.election_ticks * TOLD_ELECTIONS;
        if is_told && self.replica.held() <= self.replica.decided() {
            self.on_stranded(peer);
        }
    }

    /// Runs the periodic work of a witness: trims the slots that others have in snapshots, except
    /// for a margin. Restarts the log above missing slots that others have in snapshots, or fetches
    /// a copy if the log is too long.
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
            && let Some(giver) = self.giver()
        {
            self.on_stranded(giver);
        }
    }

    /// Computes the size of the log after a trim, and the first slot that it must keep. Caches both
    /// results, because each needs a pass over the whole log, and ticks are frequent.
    fn weigh_log(&mut self, held: Slot) -> Slot {
        let (state, decided) = (self.replica.state(), self.replica.decided());
        let mut logged = self.schedule.logged;
        if logged.from != Some(state.trimmed()) {
            logged.from = Some(state.trimmed());
            logged.bytes = log_limit::weigh(state, state.trimmed(), decided);
        }
        if logged.held != held.min(decided) {
            logged.held = held.min(decided);
            logged.below = self.below_margin(held);
        }
        self.schedule.logged = logged;
        logged.below
    }

    /// Chooses the peer with the newest snapshot beyond this node's copy, except for the current
    /// source. If that has left for good, the next peer that reports missing slots takes its place.
    fn giver(&self) -> Option<NodeId> {
        let (reached, trimmed) = (self.reached(), self.replica.state().trimmed());
        // Each peer reports the older of its two snapshots, so a newer snapshot exists.
        let has_newer = |(_, below): &(NodeId, Slot)| *below >= reached && *below > trimmed;
        let asked = self.schedule.transfer.as_ref().map(|transfer| transfer.source());
        let others = self.replica.holders().filter(|(node, _)| Some(*node) != asked);
        others.filter(has_newer).max_by_key(|(_, below)| *below).map(|(node, _)| node)
    }
}
