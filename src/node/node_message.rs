//! Messages between nodes that are not part of the Paxos protocol.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::forwarding::{Question, QuestionId, Verdict};
use super::transfer::Parcel;
use super::{Node, Output};
use crate::paxos::{ClientId, Input, Request, Wal};
use crate::rsm::{Outcome, StateMachine};
use crate::wire::codec;

/// A message from one node to another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum NodeMessage {
    /// A message of a snapshot transfer.
    Parcel(Parcel),
    /// A client's request, forwarded to the leader.
    Post(Request),
    /// A follower's question to the leader. This variant and the next two are sent only to nodes
    /// that speak [`FORWARDING`](crate::wire::protocol::FORWARDING).
    Question(QuestionId, Question),
    /// The leader's answer to that question.
    Verdict(QuestionId, Verdict),
    /// A client's order to end its session, forwarded to the leader.
    End(ClientId),
}

impl NodeMessage {
    pub(super) fn encode(&self) -> Bytes {
        Bytes::from(codec::encode(self))
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<NodeMessage> {
        codec::decode(bytes).ok()
    }
}

/// Decodes the body of a message, if it belongs to a snapshot transfer.
#[cfg(feature = "sim")]
pub(crate) fn parcel_in(body: &[u8]) -> Option<Parcel> {
    match NodeMessage::decode(body)? {
        NodeMessage::Parcel(parcel) => Some(parcel),
        NodeMessage::Post(_)
        | NodeMessage::Question(..)
        | NodeMessage::Verdict(..)
        | NodeMessage::End(_) => None,
    }
}

impl<W: Wal, M: StateMachine> Node<W, M> {
    /// Forwards a client's request to the leader. The client repeats a lost request.
    pub(super) fn pass_on(&mut self, request: Request, outputs: &mut Vec<Output>) -> Option<Input> {
        // A witness applies nothing, so it never has a reply.
        if self.is_witness() {
            return self.admit_request(request, outputs);
        }
        let sessions = self.executor.sessions();
        let is_known = sessions.outcome(request.client, request.number) != Outcome::Unknown
            || sessions.has_ended(request.client);
        let me = self.replica.config().node;
        match self.replica.leader() {
            Some(leader) if leader != me && !is_known => {
                Some(Input::Transfer(leader, NodeMessage::Post(request).encode()))
            }
            Some(_) | None => self.admit_request(request, outputs),
        }
    }
}
