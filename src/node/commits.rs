//! The node's work around a commit, and beside one that is in flight.
//!
//! A driver calls [`Node::begin`] with events. After each call of this file it asks
//! [`Node::take_commit`], and runs that commit. Then it has two choices:
//!
//! - It waits for the commit and calls [`Node::finish`], as [`Node::handle`] does.
//! - It calls [`Node::proceed`], and passes further events unless the node [is
//!   blocked](Node::is_blocked). The node then sends heartbeats, counts votes, applies decided
//!   commands and answers reads without its disk. It calls `finish` later.
//!
//! Invariant: a snapshot leaves the node only after the commits of all its slots. A trim needs a
//! durable snapshot, so neither overtakes the log.

use std::collections::BTreeSet;

use super::{Error, Event, Node, Output};
use crate::paxos::{Commit, Committed, Effects, Input, Network, Observer, Released, Wal};
use crate::rsm::StateMachine;

type Outputs<W> = Result<Vec<Output>, Error<<W as Wal>::Error>>;

impl<W: Wal, M: StateMachine> Node<W, M> {
    /// Processes these events with one commit. Messages to the node itself may need another commit.
    ///
    /// # Errors
    ///
    /// Fails if the log or the archive fails, or if this node's state differs from that of a
    /// majority. Any error is final: the node must stop and send nothing more.
    pub fn handle(
        &mut self,
        events: impl IntoIterator<Item = Event>,
        network: &mut impl Network,
    ) -> Result<Vec<Output>, Error<W::Error>> {
        let mut outputs = self.begin(events, network)?;
        while let Some(commit) = self.take_commit() {
            outputs.extend(self.finish(commit.run(), network)?);
        }
        Ok(outputs)
    }

    /// Processes these events until a commit is due.
    pub(crate) fn begin(
        &mut self,
        events: impl IntoIterator<Item = Event>,
        network: &mut impl Network,
    ) -> Outputs<W> {
        assert!(!self.persister.holds_notices(), "an event sees all decided commands applied");
        let (mut inputs, mut outputs) = (Vec::new(), Vec::new());
        for event in events {
            self.admit(event, &mut inputs, &mut outputs)?;
        }
        inputs.splice(0..0, self.first.drain(..));
        self.stage(inputs, network)?;
        if !self.persister.is_due() {
            self.advance(network, &mut outputs)?;
        }
        Ok(self.with_due_drafts(outputs))
    }

    /// Returns the next commit, if one is due and none is in flight.
    pub(crate) fn take_commit(&mut self) -> Option<Commit<W>> {
        self.persister.take_commit(&mut self.observer)
    }

    /// Does everything that need not wait for the commit in flight.
    pub(crate) fn proceed(&mut self, network: &mut impl Network) -> Outputs<W> {
        let mut outputs = Vec::new();
        self.advance(network, &mut outputs)?;
        Ok(self.with_due_drafts(outputs))
    }

    /// Ends the commit in flight, and sends the messages that waited for it.
    pub(crate) fn finish(
        &mut self,
        committed: Committed<W>,
        network: &mut impl Network,
    ) -> Outputs<W> {
        self.disk_watch.on_commit(self.persister.first_pending_vote().is_some());
        self.persister.finish(committed, &mut self.observer).map_err(Error::Log)?;
        self.proceed(network)
    }

    /// Whether a commit is in flight.
    pub(crate) fn is_committing(&self) -> bool {
        self.persister.is_committing()
    }

    /// Whether the node takes no events before the commit in flight has ended.
    pub(crate) fn is_blocked(&self) -> bool {
        self.persister.is_blocked() || self.disk_watch.hangs()
    }

    /// Writes the records that make a later loss detectable. Called in idle moments and at a clean
    /// stop.
    ///
    /// # Errors
    ///
    /// Returns the error of the log, which is final.
    pub fn settle(&mut self) -> Result<(), W::Error> {
        self.persister.settle()
    }

    /// Like [`settle`](Node::settle), as the next commit.
    pub(crate) fn stage_settle(&mut self) {
        self.persister.stage_settle();
    }

    /// Sends and applies what is released, until nothing is left or a commit must come first.
    fn advance(
        &mut self,
        network: &mut impl Network,
        outputs: &mut Vec<Output>,
    ) -> Result<(), Error<W::Error>> {
        while let Some(mut released) = self.persister.release() {
            self.report(&mut released, network);
            let own = released.take_loopback(self.replica.config().node);
            let notices = released.take_notices();
            network.send(released);
            let is_founded = self.replica.awaited_founders().is_some_and(BTreeSet::is_empty);
            if is_founded && !self.is_committing() {
                self.persister.end_founding().map_err(Error::Log)?;
                self.replica.end_founding();
            }
            let mut inputs = self.apply(notices, outputs)?;
            inputs.extend(own.into_iter().map(Input::Message));
            if inputs.is_empty() {
                return Ok(self.flush_archive()?);
            }
            self.stage(inputs, network)?;
            if self.persister.is_due() {
                break;
            }
        }
        Ok(())
    }

    /// Steps through the inputs, and sends the messages that claim nothing about the disk.
    fn stage(
        &mut self,
        inputs: Vec<Input>,
        network: &mut impl Network,
    ) -> Result<(), Error<W::Error>> {
        let steps = inputs.into_iter().chain([Input::Flush]).map(|input| self.replica.step(input));
        let mut effects = steps.reduce(Effects::then).expect("a flush at least");
        let mut early = self.persister.release_early(&mut effects);
        self.report(&mut early, network);
        network.send(early);
        self.persister.stage(effects).map_err(Error::Log)
    }

    /// Reports the messages that leave, and drops those that the network loses on purpose.
    fn report(&mut self, released: &mut Released, network: &mut impl Network) {
        let lost = released.take_lost(network);
        lost.iter().for_each(|envelope| self.observer.lose(envelope));
        self.observer.sent(released.messages());
    }

    /// Holds the new snapshots behind all pending commits, and adds those whose commits have ended.
    fn with_due_drafts(&mut self, mut outputs: Vec<Output>) -> Vec<Output> {
        let (staged, committed) = (self.persister.staged(), self.persister.committed());
        let drafts = outputs.extract_if(.., |output| matches!(output, Output::Draft(_)));
        self.held_drafts.extend(drafts.map(|draft| (staged, draft)));
        let due = self.held_drafts.extract_if(.., |(after, _)| *after <= committed);
        outputs.extend(due.map(|(_, draft)| draft));
        outputs
    }
}
