//! The public way to drive a node, for programs and tests that bring their own loop.
//!
//! Such a caller passes only [`Event`]s, and runs no jobs. Its node therefore waits for each
//! commit, and encodes snapshots and hashes states itself. It does not spill its log, evict
//! sessions, send reports, or agree on an id.

use std::sync::Arc;

use super::{Error, Event, Node, Output, PendingSnapshot, RecoveredFiles, Settings};
use crate::paxos::{Config, Network, Wal};
use crate::rsm::{ArchiveError, StateMachine};

impl<W: Wal, M: StateMachine> Node<W, M> {
    /// Opens a node from its newest snapshot, and applies the decided commands of its log.
    ///
    /// # Errors
    ///
    /// Fails if the log or the archive is unreadable, or acknowledged data is missing or damaged.
    pub fn open(
        config: Config,
        wal: W,
        files: RecoveredFiles,
        machine: M,
    ) -> Result<Node<W, M>, Error<W::Error>> {
        let mut node = Node::recover(config, wal, files.into(), machine, Settings::new(0, None))?;
        // Without reports there is no majority time, so every corrected timestamp would be 0.
        node.clocks.trust_timestamps();
        Ok(node)
    }

    /// Sets the maximum size of the commands in the log, in bytes. The default is
    /// [`LOG_BYTES`](super::LOG_BYTES), or unlimited without snapshots. Call it before the first
    /// event, and with the same value on all nodes, so that they take their snapshots at the same
    /// slots.
    #[cfg(test)]
    pub fn keep_log_within(&mut self, log_bytes: u64) {
        self.compaction.limit_log(log_bytes);
        let archive = self.executor.archive();
        self.compaction.count_log(self.replica.state(), archive, self.executor.applied());
    }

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
        let mut actions = Vec::new();
        let mut outputs = Vec::new();
        for event in events {
            self.admit(event, &mut actions, &mut outputs)?;
        }
        self.carry_out(actions, network, &mut outputs)?;
        loop {
            self.encode_due_snapshots(&mut outputs)?;
            let Some(commit) = self.due_commit() else { return Ok(outputs) };
            self.on_committed(commit.run(), network, &mut outputs)?;
        }
    }

    fn encode_due_snapshots(&mut self, outputs: &mut Vec<Output>) -> Result<(), Arc<ArchiveError>> {
        for job in self.due_snapshots() {
            let bytes = job.run_in_memory()?;
            let snapshot = PendingSnapshot { slot: job.slot(), archive: job.archive(), bytes };
            outputs.push(Output::Draft(snapshot));
        }
        Ok(())
    }
}
