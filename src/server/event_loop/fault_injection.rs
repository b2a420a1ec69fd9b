//! Executes the orders of `--allow-faults`: skipped slots, message loss, crashes, and the
//! elections of a scripted cluster.

use tokio::sync::oneshot;

use super::EventLoop;
use crate::node::Event;
use crate::node::trace::annotation::Fault;
use crate::paxos::NodeId;
use crate::wire::client::{Order, Role};

impl EventLoop {
    /// Executes a fault order in this loop iteration, and confirms it at the iteration's end.
    ///
    /// An order for the node joins the client batch, which orders it with the requests. That batch
    /// must not wait: a request that a follower forwards bypasses it, and would overtake the order.
    pub(super) fn queue_fault(&mut self, order: Order, done: oneshot::Sender<Result<(), String>>) {
        match &order {
            // The node may win an election later in this iteration, but would have skipped nothing.
            Order::Skip(_) if !self.is_leader() => {
                let _ = done.send(Err(self.not_leader()));
                return;
            }
            Order::Skip(count) => {
                self.record_fault(Fault::Skip(*count));
                self.batcher.add_urgent(Event::Skip(*count));
            }
            Order::Heal if self.is_leader() => self.batcher.add_urgent(Event::Heal),
            Order::Script(order) => self.batcher.add_urgent(Event::Script(order.clone())),
            Order::Heal | Order::Bomb(_) | Order::Lose { .. } | Order::Drain(_) => (),
        }
        self.defer(move |this| {
            // A send error means that the requester is gone.
            let _ = done.send(this.inject_fault(&order));
        });
    }

    /// Completes an order. Refuses a crash or a skip unless this node leads.
    fn inject_fault(&mut self, order: &Order) -> Result<(), String> {
        match order {
            Order::Heal | Order::Script(_) | Order::Drain(_) => Ok(()),
            Order::Bomb(_) | Order::Skip(_) if !self.is_leader() => Err(self.not_leader()),
            Order::Skip(_) => Ok(()),
            Order::Lose { to, percent } => {
                self.set_loss(*to, *percent);
                Ok(())
            }
            Order::Bomb(fuse) => {
                self.record_fault(Fault::Bomb(*fuse));
                self.network.arm_crash(*fuse);
                Ok(())
            }
        }
    }

    /// Drops this percentage of all further messages to a peer.
    pub(super) fn set_loss(&mut self, to: NodeId, percent: u8) {
        self.record_fault(Fault::LinkLoss { to, percent });
        self.network.set_loss(to, percent);
    }

    fn record_fault(&self, fault: Fault) {
        if let Some(annotator) = &self.annotator {
            annotator.record_fault(fault);
        }
    }

    fn not_leader(&self) -> String {
        format!("node {} is not the leader", self.node.status().node.0)
    }

    fn is_leader(&self) -> bool {
        self.node.status().role == Role::Leader
    }
}
