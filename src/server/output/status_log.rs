//! Log lines about changes of a node's state: views, leadership and transfers, each logged once.

use crate::client::View;
use crate::node::Node;
use crate::paxos::{Ballot, Config, Difference, Incarnation, NodeId, Tenure, Wal};
use crate::rsm::StateMachine;

const LOG_TARGET: &str = "indelible::server::status_log";

/// The state that was logged last.
#[derive(Debug, Default)]
pub(crate) struct StatusLog {
    /// The ballot of the view.
    view: Option<Ballot>,
    /// The node's own leadership.
    tenure: Option<Tenure>,
    /// The source of the snapshot transfer.
    transfer: Option<NodeId>,
}

impl StatusLog {
    /// Logs all changes since the last call.
    pub(crate) fn tell<W: Wal, M: StateMachine>(&mut self, node: &Node<W, M>) {
        let config = node.replica().config();
        self.tell_view(node.replica().view(), config);
        self.tell_tenure(node.replica().tenure(), config);
        self.tell_transfer(node);
    }

    /// Logs that this node has entered a view: it has promised to the view's primary, or has
    /// received messages from it as leader.
    fn tell_view(&mut self, ballot: Option<Ballot>, config: &Config) {
        if ballot == self.view {
            return;
        }
        self.view = ballot;
        // Nobody leads in the lowest ballot of a configuration, which a node promises when it
        // enters.
        if let Some(ballot) = ballot.filter(|ballot| ballot.incarnation != Incarnation::NONE) {
            let (name, primary) = (View::known(ballot, config), ballot.node.0);
            let view = name.number;
            tracing::info!(
                target: LOG_TARGET,
                view, primary, %ballot, "view {name}: its primary is node {primary}"
            );
        }
    }

    /// Logs that this node begins or ceases to lead.
    fn tell_tenure(&mut self, tenure: Option<Tenure>, config: &Config) {
        if tenure == self.tenure {
            return;
        }
        match tenure {
            Some(Tenure { ballot, first, adopted, filled }) => {
                let (name, first) = (View::known(ballot, config), first.0);
                let view = name.number;
                tracing::info!(
                    target: LOG_TARGET,
                    view, %ballot, first, adopted, filled,
                    "this node leads in view {name}: it adopted {adopted} slots and filled \
                     {filled} holes"
                );
            }
            None => tracing::info!(target: LOG_TARGET, "this node no longer leads"),
        }
        self.tenure = tenure;
    }

    /// Logs that a snapshot transfer from another node begins or ends.
    fn tell_transfer<W: Wal, M: StateMachine>(&mut self, node: &Node<W, M>) {
        let source = node.transfer().map(|transfer| transfer.from);
        if source == self.transfer {
            return;
        }
        match source {
            Some(NodeId(from)) if node.is_pressed() => {
                let held = node.replica().decided().since(node.replica().state().trimmed());
                tracing::warn!(
                    target: LOG_TARGET,
                    from,
                    held,
                    "the log of this witness holds {held} slots, because too few replicas have \
                     snapshots of them. Is a replica down? The witness copies the snapshot and the \
                     archive of node {from}"
                );
            }
            Some(NodeId(from)) => tracing::info!(
                target: LOG_TARGET,
                from,
                "node {from} no longer has the missing slots in its log, and sends a snapshot"
            ),
            None => {
                let (below, applied) = (node.replica().state().trimmed(), node.applied());
                tracing::info!(
                    target: LOG_TARGET,
                    %below, %applied, "the transfer of a snapshot has ended"
                );
            }
        }
        self.transfer = source;
    }
}

/// Warns that another node's state has diverged.
pub(crate) fn tell_difference(difference: &Difference) {
    for (NodeId(node), _) in &difference.others {
        tracing::warn!(
            target: LOG_TARGET,
            peer = node,
            from = difference.from.0,
            to = difference.to.0,
            "node {node} has another state than this node and a majority ({difference}). Its \
             answers may be wrong. It should stop by itself"
        );
    }
}
