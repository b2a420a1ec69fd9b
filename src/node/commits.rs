//! Runs a node's steps before, during and after a commit: one synced write to the log.
//!
//! Invariant: a node's own snapshot goes to the snapshot writer only after all its slots, and a
//! decided mark that covers them, are committed to the log. Trimming needs a durable snapshot, so a
//! trim is never ahead of the log either.

use std::collections::BTreeSet;

use super::node_message::Action;
use super::{Error, Node, Output, SnapshotJob, handover};
use crate::paxos::{Commit, Committed, Effects, Input, Network, Observer, Released, Wal};
use crate::rsm::StateMachine;

/// A snapshot that waits for the log.
#[derive(Clone, Debug)]
pub(super) struct HeldSnapshot {
    job: SnapshotJob,
    /// The commit count at which all its slots are in the log. Set when its step ends.
    after: Option<u64>,
}

impl<W: Wal, M: StateMachine> Node<W, M> {
    /// Carries out the actions of a batch of inputs, until a commit is due.
    pub(super) fn carry_out(
        &mut self,
        mut actions: Vec<Action>,
        network: &mut impl Network,
        outputs: &mut Vec<Output>,
    ) -> Result<(), Error<W::Error>> {
        assert!(!self.persister.holds_notices(), "an event sees all decided commands applied");
        // These go first: the core must know of an installed snapshot before it decides a slot.
        actions.splice(0..0, self.pending_inputs.drain(..).map(Action::from));
        self.stage(actions, network, outputs)?;
        // The driver starts a due commit first, so that the disk works while the node proceeds.
        if self.persister.is_due() {
            return Ok(());
        }
        self.advance(network, outputs)
    }

    /// Returns the next commit, if one is due and none is in flight.
    pub(super) fn due_commit(&mut self) -> Option<Commit<W>> {
        self.persister.take_commit(&mut self.observer)
    }

    /// Completes the commit in flight, and sends the messages that waited for it.
    pub(super) fn on_committed(
        &mut self,
        committed: Committed<W>,
        network: &mut impl Network,
        outputs: &mut Vec<Output>,
    ) -> Result<(), Error<W::Error>> {
        // Before `finish`, after which the votes of this commit are no longer pending.
        self.disk_watch.on_commit(self.persister.first_pending_vote().is_some());
        self.persister.finish(committed, &mut self.observer).map_err(Error::Log)?;
        self.advance(network, outputs)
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
    fn check_successor(&mut self) {
        let voters = self.replica.fastest_voters();
        // If the quorum needs this node's vote, any other leader would wait for this disk too.
        if voters.len() < self.replica.config().quorum() {
            return;
        }
        // If none of them can lead, this node leads on, and tries again at the next slow verdict.
        if let Ok(successor) = handover::next_in_ring(voters.clone(), &self.replica) {
            self.replica.check_links(successor, &voters);
        }
    }

    /// Sends and applies the effects that the persister releases, until the rest needs a commit.
    pub(super) fn advance(
        &mut self,
        network: &mut impl Network,
        outputs: &mut Vec<Output>,
    ) -> Result<(), Error<W::Error>> {
        // `None` while a promise or another barrier awaits its commit, whose end calls again.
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
            self.stage(actions, network, outputs)?;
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
        outputs: &mut Vec<Output>,
    ) -> Result<(), Error<W::Error>> {
        // The flush ends the batch, so that all its requests share one proposal.
        let actions = actions.into_iter().chain([Input::Flush.into()]);
        let steps = actions.filter_map(|action| match action {
            Action::Step(input) => {
                if matches!(input, Input::Propose { .. }) {
                    self.propose_floor();
                }
                Some(self.replica.step(input))
            }
            Action::Send(to, message) => Some(self.replica.send_opaque(to, message.encode())),
            Action::ProposeAndEnd(request) => Some(self.replica.propose_and_end(request)),
            Action::Relearn(first, commands) => Some(self.replica.relearn(first, commands)),
            Action::End(client) => {
                self.propose_end(client, outputs);
                None
            }
        });
        let mut effects = steps.reduce(Effects::then).expect("a flush at least");
        // After a crash, the node could not offer a snapshot that is ahead of its decided mark.
        if self.held_snapshots.iter().any(|held| held.after.is_none()) {
            effects = effects.then(self.replica.persist_mark());
        }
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

    /// Holds a new snapshot back until the commits of the current step have completed.
    pub(super) fn hold_snapshot(&mut self, job: SnapshotJob) {
        self.held_snapshots.push(HeldSnapshot { job, after: None });
    }

    /// Ends a step: removes and returns the snapshots whose slots are all in the log.
    pub(super) fn due_snapshots(&mut self) -> Vec<SnapshotJob> {
        let staged = self.persister.staged();
        let committed = self.persister.committed();
        // Commands are applied before this node's own vote is durable. A snapshot that reached the
        // disk first could outlive the promises and configurations of its slots.
        let is_due = |held: &mut HeldSnapshot| *held.after.get_or_insert(staged) <= committed;
        self.held_snapshots.extract_if(.., is_due).map(|held| held.job).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::{Event, NodeInput, StoredFiles};
    use crate::paxos::testing::command;
    use crate::paxos::{Command, Config, Incarnation, NodeId, Timing};
    use crate::rsm::machine::Stateless;
    use crate::storage::wal::MemoryWal;

    /// Fails if the decided mark gets a commit of its own after a flush that has written a vote.
    #[test]
    fn a_write_costs_one_commit() {
        let config = Config::new(NodeId(0), Incarnation(1), 1, Timing::from_election(400));
        let node = Node::open(config, MemoryWal::default(), StoredFiles::default(), Stateless);
        let (mut node, mut network) = (node.expect("it opens"), Vec::new());
        node.handle([NodeInput::tick(2000)], &mut network).expect("no error");
        let before = node.persister.committed();
        let Command::Request(request) = command(1) else { unreachable!("a request") };
        let outputs = node.handle([Event::Request(request)], &mut network).expect("no error");
        assert!(outputs.iter().any(|it| matches!(it, Output::Reply { .. })), "{outputs:?}");
        assert_eq!(node.persister.committed(), before + 1);
    }
}
