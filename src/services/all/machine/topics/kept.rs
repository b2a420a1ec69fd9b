//! The table of kept events: copies of the last events of topics, which retention spares.
//!
//! The copy is made at the append, which can still be refused for lack of room. A cut cannot.
//!
//! Invariant: a row holds the last event of a topic that exists.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::super::hashed::{HashedMap, hash_of};
use super::shares::{Growth, Shares};
use crate::paxos::Slot;
use crate::rsm::HashFunction;
use crate::services::all::Name;
use crate::services::all::topics::{Event, KEPT_BYTES_MAX};

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct KeptEvents {
    events: HashedMap<String, Kept>,
    /// The size of all entries.
    bytes: usize,
    shares: Shares<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Kept {
    /// The event as the archive holds it, without its origin.
    pub(super) entry: Bytes,
    /// The slot after the topic's previous event; 0 if it has none.
    pub(super) previous_end: Slot,
}

impl KeptEvents {
    pub(super) fn get(&self, topic: &str) -> Option<&Kept> {
        self.events.get(topic)
    }

    /// Returns the topics whose kept events are older than a time.
    pub(super) fn topics_before(&self, time_ms: u64) -> impl Iterator<Item = &str> {
        let events = self.events.values().filter_map(|kept| Event::peek(&kept.entry));
        events.filter(move |(event_ms, _)| *event_ms < time_ms).map(|(_, topic)| topic)
    }

    /// Whether a name may make this entry the kept event of a topic.
    pub(super) fn has_room(&self, name: &Name, topic: &str, entry: &[u8]) -> bool {
        // Most tables have room even without the replaced entry, which saves its lookup.
        if self.bytes + entry.len() <= KEPT_BYTES_MAX {
            return true;
        }
        let replaced = self.get(topic).map_or(0, |kept| kept.entry.len());
        let added = entry.len().saturating_sub(replaced);
        // A register can be updated in a full table, unless it grows.
        added == 0
            || self.shares.has_room(name, Growth { used: self.bytes, added, limit: KEPT_BYTES_MAX })
    }

    /// Makes an event the kept one of its topic.
    pub(super) fn insert(&mut self, name: &Name, topic: &str, kept: Kept) {
        self.bytes += kept.entry.len();
        self.shares.insert(topic, name, kept.entry.len());
        let replaced = self.events.replace(topic, kept);
        self.bytes -= replaced.map_or(0, |replaced| replaced.entry.len());
    }

    pub(super) fn remove(&mut self, topic: &String) {
        if let Some(kept) = self.events.remove(topic) {
            self.bytes -= kept.entry.len();
            self.shares.remove(topic);
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn hash(&self, function: HashFunction) -> u64 {
        hash_of(&(self.events.hash(function), self.bytes, self.shares.hash(function)))
    }
}
