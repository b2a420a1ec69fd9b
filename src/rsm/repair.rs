//! The interface through which a node finds and repairs damage in the files of its archive store.
//!
//! A [`Damage`] lies between two extents whose own checksums are right. The later extent has the
//! hash of all entries, so a repair needs no trust in the members that supply the copies.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::archive_store::{ArchiveError, Extent};
use super::hash::HashSwitch;
use crate::paxos::Slot;

/// The most history that one repair covers. Only the hash at its end verifies any of it, so all of
/// it is in memory at once.
pub(crate) const REPAIR_BYTES_MAX: u64 = 64 << 20;

/// A file of an archive store, by the slot in its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum StoredFile {
    /// The segment that holds this slot, or would hold it if it were not missing.
    Segment(Slot),
    Snapshot(Slot),
    Spilled(Slot),
}

/// The intact entries in a range of slots.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Salvage {
    pub(crate) entries: Vec<(Slot, Bytes)>,
    /// The ranges in which entries may be missing, ascending.
    pub(crate) holes: Vec<Range<Slot>>,
    /// The slot at which the search has ended.
    pub(crate) end: Slot,
}

/// A damaged part of the archive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Damage {
    /// The extent of the archive before this part.
    pub(crate) from: Extent,
    /// The extent of the archive after this part.
    pub(crate) to: Extent,
    /// The switch of the hash function, which may lie within this part.
    pub(crate) hash_switch: HashSwitch,
    /// The entries that are left, up to [`REPAIR_BYTES_MAX`].
    pub(crate) left: Salvage,
    /// The file, and what is wrong with it.
    pub(crate) what: String,
}

/// The files of an archive store that can be repaired. Any thread may call the methods that only
/// read.
pub(crate) trait Repair: Debug + Send + Sync {
    /// Lists the files that a complete scrub reads, also those that should exist and are gone.
    fn files(&self) -> Vec<StoredFile>;

    /// Reads a file from the disk, and makes it a suspect unless it is intact. Calls `pause` within
    /// a large file, and gives up if that returns false.
    fn scrub(&self, file: StoredFile, pause: &mut dyn FnMut() -> bool);

    /// Removes and returns a file in which a read or a scrub has failed. It may be intact
    /// nevertheless, because the cause may have passed.
    fn take_suspect(&self) -> Option<StoredFile>;

    /// Returns the intact entries in these slots, until their bodies exceed `bytes_max`.
    fn salvage(&self, slots: Range<Slot>, bytes_max: usize) -> Salvage;

    /// Like [`salvage`](Repair::salvage), but also searches the files past the end of the archive.
    /// Nothing vouches for those entries, so use them only with [`Damage::complete`].
    fn find_copies(&self, slots: Range<Slot>, bytes_max: usize) -> Salvage;

    /// Returns the damage around a slot, if there is any. The entries of `base` are cut, so damage
    /// among them counts only if it hides later entries.
    fn inspect(&self, base: Extent, slot: Slot) -> Option<Damage>;

    /// Rewrites the files of a damaged part with all its entries, which [`Damage::complete`] has
    /// returned. Returns false if the disk has no room for that now.
    ///
    /// # Errors
    ///
    /// If the disk fails; such an error is final.
    fn rewrite(&self, damage: &Damage, entries: &[(Slot, Bytes)]) -> Result<bool, ArchiveError>;

    /// Truncates the archive to an extent that is known to be a prefix, if damage keeps the store
    /// from checking that. Returns whether it has.
    fn cut_despite_damage(&self, to: Extent) -> bool;

    /// Treats a snapshot as damaged, so that the next one takes its place.
    fn condemn_snapshot(&self, slot: Slot);
}

/// A handle of the files of an archive store, for their repair.
#[derive(Clone, Debug)]
pub struct Repairer(pub(crate) Arc<dyn Repair>);

impl Repairer {
    /// Iterates over the intact entries in the files from a slot on, also past the archive's end.
    pub(crate) fn copies_from(self, mut next: Slot) -> impl Iterator<Item = (Slot, Bytes)> {
        const PAGE_BYTES: usize = 4 << 20;
        let page = move || {
            let page = self.0.find_copies(next..Slot(u64::MAX), PAGE_BYTES).entries;
            next = page.last()?.0.next();
            Some(page)
        };
        std::iter::from_fn(page).flatten()
    }
}

impl Salvage {
    /// Returns the entries before the first hole.
    pub(crate) fn up_to_hole(mut self) -> Vec<(Slot, Bytes)> {
        if let Some(hole) = self.holes.first() {
            self.entries.retain(|(slot, _)| *slot < hole.start);
        }
        self.entries
    }
}

impl Damage {
    pub(crate) fn slots(&self) -> Range<Slot> {
        self.from.end..self.to.end
    }

    pub(crate) fn is_too_long(&self) -> bool {
        self.to.size().saturating_sub(self.from.size()) > REPAIR_BYTES_MAX
    }

    /// Adds copies to the entries that are left. Returns the result only if it has the right hash.
    pub(crate) fn complete(
        &self,
        copies: impl IntoIterator<Item = (Slot, Bytes)>,
    ) -> Option<Vec<(Slot, Bytes)>> {
        // A copy replaces an own entry, which may be wrong in spite of its checksum.
        let mut entries = BTreeMap::from_iter(self.left.entries.iter().cloned());
        entries.extend(copies.into_iter().filter(|(slot, _)| self.slots().contains(slot)));
        let entries = Vec::from_iter(entries);
        (self.from.and_all(self.hash_switch, &entries) == self.to).then_some(entries)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(slot: u64, body: &'static str) -> (Slot, Bytes) {
        (Slot(slot), Bytes::from(body))
    }

    /// Fails if copies are used without the check of the hash, or if one outside the damaged part
    /// spoils a repair.
    #[test]
    fn repair_accepts_only_copies_that_match_the_hash() {
        let from = Extent::default().then(Slot(1), b"before");
        let whole = [entry(3, "a"), entry(5, "b"), entry(8, "c")];
        let entries = vec![entry(3, "a"), entry(8, "c")];
        let left = Salvage { entries, ..Salvage::default() };
        let hash_switch = HashSwitch::at(Slot(5));
        let to = from.and_all(hash_switch, &whole);
        let damage = Damage { from, to, hash_switch, left, what: String::new() };
        let complete = |copies: &[(Slot, Bytes)]| damage.complete(copies.to_vec());
        assert_eq!(complete(&[entry(1, "x"), entry(5, "b"), entry(9, "x")]), Some(whole.to_vec()));
        assert_eq!(complete(&[]), None);
        assert_eq!(complete(&[entry(5, "B")]), None);
        assert_eq!(complete(&[entry(6, "b")]), None);
        assert_eq!(complete(&[entry(5, "b"), entry(6, "")]), None);
    }
}
