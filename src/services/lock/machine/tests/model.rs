//! A model of the lock service: its rules in the simplest code, with lists instead of indexes.
//!
//! The model is slow, but short enough to check against the rules by reading.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::time_ms;
use crate::paxos::{ClientId, Slot};
use crate::services::lock::machine::waiting::{Entry, LockRequest};
use crate::services::lock::{Ask, By, Hold, Line, Mode, Said, Told};

/// The state of the model: the held locks and the waiting requests.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Model {
    pub(super) holds: Vec<(Bytes, Hold)>,
    /// The waiting requests, in the order of their slots.
    pub(super) entries: Vec<Entry>,
}

#[derive(Debug)]
pub(super) struct Due {
    /// The expected reply, or a deadlock's number of edges; `None` if the step ends a session.
    pub(super) said: Option<Result<Said, usize>>,
    /// The expected notices in order: grants from the queue, and broken locks.
    pub(super) told: Vec<(ClientId, Told)>,
}

enum Verdict {
    Granted(Vec<(Bytes, Slot)>),
    Hindered(Bytes, By),
}

impl Model {
    /// Applies a command that breaks no rule.
    pub(super) fn ask(&mut self, at: Slot, session: ClientId, ask: &Ask) -> Due {
        let mut told = Vec::new();
        let said = match ask {
            Ask::Lock { names, label, mode } => {
                let mut each = Vec::new();
                names.iter().for_each(|name| {
                    if !each.contains(name) {
                        each.push(name.clone());
                    }
                });
                let (label, ttl_ms) = (label.clone(), session.0 as u64);
                self.lock(at, LockRequest { session, names: each, label, ttl_ms }, *mode, &mut told)
            }
            Ask::Unlock { name, token, session: of } => {
                let of = of.unwrap_or(session);
                let held = self.hold(name).map_or(at, |hold| hold.token);
                let token = token.unwrap_or(held);
                Ok(self.free(name, token, Some(of)).map_or_else(|no| no, |_| Said::Unlocked))
            }
            Ask::Cancel => Ok(match self.forget(session) {
                true => Said::Cancelled,
                false => Said::Idle,
            }),
            Ask::Break { name, token, reason, label } => {
                Ok(self.free(name, *token, None).map_or_else(
                    |no| no,
                    |former| {
                        let (name, by, reason) = (name.clone(), label.clone(), reason.clone());
                        told.push((former, Told::Broken { name, token: *token, by, reason }));
                        Said::Broken
                    },
                ))
            }
        };
        self.settle(at, &mut told);
        let said = Some(self.ahead_now(said, at));
        Due { said, told }
    }

    pub(super) fn end(&mut self, at: Slot, session: ClientId) -> Due {
        self.holds.retain(|(_, hold)| hold.session != session);
        self.forget(session);
        let mut told = Vec::new();
        self.settle(at, &mut told);
        Due { said: None, told }
    }

    fn lock(
        &mut self,
        at: Slot,
        request: LockRequest,
        mode: Mode,
        told: &mut Vec<(ClientId, Told)>,
    ) -> Result<Said, usize> {
        let session = request.session;
        let line = match mode {
            Mode::Now => {
                let stays = self.entry(session).is_some_and(|entry| entry.line == Line::Queued);
                return Ok(match self.decide(at, &request, Slot(u64::MAX), stays) {
                    Verdict::Hindered(name, by) => Said::Busy { name, by },
                    Verdict::Granted(tokens) => {
                        let own = |name: &Bytes| {
                            self.hold(name).is_some_and(|hold| hold.session == session)
                        };
                        if self
                            .entry(session)
                            .is_some_and(|entry| entry.request.names.iter().all(own))
                        {
                            self.forget(session);
                        }
                        Said::Granted { tokens }
                    }
                });
            }
            Mode::Retry => Line::Trying,
            Mode::Queue => Line::Queued,
        };
        if self.entry(session).is_some_and(|entry| entry.line == Line::Queued) {
            return Ok(Said::Pending);
        }
        self.forget(session);
        let (name, by) = match self.decide(at, &request, Slot(u64::MAX), false) {
            Verdict::Granted(tokens) => return Ok(Said::Granted { tokens }),
            Verdict::Hindered(name, by) => (name, by),
        };
        self.entries.push(Entry { request, line, since: at });
        if let Some(edges) = self.shortest_cycle(session) {
            self.entries.pop();
            return Err(edges);
        }
        self.settle(at, told);
        Ok(match line {
            Line::Trying => Said::Busy { name, by },
            Line::Queued => Said::Queued { ahead: 0 },
        })
    }

    /// Sets the number of earlier requests in a `Queued` reply.
    fn ahead_now(&self, said: Result<Said, usize>, at: Slot) -> Result<Said, usize> {
        let Ok(Said::Queued { .. }) = said else { return said };
        let own = self.entries.iter().find(|entry| entry.since == at).expect("it waits");
        let ahead = self.earlier(&own.request, at).len() as u64;
        Ok(Said::Queued { ahead })
    }

    /// Grants the request if `blocker` finds no obstacle.
    fn decide(&mut self, at: Slot, request: &LockRequest, before: Slot, stays: bool) -> Verdict {
        if let Some((name, by)) = self.blocker(request, before, stays) {
            return Verdict::Hindered(name, by);
        }
        let mut tokens = Vec::new();
        for name in &request.names {
            if self.hold(name).is_none() {
                let (label, ttl_ms) = (request.label.clone(), request.ttl_ms);
                let (session, since_ms) = (request.session, time_ms(at));
                let hold = Hold { session, label, token: at, since_ms, ttl_ms };
                self.holds.push((name.clone(), hold));
            }
            tokens.push((name.clone(), self.hold(name).expect("held by now").token));
        }
        Verdict::Granted(tokens)
    }

    /// Returns the obstacle to a request: a lock that another session holds, or an earlier queued
    /// request whose session does not wait for the asker.
    pub(super) fn blocker(
        &self,
        request: &LockRequest,
        before: Slot,
        stays: bool,
    ) -> Option<(Bytes, By)> {
        let held = request.names.iter().find_map(|name| {
            let hold = self.hold(name).filter(|hold| hold.session != request.session);
            hold.map(|hold| (name.clone(), By::Held(hold.clone())))
        });
        held.or_else(|| {
            let all = request.names.iter().flat_map(|name| {
                let earlier = self.earlier(request, before).into_iter();
                earlier.filter(|entry| entry.wants(name)).map(move |entry| (name, entry))
            });
            let mut blocking = all.filter(|(_, entry)| {
                stays || !self.reached(entry.request.session, false).contains(&request.session)
            });
            blocking.next().map(|(name, entry)| (name.clone(), By::Reserved(entry.waiter())))
        })
    }

    /// Grants queued requests until none is grantable. Restarts at the front after each grant.
    fn settle(&mut self, at: Slot, told: &mut Vec<(ClientId, Told)>) {
        'again: loop {
            for entry in self.entries.clone() {
                if entry.line == Line::Trying {
                    continue;
                }
                if let Verdict::Granted(tokens) =
                    self.decide(at, &entry.request, entry.since, false)
                {
                    self.forget(entry.request.session);
                    told.push((entry.request.session, Told::Granted { tokens }));
                    continue 'again;
                }
            }
            return;
        }
    }

    /// Frees a lock, and returns its former holder. Refuses if the token does not match, or if `of`
    /// names a session that is not the holder.
    fn free(&mut self, name: &Bytes, token: Slot, of: Option<ClientId>) -> Result<ClientId, Said> {
        let holder = self.hold(name).cloned();
        match &holder {
            Some(hold) if hold.token == token && of.is_none_or(|of| of == hold.session) => {
                self.holds.retain(|(held, _)| held != name);
                Ok(hold.session)
            }
            Some(_) | None => Err(Said::NotOwner { holder }),
        }
    }

    fn forget(&mut self, session: ClientId) -> bool {
        let before = self.entries.len();
        self.entries.retain(|entry| entry.request.session != session);
        self.entries.len() < before
    }

    pub(super) fn hold(&self, name: &Bytes) -> Option<&Hold> {
        self.holds.iter().find(|(held, _)| held == name).map(|(_, hold)| hold)
    }

    pub(super) fn entry(&self, session: ClientId) -> Option<&Entry> {
        self.entries.iter().find(|entry| entry.request.session == session)
    }

    /// The queued requests of other sessions before this slot that want one of the same names.
    pub(super) fn earlier(&self, request: &LockRequest, before: Slot) -> Vec<&Entry> {
        let entries = self.entries.iter().filter(|entry| {
            entry.line == Line::Queued
                && entry.since < before
                && entry.request.session != request.session
                && request.names.iter().any(|name| entry.wants(name))
        });
        entries.collect()
    }

    pub(super) fn edges(&self, entry: &Entry, hard_only: bool) -> BTreeSet<ClientId> {
        let holders = entry.request.names.iter().filter_map(|name| self.hold(name));
        let mut edges: BTreeSet<_> = holders.map(|hold| hold.session).collect();
        edges.remove(&entry.request.session);
        if !hard_only {
            let earlier = self.earlier(&entry.request, entry.since).into_iter();
            edges.extend(earlier.map(|entry| entry.request.session));
        }
        edges
    }

    /// All sessions that can be reached over one or more edges.
    pub(super) fn reached(&self, from: ClientId, hard_only: bool) -> BTreeSet<ClientId> {
        let mut reached = self.entry(from).map_or_else(BTreeSet::new, |e| self.edges(e, hard_only));
        loop {
            let entries = reached.iter().filter_map(|session| self.entry(*session));
            let more: Vec<_> = entries.flat_map(|entry| self.edges(entry, hard_only)).collect();
            let before = reached.len();
            reached.extend(more);
            if reached.len() == before {
                return reached;
            }
        }
    }

    /// The length of the shortest cycle of hard edges through a session.
    pub(super) fn shortest_cycle(&self, session: ClientId) -> Option<usize> {
        let mut front = BTreeSet::from([session]);
        (1..=self.entries.len()).find(|_| {
            let entries = front.iter().filter_map(|session| self.entry(*session));
            front = entries.flat_map(|entry| self.edges(entry, true)).collect();
            front.contains(&session)
        })
    }
}
