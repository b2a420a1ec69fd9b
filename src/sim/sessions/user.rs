//! A user: a real session that may be busy or idle, withdraw requests, be cut off, and die.

use std::collections::BTreeMap;

use super::Dice;
use super::checks::SessionChecker;
use crate::client::stepped::Delivery;
use crate::node::{Event, Output};
use crate::paxos::{ClientId, RequestNumber};
use crate::sim::world::connection::{Connection, Party, Sent, TurnContext, request_in};
use crate::sim::world::state_machine::{self, Job};

/// The users from this index on have sessions without a lease, and send so rarely that these are
/// the least recently used ones. They never die.
const FIRST_IDLE: usize = 5;

/// The maximum number of requests that a user waits for.
const IN_FLIGHT_MAX: usize = 3;

pub(super) const TTL_TICKS: u64 = 4000;

/// The least time between two [offered](User::offer_request) requests.
const OFFER_INTERVAL_TICKS: u64 = 2000;

pub(crate) struct User {
    index: usize,
    pub(super) connection: Connection,
    is_leased: bool,
    /// The time until which the user reaches no node.
    pub(super) cut_until: u64,
    /// The jobs that the user waits for.
    pub(super) awaited: BTreeMap<RequestNumber, Job>,
    last_request_at: u64,
    /// Whether the user sends a request in its next turn.
    has_request: bool,
}

impl User {
    pub(super) fn new(index: usize, party: Party, dice: &mut Dice) -> User {
        let mut user = User {
            index,
            connection: Connection::new(party, ClientId(0), 0),
            is_leased: false,
            cut_until: 0,
            awaited: BTreeMap::new(),
            last_request_at: 0,
            has_request: false,
        };
        user.open_session(true, dice);
        user
    }

    /// Replaces the user's process with a new one. The old session is abandoned.
    fn open_session(&mut self, has_faults: bool, dice: &mut Dice) {
        let id = state_machine::user_session(Some(self.index), dice.serial());
        // After the faults, one user keeps asking for a lease, and no other takes its room.
        self.is_leased =
            self.index == 0 || (self.index < FIRST_IDLE && has_faults && dice.rng.bool());
        self.connection.reopen(id, if self.is_leased { TTL_TICKS } else { 0 });
        self.awaited.clear();
    }

    /// Returns the user's connection, unless the user is cut off.
    pub(crate) fn connection_at(&self, now: u64) -> Option<&Connection> {
        (now >= self.cut_until).then_some(&self.connection)
    }

    /// Lets the user send a request that is due, unless it has just sent one or waits for one.
    pub(super) fn offer_request(&mut self, is_due: bool, now: u64) {
        self.has_request =
            is_due && self.awaited.is_empty() && now >= self.last_request_at + OFFER_INTERVAL_TICKS;
    }

    /// Runs one turn of the user, and returns the messages that it sends.
    pub(super) fn turn(
        &mut self,
        context: &TurnContext,
        dice: &mut Dice,
        checker: &mut SessionChecker,
    ) -> Sent {
        self.inject_fault(context, dice, checker);
        let mut own = self.own_view(context.clone());
        // With faults, `wake` would sometimes connect to a random node.
        own.faults = false;
        self.connection.wake(&own, &mut dice.rng);
        for _ in 0..self.draw_requests(context, dice) {
            let job = dice.job();
            let number = self.connection.call(job.encode(), &own);
            self.awaited.insert(number, job);
            self.last_request_at = context.now;
            self.has_request = false;
            checker.on_call(self.connection.id(), number, job);
        }
        // With faults, some requests go through other nodes.
        own.faults = context.faults;
        let mut sent = self.connection.flush(&own, &mut dice.rng);
        for request in sent.iter_mut().filter_map(|(_, input)| request_in(input)) {
            checker.on_sent(request);
        }
        // Any node is asked for the remaining time of a lease. A follower forwards the question.
        if self.connection.has_lease(context.clock) && dice.happens(3000, context) {
            let id = self.connection.next_query_id();
            let session = self.connection.id();
            checker.on_lease_query(id, session);
            sent.push((dice.any_node(context), Event::Lease { id, session }.into()));
        }
        sent
    }

    /// Returns the nodes as this user sees them.
    fn own_view(&self, mut context: TurnContext) -> TurnContext {
        if context.now < self.cut_until {
            for view in &mut context.nodes {
                view.is_cut = true;
                view.is_down = false;
                view.is_responsive = false;
            }
        }
        context
    }

    /// Sometimes kills the user, cuts it off, or lets its caller give up a request.
    fn inject_fault(
        &mut self,
        context: &TurnContext,
        dice: &mut Dice,
        checker: &mut SessionChecker,
    ) {
        let is_surplus_lease = self.index > 0 && self.is_leased && !context.faults;
        let dies = self.index < FIRST_IDLE && dice.happens(10_000, context);
        if self.connection.is_over() || is_surplus_lease || dies {
            self.open_session(context.faults, dice);
        }
        if dice.happens(200_000, context) {
            self.cut_until = self.cut_until.max(context.now + dice.rng.u64(0..25_000));
        }
        if dice.happens(700, context)
            && let Some((number, job)) = self.awaited.pop_last()
        {
            self.connection.withdraw(number);
            checker.on_withdrawn(job);
        }
    }

    /// Returns the number of new requests that the user sends in this turn.
    fn draw_requests(&self, context: &TurnContext, dice: &mut Dice) -> usize {
        let room = IN_FLIGHT_MAX - self.awaited.len();
        // A session keeps a withdrawn request until its no-op is answered.
        if room == 0 || self.connection.unanswered().count() >= 4 * IN_FLIGHT_MAX {
            return 0;
        }
        let is_first = !self.connection.is_begun() && dice.rng.u8(0..4) == 0;
        let mean_ticks = if self.index < FIRST_IDLE { 5000 } else { 60_000 };
        let is_due = is_first || self.has_request || dice.happens(mean_ticks, context);
        if is_due { dice.rng.usize(1..=room) } else { 0 }
    }

    pub(crate) fn on_output(&mut self, output: Output, context: TurnContext) {
        if context.now < self.cut_until {
            return;
        }
        // A refusal completes its call too, but is no delivery.
        if let Output::Reply { client, number, .. } = &output
            && *client == self.connection.id()
        {
            self.awaited.remove(number);
        }
        let deliveries = self.connection.on_output(output, &context);
        if deliveries.iter().any(|delivery| matches!(delivery, Delivery::Ended)) {
            self.awaited.clear();
        }
    }
}
