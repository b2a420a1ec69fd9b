//! Compares all logs slot by slot: which stores accepted which value in which ballot.
//!
//! Every recorded vote counts, even if a later vote replaced it, because a majority decides a slot
//! permanently. Trimmed logs and absent stores may have held further votes.

use std::collections::HashMap;

use super::Invariant;
use super::configurations::{Configuration, Configurations};
use super::refuted::{Exhibit, Refuted, value};
use super::store_log::StoreLog;
use crate::paxos::{Ballot, ClientId, Command, PValue, Record, RequestNumber, Slot};

/// The evidence for the slots below the highest decided mark.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Slots {
    /// The number of slots from the cluster's first slot up to the highest decided mark.
    pub decided: u64,
    /// The number of slots for which the records show a majority in one ballot.
    pub proved: u64,
    /// The number of slots without a recorded majority, where missing records could complete one.
    pub undecided: u64,
    /// The number of undecided slots that are trimmed from some log.
    pub trimmed: u64,
    /// The number of undecided slots whose votes may have been in a lost store or a damaged log.
    pub lost: u64,
    /// The number of undecided slots for which the store of some member is absent from the audit.
    pub absent: u64,
    /// The number of acceptances that were compared, counted once for each slot and record.
    pub votes: u64,
    /// The number of requests that were decided in slots that some log still holds.
    pub requests: u64,
}

/// Compares all logs slot by slot. `decided` is the highest decided mark of any log or archive.
pub(super) fn sweep(
    logs: &[&StoreLog<'_>],
    configurations: &Configurations,
    decided: Slot,
) -> Result<Slots, Refuted> {
    let mut spans = spans(logs);
    spans.sort_by_key(|span| span.first);
    // The lowest, so that no record is skipped if the stores disagree.
    let first_slot = logs.iter().map(|log| log.first_slot).min().unwrap_or_default();
    let found = Slots { decided: decided.since(first_slot), ..Slots::default() };
    let requests = HashMap::new();
    let mut sweep = Sweep { logs, configurations, decided, found, requests };
    let (mut slot, mut ahead, mut here) = (first_slot, spans.iter().peekable(), Vec::new());
    loop {
        while let Some(span) = ahead.next_if(|span| span.first <= slot) {
            here.push(span);
        }
        here.retain(|span: &&Span<'_>| slot < span.end());
        if !here.is_empty() {
            sweep.slot(slot, &here)?;
            slot = slot.next();
            continue;
        }
        let first = ahead.peek().map(|span| span.first);
        let next = first.unwrap_or(decided.max(slot));
        sweep.check_unrecorded(slot, next)?;
        if first.is_none() {
            return Ok(sweep.found);
        }
        slot = next;
    }
}

/// A contiguous range of slots in one record.
struct Span<'a> {
    /// The index of the log. The field `at` is the index of the record in that log.
    log: usize,
    at: usize,
    /// The ballot in which the values were accepted; `None` if they were learned.
    ballot: Option<Ballot>,
    /// Whether the values count as votes. Values imported with a ballot below the promise do not.
    is_vote: bool,
    first: Slot,
    commands: &'a [Command],
}

impl Span<'_> {
    fn end(&self) -> Slot {
        self.first.plus(self.commands.len() as u64)
    }

    fn command(&self, slot: Slot) -> &Command {
        &self.commands[slot.since(self.first) as usize]
    }
}

fn spans<'a>(logs: &[&StoreLog<'a>]) -> Vec<Span<'a>> {
    let mut spans = Vec::new();
    for (log, its) in logs.iter().enumerate() {
        for (at, (_, record)) in its.records().iter().enumerate() {
            match record {
                Record::Accepted(run) => {
                    let (ballot, commands) = (Some(run.ballot), run.commands.as_slice());
                    let (is_vote, first) = (true, run.first);
                    spans.push(Span { log, at, ballot, is_vote, first, commands });
                }
                Record::Learned { first, commands } => {
                    let (ballot, is_vote, first) = (None, false, *first);
                    spans.push(Span { log, at, ballot, is_vote, first, commands });
                }
                Record::Imported { promised, accepted, .. } => {
                    spans.extend(accepted.iter().map(|PValue { ballot, slot, command }| {
                        let (ballot, first) = (Some(*ballot), *slot);
                        let commands = std::slice::from_ref(command);
                        Span { log, at, ballot, is_vote: ballot >= *promised, first, commands }
                    }));
                }
                _ => (),
            }
        }
    }
    spans
}

/// The value of one ballot in a slot, and the stores that accepted it.
struct Tally<'p> {
    ballot: Ballot,
    command: &'p Command,
    /// A bit mask of the logs that accepted the value.
    voters: u64,
    first: &'p Span<'p>,
}

struct Sweep<'l, 'a> {
    logs: &'l [&'l StoreLog<'a>],
    configurations: &'l Configurations,
    decided: Slot,
    found: Slots,
    /// The slot in which each request was decided.
    requests: HashMap<(ClientId, RequestNumber), Slot>,
}

impl<'l> Sweep<'l, '_> {
    /// Checks a slot that at least one record mentions.
    fn slot(&mut self, slot: Slot, here: &[&Span<'_>]) -> Result<(), Refuted> {
        let tallies = self.tally(slot, here)?;
        let decided = self.value(slot)?;
        self.check_chosen_value(slot, here, &tallies, decided)?;
        if slot < self.decided {
            let command = decided.map(|(_, command)| command);
            let configuration = self.configurations.of(slot);
            let votes = tallies.iter().filter(|it| configuration.is_own(it.ballot));
            let votes = votes.filter(|it| command.is_none_or(|command| command == it.command));
            let masks: Vec<u64> = votes.map(|tally| tally.voters).collect();
            self.check_majority(slot, &masks, here, 1)?;
            if let Some((log, command)) = decided
                && let Some(request) = command.request()
            {
                self.check_decided_once(slot, log, (request.client, request.number))?;
            }
        }
        Ok(())
    }

    /// Checks slots that no record mentions.
    fn check_unrecorded(&mut self, from: Slot, to: Slot) -> Result<(), Refuted> {
        let mut slot = from;
        let to = to.min(self.decided);
        while slot < to {
            let ends = self.logs.iter().flat_map(|it| [it.trimmed(), it.unknown_below()]);
            let ends = ends.chain(self.configurations.changes());
            let next = ends.filter(|end| *end > slot).chain([to]).min().unwrap_or(to);
            self.check_majority(slot, &[], &[], next.since(slot))?;
            slot = next;
        }
        Ok(())
    }

    /// Groups the votes for a slot by ballot, and checks that each ballot has one value (A4).
    fn tally<'p>(&mut self, slot: Slot, here: &[&'p Span<'p>]) -> Result<Vec<Tally<'p>>, Refuted> {
        let mut tallies: Vec<Tally<'p>> = Vec::new();
        for span in here {
            let Some(ballot) = span.ballot else { continue };
            let (command, voter) = (span.command(slot), u64::from(span.is_vote) << span.log);
            self.found.votes += u64::from(span.is_vote);
            match tallies.iter_mut().find(|tally| tally.ballot == ballot) {
                None => tallies.push(Tally { ballot, command, voters: voter, first: span }),
                Some(tally) if tally.command == command => tally.voters |= voter,
                Some(tally) => {
                    let why =
                        format!("ballot {ballot} proposed two different values in slot {slot}");
                    let exhibits = vec![self.exhibit(tally.first, slot), self.exhibit(span, slot)];
                    return Err(Refuted { invariant: Invariant::A4, why, exhibits });
                }
            }
        }
        tallies.sort_by_key(|tally| tally.ballot);
        Ok(tallies)
    }

    /// Returns the decided value of a slot and the first log with it. Checks that logs agree (R1).
    fn value(&self, slot: Slot) -> Result<Option<(usize, &'l Command)>, Refuted> {
        let mut first: Option<(usize, &Command)> = None;
        for (at, log) in self.logs.iter().enumerate() {
            if slot < log.trimmed() || log.mark() <= slot {
                continue;
            }
            let Some(vote) = log.state().vote(slot) else { continue };
            let Some((one, command)) = first else {
                first = Some((at, &vote.command));
                continue;
            };
            if *command != vote.command {
                let why = format!(
                    "slot {slot} was decided with two different values: the first is {}; \
                     the second is {}",
                    value(slot, command),
                    value(slot, &vote.command)
                );
                let exhibits = [one, at].map(|at| self.logs[at].decision(slot)).concat();
                return Err(Refuted { invariant: Invariant::R1, why, exhibits });
            }
        }
        Ok(first)
    }

    /// Checks that a majority's value equals the decided value (R1) and all later votes (A5).
    fn check_chosen_value(
        &self,
        slot: Slot,
        here: &[&Span<'_>],
        tallies: &[Tally<'_>],
        decided: Option<(usize, &Command)>,
    ) -> Result<(), Refuted> {
        let configuration = self.configurations.of(slot);
        let decides = |it: &Tally<'_>| {
            configuration.is_own(it.ballot) && configuration.is_majority(it.voters)
        };
        let Some(bound) = tallies.iter().position(decides) else { return Ok(()) };
        let Tally { ballot, command, .. } = &tallies[bound];
        let what = value(slot, command);
        let votes = |ballot: Ballot| here.iter().filter(move |it| it.ballot == Some(ballot));
        let mut exhibits: Vec<Exhibit> =
            votes(*ballot).map(|span| self.exhibit(span, slot)).collect();
        if let Some(later) = tallies[bound..].iter().find(|later| later.command != *command) {
            let (other, has) = (later.ballot, value(slot, later.command));
            let why = format!(
                "a majority accepted {what} in slot {slot} with ballot {ballot}, but the later \
                 ballot {other} proposed {has}"
            );
            exhibits.push(self.exhibit(later.first, slot));
            return Err(Refuted { invariant: Invariant::A5, why, exhibits });
        }
        match decided {
            Some((log, other)) if other != *command => {
                let why = format!(
                    "a majority accepted {what} in slot {slot} with ballot {ballot}, but the \
                     decided value is {}",
                    value(slot, other)
                );
                exhibits.extend(self.logs[log].decision(slot));
                Err(Refuted { invariant: Invariant::R1, why, exhibits })
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Checks that a majority accepted these slots, or could have done so in missing records.
    /// `votes` has a bit mask of voters for each ballot that may have decided the slots.
    fn check_majority(
        &mut self,
        slot: Slot,
        votes: &[u64],
        here: &[&Span<'_>],
        slots: u64,
    ) -> Result<(), Refuted> {
        let (mut trimmed, mut unknown) = (0_u64, 0_u64);
        for (at, log) in self.logs.iter().enumerate() {
            trimmed |= u64::from(slot < log.trimmed()) << at;
            unknown |= u64::from(slot < log.unknown_below()) << at;
        }
        let configuration: &Configuration = self.configurations.of(slot);
        let (members, absent) = (configuration.members, configuration.absent());
        if votes.iter().any(|voters| configuration.is_majority(*voters)) {
            self.found.proved += slots;
            return Ok(());
        }
        let possible = votes.iter().map(|voters| voters | unknown).chain([unknown]);
        let most =
            possible.map(|voters| configuration.count(voters) + absent).max().unwrap_or(absent);
        if most * 2 > members || !configuration.is_known() {
            self.found.undecided += slots;
            self.found.trimmed += if trimmed == 0 { 0 } else { slots };
            self.found.lost += if unknown == trimmed { 0 } else { slots };
            self.found.absent += if absent == 0 { 0 } else { slots };
            return Ok(());
        }
        let best = votes.iter().map(|voters| voters.count_ones()).max().unwrap_or(0);
        let why = format!(
            "slot {slot} is marked as decided, but only {best} of {members} members accepted its \
             value in the same ballot. That is not a majority, even if every missing record is \
             counted as a vote"
        );
        let claims = self.logs.iter().find(|it| it.mark() > slot).map(|it| it.decision(slot));
        let accepted = here.iter().filter(|span| span.ballot.is_some());
        let mut exhibits: Vec<Exhibit> = accepted.map(|span| self.exhibit(span, slot)).collect();
        for claim in claims.unwrap_or_default() {
            if !exhibits.contains(&claim) {
                exhibits.push(claim);
            }
        }
        Err(Refuted { invariant: Invariant::Majority, why, exhibits })
    }

    fn check_decided_once(
        &mut self,
        slot: Slot,
        log: usize,
        request: (ClientId, RequestNumber),
    ) -> Result<(), Refuted> {
        self.found.requests += 1;
        let Some(first) = self.requests.insert(request, slot) else { return Ok(()) };
        let (client, number) = request;
        let why = format!(
            "request {number} from client {client} was decided twice, in slots {first} and {slot}"
        );
        let holds = |it: &&&StoreLog<'_>| it.trimmed() <= first && first < it.mark();
        let one = self.logs.iter().find(holds).map(|it| it.decision(first));
        let exhibits = [one.unwrap_or_default(), self.logs[log].decision(slot)].concat();
        Err(Refuted { invariant: Invariant::Once, why, exhibits })
    }

    fn exhibit(&self, span: &Span<'_>, slot: Slot) -> Exhibit {
        self.logs[span.log].exhibit(span.at, Some(slot))
    }
}
