//! Invariants of lock sessions and the locks they hold, checked against the log, slot by slot.
//!
//! A fault-free executor applies the log a second time (`divergence`). This module compares each
//! slot's result with its own table of lock holders. The table follows from the replies and notices
//! alone, and so is independent of the service's queues and wait-for graph.
//!
//! - *Mutual exclusion*, in slot order: no session is granted a lock that another holds. The parent
//!   module checks the same in simulated time, against the locks that clients think they hold.
//! - *Tokens* of a lock grow strictly, and each token is the slot of its grant.
//! - *At most once*: a session that has ended applies no request and never begins again.
//! - *No lost waiter*: a session that has ended holds nothing, blocks nobody and is granted
//!   nothing.
//! - *No false deadlock*: each edge of a reported cycle really existed.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::paxos::{ClientId, Command, Request, RequestNumber, Slot};
use crate::rsm::{Applied, Notice, Outcome, Shortage, SlotEffect};
use crate::services::lock::{Ask, By, Edge, Hold, Line, Mode, Said, ServiceMessage, Told};
use crate::sim::topics::{self, TopicChecker};
use crate::sim::world::state_machine;

/// The result of applying a slot.
#[derive(Debug)]
pub(crate) struct AppliedSlot {
    pub(crate) slot: Slot,
    pub(crate) command: Command,
    pub(crate) applied: Applied,
}

/// A decided change of a session, to be compared with what its client knows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    Applied(ClientId, RequestNumber),
    Granted(ClientId, Bytes),
    Ended(ClientId),
}

/// The sessions and lock holders that follow from the replies and notices.
#[derive(Debug, Default)]
pub(crate) struct LockChecker {
    open: BTreeSet<ClientId>,
    over: BTreeSet<ClientId>,
    held: BTreeMap<Bytes, (ClientId, Slot)>,
    /// The last token of each lock.
    tokens: BTreeMap<Bytes, Slot>,
    waiting: BTreeMap<ClientId, (Line, Vec<Bytes>)>,
    replies: BTreeMap<(ClientId, RequestNumber), (Slot, Bytes)>,
    changes: Vec<Change>,
    pub(crate) topics: TopicChecker,
    /// The numbers of granted locks, ended sessions and refused deadlocks.
    pub(crate) grants: u64,
    pub(crate) ends: u64,
    pub(crate) deadlocks: u64,
}

impl LockChecker {
    /// Checks the result of a slot. Returns the slot's changes to sessions.
    pub(crate) fn learn(&mut self, decision: &AppliedSlot) -> Vec<Change> {
        let AppliedSlot { slot, command, applied } = decision;
        match (command, &applied.fate) {
            (
                Command::Request(request)
                | Command::RequestAfter(_, request)
                | Command::SwitchHash(_, request),
                SlotEffect::Request { outcome, .. },
            ) if state_machine::holder(request.client).is_some() => {
                self.on_request(*slot, request, outcome);
            }
            (Command::End(session), _) => self.on_end(*session),
            (
                Command::Request(_)
                | Command::RequestAfter(..)
                | Command::SwitchHash(..)
                | Command::Noop
                | Command::Wake(_)
                | Command::SetTime(_)
                | Command::TimeCheck(_)
                | Command::Members(_)
                | Command::Activate(_)
                | Command::Retain(_),
                _,
            ) => (),
        }
        let notices =
            applied.notices.iter().filter(|it| state_machine::holder(it.session).is_some());
        for Notice { session, body } in notices {
            match Told::decode(body).expect("a valid lock service message") {
                Told::Granted { tokens } => {
                    assert!(
                        self.waiting.remove(session).is_some(),
                        "slot {slot}: {session} was granted a lock that it was not waiting for"
                    );
                    self.grant(*slot, *session, &tokens);
                }
                Told::Free { .. } | Told::Broken { .. } => (),
            }
        }
        std::mem::take(&mut self.changes)
    }

    pub(crate) fn open(&self) -> &BTreeSet<ClientId> {
        &self.open
    }

    pub(crate) fn waiting(&self) -> &BTreeMap<ClientId, (Line, Vec<Bytes>)> {
        &self.waiting
    }

    pub(crate) fn holder(&self, name: &[u8]) -> Option<(ClientId, Slot)> {
        self.held.get(name).copied()
    }

    pub(crate) fn reply(&self, session: ClientId, number: RequestNumber) -> Option<&(Slot, Bytes)> {
        self.replies.get(&(session, number))
    }

    fn on_request(&mut self, slot: Slot, request: &Request, outcome: &Outcome) {
        let (session, number) = (request.client, request.number);
        let Outcome::Applied(at, reply) = outcome else { return };
        if *at != slot {
            return;
        }
        let is_over = self.over.contains(&session);
        assert!(
            !is_over,
            "invariant `at most once` violated: request {number} was applied in slot {slot} after \
             {session} had ended"
        );
        let first = self.replies.insert((session, number), (slot, reply.clone()));
        assert_eq!(
            first, None,
            "invariant `at most once` violated: request {number} of {session} was applied twice"
        );
        self.open.insert(session);
        // The table of sessions was full, so the request grants no lease.
        if Shortage::of_stand_in(&request.body).is_some() {
            return;
        }
        self.changes.push(Change::Applied(session, number));
        if let Some(write) = topics::write_of(&request.body) {
            let holder = |name: &[u8]| self.held.get(name).map(|(_, token)| *token);
            return self.topics.on_write(slot, write, reply, holder);
        }
        let ask = state_machine::lock_request(&request.body).expect("a valid lock request");
        let said = Said::decode(reply).expect("a valid lock service message");
        self.check_reply(slot, session, ask, said);
    }

    fn check_reply(&mut self, slot: Slot, session: ClientId, ask: Ask, said: Said) {
        match (ask, said) {
            (Ask::Lock { names, mode, .. }, Said::Granted { tokens }) => {
                let granted: BTreeSet<_> = tokens.iter().map(|(name, _)| name).collect();
                assert_eq!(
                    granted,
                    names.iter().collect(),
                    "slot {slot}: the granted locks are not the requested ones"
                );
                self.grant(slot, session, &tokens);
                let waits = self.waiting.get(&session);
                let is_trying = waits.is_some_and(|(line, _)| *line == Line::Trying);
                let has_all = waits.is_some_and(|(_, names)| {
                    names.iter().all(|name| self.holder(name).map(|it| it.0) == Some(session))
                });
                if mode != Mode::Now || is_trying && has_all {
                    self.waiting.remove(&session);
                }
            }
            (Ask::Lock { names, mode, .. }, Said::Busy { name, by }) => {
                self.check_blocker(slot, session, &name, &by);
                if mode == Mode::Retry {
                    self.waiting.insert(session, (Line::Trying, names));
                }
            }
            (Ask::Lock { names, .. }, Said::Queued { .. }) => {
                self.waiting.insert(session, (Line::Queued, names));
            }
            (Ask::Lock { names, .. }, Said::Deadlock { cycle, .. }) => {
                self.waiting.remove(&session);
                self.deadlocks += 1;
                self.check_cycle(slot, session, &names, &cycle);
            }
            (Ask::Lock { .. }, Said::Pending) => self.check_queued(slot, session),
            (Ask::Unlock { name, token, .. }, Said::Unlocked) => {
                let held = self.held.remove(&name);
                let is_meant = held.is_some_and(|(holder, held)| {
                    holder == session && token.is_none_or(|token| token == held)
                });
                assert!(
                    is_meant,
                    "invariant `tokens` violated: slot {slot} released a lock although the \
                     session or fencing token did not match its holder ({held:?})"
                );
            }
            (Ask::Unlock { name, token, .. }, Said::NotOwner { holder }) => {
                let named = holder.map(|hold| (hold.session, hold.token));
                assert_eq!(named, self.holder(&name), "slot {slot} reported the wrong holder");
                let is_own = named.is_some_and(|(holder, held)| {
                    holder == session && token.is_none_or(|token| token == held)
                });
                assert!(!is_own, "slot {slot}: {session} was not allowed to release its own lock");
            }
            (Ask::Cancel, Said::Cancelled) => {
                let waited = self.waiting.remove(&session).is_some();
                assert!(waited, "slot {slot} canceled a request that was not waiting");
            }
            (Ask::Cancel, Said::Idle) => {
                let waited = self.waiting.contains_key(&session);
                assert!(
                    !waited,
                    "invariant `no lost waiter` violated: {session} is waiting, but slot {slot} \
                     reported it as idle"
                );
            }
            (ask, said) => {
                panic!("slot {slot}: unexpected response `{said:?}` to lock request `{ask:?}`")
            }
        }
    }

    fn check_queued(&self, slot: Slot, session: ClientId) {
        let line = self.waiting.get(&session).map(|(line, _)| *line);
        assert_eq!(line, Some(Line::Queued), "slot {slot}: {session} is not in the queue");
    }

    /// Checks that the holder or waiter named in a refusal really blocks the request.
    fn check_blocker(&self, slot: Slot, session: ClientId, name: &Bytes, by: &By) {
        match by {
            By::Held(Hold { session: holder, token, .. }) => {
                let held = self.holder(name);
                assert_eq!(
                    held,
                    Some((*holder, *token)),
                    "slot {slot}: {session} is waiting for {by:?}, which is not the holder"
                );
            }
            By::Reserved(waiter) => {
                let waits = self.waiting.get(&waiter.session);
                let is_there = waits.is_some_and(|(_, names)| names.contains(name));
                assert!(
                    is_there,
                    "slot {slot}: {session} is waiting for {by:?}, which is not a waiter"
                );
            }
        }
    }

    fn grant(&mut self, slot: Slot, session: ClientId, tokens: &[(Bytes, Slot)]) {
        let is_open = self.open.contains(&session);
        assert!(
            is_open,
            "invariant `no lost waiter` violated: slot {slot} granted a lock to {session}, which \
             has ended"
        );
        for (name, token) in tokens {
            if let Some(held) = self.holder(name) {
                assert_eq!(
                    held,
                    (session, *token),
                    "invariant `mutual exclusion` violated: slot {slot} granted {name:?} to \
                     {session} while it was held"
                );
                continue;
            }
            assert_eq!(
                *token, slot,
                "invariant `tokens` violated: a fencing token is not equal to the slot in which \
                 the lock was granted"
            );
            let last = self.tokens.insert(name.clone(), *token);
            assert!(
                last < Some(*token),
                "invariant `tokens` violated: the token for {name:?} did not increase: {last:?}, \
                 then {token}"
            );
            self.held.insert(name.clone(), (session, *token));
            self.grants += 1;
            self.changes.push(Change::Granted(session, name.clone()));
        }
    }

    fn on_end(&mut self, session: ClientId) {
        if self.open.remove(&session) {
            self.over.insert(session);
            self.held.retain(|_, (holder, _)| *holder != session);
            self.waiting.remove(&session);
            self.ends += 1;
            self.changes.push(Change::Ended(session));
        }
    }

    fn check_cycle(&self, slot: Slot, session: ClientId, names: &[Bytes], cycle: &[Edge]) {
        let invariant = || {
            let edges = cycle.iter().map(|edge| {
                format!(
                    "session {} ({}) waits for `{}`, held by session {} ({})",
                    edge.session,
                    String::from_utf8_lossy(&edge.label),
                    String::from_utf8_lossy(&edge.name),
                    edge.holder,
                    String::from_utf8_lossy(&edge.holder_label)
                )
            });
            let edges = Vec::from_iter(edges).join("; ");
            format!(
                "invariant `no false deadlock` violated: at slot {slot}, a deadlock was reported \
                 to session {session}, but the wait-for cycle does not exist. Reported cycle: \
                 {edges}"
            )
        };
        let mut next = session;
        for edge in cycle {
            assert!(edge.session == next && edge.holder != edge.session, "{}", invariant());
            let wanted = match self.waiting.get(&edge.session) {
                _ if edge.session == session => names,
                Some((_, names)) => names,
                None => &[],
            };
            assert!(wanted.contains(&edge.name), "{}", invariant());
            let holder = self.holder(&edge.name).map(|(holder, _)| holder);
            assert_eq!(holder, Some(edge.holder), "{}", invariant());
            next = edge.holder;
        }
        assert!(next == session && !cycle.is_empty(), "{}", invariant());
    }
}
