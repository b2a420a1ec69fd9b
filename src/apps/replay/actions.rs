//! The actions of a node, and a message format common to scenes, simulations and traces.
//!
//! Scenes and the simulator have whole messages, but a trace may lack the commands and some
//! numbers. Those values are optional here.

use std::borrow::Cow;

use super::moment::Cell;
use super::narration::{self, Phrase};
use super::show;
use crate::node::trace::annotation::{Details, Value};
use crate::node::trace::{Sent, Written};
use crate::paxos::{Ballot, Command, Envelope, Message, NodeId, PValue, Slot};

/// The maximum number of texts in a sentence about one message.
const NAMED_VALUES_MAX: usize = 6;

/// An action of a node.
#[derive(Debug)]
pub(super) enum Action {
    /// The node sends the same message to these nodes.
    Sends { message: MessageSummary, to: Vec<NodeId> },
    /// The node receives a message of this kind from these nodes.
    Gets { kind: Cow<'static, str>, from: Vec<NodeId> },
    /// The node writes these records.
    Writes(Vec<Written>),
    /// The node learns that the slots in `first..end` are decided.
    Decides { first: Slot, end: Slot, leads: bool },
    /// Any other action, as a phrase.
    Does(Phrase),
}

/// The parts of a message that the page shows.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct MessageSummary {
    /// See [`Message::kind`]. A trace of another release may have other kinds.
    pub(super) kind: Cow<'static, str>,
    pub(super) ballot: Option<Ballot>,
    /// The first slot that the message carries or votes for, and the slot after the last one.
    pub(super) slots: Option<(Slot, Slot)>,
    /// The names of the commands in these slots.
    pub(super) commands: Option<Vec<String>>,
    /// The watermark of `Decide`, the start of `CatchUpAsk`, or the trim point in `CatchUp`.
    pub(super) bound: Option<Slot>,
    /// The answer to a pre-vote.
    pub(super) yes: Option<bool>,
    /// The ballot that `Preempted` refuses.
    pub(super) refused: Option<Ballot>,
    /// The votes that a promise reports.
    pub(super) votes: Option<Vec<Cell>>,
}

impl MessageSummary {
    pub(super) fn of(envelope: &Envelope) -> MessageSummary {
        let names = |commands: &[Command]| Some(commands.iter().map(show::command).collect());
        let vote =
            |it: &PValue| Cell(it.slot, Some(it.ballot.to_string()), show::command(&it.command));
        let mut it = MessageSummary::from_trace(&Sent::of(envelope), None);
        match &envelope.message {
            Message::Promise(m) => it.votes = Some(m.accepted.iter().map(vote).collect()),
            Message::Preempted(m) => it.refused = Some(m.refused),
            Message::Accept(m) => {
                it.ballot = Some(m.run.ballot);
                it.commands = names(&m.run.commands);
            }
            Message::Resend(m) => it.ballot = Some(m.ballot),
            Message::Decide(m) => (it.ballot, it.bound) = (Some(m.ballot), Some(m.watermark)),
            Message::Heartbeat(m) => it.ballot = Some(m.ballot),
            Message::Echo(m) => it.ballot = Some(m.ballot),
            Message::CanvassAnswer(m) => it.yes = Some(m.yes),
            Message::CatchUpAsk(m) => it.bound = Some(m.from),
            Message::CatchUp(m) => {
                it.bound = Some(m.trimmed);
                it.commands = names(&m.commands);
            }
            Message::Testimony(_) => it.ballot = None,
            _ => {}
        }
        it
    }

    /// Summarizes a traced message. `own` is the ballot that the sender has promised.
    pub(super) fn from_trace(sent: &Sent, own: Option<Ballot>) -> MessageSummary {
        let claim = sent.claim.as_ref();
        let voted = claim.and_then(|claim| claim.voted).map(|chain| (chain.from, chain.end));
        let ballot = match &*sent.kind {
            "Accept" | "Decide" | "Resend" => own,
            _ => claim.and_then(|claim| claim.promised),
        };
        let slots = sent.slots.or(voted);
        MessageSummary { kind: sent.kind.clone(), ballot, slots, ..MessageSummary::default() }
    }

    /// Adds what an annotated trace has.
    pub(super) fn add_details(&mut self, details: &Details) {
        if let Some(kind) = &details.kind {
            self.kind = Cow::Owned(kind.clone());
        }
        self.yes = details.yes;
        self.bound = details.watermark;
        let Some(values) = &details.values else { return };
        if values.len() > NAMED_VALUES_MAX {
            return;
        }
        let name = |value: &Value| narration::quoted(&value.text);
        let vote = |it: &Value| Cell(it.slot, it.ballot.map(|it| it.to_string()), name(it));
        match &*self.kind {
            "Promise" => self.votes = Some(values.iter().map(vote).collect()),
            "Accept" | "CatchUp" => self.commands = Some(values.iter().map(name).collect()),
            _ => {}
        }
    }
}

/// Whether nodes exchange this kind of message all the time.
pub(super) fn is_routine(kind: &str) -> bool {
    matches!(kind, "Heartbeat" | "Echo" | "Pledged" | "Holds" | "HoldsAmong")
        || matches!(kind, "Recall" | "Recollection" | "ForkCheck" | "Read" | "Report")
}

/// Adds an action to a node's actions in one step. Merges like messages to or from several nodes.
pub(super) fn add(actions: &mut Vec<Action>, action: Action) {
    match action {
        // List a decision before the messages that it causes.
        Action::Decides { end: next, .. } => {
            let known = actions.iter_mut().find_map(|known| match known {
                Action::Decides { end, .. } => Some(end),
                _ => None,
            });
            if let Some(end) = known {
                *end = next;
                return;
            }
            let sends = actions.iter().position(|known| matches!(known, Action::Sends { .. }));
            actions.insert(sends.unwrap_or(actions.len()), action);
        }
        Action::Sends { message, to: more } => {
            let same = actions.iter_mut().find_map(|known| match known {
                Action::Sends { message: it, to } if *it == message => Some(to),
                _ => None,
            });
            match same {
                Some(to) => to.extend(more),
                None => actions.push(Action::Sends { message, to: more }),
            }
        }
        Action::Gets { kind, from: more } => match actions.last_mut() {
            Some(Action::Gets { kind: last, from }) if *last == kind => from.extend(more),
            _ => actions.push(Action::Gets { kind, from: more }),
        },
        action => actions.push(action),
    }
}
