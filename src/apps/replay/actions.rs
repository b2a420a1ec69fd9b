//! The actions of a running node in one step, and the words for them. A trace names no values.

use super::narration::{self, Phrase};
use crate::node::trace::{Sent, Written};
use crate::paxos::{Ballot, NodeId, Slot};

/// An act of a node.
#[derive(Debug)]
pub(super) enum Action {
    /// It sends the same message to these nodes.
    Sends { message: MessageSummary, to: Vec<NodeId> },
    /// It writes these records.
    Writes(Vec<Written>),
    /// It knows that the slots from the first to the second one are decided.
    Decides { first: Slot, end: Slot, leads: bool },
    /// Anything else.
    Does(Phrase),
}

/// A message, as far as a trace shows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct MessageSummary {
    pub(super) kind: String,
    pub(super) ballot: Option<Ballot>,
    /// The first slot of its commands, and the slot after the last one.
    pub(super) slots: Option<(Slot, Slot)>,
}

impl MessageSummary {
    /// `own` is the ballot that the sender has promised.
    pub(super) fn of(sent: &Sent, own: Option<Ballot>) -> MessageSummary {
        let claim = sent.claim.as_ref();
        let voted = claim.and_then(|claim| claim.voted);
        let ballot = match &*sent.kind {
            "Accept" | "Decide" | "Resend" => own,
            _ => claim.and_then(|claim| claim.promised),
        };
        let slots = sent.slots.or(voted.map(|chain| (chain.from, chain.end)));
        MessageSummary { kind: sent.kind.clone().into_owned(), ballot, slots }
    }

    /// Returns the text beside the arrow.
    pub(super) fn label(&self) -> String {
        match (&*self.kind, self.ballot, self.slots) {
            ("Prepare", Some(ballot), _) => format!("Prepare {ballot}"),
            ("Accept", _, Some((first, end))) if end.since(first) > 1 => {
                format!("Accept {first}\u{2013}{}", end.0 - 1)
            }
            ("Accept", _, Some((first, _))) => format!("Accept {first}"),
            ("Canvass", ..) => "Canvass?".to_owned(),
            ("CanvassAnswer", ..) => "answer".to_owned(),
            (kind, ..) => kind.to_owned(),
        }
    }

    fn phrase(&self, to: &[NodeId]) -> Phrase {
        let to = narration::nodes(to);
        let ballot = self.ballot.map_or_else(|| "?".to_owned(), |ballot| ballot.to_string());
        let slots =
            self.slots.map_or_else(|| "nothing".to_owned(), |(first, end)| range(first, end));
        let (verb, rest) = match &*self.kind {
            "Canvass" => ("ask", format!("{to}: would you follow me?")),
            "CanvassAnswer" => ("answer", to),
            "Prepare" => ("ask", format!("{to} to promise ballot {ballot}")),
            "Promise" => ("promise", format!("{to} to accept nothing below ballot {ballot}")),
            "Preempted" => ("refuse", format!("the ballot of {to}, because {ballot} is promised")),
            "Accept" => ("ask", format!("{to} to accept {slots} in ballot {ballot}")),
            "Accepted" => {
                let last = self.slots.map_or(0, |(_, end)| end.0.saturating_sub(1));
                ("vote", format!("for everything up to slot {last} in ballot {ballot}"))
            }
            "Decide" => ("inform", format!("{to} of what is decided")),
            "Resend" => ("ask", format!("{to} to repeat an earlier command")),
            "CatchUpAsk" => ("ask", format!("{to} for what is decided")),
            "CatchUp" if self.slots.is_some_and(|(first, end)| first == end) => {
                ("answer", format!("{to} without any decided slot"))
            }
            "CatchUp" => ("send", format!("{to} what is decided: {slots}")),
            "Transfer" => ("send", format!("{to} a message about a snapshot")),
            "Rejoin" => ("ask", format!("{to} to admit the new disk")),
            "Testimony" => ("report", format!("to {to} every promise and vote")),
            "Handover" => ("ask", format!("{to} to take over")),
            kind => ("send", format!("{to} the message {kind}")),
        };
        Phrase(verb, rest)
    }
}

/// Adds an act to those of the same node in the same step. Equal messages become one.
pub(super) fn add(actions: &mut Vec<Action>, action: Action) {
    match action {
        // A decision is the reason for what the node does next.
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
        action => actions.push(action),
    }
}

/// Returns the phrases for the acts of a node.
pub(super) fn phrases(actions: &[Action]) -> Vec<Phrase> {
    let one = |action: &Action| match action {
        Action::Sends { message, to } => message.phrase(to),
        Action::Writes(records) => Phrase("write", written(records)),
        Action::Decides { first, end, leads } => {
            let are = if end.since(*first) > 1 { "are" } else { "is" };
            let decided = format!("{} {are} decided", range(*first, *end));
            match leads {
                true => Phrase("count", format!("the votes of a majority: {decided}")),
                false => Phrase("learn", format!("that {decided}")),
            }
        }
        Action::Does(phrase) => phrase.clone(),
    };
    actions.iter().map(one).collect()
}

/// Returns phrases for a change of roles. `promised` is the highest ballot that the node knows.
pub(super) fn change(
    node: NodeId,
    (before, after): (&str, &str),
    promised: Option<Ballot>,
) -> Vec<Phrase> {
    let ballot = promised.map_or_else(|| "?".to_owned(), |ballot| ballot.to_string());
    let why = match promised {
        Some(other) if other.node != node => {
            format!("down, because node {} has the higher ballot {ballot}", other.node.0)
        }
        _ => "down, because it has lost touch with a majority".to_owned(),
    };
    match (before, after) {
        ("leads", "follows" | "canvasses") => vec![Phrase("step", why)],
        _ => narration::role(before, after, &ballot),
    }
}

fn written(records: &[Written]) -> String {
    let mut all = Vec::new();
    let mut votes: Option<(Slot, Slot)> = None;
    for record in records {
        match record {
            Written::Promised(ballot) => all.push(format!("the promise of ballot {ballot}")),
            Written::Accepted { first, end, .. } => {
                votes = Some((votes.map_or(*first, |(first, _)| first), *end));
            }
            Written::Learned { first, end } => {
                all.push(format!("{}, as decided", range(*first, *end)));
            }
            Written::Imported { .. } => all.push("what the others have reported".to_owned()),
            _ => {}
        }
    }
    all.extend(votes.map(|(first, end)| format!("a vote for {}", range(first, end))));
    narration::list(&all)
}

/// Returns `slot 5`, `slots 5 and 6` or `slots 5 to 9`.
fn range(first: Slot, end: Slot) -> String {
    let last = end.0.saturating_sub(1);
    match end.since(first) {
        0 | 1 => format!("slot {first}"),
        2 => format!("slots {first} and {last}"),
        _ => format!("slots {first} to {last}"),
    }
}
