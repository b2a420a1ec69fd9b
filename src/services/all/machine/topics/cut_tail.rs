//! The newest entries that a cut removes, which give the exact slot of each topic's last loss.
//!
//! The index knows only runs. If a cut divides a run, the entry before the cut lies within
//! [`GAP_BYTES`] of it, so a cut of any size reads only that much. A merged run may have a wider
//! gap. Its loss then counts up to the beginning of the tail, which errs on the safe side.

use std::collections::BTreeMap;

use super::super::history::History;
use super::index::{ENTRY_BYTES, GAP_BYTES, is_of_room};
use crate::paxos::Slot;
use crate::rsm::Archive;
use crate::services::all::topics::Event;

#[derive(Debug)]
pub(super) struct CutTail {
    /// The slot below which the cut removes entries that were not read.
    start: Slot,
    /// The slot after the last entry of each topic, and of the room.
    topics: BTreeMap<String, Slot>,
    room: Option<Slot>,
}

impl CutTail {
    /// Returns the empty tail of a cut below `first`, as version 2 has it.
    pub(super) fn unread(first: Slot) -> CutTail {
        CutTail { start: first, topics: BTreeMap::new(), room: None }
    }

    /// Reads the tail of a cut below `first`. The history is not cut yet.
    pub(super) fn read(first: Slot, history: &History, archive: &Archive) -> CutTail {
        let mut tail = CutTail::unread(first);
        // The entries are lost, so any topic may have had events among them.
        if archive.first() >= first {
            return tail;
        }
        let mut bytes = 0;
        while bytes < GAP_BYTES && tail.start > Slot(0) {
            let (start, entries) = history.last_blocks(tail.start, archive);
            tail.start = start;
            for (slot, entry) in entries.iter().rev() {
                bytes += entry.len() as u64 + ENTRY_BYTES;
                if is_of_room(entry) {
                    tail.room.get_or_insert(slot.next());
                } else if let Some((_, topic)) = Event::peek(entry) {
                    tail.topics.entry(topic.to_owned()).or_insert(slot.next());
                }
            }
        }
        tail
    }

    /// Returns a slot from which the cut removes no event of a topic.
    pub(super) fn end_of_topic(&self, topic: &str) -> Slot {
        self.topics.get(topic).copied().unwrap_or(self.start)
    }

    /// Returns a slot from which the cut removes no entry of the room.
    pub(super) fn end_of_room(&self) -> Slot {
        self.room.unwrap_or(self.start)
    }
}
