//! Serves reads and leases at a follower, for clients that cannot connect to the leader.
//!
//! The follower forwards each query to the leader, which first confirms its leadership with a
//! quorum. For a read, the leader returns its applied slot as a *read index* (Ongaro 6.4). The
//! follower answers from its own state once it has applied that slot, so no large answer travels
//! between nodes. Keep-alives and lease queries are answered by the leader itself.
//!
//! Invariant: the leader's response is matched only to the query that caused it, even across
//! restarts. Each query gets an answer or, after a timeout, a refusal.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::node_message::NodeMessage;
use super::{Node, Output, PendingRead};
use crate::paxos::{ClientId, Input, NodeId, Rejection, Slot, Wal};
use crate::rsm::StateMachine;
use crate::wire::protocol::FORWARDING;

/// The maximum number of unanswered forwarded queries. Further queries are refused.
const PENDING_MAX: usize = 1024;

/// The timeout of a forwarded query, in election timeouts.
const TIMEOUT_ELECTIONS: u64 = 5;

/// The id of a forwarded query, unique across restarts of the follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct QueryId {
    /// The follower's random seed, which differs at each start.
    seed: u64,
    number: u64,
}

/// A query that a follower forwards to the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum ForwardedQuery {
    ReadIndex,
    KeepAlive(ClientId),
    Lease(ClientId),
}

/// The leader's response to a forwarded query.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Response {
    ReadIndex(Slot),
    Alive,
    Ended,
    /// The remaining milliseconds of the session, if it has a lease.
    Left(Option<u64>),
    Refused,
}

/// The unanswered queries that this node has forwarded to the leader.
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
    response: Option<Response>,
}

impl Forwarded {
    pub(super) fn tick(&mut self, elapsed: u64) {
        self.now = self.now.saturating_add(elapsed);
    }
}

impl<W: Wal, M: StateMachine> Node<W, M> {
    /// Returns the leader, if it is another node and both nodes support forwarding.
    pub(super) fn forwards_to(&self) -> Option<NodeId> {
        let own = self.replica.config().node;
        let leader = self.replica.leader().filter(|leader| *leader != own && !self.is_witness())?;
        // Only a test reports a version for the node itself.
        let is_older =
            self.peer_versions.has_connected(own) && !self.peer_versions.supports(own, FORWARDING);
        (self.peer_versions.supports(leader, FORWARDING) && !is_older).then_some(leader)
    }

    /// Forwards a client's query to the leader if possible, and otherwise starts a local read.
    pub(super) fn route_read(&mut self, read: PendingRead) -> Input {
        let query = match read {
            PendingRead::Query(..) => ForwardedQuery::ReadIndex,
            PendingRead::Alive(client, _) => ForwardedQuery::KeepAlive(client),
            PendingRead::Lease(_, session) => ForwardedQuery::Lease(session),
            PendingRead::Session(..) | PendingRead::Follower(..) => return self.start_read(read),
        };
        let has_room = self.forwarded.pending.len() < PENDING_MAX;
        let Some(leader) = self.forwards_to().filter(|_| has_room) else {
            return self.start_read(read);
        };
        let config = self.replica.config();
        let timeout = config.timing.election_ticks * TIMEOUT_ELECTIONS;
        let expires_at = self.forwarded.now.saturating_add(timeout);
        self.reads += 1;
        let id = QueryId { seed: config.seed, number: self.reads };
        self.forwarded
            .pending
            .insert(id.number, Pending { read, leader, expires_at, response: None });
        Input::Transfer(leader, NodeMessage::ForwardedQuery(id, query).encode())
    }

    /// Answers a follower's query. A quorum must have confirmed this node's leadership first.
    pub(super) fn answer_follower(&mut self, query: ForwardedQuery) -> Response {
        match query {
            ForwardedQuery::ReadIndex => Response::ReadIndex(self.executor.applied()),
            ForwardedQuery::KeepAlive(client) => match self.answer_keep_alive(client, 0) {
                Some(Output::Alive { .. }) => Response::Alive,
                Some(Output::Ended(_)) => Response::Ended,
                Some(_) | None => Response::Refused,
            },
            ForwardedQuery::Lease(session) => {
                self.lease_left(session).map_or(Response::Refused, Response::Left)
            }
        }
    }

    /// Records the leader's response to a forwarded query.
    pub(super) fn on_leader_response(&mut self, id: QueryId, response: Response) {
        let is_own = id.seed == self.replica.config().seed;
        if let Some(pending) = self.forwarded.pending.get_mut(&id.number).filter(|_| is_own) {
            pending.response.get_or_insert(response);
        }
    }

    /// Answers the forwarded queries that are ready. Refuses them on a timeout or leader change.
    pub(super) fn answer_forwarded(&mut self, outputs: &mut Vec<Output>) {
        let (now, applied, leader) = (self.forwarded.now, self.applied(), self.replica.leader());
        let is_ready = |it| !matches!(it, Response::ReadIndex(index) if applied < index);
        let is_due = |_: &u64, it: &mut Pending| {
            now >= it.expires_at || it.response.map_or(Some(it.leader) != leader, is_ready)
        };
        let due: Vec<_> = self.forwarded.pending.extract_if(.., is_due).collect();
        for (_, Pending { read, response, .. }) in due {
            match (read, response.filter(|response| is_ready(*response))) {
                (PendingRead::Alive(client, id), Some(Response::Alive)) => {
                    outputs.push(Output::Alive { client, id });
                }
                (PendingRead::Alive(client, _), Some(Response::Ended)) => {
                    outputs.push(Output::Ended(client));
                }
                (PendingRead::Lease(id, _), Some(Response::Left(left))) => {
                    outputs.push(Output::Left { id, result: Ok(left) });
                }
                (PendingRead::Query(id, body), Some(Response::ReadIndex(_))) => {
                    outputs.push(Output::Answer { id, result: self.query(&body) });
                }
                // A refusal or a timeout. `read` is never a follower's, so no input is dropped.
                (read, _) => drop(self.answer_read(read, Some(Rejection::Busy), outputs)),
            }
        }
    }
}
