//! Cuts of the history under all other faults, in every fifth seed.
//!
//! An admin cuts once, sets policies by size and by age, and ends them, through whichever node
//! believes that it leads. `world::archive` checks that no file goes while a snapshot needs it. The
//! other checks read every entry that is not cut, and the reference executor keeps the cut ones.

use fastrand::Rng;

use super::scenario::Scenario;
use crate::paxos::{Retain, RetentionPolicy, Slot};
use crate::sim::world::World;

/// The mean number of orders in a run.
const ORDERS: u64 = 12;

/// An age that no entry reaches in a run, but that a leap or an outage exceeds.
const LONG_AGE_MS: u64 = 30 * 86_400_000;

/// The admin who gives the orders.
#[derive(Debug)]
pub(crate) struct Retainer {
    /// The mean time between two orders; 0 for none.
    pub(crate) mean_ticks: u64,
    rng: Rng,
}

impl Retainer {
    pub(crate) fn new(seed: u64, scenario: &Scenario) -> Retainer {
        let is_on = seed % 5 == 3
            && scenario.process.restart_ticks > 0
            && scenario.process.crash_ticks > 0
            && scenario.snapshot_slots > 0;
        let mean_ticks = u64::from(is_on) * scenario.storm_ticks / ORDERS;
        Retainer { mean_ticks, rng: Rng::with_seed(seed ^ 0x0C07_0FF5) }
    }
}

impl World {
    /// Gives the leader a random order.
    pub(crate) fn retain(&mut self) {
        let (decided, storm) = (self.checks.decided(), self.scenario.storm_ticks);
        let rng = &mut self.retainer.rng;
        let order = if rng.bool() {
            Retain::Before(Slot(decided.saturating_sub(rng.u64(0..30))))
        } else {
            let age = match rng.u8(0..4) {
                0 => None,
                1 => Some(LONG_AGE_MS),
                _ => Some(rng.u64(1..=storm / 4)),
            };
            let bytes = rng.bool().then(|| rng.u64(0..4000));
            Retain::Policy(RetentionPolicy::new(age, bytes), Vec::new())
        };
        self.order(order);
    }

    /// Passes an order to a node that believes that it leads. The node may refuse it.
    pub(crate) fn order(&mut self, order: Retain) {
        let Some(leader) = self.leader().filter(|it| !self.is_earlier_release(*it)) else { return };
        self.log(leader, "retains", || order.to_string());
        if let Some(node) = &mut self.machine(leader).node {
            let _ = node.retain(Some(order), false);
        }
    }
}
