//! Matches the receipts in annotated traces with the messages that were sent.
//!
//! A link is a TCP connection, which keeps the order of its messages. So a receipt also proves that
//! each earlier message on its link is lost, unless it has a receipt of its own.

use std::borrow::Cow;
use std::collections::{BTreeMap, VecDeque};

use crate::node::trace::annotation::Receipt;
use crate::paxos::NodeId;

/// The messages in flight, by receiver and sender, oldest first.
#[derive(Debug, Default)]
pub(super) struct Links(BTreeMap<NodeId, BTreeMap<NodeId, VecDeque<SentMessage>>>);

#[derive(Debug)]
pub(super) struct SentMessage {
    pub(super) checksum: u32,
    pub(super) kind: Cow<'static, str>,
    /// The step in which the message was sent.
    pub(super) t: u64,
    /// The number of its arrow. A routine message has none.
    pub(super) id: Option<u64>,
}

impl Links {
    pub(super) fn send(&mut self, from: NodeId, to: NodeId, message: SentMessage) {
        self.0.entry(to).or_default().entry(from).or_default().push_back(message);
    }

    /// Returns the received message, and the arrows of the lost messages before it. Returns `None`
    /// if no trace has the message.
    pub(super) fn receive(
        &mut self,
        node: NodeId,
        receipt: Receipt,
    ) -> Option<(SentMessage, Vec<u64>)> {
        let link = self.0.get_mut(&node)?.get_mut(&receipt.from)?;
        let earlier = link.iter().position(|message| message.checksum == receipt.checksum)?;
        let lost = link.drain(..earlier).filter_map(|message| message.id).collect();
        Some((link.pop_front()?, lost))
    }

    /// Removes the messages to a node that has ended. Returns their arrows.
    pub(super) fn lose(&mut self, node: NodeId) -> Vec<u64> {
        let links = self.0.remove(&node).unwrap_or_default();
        links.into_values().flatten().filter_map(|message| message.id).collect()
    }
}
