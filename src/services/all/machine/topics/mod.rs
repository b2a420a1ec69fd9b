//! The state of topics. The messages and limits are in [`topics`](crate::services::all::topics).
//!
//! | module | content |
//! |---|---|
//! | `writes`, `reads`, `skips` | the commands; the queries; the room's use of the index |
//! | `index`, `runs`, `times` | the slots in which each topic has events; the search for a time |
//! | `cut_tail`, `ended` | the last event that each topic has lost; the topics that have ended |
//! | `kept`, `producers`, `shares` | events that outlast a cut; sequence numbers; limits per name |
//! | `marks` | the names that are keys, and the expiry of their replaced values |
//! | `withheld` | the deletions that a consistent read must reach |
//!
//! Invariant from version 3 on: each event is readable, or lies below the `lost` slot of its topic,
//! or below a deletion of its topic, or is a value that a later one has replaced.

mod cut_tail;
mod ended;
mod index;
mod kept;
mod marks;
mod producers;
mod reads;
mod runs;
mod shares;
mod skips;
mod times;
mod withheld;
mod writes;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use self::cut_tail::CutTail;
use self::ended::EndedTopics;
use self::index::Index;
use self::kept::KeptEvents;
pub(super) use self::marks::KeyMarks;
use self::producers::Producers;
use self::shares::Shares;
use self::times::Times;
pub(super) use self::times::time_of;
use super::All;
use super::hashed::hash_of;
use super::history::History;
use crate::paxos::Slot;
use crate::rsm::{Archive, HashFunction};
use crate::services::all::topics::{Event, EventHead, Origin, ProducerId, WITHHELD};

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Topics {
    pub(super) index: Index,
    pub(super) producers: Producers,
    times: Times,
    #[serde(skip)]
    pub(super) tables: TopicTables,
    #[serde(skip)]
    pub(super) marks: KeyMarks,
}

/// The tables that version 3 adds. Earlier versions leave them empty.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct TopicTables {
    is_active: bool,
    kept: KeptEvents,
    ended: EndedTopics,
    topic_shares: Shares<String>,
    producer_shares: Shares<ProducerId>,
}

impl Topics {
    /// Switches to version 3.
    pub(super) fn activate(&mut self, history: &History) {
        self.tables.is_active = true;
        // Version 2 has not recorded which of the cut entries were the room's.
        self.index.record_room_loss(history.first_block());
    }

    /// Forgets the history below `first`, which the room's history and the archive still have.
    pub(super) fn cut(&mut self, first: Slot, history: &History, archive: &Archive) {
        let tables = &mut self.tables;
        if tables.is_active {
            let tail = CutTail::read(first, history, archive);
            self.index.record_room_cut(first, &tail);
            for (topic, end) in self.index.cut(first, &tail, &tables.kept) {
                tables.topic_shares.remove(&topic);
                tables.ended.record_cut(topic, end);
            }
        } else {
            for (_, end) in self.index.cut(first, &CutTail::unread(first), &tables.kept) {
                self.index.forget(end);
            }
        }
        self.times.cut(first, &history.last_blocks(first, archive).1);
    }

    /// Makes the reads of [`cut`](Topics::cut).
    pub(super) fn read_for_cut(&self, first: Slot, history: &History, archive: &Archive) {
        if self.tables.is_active {
            CutTail::read(first, history, archive);
        }
        history.last_blocks(first, archive);
    }

    /// Removes up to `count_max` of the producers that have been idle for too long.
    pub(super) fn expire_producers(&mut self, now_ms: u64, count_max: usize) {
        for _ in 0..count_max {
            let Some(producer) = self.producers.expire_one(now_ms) else { return };
            self.tables.producer_shares.remove(&producer);
        }
    }

    /// Follows log time when it is set back. The archive ends at `end`.
    pub(super) fn set_back(&mut self, end: Slot, new_ms: u64) {
        self.times.mark(end, new_ms);
        self.marks.set_back(new_ms);
    }

    /// Returns an archive entry of topics as subscribers get it.
    pub(super) fn shown(&self, slot: Slot, entry: Bytes, clock_ms: u64) -> Bytes {
        let Some(head) = EventHead::of(&entry) else { return entry };
        if !self.index.has(head.topic, slot) || self.has_expired(slot, &head, clock_ms) {
            return Bytes::from_static(WITHHELD);
        }
        entry.slice_ref(head.event)
    }

    /// Whether an event is a value that a put has written, and whose replacement is too long ago.
    fn has_expired(&self, slot: Slot, head: &EventHead<'_>, clock_ms: u64) -> bool {
        let expired_below = || {
            Some(self.marks.get(head.topic)?.expired_below(self.index.last(head.topic)?, clock_ms))
        };
        head.origin == Origin::Put && expired_below().is_some_and(|end| slot < end)
    }

    /// Whether key commands must leave this name alone.
    fn is_event_topic(&self, name: &str) -> bool {
        self.marks.is_active()
            && self.tables.kept.get(name).is_none()
            && self.index.last(name).is_some()
    }

    pub(super) fn kept_bytes(&self) -> usize {
        self.tables.kept.bytes()
    }

    /// Returns the hash of the state of version 2.
    pub(super) fn hash(&self, function: HashFunction) -> u64 {
        hash_of(&(self.index.hash(function), self.producers.hash(function), &self.times))
    }
}

impl TopicTables {
    pub(super) fn hash(&self, function: HashFunction) -> u64 {
        let TopicTables { is_active, kept, ended, topic_shares, producer_shares } = self;
        let shares = [topic_shares.hash(function), producer_shares.hash(function)];
        hash_of(&(is_active, kept.hash(function), ended.hash(function), shares))
    }
}

impl All {
    /// Whether an archive entry is an event of a deleted topic, even if the name is in use again.
    pub(crate) fn is_deleted_event(&self, slot: Slot, entry: &[u8]) -> bool {
        Event::peek(entry).is_some_and(|(_, topic)| !self.topics.index.has(topic, slot))
    }

    /// Whether an archive entry is a value that a put has written, and that was replaced since.
    pub(crate) fn is_replaced_value(&self, slot: Slot, entry: &[u8]) -> bool {
        EventHead::of(entry).is_some_and(|head| self.topics.has_expired(slot, &head, u64::MAX))
    }

    /// Erases the hash of the content from the producers whose last events are in these slots. A
    /// retry of such an event is refused, and adds nothing.
    pub(crate) fn erase_producer_contents(&mut self, is_erased: impl Fn(Slot) -> bool) {
        self.topics.producers.erase_contents(is_erased);
    }

    /// Erases the names of the topics that have ended. The history is cut below `first`.
    pub(crate) fn erase_ended_topics(&mut self, first: Slot) {
        let ended = std::mem::take(&mut self.topics.tables.ended);
        // Their readers must still learn of a gap, so it now counts for every name.
        self.topics.index.forget(ended.end_of_cut_changes(first));
    }
}
