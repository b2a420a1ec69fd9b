//! Counts the archive entries that state transfers fetch, and those reused after a restart.

use super::Report;
use crate::paxos::Slot;
use crate::sim::world::machine::Running;

/// The progress of a node's transfer before an event, if a transfer is under way.
pub(crate) struct TransferProgress(Option<Progress>);

struct Progress {
    /// The number of archive entries, and the number kept from before a restart.
    entries: u64,
    regained: u64,
    applied: Slot,
}

impl TransferProgress {
    pub(crate) fn by(node: &Running) -> TransferProgress {
        let entries = node.executor().archive().extent().entries;
        let now = |regained| Progress { entries, regained, applied: node.applied() };
        TransferProgress(node.transfer().map(|transfer| now(transfer.regained)))
    }

    /// Adds the entries that have arrived to the report. If the node has applied commands
    /// meanwhile, its entries come from the log and do not count.
    pub(crate) fn count(&self, node: &Running, report: &mut Report) {
        let Some(before) = self.0.as_ref().filter(|it| it.applied == node.applied()) else {
            return;
        };
        let came = node.executor().archive().extent().entries.saturating_sub(before.entries);
        let regained = node.transfer().map_or(before.regained, |transfer| transfer.regained);
        let again = regained.saturating_sub(before.regained).min(came);
        report.regained += again;
        report.fetched += came - again;
    }
}
