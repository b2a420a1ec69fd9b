//! Connects the real session of the client library to the simulated nodes.
//!
//! The session decides what is sent and when it is sent again, and computes the lease. A
//! [`Connection`] replaces the sockets and the driver: it chooses the node, and translates between
//! the session's messages and the nodes' events. Unlike TCP, the simulation may lose, duplicate and
//! reorder these messages.

use std::collections::BTreeMap;

use bytes::Bytes;
use fastrand::Rng;

use super::state_machine;
use crate::client::stepped::{Advice, Delivery, Stepped};
use crate::node::{Event, Output};
use crate::paxos::{ClientId, NodeId, Request, RequestNumber};
use crate::wire::client::{FromNode, ToNode};

/// The length of an election timeout for a session. The session's retry timeouts are fixed, so its
/// time is scaled: then it retries equally often within an election timeout of any length.
const ELECTION_MS: u64 = 2048;

/// The number of low bits of a query's id that identify the party.
const PARTY_BITS: u32 = 32;

/// The messages that a party sends, each with its receiver.
pub(crate) type Sent = Vec<(NodeId, Event)>;

/// The circumstances in which a party acts.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TurnContext {
    /// The simulated time.
    pub(crate) now: u64,
    /// The time on the parties' clock, in ticks.
    pub(crate) clock: u64,
    pub(crate) members: u16,
    /// Whether faults still happen. Without faults, the parties finish their work.
    pub(crate) faults: bool,
    /// Whether only keep-alives of lock holders may be sent.
    pub(crate) is_hushed: bool,
}

/// The settings of a party that outlast its sessions.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Party {
    /// The party's position among all clients, lock holders and voters.
    pub(crate) index: usize,
    pub(crate) election_ticks: u64,
    /// The share of turns in which requests go through any node instead of the leader.
    pub(crate) posts: f64,
}

/// A party's current session, and its way to the nodes.
#[derive(Debug)]
pub(crate) struct Connection {
    party: Party,
    tick_ms: u64,
    id: ClientId,
    session: Stepped,
    /// The highest number of a request under this session id.
    highest: RequestNumber,
    /// Whether the party has asked to end the session.
    is_ending: bool,
    /// The node that the party takes for the leader.
    target: NodeId,
    /// Whether the session has yet to introduce itself to `target`.
    is_new: bool,
    /// Whether a node has refused a message, so that everything must be sent again.
    is_refused: bool,
    outbox: Vec<ToNode>,
    /// The session's id for each copy of the current query. Each copy reaches its node under an id
    /// of its own, as in the server.
    queries: BTreeMap<u64, u64>,
    queries_sent: u64,
}

/// Returns the index of the party that sent the query with this id.
pub(crate) fn party_of_query(id: u64) -> usize {
    (id % (1 << PARTY_BITS)) as usize
}

impl Connection {
    /// Opens the party's first session. A time to live of 0 means for ever.
    pub(crate) fn new(party: Party, id: ClientId, ttl_ticks: u64) -> Connection {
        let tick_ms = (ELECTION_MS / party.election_ticks).max(1);
        Connection {
            party,
            tick_ms,
            id,
            session: Stepped::open(id, 0, ttl_ticks * tick_ms, party.posts > 0.0),
            highest: RequestNumber(0),
            is_ending: false,
            target: NodeId(0),
            is_new: false,
            is_refused: false,
            outbox: Vec::new(),
            queries: BTreeMap::new(),
            queries_sent: 0,
        }
    }

    /// Replaces the session with a new one.
    pub(crate) fn reopen(&mut self, id: ClientId, ttl_ticks: u64) {
        let Connection { party, target, queries_sent, .. } = *self;
        *self = Connection { target, queries_sent, ..Connection::new(party, id, ttl_ticks) };
    }

    /// Loses the session's state, and resumes the session after the request with this number.
    pub(crate) fn resume(&mut self, after: u64) {
        self.session = Stepped::open(self.id, after, 0, self.party.posts > 0.0);
        self.queries.clear();
    }

    pub(crate) fn id(&self) -> ClientId {
        self.id
    }

    pub(crate) fn target(&self) -> NodeId {
        self.target
    }

    /// Whether the session has submitted a request.
    pub(crate) fn is_begun(&self) -> bool {
        self.highest.0 > 0
    }

    /// Whether the party has asked to end the session.
    pub(crate) fn is_ending(&self) -> bool {
        self.is_ending
    }

    /// Whether the session knows that it has ended.
    pub(crate) fn is_over(&self) -> bool {
        self.session.is_over()
    }

    /// Returns the time on the parties' clock at which the session's lease expires.
    pub(crate) fn lease(&self) -> Option<u64> {
        self.session.lease_ms().map(|until| until.div_ceil(self.tick_ms))
    }

    /// Whether the party counts on its lease at this time on the parties' clock.
    pub(crate) fn has_lease(&self, clock: u64) -> bool {
        !self.is_ending && self.lease() > Some(clock)
    }

    pub(crate) fn unanswered(&self) -> impl Iterator<Item = Request> {
        self.session.unanswered().map(|request| self.in_ticks(request))
    }

    fn in_ticks(&self, request: Request) -> Request {
        Request { ttl_ms: request.ttl_ms / self.tick_ms, ..request }
    }

    /// Connects to this node.
    pub(crate) fn turn_to(&mut self, node: NodeId) {
        (self.target, self.is_new) = (node, true);
    }

    /// Runs the session's timers. Sometimes first connects to a random node, as after a timeout.
    pub(crate) fn wake(&mut self, context: &TurnContext, rng: &mut Rng) {
        if rng.u8(0..8) == 0 {
            self.turn_to(NodeId(rng.u16(0..context.members)));
        }
        let now_ms = context.clock * self.tick_ms;
        if self.is_new {
            self.outbox.extend(self.session.introduction(now_ms));
        } else if self.is_refused {
            self.outbox.extend(self.session.everything(now_ms));
        }
        (self.is_new, self.is_refused) = (false, false);
        self.outbox.extend(self.session.overdue(now_ms));
    }

    pub(crate) fn submit(&mut self, body: Bytes, context: &TurnContext) -> RequestNumber {
        let (number, message) = self.session.submit(body, context.clock * self.tick_ms);
        self.highest = self.highest.max(number);
        self.outbox.extend(message);
        number
    }

    /// Starts a query in place of the previous one.
    pub(crate) fn query(&mut self, body: Bytes, context: &TurnContext) {
        self.queries.clear();
        self.outbox.push(self.session.query(body, context.clock * self.tick_ms));
    }

    pub(crate) fn cancel_query(&mut self) {
        self.session.cancel_query();
    }

    pub(crate) fn end(&mut self, context: &TurnContext) {
        self.is_ending = true;
        self.outbox.extend(self.session.end(context.clock * self.tick_ms));
    }

    /// Returns the messages that the session has produced since the last call.
    pub(crate) fn flush(&mut self, context: &TurnContext, rng: &mut Rng) -> Sent {
        let posts = self.party.posts;
        let by_any = !self.outbox.is_empty() && posts > 0.0 && rng.f64() < posts;
        let (client, target) = (self.id, self.target);
        let messages = std::mem::take(&mut self.outbox).into_iter();
        let event = |message| match message {
            ToNode::Request(request) if by_any => {
                (NodeId(rng.u16(0..context.members)), Event::Post(self.in_ticks(request)))
            }
            ToNode::Request(request) => (target, Event::Request(self.in_ticks(request))),
            ToNode::KeepAlive { id } => (target, Event::KeepAlive { client, id }),
            ToNode::End => (target, Event::End(client)),
            ToNode::Query { id, body } => (target, Event::Query { id: self.number_copy(id), body }),
            other => panic!("the session of {client} sends {other:?}"),
        };
        messages.map(event).collect()
    }

    /// Returns the id for another copy of the session's query.
    fn number_copy(&mut self, query: u64) -> u64 {
        self.queries_sent += 1;
        let id = self.queries_sent << PARTY_BITS | self.party.index as u64;
        self.queries.insert(id, query);
        id
    }

    /// Passes a node's output to the session, and returns the session's results for its callers.
    pub(crate) fn hear(&mut self, output: Output, context: &TurnContext) -> Vec<Delivery> {
        let Some(message) = self.message(output) else { return Vec::new() };
        let had_lease = self.has_lease(context.clock);
        let (advice, deliveries) = self.session.hear(message, context.clock * self.tick_ms);
        let invariant = "is over, and was not to end yet";
        assert!(!(had_lease && self.is_over()), "lease: session {} {invariant}", self.id);
        match advice {
            Advice::Refused(Some(leader)) if leader != self.target => self.turn_to(leader),
            Advice::Refused(_) | Advice::Again => self.is_refused = true,
            Advice::Leave(why) => panic!("the session of {} leaves its node: {why}", self.id),
            _ => (),
        }
        deliveries
    }

    /// Returns the message for an output, unless the output concerns an earlier session or query.
    fn message(&self, output: Output) -> Option<FromNode> {
        if state_machine::whose(&output).is_some_and(|session| session != self.id) {
            return None;
        }
        Some(match output {
            Output::Queued(_, number) => FromNode::Queued(number),
            Output::Reply { number, slot, outcome, .. } => {
                assert!(number <= self.highest, "an answer to a request never sent: {number}");
                FromNode::Reply { number, slot, outcome }
            }
            Output::Rejected(_, number, why) => FromNode::Rejected { number, why },
            Output::Alive { id, .. } => FromNode::Alive { id },
            Output::Ended(_) => FromNode::Ended,
            Output::Notice { slot, body, .. } => FromNode::Notice { slot, body },
            Output::Answer { id, result } => {
                FromNode::Answer { id: *self.queries.get(&id)?, result }
            }
            _ => return None,
        })
    }
}
