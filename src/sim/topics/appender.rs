//! A simulated program that writes to topics through a lock holder's session, one call at a time.
//!
//! The program outlives its sessions, like one behind a gateway. It repeats a write whose reply
//! it has missed, and it goes on using fencing tokens that it has lost, like a paused leader.

use std::collections::BTreeMap;

use bytes::Bytes;
use fastrand::Rng;

use crate::paxos::{RequestNumber, Slot};
use crate::services::all::topics::{Action, Command, Data, Once, ProducerId, Refusal, Write};
use crate::services::all::{Actor, Proof, deadline};

/// The topic that all appenders update by compare-and-set.
const REGISTER: &str = "register";

#[derive(Debug)]
pub(crate) struct Appender {
    /// A generator of its own, so that appends change no other draw.
    rng: Rng,
    producer: ProducerId,
    /// The number of the last acknowledged write.
    seq: u64,
    /// The register's last slot, and the log time, as of the last reply.
    last: Option<Slot>,
    time_ms: u64,
    /// The last token that the holder had for each lock.
    tokens: BTreeMap<Bytes, Slot>,
    /// The write whose outcome is unknown.
    pending: Option<Write>,
    /// The request that carries it in the current session.
    pub(crate) request: Option<RequestNumber>,
}

impl Appender {
    pub(crate) fn new(index: usize, seed: u64) -> Appender {
        Appender {
            rng: Rng::with_seed(seed),
            producer: ProducerId((index as u128) << 64),
            seq: 0,
            last: None,
            time_ms: 0,
            tokens: BTreeMap::new(),
            pending: None,
            request: None,
        }
    }

    /// Sometimes returns a command, unless one is in flight. The holder has these locks now.
    pub(crate) fn plan(&mut self, held: &BTreeMap<Bytes, Slot>, share: f64) -> Option<Bytes> {
        self.tokens.extend(held.clone());
        if self.request.is_some() || self.rng.f64() >= share {
            return None;
        }
        let write = self.pending.take().unwrap_or_else(|| self.new_write());
        let deadline_ms = match self.rng.u8(0..8) {
            0 => self.time_ms.saturating_add(self.rng.u64(0..50)),
            _ => u64::MAX,
        };
        self.pending = Some(write.clone());
        Some(deadline::wrap(deadline_ms, &Command::from(write).encode()))
    }

    pub(crate) fn on_reply(&mut self, slot: Slot, reply: &[u8]) {
        self.request = None;
        // Some replies are lost between the gateway and the program.
        let reply = super::decode(slot, reply).filter(|_| self.rng.u8(0..4) > 0);
        let Some((time_ms, appended)) = reply else { return };
        self.time_ms = time_ms;
        let Some(appended) = appended else { return };
        match appended {
            Ok((slot, _)) => {
                self.seq += 1;
                if let Some(write) = self.pending.as_ref().filter(|it| it.topic == REGISTER) {
                    self.last = (write.action != Action::Delete).then_some(slot);
                }
            }
            Err(Refusal::NotLast { last }) => self.last = last,
            Err(Refusal::NotHeld { .. } | Refusal::EventTopic | Refusal::IsKey) => (),
            Err(_) => (self.producer, self.seq) = (ProducerId(self.producer.0 + 1), 0),
        }
        self.pending = None;
    }

    fn new_write(&mut self) -> Write {
        let token = self.rng.choice(&self.tokens).map(|(lock, token)| (lock.clone(), *token));
        let (topic, fence) = match (token, self.rng.u8(0..5)) {
            (Some((lock, token)), 0 | 1) => {
                (format!("work.{}", String::from_utf8_lossy(&lock)), Some((lock, token)))
            }
            // Retention passes the last events of these topics.
            (_, 2) => (format!("rare.{}", self.rng.u8(0..4)), None),
            (_, 3) => (format!("key.{}", self.rng.u8(0..2)), None),
            _ => (REGISTER.to_owned(), None),
        };
        let data = Data { is_json: true, bytes: self.seq.to_string().into() };
        let action = match (self.rng.u8(0..6), topic.starts_with("key.")) {
            (0, _) => Action::Delete,
            (1 | 2, false) => Action::Keep(data),
            (_, false) => Action::Append(data),
            // These names keep changing between keys, registers and event topics.
            (1, true) => Action::Keep(data),
            (2, true) if self.rng.bool() => Action::DeleteKey,
            (2, true) => Action::Append(data),
            (_, true) => Action::Put(data),
        };
        Write {
            by: Actor::new("appender", Proof::Token),
            action,
            once: Some(Once::Sequence { producer: self.producer, seq: self.seq + 1 }),
            if_last: (topic == REGISTER).then_some(self.last),
            topic,
            fence,
        }
    }
}
