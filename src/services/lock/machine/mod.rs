//! The state machine of the lock service. The guarantees are in the [parent module](super).

mod answers;
mod graph;
mod limits;
pub(super) mod table;
mod usage;
mod waiting;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use self::graph::{Graph, InOrder, LAST};
use self::table::Table;
use self::waiting::{Entry, LockRequest, Waiting};
use super::messages::{Ask, Broken, Edge, Hold, Line, Mode, Refusal, Said, ServiceMessage, Told};
use super::messages::{EDGES_MAX, LABEL_BYTES_MAX, NAME_BYTES_MAX, NAMES_MAX, REASON_BYTES_MAX};
use super::version::Version;
use crate::cluster::Service;
use crate::paxos::{ClientId, Slot};
use crate::rsm::caller::owns;
use crate::rsm::{Archive, Context, Guard, Shortage, StateMachine, TableUsage};
use crate::wire::codec;
use crate::wire::reason::Reason;

/// The state of the lock service: the held locks and the waiting requests.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Locks {
    /// The active version. The replies and states of a released version never change.
    version: Version,
    table: Table,
    waiting: Waiting,
}

/// The maximum number of retrying sessions that are notified when their locks become free, oldest
/// request first. The limit is harmless: only one session gets the locks, and all retry anyway.
pub const NOTIFIED_MAX: usize = 128;

impl StateMachine for Locks {
    fn service(&self) -> &'static str {
        Service::Lock.name()
    }

    fn newest_version(&self) -> u32 {
        Version::NEWEST as u32
    }

    fn activate(&mut self, version: u32) {
        assert_eq!(version, Version::V2 as u32, "only known versions are activated");
        // Requests that wait already need no new decision: their clients search for cycles.
        self.version = Version::V2;
    }

    /// Removes blanks around the names of locks.
    fn admit(&self, command: &Bytes) -> Bytes {
        super::names::admit(command, &self.table)
    }

    /// Allows only admins to break locks, and nobody to unlock those of a different certificate.
    fn guard(&self) -> Guard {
        |caller, command| match Ask::decode(command) {
            Some(Ask::Break { .. }) => caller.must_be_admin_to("break a lock"),
            // The rule includes admins, because only a break leaves a record.
            Some(Ask::Unlock { session: Some(holder), .. }) if !owns(caller.name, holder) => {
                let what = "release a lock of a different certificate, and only with `lock break`";
                Err(Reason::NotAdmin.format(&[&what]))
            }
            _ => Ok(()),
        }
    }

    fn tables(&self) -> Vec<TableUsage> {
        vec![self.usage()]
    }

    fn shortage(&self, session: ClientId, command: &[u8]) -> Option<Shortage> {
        (!self.has_room_for(session, command)).then_some(Shortage::Locks)
    }

    fn is_owner(&self, session: ClientId) -> bool {
        self.table.has_session(session) || self.waiting.entry(session).is_some()
    }

    /// Applies an [`Ask`], replies with a [`Said`], and notifies other sessions with [`Told`].
    fn apply(&mut self, context: &mut Context<'_>, command: &[u8]) -> Vec<u8> {
        let said = match Ask::decode(command) {
            Some(Ask::Lock { names, label, mode }) => self.lock(context, names, label, mode),
            Some(Ask::Unlock { name, token, session }) => {
                let of = session.unwrap_or(context.session);
                self.unlock(context, &name, token, of)
            }
            Some(Ask::Cancel) => self.cancel(context),
            Some(Ask::Break { name, token, reason, label }) => {
                self.break_lock(context, name, token, reason, label)
            }
            None => Said::Unreadable,
        };
        codec::encode(&said)
    }

    /// Frees all locks of the session and removes its waiting request.
    fn end(&mut self, context: &mut Context<'_>) {
        let mut touched = self.table.free_all(context.session);
        if let Some(entry) = self.waiting.remove(context.session) {
            touched.extend(unblocked_names(entry));
        }
        self.grant_waiters(context, &touched);
    }

    /// Answers a [`Question`](super::Question) with an [`Answer`](super::Answer).
    fn query(&self, query: &[u8], archive: &Archive) -> Vec<u8> {
        self.query_in(query, archive)
    }

    fn check_cut(&self) -> Result<(), String> {
        Err("the lock service does not support retention, because the only history that it keeps \
             is the audit log of `lock break`"
            .to_owned())
    }

    fn snapshot(&self) -> Vec<u8> {
        let entries: Vec<&Entry> = self.waiting.entries().collect();
        codec::encode(&(self.table.holds(), entries))
    }

    fn restore(&mut self, snapshot: &[u8]) {
        self.try_restore(snapshot).expect("a snapshot of the lock service");
    }

    fn try_restore(&mut self, snapshot: &[u8]) -> Result<(), String> {
        let (holds, entries): (BTreeMap<Bytes, Hold>, Vec<Entry>) =
            codec::decode(snapshot).map_err(|error| error.to_string())?;
        self.table = Table::of(holds);
        self.waiting = Waiting::of(entries);
        Ok(())
    }
}

impl Locks {
    fn lock(
        &mut self,
        context: &mut Context<'_>,
        names: Vec<Bytes>,
        label: Bytes,
        mode: Mode,
    ) -> Said {
        if let Some(refusal) = refusal(&names, &label) {
            return Said::Refused(refusal);
        }
        let (session, ttl_ms) = (context.session, context.ttl_ms);
        let request = LockRequest { session, names: deduplicate(names), label, ttl_ms };
        match mode {
            Mode::Now => self.take(context, &request),
            Mode::Retry => self.take_or_wait(context, request, Line::Trying),
            Mode::Queue => self.take_or_wait(context, request, Line::Queued),
        }
    }

    /// Grants a request at once or not at all. The session's waiting request stays, unless that
    /// request is retrying and the session now holds all its locks.
    fn take(&mut self, context: &mut Context<'_>, request: &LockRequest) -> Said {
        let waits = self.waiting.line(request.session);
        let stays = waits == Some(Line::Queued);
        if let Some((name, by)) = self.graph().blocker(request, LAST, stays) {
            return Said::Busy { name, by };
        }
        let tokens = self.grant(context, request);
        if let Some(entry) = self.waiting.entry(request.session) {
            let is_own = |name: &Bytes| self.is_own(request.session, name);
            if entry.line == Line::Trying && entry.request.names.iter().all(is_own) {
                self.waiting.remove(request.session);
            } else if tokens.iter().any(|(_, token)| *token == context.at) {
                self.grant_overtakers(context, request.session);
            }
        }
        Said::Granted { tokens }
    }

    fn take_or_wait(
        &mut self,
        context: &mut Context<'_>,
        request: LockRequest,
        line: Line,
    ) -> Said {
        let session = request.session;
        if self.waiting.line(session) == Some(Line::Queued) {
            return Said::Pending;
        }
        self.waiting.remove(session);
        let Some((name, by)) = self.graph().blocker(&request, LAST, false) else {
            return Said::Granted { tokens: self.grant(context, &request) };
        };
        if let Some(cycle) = self.graph().cycle(&request) {
            return deadlock(cycle);
        }
        let names = request.names.clone();
        self.waiting.insert(Entry { request, line, since: context.at });
        self.grant_overtakers(context, session);
        match line {
            Line::Trying => Said::Busy { name, by },
            Line::Queued => Said::Queued { ahead: self.waiting.ahead(&names, context.at) },
        }
    }

    fn unlock(
        &mut self,
        context: &mut Context<'_>,
        name: &Bytes,
        token: Option<Slot>,
        of: ClientId,
    ) -> Said {
        match self.table.hold(name) {
            Some(hold) if hold.session == of && token.is_none_or(|token| token == hold.token) => {
                self.table.free(name);
                self.grant_waiters(context, &BTreeSet::from([name.clone()]));
                Said::Unlocked
            }
            holder => Said::NotOwner { holder: holder.cloned() },
        }
    }

    fn cancel(&mut self, context: &mut Context<'_>) -> Said {
        match self.waiting.remove(context.session) {
            Some(entry) => {
                self.grant_waiters(context, &unblocked_names(entry).into_iter().collect());
                Said::Cancelled
            }
            None => Said::Idle,
        }
    }

    fn break_lock(
        &mut self,
        context: &mut Context<'_>,
        name: Bytes,
        token: Slot,
        reason: Bytes,
        by: Bytes,
    ) -> Said {
        if by.len() > LABEL_BYTES_MAX {
            return Said::Refused(Refusal::LongLabel);
        }
        if reason.len() > REASON_BYTES_MAX {
            return Said::Refused(Refusal::LongReason);
        }
        let holder = match self.table.hold(&name) {
            Some(hold) if hold.token == token => hold.clone(),
            other => return Said::NotOwner { holder: other.cloned() },
        };
        self.table.free(&name);
        let notice =
            Told::Broken { name: name.clone(), token, by: by.clone(), reason: reason.clone() };
        context.notify(holder.session, codec::encode(&notice));
        let touched = BTreeSet::from([name.clone()]);
        let (by_session, time_ms) = (context.session, context.time_ms);
        let record = Broken { name, holder, by, by_session, reason, time_ms };
        context.archive.append(context.at, record.encode());
        self.grant_waiters(context, &touched);
        Said::Broken
    }

    /// Gives a session all locks of its request. Locks that it already holds keep their tokens.
    fn grant(&mut self, context: &Context<'_>, request: &LockRequest) -> Vec<(Bytes, Slot)> {
        let give = |name: &Bytes| {
            if let Some(hold) = self.table.hold(name) {
                assert_eq!(hold.session, request.session, "only what is free is granted");
                return (name.clone(), hold.token);
            }
            let (label, token, since_ms) = (request.label.clone(), context.at, context.time_ms);
            let (session, ttl_ms) = (request.session, request.ttl_ms);
            self.table.give(name.clone(), Hold { session, label, token, since_ms, ttl_ms });
            (name.clone(), token)
        };
        request.names.iter().map(give).collect()
    }

    /// Grants queued requests after these names were freed, or a session stopped waiting for them.
    fn grant_waiters(&mut self, context: &mut Context<'_>, touched: &BTreeSet<Bytes>) {
        let queued = self.graph().next_for(Line::Queued, touched);
        self.grant_in_order(context, &queued);
        let trying = self.graph().next_for(Line::Trying, touched);
        self.notify_in_order(context, &trying);
    }

    /// Grants the requests that can overtake others now that this session has new wait-for edges.
    fn grant_overtakers(&mut self, context: &mut Context<'_>, session: ClientId) {
        let queued = self.graph().next_after(session, Line::Queued);
        self.grant_in_order(context, &queued);
        let trying = self.graph().next_after(session, Line::Trying);
        self.notify_in_order(context, &trying);
    }

    /// Grants these queued requests in order, as far as possible.
    ///
    /// One pass is enough, because a grant never makes another request grantable: the grant only
    /// takes names and removes the edges of its session.
    fn grant_in_order(&mut self, context: &mut Context<'_>, queued: &InOrder) {
        for (slot, session) in queued {
            let Some(entry) = self.waiting.entry(*session) else { continue };
            if self.graph().blocker(&entry.request, *slot, false).is_some() {
                continue;
            }
            if let Some(entry) = self.waiting.remove(*session) {
                let tokens = self.grant(context, &entry.request);
                context.notify(*session, codec::encode(&Told::Granted { tokens }));
            }
        }
    }

    /// Notifies the retrying sessions whose locks are free now.
    fn notify_in_order(&self, context: &mut Context<'_>, trying: &InOrder) {
        let entries = trying.values().filter_map(|session| self.waiting.entry(*session));
        let free =
            entries.filter(|entry| self.graph().blocker(&entry.request, LAST, false).is_none());
        for Entry { request, .. } in free.take(NOTIFIED_MAX) {
            let notice = Told::Free { names: request.names.clone() };
            context.notify(request.session, codec::encode(&notice));
        }
    }

    fn is_own(&self, session: ClientId, name: &[u8]) -> bool {
        self.table.hold(name).is_some_and(|hold| hold.session == session)
    }

    fn graph(&self) -> Graph<'_> {
        Graph { version: self.version, table: &self.table, waiting: &self.waiting }
    }
}

/// Returns the rule that a request for locks breaks, if any.
fn refusal(names: &[Bytes], label: &[u8]) -> Option<Refusal> {
    let cases = [
        (names.is_empty(), Refusal::NoNames),
        (names.len() > NAMES_MAX, Refusal::TooManyNames),
        (names.iter().any(Bytes::is_empty), Refusal::EmptyName),
        (names.iter().any(|name| name.len() > NAME_BYTES_MAX), Refusal::LongName),
        (label.len() > LABEL_BYTES_MAX, Refusal::LongLabel),
    ];
    cases.into_iter().find_map(|(is_so, refusal)| is_so.then_some(refusal))
}

/// Returns the locks that a withdrawn request had reserved. A retrying request reserves none.
fn unblocked_names(entry: Entry) -> Vec<Bytes> {
    match entry.line {
        Line::Queued => entry.request.names,
        Line::Trying => Vec::new(),
    }
}

fn deduplicate(names: Vec<Bytes>) -> Vec<Bytes> {
    let mut seen = BTreeSet::new();
    names.into_iter().filter(|name| seen.insert(name.clone())).collect()
}

/// Refuses a request that would close this cycle. The reply omits the middle of a long cycle.
fn deadlock(mut cycle: Vec<Edge>) -> Said {
    let left_out = cycle.len().saturating_sub(EDGES_MAX);
    if left_out > 0 {
        cycle.drain(EDGES_MAX - 1..cycle.len() - 1);
    }
    Said::Deadlock { cycle, left_out: left_out as u64 }
}
