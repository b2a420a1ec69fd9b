//! Formats the counterexample for a violated invariant as plain text.

use std::fmt;

use bytes::Bytes;

use super::Invariant;
use crate::paxos::{Ballot, Chain, Command, NodeId, PValue, Record, Slot};
use crate::services::chat;
use crate::wire::client::Entry;

/// A broken invariant, with the records that show it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}: {why}", invariant.name())]
pub struct Refuted {
    /// The broken invariant.
    pub invariant: Invariant,
    /// An explanation in one line.
    pub why: String,
    /// The evidence.
    pub exhibits: Vec<Exhibit>,
}

/// A piece of evidence: something that a store holds or lacks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Exhibit {
    /// The name of the store in reports.
    pub store: String,
    /// The node that the store belongs to.
    pub node: NodeId,
    /// The position of the record in the log; `None` if the evidence is not a log record.
    pub place: Option<Place>,
    /// A description of the evidence.
    pub words: String,
}

/// The position of a record in a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place {
    /// The sequence number of the first log value of the record's commit.
    pub value: u64,
    /// The index of the record within its commit, from 0.
    pub record: usize,
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "WAL entry {}, record {}", self.value, self.record)
    }
}

impl fmt::Display for Exhibit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (node {})", self.store, self.node.0)?;
        match &self.place {
            Some(place) => write!(f, ", {place}: {}", self.words),
            None => write!(f, ": {}", self.words),
        }
    }
}

const SHOWN_CHARS: usize = 100;

/// Describes a record. If the record holds `slot`, the value in that slot is shown.
pub(super) fn record(record: &Record, slot: Option<Slot>) -> String {
    match record {
        Record::Promised(ballot) => format!("promised ballot {ballot}"),
        Record::Accepted(run) => {
            let what = held(run.first, &run.commands, slot);
            let accepted = format!("accepted {what} with ballot {}", run.ballot);
            if run.after == run.first {
                accepted
            } else {
                format!("{accepted}, following a batch that ends at slot {}", run.after)
            }
        }
        Record::Learned { first, commands } => {
            format!("learned that the cluster had decided {}", held(*first, commands, slot))
        }
        Record::Decided(mark) => format!("marked all slots below {mark} as decided"),
        Record::Incarnation { node, incarnation } => {
            format!("received a message from node {} (store ID {})", node.0, incarnation.0)
        }
        Record::Trimmed { below, mark, promised, chain, incarnations, first_record: _ } => {
            let promised = promised.map_or("nothing".to_owned(), |ballot| ballot.to_string());
            let chain = chain.map_or("none".to_owned(), self::chain);
            let known: Vec<String> = incarnations
                .iter()
                .map(|(node, store)| format!("{} for node {}", store.0, node.0))
                .collect();
            format!(
                "compacted the log below slot {below} (promised: {promised}, first undecided slot: \
                 {mark}, accepted slots: {chain}, known store IDs: [{}])",
                known.join(", ")
            )
        }
        Record::Standing { pledges, votes } => {
            let votes = if *votes { "voting" } else { "non-voting" };
            format!("marked the node as {votes}, with {pledges} promises and votes recorded")
        }
        Record::Heard { node, incarnation, pledges } => {
            format!(
                "node {} (store ID {}) reported {pledges} promises and votes in total",
                node.0, incarnation.0
            )
        }
        Record::Moved { node, incarnation, address } => {
            let address = String::from_utf8_lossy(address);
            format!("node {} (store ID {}) has the address {address:?}", node.0, incarnation.0)
        }
        Record::Testified { node, incarnation } => {
            format!(
                "responded to a recovery request from node {} (store ID {})",
                node.0, incarnation.0
            )
        }
        Record::Lost { below, .. } => {
            format!(
                "the log is corrupted at this point; records for slots below {below} may be lost"
            )
        }
        Record::Members { at, members } => {
            format!("changed the membership to {members}, starting at slot {at}")
        }
        Record::Imported { promised, chain, accepted } => {
            imported(*promised, *chain, accepted, slot)
        }
    }
}

fn imported(
    promised: Option<Ballot>,
    chain: Option<Chain>,
    accepted: &[PValue],
    slot: Option<Slot>,
) -> String {
    let promised = promised.map_or("nothing".to_owned(), |ballot| ballot.to_string());
    let chain = chain.map_or("none".to_owned(), self::chain);
    let one = accepted.iter().find(|pvalue| Some(pvalue.slot) == slot);
    let what = match one {
        Some(PValue { ballot, slot, command }) => {
            format!("{} in slot {slot} with ballot {ballot}", value(*slot, command))
        }
        None => accepted.len().to_string(),
    };
    format!(
        "recovered state from peers (promised: {promised}, accepted slots: {chain}, accepted \
         values: {what})"
    )
}

pub(in crate::tools::audit) fn chain(chain: Chain) -> String {
    format!("{}..{} in ballot {}", chain.from, chain.end, chain.ballot)
}

fn held(first: Slot, commands: &[Command], slot: Option<Slot>) -> String {
    let inside = |slot: &Slot| *slot >= first && slot.since(first) < commands.len() as u64;
    match slot.filter(inside) {
        Some(slot) => {
            let command = &commands[slot.since(first) as usize];
            format!("{} in slot {slot}", value(slot, command))
        }
        None => format!("slots {first}..{}", first.plus(commands.len() as u64)),
    }
}

pub(super) fn value(slot: Slot, command: &Command) -> String {
    match command {
        Command::Noop => "a no-op".to_owned(),
        Command::End(client) => format!("a command to close session {client}"),
        Command::Wake(time_ms) => format!("a wake-up at {time_ms} ms"),
        Command::SetTime(time_ms) => {
            format!("a cluster time change (to {time_ms} ms)")
        }
        Command::Members(members) => format!("a membership change to {members}"),
        Command::Activate(version) => format!("a command to activate service version {version}"),
        Command::Retain(_) | Command::TimeCheck(_) => format!("the command `{command}`"),
        Command::Request(request)
        | Command::RequestAfter(_, request)
        | Command::SwitchHash(_, request) => {
            let (number, client) = (request.number, request.client);
            format!("request {number} from client {client} ({})", body(slot, &request.body))
        }
    }
}

/// Describes the body of a command: as a line if it is a chat message, otherwise by its length.
pub(super) fn body(slot: Slot, body: &Bytes) -> String {
    match chat::logged(&Entry { slot, body: body.clone() }) {
        Some(line) if line.chars().count() <= SHOWN_CHARS => format!("\"{line}\""),
        Some(line) => format!("\"{}..\"", line.chars().take(SHOWN_CHARS).collect::<String>()),
        None => format!("{} bytes", body.len()),
    }
}
