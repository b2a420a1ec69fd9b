//! The messages with which one connection serves many short sessions, such as a gateway's holds.
//!
//! A multiplexed session has a single request. Every call may be repeated, and a node sends the
//! events of a session over the connection that has carried its last call.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::client::{FromNode, Outcome, Refusal};
use crate::paxos::{RequestNumber, Slot};

/// A call for a multiplexed session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum SessionCall {
    /// Submits the session's request. A follower relays it to the leader.
    Request {
        /// As in [`FirstRequest`](super::client::FirstRequest).
        since: Slot,
        /// The time to live of the session in milliseconds; 0 means for ever.
        ttl_ms: u64,
        /// The command.
        body: Bytes,
    },
    /// Renews the session's whole time to live.
    KeepAlive {
        /// An identifier that the answer repeats.
        id: u64,
    },
    /// Ends the session.
    End,
}

/// An event of a multiplexed session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum SessionEvent {
    /// The request is applied.
    Reply {
        /// The slot of the request.
        slot: Slot,
        /// The reply; `None` if it is no longer kept, or does not fit into a frame.
        body: Option<Bytes>,
    },
    /// A call was refused.
    Rejected(Refusal),
    /// Confirms a keep-alive.
    Alive {
        /// The identifier from the keep-alive.
        id: u64,
    },
    /// Answers a keep-alive or an end: the session is over, or has not begun.
    Ended,
    /// The state machine has sent the session a notice.
    Notified,
}

impl SessionEvent {
    /// Returns the event for a message to the session, or `None` if the session needs none.
    #[expect(clippy::wildcard_enum_match_arm, reason = "it makes no call with another answer")]
    pub(crate) fn of(message: &FromNode) -> Option<SessionEvent> {
        Some(match message {
            FromNode::Reply { number: RequestNumber(1), slot, outcome } => match outcome {
                Outcome::Applied(body) => {
                    SessionEvent::Reply { slot: *slot, body: Some(body.clone()) }
                }
                Outcome::Forgotten => SessionEvent::Reply { slot: *slot, body: None },
                Outcome::UnknownSession => SessionEvent::Rejected(Refusal::UnknownSession),
            },
            FromNode::Rejected { why, .. } => SessionEvent::Rejected(why.clone()),
            FromNode::Alive { id } => SessionEvent::Alive { id: *id },
            FromNode::Ended => SessionEvent::Ended,
            FromNode::Notice { .. } => SessionEvent::Notified,
            _ => return None,
        })
    }
}
