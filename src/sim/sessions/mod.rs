//! A cluster whose session table has tiny bounds, with clients that idle, withdraw requests or die.
//!
//! Every eighth seed has this run beside its ordinary one. It lasts minutes of simulated time, so
//! that grace periods end. The nodes, the sessions and their routers are the real code. The run has
//! its own random numbers, and changes no report or trace of the other.
//!
//! | module | content |
//! |---|---|
//! | `cluster` | the nodes, their messages and their faults |
//! | `users` | the running clients, and the visitors that abandon their sessions |
//! | `checks` | the invariants, and the recovery at the end |

mod checks;
mod cluster;
mod users;

use fastrand::Rng;

use super::queue::Queue;
use super::report::trace::{Line, Sink};
use super::run::catch_panic;
use crate::node::{Event, Output};
use crate::paxos::NodeId;
use crate::rsm::sessions::SessionBounds;
use checks::Checks;
use cluster::Machine;
use users::User;

/// The default election timeout. A tick is a millisecond.
const ELECTION_MS: u64 = 400;

/// The time between two turns of the nodes' timers and of the users.
const TURN_INTERVAL_MS: u64 = ELECTION_MS / 4;

/// The time during which faults happen.
const STORM_MS: u64 = 60_000;

/// The time within which the table must have room again after the faults.
const RECOVERY_TIMEOUT_MS: u64 = 60_000;

/// A planned event.
enum Step {
    Turn,
    /// An event arrives at a node.
    Event(NodeId, Box<Event>),
    /// An output of a node arrives at the user with this index.
    Output(usize, Box<Output>),
}

struct Run {
    rng: Rng,
    now: u64,
    queue: Queue<Step>,
    last_serial: u64,
    bounds: SessionBounds,
    /// The share of messages that are lost.
    loss: f64,
    next_fault_at: u64,
    machines: Vec<Machine>,
    users: Vec<User>,
    checks: Checks,
    /// The faults and their effects, for the reader of a failure.
    log: Vec<Line>,
}

/// Runs the sessions of this seed, if it has any. Sends their log to `sink` if they fail.
///
/// # Panics
///
/// Panics if an invariant breaks, or if the cluster does not recover after the faults stop.
pub(super) fn run(seed: u64, sink: Option<&mut Sink>) {
    if seed % 8 != 1 {
        return;
    }
    let mut run = Run::new(seed);
    let Err(why) = catch_panic(|| run.run()) else { return };
    if let Some(sink) = sink {
        run.log.iter().for_each(sink);
    }
    panic!("tiny session table (`indelible sim --seed {seed}` shows its faults): {why}");
}

impl Run {
    fn new(seed: u64) -> Run {
        let mut rng = Rng::with_seed(seed ^ 0x5E55);
        let mut run = Run {
            bounds: SessionBounds { sessions: rng.usize(1..=6), reply_bytes: rng.usize(60..600) },
            loss: if rng.bool() { 0.02 } else { 0.0 },
            next_fault_at: rng.u64(0..STORM_MS / 4),
            rng,
            now: 0,
            queue: Queue::default(),
            last_serial: 0,
            machines: Vec::new(),
            users: Vec::new(),
            checks: Checks::default(),
            log: Vec::new(),
        };
        run.add_machines();
        run.add_users();
        run.plan(0, Step::Turn);
        run
    }

    fn run(&mut self) {
        self.run_until(STORM_MS);
        while let Some(obstacle) = self.obstacle_to_recovery() {
            assert!(self.now < STORM_MS + RECOVERY_TIMEOUT_MS, "no recovery: {obstacle}");
            self.run_until(self.now + ELECTION_MS);
        }
    }

    fn run_until(&mut self, end: u64) {
        while self.now < end {
            let (at, step) = self.queue.pop().expect("turns never end");
            self.now = at;
            match step {
                Step::Turn => {
                    self.plan(TURN_INTERVAL_MS, Step::Turn);
                    self.turn_machines();
                    self.turn_users();
                }
                Step::Event(node, event) => self.handle(node, *event),
                Step::Output(user, output) => self.on_user_output(user, *output),
            }
        }
    }

    fn has_faults(&self) -> bool {
        self.now < STORM_MS
    }

    /// Draws whether something happens in this turn that happens once in `mean_ms` during faults.
    fn happens(&mut self, mean_ms: u64) -> bool {
        self.has_faults() && self.rng.u64(0..mean_ms) < TURN_INTERVAL_MS
    }

    /// Sends a message, which may be lost, and may overtake others.
    fn send(&mut self, step: Step) {
        if !self.has_faults() || self.rng.f64() >= self.loss {
            let delay_ms = self.rng.u64(1..=20);
            self.plan(delay_ms, step);
        }
    }

    fn plan(&mut self, after_ms: u64, step: Step) {
        self.queue.push(self.now + after_ms, step);
    }

    fn serial(&mut self) -> u64 {
        self.last_serial += 1;
        self.last_serial
    }

    fn log(&mut self, node: Option<NodeId>, what: &'static str, note: String) {
        self.log.push(Line {
            at: self.now,
            node,
            what,
            ballot: None,
            slot: None,
            disk: None,
            note,
        });
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::test_counts::count;

    /// Fails if a change of the simulation makes one of its situations unreachable.
    #[test]
    fn sessions_meet_all_situations() {
        let mut seen = BTreeSet::new();
        let seeds = std::env::var("INDELIBLE_SIM_SEEDS").ok().and_then(|text| text.parse().ok());
        for seed in 0..seeds.unwrap_or(count(8, 24)) {
            let mut run = Run::new(seed);
            if let Err(why) = catch_panic(|| run.run()) {
                let log: Vec<String> = run.log.iter().map(ToString::to_string).collect();
                panic!("sessions of seed {seed}: {why}\n{}", log.join("\n"));
            }
            seen.extend(run.log.iter().map(|line| line.what));
        }
        let expected = [
            "evicts",
            "refuses",
            "asks for clients",
            "names clients",
            "tells a lease",
            "withdraws in time",
            "withdraws late",
        ];
        for what in expected {
            assert!(seen.contains(what), "nobody {what}");
        }
    }
}
