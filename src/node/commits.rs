//! Runs a node's steps before, during and after a commit: one synced write to the log.
//!
//! The event loop calls [`Node::begin`] with a batch of events. After `begin`, `proceed` or
//! `finish`, the loop calls [`Node::take_commit`] and runs any commit in one of two ways:
//!
//! - Blocking: wait for the commit and call [`Node::finish`], as [`Node::handle`] does.
//! - In the background: call [`Node::proceed`], pass further events unless the node [is
//!   blocked](Node::is_blocked), and call `finish` later. Meanwhile the node sends heartbeats,
//!   counts votes, applies decided commands and answers reads.
//!
//! Invariant: a snapshot goes to the snapshot writer only after all its slots are committed to the
//! log. Trimming needs a durable snapshot, so a trim is never ahead of the log either.

use std::collections::BTreeSet;

use super::node_message::Action;
use super::{Error, Event, Node, Output, handover};
use crate::paxos::{Commit, Committed, Effects, Input, Network, Observer, Released, Wal};
use crate::rsm::StateMachine;

type Outputs<W> = Result<Vec<Output>, Error<<W as Wal>::Error>>;

/// An [`Output::Draft`] that waits for the log.
#[derive(Clone, Debug)]
pub(super) struct HeldSnapshot {
    output: Output,
    /// The commit count at which all its slots are in the log.
    after: u64,
}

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
        let mut actions = Vec::new();
        let mut outputs = Vec::new();
        for event in events {
            self.admit(event, &mut actions, &mut outputs)?;
        }
        // These go first: the core must know of an installed snapshot before it decides a slot.
        actions.splice(0..0, self.pending_inputs.drain(..).map(Action::from));
        self.stage(actions, network)?;
        // The caller starts a due commit first, so that the disk works while the node proceeds.
        if !self.persister.is_due() {
            self.advance(network, &mut outputs)?;
        }
        Ok(self.with_due_snapshots(outputs))
    }

    /// Returns the next commit, if one is due and none is in flight.
    pub(crate) fn take_commit(&mut self) -> Option<Commit<W>> {
        self.persister.take_commit(&mut self.observer)
    }

    /// Sends the messages and applies the commands that do not depend on the commit in flight.
    pub(crate) fn proceed(&mut self, network: &mut impl Network) -> Outputs<W> {
        let mut outputs = Vec::new();
        self.advance(network, &mut outputs)?;
        Ok(self.with_due_snapshots(outputs))
    }

    /// Completes the commit in flight, and sends the messages that waited for it.
    pub(crate) fn finish(
        &mut self,
        committed: Committed<W>,
        network: &mut impl Network,
    ) -> Outputs<W> {
        // Before `finish`, after which the votes of this commit are no longer pending.
        self.disk_watch.on_commit(self.persister.first_pending_vote().is_some());
        self.persister.finish(committed, &mut self.observer).map_err(Error::Log)?;
        self.proceed(network)
    }

    pub(crate) fn is_committing(&self) -> bool {
        self.persister.is_committing()
    }

    /// Whether the node accepts no events until the commit in flight has completed.
    pub(crate) fn is_blocked(&self) -> bool {
        // A node whose disk hangs falls silent, so that its peers and clients turn to another.
        self.persister.is_blocked() || self.disk_watch.hangs()
    }

    /// Writes extra log records so that a restart can detect the loss of earlier commits. Called
    /// when the node is idle, and at a clean shutdown.
    ///
    /// # Errors
    ///
    /// Returns the error of the log, which is final.
    pub fn settle(&mut self) -> Result<(), W::Error> {
        self.persister.settle()
    }

    /// Like [`settle`](Node::settle), but stages the records for the next commit.
    pub(crate) fn stage_settle(&mut self) {
        self.persister.stage_settle();
    }

    /// Times the commit in flight. Returns a leadership transfer if this leader's disk is slow.
    pub(super) fn watch_disk(&mut self, elapsed: u64) -> Option<Input> {
        self.disk_watch.tick_decisions(elapsed, &self.replica);
        if self.is_committing() {
            let vote = self.persister.first_pending_vote();
            let is_outrun = vote.is_some_and(|slot| slot < self.replica.decided());
            // Only a leader's delay counts: decisions routinely outrun a follower's vote.
            self.disk_watch.tick_commit(elapsed, self.replica.is_leading() && is_outrun);
        }
        // A second transfer would replace the one under way, which may be an admin's.
        if self.replica.is_handing_over() {
            return None;
        }
        if self.disk_watch.take_slow() {
            self.check_successor();
        }
        // The transfer begins only when the probes show that the successor reaches its quorum.
        let successor = self.replica.take_checked_successor()?;
        self.disk_watch.on_handover();
        Some(Input::Handover(successor))
    }

    /// Picks a successor from the quorum that decides without this node, and probes its links.
    /// Earlier releases do not forward such probes, so with them no transfer happens.
    fn check_successor(&mut self) {
        let voters = self.replica.fastest_voters();
        // If the quorum needs this node's vote, any other leader would wait for this disk too.
        if voters.len() < self.replica.config().quorum() {
            return;
        }
        let versions = &self.peers.versions;
        // If none of them can lead, this node leads on, and tries again at the next slow verdict.
        if let Ok(successor) = handover::next_in_ring(voters.clone(), &self.replica, versions) {
            self.replica.check_links(successor, &voters);
        }
    }

    /// Sends and applies the effects that the persister releases, until the rest needs a commit.
    fn advance(
        &mut self,
        network: &mut impl Network,
        outputs: &mut Vec<Output>,
    ) -> Result<(), Error<W::Error>> {
        // `None` while a promise or another barrier awaits its commit. `finish` then calls again.
        while let Some(mut released) = self.persister.release() {
            self.report(&mut released, network);
            let own = released.take_loopback(self.replica.config().node);
            let notices = released.take_notices();
            network.send(released);
            let is_founded = self.replica.awaited_founders().is_some_and(BTreeSet::is_empty);
            // All other founders have recorded this new store, so it is no wiped volume and may
            // vote, once its founding flag is cleared on disk. That must wait while a commit holds
            // the log.
            if is_founded && !self.is_committing() {
                self.persister.end_founding().map_err(Error::Log)?;
                self.replica.end_founding();
            }
            let mut actions = self.on_notices(notices, outputs)?;
            // A node's messages to itself, such as its own vote, wait for the sync like any other.
            actions.extend(own.into_iter().map(|envelope| Input::Message(envelope).into()));
            // Without a new step, each further release is empty, and the loop would never end.
            if actions.is_empty() {
                return Ok(self.flush_archive()?);
            }
            self.stage(actions, network)?;
            // The caller starts the commit and calls again, so the sync overlaps the rest.
            if self.persister.is_due() {
                break;
            }
        }
        Ok(())
    }

    /// Carries the actions out, and sends the messages that need not wait for a sync.
    fn stage(
        &mut self,
        actions: Vec<Action>,
        network: &mut impl Network,
    ) -> Result<(), Error<W::Error>> {
        // The flush ends the batch, so that all its requests share one proposal.
        let steps = actions.into_iter().chain([Input::Flush.into()]).map(|action| match action {
            Action::Step(input) => self.replica.step(input),
            Action::Send(to, message) => self.replica.send_opaque(to, message.encode()),
            Action::ProposeAndEnd(request) => self.replica.propose_and_end(request),
            Action::Relearn(first, commands) => self.replica.relearn(first, commands),
        });
        let mut effects = steps.reduce(Effects::then).expect("a flush at least");
        self.observer.inspect(&self.replica);
        let mut early = self.persister.release_early(&mut effects);
        self.report(&mut early, network);
        network.send(early);
        self.persister.stage(effects).map_err(Error::Log)
    }

    /// Reports outgoing messages to the observer, and drops those that fault injection discards.
    fn report(&mut self, released: &mut Released, network: &mut impl Network) {
        let lost = released.take_lost(network);
        lost.iter().for_each(|envelope| self.observer.lose(envelope));
        self.observer.sent(released.messages());
    }

    /// Delays new snapshots until all staged commits complete, and outputs those that are ready.
    fn with_due_snapshots(&mut self, mut outputs: Vec<Output>) -> Vec<Output> {
        let staged = self.persister.staged();
        let committed = self.persister.committed();
        // Commands are applied before this node's own vote is durable. A snapshot that reached the
        // disk first could outlive the promises and configurations of its slots.
        let snapshots = outputs.extract_if(.., |output| matches!(output, Output::Draft(_)));
        self.held_snapshots.extend(snapshots.map(|output| HeldSnapshot { output, after: staged }));
        let due = self.held_snapshots.extract_if(.., |held| held.after <= committed);
        outputs.extend(due.map(|held| held.output));
        outputs
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::RecoveredFiles;
    use crate::paxos::testing::command;
    use crate::paxos::{Command, Config, Incarnation, NodeId, Timing};
    use crate::rsm::machine::Stateless;
    use crate::storage::wal::MemoryWal;

    /// Fails if the decided mark gets a commit of its own after a flush that has written a vote.
    #[test]
    fn a_write_costs_one_commit() {
        let config = Config::new(NodeId(0), Incarnation(1), 1, Timing::from_election(400));
        let node = Node::open(config, MemoryWal::default(), RecoveredFiles::default(), Stateless);
        let (mut node, mut network) = (node.expect("it opens"), Vec::new());
        node.handle([Event::Tick { elapsed: 2000 }], &mut network).expect("no error");
        let before = node.persister.committed();
        let Command::Request(request) = command(1) else { unreachable!("a request") };
        let outputs = node.handle([Event::Request(request)], &mut network).expect("no error");
        assert!(outputs.iter().any(|it| matches!(it, Output::Reply { .. })), "{outputs:?}");
        assert_eq!(node.persister.committed(), before + 1);
    }
}
