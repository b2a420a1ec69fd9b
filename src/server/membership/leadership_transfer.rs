//! Leadership transfers at a server: by order, and before the server stops.

use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use crate::node::{Event, Node};
use crate::paxos::{NodeId, Wal};
use crate::rsm::StateMachine;
use crate::server::Shared;
use crate::server::event_loop::jobs::Job;

const LOG_TARGET: &str = "indelible::server::handover";

/// The maximum time for clients to move to the new leader before the old one ends. A client that is
/// cut off instead must search for the leader.
const FAREWELL: Duration = Duration::from_millis(20);

/// The pause between two looks at the clients.
const LOOK: Duration = Duration::from_millis(1);

/// Receives the outcome of a leadership transfer.
type Done = oneshot::Sender<Result<(), String>>;

/// The leadership transfer that is under way: everybody who waits for its end, with the chosen
/// member.
#[derive(Debug, Default)]
pub(crate) struct LeadershipTransfers(Vec<(NodeId, Done)>);

impl LeadershipTransfers {
    /// Returns the event that begins a leadership transfer, or answers with the reason why there is
    /// none.
    pub(crate) fn begin<W: Wal, M: StateMachine>(
        &mut self,
        node: &Node<W, M>,
        to: Option<NodeId>,
        done: Done,
    ) -> Option<Event> {
        match node.heir(to) {
            Ok(heir) => {
                self.0.push((heir, done));
                Some(Event::Handover(heir))
            }
            Err(why) => {
                // Send errors are ignored: the asker is gone, and needs no answer.
                let _ = done.send(Err(why.to_string()));
                None
            }
        }
    }

    /// Answers everybody who waits, if the leadership transfer has ended.
    pub(crate) fn answer<W: Wal, M: StateMachine>(&mut self, node: &Node<W, M>) {
        let replica = node.replica();
        if self.0.is_empty() || replica.is_handing_over() {
            return;
        }
        let (me, leads) = (replica.config().node.0, replica.is_leading());
        for (NodeId(heir), done) in self.0.drain(..) {
            let failed = || format!("node {heir} has not taken over, so node {me} leads on");
            let _ = done.send(if leads { Err(failed()) } else { Ok(()) });
        }
    }
}

impl Shared {
    /// Hands over, and waits for the end of it. The inner error is the reason why this node leads
    /// on. Returns `None` if the node has stopped.
    pub(crate) async fn hand_over(&self, to: Option<NodeId>) -> Option<Result<(), String>> {
        let (answer, result) = oneshot::channel();
        self.jobs.push_now(Job::Handover(to, answer))?;
        result.await.ok()
    }

    async fn clients_leave(&self) {
        while !self.connections.all().is_empty() {
            sleep(LOOK).await;
        }
    }
}

/// Waits for `stop`, and then hands over if this node leads: for at most an election timeout, after
/// which the others elect a leader anyway.
pub(crate) async fn then_hand_over(
    stop: impl Future<Output = ()>,
    shared: &Shared,
    election: Duration,
) {
    stop.await;
    let me = shared.identity.node;
    if shared.progress.pulse.borrow().leader != Some(me) {
        return;
    }
    match timeout(election, shared.hand_over(None)).await {
        Ok(Some(Ok(()))) => {
            let _ = timeout(FAREWELL, shared.clients_leave()).await;
            tracing::info!(target: LOG_TARGET, "this node has handed over, and stops");
        }
        Ok(Some(Err(why))) => {
            tracing::info!(target: LOG_TARGET, "this node stops as the leader: {why}")
        }
        Ok(None) | Err(_) => (),
    }
}
