//! Leased sessions at a node: answers keep-alives, and ends the sessions of silent clients.
//!
//! A session ends by a command in the log, never by a clock alone: [`Leases`] decides only when to
//! propose that command. Two rules keep leases valid when the leader changes.
//!
//! First, a keep-alive is answered like a linearizable read: after a quorum has echoed a heartbeat
//! that was sent *after the keep-alive arrived*. So no other leader had been elected when the
//! client sent it, and every later leader counts the full time to live from its own election.
//!
//! Second, a leader tracks and confirms leases only after a command of its own ballot is decided;
//! if it has none, it proposes a no-op. Otherwise a deposed leader could still end a session. A
//! leader that was cut off proposes an end; one acceptor accepts it and falls silent. The next
//! leader renews the lease for hours and proposes nothing. The third leader finds the old
//! acceptance in phase 1 and must adopt it, because nothing marks it as stale. With one slot
//! decided in the second leader's ballot, the third ignores the old acceptance: from the first slot
//! of the highest ballot on, acceptances of lower ballots do not count. The simulator attacks both
//! rules (etcd#15247 shows the failure without them).

use super::leases::Leases;
use super::node_message::NodeMessage;
use super::{Node, Output, PendingRead};
use crate::paxos::{Ballot, ClientId, Command, Input, RequestNumber, Wal};
use crate::rsm::StateMachine;
use crate::wire::client::Refusal;
use crate::wire::protocol::LEAVING;

/// The leases of a node, and the proof of its leadership.
#[derive(Clone, Debug, Default)]
pub(super) struct Leasing {
    leases: Leases,
    /// The ballot in which this node has proposed a no-op to prove its leadership.
    proved: Option<Ballot>,
}

impl Leasing {
    pub(super) fn pass(&mut self, elapsed: u64) {
        self.leases.pass(elapsed);
    }

    pub(super) fn on_request(&mut self, client: ClientId, ttl_ms: u64) {
        self.leases.renew(client, ttl_ms);
    }

    pub(super) fn on_ended(&mut self, client: ClientId) {
        self.leases.remove(client);
    }
}

impl<W: Wal, M: StateMachine> Node<W, M> {
    /// Tracks leases at a proved leader, and proposes the end of expired sessions.
    ///
    /// A session with a pending request at this node is renewed instead. The request will be
    /// answered, which grants the session its full time from when the request was sent, so the end
    /// must not follow immediately.
    pub(super) fn tend_leases(&mut self) -> Vec<Input> {
        let Some(tenure) = self.replica.tenure() else {
            self.leasing.leases.leave();
            return Vec::new();
        };
        let Leasing { leases, proved } = &mut self.leasing;
        if leases.office() != Some(tenure.ballot) {
            leases.leave();
            if self.executor.applied() < tenure.first.plus(tenure.adopted.max(1)) {
                return self.prove_office(tenure.ballot);
            }
            *proved = None;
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

    /// Proposes a no-op to get a slot decided in this ballot. Does so only if there is a lease or a
    /// deadline to track, and no other command is pending.
    fn prove_office(&mut self, ballot: Ballot) -> Vec<Input> {
        let has_leases = self.executor.sessions().leased().next().is_some();
        let counts = has_leases || self.deadline().is_some();
        let is_idle = self.replica.is_ready() && self.replica.outstanding() == 0;
        if !counts || !is_idle || self.leasing.proved == Some(ballot) {
            return Vec::new();
        }
        self.leasing.proved = Some(ballot);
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
            return Some(self.ask_leader(PendingRead::Alive(client, 0)));
        }
        if !self.counts_leases() {
            outputs.push(Output::Rejected(client, RequestNumber(0), Refusal::Busy));
            return None;
        }
        let is_news = self.leasing.leases.begin_end(client);
        is_news.then_some(Input::Own(Command::End(client)))
    }

    /// Removes the session of a client that leaves. If this node leads, its next request also
    /// removes the session. Otherwise the session remains, which costs a little memory but does no
    /// harm. A session with a time to live ends by [`Command::End`] instead, since the machine must
    /// free what the session holds.
    pub(super) fn admit_leave(&self, client: ClientId) -> Option<Input> {
        let is_for_ever = self.executor.sessions().ttl_ms(client) == Some(0);
        (is_for_ever && self.all_speak(LEAVING)).then_some(Input::Left(client))
    }

    /// Answers a keep-alive, after a quorum has confirmed that this node led when it arrived.
    pub(super) fn answer_keep_alive(&mut self, client: ClientId, id: u64) -> Option<Output> {
        let Some(ttl_ms) = self.executor.sessions().ttl_ms(client) else {
            return Some(Output::Ended(client));
        };
        if !self.counts_leases() {
            return Some(Output::Rejected(client, RequestNumber(0), Refusal::Busy));
        }
        if self.leasing.leases.is_ending(client) {
            return None;
        }
        self.leasing.leases.renew(client, ttl_ms);
        Some(Output::Alive { client, id })
    }

    /// The remaining time of a session in milliseconds. Returns a refusal unless this node tracks
    /// leases.
    pub(super) fn lease_left(&self, session: ClientId) -> Result<Option<u64>, Refusal> {
        if self.counts_leases() {
            Ok(self.leasing.leases.left(session))
        } else {
            Err(Refusal::Busy)
        }
    }

    fn counts_leases(&self) -> bool {
        self.proved_office().is_some()
    }

    /// The ballot of this node's leadership, if it is proved.
    pub(super) fn proved_office(&self) -> Option<Ballot> {
        let office = self.replica.tenure()?.ballot;
        (self.leasing.leases.office() == Some(office)).then_some(office)
    }
}
