//! Finds the slot from which a reader is consistent again after it has passed deleted events.
//!
//! A reader cannot get the events of a deleted topic. From such an event to the *next* deletion of
//! its name, the reader's state is one that never existed. Waiting for any later deletion would be
//! safe too, but a reader that is slower than the writers would then never finish.

use std::collections::BTreeSet;

use crate::paxos::Slot;
use crate::rsm::Archive;
use crate::services::all::topics::Deletion;

/// The size of the entries that one query searches for deletions, beyond its page.
const SEARCH_BYTES_MAX: usize = 4 << 20;

/// The size of the entries of one read in that search.
const READ_BYTES: usize = 128 << 10;

/// The names whose last change in a scan is an event that was deleted later.
#[derive(Default)]
pub(super) struct Withheld {
    names: BTreeSet<String>,
    /// The slot since which `names` has not been empty.
    since: Slot,
}

impl Withheld {
    pub(super) fn on_deleted_event(&mut self, slot: Slot, name: &str) {
        if self.names.is_empty() {
            self.since = slot;
        }
        self.names.insert(name.to_owned());
    }

    pub(super) fn on_entry(&mut self, entry: &[u8]) {
        if let Some(name) = Deletion::peek(entry) {
            self.names.remove(name);
        }
    }

    /// Returns the last slot at which the scan lacked no event; `None` if it lacks none now.
    pub(super) fn since(&self) -> Option<Slot> {
        (!self.names.is_empty()).then_some(self.since)
    }

    /// Returns a slot below which each name has a deletion from `from` on. `deletions_end` returns
    /// the slot after the last deletion of a name, which has to do if the next one is too far away.
    pub(super) fn settled(
        mut self,
        from: Slot,
        archive: &Archive,
        deletions_end: impl Fn(&str) -> Slot,
    ) -> Slot {
        let end_for = |names: &BTreeSet<String>| {
            names.iter().map(|name| deletions_end(name)).max().unwrap_or_default()
        };
        let end = end_for(&self.names);
        let mut next = from;
        let mut bytes = 0;
        while next < end && bytes < SEARCH_BYTES_MAX {
            let entries = archive.page(next, READ_BYTES);
            if entries.is_empty() {
                break;
            }
            for (slot, entry) in entries {
                self.on_entry(&entry);
                next = slot.next();
                bytes += entry.len();
                if self.names.is_empty() {
                    return next.min(end);
                }
            }
        }
        // The deletions that the search has found lie below `next`.
        end_for(&self.names).max(next.min(end))
    }
}
