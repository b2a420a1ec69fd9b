//! Matches the receipts in annotated traces with the messages that were sent.
//!
//! A link is a TCP connection, which keeps the order of its messages. So a receipt also proves that
//! each earlier message on its link is lost, unless it has a receipt of its own.

use std::borrow::Cow;
use std::collections::{BTreeMap, VecDeque};

use crate::node::trace::annotation::Receipt;
use crate::paxos::NodeId;

/// The number of early receipts that a link keeps. Some messages are in no trace.
const EARLY_MAX: usize = 1000;

/// The links, by receiver and sender.
#[derive(Debug, Default)]
pub(super) struct Links(BTreeMap<(NodeId, NodeId), Link>);

#[derive(Debug, Default)]
struct Link {
    /// The messages in flight, oldest first.
    sent: VecDeque<SentMessage>,
    /// The checksums of receipts that precede their messages, as the receiver's clock is behind.
    early: VecDeque<u32>,
}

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
        self.0.entry((to, from)).or_default().sent.push_back(message);
    }

    /// Returns whether the receipt of a message has come before it.
    pub(super) fn take_early_receipt(&mut self, from: NodeId, to: NodeId, checksum: u32) -> bool {
        let early = &mut self.0.entry((to, from)).or_default().early;
        let Some(at) = early.iter().position(|it| *it == checksum) else { return false };
        early.drain(..=at);
        true
    }

    /// Returns the received message, and the arrows of the lost messages before it. Returns `None`
    /// if no trace has had the message so far.
    pub(super) fn receive(
        &mut self,
        node: NodeId,
        receipt: Receipt,
    ) -> Option<(SentMessage, Vec<u64>)> {
        let Link { sent, early } = self.0.entry((node, receipt.from)).or_default();
        let Some(earlier) = sent.iter().position(|it| it.checksum == receipt.checksum) else {
            early.push_back(receipt.checksum);
            early.drain(..early.len().saturating_sub(EARLY_MAX));
            return None;
        };
        early.clear();
        let lost = sent.drain(..earlier).filter_map(|message| message.id).collect();
        Some((sent.pop_front()?, lost))
    }

    /// Removes the messages to a node that has ended. Returns their arrows.
    pub(super) fn lose(&mut self, node: NodeId) -> Vec<u64> {
        let links = self.0.extract_if(.., |(to, _), _| *to == node);
        links.flat_map(|(_, link)| link.sent).filter_map(|message| message.id).collect()
    }
}
