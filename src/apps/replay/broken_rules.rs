//! Faults that break the rules of Paxos, and the detection of their result: two decided values.
//!
//! The faults change the disks and the messages of a scene. The core has no switch for them, so no
//! server can have them.

use std::collections::{BTreeMap, BTreeSet};

use super::{narration, show};
use crate::paxos::{AcceptorState, Ballot, Command, Input, Message, NodeId, Record, Slot};

/// Something that a disk can forget.
#[derive(Clone, Copy, Debug)]
pub(super) enum Commitment {
    Promise,
    Vote,
}

impl Commitment {
    pub(super) fn name(self) -> &'static str {
        match self {
            Commitment::Promise => "promise",
            Commitment::Vote => "vote",
        }
    }

    /// Removes the last commitment of this kind from a disk.
    pub(super) fn forget(self, records: &mut Vec<Record>) -> Result<(), String> {
        let promised = |records: &[Record]| AcceptorState::replay(records.to_vec()).promised();
        let before = promised(records);
        let last = records.iter().rposition(|record| match self {
            Commitment::Promise => matches!(record, Record::Promised(_)),
            Commitment::Vote => matches!(record, Record::Accepted(_)),
        });
        let last =
            last.ok_or_else(|| format!("this node's disk has no {} to erase", self.name()))?;
        let later = records.split_off(last).into_iter().skip(1);
        match self {
            Commitment::Promise => {
                records.extend(later);
                if promised(records) == before {
                    return Err(
                        "cannot forget a promise while a vote in the same ballot is on disk; run \
                         `forget NODE vote` first"
                            .into(),
                    );
                }
            }
            Commitment::Vote => {
                // A decided mark may not cover a slot without a value.
                let is_mark =
                    |it: &Record| matches!(it, Record::Decided(_) | Record::Learned { .. });
                records.extend(later.filter(|record| !is_mark(record)));
                // The vote may have been the only record of its ballot's promise.
                if promised(records) < before {
                    records.extend(before.map(Record::Promised));
                }
            }
        }
        Ok(())
    }
}

/// Removes the votes from all promises among a node's inputs. Returns whether there were any.
pub(super) fn drop_reports(inputs: &mut [Input]) -> bool {
    let mut has_dropped = false;
    for input in inputs {
        if let Input::Message(envelope) = input
            && let Message::Promise(promise) = &mut envelope.message
        {
            has_dropped |= !promise.accepted.is_empty();
            promise.accepted.clear();
        }
    }
    has_dropped
}

/// The step at which a slot gets a second decided value.
#[derive(Clone, Debug, serde::Serialize)]
pub(super) struct Disagreement {
    pub(super) t: u64,
    pub(super) slot: Slot,
    pub(super) sentence: String,
}

/// All decisions of a scene. A vote counts for ever, even if its disk forgets it.
#[derive(Debug, Default)]
pub(super) struct Decisions {
    voters: BTreeMap<(Slot, Ballot), BTreeSet<NodeId>>,
    /// The first decision of each slot.
    first: BTreeMap<Slot, Decision>,
    /// The first slot with two decided values.
    pub(super) disagreement: Option<Disagreement>,
}

#[derive(Debug)]
struct Decision {
    command: Command,
    /// The command and its deciders, in words.
    phrase: String,
}

impl Decisions {
    /// Counts the votes among the records that a node has synced in step `t`.
    pub(super) fn count_votes(&mut self, t: u64, node: NodeId, records: &[Record], quorum: usize) {
        for record in records {
            let Record::Accepted(run) = record else { continue };
            for (slot, command) in run.iter() {
                let voters = self.voters.entry((slot, run.ballot)).or_default();
                voters.insert(node);
                if voters.len() >= quorum {
                    let voters = narration::nodes(&voters.iter().copied().collect::<Vec<_>>());
                    self.record(t, slot, command, &format!("{voters} in ballot {}", run.ballot));
                }
            }
        }
    }

    /// Records a decision. Callers also report what nodes learn, because a node that knows a slot
    /// to be decided votes there without a record.
    pub(super) fn record(&mut self, t: u64, slot: Slot, command: &Command, by: &str) {
        let phrase = format!("{} (by {by})", show::command(command));
        let decision = || Decision { command: command.clone(), phrase: phrase.clone() };
        let first = self.first.entry(slot).or_insert_with(decision);
        if first.command != *command && self.disagreement.is_none() {
            let sentence = format!(
                "Agreement is violated. Two different values were decided in slot {slot}: {} and \
                 {phrase}.",
                first.phrase
            );
            self.disagreement = Some(Disagreement { t, slot, sentence });
        }
    }
}
