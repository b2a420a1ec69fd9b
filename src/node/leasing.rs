//! Leased sessions at a node: answers keep-alives, and ends the sessions of silent clients.
//!
//! A session ends by a command in the log, never by a clock alone: [`Leases`] decides only when to
//! propose that command. Two rules keep leases valid when the leader changes.
//!
//! First, a keep-alive is answered like a linearizable read: after a quorum has echoed a heartbeat
//! that was sent *after the keep-alive arrived*. The echoes prove that no newer leader existed when
//! the client sent the keep-alive. Every later leader restarts the time to live when elected.
//!
//! Second, a leader tracks and renews leases only once it is *confirmed*: a command of its own
//! ballot is decided, if necessary a no-op. Otherwise a deposed leader could still end a session:
//!
//! 1. Leader A is partitioned and proposes the end. One acceptor accepts it and goes offline.
//! 2. Leader B renews the lease for hours and proposes nothing.
//! 3. Leader C finds A's proposal in phase 1 and must adopt it, since nothing marks it as stale.
//!
//! If B has decided a slot, C ignores A's proposal: votes of lower ballots do not count from the
//! highest ballot's first slot on. The simulator tests both rules (etcd#15247 shows the failure).

use super::leases::Leases;
use super::node_message::NodeMessage;
use super::{Node, Output, PendingRead};
use crate::paxos::{Ballot, ClientId, Command, Input, RequestNumber, Wal};
use crate::rsm::StateMachine;
use crate::wire::client::Refusal;
use crate::wire::protocol::LEAVING;

/// A node's leases, and its progress in confirming its leadership.
#[derive(Clone, Debug, Default)]
pub(super) struct Leasing {
    leases: Leases,
    /// The ballot in which this node has proposed a no-op to confirm its leadership.
    noop_ballot: Option<Ballot>,
}

impl Leasing {
    pub(super) fn tick(&mut self, elapsed: u64) {
        self.leases.tick(elapsed);
    }

    pub(super) fn on_request(&mut self, client: ClientId, ttl_ms: u64) {
        self.leases.renew(client, ttl_ms);
    }

    pub(super) fn on_ended(&mut self, client: ClientId) {
        self.leases.remove(client);
    }
}

impl<W: Wal, M: StateMachine> Node<W, M> {
    /// Tracks leases if this node is a confirmed leader, and proposes the end of expired sessions.
    ///
    /// A session with a pending request is renewed instead. The reply to that request will extend
    /// the client's lease, so the session must not end right after it.
    pub(super) fn expire_leases(&mut self) -> Vec<Input> {
        let Some(tenure) = self.replica.tenure() else {
            self.leasing.leases.leave();
            return Vec::new();
        };
        let Leasing { leases, noop_ballot } = &mut self.leasing;
        if leases.ballot() != Some(tenure.ballot) {
            leases.leave();
            if self.executor.applied() < tenure.first.plus(tenure.adopted.max(1)) {
                return self.confirm_leadership(tenure.ballot);
            }
            *noop_ballot = None;
            leases.enter(tenure.ballot, self.executor.sessions().leased());
        }
        let mut ends = Vec::new();
        while let Some((client, ttl_ms)) = leases.overdue() {
            if self.replica.has_request_of(client) {
                leases.renew(client, ttl_ms);
                continue;
            }
            leases.begin_end(client);
            ends.push(Input::Own(Command::End(client)));
        }
        ends
    }

    /// Proposes a no-op to confirm the leadership of `ballot`, if a lease or deadline needs a
    /// confirmed leader and no other command is pending.
    fn confirm_leadership(&mut self, ballot: Ballot) -> Vec<Input> {
        let has_leases = self.executor.sessions().leased().next().is_some();
        let counts = has_leases || self.executor.deadline().is_some();
        let is_idle = self.replica.is_ready() && self.replica.outstanding() == 0;
        if !counts || !is_idle || self.leasing.noop_ballot == Some(ballot) {
            return Vec::new();
        }
        self.leasing.noop_ballot = Some(ballot);
        vec![Input::Own(Command::Noop)]
    }

    /// Ends a session at its client's request. The client gets an answer once the end is applied,
    /// or at once if the session had ended before.
    pub(super) fn admit_end(
        &mut self,
        client: ClientId,
        outputs: &mut Vec<Output>,
    ) -> Option<Input> {
        let sessions = self.executor.sessions();
        if sessions.has_ended(client) {
            outputs.push(Output::Ended(client));
            return None;
        }
        if let (Some(leader), Some(_)) = (self.forwards_to(), sessions.last(client)) {
            return Some(Input::Transfer(leader, NodeMessage::End(client).encode()));
        }
        if sessions.last(client).is_none() || self.replica.tenure().is_none() {
            return Some(self.route_read(PendingRead::Alive(client, 0)));
        }
        if !self.tracks_leases() {
            outputs.push(Output::Rejected(client, RequestNumber(0), Refusal::Busy));
            return None;
        }
        let is_new = self.leasing.leases.begin_end(client);
        is_new.then_some(Input::Own(Command::End(client)))
    }

    /// Asks the core to remove a departing client's session along with the next proposed request.
    /// On a non-leader the session remains, which only costs a little memory. A leased session ends
    /// by [`Command::End`] instead, because the state machine must free its resources.
    pub(super) fn admit_leave(&self, client: ClientId) -> Option<Input> {
        let is_for_ever = self.executor.sessions().ttl_ms(client) == Some(0);
        (is_for_ever && self.all_speak(LEAVING)).then_some(Input::Left(client))
    }

    /// Answers a keep-alive, after a quorum has confirmed that this node led when it arrived.
    pub(super) fn answer_keep_alive(&mut self, client: ClientId, id: u64) -> Option<Output> {
        let Some(ttl_ms) = self.executor.sessions().ttl_ms(client) else {
            return Some(Output::Ended(client));
        };
        if !self.tracks_leases() {
            return Some(Output::Rejected(client, RequestNumber(0), Refusal::Busy));
        }
        if self.leasing.leases.is_ending(client) {
            return None;
        }
        self.leasing.leases.renew(client, ttl_ms);
        Some(Output::Alive { client, id })
    }

    /// Returns a lease's remaining milliseconds. Refuses unless this node is a confirmed leader.
    pub(super) fn lease_left(&self, session: ClientId) -> Result<Option<u64>, Refusal> {
        if self.tracks_leases() {
            Ok(self.leasing.leases.left(session))
        } else {
            Err(Refusal::Busy)
        }
    }

    fn tracks_leases(&self) -> bool {
        self.confirmed_ballot().is_some()
    }

    /// Returns this node's ballot if it is a confirmed leader: a slot was decided in that ballot.
    pub(super) fn confirmed_ballot(&self) -> Option<Ballot> {
        let ballot = self.replica.tenure()?.ballot;
        (self.leasing.leases.ballot() == Some(ballot)).then_some(ballot)
    }
}
