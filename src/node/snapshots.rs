//! Snapshots of a node: when they are due, how far the log may be trimmed then, and how a node that
//! lags too far gets the snapshot of another.
//!
//! This code never waits for the disk, except for buffered writes to the archive. A new snapshot is
//! a [`Draft`] that goes to the snapshot writer. That thread syncs the archive, then the snapshot,
//! and reports [`Event::Kept`]. Only then is the log trimmed, and only below the *older* of the two
//! stored snapshots, minus a margin for replicas that lag. The log also keeps the slots that the
//! receiver of a transfer still needs, within its size limit.
//!
//! [`Event::Kept`]: super::Event::Kept

use std::sync::Arc;

use bytes::Bytes;

use super::log_limit::{LOG_BYTES, LogLimit, weigh};
use super::node_message::NodeMessage;
use super::transfer::receivers::Receivers;
use super::transfer::{self, Arrived, Offered, Parcel, Transfer};
use super::witness::Logged;
use super::{Node, Output};
use crate::paxos::{Command, Envelope, Input, Message, NodeId, Observed, Observer, Slot, Wal};
use crate::rsm::executor::{CHECKPOINT_SLOTS, SnapshotTimer};
use crate::rsm::{ArchiveError, Extent, Snapshot, SnapshotToken, StateMachine};
use crate::wire::client::{self, Refusal};
use crate::wire::codec;

/// A snapshot that is not durable yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Draft {
    /// The first slot that the snapshot does not include.
    pub slot: Slot,
    /// The extent of the archive that must be durable before the snapshot.
    pub archive: Extent,
    /// The encoded snapshot.
    pub bytes: Bytes,
}

/// The settings for snapshots, trims, transfers, and state comparisons between nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pace {
    /// The number of applied slots between two snapshots. Long commands cause earlier snapshots
    /// (see [`LOG_BYTES`]).
    pub snapshot_slots: u64,
    /// The number of slots to keep in the log below the older snapshot, for nodes that lag.
    pub margin_slots: u64,
    /// The size of snapshot or archive data in one message to another node, in bytes. With one more
    /// archive entry, it must fit into a frame. Buffered archive entries are written to disk when
    /// they exceed this size.
    pub chunk_bytes: usize,
    /// The number of slots between two state comparisons of the nodes. All nodes must use the same
    /// number.
    pub checkpoint_slots: u64,
    /// The maximum number of slots in the log of a witness. With a longer log, the witness fetches
    /// a replica's snapshot and archive.
    pub witness_log_slots: u64,
}

/// The snapshots of a node, and those that it sends or receives.
#[derive(Clone, Debug)]
pub(super) struct SnapshotSchedule {
    pub(super) pace: Pace,
    pub(super) log_limit: LogLimit,
    pub(super) logged: Logged,
    /// The newest durable snapshot, which other nodes can fetch.
    pub(super) offered: Option<Offered>,
    /// The snapshots that are being written to disk.
    drafted: Vec<Offered>,
    receivers: Receivers,
    /// The slot below which the log may be trimmed, unless a receiver needs earlier slots.
    trim_below: Slot,
    pub(super) transfer: Option<Transfer>,
    /// A complete snapshot from another node that is being written to disk. The field `held` has
    /// the commands that were decided meanwhile.
    arrived: Option<Arrived>,
    held: Vec<(Slot, Command)>,
    /// The number of ticks since the start.
    pub(super) now: u64,
}

const CHUNK_BYTES: usize = 256 << 10;

/// The number of election timeouts without a chunk before the transfer changes its source.
const SOURCE_TIMEOUT_ELECTIONS: u64 = 2;

/// The number of election timeouts without a request after which a source forgets a receiver.
const RECEIVER_ELECTIONS: u64 = 8;

impl Pace {
    /// No snapshots: the log keeps everything.
    pub const NEVER: Pace = Pace {
        snapshot_slots: u64::MAX,
        margin_slots: 0,
        chunk_bytes: CHUNK_BYTES,
        checkpoint_slots: CHECKPOINT_SLOTS,
        witness_log_slots: u64::MAX,
    };
}

impl Default for Pace {
    fn default() -> Pace {
        Pace {
            snapshot_slots: 10_000,
            margin_slots: 10_000,
            witness_log_slots: 100_000,
            ..Pace::NEVER
        }
    }
}

impl SnapshotSchedule {
    pub(super) fn new(pace: Pace, newest: Option<Offered>) -> SnapshotSchedule {
        // A node without snapshots needs the whole log.
        let log_bytes = if pace.snapshot_slots == u64::MAX { u64::MAX } else { LOG_BYTES };
        SnapshotSchedule {
            pace,
            log_limit: LogLimit::new(pace, log_bytes),
            logged: Logged::default(),
            offered: newest,
            drafted: Vec::new(),
            receivers: Receivers::default(),
            trim_below: Slot(0),
            transfer: None,
            arrived: None,
            held: Vec::new(),
            now: 0,
        }
    }

    /// Notes how far the receiver of a snapshot has fetched the log.
    pub(super) fn note_message(&mut self, envelope: &Envelope) {
        if let Message::CatchUpAsk(ask) = &envelope.message {
            self.receivers.on_catch_up_ask(envelope.from, ask.from, self.now);
        }
    }
}

impl<W: Wal, M: StateMachine> Node<W, M> {
    /// Sets the maximum size of the commands in the log, in bytes. The default is [`LOG_BYTES`], or
    /// unlimited without snapshots. Call it before the first event, and with the same value on all
    /// nodes, so that they take their snapshots at the same slots.
    pub fn keep_log_within(&mut self, log_bytes: u64) {
        self.schedule.log_limit = LogLimit::new(self.schedule.pace, log_bytes);
        self.count_log();
    }

    /// Reports all later snapshots to this timer, including those of checkpoints and backups.
    pub(crate) fn time_snapshots(&mut self, timer: Arc<dyn SnapshotTimer>) {
        self.executor.time_snapshots(timer);
    }

    /// Counts the commands that a starting node has applied since its newest snapshot.
    pub(super) fn count_log(&mut self) {
        let (votes, applied) = (self.replica.state().votes(self.kept()), self.executor.applied());
        for (slot, vote) in votes.take_while(|(slot, _)| *slot < applied) {
            self.schedule.log_limit.count(slot, &vote.command);
        }
    }

    /// The slot of this node's newest durable snapshot.
    pub(super) fn kept(&self) -> Slot {
        self.schedule.offered.as_ref().map(Offered::slot).unwrap_or_default()
    }

    /// The first slot that the log must keep once snapshots cover all slots below `held`.
    pub(super) fn below_margin(&self, held: Slot) -> Slot {
        let SnapshotSchedule { log_limit, pace, .. } = &self.schedule;
        log_limit.margin(self.replica.state(), held, pace.margin_slots)
    }

    /// Applies a decided command, or holds it back while another node's snapshot is installed.
    pub(super) fn take_decided(
        &mut self,
        slot: Slot,
        command: Command,
        outputs: &mut Vec<Output>,
    ) -> Result<(), Arc<ArchiveError>> {
        if self.is_witness() {
            return self.witness_decided(&command);
        }
        if self.holds_back() {
            self.schedule.held.push((slot, command));
            return Ok(());
        }
        self.drop_transfer()?;
        self.apply_slot(slot, &command, outputs);
        if self.schedule.log_limit.count(slot, &command) {
            self.draft(outputs)?;
        }
        Ok(())
    }

    /// Whether decided commands wait for a snapshot that is being installed.
    pub(super) fn holds_back(&self) -> bool {
        self.schedule.arrived.is_some()
    }

    /// Returns a snapshot of everything that this node has applied, for a backup.
    ///
    /// # Errors
    ///
    /// Refuses while the node gets the snapshot of another, since its archive is then ahead of its
    /// state. A witness always refuses: it has no state.
    pub fn backup(&self) -> Result<Snapshot, Refusal> {
        let is_changing = self.schedule.transfer.is_some() || self.holds_back();
        if is_changing || self.is_witness() {
            return Err(Refusal::Busy);
        }
        Ok(self.executor.snapshot())
    }

    /// Takes a snapshot, unless the previous one is still being written.
    fn draft(&mut self, outputs: &mut Vec<Output>) -> Result<(), Arc<ArchiveError>> {
        if self.schedule.drafted.is_empty() {
            let snapshot = self.executor.snapshot();
            let bytes = Bytes::from(codec::encode(&snapshot));
            self.send_draft(&snapshot, bytes, outputs)?;
        }
        Ok(())
    }

    fn send_draft(
        &mut self,
        snapshot: &Snapshot,
        bytes: Bytes,
        outputs: &mut Vec<Output>,
    ) -> Result<(), Arc<ArchiveError>> {
        self.executor.archive_mut().flush()?;
        self.schedule.drafted.push(Offered::new(snapshot, bytes.clone()));
        outputs.push(Output::Draft(Draft {
            slot: snapshot.applied,
            archive: snapshot.archive,
            bytes,
        }));
        Ok(())
    }

    /// Handles the report that a draft is durable. `older` is the snapshot before it, if any.
    pub(super) fn on_kept(
        &mut self,
        slot: Slot,
        older: Option<SnapshotToken>,
        outputs: &mut Vec<Output>,
    ) -> Result<(), Arc<ArchiveError>> {
        let drafted = &mut self.schedule.drafted;
        if let Some(at) = drafted.iter().position(|drafted| drafted.slot() == slot) {
            self.schedule.offered = Some(drafted.swap_remove(at));
        }
        let arrived = &mut self.schedule.arrived;
        if let Some(Arrived { snapshot, .. }) = arrived.take_if(|it| it.snapshot.applied == slot) {
            self.observer.hear(Observed::Installed(snapshot.applied));
            if !self.is_witness() {
                self.executor.try_restore(&snapshot)?;
                self.schedule.log_limit.restart();
                self.replica.note_replaced();
            }
            self.first.push(Input::Install(snapshot.applied));
            let held = std::mem::take(&mut self.schedule.held);
            for (slot, command) in held.into_iter().filter(|(slot, _)| *slot >= snapshot.applied) {
                self.take_decided(slot, command, outputs)?;
            }
        }
        if let Some(older) = older.map(SnapshotToken::slot) {
            self.first.push(Input::Hold(older));
            if !self.is_witness() {
                self.schedule.trim_below = self.below_margin(older);
                self.trim();
            }
        }
        Ok(())
    }

    /// Trims the log as far as the snapshots and the receivers allow. A quarter of the size limit
    /// stays free for the commands until the next snapshot.
    fn trim(&mut self) {
        let SnapshotSchedule { receivers, trim_below, log_limit, .. } = &mut self.schedule;
        let (state, decided) = (self.replica.state(), self.replica.decided());
        let fits = |first| weigh(state, first, decided) <= log_limit.log_bytes() / 4 * 3;
        receivers.retain(|first| first >= *trim_below || fits(first));
        let needed = receivers.first_needed().unwrap_or(*trim_below);
        self.first.push(Input::Trim(needed.min(*trim_below)));
    }

    /// Notes that a part of a message from this peer has arrived. Timeouts that wait for the peer
    /// restart.
    pub(crate) fn note_receiving(&mut self, from: NodeId) {
        self.last_contact.hear(from);
        self.replica.note_receiving(from);
        if let Some(transfer) = &mut self.schedule.transfer {
            transfer.note_receiving(from, self.schedule.now);
        }
    }

    /// Advances the time and returns the next request of a transfer. The transfer first recovers
    /// archive entries from an earlier run, one piece for each tick, because each piece is read and
    /// synced.
    pub(super) fn tick_snapshots(
        &mut self,
        elapsed: u64,
    ) -> Result<Option<Input>, Arc<ArchiveError>> {
        self.schedule.now += elapsed;
        if self.is_witness() {
            self.tick_witness();
        }
        let timing = self.replica.config().timing;
        let timeout = timing.election_ticks * RECEIVER_ELECTIONS;
        if self.schedule.receivers.expire(self.schedule.now, timeout) {
            self.trim();
        }
        let SnapshotSchedule { now, transfer, arrived, .. } = &mut self.schedule;
        let Some(transfer) = transfer.as_mut().filter(|_| arrived.is_none()) else {
            return Ok(None);
        };
        if self.executor.archive().regains() {
            self.executor.archive_mut().regain()?;
            transfer.note_regained(self.executor.archive(), *now);
            return Ok(None);
        }
        let asked = transfer.ask(self.executor.archive(), *now, timing.heartbeat_ticks);
        Ok(asked
            .map(|parcel| Input::Transfer(transfer.source(), NodeMessage::Parcel(parcel).encode())))
    }

    /// Starts a transfer from this peer, because the missing slots exist only in snapshots. A
    /// running transfer changes to this peer if its source has been silent for too long.
    pub(super) fn on_stranded(&mut self, peer: NodeId) {
        let reached = self.reached();
        let SnapshotSchedule { now, transfer, arrived, .. } = &mut self.schedule;
        let timing = self.replica.config().timing;
        match transfer {
            _ if arrived.is_some() => (),
            None => {
                let own = self.executor.archive().extent();
                *transfer = Some(Transfer::new(peer, reached, own, *now));
            }
            Some(transfer) => {
                transfer.consider(peer, *now, timing.election_ticks * SOURCE_TIMEOUT_ELECTIONS);
            }
        }
    }

    /// Handles a transfer message: answers a request, or uses an answer.
    pub(super) fn on_parcel(
        &mut self,
        from: NodeId,
        parcel: Parcel,
        outputs: &mut Vec<Output>,
    ) -> Result<Option<Input>, Arc<ArchiveError>> {
        // A copy is useless if the witness has trimmed the slots that follow it.
        let is_followed = |newest: &&Offered| newest.slot() >= self.replica.state().trimmed();
        let SnapshotSchedule { offered, receivers, pace, now, .. } = &mut self.schedule;
        receivers.retain(|first| first >= self.replica.state().trimmed());
        if let Some(newest) = offered.as_ref().filter(is_followed)
            && let offered = receivers.on_request(from, &parcel, newest, *now)
            && let Some(answer) =
                transfer::serve(&parcel, &offered, self.executor.archive(), pace.chunk_bytes)
        {
            let answer = answer.among(self.replica.state().members_at(offered.slot()));
            return Ok(Some(Input::Transfer(from, NodeMessage::Parcel(answer).encode())));
        }
        let SnapshotSchedule { now, transfer, arrived, .. } = &mut self.schedule;
        let is_asked = arrived.is_none() && !self.executor.archive().regains();
        let Some(ours) = transfer.as_mut().filter(|it| it.source() == from && is_asked) else {
            return Ok(None);
        };
        let (parcel, members) = parcel.without_members();
        match ours.take(parcel, self.executor.archive_mut(), *now) {
            Ok(None) => self.flush_archive()?,
            Ok(Some(whole)) => {
                self.send_draft(&whole.snapshot, whole.bytes.clone(), outputs)?;
                self.schedule.transfer = None;
                self.schedule.arrived = Some(whole);
            }
            Err(transfer::Useless) => self.drop_transfer()?,
        }
        // These must be on disk before the snapshot is. A restart installs it without its giver.
        Ok(members.map(|(since, members)| Input::Members(since, members)))
    }

    /// Discards a transfer and the archive entries that it brought.
    pub(super) fn drop_transfer(&mut self) -> Result<(), Arc<ArchiveError>> {
        match self.schedule.transfer.take() {
            Some(transfer) => self.executor.archive_mut().give_up(transfer.own()),
            None => Ok(()),
        }
    }

    /// The progress of a transfer to this node, for status reports.
    #[must_use]
    pub fn transfer(&self) -> Option<client::Transfer> {
        let transfer = self.schedule.transfer.as_ref()?;
        Some(transfer.progress(self.executor.archive(), self.schedule.now))
    }

    /// Writes the buffered archive entries to disk if there are many. Returns any earlier error.
    pub(super) fn flush_archive(&mut self) -> Result<(), Arc<ArchiveError>> {
        self.executor.archive_mut().check()?;
        let waiting = self.executor.archive().waiting_bytes();
        if waiting > self.schedule.pace.chunk_bytes as u64 {
            self.executor.archive_mut().flush()?;
        }
        Ok(())
    }
}
