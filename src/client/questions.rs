//! Tracks unanswered queries: state machine reads and lease queries.

use std::collections::BTreeMap;

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::Error;
use super::retry::{Latency, RetryTimer};
use crate::paxos::ClientId;
use crate::wire::client::ToNode;

#[derive(Debug, Default)]
pub(super) struct PendingQueries {
    unanswered: BTreeMap<u64, (PendingQuery, RetryTimer)>,
    last: u64,
}

/// A query, with the channel for its answer.
#[derive(Debug)]
pub(super) enum PendingQuery {
    /// A read of the state machine.
    Machine(Bytes, oneshot::Sender<Result<Bytes, Error>>),
    /// A query for the remaining milliseconds of a session's lease.
    Lease(ClientId, oneshot::Sender<Option<u64>>),
}

impl PendingQuery {
    /// Whether the caller has stopped waiting for the answer.
    pub(super) fn is_closed(&self) -> bool {
        match self {
            PendingQuery::Machine(_, on_answer) => on_answer.is_closed(),
            PendingQuery::Lease(_, on_answer) => on_answer.is_closed(),
        }
    }

    fn message(&self, id: u64) -> ToNode {
        match self {
            PendingQuery::Machine(body, _) => ToNode::Query { id, body: body.clone() },
            PendingQuery::Lease(session, _) => ToNode::Lease { id, session: *session },
        }
    }
}

impl PendingQueries {
    /// Adds a new query, and returns the message to send now.
    pub(super) fn ask(&mut self, query: PendingQuery, latency: Latency, now: Instant) -> ToNode {
        self.last += 1;
        let message = query.message(self.last);
        self.unanswered.insert(self.last, (query, RetryTimer::new(latency, now)));
        message
    }

    /// Resets the backoff of all queries, because the client now talks to another node.
    pub(super) fn reset_backoff(&mut self) {
        self.unanswered.values_mut().for_each(|(_, timer)| timer.reset_backoff());
    }

    /// Returns the queries that `should_resend` selects. Drops queries that no caller waits for.
    pub(super) fn where_due(
        &mut self,
        mut should_resend: impl FnMut(&mut RetryTimer) -> bool,
    ) -> Vec<ToNode> {
        self.unanswered.retain(|_, (query, _)| !query.is_closed());
        let mut due = Vec::new();
        for (id, (query, timer)) in &mut self.unanswered {
            if should_resend(timer) {
                due.push(query.message(*id));
            }
        }
        due
    }

    /// Removes and returns the query with this id, which is now answered.
    pub(super) fn answered(&mut self, id: u64) -> Option<(PendingQuery, RetryTimer)> {
        self.unanswered.remove(&id)
    }

    /// Whether a caller still waits for the answer to this query.
    pub(super) fn is_open(&self, id: u64) -> bool {
        self.unanswered.get(&id).is_some_and(|(query, _)| !query.is_closed())
    }

    pub(super) fn are_open(&self) -> bool {
        !self.unanswered.is_empty()
    }
}
