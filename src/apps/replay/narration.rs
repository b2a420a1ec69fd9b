//! Describes the events of a step in English sentences.

use std::collections::BTreeSet;

use super::actions::{Action, MessageSummary};
use super::moment::Cell;
use super::show;
use super::timeline::Packet;
use crate::node::trace::Written;
use crate::node::trace::annotation::{Fault, NOOP};
use crate::node::trace::wording::{command_label, step_down_reason};
use crate::paxos::{
    Ballot, Command, Envelope, Input, Message, NodeId, Notice, Record, Rejection, Slot, Takeover,
};

/// The start of the label of an `Accept` message.
pub(super) const ACCEPT_LABEL: &str = "Accept ";

/// A phrase about a node: a verb in its plural form, and the rest of the sentence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Phrase(pub(super) &'static str, pub(super) String);

/// Returns a sentence for each phrase. The first names the nodes, and the others use a pronoun.
pub(super) fn sentences(who: &[NodeId], phrases: &[Phrase]) -> String {
    let mut subject = capital(&nodes(who));
    let mut out = Vec::new();
    for Phrase(verb, rest) in phrases {
        let verb = if who.len() == 1 { singular(verb) } else { (*verb).to_owned() };
        let end = if rest.ends_with('?') { "" } else { "." };
        let space = if rest.is_empty() { "" } else { " " };
        out.push(format!("{subject} {verb}{space}{rest}{end}"));
        subject = if who.len() == 1 { "It".to_owned() } else { "They".to_owned() };
    }
    out.join(" ")
}

/// Returns the sentences for the actions of some nodes. Nodes that do the same share a sentence.
pub(super) fn all(by_node: impl IntoIterator<Item = (NodeId, Vec<Phrase>)>) -> Vec<String> {
    let mut groups: Vec<(Vec<NodeId>, Vec<Phrase>)> = Vec::new();
    for (node, phrases) in by_node {
        match groups.iter_mut().find(|(_, known)| *known == phrases) {
            Some((nodes, _)) => nodes.push(node),
            None => groups.push((vec![node], phrases)),
        }
    }
    groups.iter().map(|(nodes, phrases)| sentences(nodes, phrases)).collect()
}

fn singular(verb: &str) -> String {
    if let Some((first, second)) = verb.split_once(" and ") {
        return format!("{} and {}", singular(first), singular(second));
    }
    match verb {
        "have" => "has".to_owned(),
        _ if verb.ends_with("sh") || verb.ends_with("ch") => format!("{verb}es"),
        _ => format!("{verb}s"),
    }
}

pub(super) fn capital(text: &str) -> String {
    let mut chars = text.chars();
    chars.next().map_or_else(String::new, |first| first.to_uppercase().chain(chars).collect())
}

/// Joins words: `a`, `a and b`, `a, b and c`.
pub(super) fn list(words: &[String]) -> String {
    match words {
        [] => String::new(),
        [one] => one.clone(),
        [rest @ .., last] => format!("{} and {last}", rest.join(", ")),
    }
}

/// Returns `node 0` or `nodes 0 and 2`, without duplicates.
pub(super) fn nodes(nodes: &[NodeId]) -> String {
    let nodes: BTreeSet<NodeId> = nodes.iter().copied().collect();
    let numbers: Vec<String> = nodes.iter().map(|node| node.0.to_string()).collect();
    format!("node{} {}", if nodes.len() == 1 { "" } else { "s" }, list(&numbers))
}

/// Returns `slot 0`, `slots 0 to 2` or `slots 0, 3 and 5`, for slots in ascending order.
pub(super) fn slots(slots: &[Slot]) -> String {
    match slots {
        [one] => format!("slot {one}"),
        [first, .., last] if last.since(*first) == slots.len() as u64 - 1 => {
            format!("slots {first} {} {last}", if slots.len() == 2 { "and" } else { "to" })
        }
        _ => format!("slots {}", list(&slots.iter().map(Slot::to_string).collect::<Vec<_>>())),
    }
}

/// Returns `slot 5`, `slots 5 and 6` or `slots 5 to 9`. `end` is the slot after the last one.
pub(super) fn range(first: Slot, end: Slot) -> String {
    let last = end.0.saturating_sub(1);
    match end.since(first) {
        0 | 1 => format!("slot {first}"),
        2 => format!("slots {first} and {last}"),
        _ => format!("slots {first} to {last}"),
    }
}

/// Returns the cells of consecutive slots.
fn cells(first: Slot, names: &[String]) -> Vec<Cell> {
    (first.0..).zip(names).map(|(at, name)| Cell(Slot(at), None, name.clone())).collect()
}

/// Returns the text of a real command as a part of a sentence.
pub(super) fn quoted(text: &str) -> String {
    let text = command_label(text);
    if text == NOOP { format!("a {NOOP}") } else { format!("\u{201c}{text}\u{201d}") }
}

fn names(commands: &[Command]) -> Vec<String> {
    commands.iter().map(show::command).collect()
}

fn ballot(ballot: Option<Ballot>) -> String {
    ballot.map_or_else(|| "?".to_owned(), |ballot| ballot.to_string())
}

/// Returns values with their slots: `a1 and b1 in slots 0 and 1`.
fn placed(cells: &[Cell]) -> String {
    let values: Vec<String> = cells.iter().map(|cell| cell.2.clone()).collect();
    let places: Vec<Slot> = cells.iter().map(|cell| cell.0).collect();
    format!("{} in {}", list(&values), slots(&places))
}

/// Returns a sentence for decided slots: `Slots 0 and 1 are decided: a1 and b1.`
pub(super) fn decided(cells: &[Cell]) -> String {
    let places: Vec<Slot> = cells.iter().map(|cell| cell.0).collect();
    let values: Vec<String> = cells.iter().map(|cell| cell.2.clone()).collect();
    let are = if cells.len() == 1 { "is" } else { "are" };
    format!("{} {are} decided: {}.", capital(&slots(&places)), list(&values))
}

/// Returns sentences for undecided votes: `Node 0 has a1 in slot 0 on disk, from ballot 0.0.`
pub(super) fn votes(votes: Vec<(Cell, Vec<NodeId>)>) -> Vec<String> {
    let mut groups: Vec<(Vec<NodeId>, Vec<Cell>)> = Vec::new();
    for (cell, holders) in votes {
        let same = |(known, cells): &&mut (Vec<NodeId>, Vec<Cell>)| {
            *known == holders && cells[0].1 == cell.1
        };
        match groups.iter_mut().find(same) {
            Some((_, cells)) => cells.push(cell),
            None => groups.push((holders, vec![cell])),
        }
    }
    let one = |(holders, cells): &(Vec<NodeId>, Vec<Cell>)| {
        let who = capital(&nodes(holders));
        let has = if holders.len() == 1 { "has" } else { "have" };
        let ballot = cells[0].1.as_deref().unwrap_or_default();
        format!("{who} {has} stored a vote for {} (ballot {ballot}).", placed(cells))
    };
    groups.iter().map(one).collect()
}

/// Returns phrases for a node's inputs, except for messages.
pub(super) fn inputs(inputs: &[Input]) -> Vec<Phrase> {
    let mut requests = Vec::new();
    let mut phrases = Vec::new();
    for input in inputs {
        phrases.push(match input {
            Input::Propose { request, .. } => {
                requests.push(show::name(request));
                continue;
            }
            Input::Read(_) => Phrase("receive", "a read request from a client".to_owned()),
            Input::Reset(peer) => Phrase("lose", format!("the connection to {}", nodes(&[*peer]))),
            Input::Tick { elapsed: 0 } => continue,
            Input::Tick { elapsed: 1 } => Phrase("wait", "1 tick".to_owned()),
            Input::Tick { elapsed } => Phrase("wait", format!("{elapsed} ticks")),
            Input::Skip(1) => Phrase("leave", "a slot empty (an injected fault)".to_owned()),
            Input::Skip(count) => {
                Phrase("leave", format!("{count} slots empty (an injected fault)"))
            }
            Input::Heal => Phrase("start", "filling the empty slots".to_owned()),
            Input::Handover(successor) => Phrase(
                "receive",
                format!("a request to transfer leadership to {}", nodes(&[*successor])),
            ),
            Input::Change(members) => {
                Phrase("receive", format!("a request to change the membership to nodes {members}"))
            }
            Input::Trim(below) => Phrase("trim", format!("the log below slot {below}")),
            Input::Install(below) => {
                Phrase("install", format!("a snapshot that covers all slots below {below}"))
            }
            _ => continue,
        });
    }
    if !requests.is_empty() {
        let from = if requests.len() == 1 { "a client" } else { "clients" };
        phrases.insert(0, Phrase("receive", format!("{} from {from}", list(&requests))));
    }
    phrases
}

/// Whether a vote is among the inputs.
pub(super) fn has_vote(inputs: &[Input]) -> bool {
    let is_vote = |input: &Input| match input {
        Input::Message(envelope) => matches!(envelope.message, Message::Accepted(_)),
        _ => false,
    };
    inputs.iter().any(is_vote)
}

/// Names the messages of one kind from or to these nodes: `the vote` or `the Accept messages`.
fn messages(kind: &str, peers: &[NodeId]) -> String {
    let plural = if peers.iter().any(|peer| *peer != peers[0]) { "s" } else { "" };
    let noun = match kind {
        "Canvass" => "pre-vote request",
        "CanvassAnswer" => "pre-vote response",
        "Promise" => "promise",
        "Accepted" => "vote",
        "Heartbeat" => "heartbeat",
        "Echo" => "heartbeat response",
        "Forward" => "forwarded request",
        _ => return format!("the {kind} message{plural}"),
    };
    format!("the {noun}{plural}")
}

/// Returns a phrase for the messages that reach a node: `receive the votes from nodes 1 and 2`.
pub(super) fn received(inputs: &[Input]) -> Option<Phrase> {
    let mut kinds: Vec<(&str, Vec<NodeId>)> = Vec::new();
    for input in inputs {
        let Input::Message(Envelope { from, message, .. }) = input else { continue };
        match kinds.iter_mut().find(|(kind, _)| *kind == message.kind()) {
            Some((_, senders)) => senders.push(*from),
            None => kinds.push((message.kind(), vec![*from])),
        }
    }
    let one = |(kind, from): &(&str, Vec<NodeId>)| {
        format!("{} from {}", messages(kind, from), nodes(from))
    };
    let all: Vec<String> = kinds.iter().map(one).collect();
    (!all.is_empty()).then(|| Phrase("receive", list(&all)))
}

/// Returns phrases for a change of roles. `promised` is the highest ballot that the node knows.
pub(super) fn role(before: &str, after: &str, promised: Option<Ballot>) -> Vec<Phrase> {
    let ballot = ballot(promised);
    match (before, after) {
        (_, "leads") => vec![
            Phrase("have", "promises from a majority".to_owned()),
            Phrase("become", format!("the leader in ballot {ballot}")),
        ],
        (_, "campaigns") => vec![Phrase("start", format!("an election with ballot {ballot}"))],
        ("leads", _) => vec![Phrase("step", "down".to_owned())],
        ("campaigns", _) => vec![Phrase("abandon", "the election".to_owned())],
        _ => Vec::new(),
    }
}

/// Returns phrases for a node that has won an election.
pub(super) fn takeover(takeover: &Takeover) -> Vec<Phrase> {
    let mut phrases = vec![
        Phrase("have", format!("promises from a majority ({})", nodes(&takeover.promised_by))),
        Phrase("become", format!("the leader in ballot {}", takeover.ballot)),
    ];
    let kept = takeover.kept();
    if !kept.is_empty() {
        phrases.push(Phrase("adopt", format!("the reported votes for {}", slots(&kept))));
    }
    if !takeover.noops.is_empty() {
        phrases.push(Phrase("fill", format!("{} with a {NOOP}", slots(&takeover.noops))));
    }
    phrases
}

/// Returns `the promise from node 0` or `the promises from nodes 0 and 2`.
pub(super) fn promises(of: &[NodeId]) -> String {
    format!("the promise{} from {}", if of.len() == 1 { "" } else { "s" }, nodes(of))
}

/// Returns a phrase for a leader that steps down for a recorded reason.
pub(super) fn step_down(reason: &str) -> Phrase {
    Phrase("step", format!("down because {}", step_down_reason(reason)))
}

/// Returns a phrase for a node that sends a message of this kind again and again.
pub(super) fn repeats(kind: &str) -> Phrase {
    let message = messages(kind, &[]);
    Phrase("keep", format!("resending {message}. The repetitions are not shown"))
}

/// Returns a sentence that quotes a node's error, without the advice for operators that follows it.
pub(super) fn error(error: &str) -> String {
    let cause = error.split_once(". ").map_or(error, |(cause, _)| cause);
    format!("Its error message: \u{201c}{cause}\u{201d}.")
}

/// Returns `the disk of node 0` or `the disks of nodes 0 and 2`.
pub(super) fn disks(of: &[NodeId]) -> String {
    format!("the disk{} of {}", if of.len() == 1 { "" } else { "s" }, nodes(of))
}

/// Returns a phrase for a fault that is injected at a node.
pub(super) fn fault(fault: &Fault) -> Phrase {
    match fault {
        Fault::Bomb(_) => Phrase("schedule", "a scripted crash".to_owned()),
        Fault::Skip(1) => {
            Phrase("receive", "an instruction to leave the next slot empty".to_owned())
        }
        Fault::Skip(count) => {
            Phrase("receive", format!("an instruction to leave the next {count} slots empty"))
        }
        Fault::EmptySlots(empty) => {
            Phrase("have", format!("been configured to skip {}", slots(empty)))
        }
        Fault::LinkLoss { to, percent } => {
            let share = match percent {
                0 => "none".to_owned(),
                100.. => "all".to_owned(),
                _ => format!("{percent}%"),
            };
            Phrase("drop", format!("{share} of the messages to {} from now on", nodes(&[*to])))
        }
        Fault::Loss(share) => {
            Phrase("drop", format!("{}% of all messages", (share * 1e4).round() / 1e2))
        }
    }
}

/// Returns the phrases for an action.
pub(super) fn action(action: &Action) -> Vec<Phrase> {
    match action {
        Action::Sends { message, to } => sends(message, &nodes(to)),
        Action::Gets { kind, from } => {
            vec![Phrase("receive", format!("{} from {}", messages(kind, from), nodes(from)))]
        }
        Action::Writes(records) => vec![written(records)],
        Action::Decides { first, end, leads } => {
            vec![decision(&range(*first, *end), end.since(*first) > 1, *leads)]
        }
        Action::Does(phrase) => vec![phrase.clone()],
    }
}

/// Returns phrases for the messages that a node sends. Receivers of the same message are listed
/// together. Only the last vote for each leader is described, since it covers the earlier votes.
pub(super) fn sent(messages: &[Envelope]) -> Vec<Phrase> {
    let mut groups: Vec<(MessageSummary, Vec<NodeId>)> = Vec::new();
    for envelope in messages {
        let (message, to) = (MessageSummary::of(envelope), &envelope.to);
        let is_vote = matches!(envelope.message, Message::Accepted(_));
        let same = groups.iter_mut().find(|(known, _)| {
            is_vote && known.kind == message.kind || sends(known, "") == sends(&message, "")
        });
        match same {
            Some((known, receivers)) => {
                *known = message;
                receivers.push(*to);
            }
            None => groups.push((message, vec![*to])),
        }
    }
    groups.iter().flat_map(|(message, to)| sends(message, &nodes(to))).collect()
}

/// Returns the phrases for a sent message, omitting unknown values.
fn sends(message: &MessageSummary, to: &str) -> Vec<Phrase> {
    let (ballot, commands) = (ballot(message.ballot), message.commands.as_deref());
    let (first, end) = message.slots.unwrap_or_default();
    let slots = message.slots.map_or("nothing".to_owned(), |_| range(first, end));
    let is_empty = message.slots.is_some() && first == end;
    let (verb, rest) = match (&*message.kind, message.bound) {
        ("Canvass", _) => ("ask", format!("{to} for support in a pre-vote")),
        ("CanvassAnswer", _) => {
            let answer = answer(message).map(|answer| format!(": {answer}")).unwrap_or_default();
            ("answer", format!("the pre-vote request from {to}{answer}"))
        }
        ("Prepare", _) => ("ask", format!("{to} to promise ballot {ballot}")),
        ("Promise", _) => {
            let promise = Phrase(
                "promise",
                format!("ballot {ballot} to {to}, and will reject all lower ballots"),
            );
            return match message.votes.as_deref() {
                None => vec![promise],
                Some([]) => vec![promise, Phrase("have", "no votes to report".to_owned())],
                Some(votes) => vec![promise, Phrase("report", reported(votes))],
            };
        }
        ("Preempted", _) => {
            let refused = message.refused.map(|refused| format!("ballot {refused}"));
            let refused = refused.unwrap_or_else(|| format!("the ballot from {to}"));
            ("reject", format!("{refused}, having already promised ballot {ballot}"))
        }
        ("Accept", _) => {
            let values = commands.map_or(slots, |commands| placed(&cells(first, commands)));
            ("ask", format!("{to} to accept {values} (ballot {ballot})"))
        }
        ("Accepted", _) if end.since(first) == 1 => {
            ("vote", format!("for slot {first} in ballot {ballot}"))
        }
        ("Accepted", _) => {
            let last = end.0.saturating_sub(1);
            ("vote", format!("for all proposals up to slot {last} in ballot {ballot}"))
        }
        ("Decide", Some(below)) => {
            ("inform", format!("{to} that everything proposed below slot {below} is decided"))
        }
        ("Decide", None) => ("inform", format!("{to} of the latest decisions")),
        ("Heartbeat", _) => ("send", format!("a heartbeat to {to}")),
        ("Echo", _) => ("acknowledge", format!("the heartbeat from {to}")),
        ("Resend", _) => {
            let repeat = Phrase("ask", format!("{to} to resend it"));
            return vec![Phrase("have", "missed an earlier command".to_owned()), repeat];
        }
        ("CatchUpAsk", Some(from)) => {
            ("ask", format!("{to} for the decided commands starting at slot {from}"))
        }
        ("CatchUpAsk", None) => ("ask", format!("{to} for the decided commands")),
        ("CatchUp", Some(below)) if is_empty => {
            ("inform", format!("{to} that the slots below {below} have been trimmed"))
        }
        ("CatchUp", None) if is_empty => ("send", format!("an empty catch-up response to {to}")),
        ("CatchUp", _) => {
            let values = commands.map_or(slots, list);
            ("send", format!("decided commands to {to}: {values}"))
        }
        ("Rejoin", _) => {
            ("ask", format!("{to} for permission to rejoin with a new data directory"))
        }
        ("Testimony", _) => ("report", format!("all promises and votes to {to}")),
        ("Transfer", _) => ("send", format!("a snapshot transfer message to {to}")),
        ("Forward", _) => ("forward", format!("a client request to {to}")),
        ("Repair", _) => ("send", format!("a history repair message to {to}")),
        ("Handover", _) => ("ask", format!("{to} to take over as leader")),
        ("Removed", _) => ("inform", format!("{to} of its removal from the cluster")),
        ("Pledged", _) => {
            ("inform", format!("{to} how many promises and votes each node has made"))
        }
        ("Recall", _) => {
            ("ask", format!("{to} for promise and vote counts, to detect lost writes"))
        }
        ("Recollection", _) => ("send", format!("the requested promise and vote counts to {to}")),
        ("Holds" | "HoldsAmong", _) => ("inform", format!("{to} which slots are safely archived")),
        ("ForkCheck" | "ForkProbe", _) => {
            ("check", format!("with {to} that their logs have not diverged"))
        }
        ("LinkProbe", _) => ("send", format!("a connectivity probe to {to}")),
        (kind, _) => ("send", format!("a message of type {kind} to {to}")),
    };
    vec![Phrase(verb, rest)]
}

fn answer(message: &MessageSummary) -> Option<&'static str> {
    message.yes.map(|yes| if yes { "yes" } else { "no" })
}

fn reported(votes: &[Cell]) -> String {
    let one = |Cell(slot, ballot, name): &Cell| {
        format!(
            "a vote for {name} in slot {slot} from ballot {}",
            ballot.as_deref().unwrap_or_default()
        )
    };
    list(&votes.iter().map(one).collect::<Vec<_>>())
}

/// Returns the text beside the arrow of a message.
pub(super) fn label(message: &MessageSummary) -> String {
    match (&*message.kind, message.ballot, message.slots) {
        ("Prepare", Some(ballot), _) => format!("Prepare {ballot}"),
        ("Accept", _, Some((first, end))) => match &message.commands {
            Some(commands) => format!("{ACCEPT_LABEL}{}", commands.join(" ")),
            None if end.since(first) > 1 => {
                format!("{ACCEPT_LABEL}slots {first}\u{2013}{}", end.0 - 1)
            }
            None => format!("{ACCEPT_LABEL}slot {first}"),
        },
        ("Canvass", ..) => "Pre-vote?".to_owned(),
        ("CanvassAnswer", ..) => answer(message).unwrap_or("response").to_owned(),
        (kind, ..) => kind.to_owned(),
    }
}

/// Returns a phrase for the promises, votes and learned values among these records, if any.
pub(super) fn writes(records: &[Record]) -> Option<Phrase> {
    let (mut all, mut votes) = (Vec::new(), Vec::new());
    for record in records {
        match record {
            Record::Promised(ballot) => all.push(format!("a promise for ballot {ballot}")),
            Record::Accepted(run) => votes.extend(cells(run.first, &names(&run.commands))),
            Record::Learned { commands, .. } => {
                all.push(format!("{} (already decided)", list(&names(commands))));
            }
            _ => {}
        }
    }
    if !votes.is_empty() {
        all.push(format!("a vote for {}", placed(&votes)));
    }
    (!all.is_empty()).then(|| Phrase("write", list(&all)))
}

/// Like [`writes`], for the records in a trace, which name slots in place of commands.
fn written(records: &[Written]) -> Phrase {
    let mut all = Vec::new();
    let mut votes: Option<(Slot, Slot)> = None;
    for record in records {
        match record {
            Written::Promised(ballot) => all.push(format!("a promise for ballot {ballot}")),
            Written::Accepted { first, end, .. } => {
                votes = Some((votes.map_or(*first, |(first, _)| first), *end));
            }
            Written::Learned { first, end } => {
                all.push(format!("{} (already decided)", range(*first, *end)));
            }
            Written::Imported { .. } => {
                all.push(
                    "a local copy of the promises and votes that the other nodes reported"
                        .to_owned(),
                );
            }
            _ => {}
        }
    }
    all.extend(votes.map(|(first, end)| format!("a vote for {}", range(first, end))));
    Phrase("write", list(&all))
}

/// Returns a phrase for newly decided slots. `is_counted` is true if the node has just got votes.
pub(super) fn decisions(notices: &[Notice], is_counted: bool) -> Option<Phrase> {
    let decided = notices.iter().filter_map(|notice| match notice {
        Notice::Decided(slot, _) => Some(*slot),
        _ => None,
    });
    let decided: Vec<Slot> = decided.collect();
    (!decided.is_empty()).then(|| decision(&slots(&decided), decided.len() > 1, is_counted))
}

fn decision(slots: &str, is_plural: bool, is_counted: bool) -> Phrase {
    let decided = format!("{slots} {} decided", if is_plural { "are" } else { "is" });
    match is_counted {
        true => Phrase("have", format!("a majority of votes, so {decided}")),
        false => Phrase("learn", format!("that {decided}")),
    }
}

/// Returns phrases for the core's notices, except for decisions.
pub(super) fn notices(node: NodeId, notices: &[Notice]) -> Vec<Phrase> {
    let mut phrases = Vec::new();
    for notice in notices {
        phrases.push(match notice {
            Notice::Rejected(client, number, why) => {
                let request = format!("{}{number}", show::letter(*client));
                Phrase("reject", format!("request {request}{}", because(node, why)))
            }
            Notice::ReadReady(_, index) => Phrase(
                "serve",
                format!("the read from a state that includes all slots below {index}"),
            ),
            Notice::ReadRejected(_, why) => {
                Phrase("reject", format!("the read{}", because(node, why)))
            }
            Notice::Stranded(peer) => Phrase(
                "need",
                format!("a snapshot because {} has trimmed the missing slots", nodes(&[*peer])),
            ),
            Notice::Differs(it) => {
                let others: Vec<NodeId> = it.others.iter().map(|(node, _)| *node).collect();
                Phrase("detect", format!("a state mismatch with {}", nodes(&others)))
            }
            Notice::Members(at, members) => {
                Phrase("switch", format!("to a new membership at slot {at}: nodes {members}"))
            }
            Notice::Removed(_) => {
                Phrase("shut", "down after being removed from the cluster".to_owned())
            }
            Notice::Stop(_) => Phrase(
                "have",
                "to shut down because its state has diverged from the majority".to_owned(),
            ),
            _ => continue,
        });
    }
    phrases
}

fn because(node: NodeId, why: &Rejection) -> String {
    match why {
        Rejection::NotLeader(Some(leader)) if *leader == node => {
            " because the node is not ready to lead yet".into()
        }
        Rejection::NotLeader(Some(leader)) => {
            format!(" because {} is the leader", nodes(&[*leader]))
        }
        Rejection::NotLeader(None) => " because it is not the leader".into(),
        Rejection::Busy => " because it is busy".into(),
        Rejection::Gap(number) => format!(" because request {number} from this client is missing"),
    }
}

/// Returns a sentence for messages that the network loses or delays.
pub(super) fn network(verb: &str, packets: &[Packet]) -> String {
    let mut groups: Vec<(&str, NodeId, Vec<NodeId>)> = Vec::new();
    for (_, Envelope { from, to, message }) in packets {
        let kind = message.kind();
        match groups.iter_mut().find(|(known, sender, _)| *known == kind && sender == from) {
            Some((_, _, receivers)) => receivers.push(*to),
            None => groups.push((kind, *from, vec![*to])),
        }
    }
    let one = |(kind, from, to): &(&str, NodeId, Vec<NodeId>)| {
        format!("{} from {} to {}", messages(kind, to), nodes(&[*from]), nodes(to))
    };
    format!("The network {verb} {}.", list(&groups.iter().map(one).collect::<Vec<_>>()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if a sentence quotes a command label as the trace stores it.
    #[test]
    fn a_quoted_label_is_translated() {
        assert_eq!(quoted("a check of the time"), "\u{201c}record the current time\u{201d}");
    }

    /// Fails if a routine message is described only by its internal name.
    #[test]
    fn routine_messages_are_explained() {
        let cases = [
            ("Pledged", "informs node 1 how many promises and votes each node has made"),
            ("Recall", "asks node 1 for promise and vote counts, to detect lost writes"),
            ("Recollection", "sends the requested promise and vote counts to node 1"),
            ("Holds", "informs node 1 which slots are safely archived"),
            ("ForkCheck", "checks with node 1 that their logs have not diverged"),
            ("LinkProbe", "sends a connectivity probe to node 1"),
        ];
        for (kind, text) in cases {
            let message = MessageSummary { kind: kind.into(), ..MessageSummary::default() };
            let sentence = sentences(&[NodeId(0)], &sends(&message, "node 1"));
            assert_eq!(sentence, format!("Node 0 {text}."));
        }
    }

    /// Fails if a node is named again for each of its messages.
    #[test]
    fn each_node_is_named_once() {
        assert_eq!(nodes(&[2, 2].map(NodeId)), "node 2");
        assert_eq!(nodes(&[0, 1, 3, 0, 1, 3].map(NodeId)), "nodes 0, 1 and 3");
    }
}
