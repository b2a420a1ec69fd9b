//! The workload of voters in a run, and the errors of nodes' clocks: a part of its scenario.

use fastrand::Rng;

use crate::sim::faults::scenario::{Scenario, length, share};

/// The settings of voters and their polls, and of nodes' clocks.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct PollWorkload {
    /// The number of voters.
    pub voters: u16,
    /// The mean time between a voter's turns.
    pub turn_ticks: u64,
    /// The time to live of a voter's session.
    pub ttl_ticks: u64,
    /// The share of turns in which a voter opens a poll.
    pub opens: f64,
    /// The share of polls that have a deadline.
    pub timed: f64,
    /// The maximum duration of a poll with a deadline.
    pub for_ticks: u64,
    /// The share of turns in which a voter closes a poll by hand.
    pub closes: f64,
    /// The share of turns in which a voter answers any poll, even one that is closed, did not ask
    /// the voter, or already has the voter's answer.
    pub changes: f64,
    /// The probability that a voter who sees an open poll does not answer it, while faults happen.
    pub silent: f64,
    /// The share of a voter's turns in which it is killed.
    pub crashes: f64,
    /// The share of lines that are torn because the voter is killed while it writes them.
    pub torn: f64,
    /// The share of a voter's turns in which it ends its session.
    pub ends: f64,
    /// The share of turns in which requests go through any node instead of the leader.
    pub posts: f64,
    /// The share of voters that are killed when the faults stop and do not return.
    pub left_behind: f64,
    /// Whether the remaining voters close all polls at the end.
    pub tidies: bool,
    /// The maximum error of a node's clock, ahead or behind.
    pub skew_ticks: u64,
    /// The maximum error in the speed of a node's clock, in sixteenths of the true speed.
    pub drift: u64,
    /// The probability that a node's clock jumps to another time before each reading.
    pub steps: f64,
}

/// One in this many seeds has polls.
const EVERY: u8 = 4;

impl PollWorkload {
    /// A workload without voters.
    pub const NONE: PollWorkload = PollWorkload {
        voters: 0,
        turn_ticks: 1,
        ttl_ticks: 1,
        opens: 0.0,
        timed: 0.0,
        for_ticks: 1,
        closes: 0.0,
        changes: 0.0,
        silent: 0.0,
        crashes: 0.0,
        torn: 0.0,
        ends: 0.0,
        posts: 0.0,
        left_behind: 0.0,
        tidies: true,
        skew_ticks: 0,
        drift: 0,
        steps: 0.0,
    };

    /// Returns a workload of ordinary polls without faults.
    #[must_use]
    pub fn calm(voters: u16, election_ticks: u64) -> PollWorkload {
        PollWorkload {
            voters,
            turn_ticks: 1 + election_ticks / 4,
            ttl_ticks: election_ticks * 8,
            opens: 0.3,
            timed: 0.5,
            for_ticks: election_ticks * 4,
            closes: 0.05,
            changes: 0.1,
            silent: 0.3,
            ..PollWorkload::NONE
        }
    }

    /// Draws the workload of a seed. A separate random generator keeps all other draws unchanged.
    pub(crate) fn draw(seed: u64, scenario: &Scenario) -> PollWorkload {
        let rng = &mut Rng::with_seed(seed ^ 0x0B0A_2D5A);
        if rng.u8(0..EVERY) > 0 {
            return PollWorkload::NONE;
        }
        let election_ticks = scenario.election_ticks;
        let turn_ticks = election_ticks / 8 + length(rng, election_ticks);
        PollWorkload {
            voters: rng.u16(1..=4),
            turn_ticks,
            // A voter that keeps losing its session would prevent the polls from closing.
            ttl_ticks: turn_ticks * 8 + length(rng, election_ticks * 28),
            opens: 0.1 + share(rng, 0.6),
            timed: rng.f64(),
            for_ticks: length(rng, election_ticks * 12),
            closes: share(rng, 0.2),
            changes: share(rng, 0.3),
            silent: share(rng, 0.8),
            crashes: share(rng, 0.1),
            torn: share(rng, 0.3),
            ends: share(rng, 0.05),
            posts: share(rng, 1.0),
            left_behind: share(rng, 1.0),
            tidies: rng.bool(),
            skew_ticks: if rng.bool() { 0 } else { length(rng, election_ticks * 8) },
            drift: if rng.bool() { 0 } else { 1 },
            steps: share(rng, 0.01),
        }
    }
}
