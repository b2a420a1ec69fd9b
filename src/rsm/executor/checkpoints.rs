//! Checkpoints: hashes of the whole state, which nodes compare.
//!
//! The executor keeps a rolling hash over commands and replies. This hash is cheap, but misses
//! state that no reply has shown yet. So at each *checkpoint*, after a fixed number of slots, the
//! executor also hashes the service's state and the archive, and nodes compare the results.
//! Sessions are not hashed: they may be large, and their effects appear in the other parts.
//!
//! A large state with a frozen view and without a hash of its own is hashed at fewer checkpoints,
//! and on another thread. Its size selects those checkpoints, so all nodes select the same. Their
//! hashes arrive late, and are therefore not part of any snapshot.

use super::Executor;
use crate::paxos::Digest;
use crate::rsm::archive_store::Extent;
use crate::rsm::frozen::{self, FrozenCheckpoint, FrozenState};
use crate::rsm::machine::StateMachine;
use crate::rsm::snapshot::Snapshot;

/// The bytes of a frozen state that are hashed for each slot of the log, at most.
const HASHED_BYTES_PER_SLOT: u64 = 1 << 10;

/// The checkpoints of an executor.
#[derive(Clone, Debug)]
pub(super) struct Checkpoints {
    /// The number of slots from one checkpoint to the next, or 0 for no checkpoints.
    interval: u64,
    /// The last checkpoint that was hashed in its own slot. Snapshots store it.
    last: Option<Digest>,
    /// The checkpoints passed since the last call of `take_checkpoints`.
    passed: Vec<Digest>,
    /// Whether the caller runs the frozen checkpoints, and not the executor itself.
    defers_hashes: bool,
    pending: Option<Pending>,
}

/// A frozen checkpoint whose hash is awaited.
#[derive(Clone, Debug)]
struct Pending {
    checkpoint: FrozenCheckpoint,
    /// Whether the caller has taken the checkpoint to run it.
    is_taken: bool,
}

/// A view of a state that is too large to hash at each checkpoint.
struct LargeState {
    view: Box<dyn FrozenState>,
    /// The number of checkpoints from one of its hashes to the next.
    stride: u64,
}

impl Checkpoints {
    pub(super) fn every(interval: u64) -> Checkpoints {
        Checkpoints {
            interval,
            last: None,
            passed: Vec::new(),
            defers_hashes: false,
            pending: None,
        }
    }

    fn begin_hashing(&mut self, checkpoint: FrozenCheckpoint) {
        // Only the driver of a node runs pending checkpoints, so any other executor
        // hashes here. An error of the view becomes a panic, because `apply` cannot fail.
        if !self.defers_hashes {
            checkpoint.run().unwrap_or_else(|error| panic!("{error}"));
            self.passed.extend(checkpoint.digest());
            return;
        }
        // While a hash is under way, this checkpoint is skipped. Each view keeps old values in
        // memory, so a queue of them would grow without bound behind a slow thread.
        if self.pending.is_none() {
            self.pending = Some(Pending { checkpoint, is_taken: false });
        }
    }
}

impl<M: StateMachine> Executor<M> {
    /// Sets the number of slots between checkpoints, which must be the same on all nodes. With 0,
    /// there are none.
    #[must_use]
    pub fn with_checkpoints(mut self, checkpoint_slots: u64) -> Executor<M> {
        self.checkpoints.interval = checkpoint_slots;
        self
    }

    /// Leaves the hashing of large states to the caller of
    /// [`take_frozen_checkpoint`](Executor::take_frozen_checkpoint).
    pub(crate) fn defer_hashes(&mut self) {
        self.checkpoints.defers_hashes = true;
    }

    /// The hash of the whole state at the last checkpoint, except those of a large frozen state.
    #[must_use]
    pub fn checkpoint(&self) -> Option<Digest> {
        self.checkpoints.last
    }

    /// Removes and returns the checkpoints passed since the last call, in ascending order.
    pub fn take_checkpoints(&mut self) -> Vec<Digest> {
        let checkpoints = &mut self.checkpoints;
        if let Some(pending) = &checkpoints.pending
            && let Some(late) = pending.checkpoint.digest()
        {
            // The late hash never becomes `last`: snapshots of one slot would then depend on the
            // speed of each node.
            checkpoints.pending = None;
            // A state that has shrunk meanwhile may have passed later checkpoints already.
            let at = checkpoints.passed.partition_point(|passed| passed.slot < late.slot);
            checkpoints.passed.insert(at, late);
        }
        std::mem::take(&mut checkpoints.passed)
    }

    /// Returns a checkpoint for the caller to run, once. No other begins until it has run.
    pub(crate) fn take_frozen_checkpoint(&mut self) -> Option<FrozenCheckpoint> {
        let pending = self.checkpoints.pending.as_mut()?;
        // The event loop asks at each turn, and would otherwise queue the same job again and again.
        if pending.is_taken {
            return None;
        }
        pending.is_taken = true;
        // The original stays: it shares the result, which `take_checkpoints` collects from it.
        Some(pending.checkpoint.clone())
    }

    /// Returns the hash of the current state as a checkpoint would have it. A large frozen state is
    /// hashed only when the result is run.
    pub(crate) fn hash_state(&self) -> FrozenCheckpoint {
        let archive = self.archive.extent();
        match self.large_state() {
            Some(large) => FrozenCheckpoint::new(self.applied, self.hash, archive, large.view),
            None => FrozenCheckpoint::done(self.state_digest(archive)),
        }
    }

    /// The service's own hash of its state, if it keeps one.
    pub(in crate::rsm) fn state_hash(&self) -> Option<u64> {
        self.call("state_hash").run(|| self.machine.state_hash())
    }

    /// Whether the slots applied so far end at a checkpoint. The empty log has none.
    pub(super) fn is_checkpoint(&self) -> bool {
        self.applied.0 > 0 && self.applied.0.is_multiple_of(self.checkpoints.interval)
    }

    /// Hashes the state at a checkpoint, at which the archive has this extent.
    pub(super) fn pass_checkpoint(&mut self, archive: Extent) {
        let Some(LargeState { view, stride }) = self.large_state() else {
            let digest = self.state_digest(archive);
            self.checkpoints.last = Some(digest);
            self.checkpoints.passed.push(digest);
            return;
        };
        // The number counts from the start of the log, and not from this node's last hash, so all
        // nodes select the same checkpoints.
        let number = self.applied.0 / self.checkpoints.interval;
        if number.is_multiple_of(stride) {
            let checkpoint = FrozenCheckpoint::new(self.applied, self.hash, archive, view);
            self.checkpoints.begin_hashing(checkpoint);
        }
    }

    /// Continues the checkpoints of a snapshot, once the rest of it is restored.
    pub(super) fn restore_checkpoint(&mut self, snapshot: &Snapshot) {
        self.checkpoints.last = snapshot.checkpoint;
        // These describe the state that the snapshot has replaced.
        self.checkpoints.pending = None;
        self.checkpoints.passed.clear();
        if self.is_checkpoint() {
            // A fresh hash shows a faulty restore, which the stored hash would hide. The
            // extent is the snapshot's, since the archive may hold later entries too.
            self.pass_checkpoint(snapshot.archive);
        } else {
            // The state of that checkpoint is gone, so only the stored hash can be compared.
            self.checkpoints.passed.extend(snapshot.checkpoint);
        }
    }

    /// The hash of everything: commands, replies, the service's state and the archive.
    fn state_digest(&self, archive: Extent) -> Digest {
        let mut hash = self.hash;
        match self.state_hash() {
            // The service's own hash saves a snapshot, which would block the node.
            Some(own) => hash.mix(&own.to_le_bytes()),
            // `FrozenCheckpoint::run` must hash the same bytes, for nodes with and without views.
            None => self.with_machine_snapshot(|machine| {
                hash.mix(&(machine.len() as u64).to_le_bytes());
                hash.mix(&machine);
            }),
        }
        frozen::digest(self.applied, hash, archive)
    }

    /// Returns a view of the state, if that is too large to hash at each checkpoint.
    fn large_state(&self) -> Option<LargeState> {
        // With a hash of the service's own, a checkpoint is cheap at any size.
        if self.state_hash().is_some() {
            return None;
        }
        // Without a view, no other thread can hash the state.
        let view = self.frozen_state()?;
        let size = self.call("size").run(|| view.size());
        let bytes_per_checkpoint = self.checkpoints.interval.saturating_mul(HASHED_BYTES_PER_SLOT);
        // The interval is 0 without checkpoints, and a client can still ask for a hash.
        let stride = size.div_ceil(bytes_per_checkpoint.max(HASHED_BYTES_PER_SLOT));
        // Such a state is cheap enough to hash in its own slot, as one without a view is. Then no
        // checkpoint is skipped, and snapshots store the hash.
        if stride <= 1 {
            return None;
        }
        // With powers of two, nodes whose sizes differ still share checkpoints to compare.
        Some(LargeState { view, stride: stride.next_power_of_two() })
    }
}
