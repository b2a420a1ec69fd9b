//! The overview of a real run: which node led when, and why each slot holds its value.
//!
//! This file collects the facts from traces with texts. `losses` follows what power failures
//! destroy, `explain` puts the facts into words, `rows` folds like slots, and `outcome` sums up the
//! end. Other traces get no overview.

mod explain;
mod losses;
mod outcome;
mod rows;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::node::trace::Line;
use crate::node::trace::annotation::{Annotation, Details, RequestId, Value};
use crate::node::trace::wording::step_down_reason;
use crate::paxos::{Ballot, NodeId, Slot, Takeover};
use losses::{Loss, Losses};
use outcome::SentMessages;
pub(super) use outcome::{Ending, Finding};
use rows::SlotTable;

/// The number of terms that the overview keeps of a long run.
const TERMS_MAX: usize = 1000;

/// The number of slots whose history may still change, counted from the last. One `skipSlots` fits.
const SLOTS_MAX: u64 = 5000;

/// A moment of the run.
#[derive(Clone, Copy, Debug)]
pub(super) struct When {
    pub(super) step: u64,
    /// The time since the first step.
    pub(super) us: u64,
    /// The number of the last line that the master had begun.
    pub(super) script_line: Option<usize>,
}

#[derive(Debug, Default)]
pub(super) struct Overview {
    members: usize,
    terms: VecDeque<Term>,
    /// Whether the first terms are dropped.
    lacks_terms: bool,
    /// The votes in each promise, for the ballots that nobody has won yet.
    reports: BTreeMap<Ballot, Reports>,
    /// The slots that have no row yet.
    slots: BTreeMap<Slot, History>,
    losses: Losses,
    table: SlotTable,
    messages: SentMessages,
    /// The votes that each node has written but not synced.
    unsynced: BTreeMap<NodeId, Vec<Value>>,
    /// The end of the slots that some node knows to be decided.
    decided: Slot,
}

type Reports = BTreeMap<NodeId, Vec<Value>>;

/// The leadership of one ballot.
#[derive(Debug)]
struct Term {
    takeover: Takeover,
    /// The votes in the promises that the leader has counted.
    reports: Reports,
    begin: When,
    end: Option<End>,
    /// Whether the leader has stepped down or died. It may miss the end of its term for a while.
    is_known_over: bool,
    /// The slot after the leader's last proposal.
    proposed_end: Slot,
}

#[derive(Debug)]
struct End {
    when: When,
    sentence: String,
}

/// The content of a slot. The text alone does not identify a request: it is shortened, and a
/// client may send it twice.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Content {
    request: Option<RequestId>,
    text: String,
}

impl Content {
    fn of(value: &Value) -> Content {
        Content { request: value.request, text: value.text.clone() }
    }
}

/// What has happened in one slot.
#[derive(Debug, Default)]
struct History {
    /// The proposals in the order of their ballots. After a loss of fsynced data, ballots may
    /// repeat or go down, so later proposals follow the earlier ones.
    proposals: Vec<Proposal>,
    /// The content that each disk holds, or claims to hold.
    stored: BTreeMap<NodeId, Content>,
}

#[derive(Debug)]
struct Proposal {
    ballot: Ballot,
    content: Content,
    step: u64,
    /// The number of earlier power failures of disks that ignored fsync.
    era: usize,
    /// The nodes that have had the proposal on disk.
    voters: BTreeSet<NodeId>,
    /// The step in which the voters became a majority.
    decided_step: Option<u64>,
    /// The nodes whose disks have lost the value in a power failure.
    lost_by: BTreeSet<NodeId>,
    /// Set while no disk holds the value, because of a power failure.
    loss: Option<Loss>,
}

impl Overview {
    pub(super) fn new(members: usize) -> Overview {
        Overview { members, ..Overview::default() }
    }

    fn quorum(&self) -> usize {
        self.members / 2 + 1
    }

    /// Records that this line of the script sends a message, which a slot should hold in the end.
    pub(super) fn expect_message(&mut self, line: usize, request: RequestId, text: String) {
        self.messages.add(line, Content { request: Some(request), text });
    }

    pub(super) fn record_annotation(&mut self, when: When, node: NodeId, annotation: Annotation) {
        match annotation {
            Annotation::Takeover(takeover) => self.record_takeover(when, takeover),
            Annotation::StepDown(reason) => {
                let reason = step_down_reason(&reason);
                self.record_end(when, node, &format!("It steps down because {reason}."));
            }
            Annotation::DecidedBelow(end) => self.decided = self.decided.max(end),
            _ => {}
        }
    }

    fn record_takeover(&mut self, when: When, takeover: Takeover) {
        let ballot = takeover.ballot;
        for term in self.terms.iter_mut().filter(|term| term.takeover.ballot < ballot) {
            let sentence =
                format!("Later, node {} takes over with a higher ballot.", ballot.node.0);
            term.end.get_or_insert(End { when, sentence });
        }
        let mut reports = self.reports.remove(&ballot).unwrap_or_default();
        // A promise that came after the majority has had no effect.
        reports.retain(|node, _| takeover.promised_by.contains(node));
        self.reports = self.reports.split_off(&ballot);
        let proposed_end = takeover.end;
        let term =
            Term { takeover, reports, begin: when, end: None, is_known_over: false, proposed_end };
        self.terms.push_back(term);
        if self.terms.len() > TERMS_MAX {
            self.terms.pop_front();
            self.lacks_terms = true;
        }
    }

    pub(super) fn record_exit(&mut self, when: When, node: NodeId, sentence: String) {
        self.unsynced.remove(&node);
        // A time bomb may also go off in the campaign that has ended the term.
        if let Some(Term { takeover, end: Some(end), is_known_over: true, .. }) =
            self.terms.back_mut()
            && takeover.ballot.node == node
        {
            end.sentence += &format!(" {sentence}");
        }
        self.record_end(when, node, &sentence);
    }

    pub(super) fn record_line(
        &mut self,
        when: When,
        node: NodeId,
        line: &Line,
        details: Option<&Details>,
    ) {
        let values = details.and_then(|details| details.values.as_deref()).unwrap_or_default();
        match line {
            // An unsynced vote may have survived the crash.
            Line::Started(_) => self.count_votes(when, node, values),
            Line::Recorded(..) => {
                // A leader without peers sends no Accept.
                self.add_proposals(when, values);
                self.unsynced.entry(node).or_default().extend_from_slice(values);
            }
            Line::Synced(_) => {
                let votes = self.unsynced.remove(&node).unwrap_or_default();
                self.count_votes(when, node, &votes);
            }
            Line::Sent(sent) | Line::Lost(sent) => {
                let promised = sent.claim.as_ref().and_then(|claim| claim.promised);
                match (&*sent.kind, promised) {
                    ("Accept", _) => self.add_proposals(when, values),
                    ("Promise", Some(ballot)) if details.is_some_and(|it| it.values.is_some()) => {
                        let reports = self.reports.entry(ballot).or_default();
                        reports.entry(node).or_insert_with(|| values.to_vec());
                    }
                    _ => {}
                }
            }
            Line::Decided(slot) => self.decided = self.decided.max(slot.next()),
            Line::Executed(_, end) => self.decided = self.decided.max(*end),
            Line::Applied(_) | Line::Installed(_) | Line::At(_) => {}
        }
    }

    /// Records why a node stops leading, unless it does not lead.
    fn record_end(&mut self, when: When, node: NodeId, sentence: &str) {
        let last = self.terms.iter_mut().rfind(|term| term.takeover.ballot.node == node);
        let Some(term) = last.filter(|term| !term.is_known_over) else { return };
        term.is_known_over = true;
        match &mut term.end {
            Some(end) => {
                end.sentence = format!(
                    "{} For a while, node {} still believes that it is the leader. {sentence}",
                    end.sentence, node.0
                )
            }
            None => term.end = Some(End { when, sentence: sentence.to_owned() }),
        }
    }

    fn add_proposals(&mut self, when: When, values: &[Value]) {
        for value @ Value { slot, ballot, .. } in values {
            let Some(ballot) = *ballot else { continue };
            if self.table.rows.back().is_some_and(|row| *slot <= row.last) {
                continue;
            }
            let era = self.losses.era;
            let content = Content::of(value);
            let proposals = &mut self.slots.entry(*slot).or_default().proposals;
            if !proposals.iter().any(|it| it.ballot == ballot && it.content == content) {
                let at = proposals.partition_point(|it| (it.era, it.ballot) <= (era, ballot));
                let proposal = Proposal {
                    ballot,
                    content,
                    step: when.step,
                    era,
                    voters: BTreeSet::new(),
                    decided_step: None,
                    lost_by: BTreeSet::new(),
                    loss: None,
                };
                proposals.insert(at, proposal);
            }
            if let Some(term) = self.terms.iter_mut().rfind(|it| it.takeover.ballot == ballot) {
                term.proposed_end = term.proposed_end.max(slot.next());
            }
        }
        // A disk that ignores fsync may still lose any number of slots.
        if let Some(last) = values.last()
            && self.losses.ignoring_fsync.is_empty()
        {
            self.explain_below(Slot(last.slot.0.saturating_sub(SLOTS_MAX)));
        }
    }

    /// Records that a node's disk holds these votes and learned values.
    fn count_votes(&mut self, when: When, node: NodeId, votes: &[Value]) {
        let quorum = self.quorum();
        for vote in votes {
            let Some(history) = self.slots.get_mut(&vote.slot) else { continue };
            let content = Content::of(vote);
            for proposal in history.proposals.iter_mut().filter(|it| it.content == content) {
                if vote.ballot == Some(proposal.ballot) {
                    proposal.voters.insert(node);
                }
                if proposal.voters.len() >= quorum {
                    proposal.decided_step.get_or_insert(when.step);
                }
                // A running node or a client may have kept the value in memory.
                proposal.loss = None;
            }
            history.stored.insert(node, content);
        }
    }
}
