//! The servers' disks in an experiment: injects their faults, and reads them.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

use super::parse::DiskFault;
use crate::paxos::{NodeId, Slot};
use crate::services::chat::Message;
use crate::tools::local::LocalCluster;
use crate::tools::local::power::Disks;
use crate::tools::stopped_store::Messages;

/// The exit status of a node that finds its store corrupted or rolled back.
const STORE_FAILURE: i32 = 74;

/// The disks of a script with `trackDisks`.
#[derive(Debug)]
pub(super) struct TrackedDisks {
    disks: Disks,
    /// The servers that have lost power while their disks ignored fsync.
    with_lost_data: BTreeSet<NodeId>,
}

impl TrackedDisks {
    pub(super) fn new(disks: Disks) -> TrackedDisks {
        TrackedDisks { disks, with_lost_data: BTreeSet::new() }
    }

    /// Fails if the disks have missed an fsync call.
    pub(super) fn check(&self) -> io::Result<()> {
        self.disks.check()
    }

    pub(super) fn is_stalled(&self, cluster: &LocalCluster, node: NodeId) -> bool {
        self.disks.faults(&cluster.store(node)).is_stalled
    }

    /// Returns whether a disk has lost power after it had ignored fsync.
    pub(super) fn has_lost_data(&self) -> bool {
        !self.with_lost_data.is_empty()
    }

    /// Returns whether a server has exited because its disk has lost fsynced data.
    pub(super) fn has_refused(&self, cluster: &mut LocalCluster, node: NodeId) -> bool {
        let code = cluster.ended(node).and_then(|status| status.code());
        self.with_lost_data.contains(&node) && code == Some(STORE_FAILURE)
    }

    /// Injects a fault. It is in effect on return.
    pub(super) fn inject(
        &mut self,
        cluster: &mut LocalCluster,
        fault: DiskFault,
        nodes: &[NodeId],
    ) -> io::Result<()> {
        let stores = nodes.iter().map(|node| cluster.store(*node));
        match fault {
            DiskFault::Stall => self.disks.stall(stores),
            DiskFault::IgnoreFsync => self.disks.ignore_syncs(stores),
            DiskFault::CutPower => {
                // Signals arrive one by one. No victim may fsync its reaction to the first death.
                self.disks.stall(stores);
                cluster.kill_all(nodes);
                for node in nodes {
                    let store = cluster.store(*node);
                    if self.disks.faults(&store).ignores_syncs {
                        self.with_lost_data.insert(*node);
                    }
                    self.disks.roll_back(&store)?;
                }
            }
        }
        Ok(())
    }
}

/// Returns the decided and accepted messages in the store of a dead server, as a client prints
/// them. The error is the reason why the store cannot be read.
pub(super) fn read_messages(store: &Path) -> Result<Vec<u8>, String> {
    let mut lines = Vec::new();
    let messages =
        Messages::read(store).map_err(|why| format!("the store is unreadable: {why}"))?;
    for (slot, message) in messages.held {
        lines.extend(message.line(slot));
        lines.push(b'\n');
    }
    Ok(lines)
}

/// The slots that a server knows to be decided.
#[derive(Debug, Default)]
pub(super) struct DecidedLog {
    pub(super) messages: BTreeMap<Slot, Message>,
    /// All slots below this one are decided. Those without a message hold a no-op.
    pub(super) end: Slot,
}

impl DecidedLog {
    /// Returns the first slot that both logs have decided, with different values.
    pub(super) fn first_conflict(&self, other: &DecidedLog) -> Option<Slot> {
        let end = self.end.min(other.end);
        let slots = self.messages.range(..end).chain(other.messages.range(..end));
        let differs = |slot: &Slot| self.messages.get(slot) != other.messages.get(slot);
        slots.map(|(slot, _)| *slot).filter(differs).min()
    }
}

/// Returns the decided slots in the store of a dead server, unless the store is unreadable.
pub(super) fn read_decided(store: &Path) -> Option<DecidedLog> {
    let Messages { applied, known, .. } = Messages::read(store).ok()?;
    Some(DecidedLog { messages: applied.into_iter().collect(), end: known })
}
