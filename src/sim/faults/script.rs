//! Scripted elections: random orders take the place of the election timeouts.
//!
//! The master gives its orders only to a settled cluster. These come at any time, so several nodes
//! may hold a turn at once, and a turn may list any voters. Such orders guarantee no progress. When
//! the faults stop, all nodes therefore restart with the usual timeouts.

use super::features::Feature;
use super::scenario::Scenario;
use crate::node::Event;
use crate::paxos::{ClientId, Gate, NodeId, ScriptOrder, Slot, Turn};
use crate::sim::world::World;

impl Scenario {
    /// Returns the scenario of a seed's scripted run, if the seed has one.
    pub(crate) fn scripted(&self, seed: u64) -> Option<Scenario> {
        let mut rng = self.feature(Feature::Scripted, seed)?;
        let mut scenario = self.clone();
        scenario.load.order_ticks = self.election_ticks / rng.u64(1..=8);
        Some(scenario)
    }

    pub(crate) fn is_scripted(&self) -> bool {
        self.load.order_ticks > 0
    }
}

impl World {
    /// Sends a random order to a node.
    pub(super) fn send_order(&mut self, node: NodeId) {
        let order = match self.rng.u8(0..10) {
            0 => ScriptOrder::StepDown,
            1 => ScriptOrder::Turn(None),
            2 | 3 => ScriptOrder::Persist,
            4 => {
                let clients = (0..self.scenario.load.clients).map(|id| ClientId(id.into()));
                let deferred = clients.filter(|_| self.rng.u8(0..4) == 0).collect();
                let end = Slot(self.checks.decided() + self.rng.u64(0..8));
                ScriptOrder::Gate(Gate { deferred, end: self.rng.bool().then_some(end) })
            }
            5 if self.rng.u8(0..8) == 0 => ScriptOrder::WithholdLog,
            5 => ScriptOrder::Gate(Gate::default()),
            _ => {
                let after = self.leader().filter(|_| self.rng.bool());
                let voters = self.cluster.ids().filter(|_| self.rng.u8(0..4) == 0).collect();
                ScriptOrder::Turn(Some(Turn { after, voters }))
            }
        };
        self.arrive(node, Event::Script(order));
    }

    /// Ends the scripted part of a run, if it has one.
    pub(crate) fn end_script(&mut self) {
        if self.scenario.is_scripted() {
            self.scenario.load.order_ticks = 0;
            self.cluster.ids().for_each(|node| self.crash(node, "restarts without a script"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::report::trace::Sinks;

    /// Fails if scripted nodes elect a leader by timeout, or if the random orders elect none, so
    /// that the scripted runs would check nothing.
    #[test]
    fn only_orders_elect_a_leader() {
        let decided = |order_ticks| {
            let mut scenario = Scenario::calm(3, 64);
            scenario.load.order_ticks = order_ticks;
            let mut world = World::new(1, scenario, Sinks::default());
            world.run_with_faults();
            world.checks.decided()
        };
        assert_eq!(decided(1 << 40), 0);
        assert!(decided(32) > 10);
    }
}
