//! Puts the overview into words: a row for each term, and a row for each slot.

#[cfg(test)]
mod tests;

use serde::Serialize;
use serde_json::json;

use super::rows::SlotRow;
use super::{Content, History, Overview, Proposal, SLOTS_MAX, Term, When};
use crate::apps::replay::narration::{self, capital, promises};
use crate::node::trace::annotation::{NOOP, Value};
use crate::node::trace::wording::command_label;
use crate::paxos::{NodeId, Slot};

#[derive(Debug, Serialize)]
struct TermRow {
    /// The step at which the term begins.
    t: u64,
    node: NodeId,
    ballot: String,
    from: String,
    until: String,
    why: String,
}

impl Overview {
    /// Returns the rows for the page, or `null` if no trace has named a leader.
    pub(in crate::apps::replay) fn to_json(&self) -> serde_json::Value {
        if self.terms.is_empty() {
            return serde_json::Value::Null;
        }
        let terms: Vec<TermRow> = self.terms.iter().map(Term::row).collect();
        let is_cut = self.lacks_terms || self.table.is_cut;
        json!({ "terms": terms, "slots": self.table.rows, "is_cut": is_cut })
    }

    /// Makes the rows of all remaining slots, at the end of the run.
    pub(in crate::apps::replay) fn explain_all(&mut self) {
        self.explain_below(Slot(u64::MAX));
    }

    /// Replaces the proposals below `end` by rows, with those of the empty slots before them.
    pub(super) fn explain_below(&mut self, end: Slot) {
        while let Some(&proposed) = self.slots.keys().next()
            && proposed < end
        {
            let next = match self.table.rows.back() {
                Some(row) => row.last.next(),
                None => self.terms.front().map_or(proposed, |term| term.takeover.first),
            };
            // A damaged trace may leave a gap of billions.
            let first = next.0.max(proposed.0.saturating_sub(SLOTS_MAX));
            for slot in (first..=proposed.0).map(Slot) {
                let row =
                    SlotRow { violations: self.record_violations(slot), ..self.slot_row(slot) };
                let decisions = self.decisions(slot).into_iter();
                let decided: Vec<Content> = decisions.map(|it| it.content.clone()).collect();
                decided.iter().for_each(|content| self.messages.on_decision(content));
                self.table.push(row);
            }
            self.slots.remove(&proposed);
        }
    }

    /// Returns the proposals that have decided a slot. Paxos allows at most one.
    fn decisions(&self, slot: Slot) -> Vec<&Proposal> {
        let Some(history) = self.slots.get(&slot) else { return Vec::new() };
        let mut decisions = history.decisions();
        if decisions.is_empty() && slot < self.decided {
            // The traces lack the votes of a node that was started without recording.
            decisions.extend(history.proposals.last());
        }
        decisions
    }

    fn slot_row(&self, slot: Slot) -> SlotRow {
        let none = History::default();
        let proposals = &self.slots.get(&slot).unwrap_or(&none).proposals;
        let decisions = self.decisions(slot);
        let decision = decisions.last().copied();
        let first = proposals.first();
        let mut lines = Vec::new();
        if let Some(term) = self.skipped_in(slot, first) {
            let has_script = term.begin.script_line.is_some();
            let order =
                if has_script { "the script's skipSlots command" } else { "--leave-slot-empty" };
            let ballot = term.takeover.ballot;
            let node = ballot.node.0;
            lines.push(format!(
                "In ballot {ballot}, node {node} left this slot empty, as requested by {order}."
            ));
            if first.is_none() {
                lines.push("No later slot can be executed until this slot is filled.".to_owned());
            }
        } else if first.is_none() {
            lines.push("The recording contains no proposal for this slot.".to_owned());
        }
        let is_routine = |proposal: &&Proposal| {
            let is_adopted = self.term(proposal).is_some_and(|term| slot < term.takeover.end);
            !is_adopted && proposal.decided_step.is_some() && proposal.lost_by.is_empty()
        };
        let has_history = !lines.is_empty() || proposals.len() > 1;
        let routine = if has_history { None } else { decision.filter(is_routine) };
        for (at, proposal) in proposals.iter().enumerate() {
            let origin = self.origin(slot, proposal, at > 0);
            lines.push(format!("{origin} {}", votes(proposal, &decisions)));
            // Proposals of one value share their losses.
            let shares_loss =
                |it: &Proposal| it.content == proposal.content && !it.lost_by.is_empty();
            if !proposals[at + 1..].iter().any(shares_loss) {
                lines.extend(self.describe_loss(proposal));
            }
        }
        SlotRow {
            t: first.map(|proposal| proposal.step),
            first: slot,
            last: slot,
            value: decision.map(|proposal| command_label(&proposal.content.text)),
            ballot: decision.map(|proposal| proposal.ballot.to_string()),
            last_value: None,
            why: lines.join("\n"),
            violations: Vec::new(),
            routine_in: routine.map(|proposal| proposal.ballot),
            has_request: proposals.iter().any(|proposal| proposal.content.request.is_some()),
        }
    }

    /// Returns the term whose leader skipped this slot, given the slot's first proposal.
    /// A leader fills its slots in order, so only fault injection leaves a gap.
    fn skipped_in(&self, slot: Slot, first: Option<&Proposal>) -> Option<&Term> {
        let is_earlier = |term: &&Term| {
            let precedes =
                |it: &Proposal| term.takeover.ballot < it.ballot && term.begin.step <= it.step;
            term.takeover.end <= slot && first.is_none_or(precedes)
        };
        let mut earlier = self.terms.iter().filter(is_earlier);
        if let Some(term) = earlier.clone().find(|term| slot < term.proposed_end) {
            return Some(term);
        }
        // Phase 1 also fills the slots that a leader has skipped after its last proposal.
        let is_filled = slot < self.term(first?)?.takeover.end;
        if is_filled { earlier.next_back() } else { None }
    }

    /// Returns the term of a proposal. A node that has lost its promise may reuse a ballot.
    fn term(&self, proposal: &Proposal) -> Option<&Term> {
        let mut terms = self.terms.iter().filter(|term| term.takeover.ballot == proposal.ballot);
        terms.clone().rfind(|term| term.begin.step <= proposal.step).or_else(|| terms.next())
    }

    /// Says why a leader made this proposal.
    fn origin(&self, slot: Slot, proposal: &Proposal, is_later: bool) -> String {
        let ballot = proposal.ballot;
        let leader = format!("node {}", ballot.node.0);
        let value = self.messages.name(&proposal.content);
        let Some(term) = self.term(proposal) else {
            return format!("In ballot {ballot}, {leader} proposed {value}.");
        };
        let reporters =
            term.reporters(|vote| vote.slot == slot && Content::of(vote) == proposal.content);
        let all = promises(&term.takeover.promised_by);
        let nothing = match term.reporters(|vote| vote.slot == slot).is_empty() {
            true => format!("{all} reported no vote for this slot"),
            false => format!("{all} reported only a vote from a superseded ballot"),
        };
        let is_free = slot >= term.takeover.end;
        if is_free && is_later {
            format!("In ballot {ballot}, {leader} was free to propose {value}, because {nothing}.")
        } else if is_free {
            format!("In ballot {ballot}, {leader} proposed {value}.")
        } else if reporters.is_empty() && proposal.content.text == NOOP {
            format!(
                "In ballot {ballot}, {leader} filled the slot with {value}: {nothing}. An empty \
                 slot would block all later slots."
            )
        } else {
            let report =
                if reporters.is_empty() { "a promise".to_owned() } else { promises(&reporters) };
            format!(
                "In ballot {ballot}, {leader} had to propose {value} again: {report} reported a \
                 vote for it, so it might already have been decided."
            )
        }
    }
}

/// Says who voted for a proposal, and to what effect, given the decisions of its slot.
fn votes(proposal: &Proposal, decisions: &[&Proposal]) -> String {
    let voters: Vec<NodeId> = proposal.voters.iter().copied().collect();
    let names = narration::nodes(&voters);
    let voted = format!("{} voted for this value.", capital(&names));
    let follows = |it: &&Proposal| (it.era, it.ballot) < (proposal.era, proposal.ballot);
    let confirms = decisions.iter().any(|it| follows(it) && it.content == proposal.content);
    match decisions.iter().position(|it| std::ptr::eq(*it, proposal)) {
        Some(_) if proposal.decided_step.is_none() => {
            "This value was decided, but some of the votes were not recorded.".to_owned()
        }
        Some(0) => format!("{voted} That is a majority, so it was decided."),
        Some(_) => format!("{voted} That is a majority, so the slot was decided twice."),
        None if voters.is_empty() => "No node voted for this value.".to_owned(),
        None if confirms => voted,
        None => format!("Only {names} voted for this value. That is not a majority."),
    }
}

impl Term {
    /// Returns the nodes whose promises reported such a vote.
    fn reporters(&self, is_it: impl Fn(&Value) -> bool) -> Vec<NodeId> {
        let reports = self.reports.iter().filter(|(_, votes)| votes.iter().any(&is_it));
        reports.map(|(node, _)| *node).collect()
    }

    fn row(&self) -> TermRow {
        let takeover = &self.takeover;
        let voters = narration::nodes(&takeover.promised_by);
        let mut sentences =
            vec![format!("Node {} is elected by {voters}.", takeover.ballot.node.0)];
        let kept = takeover.kept();
        if !kept.is_empty() {
            sentences
                .push(format!("It adopts the reported votes for {}.", narration::slots(&kept)));
        }
        if !takeover.noops.is_empty() {
            sentences
                .push(format!("It fills {} with a {NOOP}.", narration::slots(&takeover.noops)));
        }
        let end = self.end.as_ref().map(|end| format!("\n{}", end.sentence)).unwrap_or_default();
        TermRow {
            t: self.begin.step,
            node: takeover.ballot.node,
            ballot: takeover.ballot.to_string(),
            from: time(self.begin),
            until: self.end.as_ref().map_or("the end".to_owned(), |end| time(end.when)),
            why: sentences.join(" ") + &end,
        }
    }
}

fn time(When { us, script_line, .. }: When) -> String {
    let line = script_line.map(|number| format!(", line {number}")).unwrap_or_default();
    format!("{:.3} s{line}", us as f64 / 1e6)
}
