//! Leadership transfers at a server: on request, and before shutdown.

use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use crate::node::Event;
use crate::paxos::NodeId;
use crate::server::Shared;
use crate::server::erased::ServerNode;
use crate::server::event_loop::jobs::Job;

const LOG_TARGET: &str = "indelible::server::handover";

/// The maximum time for clients to move to the new leader before the old one exits. Clients that
/// are still connected then must search for the leader.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(20);

/// The interval between two checks for remaining clients.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Receives the outcome of a leadership transfer.
type Done = oneshot::Sender<Result<(), String>>;

/// The requests that wait for the running leadership transfer, each with its target.
#[derive(Debug, Default)]
pub(crate) struct LeadershipTransfers(Vec<(NodeId, Done)>);

impl LeadershipTransfers {
    /// Returns the event that begins a leadership transfer, or sends the refusal to `done`.
    pub(crate) fn begin(
        &mut self,
        node: &ServerNode,
        to: Option<NodeId>,
        done: Done,
    ) -> Option<Event> {
        match node.successor(to) {
            Ok(target) => {
                self.0.push((target, done));
                Some(Event::Handover(target))
            }
            Err(why) => {
                // Send errors are ignored: they mean that the requester is gone.
                let _ = done.send(Err(why.to_string()));
                None
            }
        }
    }

    /// Answers all waiting requests if the leadership transfer has ended.
    pub(crate) fn answer(&mut self, node: &ServerNode) {
        let replica = node.replica();
        if self.0.is_empty() || replica.is_handing_over() {
            return;
        }
        let me = replica.config().node.0;
        let leads = replica.is_leading();
        for (NodeId(target), done) in self.0.drain(..) {
            let failed = || format!("node {target} has not taken over, so node {me} leads on");
            let _ = done.send(if leads { Err(failed()) } else { Ok(()) });
        }
    }
}

impl Shared {
    /// Transfers leadership, and waits for the result. The inner error explains why this node still
    /// leads. Returns `None` if the node has stopped.
    pub(crate) async fn hand_over(&self, to: Option<NodeId>) -> Option<Result<(), String>> {
        let (answer, result) = oneshot::channel();
        self.jobs.push_now(Job::Handover(to, answer))?;
        result.await.ok()
    }

    async fn wait_for_clients_to_leave(&self) {
        while !self.connections.all().is_empty() {
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// Waits for `stop`, and then transfers leadership if this node leads. Gives up after one election
/// timeout, when the other members elect a leader anyway.
pub(crate) async fn then_hand_over(
    stop: impl Future<Output = ()>,
    shared: &Shared,
    election: Duration,
) {
    stop.await;
    let me = shared.identity.node;
    if shared.progress.liveness.borrow().leader != Some(me) {
        return;
    }
    match timeout(election, shared.hand_over(None)).await {
        Ok(Some(Ok(()))) => {
            let _ = timeout(DRAIN_TIMEOUT, shared.wait_for_clients_to_leave()).await;
            tracing::info!(target: LOG_TARGET, "this node has handed over, and stops");
        }
        Ok(Some(Err(why))) => {
            tracing::info!(target: LOG_TARGET, "this node stops as the leader: {why}")
        }
        Ok(None) | Err(_) => (),
    }
}
