//! Log lines about changes of a node's state: views, leadership, transfers and catch-ups.

mod catch_up;
pub(super) mod step_down;
mod takeover;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::client::View;
use crate::paxos::{Ballot, Config, Difference, Incarnation, NodeId, Replica, Slot, Tenure};
use crate::server::erased::ServerNode;
use catch_up::CatchUpLog;
use step_down::Evidence;

const LOG_TARGET: &str = "indelible::server::status_log";

/// The predicate of a sentence about a node whose transfers keep failing.
pub(in crate::server) const TRANSFER_FAILS: &str = "cannot catch up because state transfers keep \
    failing: see `TransferFails` in docs/troubleshooting.md";

/// The minimum time between two warnings of a dispute. A clone opens one again and again.
const DISPUTE_INTERVAL: Duration = Duration::from_mins(1);

/// The state that was logged last.
#[derive(Debug, Default)]
pub(crate) struct StatusLog {
    /// The ballot of the view.
    view: Option<Ballot>,
    /// The node's own leadership.
    tenure: Option<Tenure>,
    /// The observations that explain why the node's current leadership ends.
    evidence: Evidence,
    /// The source of the snapshot transfer.
    transfer: Option<NodeId>,
    /// The number of transfers that had to be repeated.
    repeated_transfers: u64,
    is_transfer_failing: bool,
    catch_up: CatchUpLog,
    /// The number of handovers because of a slow disk.
    handovers: u64,
    /// The active version of the service; `None` until the node has applied a slot.
    version: Option<u32>,
    /// The peers whose disputes are logged, with the time of that.
    disputes: BTreeMap<NodeId, Instant>,
}

impl StatusLog {
    /// Logs all changes since the last call.
    pub(crate) fn log(&mut self, node: &ServerNode) {
        let replica = node.replica();
        self.log_view(replica.view(), replica.config());
        if std::mem::replace(&mut self.handovers, node.slow_disk_handovers()) < self.handovers {
            tracing::warn!(
                target: LOG_TARGET,
                "transferring leadership because this node's disk is much slower than the other \
                 members' disks"
            );
        }
        self.log_tenure(replica);
        replica.disputed_peers().for_each(|peer| self.log_dispute(peer));
        self.log_repeated_transfers(node.repeated_transfers());
        self.log_transfer(node);
        self.catch_up.log(replica);
        let was_failing = self.is_transfer_failing;
        self.is_transfer_failing = node.is_transfer_failing();
        if self.is_transfer_failing && !was_failing {
            tracing::warn!(target: LOG_TARGET, "this node {TRANSFER_FAILS}");
        }
        self.log_upgrade(node);
    }

    /// Logs the activation of a version that ends the support for a binary.
    fn log_upgrade(&mut self, node: &ServerNode) {
        // A version that comes with a node's first slots is the one that the node began with.
        if node.applied() == Slot(0) {
            return;
        }
        let version = node.executor().version();
        let is_new = self.version.replace(version).is_some_and(|last| last < version);
        if is_new && version > node.version_floor() {
            tracing::info!(
                target: LOG_TARGET,
                version,
                "service version {version} is now active; older binaries can no longer run as \
                 members"
            );
        }
    }

    fn log_dispute(&mut self, peer: NodeId) {
        if self.disputes.get(&peer).is_none_or(|at| at.elapsed() >= DISPUTE_INTERVAL) {
            self.disputes.insert(peer, Instant::now());
            tracing::warn!(
                target: LOG_TARGET,
                "a process running as node {} reported votes or decisions that conflict with this \
                 node's store; check whether either node is running from a clone or an old disk \
                 image",
                peer.0
            );
        }
    }

    /// Logs that this node has entered a view. A node enters a view when it promises the view's
    /// ballot, or receives messages from the view's leader.
    fn log_view(&mut self, ballot: Option<Ballot>, config: &Config) {
        if ballot == self.view {
            return;
        }
        self.view = ballot;
        // Skip the placeholder ballot with which a configuration begins: it has no leader.
        if let Some(ballot) = ballot.filter(|ballot| ballot.incarnation != Incarnation::NONE) {
            let (name, primary) = (View::known(ballot, config), ballot.node.0);
            let view = name.number;
            tracing::info!(
                target: LOG_TARGET,
                view, primary, %ballot,
                "entered view (leadership term) {name}; the primary is node {primary}"
            );
        }
    }

    /// Logs that this node begins to lead, or why it steps down.
    fn log_tenure(&mut self, replica: &Replica) {
        let tenure = replica.tenure();
        if self.tenure.is_some() {
            self.evidence.observe(replica);
        }
        if tenure == self.tenure {
            return;
        }
        let before = std::mem::replace(&mut self.tenure, tenure);
        let evidence = std::mem::take(&mut self.evidence);
        if let Some(takeover) = replica.takeover() {
            self.evidence.observe(replica);
            takeover::log(&takeover, replica.config());
        } else if replica.is_campaigning() {
            tracing::info!(
                target: LOG_TARGET,
                "this node stepped down as leader: it is starting a new election"
            );
        } else if let Some(Tenure { ballot, .. }) = before {
            let reason = evidence.reason(ballot, replica);
            tracing::warn!(target: LOG_TARGET, "this node stepped down as leader: {reason}");
        }
    }

    /// Warns when the number of snapshot transfers that had to be repeated has grown.
    fn log_repeated_transfers(&mut self, count: u64) {
        if self.repeated_transfers < count {
            self.repeated_transfers = count;
            tracing::warn!(
                target: LOG_TARGET,
                count,
                "this node needs another snapshot: the member that sent the last one truncated its \
                 log before this node could catch up. If this keeps happening, raise --log-bytes \
                 on all members, or reduce the write rate"
            );
        }
    }

    /// Logs that a snapshot transfer from another node begins or ends.
    fn log_transfer(&mut self, node: &ServerNode) {
        let source = node.transfer().map(|transfer| transfer.from);
        // The download ends before its snapshot is installed, and so before the position changes.
        if source == self.transfer || node.is_installing() {
            return;
        }
        match source {
            Some(NodeId(from)) if node.is_pressed() => {
                let held = node.replica().decided().since(node.replica().state().trimmed());
                tracing::warn!(
                    target: LOG_TARGET,
                    from,
                    held,
                    "this witness's log has grown to {held} slots; copying the snapshot and \
                     archive from node {from}. Check whether a replica is down: a witness keeps \
                     each slot until enough replicas have saved it in a snapshot"
                );
            }
            Some(NodeId(from)) => tracing::info!(
                target: LOG_TARGET,
                from,
                "receiving a snapshot from node {from}, whose log no longer contains the slots \
                 that this node is missing"
            ),
            // A witness applies nothing, so it has no position to report.
            None if node.replica().config().is_witness() => {
                tracing::info!(target: LOG_TARGET, "snapshot transfer ended");
            }
            None => {
                let (below, applied) = (node.replica().state().trimmed(), node.applied());
                tracing::info!(
                    target: LOG_TARGET,
                    %below, %applied,
                    "snapshot transfer ended; this node has applied all slots before {applied}"
                );
            }
        }
        self.transfer = source;
    }
}

/// Warns that another node's state has diverged.
pub(crate) fn log_difference(difference: &Difference) {
    for (NodeId(node), _) in &difference.others {
        tracing::warn!(
            target: LOG_TARGET,
            peer = node,
            from = difference.from.0,
            to = difference.to.0,
            "node {node} has diverged from the majority, and may return wrong results until it \
             shuts down automatically. This node agrees with the majority. If node {node} runs a \
             different binary, check whether the state machine was changed without increasing its \
             version. Details: {difference}"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if a repeated transfer gets no warning, or one at each turn of the event loop.
    #[test]
    fn each_repeated_transfer_gets_one_warning() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let subscriber = tracing_subscriber::fmt()
            .with_max_level(tracing::Level::WARN)
            .with_ansi(false)
            .with_writer(file.reopen().expect("opens"))
            .finish();
        let mut log = StatusLog::default();
        tracing::subscriber::with_default(subscriber, || {
            for count in [0, 1, 1, 2, 2] {
                log.log_repeated_transfers(count);
            }
        });
        let text = std::fs::read_to_string(file.path()).expect("readable");
        let warnings = text.lines().filter(|line| line.contains("needs another snapshot"));
        let counts: Vec<_> = warnings.filter_map(|line| line.rsplit(' ').next()).collect();
        assert_eq!(counts, ["count=1", "count=2"]);
    }
}
