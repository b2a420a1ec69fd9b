//! Simulated readers of topics, which come and go, and the checks of their answers.
//!
//! - *No silent gap*: a reader that has missed a cut change is refused. Any other reader gets each
//!   event and the last deletion of each topic.
//! - *No false gap*: a reader that has missed nothing is not refused, and a whole topic does not
//!   count as truncated.
//! - *Old values*: nobody gets a deleted event or an expired value, and a reader without a position
//!   gets no replaced value. Any other reader gets a value that was just replaced.
//! - *Kinds*: a read of keys skips exactly the event topics.
//!
//! The readers ask the reference state, whose hash each node must have after any fault.

use std::collections::BTreeSet;

use fastrand::Rng;

use super::model::{Model, Topic};
use crate::paxos::Slot;
use crate::rsm::{Archive, StateMachine};
use crate::services::all::topics::{Answer, Change, Cursor, Event, Page, Query, Selection};
use crate::sim::checks::divergence::Reference;
use crate::wire::codec;

/// The topics of the readers.
const SELECTIONS: [&str; 7] =
    ["register", "work.*", "rare.0", "rare.1,never", "rare.*,register", "key.*", "*"];

/// The number of readers of each selection. Each stays away four times as long as the one before.
const ABSENCES: usize = 4;

#[derive(Debug, Default)]
pub(super) struct Readers {
    /// The position of each reader; `None` for one that has not begun.
    positions: [[Option<Slot>; ABSENCES]; SELECTIONS.len()],
    /// The first slot of the history at the last step.
    first: Slot,
    /// The kinds of answers that readers have had.
    pub(super) outcomes: BTreeSet<&'static str>,
}

/// A state of the service, with the model of the same slot.
pub(super) struct View<'a> {
    machine: &'a dyn StateMachine,
    archive: &'a Archive,
    model: &'a Model,
    /// Whether the node's clock is past the expiry of all replaced values. Otherwise, it is before
    /// all writes. Faults move log time at will, so unit tests check the times in between.
    is_late: bool,
}

impl Readers {
    /// Lets a random reader go on, or begin anew.
    pub(super) fn step(&mut self, view: &View<'_>, rng: &mut Rng) {
        if self.first != view.archive.first() {
            self.first = view.archive.first();
            view.check_edges_of_losses();
        }
        let selected = rng.usize(..SELECTIONS.len());
        let absence = (0..ABSENCES - 1).take_while(|_| rng.u8(..4) == 0).count();
        let topics = Selection(SELECTIONS[selected].split(',').map(str::to_owned).collect());
        let limit = rng.u32(1..20);
        let position = &mut self.positions[selected][absence];
        let outcomes = &mut self.outcomes;
        *position = match (*position, rng.u8(..16)) {
            (None, 0..4) => {
                view.check_values(&topics);
                Some(view.check_last_events(&topics))
            }
            (None, 4..8) => {
                let from = view.check_newest(&topics, limit);
                view.check_read(&topics, Cursor::new_reader(Some(from)), limit, outcomes)
            }
            (None, _) => view.check_read(&topics, Cursor::new_reader(None), limit, outcomes),
            (Some(_), 0) => None,
            (Some(from), _) => {
                view.check_subscription(from);
                view.check_read(&topics, Cursor::at(from), limit, outcomes)
            }
        };
    }
}

impl<'a> View<'a> {
    /// Also sets the clock of the machine, which is no part of its state.
    pub(super) fn new(reference: &'a Reference, model: &'a Model, is_late: bool) -> View<'a> {
        reference.machine().set_clock(if is_late { u64::MAX } else { 0 });
        View { machine: reference.machine(), archive: reference.archive(), model, is_late }
    }

    /// Checks that a new reader gets all readable events of each topic.
    pub(super) fn check_all(&self) {
        self.check_edges_of_losses();
        for name in self.model.names() {
            let topics = Selection(vec![name.clone()]);
            let mut cursor = Cursor::new_reader(None);
            while let Some(next) = self.check_read(&topics, cursor, 7, &mut BTreeSet::new())
                && cursor.from != Some(next)
            {
                cursor = Cursor::at(next);
            }
        }
    }

    /// Checks the positions just before and after the last change that each topic has lost. Random
    /// readers seldom stand there.
    fn check_edges_of_losses(&self) {
        for name in self.model.names() {
            let topics = Selection(vec![name.clone()]);
            let topic = self.model.select(&topics)[0];
            let lost = topic.lost(self.archive.first()).last();
            let edges = lost.into_iter().chain(topic.deletions.last());
            for from in edges.flat_map(|slot| [*slot, slot.next()]) {
                self.check_read(&topics, Cursor::at(from), 1, &mut BTreeSet::new());
            }
        }
    }

    /// Checks one page, and returns the next position; `None` if the reader is told of a gap.
    fn check_read(
        &self,
        topics: &Selection,
        cursor: Cursor,
        limit: u32,
        outcomes: &mut BTreeSet<&'static str>,
    ) -> Option<Slot> {
        let first = self.archive.first();
        let from = cursor.from.unwrap_or_default();
        let selected = self.model.select(topics);
        let is_new = cursor.known_loss > from;
        let has_missed = !is_new && selected.iter().any(|topic| topic.is_missed_from(from, first));
        let what = || {
            let topics = &topics.0;
            format!("topics {topics:?} from slot {from} (retained history starts at slot {first})")
        };
        let Answer::Page(page) = self.ask(&Query::Read { topics: topics.clone(), cursor, limit })
        else {
            assert!(
                has_missed,
                "invariant `no false gap` violated: the read of {} was rejected although the \
                 reader had missed nothing",
                what()
            );
            outcomes.insert("gone");
            return None;
        };
        assert!(
            !has_missed,
            "invariant `no silent gap` violated: the read of {} succeeded although the reader had \
             missed truncated history",
            what()
        );
        let Page { changes, next, is_truncated, .. } = &page;
        let has_lost = selected.iter().any(|topic| !topic.lost(first).is_empty());
        assert!(
            *is_truncated || !has_lost,
            "invariant `no silent gap` violated: the read of {} was wrongly reported as complete",
            what()
        );
        assert!(
            has_lost || !is_truncated,
            "invariant `no false gap` violated: the read of {} was wrongly reported as truncated",
            what()
        );

        let slots_of = |is_event: bool| -> Vec<Slot> {
            let is_of_kind = |change: &Change| matches!(change, Change::Event(_)) == is_event;
            changes.iter().filter(|(_, change)| is_of_kind(change)).map(|(slot, _)| *slot).collect()
        };
        let events = slots_of(true);
        let mut expected = self.readable(&selected);
        expected.retain(|slot| (from..*next).contains(slot));
        for slot in expected.extract_if(.., |slot| is_replaced_value(&selected, *slot)) {
            let is_given = events.contains(&slot);
            self.check_replaced_value(&selected, slot, is_given, is_new);
            outcomes.insert(if is_given { "replaced value" } else { "omitted value" });
        }
        let others = events.iter().copied().filter(|slot| !is_replaced_value(&selected, *slot));
        let others: Vec<Slot> = others.collect();
        assert_eq!(others, expected, "invariant `reads` violated: wrong events for {}", what());
        // A deletion before a new reader's first event does not concern it.
        let begin =
            if is_new { events.first().map_or(*next, |slot| first.max(*slot)) } else { from };
        let deletions = slots_of(false);
        for slot in selected.iter().filter_map(|topic| topic.deletions.last()) {
            let is_told = deletions.contains(slot) || !(begin..*next).contains(slot);
            assert!(
                is_told,
                "invariant `no silent gap` violated: the read of {} is missing the deletion in \
                 slot {slot}",
                what()
            );
        }
        for slot in &deletions {
            let is_true = *slot >= from && selected.iter().any(|it| it.deletions.contains(slot));
            assert!(
                is_true,
                "invariant `no false gap` violated: the read of {} has an unexpected deletion in \
                 slot {slot}",
                what()
            );
        }
        let is_resumable = !selected.iter().any(|topic| topic.is_missed_from(*next, first));
        assert!(
            is_resumable,
            "invariant `no false gap` violated: the read of {} ends at a position that cannot be \
             resumed",
            what()
        );
        let seen = [
            ("deletion", !deletions.is_empty()),
            ("spared", events.first().is_some_and(|slot| *slot < first)),
            ("resumed in the cut", !is_new && from < first && has_lost),
        ];
        outcomes.extend(seen.into_iter().filter(|(_, is_seen)| *is_seen).map(|(name, _)| name));
        Some(*next)
    }

    /// Checks whether a reader has rightly got a replaced value, or not got it.
    fn check_replaced_value(&self, topics: &[&Topic], slot: Slot, is_given: bool, is_new: bool) {
        let is_right = if is_new || self.is_late {
            !is_given
        } else {
            // An older value may have expired by the log time of a later write.
            is_given || !topics.iter().any(|topic| topic.is_previous(slot))
        };
        assert!(
            is_right,
            "invariant `old values` violated: the replaced value in slot {slot} was wrongly {}",
            if is_given { "given to a reader" } else { "omitted" }
        );
    }

    /// Checks the events in the first entries that a subscriber gets from a slot on.
    fn check_subscription(&self, from: Slot) {
        let first = self.archive.first();
        for (slot, entry) in self.archive.page(from.max(first), 1024) {
            let Some(event) = Event::decode(&entry) else { continue };
            let topics = self.model.select(&Selection(vec![event.topic.clone()]));
            let is_given = self.machine.shown(slot, entry) == event.encode();
            if is_replaced_value(&topics, slot) {
                self.check_replaced_value(&topics, slot, is_given, false);
            } else {
                assert_eq!(
                    is_given,
                    self.readable(&topics).contains(&slot),
                    "invariant `old values` violated: a subscriber gets the event in slot {slot} \
                     if and only if it is not deleted"
                );
            }
        }
    }

    /// Checks the values of the keys and registers.
    fn check_values(&self, topics: &Selection) {
        let query = Query::Values { topics: topics.clone(), after: String::new() };
        let found: Vec<Slot> = match self.ask(&query) {
            Answer::Last { events, .. } => events.into_iter().map(|(slot, _)| slot).collect(),
            _ => Vec::new(),
        };
        let kept = self.model.select(topics).into_iter().filter(|it| !it.has_plain_events());
        let expected: Vec<Slot> =
            kept.filter_map(|it| it.readable(self.archive.first()).last().copied()).collect();
        assert_eq!(found, expected, "invariant `kinds` violated: wrong values for {topics:?}");
    }

    /// Checks the last event of each topic, and returns the position from which to watch.
    fn check_last_events(&self, topics: &Selection) -> Slot {
        let query = Query::Last { topics: topics.clone(), after: String::new() };
        let Answer::Last { events, has_more: false, end } = self.ask(&query) else {
            panic!("cannot query the last event of each topic in {:?}", topics.0);
        };
        let found: Vec<Slot> = events.into_iter().map(|(slot, _)| slot).collect();
        let last = |topic: &Topic| topic.readable(self.archive.first()).last().copied();
        let expected: Vec<Slot> = self.model.select(topics).into_iter().filter_map(last).collect();
        assert_eq!(found, expected, "invariant `reads` violated: wrong last events for {topics:?}");
        end
    }

    /// Checks the slots of the newest events, and returns the position before them.
    fn check_newest(&self, topics: &Selection, limit: u32) -> Slot {
        let query = Query::Before { topics: topics.clone(), before: None, limit };
        let Answer::Slots { slots, before, end } = self.ask(&query) else {
            panic!("cannot query the newest events of the topics {:?}", topics.0);
        };
        let count = if before.is_some() { slots.len() } else { limit as usize };
        let selected = self.model.select(topics);
        let newest_first = self.readable(&selected).into_iter().rev();
        let expected = newest_first.filter(|slot| !is_replaced_value(&selected, *slot)).take(count);
        assert_eq!(
            slots,
            expected.collect::<Vec<_>>(),
            "invariant `reads` violated: wrong newest events for {topics:?}"
        );
        slots.last().copied().unwrap_or(end)
    }

    /// Returns the slots of all readable events, ascending.
    fn readable(&self, topics: &[&Topic]) -> Vec<Slot> {
        let first = self.archive.first();
        let mut slots: Vec<Slot> =
            topics.iter().flat_map(|it| it.readable(first)).copied().collect();
        slots.sort_unstable();
        slots
    }

    fn ask(&self, query: &Query) -> Answer {
        let answer = self.archive.unless_cut(|| self.machine.query(&query.encode(), self.archive));
        codec::decode(
            &answer.expect("invariant `reads` violated: no query should need truncated entries"),
        )
        .expect("an answer")
    }
}

fn is_replaced_value(topics: &[&Topic], slot: Slot) -> bool {
    topics.iter().any(|topic| topic.is_replaced_value(slot))
}
