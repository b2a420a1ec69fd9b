//! Counts how often a node sends the same message without making progress.
//!
//! A node that gets no response repeats its pre-vote, proposal or recovery request several times
//! per second. The repetitions would bury the fault that has caused them.

use std::collections::{BTreeMap, BTreeSet};

use crate::apps::replay::actions::MessageSummary;
use crate::node::trace::annotation::Details;
use crate::paxos::NodeId;

/// The number of times that the page shows a message.
const SHOWN_MAX: u32 = 3;

/// The maximum number of different messages that are counted. More of them start a new count.
const MESSAGES_MAX: usize = 1000;

/// The messages that a node has sent since it last wrote a promise, a vote or a decided value.
#[derive(Debug, Default)]
pub(super) struct Repetitions {
    /// The number of times that each message was sent.
    counts: BTreeMap<Message, u32>,
    /// The kinds of the omitted messages.
    omitted: BTreeSet<String>,
}

/// The properties in which repetitions of a message are equal.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Message {
    to: NodeId,
    summary: MessageSummary,
    /// The checksum of a body that the summary does not describe, such as a forwarded request.
    body: Option<u32>,
}

impl Message {
    pub(super) fn new(to: NodeId, summary: &MessageSummary, details: Option<&Details>) -> Message {
        let body = details.filter(|it| it.kind.is_some()).and_then(|it| it.checksum);
        Message { to, summary: summary.clone(), body }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Shown,
    /// The message is the first of its kind to be omitted, so the page must explain the omission.
    FirstOmitted,
    Omitted,
}

impl Repetitions {
    pub(super) fn count(&mut self, message: Message) -> Verdict {
        if self.counts.len() >= MESSAGES_MAX {
            self.clear();
        }
        let kind = message.summary.kind.clone();
        let count = self.counts.entry(message).or_default();
        if *count < SHOWN_MAX {
            *count += 1;
            Verdict::Shown
        } else if self.omitted.insert(kind.into_owned()) {
            Verdict::FirstOmitted
        } else {
            Verdict::Omitted
        }
    }

    pub(super) fn clear(&mut self) {
        self.counts.clear();
        self.omitted.clear();
    }
}
