//! Idle nodes that sleep in some seeds, as they do in the server.
//!
//! A sleeping node gets no tick until the deadline that it has reported, or until an input arrives.
//! Unlike the server, the simulator does not wake a node for the pings of its clients.
//!
//! Heartbeats wake a node so often that a forgotten timer would rarely stop a run. The simulator
//! therefore also checks that no timer fires in a tick before the reported deadline.

use super::World;
use crate::node::NodeInput;
use crate::paxos::{Ballot, Command, Envelope, Message, NodeId};
use crate::sim::report::effects::Effect;

/// A tick that an idle node gets before its reported deadline.
pub(super) struct EarlyTick {
    /// The time from this tick to the deadline.
    left_ms: u64,
    view: Option<Ballot>,
}

impl EarlyTick {
    /// Checks a message that the node has sent in this tick.
    ///
    /// # Panics
    ///
    /// Panics if the message shows that a timer has fired.
    pub(super) fn check(&self, envelope: &Envelope) {
        let ends_session = |command: &Command| matches!(command, Command::End(_));
        // Wake-ups of the state machine are exempt, because a wall clock may jump at any time.
        let what = match &envelope.message {
            Message::Heartbeat(it) if Some(it.ballot) == self.view => "sent a heartbeat",
            Message::Canvass(_) => "began a pre-vote",
            Message::Accept(it) if it.run.commands.iter().any(ends_session) => "ended a session",
            _ => return,
        };
        panic!(
            "invariant `idle` violated: {} {what} although it reported no deadline for another \
             {} ms",
            envelope.from, self.left_ms
        );
    }
}

impl World {
    /// Returns whether a running node sleeps through the tick that is due now.
    pub(super) fn skips_tick(&mut self, node: NodeId) -> bool {
        if !self.has_sleeping_nodes {
            return false;
        }
        let machine = &mut self.cluster[node];
        let idle_ms = machine.node.as_ref().map_or(0, |running| running.idle_ms());
        if machine.elapsed(self.now) >= idle_ms {
            return false;
        }
        machine.is_asleep = true;
        self.effects.insert(Effect::Sleep);
        true
    }

    /// Tells a sleeping node the time, because an input is about to arrive.
    pub(super) fn end_sleep(&mut self, node: NodeId) {
        let machine = &self.cluster[node];
        if machine.is_asleep && machine.node.is_some() && !machine.is_busy(self.now) {
            let tick = self.tick_of(node);
            self.handle(node, vec![tick]);
        }
    }

    /// Returns the check for a turn whose only input is a tick before the node's deadline.
    pub(super) fn early_tick(&self, node: NodeId, inputs: &[NodeInput]) -> Option<EarlyTick> {
        let [NodeInput::Tick { elapsed, .. }] = inputs else { return None };
        if !self.has_sleeping_nodes {
            return None;
        }
        let running = self.cluster.running(node)?;
        let left_ms = running.idle_ms().saturating_sub(*elapsed);
        (left_ms > 0).then(|| EarlyTick { left_ms, view: running.replica().view() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::faults::scenario::Scenario;
    use crate::sim::report::trace::Sinks;

    /// Fails if no idle node ever sleeps, or if a leader sleeps through its heartbeats.
    #[test]
    fn sleeping_nodes_keep_their_leader() {
        let mut world = World::new(1, Scenario::calm(3, 256), Sinks::default());
        world.has_sleeping_nodes = true;
        world.run_until(4 * 256, |_| false);
        world.calm();
        let leaders = |world: &World| Vec::from_iter(world.cluster.leading());
        let first = leaders(&world);
        assert_eq!(first.len(), 1);
        assert!(!world.run_until(8 * 256, |world| leaders(world) != first), "the leader changed");
        for node in world.cluster.ids() {
            assert!(world.run_until(256, |world| world.cluster[node].is_asleep), "{node} is awake");
        }
    }
}
