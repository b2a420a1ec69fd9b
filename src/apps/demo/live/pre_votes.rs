//! Summarizes the repeated pre-votes of a node that cannot reach a majority.
//!
//! Such a node sends pre-votes several times per second. They would push the fault that caused them
//! out of the live view's history.

use std::collections::BTreeMap;
use std::mem;

use crate::node::trace::Line;
use crate::paxos::NodeId;

/// The number of rounds that the page shows after each key event.
const SHOWN_ROUNDS: u32 = 3;

/// The pre-votes since the last key event.
#[derive(Debug, Default)]
pub(super) struct PreVotes {
    /// The number of messages by sender, receiver, and whether they are requests.
    counts: BTreeMap<(NodeId, NodeId, bool), u32>,
    is_reported: bool,
}

impl PreVotes {
    /// Counts a line of a node's trace, and returns whether the page should omit it.
    pub(super) fn is_repetition(&mut self, node: NodeId, line: &Line) -> bool {
        let (Line::Sent(sent) | Line::Lost(sent)) = line else { return false };
        let is_request = sent.kind == "Canvass";
        if !is_request && sent.kind != "CanvassAnswer" {
            return false;
        }
        let count = self.counts.entry((node, sent.to, is_request)).or_default();
        *count = count.saturating_add(1);
        *count > SHOWN_ROUNDS
    }

    /// Returns the summary for the first repetition, and `None` for later ones.
    pub(super) fn take_sentence(&mut self) -> Option<String> {
        let text = "The pre-vote finds no majority, and repeats. The repetitions are not shown.";
        (!mem::replace(&mut self.is_reported, true)).then(|| text.to_owned())
    }
}
