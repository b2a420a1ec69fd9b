//! Leased sessions at a node: answers keep-alives, and ends the sessions of silent clients.
//!
//! A session ends by a command in the log, never by a clock alone: [`Leases`] decides only when to
//! propose that command. Two rules keep leases valid when the leader changes.
//!
//! First, a keep-alive is answered like a linearizable read: after a quorum has echoed a heartbeat
//! that was sent *after the keep-alive arrived*. The echoes prove that no newer leader existed when
//! the client sent the keep-alive. Every later leader restarts the time to live when elected.
//!
//! Second, a leader tracks and renews leases only once it is *confirmed*: it has decided a slot
//! after the adopted ones, if necessary a no-op. Otherwise a deposed leader could end a session:
//!
//! 1. Leader A is partitioned and proposes the end. One acceptor accepts it and goes offline.
//! 2. Leader B renews the lease for hours and proposes nothing.
//! 3. Leader C finds A's proposal in phase 1 and must adopt it, since nothing marks it as stale.
//!
//! If B is confirmed, C finds a vote in B's ballot, and ignores those of lower ballots. The
//! simulator tests both rules (etcd#15247 shows the failure).

use super::Output;
use super::leases::Leases;
use crate::paxos::{Ballot, ClientId, Command, Replica, RequestNumber};
use crate::rsm::sessions::SessionTable;
use crate::rsm::{Executor, StateMachine};
use crate::wire::client::Refusal;

/// A node's leases, and its progress in confirming its leadership.
#[derive(Clone, Debug, Default)]
pub(super) struct Leasing {
    leases: Leases,
    /// The ballot in which this node has proposed a no-op to confirm its leadership.
    noop_ballot: Option<Ballot>,
}

impl Leasing {
    pub(super) fn tick(&mut self, now: u64) {
        self.leases.tick(now);
    }

    /// The time from the last tick until the next one is needed; `None` without leases.
    pub(super) fn idle_ms(&self) -> Option<u64> {
        self.leases.idle_ms()
    }

    /// Renews the lease of a session whose request was applied.
    pub(super) fn on_request(&mut self, client: ClientId, ttl_ms: u64) {
        self.leases.renew(client, ttl_ms);
    }

    pub(super) fn on_ended(&mut self, client: ClientId) {
        self.leases.remove(client);
    }

    /// Tracks the leases for as long as this node is a confirmed leader.
    pub(super) fn track<M: StateMachine>(&mut self, replica: &Replica, executor: &Executor<M>) {
        // Only the leader gets the keep-alives, so on any other node live sessions would expire.
        let Some(tenure) = replica.tenure() else {
            self.leases.leave();
            return;
        };
        if self.leases.ballot() != Some(tenure.ballot) {
            // Another leader may have renewed the leases since this node's earlier leadership.
            self.leases.leave();
            // The adopted slots must be applied too, since they may open or end sessions.
            if !replica.is_confirmed() || executor.applied() < tenure.first.plus(tenure.adopted) {
                return;
            }
            self.noop_ballot = None;
            self.leases.enter(tenure.ballot, executor.sessions().leased());
        }
    }

    /// Returns the ends of the expired sessions, or the no-op that confirms the leader of `ballot`.
    pub(super) fn due_commands<M: StateMachine>(
        &mut self,
        ballot: Ballot,
        replica: &Replica,
        executor: &Executor<M>,
    ) -> Vec<Command> {
        if self.confirmed_ballot(replica).is_none() {
            return self.confirm_leadership(ballot, replica, executor).into_iter().collect();
        }
        let mut ends = Vec::new();
        while let Some((client, ttl_ms)) = self.leases.overdue() {
            // The reply to a pending request will extend the client's lease, so the session must
            // not end right after it.
            if replica.has_request_of(client) {
                self.leases.renew(client, ttl_ms);
                continue;
            }
            self.leases.begin_end(client);
            ends.push(Command::End(client));
        }
        ends
    }

    /// Returns a no-op to confirm the leadership of `ballot`, if nothing else will.
    fn confirm_leadership<M: StateMachine>(
        &mut self,
        ballot: Ballot,
        replica: &Replica,
        executor: &Executor<M>,
    ) -> Option<Command> {
        // Only leases and deadlines need a confirmed leader. Without them, no slot is spent.
        let has_leases = executor.sessions().leased().next().is_some();
        if !has_leases && executor.deadline().is_none() {
            return None;
        }
        // A pending request confirms the leader as well. `outstanding` counts only requests, so
        // without `noop_ballot` each call would add a no-op until the first is applied.
        if replica.outstanding() > 0 || self.noop_ballot == Some(ballot) {
            return None;
        }
        self.noop_ballot = Some(ballot);
        Some(Command::Noop)
    }

    /// Returns the end of a session at its client's request. Returns `None` if the end is proposed
    /// already, or if the session has no lease. The caller must be a confirmed leader.
    pub(super) fn end(&mut self, client: ClientId) -> Option<Command> {
        self.leases.begin_end(client).then_some(Command::End(client))
    }

    /// Answers a keep-alive, after a quorum has confirmed that this node led when it arrived.
    pub(super) fn keep_alive(
        &mut self,
        client: ClientId,
        id: u64,
        replica: &Replica,
        sessions: &SessionTable,
    ) -> Option<Output> {
        // The quorum has shown that this table is current, so a missing session has ended.
        let Some(ttl_ms) = sessions.ttl_ms(client) else { return Some(Output::Ended(client)) };
        // An end that a deposed leader has proposed could still be decided.
        if self.confirmed_ballot(replica).is_none() {
            return Some(Output::Rejected(client, RequestNumber(0), Refusal::Busy));
        }
        // Neither answer would be true yet. The client is told when the end is applied.
        if self.leases.is_ending(client) {
            return None;
        }
        self.leases.renew(client, ttl_ms);
        Some(Output::Alive { client, id })
    }

    /// Returns a lease's remaining milliseconds.
    pub(super) fn left(
        &self,
        session: ClientId,
        replica: &Replica,
    ) -> Result<Option<u64>, Refusal> {
        // Any other node tracks no leases, and would report that the session has none.
        if self.confirmed_ballot(replica).is_none() {
            return Err(Refusal::Busy);
        }
        Ok(self.leases.left(session))
    }

    /// Returns this node's ballot if it is a confirmed leader that tracks the leases.
    pub(super) fn confirmed_ballot(&self, replica: &Replica) -> Option<Ballot> {
        let ballot = replica.tenure()?.ballot;
        (self.leases.ballot() == Some(ballot)).then_some(ballot)
    }
}
