//! The log line of a node that has recovered from its store.

use std::time::Instant;

use crate::paxos::NodeId;
use crate::server::erased::ServerNode;
use crate::storage::wal::store::Recovery;

const LOG_TARGET: &str = "indelible::cli::node";

/// The part of a node's start that precedes its server.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StartLog {
    /// The time at which the start began.
    pub(crate) began: Instant,
    pub(crate) recovery: Recovery,
}

impl StartLog {
    /// Call it once the node has applied its log. `tools::local::restart` reads the fields.
    pub(in crate::server) fn log(self, NodeId(id): NodeId, node: &ServerNode) {
        let state = node.replica().state();
        let decided = node.applied().max(state.mark());
        tracing::info!(
            target: LOG_TARGET,
            node = id,
            records = self.recovery.records,
            cut = self.recovery.cut,
            bytes = self.recovery.bytes,
            stored_slots = decided.0 + state.votes(decided).count() as u64,
            took_ms = self.began.elapsed().as_millis() as u64,
            version = %env!("CARGO_PKG_VERSION"),
            "recovered"
        );
    }
}
