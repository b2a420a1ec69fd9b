//! Embeds the lock or poll state machine in [`All`](super::All).
//!
//! Both machines assume that they own the whole archive. The wrapper therefore tags a machine's
//! entries, records their slots, and gives the machine a view with only those slots. When the
//! history is cut, the entries that the machine still needs move from the archive into the state.

use std::cell::Cell;

use bytes::Bytes;

use super::hashed::{HashedMap, SlotSet, hash_of, hash_using};
use crate::paxos::Slot;
use crate::rsm::{Archive, Context, StateMachine};
use crate::rsm::{HashFunction, archive::Pages};
use crate::wire::{codec, service_tag};

/// The maximum number of entries in a page. Each entry costs a separate archive read.
const PAGE_ENTRIES_MAX: usize = 16;

/// The maximum size of the cut entries that the state holds, in bytes.
const SAVED_BYTES_MAX: usize = 8 << 20;

/// The beginning of a stored machine that has saved entries. No machine's snapshot begins so.
const SAVED_MARKER: [u8; 8] = [0xff; 8];

#[derive(Clone, Debug, Default)]
pub(super) struct Wrapped<M, const TAG: u8> {
    machine: M,
    /// The slots of the machine's archive entries.
    slots: SlotSet,
    /// The bodies of the cut entries that the machine needs. They directly precede `slots`.
    saved: HashedMap<Slot, Bytes>,
    /// The cached hash of the machine's snapshot, which each step clears.
    hash: Cell<Option<(HashFunction, u64)>>,
}

/// The stored form of a [`Wrapped`]: the machine's snapshot, and the slots of its entries.
pub(super) type Stored = (Bytes, SlotSet);

impl<M: StateMachine + Default, const TAG: u8> Wrapped<M, TAG> {
    pub(super) fn machine(&self) -> &M {
        &self.machine
    }

    pub(super) fn entry_count(&self) -> usize {
        self.slots.len()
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

    /// Forgets the entries below a slot.
    pub(super) fn cut(&mut self, first: Slot) {
        self.slots.retain(|slot, ()| *slot >= first);
    }

    /// Like [`cut`](Wrapped::cut), but saves the oldest entry that the machine needs and all later
    /// ones, within a limit. The newest entry is always saved, since it tells how far they reach.
    pub(super) fn cut_keeping(
        &mut self,
        first: Slot,
        archive: &Archive,
        needs: impl Fn(&M, &[u8]) -> bool,
    ) {
        for (slot, body) in self.read_newest_below(first, archive) {
            self.saved.insert(slot, body);
        }
        self.cut(first);
        let mut bytes: usize = self.saved.values().map(Bytes::len).sum();
        while let Some((slot, body)) = self.saved.first_key_value()
            && self.saved.len() > 1
            && (bytes > SAVED_BYTES_MAX || !needs(&self.machine, body))
        {
            let slot = *slot;
            bytes -= body.len();
            self.saved.remove(&slot);
        }
    }

    /// Reads the entries below a slot that a cut may save, newest first.
    pub(super) fn read_newest_below(&self, first: Slot, archive: &Archive) -> Vec<(Slot, Bytes)> {
        let mut entries = Vec::new();
        let mut bytes = 0;
        // Lost entries are cut from the archive before the machine hears of it.
        for (slot, ()) in self.slots.range(archive.first().min(first)..first).rev() {
            let Some(body) = read(archive, *slot) else { break };
            bytes += body.len();
            entries.push((*slot, body));
            if bytes > SAVED_BYTES_MAX {
                break;
            }
        }
        entries
    }

    /// Activates a version of the machine. A restored machine has version 1.
    pub(super) fn activate(&mut self, version: u32) {
        self.hash.take();
        self.machine.activate(version);
    }

    pub(super) fn set_time_back(&mut self, from_ms: u64, to_ms: u64) {
        self.hash.take();
        self.machine.set_time_back(from_ms, to_ms);
    }

    /// Returns the machine's view of the shared archive.
    pub(super) fn view<'a>(&'a self, archive: &'a Archive) -> impl Pages + 'a {
        View { slots: &self.slots, saved: &self.saved, archive }
    }

    pub(super) fn hash(&self, function: HashFunction) -> u64 {
        let machine = match self.hash.get() {
            Some((cached, hash)) if cached == function => hash,
            Some(_) | None => hash_using(function, &self.machine.snapshot()),
        };
        self.hash.set(Some((function, machine)));
        hash_of(&[machine, self.slots.hash(function).wrapping_add(self.saved.hash(function))])
    }

    /// Returns a value that has the encoding of [`Stored`].
    pub(super) fn stored(&self) -> (Bytes, &SlotSet) {
        let mut snapshot = self.machine.snapshot();
        if !self.saved.is_empty() {
            snapshot = codec::encode(&(SAVED_MARKER, &self.saved, Bytes::from(snapshot)));
        }
        (snapshot.into(), &self.slots)
    }

    pub(super) fn restored((snapshot, slots): Stored) -> Result<Self, String> {
        let (saved, snapshot) = match snapshot.strip_prefix(&SAVED_MARKER) {
            Some(rest) => codec::decode(rest).map_err(|error| error.to_string())?,
            None => (HashedMap::default(), snapshot),
        };
        let mut machine = M::default();
        machine.try_restore(&snapshot)?;
        Ok(Wrapped { machine, slots, saved, hash: Cell::default() })
    }
}

/// Reads the body of an entry, without its tag. If the entry is missing, the archive has already
/// recorded the read error.
fn read(archive: &Archive, slot: Slot) -> Option<Bytes> {
    archive.page(slot, 0).pop().map(|(_, entry)| entry.slice(entry.len().min(1)..))
}

struct View<'a> {
    saved: &'a HashedMap<Slot, Bytes>,
    slots: &'a SlotSet,
    archive: &'a Archive,
}

impl Pages for View<'_> {
    fn page(&self, from: Slot, bytes_max: usize) -> Vec<(Slot, Bytes)> {
        let (mut page, mut bytes) = (Vec::new(), 0);
        let saved = self.saved.range(from..).map(|(slot, body)| (slot, Some(body.clone())));
        let archived = self.slots.range(from..).map(|(slot, ())| (slot, read(self.archive, *slot)));
        for (slot, body) in saved.chain(archived).take(PAGE_ENTRIES_MAX) {
            let Some(body) = body else { break };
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
        let last = self.slots.keys().next_back().or(self.saved.keys().next_back());
        last.map_or(Slot(0), |slot| slot.next())
    }
}
