//! Checks a trace: no message depends on an unsynced record, and all actions are in order.
//!
//! The replay holds only the synced state and the unsynced records, so its memory does not grow
//! with the length of the trace.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Display;

use crate::node::trace::{Line, Sent, Started, Written};
use crate::paxos::{Ballot, Chain, Claim, Ground, Incarnation, NodeId, Slot};
use crate::tools::audit::refuted;

/// A rule that every trace must satisfy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// Each message depends only on records that were synced before it was sent.
    PersistBeforeSend,
    /// Records are numbered without a gap, and no record is synced before it is written.
    Numbers,
    /// Slots are decided in order.
    Decisions,
    /// Slots are applied in order, and only after they are decided.
    Applications,
    /// A restarted node finds everything that was synced.
    Restarts,
}

impl Rule {
    /// All rules, in the order of the report.
    pub const ALL: [Rule; 5] = [
        Rule::PersistBeforeSend,
        Rule::Numbers,
        Rule::Decisions,
        Rule::Applications,
        Rule::Restarts,
    ];

    /// The short name of the rule.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Rule::PersistBeforeSend => "persist before send",
            Rule::Numbers => "record numbers",
            Rule::Decisions => "decisions",
            Rule::Applications => "applications",
            Rule::Restarts => "restarts",
        }
    }

    /// The rule as a sentence.
    #[must_use]
    pub fn sentence(self) -> &'static str {
        match self {
            Rule::PersistBeforeSend => "no message depends on an unsynced record",
            Rule::Numbers => "no record is skipped, or synced before it is written",
            Rule::Decisions => "slots are decided in order",
            Rule::Applications => "slots are applied in order, once decided",
            Rule::Restarts => "a restarted node recovers every synced record",
        }
    }
}

/// A violation of a rule in a trace.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {}: {why}", rule.name())]
pub struct Broken {
    /// The broken rule.
    pub rule: Rule,
    /// The number of the line that breaks the rule, from 1.
    pub line: u64,
    /// An explanation of the violation.
    pub why: String,
}

/// The numbers of trace lines that were checked, by kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Replayed {
    /// The number of lines.
    pub lines: u64,
    /// The number of starts of the node.
    pub starts: u64,
    /// The number of records.
    pub records: u64,
    /// The number of sent messages.
    pub sends: u64,
    /// The number of sent messages that depend on durable state.
    pub claims: u64,
    /// The number of decided slots.
    pub decided: u64,
    /// The number of applied slots.
    pub applied: u64,
}

/// A checker that takes a trace line by line.
#[derive(Clone, Debug, Default)]
pub struct Replay {
    replayed: Replayed,
    /// The state since the last start of the node; `None` before the first start.
    run: Option<NodeRun>,
}

/// The state of a node since its start.
#[derive(Clone, Debug)]
struct NodeRun {
    node: NodeId,
    incarnation: Incarnation,
    /// The state that results from the synced records.
    disk: DurableState,
    /// The records that were written but are not synced yet.
    waiting: VecDeque<Written>,
    recorded: u64,
    synced: u64,
    decided: Slot,
    applied: Slot,
}

/// The part of the durable state that messages can depend on.
#[derive(Clone, Debug, PartialEq, Eq)]
struct DurableState {
    promised: Option<Ballot>,
    chain: Option<Chain>,
    mark: Slot,
    commitments: u64,
    stores: BTreeMap<NodeId, Incarnation>,
}

type CheckResult = Result<(), (Rule, String)>;

impl Replay {
    /// Checks the next line.
    ///
    /// # Errors
    ///
    /// Returns the rule that the line breaks.
    pub fn take(&mut self, line: Line) -> Result<(), Broken> {
        self.replayed.lines += 1;
        let number = self.replayed.lines;
        self.step(line).map_err(|(rule, why)| Broken { rule, line: number, why })
    }

    /// The numbers of lines checked up to now.
    #[must_use]
    pub fn replayed(&self) -> Replayed {
        self.replayed
    }

    fn step(&mut self, line: Line) -> CheckResult {
        let Replay { replayed, run } = self;
        match (line, run) {
            (Line::Started(started), run) => {
                replayed.starts += 1;
                *run = Some(NodeRun::after(run.as_ref(), started)?);
                Ok(())
            }
            (Line::At(_) | Line::Lost(_), _) => Ok(()),
            (_, None) => {
                Err((Rule::Restarts, "the trace does not begin with a `started` line".to_owned()))
            }
            (Line::Recorded(number, written), Some(run)) => {
                replayed.records += 1;
                run.record(number, written)
            }
            (Line::Synced(records), Some(run)) => run.sync(records),
            (Line::Sent(sent), Some(run)) => {
                replayed.sends += 1;
                replayed.claims += u64::from(sent.claim.is_some());
                run.send(&sent)
            }
            (Line::Decided(slot), Some(run)) => {
                replayed.decided += 1;
                run.decide(slot)
            }
            (Line::Applied(slot), Some(run)) => {
                replayed.applied += 1;
                run.apply(slot)
            }
            (Line::Executed(first, end), Some(run)) => {
                replayed.decided += end.since(first);
                replayed.applied += end.since(first);
                run.execute(first, end)
            }
            (Line::Installed(below), Some(run)) => {
                run.decided = run.decided.max(below);
                run.applied = run.applied.max(below);
                Ok(())
            }
        }
    }
}

impl NodeRun {
    /// Starts a new run after a restart. Checks that the disk still has all synced records, unless
    /// the node has a new store. Records that were not synced may be present or missing.
    fn after(before: Option<&NodeRun>, started: Started) -> Result<NodeRun, (Rule, String)> {
        let run = NodeRun::of(started);
        let Some(before) = before else { return Ok(run) };
        if before.node != run.node {
            let (one, other) = (before.node.0, run.node.0);
            return Err((
                Rule::Restarts,
                format!("the trace of node {one} contains a `started` line for node {other}"),
            ));
        }
        let is_same = before.incarnation == run.incarnation;
        match before.disk.lost(&run.disk).filter(|_| is_same) {
            Some(lost) => {
                Err((Rule::Restarts, format!("the node lost durable state in a restart: {lost}")))
            }
            None => Ok(run),
        }
    }

    fn of(started: Started) -> NodeRun {
        let Started {
            node,
            incarnation,
            promised,
            chain,
            mark,
            pledges,
            incarnations,
            applied,
            ..
        } = started;
        let stores = incarnations.into_iter().collect();
        NodeRun {
            node,
            incarnation,
            disk: DurableState { promised, chain, mark, commitments: pledges, stores },
            waiting: VecDeque::new(),
            recorded: 0,
            synced: 0,
            // A snapshot may be ahead of the log and replaces the slots below it.
            decided: applied,
            applied,
        }
    }

    fn record(&mut self, number: u64, written: Written) -> CheckResult {
        if number != self.recorded {
            let why = format!(
                "a log record is out of sequence: expected record {}, found record {number}",
                self.recorded
            );
            return Err((Rule::Numbers, why));
        }
        self.recorded += 1;
        self.waiting.push_back(written);
        Ok(())
    }

    fn sync(&mut self, records: u64) -> CheckResult {
        if records < self.synced || records > self.recorded {
            let (recorded, synced) = (self.recorded, self.synced);
            let why = format!(
                "the trace reports {records} fsynced records, but the count must be between \
                 {synced} (already fsynced) and {recorded} (written so far)"
            );
            return Err((Rule::Numbers, why));
        }
        let arrived = self.waiting.drain(..(records - self.synced) as usize);
        arrived.for_each(|written| self.disk.take(written));
        self.synced = records;
        Ok(())
    }

    fn send(&self, sent: &Sent) -> CheckResult {
        match &sent.claim {
            Some(claim) if !claim.rests_on(&self.disk) => {
                let why = format!(
                    "the {} message to node {} was sent before the state that it depends on was \
                     durable: {}",
                    sent.kind,
                    sent.to.0,
                    self.disk.shortfall(claim)
                );
                Err((Rule::PersistBeforeSend, why))
            }
            Some(_) | None => Ok(()),
        }
    }

    fn decide(&mut self, slot: Slot) -> CheckResult {
        if slot != self.decided {
            let why =
                format!("slot {slot} was decided out of order; expected slot {}", self.decided);
            return Err((Rule::Decisions, why));
        }
        self.decided = slot.next();
        Ok(())
    }

    fn apply(&mut self, slot: Slot) -> CheckResult {
        if slot != self.applied {
            let why =
                format!("slot {slot} was applied out of order; expected slot {}", self.applied);
            return Err((Rule::Applications, why));
        }
        if slot >= self.decided {
            let why = format!("slot {slot} was applied before it was decided");
            return Err((Rule::Applications, why));
        }
        self.applied = slot.next();
        Ok(())
    }

    /// Decides and applies the slots `first..end` in turn; only the first can be out of order.
    fn execute(&mut self, first: Slot, end: Slot) -> CheckResult {
        if end <= first {
            return Err((
                Rule::Decisions,
                format!("the trace reports an empty range of executed slots at slot {first}"),
            ));
        }
        self.decide(first)?;
        self.apply(first)?;
        (self.decided, self.applied) = (end, end);
        Ok(())
    }
}

impl DurableState {
    fn take(&mut self, written: Written) {
        match written {
            Written::Promised(ballot) => {
                self.commitments += 1;
                self.promised = self.promised.max(Some(ballot));
            }
            Written::Accepted { ballot, after, first: _, end } => {
                self.commitments += 1;
                self.promised = self.promised.max(Some(ballot));
                let earlier = self.chain.filter(|it| it.ballot == ballot && it.end == after);
                let from = earlier.map_or(after, |chain| chain.from);
                self.chain = Some(Chain { ballot, from, end });
            }
            Written::Learned { first: _, end: mark } | Written::Decided(mark) => {
                self.mark = self.mark.max(mark);
            }
            Written::Incarnation(node, store)
            | Written::Heard(node, store, _)
            | Written::Moved(node, store) => self.record_store(node, store),
            Written::Testified(node, store) => {
                self.commitments += 1;
                self.record_store(node, store);
            }
            Written::Trimmed { below: _, mark, promised, chain, incarnations } => {
                self.mark = self.mark.max(mark);
                self.promised = self.promised.max(promised);
                self.chain = chain;
                incarnations.into_iter().for_each(|(node, store)| self.record_store(node, store));
            }
            Written::Standing { pledges, votes: _ } => self.commitments = pledges,
            Written::Members { at: _, promised } => {
                self.promised = self.promised.max(Some(promised));
            }
            Written::Imported { promised, chain, slots: _ } => {
                self.commitments += 1;
                self.promised = self.promised.max(promised);
                self.chain = chain;
            }
        }
    }

    fn record_store(&mut self, node: NodeId, store: Incarnation) {
        let known = self.stores.entry(node).or_insert(store);
        *known = store.max(*known);
    }

    /// Describes the state that a restarted node has lost, if any. After repaired damage, the
    /// decided mark may be lower and the chain of runs shorter. The number of commitments reveals
    /// any other loss.
    fn lost(&self, found: &DurableState) -> Option<String> {
        let voted_in = |disk: &DurableState| disk.chain.map(|chain| chain.ballot);
        let lost_store = |(node, store): (&NodeId, &Incarnation)| found.lacks_store(*node, *store);
        too_low("promised ballot", found.promised, self.promised)
            .or_else(|| too_low("ballot of the last vote", voted_in(found), voted_in(self)))
            .or_else(|| found.lacks_commitments(self.commitments))
            .or_else(|| self.stores.iter().find_map(lost_store))
    }

    /// Describes the first missing part of a claim that this state does not satisfy.
    fn shortfall(&self, claim: &Claim) -> String {
        too_low("promised ballot", self.promised, claim.promised)
            .or_else(|| too_low("first undecided slot", Some(self.mark), Some(claim.mark)))
            .or_else(|| self.lacks_commitments(claim.pledges))
            .or_else(|| claim.met.and_then(|(node, store)| self.lacks_store(node, store)))
            .unwrap_or_else(|| {
                let found = self.chain.map_or("none".to_owned(), refuted::chain);
                let needed = claim.voted.map_or("none".to_owned(), refuted::chain);
                format!("the range of accepted slots on disk is {found}; expected {needed}")
            })
    }

    fn lacks_commitments(&self, needed: u64) -> Option<String> {
        too_low("number of promises and votes", Some(self.commitments), Some(needed))
    }

    fn lacks_store(&self, node: NodeId, needed: Incarnation) -> Option<String> {
        let found = self.stores.get(&node).map(|store| store.0);
        too_low(&format!("store ID of node {}", node.0), found, Some(needed.0))
    }
}

impl Ground for DurableState {
    fn promised(&self) -> Option<Ballot> {
        self.promised
    }

    fn mark(&self) -> Slot {
        self.mark
    }

    fn chain(&self) -> Option<Chain> {
        self.chain
    }

    fn pledges(&self) -> u64 {
        self.commitments
    }

    fn incarnation(&self, node: NodeId) -> Option<Incarnation> {
        self.stores.get(&node).copied()
    }
}

/// Describes a value on disk if it is lower than needed.
fn too_low<T: Ord + Display>(what: &str, found: Option<T>, needed: Option<T>) -> Option<String> {
    let needed = needed?;
    let found = match found {
        Some(found) if found >= needed => return None,
        Some(found) => found.to_string(),
        None => "missing".to_owned(),
    };
    Some(format!("the {what} on disk is {found}; expected at least {needed}"))
}
