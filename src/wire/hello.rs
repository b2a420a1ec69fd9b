//! The handshake: the first frame of every connection, and its answer. The caller names itself and
//! the cluster, and the node accepts or refuses the connection.
//!
//! The layout of both frames never changes, so that every release can read them. New fields belong
//! in the [`introduction`](super::introduction) that follows.

use serde::{Deserialize, Serialize};

use super::protocol::{INTRODUCED, OLDEST};
use super::reason::{Kind, Reason};
use crate::paxos::{ClientId, Incarnation, NodeId};

/// The first bytes of every hello, which distinguish this protocol from stray traffic.
pub const MAGIC: [u8; 8] = *b"INDELIBL";

/// The protocol that [`Hello::new`] names, and that every release supports.
pub const PROTOCOL: u16 = OLDEST;

/// The first frame of a connection, sent by the caller.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// [`MAGIC`].
    pub magic: [u8; 8],
    /// The caller's newest protocol, or the protocol that the receiver has asked for.
    pub protocol: u16,
    /// The name of the cluster.
    pub cluster: String,
    /// The kind and the identity of the caller.
    pub caller: Caller,
}

/// A caller: another node or a client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Caller {
    /// Another node, which sends messages over this connection and receives none.
    Peer {
        /// The node that calls.
        from: NodeId,
        /// The node that the caller wants to reach.
        to: NodeId,
        /// The store that the caller uses.
        incarnation: Incarnation,
        /// The address of the caller, which may be missing in the receiver's cluster file.
        address: String,
    },
    /// A client or a tool.
    Client {
        /// The identifier of the client.
        client: ClientId,
    },
}

/// The answer to a [`Hello`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Greeting {
    /// The node accepts the call.
    Welcome {
        /// The node that answers.
        node: NodeId,
        /// The leader, if the node knows one.
        leader: Option<NodeId>,
        /// The known addresses of members that have reported one or have moved.
        found: Vec<(NodeId, String)>,
    },
    /// The node refuses the call and closes the connection. Holds the reason as a sentence.
    Refused(String),
    /// The caller is a node whose store was replaced by this newer one. The caller must stop.
    Replaced(Incarnation),
}

impl Hello {
    /// A hello for [`PROTOCOL`] only, after which no introductions follow.
    #[must_use]
    pub fn new(cluster: &str, caller: Caller) -> Hello {
        Hello { magic: MAGIC, protocol: PROTOCOL, cluster: cluster.to_owned(), caller }
    }

    /// The same hello, from a caller that also supports a newer protocol.
    #[must_use]
    pub fn speaking(self, protocol: u16) -> Hello {
        Hello { protocol, ..self }
    }
}

/// If a node refused a protocol as too new, returns the protocol that the node supports. Release
/// 0.1.0 gives its reasons only as text, and this text never changes.
#[must_use]
pub fn speaks_only(refused: &str) -> Option<u16> {
    let spoken = *Reason::OtherProtocol.fields(refused)?.first()?;
    spoken.parse().ok().filter(|spoken| (OLDEST..INTRODUCED).contains(spoken))
}

/// The beginning of the text that refuses callers of another cluster or service.
pub const ANOTHER_CLUSTER: &str = "this is cluster ";

/// Whether the reason for a refusal is that the node belongs to another cluster.
#[must_use]
pub fn names_another_cluster(cause: &str) -> bool {
    is_of_kind(cause, Kind::Cluster)
}

/// Whether the reason for a refusal is permanent, so that a retry is useless.
#[must_use]
pub fn is_lasting(cause: &str) -> bool {
    Reason::parse(cause).is_some_and(Reason::is_permanent)
}

/// Whether the reason for a refusal is that only the caller speaks TLS.
#[must_use]
pub fn names_plain_node(cause: &str) -> bool {
    is_of_kind(cause, Kind::Plaintext)
}

/// Whether the reason for a refusal is that the caller lacks a permission.
#[must_use]
pub fn names_missing_right(cause: &str) -> bool {
    is_of_kind(cause, Kind::Permission)
}

/// Whether the reason for a refusal is a missing or unacceptable certificate.
#[must_use]
pub fn names_wrong_setting(cause: &str) -> bool {
    is_of_kind(cause, Kind::Certificate)
}

fn is_of_kind(cause: &str, kind: Kind) -> bool {
    Reason::parse(cause).is_some_and(|reason| reason.kind() == kind)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if another refusal is parsed as a protocol mismatch, or if a caller could be
    /// redirected from one protocol to the next forever.
    #[test]
    fn a_refusal_of_release_0_1_0_names_its_protocol() {
        assert_eq!(speaks_only("this node speaks protocol 3, not 4"), Some(3));
        assert_eq!(speaks_only("this node speaks protocol 4, not 2"), None);
        assert_eq!(speaks_only("this is node 3, not node 4"), None);
    }
}
