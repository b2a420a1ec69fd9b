//! A simulated voter: a client of the poll service that remembers only its file of results.
//!
//! The voter acts like the real voter (`cli::poll::client`). It joins under its name, and fetches
//! the results that its file lacks. It writes and confirms these results, and then answers the open
//! polls. The voter repeats these steps after each notice, and at random times. It makes one call
//! at a time, and starts over if no answer comes. A voter can be killed, even while it writes. It
//! begins a new session after each restart, and when the old session has ended.
//!
//! While faults happen, the voter also opens polls and closes some by hand. Sometimes the voter
//! changes its answer, or votes in polls that did not ask it.

mod receive;

use std::collections::BTreeMap;

use bytes::Bytes;
use fastrand::Rng;

use super::workload::PollWorkload;
use crate::paxos::{ClientId, NodeId, RequestNumber};
use crate::services::poll::{Ask, PollId, Question, Tally};
use crate::sim::world::connection::{Connection, Party, Sent, TurnContext};
use crate::sim::world::state_machine;

#[derive(Debug)]
pub(crate) struct Voter {
    index: usize,
    pub(crate) name: Bytes,
    polling: PollWorkload,
    /// The results in the voter's file. Each line is synced before the next.
    pub(crate) file: Vec<Tally>,
    /// The number of sessions that the voter has begun.
    begun: u64,
    connection: Connection,
    memory: VoterMemory,
    /// The time until which the voter is not running.
    away_until: u64,
    pub(crate) is_dead: bool,
}

/// The memory of a running voter, which a crash clears.
#[derive(Debug, Default)]
struct VoterMemory {
    /// The pending request (`call`), and the pending query (`reading`).
    call: Option<(RequestNumber, Ask)>,
    reading: Option<PendingQuery>,
    next: Option<PendingQuery>,
    is_joined: bool,
    /// The id up to which the voter has fetched all results.
    seen: PollId,
    confirmed: PollId,
    /// The open polls, with the voter's planned answers. `None` means that it gives no answer.
    open: BTreeMap<PollId, Option<bool>>,
    /// The polls that the voter must close.
    to_close: Vec<PollId>,
    /// The latest poll that the voter knows.
    last: PollId,
    /// A randomly chosen request that the voter sends next.
    planned: Option<Ask>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PendingQuery {
    /// Asks for the results of the polls that asked this voter.
    Results,
    /// Asks for the open polls that ask this voter.
    Open,
    /// Asks for all open polls.
    All,
}

/// The maximum number of unanswered requests of a voter.
const UNANSWERED_MAX: usize = 3;

/// A voter opens a new poll only while it knows fewer open polls than this.
const OPEN_MAX: usize = 4;

impl Voter {
    pub(crate) fn new(index: usize, party: Party, polling: PollWorkload) -> Voter {
        let mut voter = Voter {
            index,
            name: Bytes::from(format!("voter {index}")),
            polling,
            file: Vec::new(),
            begun: 0,
            connection: Connection::new(party, state_machine::voter_session(index, 0), 0),
            memory: VoterMemory::default(),
            away_until: 0,
            is_dead: false,
        };
        voter.start();
        voter
    }

    /// Returns the id of the voter's latest session.
    pub(crate) fn session(&self) -> ClientId {
        self.connection.id()
    }

    pub(crate) fn last(&self) -> PollId {
        self.file.last().map_or(PollId(0), |tally| tally.poll)
    }

    /// Starts the voter's process, which knows only the contents of its file.
    pub(crate) fn start(&mut self) {
        self.memory = VoterMemory { seen: self.last(), ..VoterMemory::default() };
        self.begin();
    }

    fn begin(&mut self) {
        self.connection
            .reopen(state_machine::voter_session(self.index, self.begun), self.polling.ttl_ticks);
        self.begun += 1;
        let VoterMemory { seen, open, last, .. } = std::mem::take(&mut self.memory);
        self.memory = VoterMemory {
            seen,
            open,
            last,
            next: Some(PendingQuery::Results),
            ..VoterMemory::default()
        };
    }

    /// Kills the voter, and restarts it at the given time.
    fn crash(&mut self, until: u64) {
        self.away_until = until;
        self.start();
    }

    pub(crate) fn die(&mut self) {
        self.is_dead = true;
    }

    /// Restarts the voter if it is not running.
    pub(crate) fn restart(&mut self) {
        self.away_until = 0;
    }

    pub(crate) fn turn_to(&mut self, node: NodeId) {
        self.connection.turn_to(node);
    }

    /// Runs one turn of the voter, and returns the messages that it sends.
    pub(crate) fn turn(&mut self, context: &TurnContext, rng: &mut Rng) -> Sent {
        if self.is_dead || context.now < self.away_until {
            return Vec::new();
        }
        if context.faults {
            self.inject_fault(context, rng);
        }
        if context.now < self.away_until {
            return Vec::new();
        }
        if self.connection.is_over() || (self.connection.is_ending() && !context.faults) {
            self.begin();
        }
        self.connection.wake(context, rng);
        if self.connection.is_ending() {
            return self.connection.flush(context, rng);
        }
        if self.waits()
            && rng.u8(0..8) == 0
            && self.connection.unanswered().count() < UNANSWERED_MAX
        {
            // The voter stops waiting for an answer and starts again.
            (self.memory.call, self.memory.reading) = (None, None);
            self.connection.cancel_query();
            self.memory.next = Some(PendingQuery::Results);
        }
        if !self.waits() {
            if self.memory.next.is_none() && rng.bool() {
                self.memory.next = Some(PendingQuery::Results);
            }
            self.plan_request(context.faults, rng);
        }
        self.go_on(context, rng)
    }

    /// Randomly crashes the voter or ends its session.
    fn inject_fault(&mut self, context: &TurnContext, rng: &mut Rng) {
        let happens = |rng: &mut Rng, share: f64| share > 0.0 && rng.f64() < share;
        if happens(rng, self.polling.crashes) {
            let away = match rng.bool() {
                true => self.polling.turn_ticks * 2,
                false => self.polling.ttl_ticks * 2,
            };
            self.crash(context.now + rng.u64(0..away));
        } else if happens(rng, self.polling.ends) && self.connection.is_begun() {
            self.connection.end(context);
        }
    }

    fn waits(&self) -> bool {
        self.memory.call.is_some() || self.memory.reading.is_some()
    }

    /// Sometimes plans a random request: opens a poll, closes one, or votes in one.
    fn plan_request(&mut self, faults: bool, rng: &mut Rng) {
        let PollWorkload { opens, timed, for_ticks, closes, changes, tidies, .. } = self.polling;
        let memory = &mut self.memory;
        if !faults {
            let lists = tidies && memory.next.is_none() && rng.bool();
            memory.next = if lists { Some(PendingQuery::All) } else { memory.next };
        } else if memory.open.len() < OPEN_MAX && rng.f64() < opens {
            let for_ms = (rng.f64() < timed).then(|| rng.u64(0..=for_ticks));
            memory.planned = Some(Ask::Open { question: Bytes::from_static(b"?"), for_ms });
        } else if closes > 0.0 && rng.f64() < closes {
            let poll = PollId(rng.u64(0..=memory.last.0 + 1));
            memory.planned = Some(Ask::Close { poll });
        } else if changes > 0.0 && rng.f64() < changes {
            let poll = PollId(rng.u64(0..=memory.last.0 + 1));
            memory.planned = Some(Ask::Vote { poll, yes: rng.bool() });
        }
    }

    /// Makes the next call if the voter is free, and returns the messages that it sends.
    pub(crate) fn go_on(&mut self, context: &TurnContext, rng: &mut Rng) -> Sent {
        let is_running = !self.is_dead && context.now >= self.away_until;
        if is_running && !self.waits() && !self.connection.is_over() {
            self.call(context);
        }
        self.connection.flush(context, rng)
    }

    /// Makes the next call, if there is something to do.
    fn call(&mut self, context: &TurnContext) {
        let (last, memory) = (self.last(), &mut self.memory);
        let answer = memory.open.iter().find_map(|(poll, answer)| Some((*poll, (*answer)?)));
        if let Some(planned) = memory.planned.take() {
            self.ask(planned, context);
        } else if !memory.is_joined {
            self.ask(Ask::Join { name: self.name.clone() }, context);
        } else if memory.next == Some(PendingQuery::Results) {
            self.send_query(PendingQuery::Results, context);
        } else if last > memory.confirmed {
            self.ask(Ask::Confirm { name: self.name.clone(), up_to: last }, context);
        } else if let Some(query) = memory.next {
            self.send_query(query, context);
        } else if let Some((poll, yes)) = answer {
            self.ask(Ask::Vote { poll, yes }, context);
        } else if let Some(poll) = self.memory.to_close.pop() {
            self.ask(Ask::Close { poll }, context);
        }
    }

    fn ask(&mut self, ask: Ask, context: &TurnContext) {
        let number = self.connection.submit(state_machine::poll_command(&ask), context);
        self.memory.call = Some((number, ask));
    }

    fn send_query(&mut self, query: PendingQuery, context: &TurnContext) {
        self.connection.query(state_machine::poll_query(&self.question(query)), context);
        (self.memory.reading, self.memory.next) = (Some(query), None);
    }

    fn question(&self, query: PendingQuery) -> Question {
        match query {
            PendingQuery::Results => {
                Question::Results { name: self.name.clone(), after: self.memory.seen }
            }
            PendingQuery::Open => Question::Open { name: Some(self.name.clone()) },
            PendingQuery::All => Question::Open { name: None },
        }
    }

    /// Makes the voter answer every poll that asks it, because the faults have stopped.
    pub(crate) fn answer_all(&mut self) {
        self.polling.silent = 0.0;
    }
}
