//! Handles the messages that reach a voter.

use fastrand::Rng;

use super::{PendingQuery, Voter};
use crate::client::stepped::Delivery;
use crate::node::Output;
use crate::paxos::RequestNumber;
use crate::services::poll::{Answer, Ask, PollId, Row, Said, ServiceMessage, Told};
use crate::sim::world::connection::TurnContext;

impl Voter {
    pub(in crate::sim) fn on_output(
        &mut self,
        output: Output,
        context: &TurnContext,
        rng: &mut Rng,
    ) {
        let now = context.now;
        if self.is_dead || now < self.away_until {
            return;
        }
        for delivery in self.connection.on_output(output, context) {
            match delivery {
                Delivery::Reply(number, reply) => self.on_reply(number, reply.body.as_deref(), now),
                Delivery::Answer(body) => {
                    let query = self.memory.reading.take().expect("one answer for each query");
                    self.on_answer(query, &body, now, rng);
                }
                Delivery::Notice(notice) => self.on_notice(&notice.body, now, rng),
                // A voter that ended its session on purpose stays away for a while.
                Delivery::Ended if self.connection.is_ending() => {
                    self.crash(now + rng.u64(0..self.polling.ttl_ticks));
                }
                Delivery::Ended => (),
            }
        }
    }

    fn on_answer(&mut self, query: PendingQuery, body: &[u8], now: u64, rng: &mut Rng) {
        match (query, Answer::decode(body).expect("a valid poll service message")) {
            (PendingQuery::Results, Answer::Page { rows, next }) => {
                self.memory.next =
                    Some(if next.is_some() { PendingQuery::Results } else { PendingQuery::Open });
                self.write(&rows, next, now, rng);
            }
            (PendingQuery::Open, Answer::Open(rows)) => {
                self.memory.open.retain(|poll, _| rows.iter().any(|row| row.poll == *poll));
                rows.iter().for_each(|row| self.on_open(row.poll, row.own, rng));
            }
            (PendingQuery::All, Answer::Open(rows)) => {
                let for_ever = rows.iter().filter(|row| row.closes_ms.is_none());
                self.memory.to_close = for_ever.map(|row| row.poll).collect();
            }
            (_, answer) => panic!("unexpected response `{answer:?}` to poll query `{query:?}`"),
        }
    }

    /// Writes new results to the file. If the voter is killed meanwhile, a torn line remains, which
    /// the next start removes.
    fn write(&mut self, rows: &[Row], next: Option<PollId>, now: u64, rng: &mut Rng) {
        let torn = self.polling.torn;
        for row in rows {
            let Some(tally) = row.tally else { break };
            if torn > 0.0 && rng.f64() < torn {
                self.crash(now);
                return;
            }
            if tally.poll > self.last() {
                self.file.push(tally);
            }
            self.memory.seen = row.poll;
            self.memory.open.remove(&row.poll);
        }
        self.memory.seen = next.unwrap_or(self.memory.seen);
    }

    /// Handles an open poll that asks this voter. `own` is the voter's recorded answer, if any.
    fn on_open(&mut self, poll: PollId, own: Option<bool>, rng: &mut Rng) {
        self.memory.last = self.memory.last.max(poll);
        if own.is_some() {
            self.memory.open.insert(poll, None);
            return;
        }
        let is_silent = self.polling.silent > 0.0 && rng.f64() < self.polling.silent;
        let answer = (!is_silent).then(|| rng.bool());
        let given = self.memory.open.entry(poll).or_insert(answer);
        *given = given.or(answer);
    }

    fn on_reply(&mut self, number: RequestNumber, body: Option<&[u8]>, now: u64) {
        let Some(body) = body else {
            panic!("the reply to request {number} was discarded before the client received it");
        };
        let said = Said::decode(body).expect("a valid poll service message");
        if let Some((_, ask)) = self.memory.call.take_if(|(call, _)| *call == number) {
            self.on_said(ask, &said, now);
        }
    }

    fn on_said(&mut self, ask: Ask, said: &Said, now: u64) {
        match (ask, said) {
            (Ask::Join { .. }, Said::Joined) => self.memory.is_joined = true,
            (Ask::Vote { poll, .. }, Said::Recorded { .. }) => {
                self.memory.open.insert(poll, None);
            }
            (Ask::Vote { poll, .. }, Said::Closed { .. }) => {
                self.memory.open.remove(&poll);
                self.memory.next = Some(PendingQuery::Results);
            }
            (Ask::Confirm { up_to, .. }, Said::Confirmed) => self.memory.confirmed = up_to,
            (_, Said::Opened { poll, .. }) => self.memory.last = self.memory.last.max(*poll),
            (Ask::Vote { .. } | Ask::Confirm { .. }, Said::NotJoined) if self.memory.is_joined => {
                self.crash(now);
            }
            (ask @ (Ask::Join { .. } | Ask::Confirm { .. }), said) => {
                let name = String::from_utf8_lossy(&self.name);
                panic!("{name} received the unexpected response `{said:?}` to request `{ask:?}`")
            }
            (
                Ask::Leave
                | Ask::Open { .. }
                | Ask::Close { .. }
                | Ask::Vote { .. }
                | Ask::Preside { .. }
                | Ask::Attend { .. }
                | Ask::Dismiss { .. },
                _,
            ) => (),
        }
    }

    /// Handles a notice from the poll service. A living voter can get `TakenOver`: a very late
    /// request from one of its earlier sessions may take over its name. A real client would then be
    /// restarted by its supervisor.
    fn on_notice(&mut self, body: &[u8], now: u64, rng: &mut Rng) {
        match Told::decode(body).expect("a valid poll service message") {
            Told::Asked { poll, .. } => {
                self.on_open(poll, None, rng);
                self.memory.next = Some(PendingQuery::Results);
            }
            Told::Result(_) => self.memory.next = Some(PendingQuery::Results),
            Told::Voted { .. } | Told::Office(_) => (),
            Told::TakenOver => self.crash(now),
        }
    }
}
