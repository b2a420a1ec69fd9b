//! Simulated wall clocks of the nodes. Polls close by these clocks; everything else uses the time
//! elapsed between two ticks (`machine`).
//!
//! Each clock has an offset, drifts, and sometimes jumps, as the scenario configures. When the
//! faults stop, all clocks show the true time. `faults::leaps` adds errors of years.

use fastrand::Rng;

use super::World;
use super::connection::request_in;
use crate::node::NodeInput;
use crate::paxos::NodeId;
use crate::sim::poll::workload::PollWorkload;
use crate::sim::report::effects::Effect;

#[derive(Debug)]
pub(crate) struct Clocks {
    rng: Rng,
    polling: PollWorkload,
    errors: Vec<ClockError>,
    are_right: bool,
    /// The latest time that any clock has ever shown, apart from leaps.
    latest: u64,
    /// The true time that has passed in outages of all machines, which take no ticks.
    pub(crate) outages_ms: u64,
}

/// The errors of a node's clock: its offset and its speed.
#[derive(Clone, Copy, Debug)]
struct ClockError {
    /// How far the clock is ahead, in ticks, plus `skew_ticks`, so that the sum is never negative.
    ahead: u64,
    /// How far the clock advances in one tick, in sixteenths of a tick.
    rate: u64,
}

/// The true time at the start of a run.
const BEGIN: u64 = 1 << 40;

/// The rate of a clock that is neither fast nor slow.
const TRUE_RATE: u64 = 16;

impl Clocks {
    pub(crate) fn new(seed: u64, members: u16, polling: PollWorkload) -> Clocks {
        let mut rng = Rng::with_seed(seed ^ 0x0000_C10C);
        let (slow, fast) = (TRUE_RATE - polling.drift, TRUE_RATE + polling.drift);
        let error = |_| ClockError {
            ahead: rng.u64(0..=polling.skew_ticks * 2),
            rate: rng.u64(slow..=fast),
        };
        let errors = (0..members).map(error).collect();
        Clocks { rng, polling, errors, are_right: false, latest: 0, outages_ms: 0 }
    }

    /// The true time.
    pub(crate) fn right(&self, now: u64) -> u64 {
        BEGIN + self.outages_ms + now
    }

    fn show(&mut self, node: NodeId, now: u64) -> u64 {
        if self.are_right {
            return self.right(now);
        }
        let PollWorkload { skew_ticks, steps, .. } = self.polling;
        let error = &mut self.errors[usize::from(node.0)];
        if steps > 0.0 && self.rng.f64() < steps {
            error.ahead = self.rng.u64(0..=skew_ticks * 2);
        }
        let shown =
            BEGIN + self.outages_ms + now * error.rate / TRUE_RATE + error.ahead - skew_ticks;
        self.latest = self.latest.max(shown);
        shown
    }

    pub(crate) fn reset_to_true_time(&mut self) {
        self.are_right = true;
    }

    /// Returns how far the latest time that any clock has shown is ahead of the true time.
    pub(crate) fn was_ahead(&self, now: u64) -> u64 {
        self.latest.saturating_sub(self.right(now))
    }
}

impl World {
    /// Reads the wall clock of a machine.
    pub(crate) fn wall_clock(&mut self, node: NodeId) -> u64 {
        let leap = if self.clocks.are_right { 0 } else { self.leaps.offset(node, self.now) };
        if leap != 0 {
            self.effects.insert(Effect::ClockLeap);
        }
        self.clocks.show(node, self.now).saturating_add_signed(leap)
    }

    /// Reads both clocks of a machine.
    pub(crate) fn tick_of(&mut self, node: NodeId) -> NodeInput {
        let elapsed = self.cluster[node].take_elapsed(self.now);
        NodeInput::Tick { elapsed, clock_ms: self.wall_clock(node) }
    }

    /// Delivers an input to a node, which puts a timestamp on a request.
    pub(crate) fn asked(&mut self, node: NodeId, mut input: NodeInput) {
        if let Some(request) = request_in(&mut input) {
            request.time_ms = self.wall_clock(node);
        }
        self.arrive(node, input);
    }
}
