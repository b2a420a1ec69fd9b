//! Moments: the single events of a run. The page reads them as JSON, one per line, and
//! `src/apps/web/page/model.js` rebuilds the contents of each disk from them.

use std::collections::BTreeSet;
use std::mem;

use serde::Serialize;

use super::actions::MessageSummary;
use super::{narration, show};
use crate::paxos::durable::Vote;
use crate::paxos::{AcceptorState, Ballot, NodeId, Record, Slot};

/// One event of a run, with its step and its node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Moment {
    /// The number of the step. Everything in a step happens at the same time.
    pub t: u64,
    /// The node of the event, unless the event concerns the whole cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub n: Option<NodeId>,
    /// The event.
    #[serde(flatten)]
    pub what: What,
}

/// The event of a moment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum What {
    /// A new cluster of this number of nodes replaces the previous one.
    Cluster(u16),
    /// The node starts with these disk contents.
    Started(Contents),
    /// The node crashes. Its unsynced writes may be lost.
    Killed {},
    /// The disk of the node, which is down, turns out to have these contents.
    Found(Contents),
    /// The node's disk has these faults from now on.
    Faults(Vec<DiskFault>),
    /// The node cannot reach these nodes.
    Cut(Vec<NodeId>),
    /// The node writes these changes to its disk. They are durable only after `Synced`.
    Wrote(Contents),
    /// The disk has confirmed everything that the node wrote.
    Synced {},
    /// The node sends a message.
    Sent(Sent),
    /// The message with this number arrives at the node.
    Got(u64),
    /// The message with this number is lost.
    Lost(u64),
    /// The node has a new role, in the words of the command `status`.
    Role(&'static str),
    /// The node knows that every slot below this one is decided.
    Decided(Slot),
    /// The step sums up many events.
    Brief {},
    /// The full state of all nodes, which makes all earlier moments unnecessary.
    Frame(Vec<State>),
    /// The time of the step, in microseconds since the beginning of the run.
    At(u64),
    /// A comment of the script. It explains the steps that follow.
    Note(String),
    /// The description of this step, in words.
    Sentence(String),
}

/// An injected fault of a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum DiskFault {
    /// The disk does not answer fsync calls.
    Stalled,
    /// The disk confirms fsync calls without storing anything.
    IgnoresFsync,
}

/// A message on its way.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Sent {
    /// The number of the message in this run.
    pub id: u64,
    /// The receiver.
    pub to: NodeId,
    /// The text beside the arrow.
    pub label: String,
    /// The ballot of the message.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ballot: Option<String>,
    /// The last slot that the message proposes, votes for or delivers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub slot: Option<Slot>,
}

/// The state of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct State {
    /// The role of the node.
    pub role: &'static str,
    /// The node knows that every slot below this one is decided.
    pub decided: Slot,
    /// The nodes that this node cannot reach.
    pub cut: Vec<NodeId>,
    /// The faults of the node's disk.
    pub faults: Vec<DiskFault>,
    /// The contents of the node's disk, limited to the end of a long log.
    pub disk: Contents,
    /// The unsynced changes. A node that is down may have lost them.
    pub writing: Option<Contents>,
}

/// The contents of a disk, or the changes to them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Contents {
    /// The highest promised ballot.
    pub promised: Option<String>,
    /// The durable decided mark: every slot below this one is decided.
    pub mark: Slot,
    /// A snapshot replaces every slot below this one.
    pub trimmed: Slot,
    /// The slots with their values. In a set of changes, only the changed slots.
    pub cells: Vec<Cell>,
}

/// A slot, the ballot in which its value was accepted, and the value. The ballot is `None` for a
/// value that the node learned by catch-up.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Cell(pub Slot, pub Option<String>, pub String);

impl Sent {
    pub(super) fn of(id: u64, to: NodeId, message: &MessageSummary) -> Sent {
        let ballot = message.ballot.map(|ballot| ballot.to_string());
        let slot = match (&*message.kind, message.slots) {
            ("Accept" | "Accepted" | "CatchUp", Some((first, end))) if first < end => {
                Some(Slot(end.0 - 1))
            }
            _ => None,
        };
        Sent { id, to, label: narration::label(message), ballot, slot }
    }
}

impl Contents {
    /// Returns everything that a disk holds.
    #[must_use]
    pub fn of(state: &AcceptorState) -> Contents {
        let cells = state.votes(Slot(0)).map(|(slot, vote)| cell(slot, vote)).collect();
        Contents { cells, ..Contents::without_cells(state) }
    }

    /// Applies records to a state, and returns the changes, or `None` if the page shows none.
    pub(super) fn change(state: &mut AcceptorState, records: Vec<Record>) -> Option<Contents> {
        let slots: BTreeSet<Slot> = records.iter().flat_map(slots).collect();
        let held: Vec<Option<Vote>> = slots.iter().map(|slot| state.vote(*slot).cloned()).collect();
        let before = Contents::without_cells(state);
        *state = mem::take(state).then(records);
        let changed = slots.into_iter().zip(held).filter_map(|(slot, held)| {
            let vote = state.vote(slot)?;
            (Some(vote) != held.as_ref()).then(|| cell(slot, vote))
        });
        let cells: Vec<Cell> = changed.collect();
        let after = Contents::without_cells(state);
        (after != before || !cells.is_empty()).then_some(Contents { cells, ..after })
    }

    fn without_cells(state: &AcceptorState) -> Contents {
        Contents {
            promised: state.promised().as_ref().map(Ballot::to_string),
            mark: state.mark(),
            trimmed: state.trimmed(),
            cells: Vec::new(),
        }
    }
}

fn cell(slot: Slot, vote: &Vote) -> Cell {
    Cell(slot, vote.ballot.as_ref().map(Ballot::to_string), show::command(&vote.command))
}

/// Returns the slots to which a record may write a value.
fn slots(record: &Record) -> Vec<Slot> {
    match record {
        Record::Accepted(run) => run.iter().map(|(slot, _)| slot).collect(),
        Record::Learned { first, commands } => {
            (0..commands.len() as u64).map(|at| first.plus(at)).collect()
        }
        Record::Imported { accepted, .. } => accepted.iter().map(|pvalue| pvalue.slot).collect(),
        _ => Vec::new(),
    }
}
