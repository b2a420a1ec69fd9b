//! The topics as they follow from the acknowledged writes, without any index or bound.

use std::collections::BTreeMap;

use crate::paxos::Slot;
use crate::services::all::topics::{Action, Selection};

#[derive(Debug, Default)]
pub(super) struct Model(BTreeMap<String, Topic>);

#[derive(Debug, Default)]
pub(super) struct Topic {
    /// The slots of the events since the last deletion, also of those that are cut.
    events: Vec<Slot>,
    /// Whether the last event was appended as a kept one.
    is_kept: bool,
    /// The slots of those events that a put has written. A name with any is a key.
    puts: Vec<Slot>,
    /// The slots of the deletions that have found events.
    pub(super) deletions: Vec<Slot>,
}

impl Model {
    pub(super) fn topic(&mut self, name: &str) -> &mut Topic {
        self.0.entry(name.to_owned()).or_default()
    }

    /// Returns the selected topics, by name.
    pub(super) fn select(&self, selection: &Selection) -> Vec<&Topic> {
        self.0.iter().filter(|(name, _)| selection.contains(name)).map(|(_, it)| it).collect()
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &String> {
        self.0.keys()
    }
}

impl Topic {
    pub(super) fn record(&mut self, slot: Slot, action: &Action) {
        self.is_kept = matches!(action, Action::Keep(_) | Action::Put(_));
        if matches!(action, Action::Put(_)) {
            self.puts.push(slot);
        }
        if !action.is_deletion() {
            self.events.push(slot);
        } else if !self.events.is_empty() {
            self.events.clear();
            self.puts.clear();
            self.deletions.push(slot);
        }
    }

    pub(super) fn is_key(&self) -> bool {
        !self.puts.is_empty()
    }

    /// Whether this is an event topic, unless retention has ended it.
    pub(super) fn has_plain_events(&self) -> bool {
        !self.events.is_empty() && !self.is_kept
    }

    /// Whether the event in this slot is a value that a put has written and that was replaced.
    pub(super) fn is_replaced_value(&self, slot: Slot) -> bool {
        self.puts.contains(&slot) && self.events.last() != Some(&slot)
    }

    /// Whether the event in this slot is the one that the last event has replaced.
    pub(super) fn is_previous(&self, slot: Slot) -> bool {
        self.events.iter().nth_back(1) == Some(&slot)
    }

    /// Whether a write may have found this last event. Nothing from `first` on was cut by then.
    pub(super) fn may_end_with(&self, found: Option<Slot>, first: Slot) -> bool {
        let last = self.events.last().copied();
        found == last || found.is_none() && !self.is_kept && last < Some(first)
    }

    /// Returns the events that a history from `first` on has lost.
    pub(super) fn lost(&self, first: Slot) -> &[Slot] {
        let cut = self.events.partition_point(|slot| *slot < first);
        &self.events[..cut.min(self.events.len() - usize::from(self.is_kept))]
    }

    /// Returns the other events.
    pub(super) fn readable(&self, first: Slot) -> &[Slot] {
        &self.events[self.lost(first).len()..]
    }

    /// Whether a reader at this position can no longer get an event, or the last deletion.
    pub(super) fn is_missed_from(&self, position: Slot, first: Slot) -> bool {
        let has_missed = |slot: &Slot| (position..first).contains(slot);
        self.lost(first).last().is_some_and(has_missed)
            || self.deletions.last().is_some_and(has_missed)
    }
}
