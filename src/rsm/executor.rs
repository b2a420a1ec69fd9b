//! The executor: applies the decided commands in slot order, each exactly once.
//!
//! The executor keeps a rolling hash over commands and replies. This hash is cheap, but misses
//! state that no reply has shown yet. So at each *checkpoint*, after a fixed number of slots, the
//! executor also hashes the service's state and the archive, and nodes compare the results.
//! Sessions are not hashed: they may be large, and their effects appear in the other parts.
//!
//! A large state with a frozen view and without a hash of its own is hashed at fewer checkpoints,
//! and on another thread. Its size selects those checkpoints, so all nodes select the same. Their
//! hashes arrive late, and are therefore not part of any snapshot.

use std::sync::Arc;

use bytes::Bytes;

use super::archive::Archive;
use super::archive_store::{ArchiveError, Extent};
use super::call::Call;
use super::frozen::{self, FrozenCheckpoint, FrozenSnapshot, FrozenState, Read};
use super::hash::Rolling;
use super::limits::Shortage;
use super::machine::{Context, Notice, StateMachine};
use super::retention::{Causes, LogTime};
use super::sessions::{Outcome, Sessions};
use super::snapshot::Snapshot;
use super::{retention, versions};
use crate::paxos::{ClientId, Command, Digest, Request, RequestNumber, Slot, StoreMark};

/// A state machine with its sessions and its archive, and the number of slots applied.
#[derive(Clone, Debug)]
pub struct Executor<M> {
    machine: M,
    archive: Archive,
    sessions: Sessions,
    applied: Slot,
    /// The log time: the highest timestamp applied since log time was last set back.
    time_ms: u64,
    hash: Rolling,
    checkpoint_slots: u64,
    checkpoint: Option<Digest>,
    /// The checkpoints passed since the last call of `take_checkpoints`.
    passed: Vec<Digest>,
    /// Whether the caller runs the frozen checkpoints, and not the executor itself.
    defers_hashes: bool,
    /// The frozen checkpoint whose hash is awaited, and whether the caller has taken it.
    hashing: Option<(FrozenCheckpoint, bool)>,
    timer: Option<Arc<dyn SnapshotTimer>>,
    /// The size of the frozen view at the node's last snapshot, taken or restored.
    base_size: u64,
    /// The causes of the cuts since the last call of `take_cut_causes`.
    cut_causes: Causes,
}

/// Measures the time that snapshots take, since the executor has no clock.
pub(crate) trait SnapshotTimer: std::fmt::Debug + Send + Sync {
    fn start(&self);

    /// Marks the end of a snapshot, in which the service's state has this size.
    fn stop(&self, bytes: usize);
}

/// The result of applying a slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    /// The effect of the slot's command.
    pub fate: SlotEffect,
    /// The notices that the state machine sent to sessions.
    pub notices: Vec<Notice>,
}

/// The effect of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SlotEffect {
    /// The command has no effect that a client waits for.
    Nothing,
    /// The command was a client's request.
    Request {
        /// The client that sent the request.
        client: ClientId,
        /// The number of the request.
        number: RequestNumber,
        /// The outcome of the request.
        outcome: Outcome,
    },
    /// The session of this client is over, now or since an earlier slot.
    Ended(ClientId),
}

/// The default number of slots from one checkpoint to the next.
pub const CHECKPOINT_SLOTS: u64 = 1000;

/// The bytes of a frozen state that are hashed for each slot of the log, at most.
const HASHED_BYTES_PER_SLOT: u64 = 1 << 10;

impl<M: StateMachine> Executor<M> {
    /// An executor that has applied nothing, with an archive in memory.
    pub fn new(machine: M) -> Executor<M> {
        Executor::on(machine, Archive::default())
    }

    /// An executor that has applied nothing, with the given archive. The archive must be empty, or
    /// be cut by a following [`restore`](Executor::restore).
    pub fn on(machine: M, archive: Archive) -> Executor<M> {
        Executor {
            machine,
            archive,
            sessions: Sessions::default(),
            applied: Slot(0),
            time_ms: 0,
            hash: Rolling::default(),
            checkpoint_slots: CHECKPOINT_SLOTS,
            checkpoint: None,
            passed: Vec::new(),
            defers_hashes: false,
            base_size: 0,
            cut_causes: Causes::default(),
            hashing: None,
            timer: None,
        }
    }

    /// Sets the number of slots between checkpoints, which must be the same on all nodes.
    #[must_use]
    pub fn with_checkpoints(self, checkpoint_slots: u64) -> Executor<M> {
        Executor { checkpoint_slots, ..self }
    }

    /// Reports all later snapshots to this timer, including those of checkpoints.
    pub(crate) fn time_snapshots(&mut self, timer: Arc<dyn SnapshotTimer>) {
        self.timer = Some(timer);
    }

    /// Leaves the hashing of large states to the caller of
    /// [`take_frozen_checkpoint`](Executor::take_frozen_checkpoint).
    pub(crate) fn defer_hashes(&mut self) {
        self.defers_hashes = true;
    }

    /// Replaces the request's command by the result of [`StateMachine::admit`].
    pub(crate) fn admit(&self, request: Request) -> Request {
        let call = self.call("admit").by(request.client);
        Request { body: call.run(|| self.machine.admit(&request.body)), ..request }
    }

    /// Applies the command of the next slot and returns the result.
    ///
    /// # Panics
    ///
    /// If `slot` is out of order, if the command activates a version that the state machine does
    /// not know, or if the state machine panics. The executor is then unusable.
    pub fn apply(&mut self, slot: Slot, command: &Command) -> Applied {
        assert_eq!(slot, self.applied, "R2: commands are applied in slot order, without a gap");
        let Executor { machine, archive, sessions, time_ms, hash, .. } = self;
        hash_head(hash, slot, command);
        let body = command.request().map(|request| request.body.clone()).unwrap_or_default();
        let applied = archive.hashing(hash, body, |archive| {
            Self::execute(machine, sessions, time_ms, Context::new(slot, archive), command)
        });
        self.retain(slot, command);
        self.applied = slot.next();
        self.hash_result(&applied);
        applied
    }

    /// Cuts the history as far as the command or the policy demands.
    fn retain(&mut self, slot: Slot, command: &Command) {
        let retention = &mut self.sessions.extras.retention;
        let now = LogTime::after(command, self.time_ms);
        self.cut_causes.add(retention.step(command.retain_order(), slot, now, &self.archive));
        let first = retention.first();
        if first != self.archive.first() {
            Call::of("cut").at(slot).run(|| self.machine.cut(first, &self.archive));
            self.archive.set_first(first);
            self.hash.mix(&first.0.to_le_bytes());
        }
    }

    /// Removes and returns the causes of the cuts since the last call.
    pub(crate) fn take_cut_causes(&mut self) -> Causes {
        std::mem::take(&mut self.cut_causes)
    }

    fn execute(
        machine: &mut M,
        sessions: &mut Sessions,
        time_ms: &mut u64,
        mut context: Context<'_>,
        command: &Command,
    ) -> Applied {
        let slot = context.at;
        if let Command::RequestAfter(left, _) = command {
            sessions.forget(slot, left);
        }
        let effect = match command {
            Command::Noop | Command::Members(_) | Command::Retain(_) => SlotEffect::Nothing,
            Command::Activate(version) => {
                sessions.activations.apply(machine, slot, *version);
                SlotEffect::Nothing
            }
            Command::Request(request) | Command::RequestAfter(_, request) => {
                let (client, number) = (request.client, request.number);
                *time_ms = request.time_ms.max(*time_ms);
                (context.session, context.time_ms) = (client, *time_ms);
                let outcome = sessions.apply(slot, request, |ttl_ms| {
                    context.ttl_ms = ttl_ms;
                    if let Some(shortage) = Shortage::of_stand_in(&request.body) {
                        return shortage.stand_in();
                    }
                    let call = Call::of("apply").at(slot).by(client);
                    Bytes::from(call.run(|| machine.apply(&mut context, &request.body)))
                });
                SlotEffect::Request { client, number, outcome }
            }
            Command::End(client) => {
                if let Some(ttl_ms) = sessions.end(slot, *client) {
                    (context.session, context.ttl_ms, context.time_ms) =
                        (*client, ttl_ms, *time_ms);
                    Call::of("end").at(slot).by(*client).run(|| machine.end(&mut context));
                }
                SlotEffect::Ended(*client)
            }
            Command::SetTime(to_ms) => {
                set_time_back(machine, time_ms, *to_ms);
                SlotEffect::Nothing
            }
            Command::TimeCheck(check) => {
                let measured_ms = sessions.extras.retention.check_time(check, slot, *time_ms);
                *time_ms = check.time_ms.max(*time_ms);
                Call::of("elapse").at(slot).run(|| machine.elapse(measured_ms));
                SlotEffect::Nothing
            }
            Command::Wake(at_ms) => {
                *time_ms = (*at_ms).max(*time_ms);
                context.time_ms = *time_ms;
                Call::of("wake").at(slot).run(|| machine.wake(&mut context));
                SlotEffect::Nothing
            }
        };
        Applied { fate: effect, notices: context.into_notices() }
    }

    /// A snapshot of everything applied.
    #[must_use]
    pub fn snapshot(&self) -> Snapshot {
        self.with_machine_snapshot(|machine| self.snapshot_with(machine))
    }

    /// Like [`snapshot`](Executor::snapshot), with a view of the service's state if it offers one.
    pub(crate) fn freeze(&self) -> FrozenSnapshot {
        match self.frozen_state() {
            None => FrozenSnapshot { head: self.snapshot(), state: None },
            state => FrozenSnapshot { head: self.snapshot_with(Vec::new()), state },
        }
    }

    fn snapshot_with(&self, machine: Vec<u8>) -> Snapshot {
        Snapshot {
            applied: self.applied,
            time_ms: self.time_ms,
            hash: self.hash.value(),
            checkpoint: self.checkpoint,
            archive: self.archive.extent(),
            sessions: self.sessions.clone(),
            machine: Bytes::from(machine),
        }
    }

    pub(super) fn frozen_state(&self) -> Option<Box<dyn FrozenState>> {
        self.call("freeze").run(|| self.machine.freeze())
    }

    /// The size of the service's frozen view, if it offers one.
    pub(super) fn view_size(&self) -> Option<u64> {
        self.frozen_state().map(|view| self.call("size").run(|| view.size()))
    }

    /// The bytes by which a state with a frozen view has grown since the last restore or
    /// [`reset_growth`](Executor::reset_growth).
    pub(crate) fn growth(&self) -> u64 {
        self.view_size().unwrap_or(0).saturating_sub(self.base_size)
    }

    pub(crate) fn reset_growth(&mut self) {
        self.base_size = self.view_size().unwrap_or(0);
    }

    /// Restores a snapshot. The archive must already hold the entries that the snapshot covers.
    ///
    /// The executor adopts the snapshot's last checkpoint. If the snapshot was taken exactly at a
    /// checkpoint, the hash is recomputed from the restored state.
    ///
    /// # Panics
    ///
    /// If the service cannot read its state in the snapshot.
    pub fn restore(&mut self, snapshot: &Snapshot) {
        self.try_restore(snapshot).expect("a snapshot of this service");
    }

    /// Like [`restore`](Executor::restore), but returns an error instead of panicking. After an
    /// error, the executor must not be used any more.
    pub(crate) fn try_restore(&mut self, snapshot: &Snapshot) -> Result<(), ArchiveError> {
        self.restore_state(snapshot, &mut &snapshot.machine[..])
            .map_err(|why| ArchiveError::unreadable(snapshot.applied, &why))
    }

    /// Like [`try_restore`](Executor::try_restore), with the service's own reason as the error. The
    /// stream replaces the snapshot's field `machine`.
    pub(crate) fn restore_state(
        &mut self,
        snapshot: &Snapshot,
        machine: &mut dyn Read,
    ) -> Result<(), String> {
        let (from, to) = (self.version(), snapshot.sessions.activations.active());
        versions::advance(&mut self.machine, from, to)?;
        let call = Call::of("try_restore").at(snapshot.applied);
        call.run(|| self.machine.restore_from(machine))?;
        self.reset_growth();
        self.sessions = snapshot.sessions.clone();
        self.archive.set_first(self.retention().first());
        (self.applied, self.time_ms) = (snapshot.applied, snapshot.time_ms);
        self.hash = Rolling::from_value(snapshot.hash);
        (self.checkpoint, self.hashing) = (snapshot.checkpoint, None);
        self.passed.clear();
        if self.is_checkpoint() {
            self.pass_checkpoint(snapshot.archive);
        } else {
            self.passed.extend(self.checkpoint);
        }
        Ok(())
    }

    /// Answers a query from the current state.
    #[must_use]
    pub fn query(&self, query: &[u8]) -> Bytes {
        Bytes::from(self.call("query").run(|| self.machine.query(query, &self.archive)))
    }

    /// Returns an archive entry as subscribers get it.
    pub(crate) fn shown(&self, slot: Slot, entry: Bytes) -> Bytes {
        Call::of("shown").at(slot).run(|| self.machine.shown(slot, entry))
    }

    /// The next deadline of the service, or of a history without time checks, in log time.
    pub(crate) fn deadline(&self) -> Option<u64> {
        let own = self.call("deadline").run(|| self.machine.deadline());
        own.into_iter().chain(self.retention().deadline()).min()
    }

    /// The first version of the service that needs time checks, if there is one.
    pub(crate) fn elapses_from(&self) -> Option<u32> {
        self.call("elapses_from").run(|| self.machine.elapses_from())
    }

    fn is_elapsing(&self) -> bool {
        self.elapses_from().is_some_and(|version| version <= self.version())
    }

    /// Whether the service has rows that expire by measured time.
    pub(crate) fn has_expiring_rows(&self) -> bool {
        self.is_elapsing() && self.call("expiring_rows").run(|| self.machine.expiring_rows()) > 0
    }

    /// Whether the state is one that only members with time checks can follow.
    pub(crate) fn needs_time_checks(&self) -> bool {
        self.retention().is_aging() || self.is_elapsing()
    }

    /// The service's own hash of its state, if it keeps one.
    pub(super) fn state_hash(&self) -> Option<u64> {
        self.call("state_hash").run(|| self.machine.state_hash())
    }

    /// The next slot to apply; all earlier slots are applied.
    #[must_use]
    pub fn applied(&self) -> Slot {
        self.applied
    }

    /// The log time, in milliseconds since 1970.
    pub(crate) fn time_ms(&self) -> u64 {
        self.time_ms
    }

    /// The rolling hash over all commands and replies.
    #[must_use]
    pub fn digest(&self) -> Digest {
        Digest { slot: self.applied, hash: self.hash.value() }
    }

    /// The hash of the whole state at the last checkpoint, except those of a large frozen state.
    #[must_use]
    pub fn checkpoint(&self) -> Option<Digest> {
        self.checkpoint
    }

    /// Removes and returns the checkpoints passed since the last call, in ascending order.
    pub fn take_checkpoints(&mut self) -> Vec<Digest> {
        if let Some(late) = self.hashing.as_ref().and_then(|(it, _)| it.digest()) {
            self.hashing = None;
            self.passed.insert(self.passed.partition_point(|it| it.slot < late.slot), late);
        }
        std::mem::take(&mut self.passed)
    }

    /// Returns a checkpoint for the caller to run, once. No other begins until it has run.
    pub(crate) fn take_frozen_checkpoint(&mut self) -> Option<FrozenCheckpoint> {
        let (checkpoint, is_taken) = self.hashing.as_mut()?;
        (!std::mem::replace(is_taken, true)).then(|| checkpoint.clone())
    }

    /// The sessions of all clients.
    #[must_use]
    pub fn sessions(&self) -> &Sessions {
        &self.sessions
    }

    /// Whether the cluster has used a command of the log that releases before 0.4.0 cannot follow.
    pub(crate) fn is_extended(&self) -> bool {
        self.sessions.is_extended()
    }

    /// The mark that a store needs for this state, so that no earlier release calls it damaged.
    pub(crate) fn store_mark(&self) -> StoreMark {
        self.sessions.store_mark()
    }

    /// Whether the log has activated any version of the service.
    pub(crate) fn has_activations(&self) -> bool {
        self.sessions.activations.has_any()
    }

    /// The archive of the service.
    #[must_use]
    pub fn archive(&self) -> &Archive {
        &self.archive
    }

    /// Mutable access to the archive, so that the node can flush, truncate and extend it.
    pub fn archive_mut(&mut self) -> &mut Archive {
        &mut self.archive
    }

    /// The state machine.
    #[must_use]
    pub fn machine(&self) -> &M {
        &self.machine
    }

    /// Describes a call of the state machine between two slots.
    fn call(&self, method: &'static str) -> Call {
        Call::of(method).at(self.applied)
    }

    /// Takes the service's snapshot and passes it to `then`, timing both steps together.
    fn with_machine_snapshot<T>(&self, then: impl FnOnce(Vec<u8>) -> T) -> T {
        self.timer.iter().for_each(|timer| timer.start());
        let machine = self.call("snapshot").run(|| self.machine.snapshot());
        let bytes = machine.len();
        let result = then(machine);
        self.timer.iter().for_each(|timer| timer.stop(bytes));
        result
    }

    fn hash_result(&mut self, applied: &Applied) {
        let hash = &mut self.hash;
        if let SlotEffect::Request { outcome: Outcome::Applied(_, reply), .. } = &applied.fate {
            hash.mix(reply);
        }
        for Notice { session, body } in &applied.notices {
            hash.mix(&session.0.to_le_bytes());
            hash.mix(body);
        }
        if self.is_checkpoint() {
            self.pass_checkpoint(self.archive.extent());
        }
    }

    fn is_checkpoint(&self) -> bool {
        self.applied.0 > 0 && self.applied.0.is_multiple_of(self.checkpoint_slots)
    }

    /// Returns the hash of the current state as a checkpoint would have it. A large frozen state is
    /// hashed only when the result is run.
    pub(crate) fn hash_state(&self) -> FrozenCheckpoint {
        let archive = self.archive.extent();
        match self.large_state() {
            Some((state, _)) => FrozenCheckpoint::new(self.applied, self.hash, archive, state),
            None => FrozenCheckpoint::done(self.state(archive)),
        }
    }

    fn pass_checkpoint(&mut self, archive: Extent) {
        let Some((state, stride)) = self.large_state() else {
            self.checkpoint = Some(self.state(archive));
            return self.passed.extend(self.checkpoint);
        };
        if (self.applied.0 / self.checkpoint_slots).is_multiple_of(stride) {
            self.begin_hashing(FrozenCheckpoint::new(self.applied, self.hash, archive, state));
        }
    }

    /// The hash of everything: commands, replies, the service's state and the archive.
    fn state(&self, archive: Extent) -> Digest {
        let mut hash = self.hash;
        match self.state_hash() {
            Some(own) => hash.mix(&own.to_le_bytes()),
            None => self.with_machine_snapshot(|machine| {
                hash.mix(&(machine.len() as u64).to_le_bytes());
                hash.mix(&machine);
            }),
        }
        frozen::digest(self.applied, hash, archive)
    }

    /// Returns a view of a state that is too large to hash at each checkpoint, and the number of
    /// checkpoints from one of its hashes to the next. That number is a power of two, so nodes
    /// whose sizes differ still share checkpoints.
    fn large_state(&self) -> Option<(Box<dyn FrozenState>, u64)> {
        let state = self.state_hash().map_or_else(|| self.frozen_state(), |_| None)?;
        let size = self.call("size").run(|| state.size());
        let stride = size.div_ceil(self.checkpoint_slots.saturating_mul(HASHED_BYTES_PER_SLOT));
        (stride > 1).then(|| (state, stride.next_power_of_two()))
    }

    fn begin_hashing(&mut self, checkpoint: FrozenCheckpoint) {
        if self.defers_hashes {
            self.hashing.get_or_insert((checkpoint, false));
        } else {
            checkpoint.run().unwrap_or_else(|error| panic!("{error}"));
            self.passed.extend(checkpoint.digest());
        }
    }
}

/// Sets the log time `time_ms` back to `to_ms`, unless that is later.
fn set_time_back(machine: &mut impl StateMachine, time_ms: &mut u64, to_ms: u64) {
    if to_ms < *time_ms {
        Call::of("set_time_back").run(|| machine.set_time_back(*time_ms, to_ms));
        *time_ms = to_ms;
    }
}

/// Hashes a slot number and its command, except for the body of a request.
fn hash_head(hash: &mut Rolling, slot: Slot, command: &Command) {
    hash.mix(&slot.0.to_le_bytes());
    match command {
        Command::Noop | Command::Request(_) => (),
        Command::End(client) => hash.mix(&client.0.to_le_bytes()),
        Command::Wake(at_ms) | Command::SetTime(at_ms) => hash.mix(&at_ms.to_le_bytes()),
        Command::Members(members) => hash.mix(&members.number.to_le_bytes()),
        Command::Activate(version) => hash.mix(&version.to_le_bytes()),
        Command::Retain(order) => hash.mix(&retention::hash(order).to_le_bytes()),
        Command::TimeCheck(check) => {
            let order = check.order.as_ref().map_or(0, retention::hash);
            for number in [check.time_ms, check.elapsed_ms, order] {
                hash.mix(&number.to_le_bytes());
            }
        }
        Command::RequestAfter(left, _) => {
            left.iter().for_each(|client| hash.mix(&client.0.to_le_bytes()));
        }
    }
    if let Some(request) = command.request() {
        hash.mix(&request.client.0.to_le_bytes());
        hash.mix(&request.number.0.to_le_bytes());
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;

    /// A state machine whose replies reveal nothing about its state.
    #[derive(Default)]
    struct Silent {
        held: u8,
        archives: bool,
        hashes: bool,
    }

    impl StateMachine for Silent {
        fn apply(&mut self, context: &mut Context<'_>, command: &[u8]) -> Vec<u8> {
            if self.archives {
                context.archive.append(context.at, Bytes::from(vec![self.held]));
            }
            self.held = self.held.wrapping_add(command.len() as u8);
            Vec::new()
        }

        fn query(&self, _query: &[u8], _archive: &Archive) -> Vec<u8> {
            Vec::new()
        }

        fn snapshot(&self) -> Vec<u8> {
            if self.archives { Vec::new() } else { vec![self.held] }
        }

        fn state_hash(&self) -> Option<u64> {
            self.hashes.then_some(self.held.into())
        }

        fn restore(&mut self, snapshot: &[u8]) {
            self.held = snapshot.first().copied().unwrap_or(0);
        }
    }

    fn executor(held: u8, archives: bool) -> Executor<Silent> {
        Executor::new(Silent { held, archives, hashes: false }).with_checkpoints(3)
    }

    fn apply(executor: &mut Executor<Silent>, slots: std::ops::Range<u64>) {
        for slot in slots {
            let request = Request {
                client: ClientId(1),
                number: RequestNumber(slot + 1),
                low_water: RequestNumber(1),
                ttl_ms: 0,
                time_ms: 0,
                body: Bytes::from_static(b"x"),
            };
            executor.apply(Slot(slot), &Command::Request(request));
        }
    }

    /// Fails if a checkpoint does not include the state machine or the archive.
    #[test]
    fn what_no_reply_shows_is_in_the_next_checkpoint() {
        for archives in [false, true] {
            let (mut one, mut other) = (executor(0, archives), executor(1, archives));
            apply(&mut one, 0..7);
            apply(&mut other, 0..7);
            assert_eq!(one.digest(), other.digest(), "replies and commands are the same");
            let (one, other) = (one.take_checkpoints(), other.take_checkpoints());
            let slots: Vec<u64> = one.iter().map(|digest| digest.slot.0).collect();
            assert_eq!(slots, [3, 6]);
            assert!(one.iter().zip(&other).all(|(one, other)| one.hash != other.hash));
        }
    }

    /// A timer that records the size of each snapshot.
    #[derive(Debug, Default)]
    struct Sizes(Mutex<Vec<usize>>);

    impl SnapshotTimer for Sizes {
        fn start(&self) {
            self.0.lock().expect("no panic").push(0);
        }

        fn stop(&self, bytes: usize) {
            *self.0.lock().expect("no panic").last_mut().expect("started") = bytes;
        }
    }

    /// Fails if a checkpoint ignores the service's own hash or takes a snapshot beside it, or if
    /// the timer misses the snapshots of checkpoints or the others.
    #[test]
    fn a_state_hash_replaces_the_snapshots_of_checkpoints() {
        let run = |held, hashes| {
            let machine = Silent { held, archives: false, hashes };
            let (mut executor, sizes) =
                (Executor::new(machine).with_checkpoints(3), Arc::default());
            executor.time_snapshots(Arc::<Sizes>::clone(&sizes));
            apply(&mut executor, 0..6);
            let snapshot = executor.snapshot();
            let timed = sizes.0.lock().expect("no panic").clone();
            executor.restore(&snapshot);
            assert_eq!(executor.checkpoint(), snapshot.checkpoint);
            (timed, snapshot.checkpoint)
        };
        assert_eq!((run(0, false).0, run(0, true).0), (vec![1, 1, 1], vec![1]));
        assert_ne!(run(0, true).1, run(1, true).1);
    }

    /// Fails if a restored executor drops the snapshot's checkpoint, or trusts it although the
    /// restored state has another hash.
    #[test]
    fn a_snapshot_brings_its_checkpoint() {
        for (end, last) in [(5, 3), (6, 6)] {
            let mut own = executor(0, false);
            apply(&mut own, 0..end);
            let checkpoint = own.checkpoint().expect("one was passed");
            assert_eq!(checkpoint.slot, Slot(last));
            let mut restored = executor(9, false);
            restored.restore(&own.snapshot());
            assert_eq!(restored.take_checkpoints(), [checkpoint]);
            apply(&mut own, end..9);
            apply(&mut restored, end..9);
            assert_eq!(restored.checkpoint(), own.checkpoint());
        }
        let mut own = executor(0, false);
        apply(&mut own, 0..6);
        let snapshot = Snapshot { machine: Bytes::from_static(&[77]), ..own.snapshot() };
        let mut restored = executor(0, false);
        restored.restore(&snapshot);
        assert_ne!(restored.checkpoint(), own.checkpoint());
    }
}
