//! Compares all archives with each other and with the logs, one page at a time. For trimmed slots,
//! the archive entries are the only remaining evidence of the decided values.
//!
//! At most one page of each archive is in memory, however long the archives are.

use std::collections::VecDeque;

use bytes::Bytes;

use super::Invariant;
use super::compare::{Book, Failed};
use super::configurations::Configurations;
use super::refuted::{Exhibit, Refuted, body, value};
use super::store_log::StoreLog;
use crate::paxos::{Command, Slot};
use crate::rsm::ArchiveError;
use crate::services::all::moderation::is_printed_form;
use crate::services::chat::Message;
use crate::services::table::ServiceSpec;

/// A client's acknowledgement of a message: the line and the slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Acknowledged {
    /// The slot in the acknowledgement.
    pub slot: Slot,
    /// The acknowledged line, as in an executed log or as printed by `chat`: `SLOT SENDER: text`.
    /// Blanks at the end of the line are ignored.
    pub line: String,
    /// The line number in the client's list, from 1.
    pub place: u64,
}

/// The acknowledged messages that the audit could neither find on a majority nor refute, by reason.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Unchecked {
    /// Messages on too few stores. Absent or replaced stores may have held the other copies.
    pub on_minority: u64,
    /// Messages that no audited store holds. Only absent or replaced stores may have held them.
    pub on_no_store: u64,
    /// Messages in history that retention has truncated.
    pub truncated: u64,
}

impl Unchecked {
    /// The number of these messages.
    #[must_use]
    pub fn total(self) -> u64 {
        self.on_minority + self.on_no_store + self.truncated
    }
}

const PAGE_BYTES: usize = 1 << 20;

/// Compares all archives with each other, with the logs, and with the acknowledgements, which are
/// sorted by slot. Returns the number of slots that have an entry, and the acknowledgements that
/// were not found on a majority.
pub(super) fn merge(
    service: &ServiceSpec,
    books: &[Book<'_>],
    configurations: &Configurations,
    acknowledged: &[Acknowledged],
) -> Result<(u64, Unchecked), Failed> {
    let cursors = books.iter().map(Cursor::new).collect();
    let mut merge = Merge {
        service,
        books,
        configurations,
        cursors,
        pending: acknowledged,
        unchecked: Unchecked::default(),
    };
    let mut entries = 0;
    while let Some(slot) = merge.next_slot()? {
        merge.check_acks(Some(slot), &[])?;
        let bodies = merge.take(slot)?;
        entries += 1;
        merge.check_acks(Some(slot.next()), &bodies)?;
    }
    merge.check_acks(None, &[])?;
    Ok((entries, merge.unchecked))
}

/// A reader that moves forward through one archive.
struct Cursor<'b, 'a> {
    book: &'b Book<'a>,
    page: VecDeque<(Slot, Bytes)>,
    /// The slot below which retention has cut the archive.
    first: Slot,
    next: Slot,
}

impl<'b, 'a> Cursor<'b, 'a> {
    fn new(book: &'b Book<'a>) -> Cursor<'b, 'a> {
        let first = book.first();
        Cursor { book, page: VecDeque::new(), first, next: first }
    }

    fn peek(&mut self) -> Result<Option<Slot>, ArchiveError> {
        if self.page.is_empty() && self.next < self.book.applied {
            let mut page = self.book.archive.page(self.next, PAGE_BYTES)?;
            page.retain(|(slot, _)| *slot < self.book.applied);
            self.next = page.last().map_or(self.book.applied, |(slot, _)| slot.next());
            self.page = page.into();
        }
        Ok(self.page.front().map(|(slot, _)| *slot))
    }

    fn take(&mut self, slot: Slot) -> Option<Bytes> {
        self.page.pop_front_if(|(front, _)| *front == slot).map(|(_, body)| body)
    }
}

struct Merge<'b, 'a> {
    service: &'b ServiceSpec,
    books: &'b [Book<'a>],
    configurations: &'b Configurations,
    cursors: Vec<Cursor<'b, 'a>>,
    /// The acknowledgements that are not checked yet, sorted by slot.
    pending: &'b [Acknowledged],
    unchecked: Unchecked,
}

impl Merge<'_, '_> {
    fn next_slot(&mut self) -> Result<Option<Slot>, ArchiveError> {
        let mut lowest = None;
        for cursor in &mut self.cursors {
            let slot = cursor.peek()?;
            lowest = [lowest, slot].into_iter().flatten().min();
        }
        Ok(lowest)
    }

    /// Takes the entries of a slot from all archives. Checks that all archives that reach this slot
    /// have the same entry, and that the logs agree.
    fn take(&mut self, slot: Slot) -> Result<Vec<Option<Bytes>>, Refuted> {
        let bodies: Vec<_> = self.cursors.iter_mut().map(|cursor| cursor.take(slot)).collect();
        let with = bodies.iter().position(Option::is_some).unwrap_or_default();
        let Some(one) = &bodies[with] else { return Ok(bodies) };
        for (at, book) in self.books.iter().enumerate() {
            let other = bodies[at].as_ref();
            if (self.cursors[at].first..book.applied).contains(&slot) && other != Some(one) {
                let why = format!("the archives of two stores disagree at slot {slot}");
                let exhibits = [with, at].map(|at| self.entry(at, slot, &bodies)).to_vec();
                return Err(Refuted { invariant: Invariant::R1, why, exhibits });
            }
            if let Some(command) = decided(&book.ledger, slot)
                && book.is_whole
                && request(command) != Some(one)
            {
                let why = format!(
                    "the archived entry in slot {slot} ({}) differs from the decided value, {}",
                    body(slot, one),
                    value(slot, command)
                );
                let mut exhibits = vec![self.entry(with, slot, &bodies)];
                exhibits.extend(book.ledger.decision(slot));
                return Err(Refuted { invariant: Invariant::R1, why, exhibits });
            }
        }
        Ok(bodies)
    }

    /// Checks that a majority holds each acknowledged line below `below`; `None` checks all
    /// remaining lines. `bodies` are the archive entries of the slot before `below`, if any.
    fn check_acks(&mut self, below: Option<Slot>, bodies: &[Option<Bytes>]) -> Result<(), Refuted> {
        while let Some((first, rest)) = self.pending.split_first()
            && below.is_none_or(|below| first.slot < below)
        {
            let holds_line = |(at, book): &(usize, &Book<'_>)| self.holds(*at, book, first, bodies);
            let holders = self.configurations.holders(first.slot);
            let books = self.books.iter().enumerate().filter(|(at, _)| holders.has(*at));
            let (on, others): (Vec<_>, Vec<_>) = books.partition(holds_line);
            // A replacement store may still be fetching a line that the lost store held.
            let lost = others.iter().filter(|(_, book)| {
                book.applied <= first.slot && first.slot < book.ledger.lost_below()
            });
            let (members, absent) = (holders.members as usize, holders.absent() as usize);
            if (on.len() + absent + lost.count()) * 2 <= members {
                return Err(self.missing(first, on.len(), bodies));
            }
            if on.len() * 2 <= members {
                if self.books.iter().enumerate().any(|book| holds_line(&book)) {
                    self.unchecked.on_minority += 1;
                } else {
                    self.unchecked.on_no_store += 1;
                }
            }
            self.pending = rest;
        }
        Ok(())
    }

    /// Whether a store holds an acknowledged line: in the archive, or in the log if unapplied.
    fn holds(
        &self,
        at: usize,
        book: &Book<'_>,
        ack: &Acknowledged,
        bodies: &[Option<Bytes>],
    ) -> bool {
        let held = match bodies.get(at) {
            Some(Some(body)) => (self.service.message_of_entry)(body),
            Some(None) | None if ack.slot < book.applied => None,
            Some(None) | None => {
                let vote = book.ledger.state().vote(ack.slot);
                vote.and_then(|vote| (self.service.message_of_command)(request(&vote.command)?))
            }
        };
        let ack = Message::read(ack.line.as_bytes()).map(|(_, message)| message);
        ack.zip(held).is_some_and(|(ack, held)| is_printed_form(&ack, &held))
    }

    fn missing(&self, ack: &Acknowledged, on: usize, bodies: &[Option<Bytes>]) -> Refuted {
        let Acknowledged { slot, line, place } = ack;
        let why = format!(
            "the acknowledged write \"{line}\" (line {place} of the acknowledgment list) was found \
             on {on} of {} members, which is not a majority",
            self.configurations.holders(*slot).members
        );
        let shown = |(at, book): (usize, &Book<'_>)| {
            if *slot < book.applied {
                return self.entry(at, *slot, bodies);
            }
            let vote = book.ledger.state().vote(*slot);
            let held = vote.map_or("nothing".to_owned(), |vote| value(*slot, &vote.command));
            book.ledger.remark(format!("the log has {held} in slot {slot}"))
        };
        let exhibits = self.books.iter().enumerate().map(shown).collect();
        Refuted { invariant: Invariant::Acknowledged, why, exhibits }
    }

    fn entry(&self, at: usize, slot: Slot, bodies: &[Option<Bytes>]) -> Exhibit {
        let held = bodies.get(at).and_then(Option::as_ref);
        let line = held.and_then(|it| (self.service.message_of_entry)(it)).map(|it| it.encode());
        let held = line.as_ref().or(held).map_or("no entry".to_owned(), |it| body(slot, it));
        let log = &self.books[at].ledger;
        log.remark(format!("the archive has {held} in slot {slot}"))
    }
}

/// The command that a log reports as decided in a slot, if it still holds the slot.
fn decided<'l>(log: &'l StoreLog<'_>, slot: Slot) -> Option<&'l Command> {
    let is_known = log.trimmed() <= slot && slot < log.mark();
    log.state().vote(slot).filter(|_| is_known).map(|vote| &vote.command)
}

fn request(command: &Command) -> Option<&Bytes> {
    command.request().map(|request| &request.body)
}
