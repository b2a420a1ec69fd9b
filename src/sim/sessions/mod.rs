//! The workload of a tiny session table: clients that idle, withdraw requests, or die.
//!
//! A `user` runs a real session. A *visitor* sends one request and is never seen again. Both send
//! [jobs](Job), which change no state. `checks` has the invariants. After the faults, a new lease
//! must be granted, and the abandoned sessions must shrink to their share of the table.

mod checks;
#[cfg(test)]
mod tests;
mod user;

use fastrand::Rng;

use super::checks::divergence::Reference;
use super::faults::features::Feature;
use super::faults::scenario::Scenario;
use super::lock::checks::AppliedSlot;
use super::queue::Queue;
use super::world::connection::{Party, Sent, TurnContext, request_in};
use super::world::state_machine::{self, Job};
use crate::node::{Event, NodeInput, Output};
use crate::paxos::{ClientId, Envelope, NodeId, Request, RequestNumber};
use crate::rsm::sessions::SessionBounds;
use checks::SessionChecker;
use user::User;

/// The mean time between two turns of a user. A tick is a millisecond.
pub(crate) const TURN_TICKS: u64 = 200;

const USERS: usize = 8;

/// The room in the table for the replies of a lock holder or a voter.
const PARTY_REPLY_BYTES: usize = 600;

/// The longest delay of a late copy of a request.
const LATE_COPY_TICKS: u64 = 15_000;

/// The time within which the table must have room again after the faults.
const RECOVERY_TICKS: u64 = 60_000;

/// The users of a run, of which most runs have none, and the bounds of the session table.
pub(crate) struct Sessions {
    pub(crate) bounds: SessionBounds,
    pub(crate) users: Vec<User>,
    /// The number of lock holders, voters and users.
    leased_parties: usize,
    dice: Dice,
    /// Copies of requests that arrive much later, as over a connection that has recovered.
    late_copies: Queue<Request>,
    checker: SessionChecker,
}

/// The random decisions of users and visitors, and their serial numbers.
struct Dice {
    rng: Rng,
    last_serial: u64,
}

/// The state of the cluster, as far as the checks of sessions depend on it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Health {
    /// Whether the leader is sure to see a client that runs.
    pub(crate) is_orderly: bool,
    /// Whether a leader can know that all members are able to apply an eviction.
    pub(crate) may_evict: bool,
    /// Whether a sync may take several election timeouts, and so delay the end of a session.
    pub(crate) has_slow_disk: bool,
}

impl Dice {
    /// Draws whether something happens in this turn that happens once in `mean_ticks` of faults.
    fn happens(&mut self, mean_ticks: u64, context: &TurnContext) -> bool {
        context.faults && self.rng.u64(0..mean_ticks) < TURN_TICKS
    }

    fn serial(&mut self) -> u64 {
        self.last_serial += 1;
        self.last_serial
    }

    fn job(&mut self) -> Job {
        Job { id: Some(self.serial()), reply_bytes: self.rng.u8(0..100) }
    }

    fn any_node(&mut self, context: &TurnContext) -> NodeId {
        NodeId(self.rng.u16(0..context.nodes.len() as u16))
    }
}

impl Sessions {
    /// Creates the users of a seed. `first` is the position of the first among all parties.
    pub(super) fn new(seed: u64, scenario: &Scenario, first: usize) -> Sessions {
        let others = usize::from(scenario.tenancy.holders + scenario.polling.voters);
        let mut sessions = Sessions {
            bounds: SessionBounds::default(),
            users: Vec::new(),
            leased_parties: others + USERS,
            dice: Dice { rng: Rng::with_seed(seed), last_serial: 0 },
            late_copies: Queue::default(),
            checker: SessionChecker::default(),
        };
        let Some(mut rng) = scenario.feature(Feature::Sessions, seed) else { return sessions };
        // The holders and voters must find room once the users have given theirs up.
        sessions.bounds = SessionBounds {
            sessions: rng.usize(1..=6) + others,
            reply_bytes: rng.usize(60..600) + others * PARTY_REPLY_BYTES,
        };
        for index in 0..USERS {
            let posts = if rng.u8(0..4) == 0 { 0.5 } else { 0.0 };
            let party =
                Party { index: first + index, election_ticks: scenario.election_ticks, posts };
            sessions.users.push(User::new(index, party, &mut sessions.dice));
        }
        sessions
    }

    pub(super) fn are_on(&self) -> bool {
        !self.users.is_empty()
    }

    /// Runs a user's turn, and returns its messages. Visitors and late copies come with the first
    /// user.
    pub(super) fn turn(
        &mut self,
        index: usize,
        context: TurnContext,
        health: Health,
        reference: &Reference,
    ) -> Sent {
        self.checker.on_turn(&context, health.is_orderly);
        if context.is_muted {
            return Vec::new();
        }
        if context.nodes.iter().all(|node| node.is_responsive) && !health.has_slow_disk {
            let leased_max = self.bounds.sessions + self.leased_parties;
            self.checker.check_leased(reference, leased_max, context.now);
        }
        if index == 0 && !context.faults {
            // An eviction travels with a request, and a request reveals a refused session.
            let is_due = !self.users[0].connection.has_lease(context.clock)
                || health.may_evict && !self.surplus(reference).is_empty();
            self.users[0].offer_request(is_due, context.now);
        }
        let mut sent = self.users[index].turn(&context, &mut self.dice, &mut self.checker);
        if index == 0 && self.dice.happens(1500, &context) {
            sent.push(self.visit(&context));
        }
        for (_, input) in &mut sent {
            if let Some(request) = request_in(input)
                && context.faults
                && self.dice.rng.u8(0..4) == 0
            {
                let arrives = context.now + self.dice.rng.u64(0..LATE_COPY_TICKS);
                self.late_copies.push(arrives, request.clone());
            }
        }
        while let Some(request) = self.late_copies.pop_due(context.now) {
            sent.push((self.dice.any_node(&context), Event::Post(request).into()));
        }
        sent
    }

    fn visit(&mut self, context: &TurnContext) -> (NodeId, NodeInput) {
        let client = state_machine::user_session(None, self.dice.serial());
        let number = RequestNumber(1);
        let body = self.dice.job().encode();
        let request = Request { client, number, low_water: number, ttl_ms: 0, time_ms: 0, body };
        (self.dice.any_node(context), Event::Post(request).into())
    }

    pub(super) fn on_applied(&mut self, applied: &AppliedSlot) {
        self.checker.on_applied(applied);
    }

    pub(super) fn check_output(&mut self, index: usize, output: &Output, clock: u64) {
        self.checker.check_output(&self.users[index], output, clock);
    }

    pub(super) fn check_evictions(&mut self, envelope: &Envelope, now: u64) {
        self.checker.check_evictions(&self.users, envelope, now);
    }

    /// Returns the abandoned sessions that exceed their share of the table.
    fn surplus(&self, reference: &Reference) -> Vec<ClientId> {
        let runs = |client| self.users.iter().any(|user| user.connection.id() == client);
        let is_in_use = |client| runs(client) || state_machine::is_owner(client);
        reference.sessions().surplus(self.bounds, is_in_use)
    }

    /// The extra time that the recovery of a run may take.
    pub(super) fn timeout(&self) -> u64 {
        if self.are_on() { RECOVERY_TICKS } else { 0 }
    }

    /// Describes what has not recovered yet after the faults.
    pub(super) fn obstacle(
        &self,
        reference: &Reference,
        clock: u64,
        may_evict: impl FnOnce() -> bool,
    ) -> Option<String> {
        if !self.users.first()?.connection.has_lease(clock) {
            return Some("simulated client 0 has not obtained a session lease".to_owned());
        }
        if let Some(index) = self.users.iter().position(|user| !user.awaited.is_empty()) {
            let numbers = self.users[index].awaited.keys().map(|number| number.0.to_string());
            return Some(format!(
                "simulated client {index} is still waiting for a response (request numbers: {})",
                Vec::from_iter(numbers).join(", ")
            ));
        }
        let surplus = self.surplus(reference);
        (!surplus.is_empty() && may_evict()).then(|| {
            format!(
                "the abandoned client sessions {surplus:?} exceed the session limit but have not \
                 been evicted"
            )
        })
    }
}
