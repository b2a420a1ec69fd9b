//! Runs the simulated lock holders. As soon as any node learns a decision, this module checks the
//! decision against the leases and locks that the holders think they have.
//!
//! - *Lease*: no session ends while its client believes that the lease is valid, or while a renewal
//!   is still in flight. No request is applied after the client library has reported the end of its
//!   session.
//! - *Mutual exclusion*, in simulated time: no session is granted a lock while another session's
//!   client believes that it holds this lock.
//! - *At most once*: every copy of a request gets the first reply.
//! - *No lost waiter*: after the faults have stopped, the sessions of dead holders end, and every
//!   waiting holder is granted its locks.
//!
//! The `workload` configures each `holder`. `checks` computes a table of holders from the service's
//! replies, and verifies each new reply against it. `orphaned_expiry` is a fault aimed at leases.

pub(super) mod checks;
pub(super) mod holder;
pub(super) mod orphaned_expiry;
pub(super) mod workload;

use super::world::World;
use super::world::connection::Party;
use super::world::event::SimEvent;
use super::world::state_machine;
use crate::node::{Event, Output};
use crate::paxos::{ClientId, NodeId};
use crate::rsm::StateMachine;
use crate::services::lock::{Answer, Question, ServiceMessage};
use crate::wire::client::Outcome;
use checks::{AppliedSlot, Change};
use holder::{Holder, NAMES};

/// The maximum delay of duplicate messages from holders and voters, in election timeouts.
pub(super) const LATE_ELECTIONS: u64 = 40;

impl World {
    /// Creates the lock holders.
    pub(super) fn add_holders(&mut self) {
        for index in 0..usize::from(self.scenario.tenancy.holders) {
            let (tenancy, election_ticks) = (self.scenario.tenancy, self.scenario.election_ticks);
            let party =
                Party { index: self.clients.len() + index, election_ticks, posts: tenancy.posts };
            let holder = Holder::new(index, party, tenancy, &mut self.rng);
            self.holders.push(holder);
            let late = 1 + self.rng.u64(0..self.scenario.election_ticks * 4);
            self.plan(late, SimEvent::Turn(party.index));
        }
    }

    pub(super) fn turn_holder(&mut self, index: usize) {
        self.act(index);
        let wait = 1 + self.rng.u64(0..self.holders[index].turn_ticks() * 2);
        self.plan(wait, SimEvent::Turn(self.clients.len() + index));
    }

    /// Lets a holder act and sends its messages.
    pub(super) fn act(&mut self, index: usize) {
        let context = self.context();
        let sent = self.holders[index].turn(&context, &mut self.rng);
        for (node, event) in sent {
            self.send_to_node(node, event);
        }
    }

    /// Sends a message from a holder or voter to a node. The message may be lost, and a duplicate
    /// may arrive much later.
    pub(super) fn send_to_node(&mut self, node: NodeId, event: Event) {
        let duplicates = self.scenario.network.duplicates;
        if self.faults && duplicates > 0.0 && self.rng.f64() < duplicates {
            let most = (self.scenario.election_ticks * LATE_ELECTIONS) as f64;
            let late = 1 + (most * 10f64.powf(-2.0 * self.rng.f64())) as u64;
            self.plan(late, SimEvent::Ask(node, Box::new(event.clone())));
        }
        if let Some(delay) = self.net.client_delay(&mut self.rng) {
            self.plan(delay, SimEvent::Ask(node, Box::new(event)));
        }
    }

    /// Records a node's answer to a holder. The lease in the answer binds the nodes from now on.
    pub(super) fn record_promise(&mut self, index: usize, output: &Output) {
        let Some(holder) = self.holders.get_mut(index) else { return };
        match output {
            Output::Alive { client, id } if *client == holder.session() => {
                holder.promise.on_alive(*id)
            }
            Output::Reply { client, number, slot, outcome: Outcome::Applied(reply) } => {
                let first = self.lock_checker.reply(*client, *number);
                let same = first.is_some_and(|(at, first)| at == slot && first == reply);
                assert!(
                    same,
                    "at most once: request {number} of {client} is answered {reply:?} in {slot}, \
                     and was applied with {first:?}"
                );
            }
            _ => (),
        }
    }

    pub(super) fn answer_holder(&mut self, index: usize, output: Output) {
        let context = self.context();
        if let Some(holder) = self.holders.get_mut(index) {
            holder.take(output, &context);
        }
    }

    /// Checks that a new decision contradicts no lease or lock that a holder thinks it has.
    pub(super) fn check_beliefs(&mut self, decision: &AppliedSlot) {
        let clock = self.context().clock;
        self.lock_checker.topics.first = self.divergence.reference().archive().first();
        for change in self.lock_checker.learn(decision) {
            self.check_change(&change, clock);
        }
        self.read_topics(decision.slot);
    }

    fn check_change(&mut self, change: &Change, clock: u64) {
        match change {
            Change::Applied(session, number) => {
                let holder =
                    state_machine::holder(*session).and_then(|at| self.holders.get_mut(at));
                let Some(holder) = holder else { return };
                let invariant = "is applied after its client was told of the session's end";
                assert!(
                    !holder.has_seen_end(*session),
                    "lease: request {number} of {session} {invariant}"
                );
                if holder.session() == *session {
                    holder.promise.on_applied(*number);
                }
            }
            Change::Ended(session) => {
                for holder in self.holders.iter().filter(|it| it.session() == *session) {
                    let invariant = "is ended while its time to live runs";
                    assert!(!holder.is_promised(clock), "lease: {session} {invariant}");
                }
            }
            Change::Granted(session, name) => {
                for holder in self.holders.iter().filter(|it| it.session() != *session) {
                    assert!(
                        !holder.believes_to_hold(name, clock),
                        "mutual exclusion: {} believes to hold {name:?}, and {session} has it",
                        holder.session()
                    );
                }
            }
        }
    }

    /// Kills some holders for good when the faults stop. The others then finish their work.
    pub(super) fn stop_holder_faults(&mut self) {
        for holder in &mut self.holders {
            if self.rng.f64() < self.scenario.tenancy.left_behind {
                holder.die();
            }
        }
    }

    /// Whether all dead sessions have ended and no other holder holds or awaits a lock. Also true
    /// if the leader's state has diverged, since its clients never receive an answer.
    pub(super) fn locks_are_settled(&self) -> bool {
        if self.has_diverged_leader() {
            return true;
        }
        let living: Vec<ClientId> = self.holders.iter().filter_map(Holder::living).collect();
        self.holders.iter().all(Holder::is_done)
            && self.lock_checker.open().iter().all(|session| living.contains(session))
            && self.lock_checker.waiting().is_empty()
    }

    /// Describes the holders and sessions that are not finished, for a panic message.
    pub(super) fn lock_status(&self) -> Vec<String> {
        let lock_checker = &self.lock_checker;
        let mut lines: Vec<String> = (self.holders.iter())
            .filter(|holder| !holder.is_done())
            .map(|holder| format!("no lost waiter: {holder:?}"))
            .collect();
        if !self.locks_are_settled() {
            lines.push(format!(
                "no lost waiter: open {:?}, waiting {:?}",
                lock_checker.open(),
                lock_checker.waiting()
            ));
        }
        lines
    }

    /// Checks at the end of a run that the service's holders and waiters match its earlier replies.
    pub(super) fn check_lock_holders(&self) {
        for name in NAMES {
            let question = Question::Show { name: bytes::Bytes::from_static(name) };
            let question = state_machine::lock_query(&question);
            let reference = self.divergence.reference();
            let answer = reference.machine().query(&question, reference.archive());
            let Some(Answer::Show { holder, waiting, .. }) = Answer::decode(&answer) else {
                panic!("the locks' own words");
            };
            let named = holder.map(|hold| (hold.session, hold.token));
            let held = self.lock_checker.holder(name);
            assert_eq!(named, held, "no lost waiter: who holds {name:?} at the end");
            let known = self.lock_checker.waiting();
            let lost = waiting.iter().find(|waiter| !known.contains_key(&waiter.session));
            assert_eq!(lost, None, "no lost waiter: who waits for {name:?} at the end");
        }
    }
}
