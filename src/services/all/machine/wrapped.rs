//! Embeds the lock or poll state machine in [`All`](super::All).
//!
//! Both machines assume that they own the whole archive. The wrapper therefore tags a machine's
//! entries, records their slots, and gives the machine a view with only those slots.

use std::cell::OnceCell;

use bytes::Bytes;

use super::hashed::{SlotSet, hash_bytes, hash_of};
use crate::paxos::Slot;
use crate::rsm::archive::Pages;
use crate::rsm::{Archive, Context, StateMachine};
use crate::wire::service_tag;

/// The maximum number of entries in a page. Each entry costs a separate archive read.
const PAGE_ENTRIES_MAX: usize = 16;

#[derive(Clone, Debug, Default)]
pub(super) struct Wrapped<M, const TAG: u8> {
    machine: M,
    /// The slots of the machine's archive entries.
    slots: SlotSet,
    /// The cached hash of the machine's snapshot, which each step clears.
    hash: OnceCell<u64>,
}

/// The stored form of a [`Wrapped`]: the machine's snapshot, and the slots of its entries.
pub(super) type Stored = (Bytes, SlotSet);

impl<M: StateMachine + Default, const TAG: u8> Wrapped<M, TAG> {
    pub(super) fn machine(&self) -> &M {
        &self.machine
    }

    /// Runs a step of the machine on an empty archive. Returns the result, and the tagged entry of
    /// the step, which the caller archives.
    pub(super) fn step<T>(
        &mut self,
        context: &mut Context<'_>,
        step: impl FnOnce(&mut M, &mut Context<'_>) -> T,
    ) -> (T, Option<Bytes>) {
        self.hash.take();
        let shared = std::mem::take(context.archive);
        let result = step(&mut self.machine, context);
        let own = std::mem::replace(context.archive, shared);
        let entry = own.page(context.at, 0).pop().map(|(_, body)| service_tag::tagged(TAG, &body));
        if entry.is_some() {
            self.slots.insert(context.at, ());
        }
        (result, entry)
    }

    /// Returns the machine's view of the shared archive.
    pub(super) fn view<'a>(&'a self, archive: &'a Archive) -> impl Pages + 'a {
        View { slots: &self.slots, archive }
    }

    pub(super) fn hash(&self) -> u64 {
        let machine = *self.hash.get_or_init(|| hash_bytes(&self.machine.snapshot()));
        hash_of(&[machine, self.slots.hash()])
    }

    /// Returns a value that has the encoding of [`Stored`].
    pub(super) fn stored(&self) -> (Bytes, &SlotSet) {
        (self.machine.snapshot().into(), &self.slots)
    }

    pub(super) fn restored((snapshot, slots): Stored) -> Result<Self, String> {
        let mut machine = M::default();
        machine.try_restore(&snapshot)?;
        Ok(Wrapped { machine, slots, hash: OnceCell::new() })
    }
}

struct View<'a> {
    slots: &'a SlotSet,
    archive: &'a Archive,
}

impl Pages for View<'_> {
    fn page(&self, from: Slot, bytes_max: usize) -> Vec<(Slot, Bytes)> {
        let (mut page, mut bytes) = (Vec::new(), 0);
        for (slot, ()) in self.slots.range(from..).take(PAGE_ENTRIES_MAX) {
            // If the entry is missing, the archive has already recorded the read error.
            let Some((_, entry)) = self.archive.page(*slot, 0).pop() else { break };
            let body = entry.slice(entry.len().min(1)..);
            bytes += body.len();
            if page.is_empty() || bytes <= bytes_max {
                page.push((*slot, body));
            }
            if bytes >= bytes_max {
                break;
            }
        }
        page
    }

    fn end(&self) -> Slot {
        self.slots.last_key_value().map_or(Slot(0), |(slot, ())| slot.next())
    }
}
