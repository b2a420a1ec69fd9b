//! Logs when a member's clock or log time goes wrong, and when it is right again.

use std::collections::BTreeSet;

use crate::paxos::NodeId;
use crate::wire::clocks::{ClockStatus, WRONG_MS};

const LOG_TARGET: &str = "indelible::server::clocks";

/// The offset below which a wrong time is right again. The gap to [`WRONG_MS`] prevents flapping.
const RIGHT_MS: u64 = WRONG_MS / 2;

/// The warnings that were logged, and still hold.
#[derive(Debug, Default)]
pub(crate) struct ClockLog {
    wrong: BTreeSet<NodeId>,
    is_log_ahead: bool,
}

impl ClockLog {
    pub(crate) fn log(&mut self, status: &ClockStatus) {
        for &(node, offset_ms) in &status.offsets_ms {
            let peer = node.0;
            if let Some(warning) = status.clock_warning((node, offset_ms)) {
                if self.wrong.insert(node) {
                    tracing::warn!(target: LOG_TARGET, peer, "{warning}");
                }
            } else if offset_ms.unsigned_abs() < RIGHT_MS && self.wrong.remove(&node) {
                tracing::info!(
                    target: LOG_TARGET,
                    peer, "the clock of node {peer} is back in sync"
                );
            }
        }
        if let Some(warning) = status.log_warning() {
            if !std::mem::replace(&mut self.is_log_ahead, true) {
                tracing::warn!(target: LOG_TARGET, "{warning}");
            }
        } else if status.log_ahead_ms < RIGHT_MS && std::mem::take(&mut self.is_log_ahead) {
            tracing::info!(
                target: LOG_TARGET,
                "the cluster's clock (log time) is back in sync with the members' clocks"
            );
        }
    }
}
