//! The table of topics, and the parts of the archive in which each topic has events.
//!
//! A *run* is a range of slots that holds entries of one topic, among those of others. A topic
//! begins a new run after [`GAP_BYTES`] of other entries. So a busy topic has one long run, and a
//! rare topic a short run for each event, however many topics there are. The room has runs too, so
//! that its readers skip events.
//!
//! Invariant: each uncut entry of a topic or of the room lies in one of its runs. Past
//! [`RUNS_MAX`], the topics with the most runs get theirs merged, which makes their reads slower.

use std::collections::BTreeMap;
use std::ops::{Bound, Range};

use serde::{Deserialize, Serialize};

use super::super::hashed::{HashedMap, hash_of};
use super::cut_tail::CutTail;
use super::kept::KeptEvents;
use super::runs::Runs;
use crate::paxos::Slot;
use crate::rsm::HashFunction;
use crate::services::all::topics::{Event, Selection, TOPICS_MAX, matches};
use crate::wire::service_tag::{CHAT, ROOM};

/// The size of other entries after which a new run begins.
pub(super) const GAP_BYTES: u64 = 128 << 10;

/// The overhead counted per entry.
pub(super) const ENTRY_BYTES: u64 = 32;

/// The maximum number of finished runs. Each takes 24 bytes of a snapshot.
const RUNS_MAX: usize = 20 * TOPICS_MAX;

/// The id of the room's track.
const ROOM_ID: Slot = Slot(u64::MAX);

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(in super::super) struct Index {
    topics: HashedMap<String, Track>,
    room: Track,
    runs: Runs,
    /// The size of all entries that were ever indexed.
    bytes: u64,
    /// The slot after the last event of the ended topics whose names version 2 or an erasure has
    /// dropped.
    forgotten: Slot,
}

/// The entries of one topic, or of the room.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Track {
    /// The slot of a topic's first event. Earlier events with its name are of a deleted topic.
    id: Slot,
    /// The first slot of the newest run.
    start: Slot,
    /// The slot after the last entry.
    end: Slot,
    /// The value of [`Index::bytes`] after the last entry.
    bytes: u64,
    /// Retention has cut no entry from this slot on.
    lost: Slot,
}

impl Index {
    /// Begins the index of an archive that ends at this slot. Any earlier entry may be the room's.
    pub(in super::super) fn begin(&mut self, end: Slot) {
        self.room = Track { id: ROOM_ID, end, ..Track::default() };
    }

    /// Adds a new archive entry of any service. An event begins its topic, if that is new.
    pub(in super::super) fn add(&mut self, slot: Slot, entry: &[u8]) {
        let before = self.bytes;
        self.bytes += entry.len() as u64 + ENTRY_BYTES;
        // Returns a track with this entry added.
        let mut extended = |mut track: Track| {
            if before - track.bytes >= GAP_BYTES {
                self.runs.push(track.id, track.start..track.end);
                track.start = slot;
            }
            Track { end: slot.next(), bytes: self.bytes, ..track }
        };
        if is_of_room(entry) {
            self.room = extended(self.room);
        } else if let Some((_, topic)) = Event::peek(entry) {
            let new = Track::empty(slot, before);
            self.topics.replace_with(topic, |track| extended(track.copied().unwrap_or(new)));
        }
        if self.runs.count() > RUNS_MAX {
            self.runs.merge(RUNS_MAX / 5 * 4);
        }
    }

    /// Adds a topic whose first event follows in this slot, and which has lost those below `lost`.
    pub(super) fn begin_topic(&mut self, topic: &str, slot: Slot, lost: Slot) {
        self.topics.insert(topic.to_owned(), Track { lost, ..Track::empty(slot, self.bytes) });
    }

    /// Removes a topic, and returns whether it has existed.
    pub(super) fn remove(&mut self, topic: &str) -> bool {
        let Some(track) = self.topics.remove(&topic.to_owned()) else { return false };
        self.runs.remove(track.id, track.end);
        true
    }

    /// Forgets the entries below a slot. Removes the topics that have no other event and no kept
    /// one, and returns each with the slot after its last event.
    pub(super) fn cut(
        &mut self,
        first: Slot,
        tail: &CutTail,
        kept: &KeptEvents,
    ) -> Vec<(String, Slot)> {
        self.runs.remove(ROOM_ID, first);
        let mut ended = Vec::new();
        let older = self.topics.iter().filter(|(_, track)| track.id < first);
        for (topic, track) in older.map(|(name, it)| (name.clone(), *it)).collect::<Vec<_>>() {
            let lost = if first < track.end {
                self.lost_by_cut(&track, first, tail.end_of_topic(&topic))
            } else if let Some(kept) = kept.get(&topic) {
                track.lost.max(kept.previous_end)
            } else {
                self.remove(&topic);
                ended.push((topic, track.end));
                continue;
            };
            self.runs.remove(track.id, first);
            if lost != track.lost {
                self.topics.insert(topic, Track { lost, ..track });
            }
        }
        ended
    }

    /// Records the entries that the room loses by a cut. Call this before [`cut`](Index::cut).
    pub(super) fn record_room_cut(&mut self, first: Slot, tail: &CutTail) {
        self.record_room_loss(self.lost_by_cut(&self.room, first, tail.end_of_room()));
    }

    /// Records that the room may have lost entries below a slot.
    pub(super) fn record_room_loss(&mut self, end: Slot) {
        self.room.lost = end;
    }

    /// Records that a topic has lost its event in this slot.
    pub(super) fn record_loss(&mut self, topic: &str, slot: Slot) {
        if let Some(&track) = self.topics.get(topic) {
            self.topics.insert(topic.to_owned(), Track { lost: slot.next(), ..track });
        }
    }

    /// Records that a topic whose name is not remembered has lost events below a slot.
    pub(super) fn forget(&mut self, end: Slot) {
        self.forgotten = self.forgotten.max(end);
    }

    pub(super) fn forgotten(&self) -> Slot {
        self.forgotten
    }

    /// Returns the slot of a topic's last event.
    pub(super) fn last(&self, topic: &str) -> Option<Slot> {
        self.topics.get(topic).map(Track::last)
    }

    /// Whether an event with this topic and slot belongs to a topic that exists.
    pub(super) fn has(&self, topic: &str, slot: Slot) -> bool {
        self.topics.get(topic).is_some_and(|track| track.id <= slot)
    }

    pub(in super::super) fn topic_count(&self) -> usize {
        self.topics.len()
    }

    pub(super) fn room(&self) -> &Track {
        &self.room
    }

    /// Returns the selected topics, by name.
    pub(super) fn select(&self, selection: &Selection) -> BTreeMap<&str, &Track> {
        let mut selected = BTreeMap::new();
        for pattern in &selection.0 {
            let from = (Bound::Included(pattern.trim_end_matches('*')), Bound::Unbounded);
            let topics = self.topics.range::<str, _>(from).map(|(name, it)| (name.as_str(), it));
            selected.extend(topics.take_while(|(name, _)| matches(pattern, name)));
        }
        selected
    }

    /// Iterates over the selected topics whose names come after this one, ascending. The iterator
    /// is lazy, so the cost of a page does not grow with the table.
    pub(super) fn select_after<'a>(
        &'a self,
        selection: &'a Selection,
        after: &'a str,
    ) -> impl Iterator<Item = (&'a str, &'a Track)> {
        let matching = |pattern: &'a String| {
            let prefix = pattern.trim_end_matches('*');
            let from =
                if prefix > after { Bound::Included(prefix) } else { Bound::Excluded(after) };
            let later = self.topics.range::<str, _>((from, Bound::Unbounded));
            later.take_while(move |(name, _)| matches(pattern, name)).peekable()
        };
        let mut lists: Vec<_> = selection.0.iter().map(matching).collect();
        std::iter::from_fn(move || {
            let heads = lists.iter_mut().filter_map(|list| list.peek().copied());
            let (first, track) = heads.min_by_key(|(name, _)| *name)?;
            for list in &mut lists {
                list.next_if(|(name, _)| *name == first);
            }
            Some((first.as_str(), track))
        })
    }

    /// Returns the first slot from this one on that may hold an entry of these tracks.
    pub(super) fn next(&self, tracks: &[&Track], from: Slot) -> Option<Slot> {
        let mut next: Option<Slot> = None;
        for track in tracks.iter().filter(|track| from < track.end) {
            let runs = self.runs.of(track.id);
            let run = runs.get(runs.partition_point(|run| run.end <= from));
            let start = run.map_or(track.start, |run| run.start);
            if start <= from {
                return Some(from);
            }
            next = Some(next.map_or(start, |next| next.min(start)));
        }
        next
    }

    /// Returns the end of the last range below a slot that may hold an entry of these tracks.
    pub(super) fn previous(&self, tracks: &[&Track], before: Slot) -> Option<Slot> {
        let of_track = |track: &&Track| {
            if track.start < before {
                return Some(track.end.min(before));
            }
            let runs = self.runs.of(track.id);
            let run = runs[..runs.partition_point(|run| run.start < before)].last()?;
            Some(run.end.min(before))
        };
        tracks.iter().filter_map(of_track).max()
    }

    pub(super) fn hash(&self, function: HashFunction) -> u64 {
        let Index { topics, room, runs, bytes, forgotten } = self;
        hash_of(&(topics.hash(function), room, runs.hash(), bytes, forgotten))
    }

    /// Returns the slot after a track's last entry below `first`, or its earlier loss. `in_tail` is
    /// that slot if the cut divides a run.
    fn lost_by_cut(&self, track: &Track, first: Slot, in_tail: Slot) -> Slot {
        let lost = match self.runs_of(track).take_while(|run| run.start < first).last() {
            Some(run) if run.end <= first => run.end,
            Some(_) => in_tail,
            None => Slot(0),
        };
        track.lost.max(lost)
    }

    /// Returns all runs of a track, ascending.
    fn runs_of(&self, track: &Track) -> impl Iterator<Item = Range<Slot>> {
        self.runs.of(track.id).iter().cloned().chain(Some(track.start..track.end))
    }
}

pub(super) fn is_of_room(entry: &[u8]) -> bool {
    matches!(entry.first(), Some(&CHAT | &ROOM))
}

impl Track {
    /// Returns the track of a topic whose first event follows in this slot.
    fn empty(slot: Slot, bytes: u64) -> Track {
        Track { id: slot, start: slot, end: slot, bytes, lost: Slot(0) }
    }

    /// Returns the slot of the first event.
    pub(super) fn first(&self) -> Slot {
        self.id
    }

    pub(super) fn lost(&self) -> Slot {
        self.lost
    }

    pub(super) fn last(&self) -> Slot {
        Slot(self.end.0 - 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::services::all::topics::Data;

    /// Fails if merging loses an event, leaves too many runs, or makes a rare topic pay for others.
    #[test]
    fn merged_runs_still_cover_every_event() {
        let (mut index, mut rng) = (Index::default(), fastrand::Rng::with_seed(1));
        let topic = |slot: u64, draw| if slot.is_multiple_of(300) { "rare" } else { draw };
        let events: Vec<_> =
            (0..3000).map(|slot| (slot, topic(slot, ["a", "b", "c"][rng.usize(..3)]))).collect();
        for (slot, topic) in &events {
            let data = Data { is_json: false, bytes: "x".into() };
            let event = Event { time_ms: 0, topic: (*topic).to_owned(), sender: "s".into(), data };
            index.add(Slot(*slot), &event.encode());
            index.bytes += GAP_BYTES;
        }
        index.runs.merge(100);
        assert!((80..=100).contains(&index.runs.count()), "{}", index.runs.count());
        for (slot, topic) in events {
            let (tracks, slot) = ([index.topics.get(topic).expect("a topic")], Slot(slot));
            assert_eq!(index.next(&tracks, slot), Some(slot));
            assert_eq!(index.previous(&tracks, slot.next()), Some(slot.next()));
        }
        let rare = [index.topics.get("rare").expect("a topic")];
        assert_eq!(index.next(&rare, Slot(301)), Some(Slot(600)));
        assert_eq!(index.previous(&rare, Slot(600)), Some(Slot(301)));
    }
}
