//! Messages between nodes that are not part of the Paxos protocol.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::forwarding::{ForwardedQuery, QueryId, Response};
use super::reports::Report;
use super::transfer::TransferMessage;
use super::{Node, Output};
use crate::paxos::{ClientId, Input, Request, Wal};
use crate::rsm::{Outcome, StateMachine};
use crate::wire::codec;

/// A message from one node to another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum NodeMessage {
    /// A message of a snapshot transfer.
    TransferMessage(TransferMessage),
    /// A client's request, forwarded to the leader.
    Post(Request),
    /// A follower's forwarded query. This variant and the next two are sent only to nodes that
    /// support the protocol version [`FORWARDING`](crate::wire::protocol::FORWARDING).
    ForwardedQuery(QueryId, ForwardedQuery),
    /// The leader's response to a forwarded query.
    Response(QueryId, Response),
    /// A client's request to end its session, forwarded to the leader.
    End(ClientId),
    /// A periodic report, for nodes that support [`REPORTS`](crate::wire::protocol::REPORTS).
    Report(Report),
    /// A request to make a snapshot due, because the sender still stores cut history.
    WantSnapshot,
}

impl NodeMessage {
    pub(super) fn encode(&self) -> Bytes {
        Bytes::from(codec::encode(self))
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<NodeMessage> {
        codec::decode(bytes).ok()
    }

    /// Decodes only a report. Other messages may be large, so their variant is checked first.
    pub(super) fn decode_report(bytes: &[u8]) -> Option<Report> {
        const REPORT_VARIANT: u32 = 5;
        codec::decode(bytes.strip_prefix(&REPORT_VARIANT.to_le_bytes())?).ok()
    }
}

/// Decodes the body of a message, if it belongs to a snapshot transfer.
#[cfg(feature = "sim")]
pub(crate) fn decode_transfer(body: &[u8]) -> Option<TransferMessage> {
    match NodeMessage::decode(body)? {
        NodeMessage::TransferMessage(message) => Some(message),
        NodeMessage::Post(_)
        | NodeMessage::ForwardedQuery(..)
        | NodeMessage::Response(..)
        | NodeMessage::End(_)
        | NodeMessage::Report(_)
        | NodeMessage::WantSnapshot => None,
    }
}

impl<W: Wal, M: StateMachine> Node<W, M> {
    /// Forwards a client's request to the leader, without retries: the client resends it if lost.
    pub(super) fn forward(&mut self, request: Request, outputs: &mut Vec<Output>) -> Option<Input> {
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
                let request = self.with_corrected_time(request);
                Some(Input::Transfer(leader, NodeMessage::Post(request).encode()))
            }
            Some(_) | None => self.admit_request(request, outputs),
        }
    }
}
