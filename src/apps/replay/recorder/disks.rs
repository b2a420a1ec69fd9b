//! Records what the parent of a run does to a disk, which no trace can show.

use super::{DOWN, Recorder, WAITING};
use crate::apps::replay::moment::{Contents, DiskFault, What};
use crate::apps::replay::traced_disk::TracedDisk;
use crate::node::trace::annotation::Value;
use crate::paxos::{AcceptorState, NodeId, Slot};

impl Recorder {
    /// Records that a node's disk is erased, which ends its process if it runs.
    pub(crate) fn wipe(&mut self, us: u64, node: NodeId, sentence: String) {
        if self.node(node).role == DOWN {
            self.add_sentence(us, sentence);
        } else {
            self.end(us, &[node], sentence);
        }
        let known = self.node(node);
        known.disk = TracedDisk::default();
        known.decided = Slot(0);
        known.is_wiped = true;
        self.push(self.steps.last(), node, What::Found(Contents::default()));
    }

    /// Records that a node starts without a store. Its trace begins only when a majority has
    /// answered it.
    pub(crate) fn start_empty(&mut self, us: u64, node: NodeId) {
        let sentence =
            format!("Node {} starts with an empty disk, and waits for its peers.", node.0);
        self.add_sentence(us, sentence);
        let t = self.steps.last();
        self.push(t, node, What::Started(Contents::default()));
        self.set_role(t, node, WAITING);
    }

    /// Adds to the newest step that a node's disk has this fault from now on.
    pub(in crate::apps::replay) fn add_disk_fault(&mut self, node: NodeId, fault: DiskFault) {
        let faults = &mut self.node(node).faults;
        if !faults.contains(&fault) {
            faults.push(fault);
        }
        let faults = faults.clone();
        self.push(self.steps.last(), node, What::Faults(faults));
    }

    /// Adds to the newest step that a power failure has ended the faults of a node's disk, and has
    /// left this log with these votes.
    pub(in crate::apps::replay) fn restore_power(
        &mut self,
        node: NodeId,
        log: &AcceptorState,
        votes: &[Value],
    ) {
        let known = self.node(node);
        known.faults.clear();
        known.disk.replace(log, votes);
        known.decided = log.mark();
        let contents = known.disk.contents();
        let t = self.steps.last();
        self.push(t, node, What::Faults(Vec::new()));
        self.push(t, node, What::Found(contents));
    }

    /// Returns the nodes whose disks have this fault.
    pub(in crate::apps::replay) fn with_disk_fault(&self, fault: DiskFault) -> Vec<NodeId> {
        let has_fault = |node: &NodeId| self.nodes[usize::from(node.0)].faults.contains(&fault);
        self.ids().into_iter().filter(has_fault).collect()
    }
}
