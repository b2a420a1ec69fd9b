//! The orders of an admin. They come outside of steps, because each is answered at once. An order
//! that needs the log is proposed with the next batch of inputs.

use super::retention_orders::{Plan, Planner};
use super::{NoSuccessor, Node, Unchanged, handover, membership};
use crate::paxos::{Change, Input, Members, NodeId, Retain, Wal};
use crate::rsm::frozen::FrozenSnapshot;
use crate::rsm::{Snapshot, StateMachine};
use crate::wire::client::{NoChange, Refusal};
use crate::wire::retention::RetentionReport;

impl<W: Wal, M: StateMachine> Node<W, M> {
    /// Returns the target for a leadership transfer: `to` if given, or else the next eligible
    /// member by id, wrapping around.
    ///
    /// # Errors
    ///
    /// Fails if this node is not the leader, or if the target is not eligible.
    pub fn successor(&self, to: Option<NodeId>) -> Result<NodeId, NoSuccessor> {
        handover::successor(to, &self.replica, &self.peers.versions)
    }

    /// Validates a change, and returns the new members for [`Event::Change`](super::Event::Change).
    ///
    /// # Errors
    ///
    /// Fails, without any effect, if the change is not possible now.
    pub fn members_after(&self, change: &Change) -> Result<Members, Unchanged> {
        membership::members_after(change, &self.replica, &self.peers.versions, self.now)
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

    /// Checks that this node has a state, and that the archive belongs to it.
    pub(super) fn check_has_state(&self) -> Result<(), Refusal> {
        if self.transfers.is_receiving() || self.replica.lacks_state() || self.is_witness() {
            return Err(Refusal::Busy);
        }
        Ok(())
    }

    /// Reports the history at the leader, and what an order would leave of it.
    /// Proposes the order, unless it is a preview. The order takes effect when it is decided.
    ///
    /// # Errors
    ///
    /// If this node does not lead, or if the service, a member or the clocks rule the order out.
    pub(crate) fn retain(
        &mut self,
        order: Option<Retain>,
        is_preview: bool,
    ) -> Result<RetentionReport, NoChange> {
        let planner = Planner {
            replica: &self.replica,
            executor: &self.executor,
            versions: &self.peers.versions,
            time_checks: &self.time_checks,
            time_ms: self.clocks.time_ms(),
        };
        let Plan { command, report } = planner.plan(order)?;
        if !is_preview {
            self.pending_inputs.extend(command.map(Input::Own));
        }
        Ok(report)
    }

    /// Proposes to set log time back to the majority time.
    ///
    /// # Errors
    ///
    /// Says why this node cannot propose the command now.
    pub(crate) fn set_time_back(&mut self) -> Result<(), String> {
        let proposal = self.clocks.set_back(&self.replica, &self.executor, &self.peers)?;
        self.pending_inputs.push(proposal);
        Ok(())
    }
}
