//! A simulated lock holder: a client that takes locks, and whose session ends if the client sends
//! nothing for too long.
//!
//! The real client session sends the keep-alives and computes the lease. Some holders run their
//! timers so rarely that a keep-alive leaves at the last moment. A holder may end its session or
//! die silently, and then begins a new session. A holder can also be *stopped* for a while, like a
//! real process. After a stop, the holder may act before it reads the queued messages.
//!
//! The holder submits its requests without waiting for earlier answers.

mod belief;
mod promise;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use fastrand::Rng;

use super::workload::LockWorkload;
use crate::client::stepped::Delivery;
use crate::client::{Notice, Reply};
use crate::node::{Event, NodeInput, Output};
use crate::paxos::{ClientId, NodeId, RequestNumber, Slot};
use crate::services::lock::{Ask, Line, Mode, Question, Said, ServiceMessage};
use crate::sim::topics::appender::Appender;
use crate::sim::world::connection::{Connection, Party, Sent, TurnContext};
use crate::sim::world::state_machine;
use belief::{Belief, Waits};
use promise::Promise;

#[derive(Debug)]
pub(crate) struct Holder {
    index: usize,
    tenancy: LockWorkload,
    connection: Connection,
    belief: Belief,
    appender: Appender,
    pub(crate) promise: Promise,
    /// The number of sessions that the holder has begun.
    begun: u64,
    /// The sessions whose end the client library has reported.
    ended: BTreeSet<ClientId>,
    ttl_ticks: u64,
    /// The average time between two turns.
    turn_ticks: u64,
    /// The requests that are waiting for their replies.
    calls: BTreeMap<RequestNumber, Ask>,
    /// The time until which the holder is stopped, and queues its incoming messages.
    stopped_until: u64,
    waiting: Vec<Output>,
    /// `Some` while a read is pending. The value says whether a request overlaps the read.
    reading: Option<bool>,
    is_dead: bool,
    /// Whether the latest read showed no held or awaited lock, and no request followed it.
    has_nothing: bool,
}

/// The maximum number of unanswered requests of a holder.
const IN_FLIGHT: usize = 3;

/// The names of all locks.
pub(crate) const NAMES: [&[u8]; 3] = [b"a", b"b", b"c"];

impl Holder {
    pub(crate) fn new(index: usize, party: Party, tenancy: LockWorkload, rng: &mut Rng) -> Holder {
        let mut holder = Holder {
            index,
            tenancy,
            connection: Connection::new(party, state_machine::holder_session(index, 0), 0),
            belief: Belief::default(),
            appender: Appender::new(index, rng.get_seed()),
            promise: Promise::default(),
            begun: 0,
            ended: BTreeSet::new(),
            ttl_ticks: 1,
            turn_ticks: 1,
            calls: BTreeMap::new(),
            stopped_until: 0,
            waiting: Vec::new(),
            reading: None,
            is_dead: false,
            has_nothing: false,
        };
        holder.begin(rng);
        holder
    }

    fn begin(&mut self, rng: &mut Rng) {
        let (short, long) = (self.tenancy.ttl_ticks_min as f64, self.tenancy.ttl_ticks_max as f64);
        self.ttl_ticks = (short * (long / short).powf(rng.f64())) as u64;
        let believed = self.ttl_ticks / self.tenancy.fastest;
        self.turn_ticks = 1 + believed / *rng.choice(&[16, 8, 4]).expect("three");
        self.connection
            .reopen(state_machine::holder_session(self.index, self.begun), self.ttl_ticks);
        (self.belief, self.promise) = (Belief::default(), Promise::new(self.ttl_ticks));
        self.begun += 1;
        self.appender.request = None;
        (self.calls, self.reading) = (BTreeMap::new(), None);
        (self.is_dead, self.has_nothing) = (false, false);
    }

    /// Returns the id of the holder's latest session.
    pub(crate) fn session(&self) -> ClientId {
        self.connection.id()
    }

    /// Returns the average time until the holder's next turn, in ticks.
    pub(crate) fn turn_ticks(&self) -> u64 {
        self.turn_ticks
    }

    /// Resumes a stopped holder.
    pub(crate) fn go_on(&mut self, now: u64) {
        self.stopped_until = self.stopped_until.min(now);
    }

    /// Connects to `node`, which gets a keep-alive at the holder's next turn.
    pub(crate) fn turn_to(&mut self, node: NodeId) {
        self.connection.turn_to(node);
    }

    /// Returns the holder's session if it is alive, so that the nodes must not end it.
    pub(crate) fn living(&self) -> Option<ClientId> {
        (!self.is_dead && !self.connection.is_over()).then(|| self.session())
    }

    /// Whether this is the holder's live session, and the holder has not asked to end it.
    pub(crate) fn keeps(&self, session: ClientId) -> bool {
        self.living() == Some(session) && !self.connection.is_ending()
    }

    /// Whether the client library has reported the end of this session.
    pub(crate) fn has_seen_end(&self, session: ClientId) -> bool {
        self.ended.contains(&session)
    }

    /// Whether the nodes have granted a lease that still runs, even if the holder does not know it.
    pub(crate) fn is_promised(&self, clock: u64) -> bool {
        !self.promise.is_waived && self.promise.until() > Some(clock)
    }

    pub(crate) fn believes_to_hold(&self, name: &[u8], clock: u64) -> bool {
        !self.is_dead && self.belief.held().contains_key(name) && self.connection.has_lease(clock)
    }

    /// Whether the holder neither waits for a lock nor has one to release.
    pub(crate) fn is_done(&self) -> bool {
        let is_free = self.has_nothing && !self.connection.is_ending() && self.calls.is_empty();
        self.living().is_none() || is_free || !self.connection.is_begun()
    }

    pub(crate) fn die(&mut self) {
        self.is_dead = true;
    }

    /// Runs one turn of the holder, and returns the messages that it sends.
    pub(crate) fn turn(&mut self, context: &TurnContext, rng: &mut Rng) -> Sent {
        let now = context.now;
        if now < self.stopped_until && context.faults {
            return Vec::new();
        }
        let is_blind = rng.bool();
        if !is_blind {
            self.catch_up(context);
        }
        if context.faults && !context.is_muted {
            self.inject_fault(context, rng);
        }
        let mut sent = Vec::new();
        if self.living().is_some() && now >= self.stopped_until {
            self.connection.wake(context, rng);
            if !context.is_muted && !self.connection.is_ending() {
                self.plan(context, rng);
                self.append(context);
                self.read(context, rng);
            }
            sent = self.flush(context, rng);
        }
        if is_blind && now >= self.stopped_until {
            self.catch_up(context);
        }
        sent
    }

    /// Randomly begins a new session, ends the session, stops the holder, or kills it.
    fn inject_fault(&mut self, context: &TurnContext, rng: &mut Rng) {
        let happens = |rng: &mut Rng, share: f64| share > 0.0 && rng.f64() < share;
        if self.living().is_none() {
            self.begin(rng);
        } else if happens(rng, self.tenancy.dies) {
            self.die();
        } else if happens(rng, self.tenancy.ends) {
            if self.connection.is_begun() {
                self.connection.end(context);
            }
        } else if happens(rng, self.tenancy.stops) {
            self.stopped_until = context.now + rng.u64(0..self.ttl_ticks * 2);
        }
    }

    /// Submits a new request, if the holder has one and may send it.
    fn plan(&mut self, context: &TurnContext, rng: &mut Rng) {
        if self.calls.len() >= IN_FLIGHT {
            return;
        }
        let ask = if context.faults { self.random_request(rng) } else { self.cleanup_request(rng) };
        let Some(ask) = ask else { return };
        let number = self.connection.submit(state_machine::lock_command(&ask), context);
        self.promise.record_request(number, context.clock);
        self.belief.on_asked(&ask);
        self.calls.insert(number, ask);
        self.has_nothing = false;
        self.reading = self.reading.map(|_| true);
    }

    /// Sometimes submits an append to a topic, while faults happen.
    fn append(&mut self, context: &TurnContext) {
        if context.faults
            && let Some(command) = self.appender.plan(self.belief.held(), self.tenancy.busy / 2.0)
        {
            let number = self.connection.submit(command, context);
            self.promise.record_request(number, context.clock);
            self.appender.request = Some(number);
        }
    }

    /// Chooses a random request, while faults happen.
    fn random_request(&self, rng: &mut Rng) -> Option<Ask> {
        if !self.connection.is_begun() {
            return Some(lock(rng));
        }
        if rng.f64() >= self.tenancy.busy {
            return None;
        }
        match (rng.u8(0..8), &self.belief.waits) {
            (0, _) => unlock(rng.choice(self.belief.released()), rng),
            (1 | 2, Some(Waits { names, line: Line::Trying, .. })) => {
                let (names, label) = (names.clone(), label());
                Some(Ask::Lock { names, label, mode: Mode::Retry })
            }
            (3, Some(_)) => Some(Ask::Cancel),
            (1..=4, None) => unlock(rng.choice(self.belief.held()), rng),
            (5, _) => unlock(rng.choice(self.belief.held()), rng),
            (1..=7, Some(_)) => None,
            (_, None) => Some(lock(rng)),
            (8.., Some(_)) => None,
        }
    }

    /// Chooses a request that releases a lock or cancels a wait, after the faults have stopped.
    fn cleanup_request(&self, rng: &mut Rng) -> Option<Ask> {
        match &self.belief.waits {
            Some(Waits { line: Line::Trying, .. }) => Some(Ask::Cancel),
            Some(Waits { line: Line::Queued, .. }) => None,
            None => unlock(rng.choice(self.belief.held()), rng),
        }
    }

    /// Sometimes starts a read of the session's locks, because notices can be lost.
    fn read(&mut self, context: &TurnContext, rng: &mut Rng) {
        let is_curious = match context.faults {
            true => self.belief.waits.is_some() && rng.u8(0..4) == 0,
            false => !self.has_nothing,
        };
        if is_curious && self.reading.is_none() && self.connection.lease().is_some() {
            self.reading = Some(!self.calls.is_empty());
            let mine = Question::Mine { session: self.session(), after: None };
            self.connection.query(state_machine::lock_query(&mine), context);
        }
    }

    /// Returns the session's outgoing messages, and records the send time of each keep-alive.
    fn flush(&mut self, context: &TurnContext, rng: &mut Rng) -> Sent {
        let mut sent = self.connection.flush(context, rng);
        sent.retain(|(_, event)| match event {
            NodeInput::Event(Event::KeepAlive { id, .. }) => {
                self.promise.record_keep_alive(*id, context.clock);
                true
            }
            NodeInput::Event(Event::End(session)) => {
                // The library ends a refused session by itself, and never counts on its lease.
                let may_end = self.connection.is_ending() || self.connection.lease().is_none();
                assert!(
                    may_end,
                    "invariant `lease` violated: the client library ended {session} while it had \
                     a lease"
                );
                self.promise.is_waived = true;
                !context.is_muted
            }
            _ => !context.is_muted,
        });
        sent
    }

    /// Handles a message, or queues it if the holder is stopped.
    pub(crate) fn take(&mut self, output: Output, context: &TurnContext) {
        if context.now < self.stopped_until {
            self.waiting.push(output);
        } else {
            self.on_output(output, context);
        }
    }

    /// Reads the messages that arrived while the holder was stopped.
    fn catch_up(&mut self, context: &TurnContext) {
        for output in std::mem::take(&mut self.waiting) {
            self.on_output(output, context);
        }
    }

    fn on_output(&mut self, output: Output, context: &TurnContext) {
        let Some(session) = self.living() else { return };
        for delivery in self.connection.on_output(output, context) {
            match delivery {
                Delivery::Reply(number, reply) => self.on_reply(number, reply),
                Delivery::Answer(body) => {
                    let is_last = self.reading.take() == Some(false);
                    self.has_nothing = self.belief.on_mine(&body, is_last);
                }
                Delivery::Notice(Notice { slot, body }) => self.belief.on_notice(slot, &body),
                Delivery::Ended => {
                    self.ended.insert(session);
                }
            }
        }
        // A session whose first request is refused goes on if it has got a lease meanwhile. The
        // program exits on that error.
        let first = RequestNumber(1);
        if self.calls.contains_key(&first)
            && self.connection.lease().is_some()
            && self.keeps(session)
            && self.connection.unanswered().all(|request| request.number != first)
        {
            self.die();
        }
        let (lease, promise) = (self.connection.lease(), self.promise.until());
        assert!(
            lease <= promise,
            "invariant `lease` violated: {session} assumes a lease until {lease:?}, but it was \
             granted until {promise:?}"
        );
    }

    fn on_reply(&mut self, number: RequestNumber, Reply { slot, body }: Reply) {
        let Some(body) = body else {
            panic!("the reply to request {number} was discarded before the client received it");
        };
        if self.appender.request == Some(number) {
            return self.appender.on_reply(slot, &body);
        }
        let ask = self.calls.remove(&number).expect("one reply for each request");
        self.belief.on_said(slot, ask, Said::decode(&body).expect("a valid lock service message"));
    }
}

/// Returns a request for one to three locks. A name may occur twice.
fn lock(rng: &mut Rng) -> Ask {
    let count = 1 + rng.usize(0..6) / 3 + rng.usize(0..6) / 5;
    let name = |rng: &mut Rng| Bytes::from_static(rng.choice(NAMES).expect("there are names"));
    let names = (0..count).map(|_| name(rng)).collect();
    let mode = *rng.choice(&[Mode::Now, Mode::Retry, Mode::Queue, Mode::Queue]).expect("four");
    Ask::Lock { names, label: label(), mode }
}

/// Returns a request that releases a lock, usually with its token.
fn unlock(hold: Option<(&Bytes, &Slot)>, rng: &mut Rng) -> Option<Ask> {
    let is_blind = rng.u8(0..8) == 0;
    let token = |token: &Slot| (!is_blind).then_some(*token);
    hold.map(|(name, it)| Ask::Unlock { name: name.clone(), token: token(it), session: None })
}

fn label() -> Bytes {
    Bytes::from_static(b"l")
}
