//! Polls the current view number over a separate connection, for `chat`'s status line.
//!
//! A client knows the leader, but not the leader's view. This module asks the connected replica for
//! the view periodically, and after each change of replica or leader.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;

use crate::client::{self, ClientStatus, Probe};
use crate::cluster::Cluster;
use crate::paxos::NodeId;

/// The view, and its primary.
pub(super) type View = Option<(client::View, NodeId)>;

/// Interval between queries while the view is stable. Also the timeout of each query.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Interval between queries after a change, until the replica knows the new view.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Polls the view and publishes it, until the receiver is dropped.
pub(super) async fn watch(
    cluster: Cluster,
    mut connection: watch::Receiver<ClientStatus>,
    publish: watch::Sender<View>,
) {
    let mut probe = None;
    loop {
        let now = *connection.borrow_and_update();
        let view = match now.connected {
            Some(replica) => ask(&cluster, replica, &mut probe).await,
            None => None,
        };
        let is_settled = view.is_some_and(|(_, primary)| Some(primary) == now.leader);
        if publish.send(view).is_err() {
            return;
        }
        tokio::select! {
            changed = connection.changed() => if changed.is_err() { return },
            () = sleep(if is_settled { POLL_INTERVAL } else { RETRY_INTERVAL }) => {}
        }
    }
}

/// Returns the view of the leader that this replica knows; `None` without a leader or an answer.
async fn ask(cluster: &Cluster, replica: NodeId, probe: &mut Option<(NodeId, Probe)>) -> View {
    let cached = probe.take().filter(|(node, _)| *node == replica);
    let mut asked = match cached {
        Some((_, asked)) => asked,
        None => Probe::find_node(cluster, replica, POLL_INTERVAL).await.ok()?,
    };
    let status = asked.status().await.ok()?;
    let view = asked.view(&status).await;
    *probe = Some((replica, asked));
    let primary =
        status.leader.filter(|leader| Some(*leader) == status.ballot.map(|it| it.node))?;
    Some((view?, primary))
}
