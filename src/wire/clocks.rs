//! A node's comparison of the members' clocks, and its wording for operators.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::paxos::NodeId;
use crate::text::invocation::{CLUSTER_FLAGS, PROGRAM};

/// The offset above which a clock or log time is reported as wrong.
pub(crate) const WRONG_MS: u64 = 5000;

/// The members' clocks and log time, relative to the time that a majority has reached.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ClockStatus {
    /// The latest time that the clocks of a majority have reached, in milliseconds since 1970.
    pub majority_ms: u64,
    /// Whether the clocks of a majority are close to that time. Otherwise any may be the wrong one.
    pub is_agreed: bool,
    /// How far each known clock is ahead, in milliseconds; negative if it is behind.
    pub offsets_ms: Vec<(NodeId, i64)>,
    /// How far log time is ahead, in milliseconds.
    pub log_ahead_ms: u64,
}

impl ClockStatus {
    pub(crate) fn is_wrong(offset_ms: i64) -> bool {
        offset_ms.unsigned_abs() > WRONG_MS
    }

    #[cfg(feature = "cli")]
    pub(crate) fn offset_ms(&self, node: NodeId) -> Option<i64> {
        self.offsets_ms.iter().find(|(id, _)| *id == node).map(|(_, offset_ms)| *offset_ms)
    }

    /// Describes the clock of a node, if it is wrong.
    pub(crate) fn clock_warning(&self, (node, offset_ms): (NodeId, i64)) -> Option<String> {
        if !ClockStatus::is_wrong(offset_ms) {
            return None;
        }
        let (node, side) = (node.0, if offset_ms > 0 { "ahead of" } else { "behind" });
        let clock =
            format!("the clock of node {node} is {} {side}", span(offset_ms.unsigned_abs()));
        let reference = self.offsets_ms.iter().find(|(_, offset_ms)| *offset_ms == 0);
        Some(match reference.filter(|_| !self.is_agreed) {
            Some((other, _)) => format!(
                "{clock} the clock of node {0}, and there is no majority to tell which is right: \
                 check both clocks. The cluster is using the time of node {0}",
                other.0
            ),
            None => format!(
                "{clock} the majority of the members' clocks and is being ignored: correct the \
                 system time on that node"
            ),
        })
    }

    /// Describes log time, if it is ahead.
    pub(crate) fn log_warning(&self) -> Option<String> {
        (self.log_ahead_ms > WRONG_MS).then(|| {
            format!(
                "the cluster's clock (log time) is {} ahead of the members' clocks, so polls and \
                 idempotency keys are not expiring. If the clocks are correct, run `{PROGRAM} \
                 clock {CLUSTER_FLAGS} --set-back`",
                span(self.log_ahead_ms)
            )
        })
    }
}

/// Formats a time span, rounded to the largest unit of which it has at least two.
pub(crate) fn span(millis: u64) -> String {
    let seconds = Duration::from_millis(millis).as_secs_f64();
    let units = [(86_400.0, "days"), (3600.0, "hours"), (60.0, "minutes")];
    match units.into_iter().find(|(unit, _)| seconds >= 2.0 * unit) {
        Some((unit, name)) => format!("{:.0} {name}", seconds / unit),
        None => format!("{seconds:.0} s"),
    }
}
