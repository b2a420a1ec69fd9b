//! Serves reads and leases at a follower, for clients that cannot connect to the leader.
//!
//! The follower asks the leader, which first confirms with a quorum that it still leads. For a
//! query, the leader returns its applied slot as a *read index* (Ongaro 6.4). The follower answers
//! from its own state when it has applied that far, so no long answer travels between nodes. The
//! leader itself renews a lease and knows its remaining time.
//!
//! Invariant: a verdict counts only for the question that caused it, also across restarts. Each
//! question gets an answer or, after a timeout, a refusal.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::node_message::NodeMessage;
use super::{Node, Output, PendingRead};
use crate::paxos::{ClientId, Input, NodeId, Rejection, Slot, Wal};
use crate::rsm::StateMachine;
use crate::wire::protocol::FORWARDING;

/// The maximum number of forwarded questions without an answer. Further ones are refused.
const PENDING_MAX: usize = 1024;

/// The number of election timeouts after which a forwarded question is refused.
const TIMEOUT_ELECTIONS: u64 = 5;

/// The id of a forwarded question.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct QuestionId {
    /// The seed of the follower, which differs at each of its starts.
    life: u64,
    number: u64,
}

/// What a follower asks the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Question {
    ReadIndex,
    KeepAlive(ClientId),
    Lease(ClientId),
}

/// What the leader answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Verdict {
    ReadIndex(Slot),
    Alive,
    Ended,
    /// The remaining milliseconds of the session, if it has a lease.
    Left(Option<u64>),
    Refused,
}

/// The questions that this node has forwarded.
#[derive(Clone, Debug, Default)]
pub(super) struct Forwarded {
    now: u64,
    pending: BTreeMap<u64, Pending>,
}

#[derive(Clone, Debug)]
struct Pending {
    read: PendingRead,
    leader: NodeId,
    expires_at: u64,
    verdict: Option<Verdict>,
}

impl Forwarded {
    pub(super) fn pass(&mut self, elapsed: u64) {
        self.now = self.now.saturating_add(elapsed);
    }
}

impl<W: Wal, M: StateMachine> Node<W, M> {
    /// Returns the leader, if it is another node and takes forwarded questions from this one.
    pub(super) fn forwards_to(&self) -> Option<NodeId> {
        let own = self.replica.config().node;
        let leader = self.replica.leader().filter(|leader| *leader != own && !self.is_witness())?;
        // Only a test reports a version for the node itself.
        let is_older =
            self.peer_versions.has_heard(own) && !self.peer_versions.one(own, FORWARDING);
        (self.peer_versions.one(leader, FORWARDING) && !is_older).then_some(leader)
    }

    /// Forwards a client's question to the leader, or else asks this node's own core.
    pub(super) fn ask_leader(&mut self, read: PendingRead) -> Input {
        let question = match read {
            PendingRead::Query(..) => Question::ReadIndex,
            PendingRead::Alive(client, _) => Question::KeepAlive(client),
            PendingRead::Lease(_, session) => Question::Lease(session),
            PendingRead::Session(..) | PendingRead::Follower(..) => return self.ask(read),
        };
        let has_room = self.forwarded.pending.len() < PENDING_MAX;
        let Some(leader) = self.forwards_to().filter(|_| has_room) else { return self.ask(read) };
        let config = self.replica.config();
        let timeout = config.timing.election_ticks * TIMEOUT_ELECTIONS;
        let expires_at = self.forwarded.now.saturating_add(timeout);
        self.reads += 1;
        let id = QuestionId { life: config.seed, number: self.reads };
        self.forwarded
            .pending
            .insert(id.number, Pending { read, leader, expires_at, verdict: None });
        Input::Transfer(leader, NodeMessage::Question(id, question).encode())
    }

    /// Returns the verdict on a follower's question, after a quorum has confirmed this leader.
    pub(super) fn judge(&mut self, question: Question) -> Verdict {
        match question {
            Question::ReadIndex => Verdict::ReadIndex(self.executor.applied()),
            Question::KeepAlive(client) => match self.answer_keep_alive(client, 0) {
                Some(Output::Alive { .. }) => Verdict::Alive,
                Some(Output::Ended(_)) => Verdict::Ended,
                Some(_) | None => Verdict::Refused,
            },
            Question::Lease(session) => {
                self.lease_left(session).map_or(Verdict::Refused, Verdict::Left)
            }
        }
    }

    /// Records the leader's verdict.
    pub(super) fn on_verdict(&mut self, id: QuestionId, verdict: Verdict) {
        let is_own = id.life == self.replica.config().seed;
        if let Some(pending) = self.forwarded.pending.get_mut(&id.number).filter(|_| is_own) {
            pending.verdict.get_or_insert(verdict);
        }
    }

    /// Answers the forwarded questions that are ready, and refuses those that wait in vain.
    pub(super) fn answer_forwarded(&mut self, outputs: &mut Vec<Output>) {
        let (now, applied, leader) = (self.forwarded.now, self.applied(), self.replica.leader());
        let is_ready = |verdict| !matches!(verdict, Verdict::ReadIndex(index) if applied < index);
        let is_due = |_: &u64, it: &mut Pending| {
            now >= it.expires_at || it.verdict.map_or(Some(it.leader) != leader, is_ready)
        };
        let due: Vec<_> = self.forwarded.pending.extract_if(.., is_due).collect();
        for (_, Pending { read, verdict, .. }) in due {
            match (read, verdict.filter(|verdict| is_ready(*verdict))) {
                (PendingRead::Alive(client, id), Some(Verdict::Alive)) => {
                    outputs.push(Output::Alive { client, id });
                }
                (PendingRead::Alive(client, _), Some(Verdict::Ended)) => {
                    outputs.push(Output::Ended(client));
                }
                (PendingRead::Lease(id, _), Some(Verdict::Left(left))) => {
                    outputs.push(Output::Left { id, result: Ok(left) });
                }
                (PendingRead::Query(id, body), Some(Verdict::ReadIndex(_))) => {
                    outputs.push(Output::Answer { id, result: Ok(self.executor.query(&body)) });
                }
                // A refusal by the leader, or a timeout. No follower is answered from here.
                (read, _) => drop(self.answer_read(read, Some(Rejection::Busy), outputs)),
            }
        }
    }
}
