//! Takes snapshots of an executor, and restores them.

use std::sync::Arc;

use bytes::Bytes;

use super::{Executor, SnapshotTimer};
use crate::rsm::archive_store::ArchiveError;
use crate::rsm::call::Call;
use crate::rsm::frozen::{FrozenSnapshot, FrozenState, Read};
use crate::rsm::hash::Rolling;
use crate::rsm::machine::StateMachine;
use crate::rsm::snapshot::Snapshot;
use crate::rsm::versions;

impl<M: StateMachine> Executor<M> {
    /// Reports all later snapshots to this timer, including those of checkpoints.
    pub(crate) fn time_snapshots(&mut self, timer: Arc<dyn SnapshotTimer>) {
        self.timer = Some(timer);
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
            // Another thread writes the view later, so the node does not wait for a large state.
            Some(state) => {
                FrozenSnapshot { head: self.snapshot_with(Vec::new()), state: Some(state) }
            }
        }
    }

    fn snapshot_with(&self, machine: Vec<u8>) -> Snapshot {
        Snapshot {
            applied: self.applied,
            time_ms: self.time_ms,
            hash: self.hash.value(),
            checkpoint: self.checkpoint(),
            archive: self.archive.extent(),
            sessions: self.state.clone(),
            machine: Bytes::from(machine),
        }
    }

    pub(in crate::rsm) fn frozen_state(&self) -> Option<Box<dyn FrozenState>> {
        self.call("freeze").run(|| self.machine.freeze())
    }

    /// The size of the service's frozen view, if it offers one.
    pub(in crate::rsm) fn view_size(&self) -> Option<u64> {
        self.frozen_state().map(|view| self.call("size").run(|| view.size()))
    }

    /// The bytes by which a state with a frozen view has grown since the last restore or
    /// [`reset_growth`](Executor::reset_growth). Without a view, the result is 0: only a snapshot
    /// would show the size.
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
        // The version comes first, because it tells the service the layout of its snapshot.
        let active = self.version();
        versions::advance(&mut self.machine, active, snapshot.version())?;
        // Without the sessions, the retry of a request in the snapshot would be applied again.
        // Replacing them first frees the old table before the service decodes its state.
        self.state = snapshot.sessions.clone();
        let call = Call::of("try_restore").at(snapshot.applied);
        call.run(|| self.machine.restore_from(machine))?;
        self.reset_growth();
        // The store may still hold cut entries, and does not know the first slot.
        self.archive.set_first(self.retention().first());
        self.applied = snapshot.applied;
        self.stalled = None;
        self.time_ms = snapshot.time_ms;
        let switch = snapshot.hash_switch();
        self.archive.set_hash_switch(switch);
        self.hash = Rolling::from_value(snapshot.hash).using(switch.function(snapshot.applied));
        // This comes last, because it may hash all that is restored above.
        self.restore_checkpoint(snapshot);
        Ok(())
    }

    /// Takes the service's snapshot and passes it to `then`, timing both steps together.
    pub(super) fn with_machine_snapshot<T>(&self, then: impl FnOnce(Vec<u8>) -> T) -> T {
        // The executor has no clock. A server sets a timer, to warn of a snapshot that blocks the
        // node for a large part of the election timeout.
        if let Some(timer) = &self.timer {
            timer.start();
        }
        let machine = self.call("snapshot").run(|| self.machine.snapshot());
        let bytes = machine.len();
        // The second step blocks the node too: a checkpoint hashes every byte in it.
        let result = then(machine);
        if let Some(timer) = &self.timer {
            timer.stop(bytes);
        }
        result
    }
}
