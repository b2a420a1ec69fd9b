//! The disk of a running node, as far as its trace shows it.
//!
//! A trace names the slots of each record, but their values only if it has texts.

use std::collections::BTreeMap;
use std::mem;

use super::moment::{Cell, Contents};
use crate::node::trace::annotation::Value;
use crate::node::trace::wording::command_label;
use crate::node::trace::{Started, Written};
use crate::paxos::{AcceptorState, Ballot, Incarnation, Slot};

/// The maximum number of slots that the page shows, counted from the end of the log.
pub(super) const SLOTS_SHOWN: u64 = 40;

/// Returns the last `SLOTS_SHOWN` slots of a range. A damaged trace may name billions.
fn shown(first: Slot, end: Slot) -> impl Iterator<Item = Slot> {
    (first.0.max(end.0.saturating_sub(SLOTS_SHOWN))..end.0).map(Slot)
}

/// The synced contents of a disk, and its unsynced records.
#[derive(Debug, Default)]
pub(super) struct TracedDisk {
    store: Option<Incarnation>,
    marks: Marks,
    cells: BTreeMap<Slot, Option<Ballot>>,
    /// The annotated texts of these cells and of the unsynced ones.
    texts: BTreeMap<(Slot, Option<Ballot>), String>,
    /// The unsynced records.
    waiting: Vec<Written>,
    /// The marks after these records, and the slots that they change.
    next: Marks,
    changed: Vec<(Slot, Option<Ballot>)>,
    /// Whether the page has received the unsynced records; and the marks last sent to the page.
    is_shown: bool,
    shown: Marks,
    /// Whether a narrated record has come since the page last received the unsynced ones.
    has_unshown: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Marks {
    promised: Option<Ballot>,
    mark: Slot,
    trimmed: Slot,
}

/// Whether the page describes this record: a promise, a vote, or a learned value.
pub(super) fn is_narrated(written: &Written) -> bool {
    matches!(
        written,
        Written::Promised(_)
            | Written::Accepted { .. }
            | Written::Learned { .. }
            | Written::Imported { .. }
    )
}

impl TracedDisk {
    /// Adds an unsynced record.
    pub(super) fn record(&mut self, written: &Written) {
        self.changed.extend(self.next.apply(&self.cells, written));
        self.waiting.push(written.clone());
        self.has_unshown |= is_narrated(written);
    }

    /// Adds the texts of a record.
    pub(super) fn add_texts(&mut self, values: &[Value]) {
        self.texts.extend(values.iter().map(|it| ((it.slot, it.ballot), command_label(&it.text))));
    }

    /// Replaces the contents with those of a log that was read while the node was down.
    pub(super) fn replace(&mut self, log: &AcceptorState, votes: &[Value]) {
        let marks = Marks { promised: log.promised(), mark: log.mark(), trimmed: log.trimmed() };
        let store = self.store;
        *self = TracedDisk { store, marks, next: marks, shown: marks, ..TracedDisk::default() };
        self.add_found(votes);
    }

    fn add_found(&mut self, values: &[Value]) {
        self.add_texts(values);
        self.cells.extend(values.iter().map(|it| (it.slot, it.ballot)));
    }

    /// Whether some unsynced record must still be sent to the page.
    pub(super) fn has_unshown(&self) -> bool {
        self.has_unshown
    }

    /// Returns the unsynced changes and records for the page, unless it has all of them.
    pub(super) fn show(&mut self) -> Option<(Contents, &[Written])> {
        if !self.has_unshown() {
            return None;
        }
        self.has_unshown = false;
        (self.is_shown, self.shown) = (true, self.next);
        Some((self.describe(self.next, self.changed.iter().copied()), &self.waiting))
    }

    /// Marks all records as synced.
    pub(super) fn sync(&mut self) {
        self.marks = self.next;
        self.cells.extend(self.changed.drain(..));
        self.cells = self.cells.split_off(&self.marks.trimmed);
        while self.cells.len() as u64 > 2 * SLOTS_SHOWN {
            self.cells.pop_first();
        }
        if let Some((first, _)) = self.cells.first_key_value() {
            self.texts = self.texts.split_off(&(*first, None));
        }
        self.waiting.clear();
        self.is_shown = false;
        self.has_unshown = false;
    }

    /// Returns the synced marks if they have changed since they were last sent to the page.
    pub(super) fn show_marks(&mut self) -> Option<Contents> {
        let is_new = !self.is_shown && self.marks != self.shown;
        is_new.then(|| {
            self.shown = self.marks;
            self.describe(self.marks, [])
        })
    }

    /// Records a restart. `found` has the last votes in the recovered log, if the trace has texts.
    pub(super) fn restart(&mut self, started: &Started, found: Option<&[Value]>) {
        let Started { incarnation, promised, chain, mark, .. } = *started;
        let waiting = mem::take(&mut self.waiting);
        if self.store == Some(incarnation) {
            let is_recovered = |ballot: Option<Ballot>, end: Slot| {
                let voted = ballot.zip(chain);
                end <= mark
                    || voted.is_some_and(|(ballot, it)| (it.ballot, it.end) >= (ballot, end))
            };
            let has_survived = |written: &&Written| match **written {
                Written::Accepted { ballot, end, .. } => is_recovered(Some(ballot), end),
                Written::Learned { end, .. } => is_recovered(None, end),
                _ => true,
            };
            for written in waiting.iter().filter(has_survived) {
                let changed = self.marks.apply(&self.cells, written);
                self.cells.extend(changed);
            }
            // A disk may also have lost data that it had confirmed.
            self.cells.retain(|slot, ballot| found.is_none() && is_recovered(*ballot, slot.next()));
        } else {
            // The trace does not name the ballots of older slots.
            let known = shown(Slot(0), mark).map(|slot| (slot, None));
            let voted = chain.into_iter().flat_map(|chain| shown(chain.from.max(mark), chain.end));
            let voted = voted.map(|slot| (slot, chain.map(|chain| chain.ballot)));
            let cells = known.chain(voted).collect();
            *self = TracedDisk { store: Some(incarnation), cells, ..TracedDisk::default() };
        }
        (self.marks.promised, self.marks.mark) = (promised, mark);
        self.cells = self.cells.split_off(&self.marks.trimmed);
        (self.next, self.shown) = (self.marks, self.marks);
        (self.changed, self.is_shown) = (Vec::new(), false);
        self.has_unshown = false;
        self.add_found(found.unwrap_or_default());
    }

    /// Returns the disk's marks and its last slots.
    pub(super) fn contents(&self) -> Contents {
        let end = self.cells.last_key_value().map_or(0, |(slot, _)| slot.0 + 1);
        let cells = self.cells.range(Slot(end.saturating_sub(SLOTS_SHOWN))..);
        self.describe(self.marks, cells.map(|(slot, ballot)| (*slot, *ballot)))
    }

    /// Whether the page has been sent the unsynced records.
    pub(super) fn is_shown(&self) -> bool {
        self.is_shown
    }

    /// Returns the unsynced changes, if the page has been sent them.
    pub(super) fn writing(&self) -> Option<Contents> {
        self.is_shown.then(|| self.describe(self.next, self.changed.iter().copied()))
    }

    /// Returns the highest ballot that the node has promised, perhaps not yet on its disk.
    pub(super) fn promised(&self) -> Option<Ballot> {
        self.next.promised
    }

    fn describe(
        &self,
        marks: Marks,
        cells: impl IntoIterator<Item = (Slot, Option<Ballot>)>,
    ) -> Contents {
        let name = |ballot: Option<Ballot>| ballot.as_ref().map(Ballot::to_string);
        let cell = |(slot, ballot)| {
            Cell(slot, name(ballot), self.texts.get(&(slot, ballot)).cloned().unwrap_or_default())
        };
        let cells = cells.into_iter().map(cell).collect();
        Contents { promised: name(marks.promised), mark: marks.mark, trimmed: marks.trimmed, cells }
    }
}

impl Marks {
    /// Applies a record, and returns the slots that it changes, like `AcceptorState`.
    fn apply(
        &mut self,
        held: &BTreeMap<Slot, Option<Ballot>>,
        written: &Written,
    ) -> Vec<(Slot, Option<Ballot>)> {
        match written {
            Written::Promised(ballot) => self.promised = self.promised.max(Some(*ballot)),
            Written::Accepted { ballot, first, end, .. } => {
                self.promised = self.promised.max(Some(*ballot));
                return shown(self.mark.max(*first), *end).map(|it| (it, Some(*ballot))).collect();
            }
            Written::Learned { first, end } => {
                let is_new = |slot: &Slot| *slot >= self.mark || !held.contains_key(slot);
                let cells = shown(*first, *end).filter(is_new).map(|slot| (slot, None)).collect();
                self.mark = self.mark.max(*end);
                return cells;
            }
            Written::Decided(mark) => self.mark = self.mark.max(*mark),
            Written::Members { promised, .. } => {
                self.promised = self.promised.max(Some(*promised));
            }
            Written::Trimmed { below, mark, promised, .. } => {
                self.trimmed = self.trimmed.max(*below);
                self.mark = self.mark.max(*mark);
                self.promised = self.promised.max(*promised);
            }
            Written::Imported { promised, chain, .. } => {
                self.promised = self.promised.max(*promised);
                let voted = chain.map(|chain| (chain.from.max(self.mark), chain.end, chain.ballot));
                let cells =
                    |(first, end, ballot)| shown(first, end).map(move |it| (it, Some(ballot)));
                return voted.into_iter().flat_map(cells).collect();
            }
            _ => {}
        }
        Vec::new()
    }
}
