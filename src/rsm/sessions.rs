//! Client sessions: each request is applied at most once (Ongaro 6.3).
//!
//! A session begins with request number 1, and its requests are applied in the order of their
//! numbers. A duplicate request is answered with the stored reply, which is retained until the
//! client acknowledges it. All nodes have the same table, because only decided commands change it.
//!
//! A session with a time to live is *leased*. If the client is silent for that time, the leader
//! proposes a command that ends the session. This module reads no clock. Ended sessions are
//! remembered for a while, so that a late copy of their first request cannot start them again.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::limits::TableUsage;
use super::versions::{Activations, Extras, StoredTable};
use crate::paxos::{ClientId, Request, RequestNumber, Slot, StoreMark};

/// The maximum number of replies kept for one session. A client has fewer requests in flight.
pub const REPLIES_MAX: usize = 1024;

/// The number of slots for which an ended session is remembered. If a copy of request 1 arrives
/// even later, it starts a new session, which ends after its own time to live.
pub const ENDED_SLOTS: u64 = 1 << 16;

/// The number of sessions at which the leader refuses new sessions with a time to live.
const SESSIONS_MAX: usize = 60_000;

/// The size of all stored replies at which the leader refuses new sessions with a time to live.
const REPLY_BYTES_MAX: usize = 24 << 20;

/// The evictable sessions may use one part in this many of each limit.
const EVICTABLE_PARTS: usize = 3;

/// The sessions of all clients.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Stored", into = "Stored")]
pub struct Sessions {
    table: BTreeMap<ClientId, Session>,
    /// The recently ended sessions, by the slot in which they ended.
    ended: BTreeMap<Slot, ClientId>,
    /// The slots in which sessions have ended, by client.
    ended_at: BTreeMap<ClientId, Slot>,
    /// The size of all stored replies.
    reply_bytes: usize,
    /// The versions under which the requests were applied. Snapshots store them with the sessions.
    pub(crate) activations: Activations,
    /// The executor's other state that snapshots store with the sessions.
    pub(crate) extras: Extras,
}

/// The form of the sessions in a snapshot, which lists each ended session once.
#[derive(Serialize, Deserialize)]
struct Stored {
    table: StoredTable,
    ended: BTreeMap<Slot, ClientId>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Session {
    last: u64,
    /// The time of silence after which the session ends, in milliseconds; 0 means never.
    ttl_ms: u64,
    replies: BTreeMap<u64, (Slot, Bytes)>,
}

impl Session {
    fn reply_bytes(&self) -> usize {
        self.replies.values().map(|(_, reply)| reply.len()).sum()
    }
}

/// The outcome of a request, as far as its session remembers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The request was applied in that slot, with that reply.
    Applied(Slot, Bytes),
    /// The request was applied, but its reply is no longer kept.
    Forgotten,
    /// The request was not applied: its session is unknown, or an earlier request is missing.
    Unknown,
}

impl Sessions {
    /// Whether the cluster has used a command of the log that releases before 0.4.0 cannot follow.
    pub(crate) fn is_extended(&self) -> bool {
        self.activations.has_any() || self.extras != Extras::default()
    }

    /// The mark that a store needs for this state, so that no earlier release calls it damaged.
    pub(crate) fn store_mark(&self) -> StoreMark {
        if self.extras.retention.is_aging() {
            StoreMark::Aging
        } else if self.is_extended() {
            StoreMark::Versioned
        } else {
            StoreMark::None
        }
    }

    /// The number of the last applied request in a client's session.
    #[must_use]
    pub fn last(&self, client: ClientId) -> Option<RequestNumber> {
        self.table.get(&client).map(|session| RequestNumber(session.last))
    }

    /// The time to live of a client's session in milliseconds; 0 means forever.
    #[must_use]
    pub fn ttl_ms(&self, client: ClientId) -> Option<u64> {
        self.table.get(&client).map(|session| session.ttl_ms)
    }

    /// The leased sessions, each with its time to live in milliseconds.
    pub fn leased(&self) -> impl Iterator<Item = (ClientId, u64)> {
        let of = |(client, session): (&ClientId, &Session)| (*client, session.ttl_ms);
        self.table.iter().map(of).filter(|(_, ttl_ms)| *ttl_ms > 0)
    }

    /// Whether a client's session has ended recently.
    #[must_use]
    pub fn has_ended(&self, client: ClientId) -> bool {
        self.ended_at.contains_key(&client)
    }

    /// The number of sessions.
    #[must_use]
    pub fn len(&self) -> usize {
        self.table.len()
    }

    /// Whether there are no sessions.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.table.is_empty()
    }

    /// The usage of the table, by sessions and by the size of their replies.
    pub(crate) fn tables(&self) -> [TableUsage; 2] {
        [
            TableUsage::new("sessions", self.table.len(), SESSIONS_MAX),
            TableUsage::new("session_replies", self.reply_bytes, REPLY_BYTES_MAX),
        ]
    }

    /// Returns the sessions to evict, least recently used first. A session is evictable if it has
    /// no time to live and `is_in_use` is false for it. The most recently used ones stay, as long
    /// as they fit their share of the limits.
    pub(crate) fn surplus(&self, is_in_use: impl Fn(ClientId) -> bool) -> Vec<ClientId> {
        let (count_max, bytes_max) =
            (SESSIONS_MAX / EVICTABLE_PARTS, REPLY_BYTES_MAX / EVICTABLE_PARTS);
        if self.table.len() <= count_max && self.reply_bytes <= bytes_max {
            return Vec::new();
        }
        let mut evictable: Vec<_> = (self.table.iter())
            .filter(|(client, session)| session.ttl_ms == 0 && !is_in_use(**client))
            .map(|(client, session)| {
                let used_at = session.replies.last_key_value().map(|(_, (slot, _))| *slot);
                (used_at, *client, session.reply_bytes())
            })
            .collect();
        evictable.sort_unstable();
        let mut bytes = 0;
        let newest = evictable.iter().rev().take(count_max).take_while(|(_, _, own)| {
            bytes += own;
            bytes <= bytes_max
        });
        let surplus = evictable.len() - newest.count();
        evictable[..surplus].iter().map(|(_, client, _)| *client).collect()
    }

    /// The outcome of a request.
    #[must_use]
    pub fn outcome(&self, client: ClientId, number: RequestNumber) -> Outcome {
        match self.table.get(&client) {
            Some(session) if number.0 <= session.last => match session.replies.get(&number.0) {
                Some((slot, reply)) => Outcome::Applied(*slot, reply.clone()),
                None => Outcome::Forgotten,
            },
            Some(_) | None => Outcome::Unknown,
        }
    }

    /// Applies a request if it is the next one of its session, and returns its outcome. The
    /// function `apply` receives the session's time to live.
    pub fn apply(
        &mut self,
        slot: Slot,
        request: &Request,
        apply: impl FnOnce(u64) -> Bytes,
    ) -> Outcome {
        let last = self.table.get(&request.client).map_or(0, |session| session.last);
        if request.number.0 == last + 1 && !self.has_ended(request.client) {
            let session = self.table.entry(request.client).or_default();
            if last == 0 {
                session.ttl_ms = request.ttl_ms;
            }
            session.last = request.number.0;
            let is_seen = |number: &u64| *number < request.low_water.0;
            while session.replies.len() >= REPLIES_MAX
                || session.replies.keys().next().is_some_and(is_seen)
            {
                self.reply_bytes -= session.replies.pop_first().map_or(0, |(_, (_, it))| it.len());
            }
            let reply = apply(session.ttl_ms);
            self.reply_bytes += reply.len();
            session.replies.insert(request.number.0, (slot, reply));
        }
        self.outcome(request.client, request.number)
    }

    /// Ends a leased session in this slot and returns its time to live. Later requests of the
    /// session are not applied. Returns `None` if there is no such session or it lives forever.
    pub fn end(&mut self, slot: Slot, client: ClientId) -> Option<u64> {
        let ttl_ms = self.ttl_ms(client).filter(|ttl_ms| *ttl_ms > 0)?;
        self.remove(client);
        self.remember(slot, client);
        Some(ttl_ms)
    }

    /// Forgets the sessions of clients that have left, except leased sessions.
    ///
    /// A client leaves only if none of its requests can still be in flight. As a precaution against
    /// a late copy, the session is still remembered for a while, like an ended one.
    pub fn forget(&mut self, slot: Slot, left: &[ClientId]) {
        for client in left {
            if self.ttl_ms(*client) != Some(0) {
                continue;
            }
            self.remove(*client);
            // `ended` holds one session per slot, so use the nearest free slot. One always exists,
            // because each departed session has used a slot for a request of its own.
            let held = self.ended.range(..=slot).rev().map(|(held, _)| *held);
            let run = (0..=slot.0).rev().map(Slot).zip(held).take_while(|(one, held)| one == held);
            if let Some(free) = slot.0.checked_sub(run.count() as u64) {
                self.remember(Slot(free), *client);
            }
        }
    }

    fn remove(&mut self, client: ClientId) {
        self.reply_bytes -= self.table.remove(&client).map_or(0, |it| it.reply_bytes());
    }

    /// Remembers an ended session, and forgets those that ended long ago.
    fn remember(&mut self, slot: Slot, client: ClientId) {
        let recent = self.ended.split_off(&Slot(slot.0.saturating_sub(ENDED_SLOTS)));
        for client in std::mem::replace(&mut self.ended, recent).into_values() {
            self.ended_at.remove(&client);
        }
        self.ended.insert(slot, client);
        self.ended_at.insert(client, slot);
    }
}

impl From<Stored> for Sessions {
    fn from(Stored { table, ended }: Stored) -> Sessions {
        let ended_at = ended.iter().map(|(slot, client)| (*client, *slot)).collect();
        let StoredTable(activations, extras, table) = table;
        let reply_bytes = table.values().map(Session::reply_bytes).sum();
        Sessions { table, ended, ended_at, reply_bytes, activations, extras }
    }
}

impl From<Sessions> for Stored {
    fn from(Sessions { table, ended, activations, extras, .. }: Sessions) -> Stored {
        Stored { table: StoredTable(activations, extras, table), ended }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(number: u64, low_water: u64) -> Request {
        Request {
            client: ClientId(5),
            number: RequestNumber(number),
            low_water: RequestNumber(low_water),
            ttl_ms: 0,
            time_ms: 0,
            body: Bytes::new(),
        }
    }

    #[test]
    fn once_in_order_and_answered_again() {
        let mut sessions = Sessions::default();
        let mut applied = 0;
        let mut apply = |sessions: &mut Sessions, slot, number, low_water| {
            sessions.apply(Slot(slot), &request(number, low_water), |_| {
                applied += 1;
                Bytes::from(format!("reply {applied}"))
            })
        };
        assert_eq!(apply(&mut sessions, 0, 2, 1), Outcome::Unknown, "no session yet");
        let first = Outcome::Applied(Slot(1), Bytes::from("reply 1"));
        assert_eq!(apply(&mut sessions, 1, 1, 1), first);
        assert_eq!(apply(&mut sessions, 2, 1, 1), first, "answered, not applied again");
        assert_eq!(apply(&mut sessions, 3, 3, 1), Outcome::Unknown, "number 2 is missing");
        apply(&mut sessions, 4, 2, 2);
        assert_eq!(apply(&mut sessions, 5, 1, 1), Outcome::Forgotten, "below the low-water mark");
        assert_eq!(applied, 2);
        assert_eq!(sessions.last(ClientId(5)), Some(RequestNumber(2)));
    }

    /// Fails if the session of a client that left remains, if a leased session is forgotten, if a
    /// late request 1 restarts a session, or if only one of two clients that left is remembered.
    #[test]
    fn who_has_left_is_forgotten_and_its_requests_are_not_applied_again() {
        let mut sessions = Sessions::default();
        let say = |sessions: &mut Sessions, slot, client, ttl_ms| {
            let request = Request { client: ClientId(client), ttl_ms, ..request(1, 1) };
            sessions.apply(Slot(slot), &request, |_| Bytes::new())
        };
        for client in 0..5 {
            say(&mut sessions, client as u64, client, if client == 4 { 70 } else { 0 });
        }
        sessions.forget(Slot(5), &[0, 1, 2, 4, 99].map(ClientId));
        let open: Vec<u128> = sessions.table.keys().map(|client| client.0).collect();
        assert_eq!(open, [3, 4]);
        let mut sessions = Sessions::from(Stored::from(sessions));
        for client in 0..3 {
            assert_eq!(say(&mut sessions, 6, client, 0), Outcome::Unknown, "client {client}");
        }
        sessions.forget(Slot(6), &[ClientId(3)]);
        assert_eq!((sessions.len(), sessions.ended.len()), (1, 4));
    }

    /// Fails if a leased, used or recent session is evicted, or if replies do not count.
    #[test]
    fn the_least_recently_used_sessions_are_surplus() {
        let mut sessions = Sessions::default();
        let say = |sessions: &mut Sessions, slot, client, number, bytes| {
            let (client, ttl_ms) = (ClientId(client), u64::from(client == 1));
            let request = Request { client, ttl_ms, ..request(number, number) };
            sessions.apply(Slot(slot), &request, |_| vec![0; bytes].into());
        };
        (0..20_004).for_each(|client| say(&mut sessions, client as u64, client, 1, 1));
        say(&mut sessions, 30_000, 0, 2, 1);
        let is_in_use = |client| client == ClientId(2);
        assert_eq!(sessions.surplus(is_in_use), [ClientId(3), ClientId(4)]);
        say(&mut sessions, 30_001, 9, 2, (8 << 20) - 1);
        assert_eq!(sessions.surplus(is_in_use).len(), 20_000, "all but sessions 0 and 9");
        sessions.forget(Slot(30_002), &[ClientId(9)]);
        assert_eq!(sessions.reply_bytes, 20_003);
        assert_eq!(Sessions::from(Stored::from(sessions.clone())), sessions);
    }

    /// Fails if a session without a time to live is ended, if a copy of request 1 starts an ended
    /// session again, or if ended sessions are lost in a snapshot or remembered forever.
    #[test]
    fn what_is_over_is_not_begun_anew_for_a_while() {
        let mut sessions = Sessions::default();
        let begin = |sessions: &mut Sessions, slot, ttl_ms| {
            let request = Request { ttl_ms, ..request(1, 1) };
            sessions.apply(Slot(slot), &request, |_| Bytes::new())
        };
        begin(&mut sessions, 0, 0);
        assert_eq!(sessions.end(Slot(1), ClientId(5)), None, "it is for ever");
        let mut sessions = Sessions::default();
        begin(&mut sessions, 0, 70);
        assert_eq!(sessions.leased().collect::<Vec<_>>(), [(ClientId(5), 70)]);
        assert_eq!(sessions.end(Slot(9), ClientId(5)), Some(70));
        assert_eq!(sessions.end(Slot(10), ClientId(5)), None, "once");
        let mut sessions = Sessions::from(Stored::from(sessions));
        assert_eq!(begin(&mut sessions, 11, 70), Outcome::Unknown);
        for (slot, is_remembered) in [(9 + ENDED_SLOTS, true), (10 + ENDED_SLOTS, false)] {
            let other = Request { client: ClientId(u128::from(slot)), ttl_ms: 1, ..request(1, 1) };
            sessions.apply(Slot(slot - 1), &other, |_| Bytes::new());
            sessions.end(Slot(slot), other.client).expect("it was begun");
            assert_eq!(sessions.has_ended(ClientId(5)), is_remembered);
        }
    }
}
