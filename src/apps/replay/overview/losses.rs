//! Follows the fsynced values that power failures destroy, and puts the damage into words.
//!
//! Paxos assumes that a disk keeps what it has confirmed. If enough disks ignore fsync, a decided
//! value can vanish, and its slot can be decided a second time.

use std::collections::{BTreeMap, BTreeSet};

use super::outcome::{Finding, first_few};
use super::rows::Violation;
use super::{Content, History, Overview, Proposal, When};
use crate::apps::replay::narration::{self, capital, quoted};
use crate::node::trace::annotation::Value;
use crate::paxos::{NodeId, Slot};

/// The losses of a run.
#[derive(Debug, Default)]
pub(super) struct Losses {
    /// The nodes whose disks ignore fsync now.
    pub(super) ignoring_fsync: BTreeSet<NodeId>,
    /// The number of power failures of such disks so far.
    pub(super) era: usize,
    /// The nodes whose disks have lost fsynced values, and the slots of these values.
    nodes: BTreeSet<NodeId>,
    slots: BTreeSet<Slot>,
    /// The acknowledged messages that no disk holds, and the slots that were decided twice.
    messages: Vec<String>,
    conflicts: Vec<String>,
}

/// The loss of a value from the last disk that held it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Loss {
    step: u64,
    /// Whether a node had executed the slot. A leader then responds to the client at once.
    was_acknowledged: bool,
}

impl Overview {
    pub(in crate::apps::replay) fn record_ignored_fsync(&mut self, node: NodeId) {
        self.losses.ignoring_fsync.insert(node);
    }

    /// Records that a power failure has left these votes in a node's log, which is trimmed below
    /// this slot. Describes what the disk has lost, if anything.
    pub(in crate::apps::replay) fn record_power_failure(
        &mut self,
        when: When,
        node: NodeId,
        trimmed: Slot,
        votes: &[Value],
    ) -> Option<String> {
        let mut lost = Vec::new();
        // Any other disk keeps what it has confirmed, and may hold a newer vote as well.
        if self.losses.ignoring_fsync.remove(&node) {
            self.losses.era += 1;
            let kept: BTreeMap<Slot, Content> =
                votes.iter().map(|it| (it.slot, Content::of(it))).collect();
            for (slot, history) in self.slots.range_mut(trimmed..) {
                let loss = Loss { step: when.step, was_acknowledged: *slot < self.decided };
                if history.roll_back(node, kept.get(slot), loss) {
                    lost.push(*slot);
                }
            }
        }
        self.count_votes(when, node, votes);
        if lost.is_empty() {
            return None;
        }
        self.losses.nodes.insert(node);
        self.losses.slots.extend(&lost);
        Some(format!("{}, because it had ignored fsync", ranges(lost)))
    }

    /// Notes a slot's lost messages and conflicts for the outcome, and returns them for its row.
    pub(super) fn record_violations(&mut self, slot: Slot) -> Vec<Violation> {
        let Some(history) = self.slots.get(&slot) else { return Vec::new() };
        let decisions = history.decisions();
        let mut violations = Vec::new();
        for (at, decision) in decisions.iter().enumerate() {
            if at > 0 {
                violations.push(Violation { t: decision.decided_step, text: "decided twice" });
            }
            let Some(loss) = decision.loss else { continue };
            violations.push(Violation { t: Some(loss.step), text: "lost" });
            if loss.was_acknowledged
                && let Some(line) = self.messages.line(&decision.content)
            {
                let text = quoted(&decision.content.text);
                self.losses.messages.push(format!("{text} (line {line}, slot {slot})"));
            }
        }
        if decisions.len() > 1 {
            let name = |decision: &Proposal| self.messages.name(&decision.content);
            let values: Vec<String> = decisions.into_iter().map(name).collect();
            self.losses.conflicts.push(format!("slot {slot} ({})", values.join(", and then ")));
        }
        violations.sort_by_key(|violation| violation.t);
        violations
    }

    /// Says which disks have lost the value of a proposal, if any has.
    pub(super) fn describe_loss(&self, proposal: &Proposal) -> Option<String> {
        let nodes: Vec<NodeId> = proposal.lost_by.iter().copied().collect();
        if nodes.is_empty() {
            return None;
        }
        let effect = match proposal.loss {
            None => "",
            Some(loss)
                if loss.was_acknowledged && self.messages.line(&proposal.content).is_some() =>
            {
                " No other disk held it, so an acknowledged message was lost."
            }
            Some(_) => " No other disk held it.",
        };
        let disks = capital(&narration::disks(&nodes));
        Some(format!("{disks} ignored fsync, and lost the value in a power failure.{effect}"))
    }
}

impl Losses {
    /// Returns the sentences of the outcome, the worst first.
    pub(super) fn findings(&self) -> Vec<Finding> {
        let mut texts = Vec::new();
        match self.messages.len() {
            0 => {}
            1 => texts.push(format!("An acknowledged message was lost: {}.", self.messages[0])),
            count => {
                let messages = first_few(self.messages.clone());
                texts.push(format!("{count} acknowledged messages were lost: {messages}."));
            }
        }
        if !self.conflicts.is_empty() {
            let slots = capital(&first_few(self.conflicts.clone()));
            let were = if self.conflicts.len() == 1 { "was" } else { "were" };
            texts.push(format!("{slots} {were} decided twice."));
        }
        if !self.nodes.is_empty() {
            let nodes: Vec<NodeId> = self.nodes.iter().copied().collect();
            texts.push(format!(
                "{} ignored fsync, and lost {} in a power failure.",
                capital(&narration::disks(&nodes)),
                ranges(self.slots.iter().copied().collect())
            ));
        }
        texts.into_iter().map(Finding::bad).collect()
    }
}

impl History {
    /// Returns the proposals that a majority has voted for, except those that only confirm the
    /// value of the one before. Paxos allows at most one.
    pub(super) fn decisions(&self) -> Vec<&Proposal> {
        let mut decided: Vec<&Proposal> =
            self.proposals.iter().filter(|it| it.decided_step.is_some()).collect();
        decided.dedup_by(|later, earlier| later.content == earlier.content);
        decided
    }

    /// Records that a node's disk holds only `kept`. Returns whether it has lost a value.
    fn roll_back(&mut self, node: NodeId, kept: Option<&Content>, loss: Loss) -> bool {
        if self.stored.get(&node) == kept {
            return false;
        }
        let Some(content) = self.stored.remove(&node) else { return false };
        let was_last = !self.stored.values().any(|other| *other == content);
        for proposal in self.proposals.iter_mut().filter(|it| it.content == content) {
            proposal.lost_by.insert(node);
            if was_last {
                proposal.loss.get_or_insert(loss);
            }
        }
        true
    }
}

/// Returns `slot 1` or `slots 1 to 3 and slot 7`, for slots in ascending order.
fn ranges(slots: Vec<Slot>) -> String {
    let runs = slots.chunk_by(|one, next| one.next() == *next);
    first_few(runs.map(|run| narration::range(run[0], run[run.len() - 1].next())).collect())
}
