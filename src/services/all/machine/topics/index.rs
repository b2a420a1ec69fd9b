//! The table of topics, and the parts of the archive in which each topic has events.
//!
//! A *run* is a range of slots that holds entries of one topic, among those of others. A topic
//! begins a new run after [`GAP_BYTES`] of other entries. So a busy topic has one long run, and a
//! rare topic a short run for each event, however many topics there are. The room has runs too, so
//! that its readers skip events.
//!
//! Invariant: each kept entry of a topic or of the room lies in one of its runs. Past [`RUNS_MAX`],
//! the topics with the most runs get theirs merged, which only makes their reads slower.

use std::collections::BTreeMap;
use std::ops::{Bound, Range};

use serde::{Deserialize, Serialize};

use super::super::hashed::{HashedMap, hash_of};
use crate::paxos::Slot;
use crate::services::all::topics::{Event, Selection, TOPICS_MAX, matches};
use crate::wire::service_tag::{CHAT, ROOM};

/// The size of other entries after which a new run begins.
const GAP_BYTES: u64 = 128 << 10;

/// The overhead counted per entry.
const ENTRY_BYTES: u64 = 32;

/// The maximum number of finished runs. Each takes 24 bytes of a snapshot.
const RUNS_MAX: usize = 20 * TOPICS_MAX;

/// The id of the room's track.
const ROOM_ID: Slot = Slot(u64::MAX);

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(in super::super) struct Index {
    topics: HashedMap<String, Track>,
    room: Track,
    /// The first slot of each finished run, by the id of its track and the slot after the run.
    runs: HashedMap<(Slot, Slot), Slot>,
    /// The size of all entries that were ever indexed.
    bytes: u64,
    /// The slot after the last event of all topics that retention has removed.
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
        if matches!(entry.first(), Some(&CHAT | &ROOM)) {
            self.room = self.extended(self.room, slot, before);
        } else if let Some((_, topic)) = Event::peek(entry) {
            let new = Track { id: slot, start: slot, end: slot, bytes: before, lost: Slot(0) };
            let track = self.extended(self.topics.get(topic).copied().unwrap_or(new), slot, before);
            self.topics.insert(topic.to_owned(), track);
        }
        if self.runs.len() > RUNS_MAX {
            self.merge_runs(RUNS_MAX / 5 * 4);
        }
    }

    pub(super) fn remove(&mut self, topic: &str) {
        if let Some(track) = self.topics.remove(&topic.to_owned()) {
            self.remove_runs(track.id, track.end);
        }
    }

    /// Forgets the entries below a slot, and the topics that have no others.
    pub(super) fn cut(&mut self, first: Slot) {
        self.remove_runs(ROOM_ID, first);
        let older = self.topics.iter().filter(|(_, track)| track.id < first);
        for (topic, track) in older.map(|(name, it)| (name.clone(), *it)).collect::<Vec<_>>() {
            let cut = self.runs_of(&track).take_while(|run| run.start < first);
            let Some(lost) = cut.last().map(|run| run.end.min(first)) else { continue };
            self.remove_runs(track.id, first);
            if track.end <= first {
                self.topics.remove(&topic);
                self.forgotten = self.forgotten.max(track.end);
            } else {
                self.topics.insert(topic, Track { lost, ..track });
            }
        }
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

    /// Whether retention may have cut an event of these topics, or of a topic that is no longer
    /// known, from this slot on.
    pub(super) fn has_lost(&self, tracks: &[&Track], from: Slot) -> bool {
        from < self.forgotten || tracks.iter().any(|track| from < track.lost)
    }

    /// Returns the first slot from this one on that may hold an entry of these tracks.
    pub(super) fn next(&self, tracks: &[&Track], from: Slot) -> Option<Slot> {
        let mut next: Option<Slot> = None;
        for track in tracks.iter().filter(|track| from < track.end) {
            let run = self.runs.range((track.id, from.next())..=(track.id, track.end)).next();
            let start = run.map_or(track.start, |(_, start)| *start);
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
            let later = self.runs.range((track.id, before)..=(track.id, track.end)).next();
            if later.is_some_and(|(_, start)| *start < before) {
                return Some(before);
            }
            let earlier = self.runs.range((track.id, Slot(0))..(track.id, before)).next_back();
            earlier.map(|((_, end), _)| *end)
        };
        tracks.iter().filter_map(of_track).max()
    }

    pub(super) fn hash(&self) -> u64 {
        let Index { topics, room, runs, bytes, forgotten } = self;
        hash_of(&(topics.hash(), room, runs.hash(), bytes, forgotten))
    }

    /// Returns a track with one more entry. The entries before that one have this size.
    fn extended(&mut self, mut track: Track, slot: Slot, before: u64) -> Track {
        if before - track.bytes >= GAP_BYTES {
            self.runs.insert((track.id, track.end), track.start);
            track.start = slot;
        }
        Track { end: slot.next(), bytes: self.bytes, ..track }
    }

    /// Returns all runs of a track, ascending.
    fn runs_of(&self, track: &Track) -> impl Iterator<Item = Range<Slot>> {
        let finished = self.runs.range((track.id, Slot(0))..=(track.id, track.end));
        finished.map(|((_, end), start)| *start..*end).chain(Some(track.start..track.end))
    }

    /// Removes the finished runs of a track that end at or before a slot.
    fn remove_runs(&mut self, id: Slot, end: Slot) {
        while let Some((&key, _)) = self.runs.range((id, Slot(0))..=(id, end)).next() {
            self.runs.remove(&key);
        }
    }

    /// Merges runs until at most `total` are left. All tracks get the same limit, and a track above
    /// it loses its narrowest gaps.
    fn merge_runs(&mut self, total: usize) {
        let mut tracks: BTreeMap<Slot, Vec<Range<Slot>>> = BTreeMap::new();
        for ((id, end), start) in self.runs.iter() {
            tracks.entry(*id).or_default().push(*start..*end);
        }
        let mut limit = total;
        while limit > 1 && tracks.values().map(|it| it.len().min(limit)).sum::<usize>() > total {
            limit -= limit.div_ceil(8);
        }
        for (id, runs) in tracks.into_iter().filter(|(_, runs)| runs.len() > limit) {
            let mut gaps: Vec<usize> = (1..runs.len()).collect();
            gaps.sort_by_key(|at| runs[*at].start.0 - runs[at - 1].end.0);
            gaps.truncate(runs.len() - limit);
            gaps.sort_unstable();
            for at in gaps {
                if let Some(start) = self.runs.remove(&(id, runs[at - 1].end)) {
                    self.runs.insert((id, runs[at].end), start);
                }
            }
        }
    }
}

impl Track {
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
        index.merge_runs(100);
        assert!((80..=100).contains(&index.runs.len()), "{}", index.runs.len());
        for (slot, topic) in events {
            let (tracks, slot) = ([&index.topics[topic]], Slot(slot));
            assert_eq!(index.next(&tracks, slot), Some(slot));
            assert_eq!(index.previous(&tracks, slot.next()), Some(slot.next()));
        }
        let rare = [&index.topics["rare"]];
        assert_eq!(index.next(&rare, Slot(301)), Some(Slot(600)));
        assert_eq!(index.previous(&rare, Slot(600)), Some(Slot(301)));
    }
}
