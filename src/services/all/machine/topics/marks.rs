//! The table of keys: the names that a put has marked, and the times at which they were written.
//!
//! A replaced value expires a minute after its replacement. A row for each value would grow with
//! the rate of writes, so a key records *batches* of replacements, which expire together. Most
//! writes to a busy key then change nothing here.
//!
//! Invariant: a marked name exists, and its last event is kept.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::super::hashed::{HashedMap, hash_of};
use crate::paxos::Slot;
use crate::rsm::HashFunction;
use crate::services::all::topics::{Origin, REPLACED_TTL_MS};

/// The log time during which replacements join one batch. A value may expire this much early.
const BATCH_MS: u64 = 5000;

/// The table that version 4 adds. Earlier versions leave it empty.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(in super::super) struct KeyMarks {
    /// The slot from which archive entries record their origin; `None` before version 4.
    since: Option<Slot>,
    keys: HashedMap<String, Mark>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Mark {
    /// The slot from which puts have written all events; `None` if the last one was appended.
    puts_from: Option<Slot>,
    /// The batches that had not expired when the newest one began, oldest first.
    batches: Vec<Batch>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Batch {
    /// The slot of the first replaced value. The batch reaches up to the next one.
    first: Slot,
    /// The log time at which that value was replaced.
    time_ms: u64,
}

impl KeyMarks {
    /// Switches to version 4. The archive ends at `end`.
    pub(in super::super) fn activate(&mut self, end: Slot) {
        self.since = Some(end);
    }

    pub(super) fn is_active(&self) -> bool {
        self.since.is_some()
    }

    /// Whether the entry of this slot records its origin.
    pub(super) fn has_origin(&self, slot: Slot) -> bool {
        self.since.is_some_and(|since| since <= slot)
    }

    pub(super) fn get(&self, name: &str) -> Option<&Mark> {
        self.keys.get(name)
    }

    /// Records the kept event in slot `at`, which replaces the event in slot `replaced`.
    pub(super) fn record(
        &mut self,
        name: &str,
        origin: Origin,
        at: Slot,
        replaced: Option<Slot>,
        time_ms: u64,
    ) {
        let is_put = origin == Origin::Put;
        let mut mark = match self.get(name) {
            Some(mark) if mark.has_open_batch(time_ms) && mark.puts_from.is_some() == is_put => {
                return;
            }
            Some(mark) => mark.clone(),
            None if is_put => Mark::default(),
            None => return,
        };
        mark.puts_from = is_put.then(|| mark.puts_from.unwrap_or(at));
        if let Some(first) = replaced
            && !mark.has_open_batch(time_ms)
        {
            mark.batches.retain(|batch| !batch.has_expired(time_ms));
            mark.batches.push(Batch { first, time_ms });
        }
        self.keys.insert(name.to_owned(), mark);
    }

    pub(super) fn remove(&mut self, name: &String) {
        self.keys.remove(name);
    }

    /// Follows log time when it is set back, or values would stay until the clocks reach it again.
    pub(super) fn set_back(&mut self, new_ms: u64) {
        for (name, mark) in std::mem::take(&mut self.keys).iter() {
            let mut mark = mark.clone();
            for batch in &mut mark.batches {
                batch.time_ms = batch.time_ms.min(new_ms);
            }
            self.keys.insert(name.clone(), mark);
        }
    }

    pub(in super::super) fn hash(&self, function: HashFunction) -> u64 {
        hash_of(&(self.since, self.keys.hash(function)))
    }
}

impl Mark {
    /// Returns the slot below which the values have expired. The current value is in slot `last`.
    pub(super) fn expired_below(&self, last: Slot, clock_ms: u64) -> Slot {
        let oldest = self.batches.iter().find(|batch| !batch.has_expired(clock_ms));
        oldest.map_or(last, |batch| batch.first)
    }

    /// Returns slots below `end` in which puts have written all events of this key.
    pub(super) fn puts_below(&self, end: Slot) -> Range<Slot> {
        self.puts_from.unwrap_or(end)..end
    }

    fn has_open_batch(&self, time_ms: u64) -> bool {
        self.batches.last().is_some_and(|batch| time_ms < batch.time_ms.saturating_add(BATCH_MS))
    }
}

impl Batch {
    fn has_expired(&self, time_ms: u64) -> bool {
        self.time_ms.saturating_add(REPLACED_TTL_MS) <= time_ms
    }
}
