//! Client sessions: each request is applied at most once (Ongaro 6.3).
//!
//! A session begins with request number 1, and its requests are applied in the order of their
//! numbers. A duplicate request is answered with the stored reply, which is retained until the
//! client acknowledges it. All nodes have the same table, because only decided commands change it.
//!
//! A session with a time to live is *leased*. If the client is silent for that time, the leader
//! proposes a command that ends the session. This module reads no clock. Ended sessions are
//! remembered for a while, so that a late copy of their first request cannot start them again.
//! An even later copy is refused before it is proposed (`SessionTable::may_have_forgotten`).

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::limits::TableUsage;
use crate::paxos::{ClientId, Request, RequestNumber, Slot};

/// The maximum number of replies kept for one session. A client has fewer requests in flight.
pub const REPLIES_MAX: usize = 1024;

/// The number of slots for which an ended session is remembered. If a copy of request 1 is decided
/// even later, it starts a new session, so a leader must not propose it.
pub const ENDED_SLOTS: u64 = 1 << 16;

/// The number of leased sessions at which the leader refuses new ones.
const SESSIONS_MAX: usize = 60_000;

/// The size of the leased sessions' replies at which the leader refuses new leased sessions.
const REPLY_BYTES_MAX: usize = 24 << 20;

/// The most that the replies of one session count towards their limit. A client with many long
/// replies in flight would otherwise fill the table for all others.
const REPLY_SHARE_BYTES: usize = REPLY_BYTES_MAX / 16;

/// The evictable sessions are kept up to one part in this many of each limit.
const EVICTABLE_PARTS: usize = 3;

/// The limits of the leased sessions. Only a leader enforces them, so they are no replicated state.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SessionBounds {
    pub(crate) sessions: usize,
    pub(crate) reply_bytes: usize,
}

impl Default for SessionBounds {
    fn default() -> SessionBounds {
        SessionBounds { sessions: SESSIONS_MAX, reply_bytes: REPLY_BYTES_MAX }
    }
}

/// The sessions of all clients.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SessionTable {
    table: BTreeMap<ClientId, Session>,
    /// The recently ended sessions, by the slot in which they ended.
    ended: BTreeMap<Slot, ClientId>,
    /// The slots in which sessions have ended, by client.
    ended_at: BTreeMap<ClientId, Slot>,
    usage: Usage,
}

/// The sums over all open sessions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Usage {
    leased: usize,
    /// The size of the leased sessions' replies, each session counted up to its share.
    leased_bytes: usize,
    /// The size of the other sessions' replies.
    unleased_bytes: usize,
}

impl Usage {
    fn add(&mut self, session: &Session) {
        if session.ttl_ms > 0 {
            self.leased += 1;
            self.leased_bytes += session.reply_bytes.min(REPLY_SHARE_BYTES);
        } else {
            self.unleased_bytes += session.reply_bytes;
        }
    }

    fn remove(&mut self, session: &Session) {
        if session.ttl_ms > 0 {
            self.leased -= 1;
            self.leased_bytes -= session.reply_bytes.min(REPLY_SHARE_BYTES);
        } else {
            self.unleased_bytes -= session.reply_bytes;
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Session {
    /// The number of the last applied request.
    last: u64,
    /// The time of silence after which the session ends, in milliseconds; 0 means never.
    ttl_ms: u64,
    /// Each snapshot clones the table. The clone shares these maps, which are most of its memory.
    #[serde(serialize_with = "serialize_replies", deserialize_with = "deserialize_replies")]
    replies: Arc<Replies>,
    /// The size of `replies`. A snapshot does not hold it.
    #[serde(skip)]
    reply_bytes: usize,
}

/// The slot and the reply of each request that the client may still retry, by its number.
type Replies = BTreeMap<u64, (Slot, Bytes)>;

fn serialize_replies<S: Serializer>(replies: &Replies, serializer: S) -> Result<S::Ok, S::Error> {
    replies.serialize(serializer)
}

fn deserialize_replies<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Arc<Replies>, D::Error> {
    Replies::deserialize(deserializer).map(Arc::new)
}

/// A session that may be evicted. The least recently used one sorts first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Evictable {
    used_at: Option<Slot>,
    client: ClientId,
    reply_bytes: usize,
}

/// The outcome of a request, as far as its session remembers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The request was applied in that slot, with that reply.
    Applied(Slot, Bytes),
    /// The request was applied, but its reply is no longer kept.
    Forgotten,
    /// The table has no record of the request. In an open session, it is not applied yet. If the
    /// session has ended or was forgotten, the request may have been applied before that.
    Unknown,
}

impl SessionTable {
    /// Rebuilds a table from its open and its ended sessions, as a snapshot holds them.
    pub(super) fn new(
        mut table: BTreeMap<ClientId, Session>,
        ended: BTreeMap<Slot, ClientId>,
    ) -> SessionTable {
        let ended_at = ended.iter().map(|(slot, client)| (*client, *slot)).collect();
        let mut usage = Usage::default();
        for session in table.values_mut() {
            session.reply_bytes = session.replies.values().map(|(_, reply)| reply.len()).sum();
            usage.add(session);
        }
        SessionTable { table, ended, ended_at, usage }
    }

    pub(super) fn open(&self) -> &BTreeMap<ClientId, Session> {
        &self.table
    }

    pub(super) fn ended(&self) -> &BTreeMap<Slot, ClientId> {
        &self.ended
    }

    /// The number of the last applied request in a client's session.
    pub(crate) fn last(&self, client: ClientId) -> Option<RequestNumber> {
        self.table.get(&client).map(|session| RequestNumber(session.last))
    }

    /// The time to live of a client's session in milliseconds; 0 means forever.
    pub(crate) fn ttl_ms(&self, client: ClientId) -> Option<u64> {
        self.table.get(&client).map(|session| session.ttl_ms)
    }

    /// The leased sessions, each with its time to live in milliseconds.
    pub(crate) fn leased(&self) -> impl Iterator<Item = (ClientId, u64)> {
        let of = |(client, session): (&ClientId, &Session)| (*client, session.ttl_ms);
        self.table.iter().map(of).filter(|(_, ttl_ms)| *ttl_ms > 0)
    }

    /// Whether a client's session has ended recently.
    pub(crate) fn has_ended(&self, client: ClientId) -> bool {
        self.ended_at.contains_key(&client)
    }

    /// Whether the table may have had a session of this client, and lost all record of it. The
    /// session did not begin below the slot `since`.
    pub(crate) fn may_have_forgotten(&self, client: ClientId, since: Slot) -> bool {
        if self.table.contains_key(&client) || self.has_ended(client) {
            return false;
        }
        // `remember` has dropped only the sessions that it had put below this slot.
        let newest = self.ended.last_key_value().map_or(0, |(slot, _)| slot.0);
        let horizon = Slot(newest.saturating_sub(ENDED_SLOTS));
        if horizon == Slot(0) {
            return false;
        }
        if since < horizon {
            return true;
        }
        // `forget` may put a session far below the slot in which it went, but only if all slots in
        // between are taken.
        self.ended.range(horizon..=since).map(|(slot, _)| slot.0).eq(horizon.0..=since.0)
    }

    /// The number of sessions.
    pub(crate) fn len(&self) -> usize {
        self.table.len()
    }

    /// The usage of the table by leased sessions, in sessions and in the size of their replies. The
    /// others do not count: the abandoned ones are evicted, and the rest have a connection each.
    pub(crate) fn tables(&self, bounds: SessionBounds) -> [TableUsage; 2] {
        [
            TableUsage::new("sessions", self.usage.leased, bounds.sessions),
            TableUsage::new("session_replies", self.usage.leased_bytes, bounds.reply_bytes),
        ]
    }

    /// Returns the sessions to evict, least recently used first. A session is evictable if it has
    /// no time to live and `is_in_use` is false for it. The most recently used ones stay, as long
    /// as they fit their share of the limits.
    pub(crate) fn surplus(
        &self,
        bounds: SessionBounds,
        is_in_use: impl Fn(ClientId) -> bool,
    ) -> Vec<ClientId> {
        let count_max = bounds.sessions / EVICTABLE_PARTS;
        let bytes_max = bounds.reply_bytes / EVICTABLE_PARTS;
        // If all sessions without a lease fit the share, the scan and the sort would find nothing.
        let unleased = self.table.len() - self.usage.leased;
        if unleased <= count_max && self.usage.unleased_bytes <= bytes_max {
            return Vec::new();
        }
        let mut evictable = Vec::new();
        for (&client, session) in &self.table {
            // A leased session ends by itself, and its client relies on it until then. A session is
            // in use while its client is connected or owns something, such as a lock.
            if session.ttl_ms == 0 && !is_in_use(client) {
                // The newest reply is always kept, so its slot is that of the last request.
                let used_at = session.replies.last_key_value().map(|(_, (slot, _))| *slot);
                evictable.push(Evictable { used_at, client, reply_bytes: session.reply_bytes });
            }
        }
        evictable.sort_unstable();
        // The newest sessions stay, because their clients are the most likely to send again.
        let mut kept_bytes = 0;
        let kept = evictable.iter().rev().take(count_max).take_while(|session| {
            kept_bytes += session.reply_bytes;
            kept_bytes <= bytes_max
        });
        let surplus = evictable.len() - kept.count();
        evictable[..surplus].iter().map(|session| session.client).collect()
    }

    /// The outcome of a request.
    pub(crate) fn outcome(&self, client: ClientId, number: RequestNumber) -> Outcome {
        match self.table.get(&client) {
            Some(session) if number.0 <= session.last => match session.replies.get(&number.0) {
                Some((slot, reply)) => Outcome::Applied(*slot, reply.clone()),
                // The reply was dropped. On `Unknown`, a node would take the request for a new one,
                // or tell the client that its session is gone.
                None => Outcome::Forgotten,
            },
            // A session that is gone has no row, so even its applied requests are unknown. A node
            // asks `has_ended` before it proposes one, and a client allows that it was applied.
            Some(_) | None => Outcome::Unknown,
        }
    }

    /// Applies a request if it is the next one of its session, and returns its outcome. The
    /// function `apply` receives the session's time to live.
    pub(super) fn apply(
        &mut self,
        slot: Slot,
        request: &Request,
        apply: impl FnOnce(u64) -> Bytes,
    ) -> Outcome {
        let row = self.table.entry(request.client);
        let last = if let Entry::Occupied(row) = &row { row.get().last } else { 0 };
        // A lower number is a retry, which must not be applied twice. A higher one has overtaken a
        // lost request, and would break the client's order.
        let is_next = request.number.0 == last + 1;
        // An ended session has no row, so a late copy of its request 1 looks like a new session.
        if !is_next || self.ended_at.contains_key(&request.client) {
            return self.outcome(request.client, request.number);
        }
        let session = row.or_default();
        // The first request fixes the time to live, on which the leader's lease then relies.
        if last == 0 {
            session.ttl_ms = request.ttl_ms;
        } else {
            self.usage.remove(session);
        }
        session.last = request.number.0;
        // The client has the replies below its low-water mark, and never retries those requests.
        // The maximum bounds the memory for a client that does not raise its mark.
        let is_seen = |number: &u64| *number < request.low_water.0;
        let replies = Arc::make_mut(&mut session.replies);
        while replies.len() >= REPLIES_MAX || replies.keys().next().is_some_and(is_seen) {
            let oldest = replies.pop_first();
            session.reply_bytes -= oldest.map_or(0, |(_, (_, reply))| reply.len());
        }
        let reply = apply(session.ttl_ms);
        session.reply_bytes += reply.len();
        replies.insert(request.number.0, (slot, reply.clone()));
        self.usage.add(session);
        Outcome::Applied(slot, reply)
    }

    /// Counts the earlier requests of this request's session as applied, unless it has ended.
    pub(super) fn skip_to(&mut self, request: &Request) {
        let previous = request.number.0.saturating_sub(1);
        if previous == 0 || self.has_ended(request.client) {
            return;
        }
        let session = self.table.entry(request.client).or_insert_with(|| {
            let session = Session { ttl_ms: request.ttl_ms, ..Session::default() };
            self.usage.add(&session);
            session
        });
        session.last = session.last.max(previous);
    }

    /// Ends a leased session in this slot and returns its time to live. Later requests of the
    /// session are not applied. Returns `None` if there is no such session or it lives forever.
    pub(super) fn end(&mut self, slot: Slot, client: ClientId) -> Option<u64> {
        // The end of a session may be decided twice, and only the first one counts.
        let ttl_ms = self.ttl_ms(client)?;
        // A session without a lease never ends, so the service keeps what that session owns.
        if ttl_ms == 0 {
            return None;
        }
        self.remove(client);
        self.remember(slot, client);
        Some(ttl_ms)
    }

    /// Forgets the sessions of clients that have left or were evicted, except leased sessions.
    ///
    /// Each is remembered for a while, like an ended one. A late copy or a retry of its request 1
    /// would otherwise be applied again.
    pub(super) fn forget(&mut self, slot: Slot, left: &[ClientId]) {
        for client in left {
            // A leased session goes only through `end`, at which the service frees its resources.
            // An unknown one is gone already, or has never begun.
            if self.ttl_ms(*client) != Some(0) {
                continue;
            }
            self.remove(*client);
            // `ended` holds one session per slot, so use the nearest free slot. One always exists,
            // because each departed session has used a slot for a request of its own. The test for
            // `None` is only a precaution.
            if let Some(free) = self.last_free_slot(slot) {
                self.remember(free, *client);
            }
        }
    }

    /// Returns the highest slot up to `slot` under which no ended session is remembered, or `None`
    /// if all are taken down to slot 0.
    fn last_free_slot(&self, slot: Slot) -> Option<Slot> {
        let mut free = slot;
        for (taken, _) in self.ended.range(..=slot).rev() {
            // The taken slots descend, so the first one that differs has skipped the candidate.
            if *taken != free {
                break;
            }
            free = Slot(free.0.checked_sub(1)?);
        }
        Some(free)
    }

    fn remove(&mut self, client: ClientId) {
        if let Some(session) = self.table.remove(&client) {
            self.usage.remove(&session);
        }
    }

    /// Remembers an ended session, and forgets those that ended long ago.
    fn remember(&mut self, slot: Slot, client: ClientId) {
        // The age counts in slots and not in time, so all nodes forget the same sessions.
        let recent = self.ended.split_off(&Slot(slot.0.saturating_sub(ENDED_SLOTS)));
        for client in std::mem::replace(&mut self.ended, recent).into_values() {
            self.ended_at.remove(&client);
        }
        self.ended.insert(slot, client);
        self.ended_at.insert(client, slot);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(number: u64, low_water: u64) -> Request {
        Request { low_water: RequestNumber(low_water), ..Request::sample(5, number, "") }
    }

    /// Returns the table as a restore from a snapshot builds it.
    fn rebuilt(sessions: &SessionTable) -> SessionTable {
        SessionTable::new(sessions.open().clone(), sessions.ended().clone())
    }

    #[test]
    fn once_in_order_and_answered_again() {
        let mut sessions = SessionTable::default();
        let mut applied = 0;
        let mut apply = |sessions: &mut SessionTable, slot, number, low_water| {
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

    /// Fails if a clone of the table copies the replies of an idle session, or if a later request
    /// changes the clone, which a snapshot is about to write.
    #[test]
    fn a_clone_shares_the_replies_of_idle_sessions() {
        let mut sessions = SessionTable::default();
        let (idle, active) = (begin(&mut sessions, 0, 4, 0), begin(&mut sessions, 1, 5, 0));
        let clone = sessions.clone();
        sessions.apply(Slot(2), &request(2, 2), |_| Bytes::new());
        assert!(Arc::ptr_eq(&sessions.table[&idle].replies, &clone.table[&idle].replies));
        let first = RequestNumber(1);
        assert_eq!(sessions.outcome(active, first), Outcome::Forgotten);
        assert_eq!(clone.outcome(active, first), Outcome::Applied(Slot(1), Bytes::new()));
    }

    /// Fails if the session of a client that left remains, if a leased session is forgotten, if a
    /// late request 1 restarts a session, or if only one of two clients that left is remembered.
    #[test]
    fn who_has_left_is_forgotten_and_its_requests_are_not_applied_again() {
        let mut sessions = SessionTable::default();
        let say = |sessions: &mut SessionTable, slot, client, ttl_ms| {
            let request = Request { client: ClientId(client), ttl_ms, ..request(1, 1) };
            sessions.apply(Slot(slot), &request, |_| Bytes::new())
        };
        for client in 0..5 {
            say(&mut sessions, client as u64, client, if client == 4 { 70 } else { 0 });
        }
        sessions.forget(Slot(5), &[0, 1, 2, 4, 99].map(ClientId));
        let open: Vec<u128> = sessions.table.keys().map(|client| client.0).collect();
        assert_eq!(open, [3, 4]);
        let mut sessions = rebuilt(&sessions);
        for client in 0..3 {
            assert_eq!(say(&mut sessions, 6, client, 0), Outcome::Unknown, "client {client}");
        }
        sessions.forget(Slot(6), &[ClientId(3)]);
        assert_eq!((sessions.len(), sessions.ended.len()), (1, 4));
    }

    /// Fails if a leased, used or recent session is evicted, or if replies do not count.
    #[test]
    fn the_least_recently_used_sessions_are_surplus() {
        let mut sessions = SessionTable::default();
        let say = |sessions: &mut SessionTable, slot, client, number, bytes| {
            let (client, ttl_ms) = (ClientId(client), u64::from(client == 1));
            let request = Request { client, ttl_ms, ..request(number, number) };
            sessions.apply(Slot(slot), &request, |_| vec![0; bytes].into());
        };
        (0..20_004).for_each(|client| say(&mut sessions, client as u64, client, 1, 1));
        say(&mut sessions, 30_000, 0, 2, 1);
        let is_in_use = |client| client == ClientId(2);
        assert_eq!(
            sessions.surplus(SessionBounds::default(), is_in_use),
            [ClientId(3), ClientId(4)]
        );
        say(&mut sessions, 30_001, 9, 2, (8 << 20) - 1);
        assert_eq!(
            sessions.surplus(SessionBounds::default(), is_in_use).len(),
            20_000,
            "all but sessions 0 and 9"
        );
        sessions.forget(Slot(30_002), &[ClientId(9)]);
        assert_eq!(sessions.usage, Usage { leased: 1, leased_bytes: 1, unleased_bytes: 20_002 });
        assert_eq!(rebuilt(&sessions), sessions);
    }

    /// Fails if the unacknowledged replies of one session can fill the table.
    #[test]
    fn the_replies_of_one_session_count_up_to_its_share() {
        let mut sessions = SessionTable::default();
        let reply = Bytes::from(vec![0; 1 << 20]);
        let mut say = |number, low_water| {
            let request = Request { ttl_ms: 70, ..request(number, low_water) };
            sessions.apply(Slot(number), &request, |_| reply.clone());
            assert_eq!(rebuilt(&sessions).usage, sessions.usage);
            sessions.tables(SessionBounds::default()).map(|table| table.used)
        };
        assert_eq!(say(1, 1), [1, 1 << 20]);
        for number in 2..30 {
            assert_eq!(say(number, 1), [1, 3 << 19]);
        }
        assert_eq!(say(30, 30), [1, 1 << 20]);
    }

    /// Fails if a session without a time to live is ended, if a copy of request 1 starts an ended
    /// session again, or if ended sessions are lost in a snapshot or remembered forever.
    #[test]
    fn what_is_over_is_not_begun_anew_for_a_while() {
        let mut sessions = SessionTable::default();
        let begin = |sessions: &mut SessionTable, slot, ttl_ms| {
            let request = Request { ttl_ms, ..request(1, 1) };
            sessions.apply(Slot(slot), &request, |_| Bytes::new())
        };
        begin(&mut sessions, 0, 0);
        assert_eq!(sessions.end(Slot(1), ClientId(5)), None, "it is for ever");
        let mut sessions = SessionTable::default();
        begin(&mut sessions, 0, 70);
        assert_eq!(sessions.leased().collect::<Vec<_>>(), [(ClientId(5), 70)]);
        assert_eq!(sessions.end(Slot(9), ClientId(5)), Some(70));
        assert_eq!(sessions.end(Slot(10), ClientId(5)), None, "once");
        let mut sessions = rebuilt(&sessions);
        assert_eq!(begin(&mut sessions, 11, 70), Outcome::Unknown);
        for (slot, is_remembered) in [(9 + ENDED_SLOTS, true), (10 + ENDED_SLOTS, false)] {
            let other = Request { client: ClientId(u128::from(slot)), ttl_ms: 1, ..request(1, 1) };
            sessions.apply(Slot(slot - 1), &other, |_| Bytes::new());
            sessions.end(Slot(slot), other.client).expect("it was begun");
            assert_eq!(sessions.has_ended(ClientId(5)), is_remembered);
        }
    }

    /// Begins a session in this slot.
    fn begin(sessions: &mut SessionTable, slot: u64, client: u64, ttl_ms: u64) -> ClientId {
        let request = Request { client: ClientId(client.into()), ttl_ms, ..request(1, 1) };
        sessions.apply(Slot(slot), &request, |_| Bytes::new());
        request.client
    }

    /// Fails if a session that the table has dropped counts as new, or if a session counts as
    /// forgotten although it is known, or too young to have been dropped.
    #[test]
    fn a_dropped_session_is_not_taken_for_a_new_one() {
        let (mut sessions, new) = (SessionTable::default(), ClientId(99));
        let (expired, open) = (begin(&mut sessions, 10, 1, 70), begin(&mut sessions, 11, 2, 0));
        sessions.end(Slot(12), expired);
        assert!(!sessions.may_have_forgotten(new, Slot(0)), "nothing is dropped yet");
        let recent = begin(&mut sessions, 13, 3, 70);
        sessions.end(Slot(20 + ENDED_SLOTS), recent);
        assert!(!sessions.has_ended(expired) && sessions.may_have_forgotten(expired, Slot(10)));
        assert!(![open, recent].iter().any(|it| sessions.may_have_forgotten(*it, Slot(10))));
        assert!(!sessions.may_have_forgotten(new, Slot(20)));
    }

    /// Fails if the age of a request is compared with [`ENDED_SLOTS`] alone. A mass eviction
    /// remembers its last sessions under slots from before they began.
    #[test]
    fn a_session_that_was_evicted_with_many_others_is_dropped_early() {
        let mut sessions = SessionTable::default();
        let all: Vec<ClientId> = (0..100).map(|at| begin(&mut sessions, at, at, 0)).collect();
        sessions.forget(Slot(100), &all);
        let other = begin(&mut sessions, 101, 101, 70);
        sessions.end(Slot(50 + ENDED_SLOTS), other);
        assert!(!sessions.has_ended(all[99]) && sessions.may_have_forgotten(all[99], Slot(99)));
        assert!(!sessions.may_have_forgotten(ClientId(500), Slot(101)));
    }
}
