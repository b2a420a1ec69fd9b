//! The invariants of a tiny session table.
//!
//! - A job is applied at most once, and never if it was refused, or withdrawn before it was sent. A
//!   withdrawn job is never sent again.
//! - No leader proposes to evict an owner. In an *orderly* cluster, whose leader is sure to see all
//!   connected clients, none proposes to evict a user that runs and is not cut off.
//! - In an orderly cluster, the leased sessions stay near their bound.
//! - No node denies a lease on which its client counts. The connection checks that none ends early.

use std::collections::{BTreeMap, BTreeSet};

use super::user::{TTL_TICKS, User};
use crate::node::Output;
use crate::paxos::{ClientId, Command, Envelope, Message, Request, RequestNumber};
use crate::rsm::{Outcome, Shortage, SlotEffect};
use crate::sim::checks::divergence::Reference;
use crate::sim::lock::checks::AppliedSlot;
use crate::sim::world::connection::TurnContext;
use crate::sim::world::state_machine::{Job, is_owner};
use crate::wire::client;

/// The time that a user may need to be seen by the leader, after a fault has ended.
const RETURN_TICKS: u64 = 9000;

#[derive(Default)]
pub(super) struct SessionChecker {
    /// The job of each request of a user.
    jobs: BTreeMap<(ClientId, RequestNumber), Job>,
    sent: BTreeSet<u64>,
    withdrawn: BTreeSet<u64>,
    applied: BTreeSet<u64>,
    /// The jobs that must never be applied, each with the reason.
    forbidden: BTreeMap<u64, &'static str>,
    /// The sessions whose eviction was proposed. A later leader may have to repeat the proposal.
    evicted: BTreeSet<ClientId>,
    /// The open queries for sessions whose users had a lease when they were asked, by id.
    lease_queries: BTreeMap<u64, ClientId>,
    /// The last time at which the cluster was not orderly.
    disturbed_at: u64,
    /// The lead of the parties' clock over true time, which grows with each jump of a node's clock.
    clock_lead: u64,
    /// The kinds of situations that have occurred.
    pub(super) situations: BTreeSet<&'static str>,
}

impl SessionChecker {
    pub(super) fn on_turn(&mut self, context: &TurnContext, is_orderly: bool) {
        let lead = context.clock - context.now;
        let has_jumped = std::mem::replace(&mut self.clock_lead, lead) != lead;
        if !is_orderly || has_jumped || context.is_muted {
            self.disturbed_at = context.now;
        }
    }

    fn has_been_orderly(&self, now: u64) -> bool {
        now >= self.disturbed_at + RETURN_TICKS
    }

    pub(super) fn on_call(&mut self, client: ClientId, number: RequestNumber, job: Job) {
        self.jobs.insert((client, number), job);
    }

    pub(super) fn on_sent(&mut self, request: &Request) {
        if let Some(Job { id: Some(id), .. }) = Job::decode(&request.body) {
            assert!(!self.withdrawn.contains(&id), "job {id} was sent after it was withdrawn");
            self.sent.insert(id);
        }
    }

    pub(super) fn on_withdrawn(&mut self, job: Job) {
        let id = job.id.expect("a user calls no no-op");
        self.withdrawn.insert(id);
        if self.sent.contains(&id) {
            self.situations.insert("late withdrawal");
        } else {
            self.situations.insert("withdrawal in time");
            self.forbidden.insert(id, "withdrawn before it was sent");
        }
    }

    pub(super) fn on_lease_query(&mut self, id: u64, session: ClientId) {
        self.lease_queries.insert(id, session);
    }

    pub(super) fn on_applied(&mut self, AppliedSlot { slot, command, applied }: &AppliedSlot) {
        if let Some(request) = command.request()
            && let Some(Job { id: Some(id), .. }) = Job::decode(&request.body)
            && let SlotEffect::Request { outcome: Outcome::Applied(at, _), .. } = &applied.fate
            && at == slot
        {
            assert!(self.applied.insert(id), "job {id} was applied twice");
            self.check_job(id);
        }
    }

    fn check_job(&self, id: u64) {
        if let Some(reason) = self.forbidden.get(&id) {
            assert!(!self.applied.contains(&id), "job {id} was applied although it was {reason}");
        }
    }

    pub(super) fn check_output(&mut self, user: &User, output: &Output, clock: u64) {
        match output {
            Output::Reply { client, number, outcome: client::Outcome::Applied(reply), .. }
                if Shortage::of_stand_in(reply).is_some() =>
            {
                let id = self.jobs[&(*client, *number)].id.expect("a user calls no no-op");
                self.situations.insert("rejection");
                self.forbidden.insert(id, "rejected");
                self.check_job(id);
            }
            Output::Left { id, result: Ok(left) } => {
                let Some(session) = self.lease_queries.remove(id) else { return };
                self.situations.insert("remaining lease");
                assert!(
                    *left <= Some(TTL_TICKS),
                    "a node reported a lease of {left:?} ms, which exceeds the TTL"
                );
                let is_held = user.connection.id() == session && user.connection.has_lease(clock);
                assert!(
                    left.is_some() || !is_held,
                    "a node reported no lease for {session}, which has one"
                );
            }
            _ => (),
        }
    }

    /// Checks the evictions in a leader's proposal.
    pub(super) fn check_evictions(&mut self, users: &[User], envelope: &Envelope, now: u64) {
        let Message::Accept(accept) = &envelope.message else { return };
        for command in accept.run.commands.iter().filter(|_| !users.is_empty()) {
            let (Command::RequestAfter(evicted, _) | Command::SwitchHash(evicted, _)) = command
            else {
                continue;
            };
            for client in evicted {
                if self.evicted.insert(*client) {
                    self.check_eviction(users, *client, now);
                }
            }
        }
    }

    fn check_eviction(&mut self, users: &[User], client: ClientId, now: u64) {
        assert!(!is_owner(client), "a leader evicted {client}, which still owns a resource");
        if !self.has_been_orderly(now) {
            return;
        }
        self.situations.insert("session eviction in a stable cluster");
        if let Some(user) = users.iter().find(|user| user.connection.id() == client) {
            let was_cut_off = user.cut_until > 0 && now < user.cut_until + RETURN_TICKS;
            let node = user.connection.target();
            assert!(
                was_cut_off,
                "a leader evicted {client}, which is running and connected to {node:?}"
            );
        }
    }

    /// Checks the number of leased sessions, while all members run. Each party may have had a
    /// request in flight when the table became full.
    pub(super) fn check_leased(&self, reference: &Reference, leased_max: usize, now: u64) {
        let leased = reference.sessions().leased().count();
        assert!(
            leased <= leased_max || !self.has_been_orderly(now),
            "{leased} sessions have leases, which exceeds the limit"
        );
    }
}
