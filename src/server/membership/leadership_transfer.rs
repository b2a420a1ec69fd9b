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
        // A reconfiguration ends the transfer with a campaign, after which this node may lead on.
        if self.0.is_empty() || replica.is_handing_over() || replica.is_campaigning() {
            return;
        }
        let me = replica.config().node.0;
        let leads = replica.is_leading();
        for (NodeId(target), done) in self.0.drain(..) {
            let failed =
                || format!("node {target} did not take over, so node {me} is still the leader");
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
            tracing::info!(target: LOG_TARGET, "transferred leadership; shutting down");
        }
        Ok(Some(Err(why))) => {
            tracing::info!(
                target: LOG_TARGET,
                "shutting down without transferring leadership: {why}"
            )
        }
        Ok(None) | Err(_) => (),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::{Node, NodeInput, StoredFiles};
    use crate::paxos::{
        Config, Envelope, Incarnation, PreVoteAnswer, Record, Seal, Slot, Timing, Wal,
    };
    use crate::rsm::machine::Stateless;
    use crate::server::erased::{AnyMachine, AnyWal};
    use crate::storage::wal::MemoryWal;

    /// Fails if a transfer counts as done while the old leader campaigns, as it does after a change
    /// of members.
    #[test]
    fn transfer_is_incomplete_while_the_old_leader_campaigns() {
        let (me, peer, incarnation) = (NodeId(0), NodeId(1), Incarnation(1));
        let mut config = Config::new(me, incarnation, 3, Timing::from_election(400));
        config.recalls = false;
        let mut wal = MemoryWal::default();
        wal.commit(&[Record::Incarnation { node: peer, incarnation }]).expect("memory takes all");
        let machine: AnyMachine = Box::new(Stateless);
        let node = Node::open(config, AnyWal::new(wal), StoredFiles::default(), machine);
        let mut node = node.expect("it opens");
        let seal = Seal { incarnation, known: Vec::new() };
        let yes = PreVoteAnswer { round: 1, yes: true, promised: None, decided: Slot(0), seal };
        let yes = Event::Message(Envelope { from: peer, to: me, message: yes.into() });
        node.handle([NodeInput::tick(1000), yes.into()], &mut Vec::new()).expect("no error");
        assert!(node.replica().is_campaigning());

        let (done, mut outcome) = oneshot::channel();
        let mut transfers = LeadershipTransfers(vec![(peer, done)]);
        transfers.answer(&node);
        assert_eq!(outcome.try_recv(), Err(oneshot::error::TryRecvError::Empty));
    }
}
