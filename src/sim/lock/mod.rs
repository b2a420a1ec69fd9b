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

use fastrand::Rng;

use super::checks::divergence::Reference;
use super::faults::scenario::Scenario;
use super::world::connection::Party;
use super::world::state_machine;
use crate::node::Output;
use crate::paxos::ClientId;
use crate::rsm::StateMachine;
use crate::services::lock::{Answer, Question, ServiceMessage};
use crate::wire::client::Outcome;
use checks::{AppliedSlot, Change, LockChecker};
use holder::{Holder, NAMES};
use workload::LockWorkload;

/// The lock holders of a run, and the checker of their locks and topics.
#[derive(Debug)]
pub(crate) struct Locks {
    workload: LockWorkload,
    pub(crate) holders: Vec<Holder>,
    pub(crate) checker: LockChecker,
}

impl Locks {
    /// Creates the holders. `first` is the position of the first among all parties.
    pub(super) fn new(scenario: &Scenario, first: usize, rng: &mut Rng) -> Locks {
        let Scenario { tenancy: workload, election_ticks, .. } = *scenario;
        let holder = |index| {
            let party = Party { index: first + index, election_ticks, posts: workload.posts };
            Holder::new(index, party, workload, rng)
        };
        let holders = (0..usize::from(workload.holders)).map(holder).collect();
        Locks { workload, holders, checker: LockChecker::default() }
    }

    /// Records a node's answer to a holder. The lease in the answer binds the nodes from now on.
    pub(super) fn record_promise(&mut self, index: usize, output: &Output) {
        let Some(holder) = self.holders.get_mut(index) else { return };
        match output {
            Output::Alive { client, id } if *client == holder.session() => {
                holder.promise.on_alive(*id)
            }
            Output::Reply { client, number, slot, outcome: Outcome::Applied(reply) } => {
                let first = self.checker.reply(*client, *number);
                let same = first.is_some_and(|(at, first)| at == slot && first == reply);
                assert!(
                    same,
                    "invariant `at most once` violated: request {number} of {client} returned \
                     {reply:?} in slot {slot}, but was first applied as {first:?}"
                );
            }
            _ => (),
        }
    }

    /// Checks that a new decision contradicts no lease or lock that a holder thinks it has.
    pub(super) fn on_applied(&mut self, decision: &AppliedSlot, reference: &Reference, clock: u64) {
        self.checker.topics.first = reference.archive().first();
        for change in self.checker.learn(decision) {
            self.check_change(&change, clock);
        }
        self.checker.topics.read(decision.slot, reference, clock);
    }

    fn check_change(&mut self, change: &Change, clock: u64) {
        match change {
            Change::Applied(session, number) => {
                let holder =
                    state_machine::holder(*session).and_then(|at| self.holders.get_mut(at));
                let Some(holder) = holder else { return };
                let invariant = "was applied after its client learned that the session had ended";
                assert!(
                    !holder.has_seen_end(*session),
                    "invariant `lease` violated: request {number} of session {session} {invariant}"
                );
                if holder.session() == *session {
                    holder.promise.on_applied(*number);
                }
            }
            Change::Ended(session) => {
                for holder in self.holders.iter().filter(|it| it.session() == *session) {
                    let invariant = "was terminated before its TTL expired";
                    assert!(
                        !holder.is_promised(clock),
                        "invariant `lease` violated: session {session} {invariant}"
                    );
                }
            }
            Change::Granted(session, name) => {
                for holder in self.holders.iter().filter(|it| it.session() != *session) {
                    assert!(
                        !holder.believes_to_hold(name, clock),
                        "invariant `mutual exclusion` violated: {} believes that it holds \
                         {name:?}, but {session} holds it",
                        holder.session()
                    );
                }
            }
        }
    }

    /// Kills some holders for good when the faults stop. The others then finish their work.
    pub(super) fn stop_faults(&mut self, rng: &mut Rng) {
        for holder in &mut self.holders {
            if rng.f64() < self.workload.left_behind {
                holder.die();
            }
        }
    }

    /// Whether all dead sessions have ended and no other holder holds or awaits a lock.
    pub(super) fn are_settled(&self) -> bool {
        let living: Vec<ClientId> = self.holders.iter().filter_map(Holder::living).collect();
        self.holders.iter().all(Holder::is_done)
            && self.checker.open().iter().all(|session| living.contains(session))
            && self.checker.waiting().is_empty()
    }

    /// Describes the holders and sessions that are not finished, for a panic message.
    pub(super) fn status(&self) -> Vec<String> {
        let mut lines = Vec::new();
        let unfinished = self.holders.iter().filter(|holder| !holder.is_done());
        for session in unfinished.filter_map(Holder::living) {
            lines.push(format!("the lock client with session {session} has not finished"));
        }
        let living: Vec<ClientId> = self.holders.iter().filter_map(Holder::living).collect();
        for session in self.checker.open().iter().filter(|session| !living.contains(session)) {
            lines.push(format!("session {session} is still open although its client is gone"));
        }
        for (session, (_, names)) in self.checker.waiting() {
            for name in names {
                let name = name.escape_ascii();
                lines.push(format!("session {session} is still waiting for lock `{name}`"));
            }
        }
        lines
    }

    /// Checks at the end of a run that the service's holders and waiters match its earlier replies.
    pub(super) fn check_at_end(&self, reference: &Reference) {
        self.checker.topics.check_at_end(reference);
        for name in NAMES {
            let question = Question::Show { name: bytes::Bytes::from_static(name) };
            let question = state_machine::lock_query(&question);
            let answer = reference.machine().query(&question, reference.archive());
            let Some(Answer::Show { holder, waiting, .. }) = Answer::decode(&answer) else {
                panic!("invalid response from the lock service");
            };
            let named = holder.map(|hold| (hold.session, hold.token));
            let held = self.checker.holder(name);
            assert_eq!(
                named, held,
                "invariant `no lost waiter` violated: {name:?} has the wrong holder at the end of \
                 the run"
            );
            let known = self.checker.waiting();
            let lost = waiting.iter().find(|waiter| !known.contains_key(&waiter.session));
            assert_eq!(
                lost, None,
                "invariant `no lost waiter` violated: {name:?} has an unknown waiter at the end \
                 of the run"
            );
        }
    }
}
