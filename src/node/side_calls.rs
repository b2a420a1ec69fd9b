//! The calls beside [`Node::step`] that the simulator still makes.

use bytes::Bytes;

use super::node_message::Action;
use super::{
    Error, Event, Node, Output, PendingSnapshot, Settings, SnapshotJob, SpillJob, StoredFiles,
};
use crate::paxos::{ClientId, Commit, Committed, Config, Envelope, Network, NodeId, Wal};
use crate::rsm::StateMachine;
use crate::rsm::frozen::FrozenCheckpoint;
use crate::rsm::sessions::SessionBounds;

type Outputs<W> = Result<Vec<Output>, Error<<W as Wal>::Error>>;

impl<W: Wal, M: StateMachine> Node<W, M> {
    pub(crate) fn open_streaming(
        config: Config,
        wal: W,
        files: StoredFiles,
        machine: M,
    ) -> Result<Node<W, M>, Error<W::Error>> {
        let mut node = Node::open_with(config, wal, files, machine, Settings::new(0, None))?;
        node.clocks.trust_timestamps();
        node.has_side_calls = true;
        Ok(node)
    }

    pub(crate) fn treat_snapshots_as_large(&mut self) {
        self.compaction.treat_snapshots_as_large();
    }

    pub(crate) fn bound_sessions(&mut self, bounds: SessionBounds) {
        self.limits.session_bounds = bounds;
    }

    pub(crate) fn start_reports(&mut self, clock_ms: u64) {
        self.clocks = Default::default();
        self.on_clock(clock_ms);
    }

    pub(crate) fn begin(&mut self, events: Vec<Event>, network: &mut impl Network) -> Outputs<W> {
        let mut actions: Vec<Action> = Vec::new();
        let mut outputs = Vec::new();
        for event in events {
            self.admit(event, &mut actions, &mut outputs)?;
        }
        self.carry_out(actions, network, &mut outputs)?;
        Ok(self.with_drafts(outputs))
    }

    pub(crate) fn take_commit(&mut self) -> Option<Commit<W>> {
        self.due_commit()
    }

    pub(crate) fn proceed(&mut self, network: &mut impl Network) -> Outputs<W> {
        let mut outputs = Vec::new();
        self.advance(network, &mut outputs)?;
        Ok(self.with_drafts(outputs))
    }

    pub(crate) fn finish(&mut self, ended: Committed<W>, network: &mut impl Network) -> Outputs<W> {
        let mut outputs = Vec::new();
        self.on_committed(ended, network, &mut outputs)?;
        Ok(self.with_drafts(outputs))
    }

    pub(super) fn with_drafts(&mut self, mut outputs: Vec<Output>) -> Vec<Output> {
        for job in self.due_snapshots() {
            let (slot, archive) = (job.slot(), job.archive());
            outputs.push(Output::Draft(PendingSnapshot { slot, archive, bytes: Bytes::new() }));
        }
        outputs
    }

    pub(crate) fn snapshot_job(&self, snapshot: &PendingSnapshot) -> SnapshotJob {
        self.compaction.job(snapshot.slot).expect("it is pending").clone()
    }

    pub(crate) fn take_frozen_checkpoint(&mut self) -> Option<FrozenCheckpoint> {
        self.executor.take_frozen_checkpoint()
    }

    pub(crate) fn take_spill_job(&mut self) -> Option<SpillJob> {
        self.compaction.take_spill_job(&self.replica, self.executor.applied())
    }

    pub(crate) fn record_report(&mut self, envelope: &Envelope) {
        self.on_report(envelope);
    }

    pub(crate) fn take_reports(&mut self) -> Vec<Envelope> {
        self.due_reports()
    }

    pub(crate) fn record_version(&mut self, peer: NodeId, newest: u32) {
        self.on_version(peer, newest);
    }

    pub(crate) fn on_partial_message(&mut self, from: NodeId) {
        self.on_receiving(from);
    }

    pub(crate) fn set_short_of_space(&mut self, is_short: bool) {
        self.on_space(is_short);
    }

    pub(crate) fn evict_sessions(&mut self, connected: impl FnOnce() -> Vec<ClientId>) {
        self.sample_clients(connected);
    }

    pub(crate) fn require_confirmation(&mut self) {
        self.replica.require_confirmation();
    }
}
