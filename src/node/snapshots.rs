//! Takes snapshots, trims the log, and runs snapshot transfers to nodes that lag too far.
//!
//! This code never waits for the disk, except for buffered writes to the archive. A new snapshot is
//! a [`PendingSnapshot`] for the snapshot writer thread. That thread syncs the archive, then the
//! snapshot, and reports [`Event::Kept`]. Only then is the log trimmed, and only below the *older*
//! of the two stored snapshots, minus a margin for lagging replicas. Within its size limit, the log
//! also retains the slots that the receiver of a transfer still needs.
//!
//! [`Event::Kept`]: super::Event::Kept

use std::sync::Arc;

use bytes::Bytes;

use super::log_limit::{LOG_BYTES, LogLimit, weigh};
use super::node_message::NodeMessage;
use super::retention::Reclaim;
use super::snapshot_job::{Content, SnapshotJob};
use super::stale_state::StaleState;
use super::transfer::receivers::Receivers;
use super::transfer::{self, Load, Offered, ReceivedSnapshot, Transfer, TransferMessage};
use super::witness::WitnessLog;
use super::{Node, Output};
use crate::paxos::{Command, Envelope, Input, Message, NodeId, Observed, Observer, Slot, Wal};
use crate::rsm::executor::{CHECKPOINT_SLOTS, SnapshotTimer};
use crate::rsm::frozen::{FrozenCheckpoint, FrozenSnapshot};
use crate::rsm::{ArchiveError, Extent, Snapshot, SnapshotToken, StateMachine};
use crate::wire::client::{self, Refusal};
use crate::wire::protocol::RANGES;

/// A snapshot that is not durable yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PendingSnapshot {
    /// The first slot that the snapshot does not include.
    pub slot: Slot,
    /// The prefix of the archive that must be synced before the snapshot.
    pub archive: Extent,
    /// The encoded snapshot.
    pub bytes: Bytes,
}

/// The settings for snapshots, trims, transfers, and state comparisons between nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pace {
    /// The number of slots between snapshots; fewer if commands are large (see [`LOG_BYTES`]).
    pub snapshot_slots: u64,
    /// The number of slots to keep in the log below the older snapshot, for nodes that lag.
    pub margin_slots: u64,
    /// The bytes of snapshot or archive data per transfer message. A chunk plus one archive entry
    /// must fit into a frame. Buffered archive entries are also flushed when they exceed this size.
    pub chunk_bytes: usize,
    /// The number of slots between state hash comparisons. Must be the same on all nodes.
    pub checkpoint_slots: u64,
    /// The maximum number of slots in the log of a witness. With a longer log, the witness fetches
    /// a replica's snapshot and archive.
    pub witness_log_slots: u64,
}

/// A node's snapshot state: local snapshots, log trimming, and transfers in both directions.
#[derive(Clone, Debug)]
pub(super) struct SnapshotSchedule {
    pub(super) pace: Pace,
    pub(super) log_limit: LogLimit,
    pub(super) witness_log: WitnessLog,
    pub(super) reclaim: Reclaim,
    /// The newest durable snapshot, which other nodes can fetch.
    pub(super) offered: Option<Offered>,
    /// The snapshots that are being written to disk.
    pub(super) pending: Vec<SnapshotJob>,
    /// Whether the caller runs the jobs of the pending snapshots.
    pub(super) is_streaming: bool,
    pub(super) receivers: Receivers,
    /// The slot below which the log may be trimmed, unless a receiver needs earlier slots.
    trim_below: Slot,
    /// The remaining steps of a long trim, the last one first, and the tick of the next step.
    trim_steps: (Vec<Slot>, u64),
    pub(super) transfer: Option<Transfer>,
    pub(super) stale_state: StaleState,
    /// A received snapshot that is being persisted. Decided commands wait in `deferred` meanwhile.
    arrived: Option<ReceivedSnapshot>,
    pub(super) deferred: Vec<(Slot, Command)>,
    /// The size of the commands that were applied since the start, in bytes.
    pub(super) applied_bytes: u64,
    /// The number of ticks since the start.
    pub(super) now: u64,
}

/// The number of steps in which a long log is trimmed, and the ticks between them. A single step
/// would block the node while it frees the memory.
const TRIM_STEPS: u64 = 16;
const TRIM_STEP_TICKS: u64 = 40;

const CHUNK_BYTES: usize = 256 << 10;

/// The number of batches of archive entries that a resumed transfer recovers in one tick.
const REGAIN_BATCHES: usize = 8;

/// The number of election timeouts without a chunk before the transfer changes its source.
const SOURCE_TIMEOUT_ELECTIONS: u64 = 2;

/// The idle timeout after which a transfer's source forgets a receiver, in election timeouts.
const RECEIVER_TIMEOUT_ELECTIONS: u64 = 8;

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
            witness_log: WitnessLog::default(),
            reclaim: Reclaim::default(),
            offered: newest,
            pending: Vec::new(),
            receivers: Receivers::default(),
            trim_below: Slot(0),
            trim_steps: (Vec::new(), 0),
            is_streaming: false,
            transfer: None,
            stale_state: StaleState::default(),
            arrived: None,
            deferred: Vec::new(),
            applied_bytes: 0,
            now: 0,
        }
    }

    /// Stops offering the snapshots and trimming by them, because the store has dropped them.
    pub(super) fn forget_snapshots(&mut self) {
        self.offered = None;
        self.receivers = Receivers::default();
        self.reclaim.on_dropped();
        self.trim_below = Slot(0);
        self.trim_steps.0.clear();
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

    /// Treats even tiny snapshots as large. Call it after the size limit of the log is set.
    #[cfg(feature = "sim")]
    pub(crate) fn treat_snapshots_as_large(&mut self) {
        let SnapshotSchedule { log_limit, offered, .. } = &mut self.schedule;
        log_limit.small_bytes = 0;
        log_limit.set_snapshot_bytes(offered.as_ref().map_or(0, Offered::length));
    }

    /// Reports all later snapshots to this timer, including those of checkpoints and backups.
    pub(crate) fn time_snapshots(&mut self, timer: Arc<dyn SnapshotTimer>) {
        self.executor.time_snapshots(timer);
    }

    /// Returns the job for an [`Output::Draft`] of a [streaming](Node::open_streaming) node.
    pub(crate) fn snapshot_job(&self, snapshot: &PendingSnapshot) -> SnapshotJob {
        let job = self.schedule.pending.iter().find(|job| job.slot() == snapshot.slot);
        job.expect("a snapshot is pending until its job has run").clone()
    }

    /// Returns a checkpoint that the caller of a [streaming](Node::open_streaming) node must run.
    pub(crate) fn take_frozen_checkpoint(&mut self) -> Option<FrozenCheckpoint> {
        self.executor.take_frozen_checkpoint()
    }

    /// Initializes the log's byte count with the commands applied since the newest snapshot.
    pub(super) fn count_log(&mut self) {
        let bytes = self.schedule.offered.as_ref().map_or(0, Offered::length);
        self.schedule.log_limit.set_snapshot_bytes(bytes);
        self.count_spilled();
        let (votes, applied) =
            (self.replica.state().votes(self.durable_slot()), self.executor.applied());
        for (slot, vote) in votes.take_while(|(slot, _)| *slot < applied) {
            self.schedule.log_limit.count(slot, &vote.command);
        }
    }

    /// The slot of this node's newest durable snapshot.
    pub(super) fn durable_slot(&self) -> Slot {
        self.schedule.offered.as_ref().map(Offered::slot).unwrap_or_default()
    }

    /// Returns the first slot to retain in the log when snapshots cover all slots below `held`.
    pub(super) fn below_margin(&self, held: Slot) -> Slot {
        let SnapshotSchedule { log_limit, pace, .. } = &self.schedule;
        log_limit.margin(self.replica.state(), held, pace.margin_slots)
    }

    /// Whether a received snapshot is being installed, so that decided commands must wait.
    pub(super) fn is_installing(&self) -> bool {
        self.schedule.arrived.is_some()
    }

    /// Returns a snapshot of everything that this node has applied, for a backup.
    ///
    /// # Errors
    ///
    /// Refuses during an incoming snapshot transfer, because the archive is then ahead of the
    /// state. A witness always refuses: it has no state.
    pub fn backup(&self) -> Result<Snapshot, Refusal> {
        self.check_has_state()?;
        let mut snapshot = self.executor.snapshot();
        snapshot.clear_aging();
        Ok(snapshot)
    }

    /// Like [`backup`](Node::backup), but without a copy of a state that offers a frozen view.
    pub(crate) fn freeze(&self) -> Result<FrozenSnapshot, Refusal> {
        self.check_has_state()?;
        let mut snapshot = self.executor.freeze();
        snapshot.head.clear_aging();
        Ok(snapshot)
    }

    pub(super) fn check_has_state(&self) -> Result<(), Refusal> {
        let is_changing =
            self.schedule.transfer.is_some() || self.is_installing() || self.replica.lacks_state();
        if is_changing || self.is_witness() { Err(Refusal::Busy) } else { Ok(()) }
    }

    /// Takes a snapshot that is due, unless the previous one is still being written, or the log
    /// has grown too little for the size of the state.
    pub(super) fn take_snapshot(
        &mut self,
        outputs: &mut Vec<Output>,
    ) -> Result<(), Arc<ArchiveError>> {
        if self.schedule.pending.is_empty() && self.schedule.log_limit.has_grown(self.spills()) {
            self.schedule.log_limit.restart();
            self.executor.reset_growth();
            let (slot, archive) = (self.executor.applied(), self.executor.archive().extent());
            let base = self.executor.retention().base();
            let content = Content::Own(Box::new(self.executor.freeze()));
            self.persist_snapshot(SnapshotJob::new(slot, (base, archive), content), outputs)?;
        }
        Ok(())
    }

    fn persist_snapshot(
        &mut self,
        job: SnapshotJob,
        outputs: &mut Vec<Output>,
    ) -> Result<(), Arc<ArchiveError>> {
        self.executor.archive_mut().flush()?;
        let bytes = if self.schedule.is_streaming { Bytes::new() } else { job.run_in_memory()? };
        outputs.push(Output::Draft(PendingSnapshot {
            slot: job.slot(),
            archive: job.archive(),
            bytes,
        }));
        self.schedule.pending.push(job);
        Ok(())
    }

    /// Handles a snapshot that has become durable: installs it if received, and trims the log.
    pub(super) fn on_snapshot_durable(
        &mut self,
        slot: Slot,
        older: Option<SnapshotToken>,
        outputs: &mut Vec<Output>,
    ) -> Result<(), Arc<ArchiveError>> {
        let pending = &mut self.schedule.pending;
        if let Some(at) = pending.iter().position(|pending| pending.slot() == slot) {
            let stored = pending.swap_remove(at).stored().expect("the job has run");
            self.schedule.log_limit.set_snapshot_bytes(stored.length());
            self.schedule.reclaim.on_stored(&stored, older, self.schedule.now);
            self.schedule.offered = Some(stored);
        }
        let arrived = &mut self.schedule.arrived;
        if let Some(ReceivedSnapshot { opened, .. }) =
            arrived.take_if(|it| it.opened.head.applied == slot)
        {
            let snapshot = &opened.head;
            self.observer.hear(Observed::Installed(snapshot.applied));
            self.schedule.reclaim.on_installed(snapshot.base());
            self.persister.mark_store(snapshot.sessions.store_mark());
            if !self.is_witness() {
                opened.restore(&mut self.executor)?;
                self.schedule.log_limit.restart();
                self.replica.on_state_replaced();
            }
            self.first.push(Input::Install(snapshot.applied));
            let deferred = std::mem::take(&mut self.schedule.deferred);
            for (slot, command) in
                deferred.into_iter().filter(|(slot, _)| *slot >= snapshot.applied)
            {
                self.apply_decided(slot, command, outputs)?;
            }
        }
        if let Some(older) = older.map(SnapshotToken::slot) {
            self.first.push(Input::Hold(older));
            if !self.is_witness() {
                self.schedule.trim_below = self.below_margin(older);
                self.trim();
                self.spill.on_older_snapshot(older, self.schedule.receivers.first_needed());
            }
        }
        Ok(())
    }

    /// Trims the log as far as the snapshots allow, retaining the slots that transfer receivers
    /// need. Drops a receiver whose slots would exceed the limit for receivers.
    fn trim(&mut self) {
        let SnapshotSchedule { receivers, trim_below, log_limit, .. } = &mut self.schedule;
        let (state, decided) = (self.replica.state(), self.replica.decided());
        let fits = |first| weigh(state, first, decided) <= log_limit.receiver_bytes();
        receivers.retain(|first| first >= *trim_below || fits(first));
        let needed = receivers.first_needed().unwrap_or(*trim_below);
        let (from, below) = (state.trimmed(), needed.min(*trim_below));
        let steps = if log_limit.is_long() && from < below { TRIM_STEPS } else { 1 };
        let step = |left| Slot(below.0 - below.0.saturating_sub(from.0) / steps * left);
        self.schedule.trim_steps.0 = (0..steps).map(step).collect();
        self.step_trim();
    }

    fn step_trim(&mut self) {
        let (steps, next_at) = &mut self.schedule.trim_steps;
        self.first.extend(steps.pop().map(Input::Trim));
        *next_at = self.schedule.now + TRIM_STEP_TICKS;
    }

    /// For a catch-up request, records a snapshot receiver's position, and loads spilled commands.
    /// For an answer, records where the peer's log begins.
    pub(super) fn on_message(&mut self, envelope: &Envelope) -> Result<(), ArchiveError> {
        if let Message::CatchUp(chunk) = &envelope.message {
            self.record_trim(envelope.from, chunk);
        }
        let Message::CatchUpAsk(ask) = &envelope.message else { return Ok(()) };
        self.schedule.receivers.on_catch_up_ask(envelope.from, ask.from, self.schedule.now);
        self.load_spilled(envelope.from, ask.from)
    }

    /// Restarts the timeouts for a peer, because a part of a long message from it has arrived.
    pub(crate) fn on_partial_message(&mut self, from: NodeId) {
        self.last_contact.on_message(from);
        self.replica.on_partial_message(from);
        if let Some(transfer) = &mut self.schedule.transfer {
            transfer.on_partial_message(from, self.schedule.now);
        }
    }

    /// Advances the snapshot timers, and returns the due requests of an incoming transfer. A
    /// transfer first recovers the data received before a restart. Only a few batches are recovered
    /// per tick, because each batch is read and hashed.
    pub(super) fn tick_snapshots(&mut self, elapsed: u64) -> Result<Vec<Input>, Arc<ArchiveError>> {
        self.schedule.now += elapsed;
        if self.is_witness() {
            self.tick_witness();
        }
        self.tick_spill();
        if self.schedule.now >= self.schedule.trim_steps.1 {
            self.step_trim();
        }
        let timing = self.replica.config().timing;
        let timeout = timing.election_ticks * RECEIVER_TIMEOUT_ELECTIONS;
        if self.schedule.receivers.expire(self.schedule.now, timeout) {
            self.trim();
        }
        let SnapshotSchedule { now, transfer, arrived, .. } = &mut self.schedule;
        let Some(transfer) = transfer.as_mut().filter(|_| arrived.is_none()) else {
            return Ok(Vec::new());
        };
        if self.executor.archive().regains() {
            for _ in 0..REGAIN_BATCHES {
                self.executor.archive_mut().regain()?;
            }
            transfer.on_regained(self.executor.archive(), *now);
            return Ok(Vec::new());
        }
        transfer.resume_snapshot(*now)?;
        self.make_room()?;
        Ok(self.transfer_requests())
    }

    /// Returns the requests that an incoming transfer may send now.
    fn transfer_requests(&mut self) -> Vec<Input> {
        if self.schedule.stale_state.is_waiting(self.schedule.now) {
            return Vec::new();
        }
        let SnapshotSchedule { now, transfer: Some(transfer), .. } = &mut self.schedule else {
            return Vec::new();
        };
        let source = transfer.source();
        let has_ranges = self.peer_versions.supports(source, RANGES);
        std::iter::from_fn(|| transfer.ask(self.executor.archive(), has_ranges, *now))
            .map(|message| Input::Transfer(source, NodeMessage::TransferMessage(message).encode()))
            .collect()
    }

    /// Starts a snapshot transfer from `peer`, which has trimmed slots that this node needs. A
    /// running transfer switches to `peer` if its current source has timed out.
    pub(super) fn on_stranded(&mut self, peer: NodeId) {
        let reached = self.reached().max(self.schedule.reclaim.newest_cut_snapshot());
        let SnapshotSchedule { now, transfer, stale_state, arrived, pace, .. } = &mut self.schedule;
        let timing = self.replica.config().timing;
        match transfer {
            _ if arrived.is_some() => (),
            None => {
                let own = self.executor.archive().extent();
                let (chunk_bytes, heartbeat) = (pace.chunk_bytes, timing.heartbeat_ticks);
                *transfer = Some(Transfer::new(peer, (reached, own), chunk_bytes, heartbeat, *now));
                *stale_state = StaleState::default();
            }
            Some(transfer) => {
                transfer.switch_if_silent(
                    peer,
                    *now,
                    timing.election_ticks * SOURCE_TIMEOUT_ELECTIONS,
                );
            }
        }
    }

    /// Handles a transfer message: serves a peer's request, or stores a received chunk.
    pub(super) fn on_transfer_message(
        &mut self,
        from: NodeId,
        message: TransferMessage,
        outputs: &mut Vec<Output>,
    ) -> Result<Vec<Input>, Arc<ArchiveError>> {
        let operations = self.replica.decided().0.saturating_add(self.reads);
        let load = Load { operations, bytes: self.schedule.applied_bytes };
        // A node must not offer a snapshot without the slots that follow it.
        let first_served = self.first_served();
        let is_followed = |newest: &&Offered| newest.slot() >= first_served;
        let SnapshotSchedule { offered, receivers, pace, now, .. } = &mut self.schedule;
        receivers.retain(|first| first >= first_served);
        if let Some(newest) = offered.as_ref().filter(is_followed)
            && let offered = receivers.on_request(from, &message, newest, *now)
            && let archive = (self.executor.archive(), receivers.encoder(from, *now))
            && let Some(answer) =
                transfer::serve(&message, &offered, archive, pace.chunk_bytes, load)
        {
            // A read error shortens the answer, and the receiver would discard all that it has.
            self.executor.archive_mut().check()?;
            let answer = answer.among(self.replica.state().members_at(offered.slot()));
            return Ok(vec![Input::Transfer(from, NodeMessage::TransferMessage(answer).encode())]);
        }
        let SnapshotSchedule { now, transfer, arrived, .. } = &mut self.schedule;
        let is_asked = arrived.is_none() && !self.executor.archive().regains();
        let Some(ours) = transfer.as_mut().filter(|it| it.source() == from && is_asked) else {
            return Ok(Vec::new());
        };
        let (message, members) = message.without_members();
        match ours.take(message, self.executor.archive_mut(), *now) {
            Ok(None) => {
                self.flush_archive()?;
                self.make_room()?;
            }
            Ok(Some(whole)) => {
                let (snapshot, bytes) = (&whole.opened.head, whole.opened.bytes.clone());
                let content = Content::Received(bytes, whole.hash);
                let job = SnapshotJob::new(
                    snapshot.applied,
                    (snapshot.base(), snapshot.archive),
                    content,
                );
                self.persist_snapshot(job, outputs)?;
                self.schedule.transfer = None;
                self.schedule.arrived = Some(whole);
            }
            Err(transfer::TransferFailed) => self.drop_transfer()?,
        }
        // The members must be durable first: a restart installs the snapshot without its source.
        let members = members.map(|(since, members)| Input::Members(since, members));
        Ok(members.into_iter().chain(self.transfer_requests()).collect())
    }

    /// Aborts an incoming transfer, and discards the data received in it.
    pub(super) fn drop_transfer(&mut self) -> Result<(), Arc<ArchiveError>> {
        let Some(mut transfer) = self.schedule.transfer.take() else { return Ok(()) };
        transfer.discard_snapshot()?;
        self.executor.archive_mut().give_up(transfer.own())
    }

    /// The progress of a transfer to this node, for status reports.
    #[must_use]
    pub fn transfer(&self) -> Option<client::Transfer> {
        let transfer = self.schedule.transfer.as_ref()?;
        Some(transfer.progress(self.executor.archive(), self.schedule.now))
    }

    /// Flushes the buffered archive entries if they exceed a chunk. Returns any earlier read error.
    pub(super) fn flush_archive(&mut self) -> Result<(), Arc<ArchiveError>> {
        self.executor.archive_mut().check()?;
        let waiting = self.executor.archive().waiting_bytes();
        if waiting > self.schedule.pace.chunk_bytes as u64 {
            self.executor.archive_mut().flush()?;
        }
        Ok(())
    }
}
