//! Checks a log record by record against the rules for acceptors.
//!
//! A trimmed log lacks the earlier records that are needed to check its first records. Later
//! records restore that state: an accepted run gives the end of the chain of runs, a decided mark
//! covers the decided slots, and a trim restates everything. Until then the reader counts the
//! records that it cannot check, and reports no violation.

use super::Invariant;
use super::refuted::{self, Refuted};
use super::store_log::StoreLog;
use crate::paxos::{Ballot, Chain, Incarnation, NodeId, Record, Run, Slot};

/// The state of a reader that moves forward through a log.
pub(super) struct Reader<'a> {
    pub(super) log: StoreLog<'a>,
    /// The slot below which values may be missing without any record of the loss.
    gone_below: Slot,
    /// Whether the whole acceptor state is known: the log is untrimmed, or a trim has restated it.
    pub(super) is_whole: bool,
    /// Whether the end of the chain of runs is known; its start may be unknown.
    knows_chain: bool,
    knows_mark: bool,
    /// The state before the current trim. Cleared once the trim has restated the store's status.
    pub(super) before_trim: Option<BeforeTrim>,
}

/// The state of a log before a trim.
#[derive(Clone, Copy, Debug)]
pub(super) struct BeforeTrim {
    pub(super) at: usize,
    pub(super) commitments: u64,
    pub(super) is_fit: bool,
    pub(super) was_whole: bool,
}

impl<'a> Reader<'a> {
    pub(super) fn new(log: StoreLog<'a>) -> Reader<'a> {
        let records = log.records();
        let is_whole = records.first().is_none_or(|(number, _)| *number == 0);
        let trims = records.iter().filter_map(|(_, record)| record.trimmed_below());
        let gone_below = if is_whole { Slot(0) } else { trims.max().unwrap_or_default() };
        let (knows_chain, knows_mark) = (is_whole, is_whole);
        Reader { log, gone_below, is_whole, knows_chain, knows_mark, before_trim: None }
    }

    pub(super) fn read(mut self) -> Result<StoreLog<'a>, Refuted> {
        for (at, (number, record)) in self.log.records().iter().enumerate() {
            self.check_restated(|before| self.log.records()[before.at].0 == *number)?;
            self.take(at, record)?;
        }
        self.check_restated(|_| false)?;
        if self.log.state.known() < self.log.mark() {
            self.log.lose_below(self.log.mark());
        }
        Ok(self.log)
    }

    fn take(&mut self, at: usize, record: &Record) -> Result<(), Refuted> {
        let before = self.log.state.mark();
        match record {
            Record::Promised(ballot) => self.promised(at, *ballot)?,
            Record::Accepted(run) => self.on_accepted(at, run)?,
            Record::Learned { first, commands } => {
                self.on_learned(at, *first, first.plus(commands.len() as u64))?;
            }
            Record::Decided(mark) => self.on_decided(at, *mark)?,
            Record::Incarnation { node, incarnation }
            | Record::Heard { node, incarnation, .. }
            | Record::Moved { node, incarnation, .. } => {
                self.check_incarnation(at, *node, *incarnation, "a record refers to")?;
            }
            Record::Testified { node, incarnation } => {
                self.check_incarnation(at, *node, *incarnation, "a record refers to")?;
                self.check_may_vote(at)?;
            }
            Record::Trimmed { below, mark, promised, chain, incarnations, first_record: _ } => {
                self.trimmed(at, (*below, *mark), *promised, *chain)?;
                self.check_restated_stores(at, incarnations)?;
            }
            Record::Standing { pledges, votes } => self.on_status(at, *pledges, *votes)?,
            // The record of repaired damage gives an upper bound for the lost slots.
            Record::Lost { below, .. } => {
                (self.is_whole, self.knows_chain, self.knows_mark) = (false, false, false);
                self.gone_below = self.gone_below.max(*below);
                self.log.lose_below(*below);
            }
            Record::Imported { promised, chain, accepted } => {
                let ballots = accepted.iter().map(|pvalue| pvalue.ballot);
                let highest = ballots.chain(chain.map(|chain| chain.ballot)).max();
                self.check_import(at, *promised, highest)?;
            }
            Record::Members { .. } => (),
        }
        self.log.read.records += 1;
        let state = std::mem::take(&mut self.log.state);
        self.log.state = state.then([record.clone()]);
        if matches!(record, Record::Imported { .. }) {
            self.log.lose_below(self.log.state.end());
        }
        self.check_no_gap(at, before)
    }

    fn promised(&mut self, at: usize, ballot: Ballot) -> Result<(), Refuted> {
        self.log.read.promises += 1;
        self.check_may_vote(at)?;
        self.check_promise(at, Some(ballot), Invariant::A1)
    }

    /// Checks that a ballot is not below the promise.
    pub(super) fn check_promise(
        &self,
        at: usize,
        to: Option<Ballot>,
        invariant: Invariant,
    ) -> Result<(), Refuted> {
        let Some(promised) = self.log.state.promised().filter(|it| Some(*it) > to) else {
            return Ok(());
        };
        let to = to.map_or("nothing".to_owned(), |ballot| format!("ballot {ballot}"));
        let what = if invariant == Invariant::A2 { "accepted" } else { "promised" };
        let why = format!(
            "the store {what} {to} although it had already promised the higher ballot {promised}"
        );
        let made = |record: &Record| record.promised() == Some(promised);
        self.refute(invariant, why, self.earlier(at, made), at)
    }

    fn on_accepted(&mut self, at: usize, run: &Run) -> Result<(), Refuted> {
        self.log.read.runs += 1;
        self.check_may_vote(at)?;
        self.check_promise(at, Some(run.ballot), Invariant::A2)?;
        let (state, after) = (&self.log.state, run.after);
        let chain = state.chain().filter(|chain| chain.ballot == run.ballot);
        let follows = chain.is_some_and(|chain| chain.end == after) || after <= state.mark();
        let is_sound = !run.commands.is_empty() && after <= run.first;
        let is_known = self.knows_chain && self.knows_mark;
        if !is_sound || (!follows && is_known) {
            let fault = batch_fault(run, chain, state.mark());
            let why = format!("a batch accepted in ballot {} {fault}", run.ballot);
            let last = |record: &Record| record.has_run();
            return self.refute(Invariant::Runs, why, self.earlier(at, last), at);
        }
        self.log.read.unfollowed += u64::from(!follows);
        self.knows_chain = true;
        Ok(())
    }

    fn on_learned(&mut self, at: usize, first: Slot, end: Slot) -> Result<(), Refuted> {
        let mark = self.log.state.mark();
        if self.knows_mark && first > mark {
            let why = format!(
                "this store recorded decided values with a gap: slots {mark}..{first} are missing"
            );
            let marked = |record: &Record| record.mark().is_some();
            return self.refute(Invariant::R2, why, self.earlier(at, marked), at);
        }
        // A decided value is learned again only after damage, which may have removed a vote too.
        if !self.knows_mark || first < mark {
            self.log.lose_below(end);
        }
        Ok(())
    }

    fn on_decided(&mut self, at: usize, mark: Slot) -> Result<(), Refuted> {
        self.knows_mark = true;
        self.check_mark(at, mark)
    }

    fn check_mark(&self, at: usize, to: Slot) -> Result<(), Refuted> {
        let mark = self.log.state.mark();
        if mark <= to {
            return Ok(());
        }
        let why = format!(
            "decided slots became undecided again: the first undecided slot moved back from \
             {mark} to {to}"
        );
        let made = |record: &Record| record.mark() == Some(mark);
        self.refute(Invariant::R4, why, self.earlier(at, made), at)
    }

    pub(super) fn check_incarnation(
        &self,
        at: usize,
        node: NodeId,
        incarnation: Incarnation,
        what: &str,
    ) -> Result<(), Refuted> {
        let Some(known) = self.log.state.incarnation(node).filter(|it| *it > incarnation) else {
            return Ok(());
        };
        let (id, older, newer) = (node.0, incarnation.0, known.0);
        let why = format!(
            "{what} store ID {older} for node {id}, but that store had already been replaced by \
             store {newer}"
        );
        let met = |record: &Record| record.names_store((node, known));
        self.refute(Invariant::Incarnations, why, self.earlier(at, met), at)
    }

    /// Checks that a trim restates the state before it, and drops only decided slots.
    fn trimmed(
        &mut self,
        at: usize,
        (below, mark): (Slot, Slot),
        promised: Option<Ballot>,
        chain: Option<Chain>,
    ) -> Result<(), Refuted> {
        self.log.read.trims += 1;
        self.check_promise(at, promised, Invariant::A1)?;
        self.check_mark(at, mark)?;
        let known = self.log.state.chain();
        if !self.restates(known, chain) {
            let words = |chain: Option<Chain>| chain.map_or("none".to_owned(), refuted::chain);
            let why = format!(
                "log compaction recorded the wrong range of accepted slots: found {}; expected {}",
                words(chain),
                words(known)
            );
            let last = |record: &Record| record.has_run();
            return self.refute(Invariant::A3, why, self.earlier(at, last), at);
        }
        if mark < below {
            let why = format!("log compaction dropped the undecided slots {mark}..{below}");
            return self.refute(Invariant::A3, why, None, at);
        }
        let state = &self.log.state;
        let (commitments, is_fit, was_whole) = (state.commitments(), state.is_fit(), self.is_whole);
        self.before_trim = Some(BeforeTrim { at, commitments, is_fit, was_whole });
        if !was_whole {
            self.gone_below = self.gone_below.max(mark);
        }
        (self.is_whole, self.knows_chain, self.knows_mark) = (true, true, true);
        Ok(())
    }

    fn restates(&self, known: Option<Chain>, restated: Option<Chain>) -> bool {
        match (known, restated) {
            _ if !self.knows_chain => {
                restated.map(|chain| chain.ballot) >= known.map(|chain| chain.ballot)
            }
            (None, None) => true,
            (None, Some(_)) | (Some(_), None) => false,
            (Some(known), Some(it)) => {
                let is_from = it.from == known.from || (!self.is_whole && it.from < known.from);
                is_from && (it.ballot, it.end) == (known.ballot, known.end)
            }
        }
    }

    /// Checks that every slot from `before` to the decided mark holds a value. Exempts slots that
    /// may have been damaged and then trimmed, since the node may still be fetching them.
    fn check_no_gap(&self, at: usize, before: Slot) -> Result<(), Refuted> {
        if !self.is_whole {
            return Ok(());
        }
        let state = &self.log.state;
        let mut next = before.max(state.trimmed()).max(self.gone_below);
        for (slot, _) in state.votes(next).take_while(|(slot, _)| *slot < state.mark()) {
            if slot > next {
                break;
            }
            next = slot.next();
        }
        if next >= state.mark() {
            return Ok(());
        }
        let why = format!(
            "slot {next} has no value, although all slots below {} are marked as decided",
            state.mark()
        );
        self.refute(Invariant::R2, why, None, at)
    }

    /// The last record before `at` that satisfies a condition.
    pub(super) fn earlier(&self, at: usize, is_such: impl Fn(&Record) -> bool) -> Option<usize> {
        self.log.records()[..at].iter().rposition(|(_, record)| is_such(record))
    }

    pub(super) fn refute(
        &self,
        invariant: Invariant,
        why: String,
        earlier: Option<usize>,
        at: usize,
    ) -> Result<(), Refuted> {
        let shown = earlier.into_iter().chain([at]);
        let exhibits = shown.map(|at| self.log.exhibit(at, None)).collect();
        Err(Refuted { invariant, why, exhibits })
    }
}

/// Describes what is wrong with a rejected run. `chain` holds the earlier runs of its ballot.
fn batch_fault(run: &Run, chain: Option<Chain>, mark: Slot) -> String {
    let Run { after, first, .. } = run;
    if run.commands.is_empty() {
        return "is empty".to_owned();
    }
    if after > first {
        return format!("starts at slot {first}, before the end of its predecessor (slot {after})");
    }
    match chain {
        Some(Chain { end, .. }) => {
            format!("continues from slot {after}, but the previous batch ends at slot {end}")
        }
        None => format!("skips the undecided slots {mark}..{after}"),
    }
}
