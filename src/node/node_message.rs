//! Messages between nodes that are not part of the Paxos protocol.
//!
//! On the wire, each is the body of a [`Message::Transfer`](crate::paxos::Message::Transfer). The
//! core checks who has sent it, and never looks inside.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::evictions::ClientsMessage;
use super::history_repair::RepairMessage;
use super::reads::{ForwardedQuery, QueryId, Response};
use super::reports::Report;
use super::transfer::TransferMessage;
use crate::paxos::{ClientId, Command, Input, NodeId, Request, Slot};
use crate::wire::client::FirstRequest;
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
    /// A message about connected clients, for nodes that support
    /// [`CONNECTED_CLIENTS`](crate::wire::protocol::CONNECTED_CLIENTS).
    Clients(ClientsMessage),
    /// Like `Post`, for the first request of a session, and for nodes that support
    /// [`FIRST_REQUESTS`](crate::wire::protocol::FIRST_REQUESTS).
    First(FirstRequest),
    /// A message of the repair of damaged history.
    Repair(RepairMessage),
}

/// The node's reaction to an event or a notice. Messages leave in the order of the actions that
/// cause them.
#[derive(Debug)]
pub(super) enum Action {
    /// Passes an input to the Paxos core.
    Step(Input),
    /// Sends a message to another node.
    Send(NodeId, NodeMessage),
    /// Proposes the first request of a session, and the session's end right after it.
    ProposeAndEnd(Request),
    /// Proposes the end of a session, behind the requests that came before it.
    End(ClientId),
    /// Gives the core decided commands from the spilled log, from this slot on.
    Relearn(Slot, Vec<Command>),
}

impl From<Input> for Action {
    fn from(input: Input) -> Action {
        Action::Step(input)
    }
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
        | NodeMessage::First(_)
        | NodeMessage::ForwardedQuery(..)
        | NodeMessage::Response(..)
        | NodeMessage::End(_)
        | NodeMessage::Report(_)
        | NodeMessage::WantSnapshot
        | NodeMessage::Repair(_)
        | NodeMessage::Clients(_) => None,
    }
}
