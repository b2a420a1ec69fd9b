//! The number and behaviour of lock holders in a run: a part of its scenario.

use fastrand::Rng;

use crate::sim::faults::scenario::{Scenario, length, share};

/// The maximum speed of a drifting clock, as a multiple of the true speed.
pub(crate) const DRIFT_MAX: u64 = 4;

/// The settings of lock holders, whose sessions end when they send nothing for too long.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct LockWorkload {
    /// The number of lock holders.
    pub holders: u16,
    /// The shortest time to live of a session.
    pub ttl_ticks_min: u64,
    /// The longest time to live of a session.
    pub ttl_ticks_max: u64,
    /// The maximum speed of nodes' clocks, as a multiple of the true speed.
    pub fastest: u64,
    /// The share of turns in which a client sends a new request.
    pub busy: f64,
    /// The share of turns in which requests go through any node instead of the leader.
    pub posts: f64,
    /// The share of a holder's turns in which it dies.
    pub dies: f64,
    /// The share of a holder's turns in which it ends its session.
    pub ends: f64,
    /// The share of a holder's turns in which it is stopped for a while.
    pub stops: f64,
    /// The share of holders that die when the faults stop.
    pub left_behind: f64,
    /// The share of proposed session ends whose leader is cut off before it replicates them.
    pub orphans: f64,
}

impl LockWorkload {
    /// A workload without lock holders.
    pub const NONE: LockWorkload = LockWorkload {
        holders: 0,
        ttl_ticks_min: 1,
        ttl_ticks_max: 1,
        fastest: 1,
        busy: 1.0,
        posts: 0.0,
        dies: 0.0,
        ends: 0.0,
        stops: 0.0,
        left_behind: 0.0,
        orphans: 0.0,
    };

    /// Draws the workload of a seed; every second seed has none. A separate random generator keeps
    /// all other draws of the seed unchanged.
    pub(crate) fn draw(seed: u64, scenario: &Scenario) -> LockWorkload {
        let rng = &mut Rng::with_seed(seed ^ 0x7E4A);
        if rng.bool() {
            return LockWorkload::NONE;
        }
        let election_ticks = scenario.election_ticks;
        let ttl_ticks_min = election_ticks * 2;
        let tenancy = LockWorkload {
            holders: rng.u16(1..=4),
            ttl_ticks_min,
            ttl_ticks_max: ttl_ticks_min + length(rng, election_ticks * 28),
            fastest: if scenario.process.drift { DRIFT_MAX } else { 1 },
            // Without client requests nothing is decided, unless a leader proposes something.
            busy: if rng.bool() { 1.0 } else { share(rng, 0.3) },
            posts: share(rng, 1.0),
            dies: share(rng, 0.1),
            ends: share(rng, 0.1),
            stops: share(rng, 0.2),
            left_behind: share(rng, 1.0),
            orphans: 0.0,
        };
        // The fault `orphaned_expiry` needs a live holder whose session expires, as during a stop.
        if rng.bool() { tenancy } else { LockWorkload { orphans: 1.0, stops: 0.2, ..tenancy } }
    }
}
