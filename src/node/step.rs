//! The one way to drive a node: [`Node::step`] takes a [`Step`], and returns a [`Ready`].
//!
//! The *driver* is the server's event loop or the simulator. It destructures each `Ready` without
//! `..`, so that a new kind of work does not compile until every driver carries it out.
//!
//! A driver runs the commit of a `Ready` in one of two ways:
//!
//! - Blocking: it waits for the commit, and passes [`Step::Committed`].
//! - In the background: it passes [`Step::Proceed`] first, then further inputs unless the node [is
//!   blocked](Node::is_blocked), and `Committed` later. Meanwhile the node sends heartbeats, counts
//!   votes, applies decided commands and answers reads.

use super::cluster_id::{Electorate, Handshake, IdWork};
use super::node_message::Action;
use super::strangers::Meeting;
use super::{Error, Event, Node, Output, SnapshotJob, SpillJob};
use crate::paxos::{ClientId, Commit, Committed, Envelope, Network, NodeId, Wal};
use crate::rsm::StateMachine;
use crate::rsm::frozen::FrozenCheckpoint;
use crate::rsm::retention::Causes;
use crate::wire::client::FirstRequest;
use crate::wire::cluster_id::{ClusterId, IdState};

/// The input of a node.
pub(crate) enum Step<W: Wal> {
    /// A batch of inputs, whose log records share one commit.
    Inputs(Vec<NodeInput>),
    /// The last commit runs in the background. The node does all that does not depend on it.
    Proceed,
    /// The last commit has run.
    Committed(Committed<W>),
}

/// A fact that a driver passes to its node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum NodeInput {
    /// Any event but [`Event::Tick`], which comes as a [`NodeInput::Tick`].
    Event(Event),
    /// Like [`Event::Request`] or [`Event::Post`], for a request that may begin a session.
    First(FirstRequest),
    /// `elapsed` milliseconds have passed, and the wall clock shows `clock_ms` since 1970.
    Tick { elapsed: u64, clock_ms: u64 },
    /// No other input has arrived for a tick, so the node may [settle](Node::settle) its log.
    Idle,
    /// A peer has opened its connection to this node, and knows the service up to `newest_version`.
    Connected { peer: NodeId, protocol: u16, newest_version: u32 },
    /// A part of a long message from this peer has arrived.
    Receiving(NodeId),
    /// This node's disk has become almost full, or has room again.
    Space { is_short: bool },
    /// A handshake in either direction has accepted a peer, or the peer has answered a question for
    /// its id and is no stranger.
    Accepted(Box<Handshake>),
    /// A handshake has met a node of another cluster, which claims this id.
    Stranger(NodeId, Meeting),
    /// The state of [`Ready::store_id`] is durable, and all later handshakes report it.
    IdStored,
    /// The state of [`Ready::store_id`] could not be written.
    IdNotStored,
}

impl From<Event> for NodeInput {
    fn from(event: Event) -> NodeInput {
        NodeInput::Event(event)
    }
}

/// The facts that a node needs too rarely to get them with each tick.
pub(crate) trait Host {
    /// The clients that are connected to this node, in ascending order.
    fn connected_clients(&self) -> Vec<ClientId>;

    /// Draws a proposal for the id of the cluster.
    fn random_id(&mut self) -> ClusterId;
}

/// The output of a node: all the work that a step leaves to the driver.
#[must_use = "a node relies on all of this work"]
pub(crate) struct Ready<W> {
    /// The outputs for clients and the operator.
    pub(crate) outputs: Vec<Output>,
    /// The next commit. There is at most one at a time.
    pub(crate) commit: Option<Commit<W>>,
    /// The reports for the peers. They bypass the core, and so the [`Network`].
    pub(crate) reports: Vec<Envelope>,
    /// The snapshots to store, in this order. Each job returns an event for the node.
    pub(crate) snapshots: Vec<SnapshotJob>,
    /// An update of the spilled log. No other follows until it has run.
    pub(crate) spill: Option<SpillJob>,
    /// A large state to hash. No other follows until it has run.
    pub(crate) checkpoint: Option<FrozenCheckpoint>,
    /// The state of the cluster's id to make durable. No other follows until the node gets
    /// [`NodeInput::IdStored`] or [`NodeInput::IdNotStored`].
    pub(crate) store_id: Option<IdState>,
    /// The peers to ask for their id. An answer is a [`NodeInput::Accepted`], and may be lost.
    pub(crate) ask_for_id: Vec<NodeId>,
    /// The causes of the cuts of the history in this step, for the operator.
    pub(crate) cut_causes: Causes,
}

impl<W: Wal, M: StateMachine> Node<W, M> {
    /// Advances the node. The messages of the core go to `network` during the step, so that a
    /// proposal is on its way before the node applies anything.
    ///
    /// # Errors
    ///
    /// Any error is final: the node must stop and send nothing more.
    pub(crate) fn step(
        &mut self,
        step: Step<W>,
        network: &mut impl Network,
        host: &mut dyn Host,
    ) -> Result<Ready<W>, Error<W::Error>> {
        let mut outputs = Vec::new();
        let mut reports = Vec::new();
        let mut id_work = IdWork::default();
        match step {
            Step::Inputs(inputs) => {
                let mut actions = Vec::new();
                for input in inputs {
                    self.on_input(input, host, &mut actions, &mut outputs)?;
                }
                // Before the core steps, while the right to vote and the members are durable.
                let electorate = || Electorate::of(&self.replica);
                id_work = self.id_agreement.advance(self.now, electorate, || host.random_id());
                self.carry_out(actions, network, &mut outputs)?;
                reports = self.due_reports();
            }
            Step::Proceed => self.advance(network, &mut outputs)?,
            Step::Committed(committed) => self.on_committed(committed, network, &mut outputs)?,
        }
        self.pace_catch_up();
        Ok(Ready {
            outputs,
            reports,
            snapshots: self.due_snapshots(),
            spill: self.compaction.take_spill_job(&self.replica, self.executor.applied()),
            checkpoint: self.executor.take_frozen_checkpoint(),
            store_id: id_work.store,
            ask_for_id: id_work.ask,
            cut_causes: self.executor.take_cut_causes(),
            commit: self.due_commit(),
        })
    }

    /// Routes an input to its handler.
    fn on_input(
        &mut self,
        input: NodeInput,
        host: &dyn Host,
        actions: &mut Vec<Action>,
        outputs: &mut Vec<Output>,
    ) -> Result<(), Error<W::Error>> {
        match input {
            NodeInput::Event(event) if self.throttles(&event) => (),
            NodeInput::Event(event) => self.admit(event, actions, outputs)?,
            NodeInput::First(first) => {
                let request = self.executor.admit(first.request);
                self.admit_first(FirstRequest { request, ..first }, actions, outputs);
            }
            NodeInput::Tick { elapsed, clock_ms } => {
                self.tick(elapsed, actions, outputs)?;
                self.on_clock(clock_ms);
                self.sample_clients(|| host.connected_clients());
            }
            NodeInput::Idle => self.persister.stage_settle(),
            NodeInput::Connected { peer, protocol, newest_version } => {
                self.on_version(peer, newest_version);
                self.on_protocol(peer, protocol);
            }
            NodeInput::Receiving(from) => self.on_receiving(from),
            NodeInput::Space { is_short } => self.on_space(is_short),
            NodeInput::Accepted(handshake) => {
                self.strangers.on_accepted(handshake.peer);
                self.id_agreement.on_handshake(&handshake);
            }
            NodeInput::Stranger(stranger, meeting) => self.on_stranger(stranger, meeting)?,
            NodeInput::IdStored => self.id_agreement.on_stored(),
            NodeInput::IdNotStored => self.id_agreement.on_not_stored(self.now),
        }
        Ok(())
    }
}

/// Shorthands for the model checker and for tests, which wait for each commit.
#[cfg(any(test, feature = "sim"))]
mod blocking {
    use super::*;
    use crate::node::{Settings, StoredFiles};
    use crate::paxos::Config;

    /// A host with these connected clients.
    impl Host for &[ClientId] {
        fn connected_clients(&self) -> Vec<ClientId> {
            self.to_vec()
        }

        fn random_id(&mut self) -> ClusterId {
            ClusterId(1)
        }
    }

    impl NodeInput {
        /// A tick for a node whose wall clock does not matter.
        pub(crate) fn tick(elapsed: u64) -> NodeInput {
            NodeInput::Tick { elapsed, clock_ms: 0 }
        }
    }

    impl<W: Wal, M: StateMachine> Node<W, M> {
        /// Opens a node with the default settings, and without a cluster id.
        pub(crate) fn open(
            config: Config,
            wal: W,
            files: StoredFiles,
            machine: M,
        ) -> Result<Node<W, M>, Error<W::Error>> {
            Node::open_with(config, wal, files, machine, Settings::new(0, None))
        }

        /// Steps the node with these inputs, and then with each of its commits. Returns the rest of
        /// the work of all steps.
        pub(crate) fn step_and_commit(
            &mut self,
            inputs: impl IntoIterator<Item = impl Into<NodeInput>>,
            network: &mut impl Network,
            mut clients: &[ClientId],
        ) -> Result<Vec<Ready<W>>, Error<W::Error>> {
            let mut work = Vec::new();
            let mut next = Some(Step::Inputs(inputs.into_iter().map(Into::into).collect()));
            while let Some(step) = next {
                let mut ready = self.step(step, network, &mut clients)?;
                next = ready.commit.take().map(|commit| Step::Committed(commit.run()));
                work.push(ready);
            }
            Ok(work)
        }

        /// Like [`step_and_commit`](Node::step_and_commit), for a node that takes no snapshots and
        /// whose reports are lost. Returns its outputs.
        pub(crate) fn handle(
            &mut self,
            inputs: impl IntoIterator<Item = impl Into<NodeInput>>,
            network: &mut impl Network,
        ) -> Result<Vec<Output>, Error<W::Error>> {
            let work = self.step_and_commit(inputs, network, &[])?;
            Ok(work.into_iter().flat_map(|ready| ready.outputs).collect())
        }
    }
}
