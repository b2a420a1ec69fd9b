//! Reports on a terminal what a starting node has recovered and fetched, and when it is ready.

use std::io::{self, IsTerminal};
use std::sync::Arc;

use tracing::Level;

use crate::apps::master::counted;
use crate::cli::common::logging::{self, Format};
use crate::paxos::{NodeId, Slot, Wal};
use crate::server::{Meter, Stats, monitoring};
use crate::storage::disk::stderr;
use crate::storage::wal::Store;

/// The contents of a node's store before it has contacted any peer.
pub(super) struct StartupReport {
    node: NodeId,
    /// The first slot of the cluster's log, which is not 0 after a restore.
    first_slot: Slot,
    stored_slots: u64,
    has_snapshot: bool,
}

impl StartupReport {
    /// Returns `None` if standard error is not read by a person, or if warnings are turned off.
    pub(super) fn new(node: NodeId, wal: &Store) -> Option<StartupReport> {
        let is_wanted = io::stderr().is_terminal()
            && logging::format() == Format::Text
            && tracing::enabled!(Level::WARN);
        let state = is_wanted.then(|| wal.state())?;
        let first_slot = wal.restored().map_or(Slot(0), |beginning| beginning.slot);
        Some(StartupReport {
            node,
            first_slot,
            stored_slots: state.mark().since(first_slot) + state.votes(state.mark()).count() as u64,
            has_snapshot: state.trimmed().0 > 0,
        })
    }

    /// Prints each stage of the startup when the node reaches it.
    pub(super) async fn print(self, meter: &Meter) {
        // The first statistics show that the node has applied its log and is listening.
        wait_for(meter, |_| true).await;
        let slots = counted(self.stored_slots, "slot");
        self.print_line(&match (self.stored_slots, self.has_snapshot) {
            (0, false) => "started with an empty log. Waiting for a leader.".to_owned(),
            (0, true) => "started from a restored backup. Waiting for a leader.".to_owned(),
            (_, false) => format!("recovered {slots} from its write-ahead log."),
            (_, true) => format!("recovered {slots} from its snapshot and write-ahead log."),
        });

        let is_caught_up = |stats: &Stats| monitoring::is_ready(stats) && !stats.status.catching_up;
        let Some(stats) = wait_for(meter, is_caught_up).await else { return };
        // A node without peers has decided any further slots by itself.
        if !stats.sent.is_empty() {
            let decided_slots = stats.status.decided.since(self.first_slot);
            self.print_line(&match decided_slots.saturating_sub(self.stored_slots) {
                0 => "was already up to date.".to_owned(),
                missed => format!("fetched {missed} more from its peers."),
            });
        }
        if let Some(NodeId(leader)) = stats.status.leader {
            self.print_line(&format!(
                "is ready; the leader is node {leader}. Ctrl-C stops this node."
            ));
        }
    }

    fn print_line(&self, predicate: &str) {
        // This write never blocks, so a paused terminal (Ctrl-S) cannot stall the node.
        stderr::write(format!("Node {} {predicate}\n", self.node.0).as_bytes());
    }
}

async fn wait_for(meter: &Meter, condition: impl Fn(&Stats) -> bool) -> Option<Arc<Stats>> {
    let mut updates = meter.subscribe();
    updates.wait_for(|stats| stats.as_deref().is_some_and(&condition)).await.ok()?.clone()
}
