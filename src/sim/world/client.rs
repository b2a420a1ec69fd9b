//! A simulated chat client: sends messages, reads and follows the log through a real session, and
//! records the results in the history.
//!
//! After a crash, the client resumes its session from saved state: its requests, and the number up
//! to which they were answered. The saved state may lack the last few answers.

use std::collections::BTreeSet;

use bytes::Bytes;
use fastrand::Rng;

use super::connection::{Connection, Party, Sent, TurnContext};
use super::state_machine::{self, ChatInput, ChatSummary};
use super::subscriber::Subscriber;
use crate::client::Reply;
use crate::client::stepped::Delivery;
use crate::node::Output;
use crate::paxos::{ClientId, NodeId, Request, RequestNumber, Slot};
use crate::sim::checks::history::{History, OpId};
use crate::sim::faults::scenario::Scenario;
use crate::wire::client::Outcome;

#[derive(Debug)]
pub(crate) struct Client {
    pub(crate) id: ClientId,
    pub(super) connection: Connection,
    pub(super) subscriber: Subscriber,
    /// The client's requests, from number 1 on.
    requests: Vec<OpId>,
    /// The highest request number submitted to the session. A crash lowers it.
    submitted: u64,
    /// The number up to which all requests were answered, as the client remembers it after crashes.
    answered: u64,
    /// The answered requests above `answered`.
    early: BTreeSet<u64>,
    /// The highest value that `answered` has ever had.
    known: u64,
    /// The read that is waiting for its answer.
    reading: Option<OpId>,
}

impl Client {
    pub(crate) fn new(index: u16, scenario: &Scenario) -> Client {
        let (id, election_ticks) = (ClientId(index.into()), scenario.election_ticks);
        let party = Party { index: index.into(), election_ticks, posts: scenario.tenancy.posts };
        Client {
            id,
            connection: Connection::new(party, id, 0),
            subscriber: Subscriber::default(),
            requests: Vec::new(),
            submitted: 0,
            answered: 0,
            early: BTreeSet::new(),
            known: 0,
            reading: None,
        }
    }

    /// Runs one turn of the client, and returns the messages that it sends.
    pub(crate) fn turn(
        &mut self,
        context: &TurnContext,
        scenario: &Scenario,
        history: &mut History<ChatSummary>,
        rng: &mut Rng,
    ) -> Sent {
        self.connection.wake(context, rng);
        self.connection.subscribe(self.subscriber.next, context);
        let busy = scenario.tenancy.busy;
        if context.faults && (busy >= 1.0 || rng.f64() < busy) {
            if (self.requests.len() as u64) < self.answered + scenario.load.in_flight {
                self.issue(context.now, history);
            }
            if self.reading.is_none() && rng.f64() < scenario.load.reads {
                self.read(context, history);
            }
        }
        while self.submitted < self.requests.len() as u64 {
            self.submitted += 1;
            let body = state_machine::message(self.id, RequestNumber(self.submitted));
            self.connection.submit(body.into(), context);
        }
        self.connection.flush(context, rng)
    }

    /// Creates a request, which the next turn submits.
    pub(crate) fn issue(&mut self, now: u64, history: &mut History<ChatSummary>) {
        let asked = ChatInput::Say(self.id, RequestNumber(self.requests.len() as u64 + 1));
        self.requests.push(history.invoke(self.id, now, asked));
    }

    /// Begins a read, unless a read is pending. The next turn sends it.
    pub(crate) fn read(&mut self, context: &TurnContext, history: &mut History<ChatSummary>) {
        if self.reading.is_none() {
            self.reading = Some(history.invoke(self.id, context.now, ChatInput::Read));
            self.connection.query(Bytes::new(), context);
        }
    }

    pub(crate) fn answered_count(&self) -> u64 {
        self.known
    }

    /// Whether all requests and reads are answered, and the subscriber has the whole log.
    pub(crate) fn is_done(&self) -> bool {
        self.is_answered() && self.has_read(self.subscriber.log_end)
    }

    pub(crate) fn is_answered(&self) -> bool {
        self.answered == self.requests.len() as u64 && self.reading.is_none()
    }

    /// Whether the subscriber has all slots below `end`.
    pub(crate) fn has_read(&self, end: Slot) -> bool {
        self.subscriber.next >= end
    }

    pub(crate) fn unanswered(&self) -> impl Iterator<Item = Request> {
        self.connection.unanswered()
    }

    /// Describes the client's node and the position of its subscriber, for a panic message.
    pub(crate) fn target(&self) -> String {
        let node = self.connection.target().map_or("no node".to_owned(), |node| node.to_string());
        let Subscriber { next, log_end } = self.subscriber;
        format!("{node} (the client has read {next} of {log_end} log slots)")
    }

    pub(crate) fn turn_to(&mut self, node: NodeId) {
        self.connection.turn_to(node);
    }

    /// Simulates a crash and immediate restart of the client, which forgets up to three answers.
    pub(crate) fn crash(&mut self, rng: &mut Rng) {
        self.answered = rng.u64(self.answered.saturating_sub(3)..=self.answered);
        (self.submitted, self.reading) = (self.answered, None);
        self.early.clear();
        self.connection.resume(self.answered);
    }

    /// Handles an output of a node. `history` is `None` if the node's state may be wrong, so that
    /// the result is not recorded.
    pub(crate) fn on_output(
        &mut self,
        output: Output,
        context: &TurnContext,
        mut history: Option<&mut History<ChatSummary>>,
    ) {
        let mut record = |op: Option<OpId>, slot: Option<_>, body: &[u8]| {
            let Some(history) = &mut history else { return };
            let seen = ChatSummary::decode(body).expect("a reply of the state machine");
            let op = op.expect("an answer to an operation never invoked");
            history.answer(op, context.now, slot.unwrap_or(seen.slots), seen);
        };
        // The session drops all copies of a reply but the first, so the copies are checked here.
        if let Output::Reply { number, slot, outcome, .. } = &output {
            match outcome {
                Outcome::Applied(body) => record(self.op(*number), Some(*slot), body),
                // The client had already received this reply, so the node was allowed to drop it.
                Outcome::Forgotten if number.0 <= self.known => (),
                Outcome::Forgotten | Outcome::UnknownSession => {
                    panic!(
                        "request {number} from client {} got the unexpected result `{outcome:?}`",
                        self.id
                    )
                }
            }
        }
        for delivery in self.connection.on_output(output, context) {
            match delivery {
                Delivery::Reply(number, Reply { slot, body }) => {
                    if let Some(body) = body {
                        record(self.op(number), Some(slot), &body);
                    }
                    self.record_answered(number);
                }
                Delivery::Answer(body) => record(self.reading.take(), None, &body),
                Delivery::Notice(_) => (),
                Delivery::Ended => {
                    panic!("the cluster unexpectedly dropped the session of client {}", self.id)
                }
            }
        }
    }

    fn record_answered(&mut self, number: RequestNumber) {
        self.early.insert(number.0);
        while self.early.remove(&(self.answered + 1)) {
            self.answered += 1;
        }
        self.known = self.known.max(self.answered);
    }

    /// Returns the id that the history gave to the request with this number.
    pub(crate) fn op(&self, number: RequestNumber) -> Option<OpId> {
        self.requests.get((number.0 as usize).wrapping_sub(1)).copied()
    }
}
