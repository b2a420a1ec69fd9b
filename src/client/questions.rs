//! Queries that are not answered yet: reads of the state machine and questions about leases.

use std::collections::BTreeMap;

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::Error;
use super::retry::{Pace, RetryTimer};
use crate::paxos::ClientId;
use crate::wire::client::ToNode;

#[derive(Debug, Default)]
pub(super) struct Questions {
    unanswered: BTreeMap<u64, (Asked, RetryTimer)>,
    last: u64,
}

/// A query, with the channel for its answer.
#[derive(Debug)]
pub(super) enum Asked {
    /// A read of the state machine.
    Machine(Bytes, oneshot::Sender<Result<Bytes, Error>>),
    /// A question to the leader: how many milliseconds the session has left.
    Lease(ClientId, oneshot::Sender<Option<u64>>),
}

impl Asked {
    /// Whether the caller has gone.
    pub(super) fn is_closed(&self) -> bool {
        match self {
            Asked::Machine(_, on_answer) => on_answer.is_closed(),
            Asked::Lease(_, on_answer) => on_answer.is_closed(),
        }
    }

    fn message(&self, id: u64) -> ToNode {
        match self {
            Asked::Machine(body, _) => ToNode::Query { id, body: body.clone() },
            Asked::Lease(session, _) => ToNode::Lease { id, session: *session },
        }
    }
}

impl Questions {
    /// Adds a new query, and returns the message to send now.
    pub(super) fn ask(&mut self, asked: Asked, pace: Pace, now: Instant) -> ToNode {
        self.last += 1;
        let message = asked.message(self.last);
        self.unanswered.insert(self.last, (asked, RetryTimer::new(pace, now)));
        message
    }

    /// Resets the repetition times, because the client now talks to another node.
    pub(super) fn on_news(&mut self) {
        self.unanswered.values_mut().for_each(|(_, repeat)| repeat.on_news());
    }

    /// Returns the queries for which `is_said` returns true, to be sent again. Queries whose caller
    /// has gone are removed.
    pub(super) fn where_due(
        &mut self,
        mut is_said: impl FnMut(&mut RetryTimer) -> bool,
    ) -> Vec<ToNode> {
        self.unanswered.retain(|_, (asked, _)| !asked.is_closed());
        let due = self
            .unanswered
            .iter_mut()
            .filter_map(|(id, (asked, repeat))| is_said(repeat).then(|| asked.message(*id)));
        due.collect()
    }

    /// Removes and returns the query with this id, which is now answered.
    pub(super) fn answered(&mut self, id: u64) -> Option<(Asked, RetryTimer)> {
        self.unanswered.remove(&id)
    }

    /// Whether a caller still waits for the answer to this query.
    pub(super) fn is_open(&self, id: u64) -> bool {
        self.unanswered.get(&id).is_some_and(|(asked, _)| !asked.is_closed())
    }

    pub(super) fn are_open(&self) -> bool {
        !self.unanswered.is_empty()
    }
}
