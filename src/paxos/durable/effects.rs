//! The effects of a step, before and after their records are on disk.

use std::ops::Range;

use super::{AcceptorState, Record};
use crate::paxos::ballot::NodeId;
use crate::paxos::message::{
    Accept, CatchUp, CatchUpAsk, Decide, Echo, Envelope, ForkCheck, ForkProbe, Handover, Heartbeat,
    LinkProbe, Message, PreVote, PreVoteAnswer, Recall, Rejoin, Removed, Resend, RollbackReport,
};
use crate::paxos::notice::Notice;

mod sealed {
    pub trait Sealed {}
}

/// A message that does not depend on its sender's disk, and may be sent before the commit. Examples
/// are proposals, heartbeats, and values that a quorum has already decided.
pub trait ClaimsNothing: sealed::Sealed + Into<Message> {}

macro_rules! claims_nothing {
    ($($name:ident),* $(,)?) => {
        $(impl sealed::Sealed for $name {} impl ClaimsNothing for $name {})*
    };
}

claims_nothing!(
    Accept,
    Resend,
    Decide,
    Heartbeat,
    Handover,
    Echo,
    PreVote,
    PreVoteAnswer,
    CatchUpAsk,
    CatchUp,
    Recall,
    RollbackReport,
    Rejoin,
    Removed,
    ForkCheck,
    ForkProbe,
    LinkProbe,
);

/// The effects of a step: records to write, messages to send, and notices for the `Node`. Effects
/// have no accessor; the only way to use them is `Persister::persist`.
#[must_use = "what a step wants must reach the persister, or the node has said what it may forget"]
#[derive(Debug)]
pub struct Effects {
    pub(super) me: NodeId,
    pub(super) steps: Range<u64>,
    pub(super) records: Vec<Record>,
    pub(super) early: Vec<Envelope>,
    pub(super) sealed: Vec<Envelope>,
    pub(super) notices: Vec<Notice>,
}

impl Effects {
    /// Empty effects for step number `step` of `node`.
    pub fn of_step(node: NodeId, step: u64) -> Effects {
        Effects {
            me: node,
            steps: step..step + 1,
            records: Vec::new(),
            early: Vec::new(),
            sealed: Vec::new(),
            notices: Vec::new(),
        }
    }

    /// Applies a record to `state`, and queues the record for the log.
    pub fn record(&mut self, state: &mut AcceptorState, record: Record) {
        state.apply(record.clone());
        self.records.push(record);
    }

    /// Sends a message once this step's records and all earlier records are on disk.
    pub fn send(&mut self, to: NodeId, message: impl Into<Message>) {
        self.sealed.push(Envelope { from: self.me, to, message: message.into() });
    }

    /// Sends a message without waiting for the commit. The message must not depend on this disk.
    pub fn send_early(&mut self, to: NodeId, message: impl ClaimsNothing) {
        self.early.push(Envelope { from: self.me, to, message: message.into() });
    }

    /// Queues a notice for the `Node`, which the `Persister` releases.
    pub fn notify(&mut self, notice: Notice) {
        self.notices.push(notice);
    }

    /// Whether the step has records to write.
    #[must_use]
    pub fn is_recording(&self) -> bool {
        !self.records.is_empty()
    }

    /// Joins the next step to this step, so that both share one commit (group commit).
    ///
    /// # Panics
    ///
    /// If `next` is not the step after this one.
    pub fn then(mut self, next: Effects) -> Effects {
        assert_eq!(self.steps.end, next.steps.start, "steps are joined in their order");
        self.steps.end = next.steps.end;
        self.records.extend(next.records);
        self.early.extend(next.early);
        self.sealed.extend(next.sealed);
        self.notices.extend(next.notices);
        self
    }
}

/// Messages and notices whose records are on disk. Only this module can make this type.
#[must_use = "released messages are meant to leave"]
#[derive(Debug, Default)]
pub struct Released {
    pub(super) messages: Vec<Envelope>,
    pub(super) notices: Vec<Notice>,
}

impl Released {
    /// The messages to send.
    #[must_use]
    pub fn messages(&self) -> &[Envelope] {
        &self.messages
    }

    /// Returns the messages to send, by value.
    #[must_use]
    pub fn into_messages(self) -> Vec<Envelope> {
        self.messages
    }

    /// Removes and returns the messages of `node` to itself, which need no network.
    #[must_use]
    pub fn take_loopback(&mut self, node: NodeId) -> Vec<Envelope> {
        self.messages.extract_if(.., |envelope| envelope.to == node).collect()
    }

    /// Removes and returns the messages that the network's fault injection drops.
    pub(crate) fn take_lost(&mut self, network: &mut impl Network) -> Vec<Envelope> {
        self.messages.extract_if(.., |envelope| network.loses(envelope)).collect()
    }

    /// Removes and returns the notices for the `Node`.
    #[must_use]
    pub fn take_notices(&mut self) -> Vec<Notice> {
        std::mem::take(&mut self.notices)
    }
}

/// Carries messages to other nodes, but only messages whose records are on disk.
pub trait Network {
    /// Sends all messages in order. Any message may be lost, as on any network.
    fn send(&mut self, released: Released);

    /// Whether fault injection drops this message. Called once per message, before it is sent.
    fn loses(&mut self, _envelope: &Envelope) -> bool {
        false
    }
}
