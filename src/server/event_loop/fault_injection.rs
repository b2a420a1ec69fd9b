//! Executes the orders of `--allow-faults`: skipped slots, message loss, and crashes.

use tokio::sync::oneshot;

use super::EventLoop;
use crate::node::Event;
use crate::node::trace::annotation::Fault;
use crate::wire::client::{Order, Role};

impl EventLoop {
    /// Defers a fault order to the end of this loop iteration. On a leader, a skip or heal also
    /// joins the client batch, which orders it with the requests.
    pub(super) fn queue_fault(&mut self, order: Order, done: oneshot::Sender<Result<(), String>>) {
        match order {
            Order::Skip(count) if self.is_leader() => {
                self.record_fault(Fault::Skip(count));
                self.batcher.add(Event::Skip(count), 0);
            }
            Order::Heal if self.is_leader() => self.batcher.add(Event::Heal, 0),
            Order::Skip(_) | Order::Heal | Order::Bomb(_) | Order::Lose { .. } => (),
        }
        self.defer(move |this| {
            // A send error means that the requester is gone.
            let _ = done.send(this.inject_fault(&order));
        });
    }

    /// Injects message loss or a crash. Refuses a crash or a skip unless this node leads.
    fn inject_fault(&mut self, order: &Order) -> Result<(), String> {
        match order {
            Order::Heal => Ok(()),
            Order::Bomb(_) | Order::Skip(_) if !self.is_leader() => {
                Err(format!("node {} is not the leader", self.node.status().node.0))
            }
            Order::Skip(_) => Ok(()),
            Order::Lose { to, percent } => {
                self.record_fault(Fault::LinkLoss { to: *to, percent: *percent });
                self.network.set_loss(*to, *percent);
                Ok(())
            }
            Order::Bomb(fuse) => {
                self.record_fault(Fault::Bomb(*fuse));
                self.network.arm_crash(*fuse);
                Ok(())
            }
        }
    }

    fn record_fault(&self, fault: Fault) {
        if let Some(annotator) = &self.annotator {
            annotator.record_fault(fault);
        }
    }

    fn is_leader(&self) -> bool {
        self.node.status().role == Role::Leader
    }
}
