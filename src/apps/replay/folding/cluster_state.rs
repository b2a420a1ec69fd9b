//! The state of all nodes after some moments, as `model.js` rebuilds it for the page.

use crate::apps::replay::moment::{Contents, Moment, State, What};
use crate::apps::replay::recorder::DOWN;
use crate::apps::replay::traced_disk::SLOTS_SHOWN;
use crate::paxos::Slot;

#[derive(Default)]
pub(super) struct ClusterState {
    nodes: Vec<State>,
    /// The end of the slots that some node has known to be decided.
    decided: Slot,
}

impl ClusterState {
    pub(super) fn apply(&mut self, moments: &[Moment]) {
        for Moment { n, what, .. } in moments {
            if let What::Frame(nodes) = what {
                self.nodes.clone_from(nodes);
            } else if let Some(node) = n.and_then(|node| self.nodes.get_mut(usize::from(node.0))) {
                change(node, what);
                self.decided = self.decided.max(node.decided);
            }
        }
    }

    pub(super) fn decided(&self) -> Slot {
        self.decided
    }

    pub(super) fn frame(&self) -> What {
        What::Frame(self.nodes.clone())
    }
}

fn change(node: &mut State, what: &What) {
    match what {
        What::Started(disk) => {
            node.role = "follows";
            node.decided = disk.mark;
            node.disk = disk.clone();
            node.writing = None;
        }
        What::Killed {} => node.role = DOWN,
        What::Found(disk) => {
            node.decided = disk.mark;
            node.disk = disk.clone();
            node.writing = None;
        }
        What::Faults(faults) => node.faults.clone_from(faults),
        What::Role(role) => node.role = role,
        What::Decided(below) => node.decided = *below,
        What::Cut(peers) => node.cut.clone_from(peers),
        What::Wrote(changes) => node.writing = Some(changes.clone()),
        What::Synced {} => {
            if let Some(changes) = node.writing.take() {
                write(&mut node.disk, changes);
            }
        }
        _ => {}
    }
}

fn write(disk: &mut Contents, mut changes: Contents) {
    let cells = &mut changes.cells;
    // The newest cell of a slot comes first, and the sort is stable, so that cell stays.
    cells.reverse();
    cells.append(&mut disk.cells);
    cells.sort_by_key(|cell| cell.0);
    cells.dedup_by_key(|cell| cell.0);
    let end = cells.last().map_or(Slot(0), |cell| cell.0.next());
    cells.retain(|cell| cell.0 >= changes.trimmed && end.since(cell.0) <= SLOTS_SHOWN);
    *disk = changes;
}
