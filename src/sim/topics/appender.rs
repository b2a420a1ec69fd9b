//! A simulated program that appends events through a lock holder's session, one at a time.
//!
//! The program outlives its sessions, like one behind a gateway. It repeats an append whose reply
//! it has missed, and it goes on using fencing tokens that it has lost, like a paused leader.

use std::collections::BTreeMap;

use bytes::Bytes;
use fastrand::Rng;

use crate::paxos::{RequestNumber, Slot};
use crate::services::all::topics::{Append, Command, Data, Once, ProducerId, Refusal};
use crate::services::all::{Actor, Proof, deadline};

/// The topic that all appenders update by compare-and-set.
const REGISTER: &str = "register";

#[derive(Debug)]
pub(crate) struct Appender {
    /// A generator of its own, so that appends change no other draw.
    rng: Rng,
    producer: ProducerId,
    /// The number of the last acknowledged event.
    seq: u64,
    /// The register's last slot, and the log time, as of the last reply.
    last: Option<Slot>,
    time_ms: u64,
    /// The last token that the holder had for each lock.
    tokens: BTreeMap<Bytes, Slot>,
    /// The append whose outcome is unknown.
    pending: Option<Append>,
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
        let append = self.pending.take().unwrap_or_else(|| self.new_append());
        let deadline_ms = match self.rng.u8(0..8) {
            0 => self.time_ms.saturating_add(self.rng.u64(0..50)),
            _ => u64::MAX,
        };
        self.pending = Some(append.clone());
        Some(deadline::wrap(deadline_ms, &Command::Append(append).encode()))
    }

    pub(crate) fn on_reply(&mut self, slot: Slot, reply: &[u8]) {
        self.request = None;
        // Some replies are lost between the gateway and the program.
        let reply = super::decode(slot, reply).filter(|_| self.rng.u8(0..4) > 0);
        let Some((time_ms, appended)) = reply else { return };
        self.time_ms = time_ms;
        let Some(appended) = appended else { return };
        let is_register = self.pending.as_ref().is_some_and(|append| append.topic == REGISTER);
        match appended {
            Ok((slot, _)) => {
                self.seq += 1;
                self.last = if is_register { Some(slot) } else { self.last };
            }
            Err(Refusal::NotLast { last }) => self.last = last,
            Err(Refusal::NotHeld { .. }) => (),
            Err(_) => (self.producer, self.seq) = (ProducerId(self.producer.0 + 1), 0),
        }
        self.pending = None;
    }

    fn new_append(&mut self) -> Append {
        let fence = self.rng.choice(&self.tokens).map(|(lock, token)| (lock.clone(), *token));
        let fence = fence.filter(|_| self.rng.bool());
        let topic = match &fence {
            Some((lock, _)) => format!("work.{}", String::from_utf8_lossy(lock)),
            None => REGISTER.to_owned(),
        };
        Append {
            by: Actor::new("appender", Proof::Token),
            topic,
            data: Data { is_json: true, bytes: self.seq.to_string().into() },
            once: Some(Once::Sequence { producer: self.producer, seq: self.seq + 1 }),
            if_last: fence.is_none().then_some(self.last),
            fence,
        }
    }
}
