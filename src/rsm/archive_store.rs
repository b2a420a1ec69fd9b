//! Storage for the archive and the snapshots, which allow the log to be trimmed.
//!
//! [`ArchiveStore`] stores the archive: a service's history, append-only and keyed by slot.
//! [`SnapshotStore`] stores snapshots of the remaining state. Appending needs no sync,
//! because the log can restore the entries. A [`SnapshotToken`] proves that a snapshot and the
//! archive up to it are synced, so that the log below may be trimmed. At a restart, the node
//! restores the newest snapshot, truncates the archive to that snapshot's [`Extent`], and replays
//! the log from there. Truncating prevents duplicate entries. The truncated entries may come from a
//! long transfer, so they stay [recoverable](ArchiveStore::regain) until something else is
//! appended.
//!
//! ```
//! use indelible::{Slot, internals::rsm::MemoryArchive, rsm::*};
//!
//! # fn main() -> Result<(), ArchiveError> {
//! let mut store = MemoryArchive::default();
//! store.append(&[(Slot(3), "hello".into()), (Slot(7), "world".into())])?;
//! let extent = store.extent();
//! assert_eq!(extent, Extent::default().then(Slot(3), b"hello").then(Slot(7), b"world"));
//! assert_eq!(store.keep(Slot(8), extent, b"two lines")?, None);
//! store.append(&[(Slot(8), "again".into())])?;
//!
//! // After a crash:
//! let (slot, snapshot) = store.kept()?.remove(0);
//! assert_eq!((slot, &snapshot[..]), (Slot(8), &b"two lines"[..]));
//! store.cut(extent)?;
//! assert_eq!(store.page(Slot(4), 1000)?, [(Slot(7), "world".into())]);
//! # Ok(())
//! # }
//! ```

use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::hash::{HashFunction, HashSwitch, Rolling};
use super::repair::Repairer;
use super::snapshot_bytes::{SnapshotBytes, Spool, WriteSnapshot};
use crate::paxos::{Command, Slot};

#[cfg(test)]
pub mod contract;
pub mod memory;

pub use memory::MemoryArchive;

/// The length and the content hash of an archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Extent {
    /// The slot after the last entry.
    pub end: Slot,
    /// The number of entries.
    pub entries: u64,
    /// The size of all bodies in bytes.
    pub bytes: u64,
    /// The rolling hash over the slot, length and body of each entry.
    pub hash: u64,
}

/// Says whether an entry belongs to a prefix, given the extent before the entry and its slot. If an
/// entry passes, all earlier ones must pass.
pub(crate) type PrefixTest<'a> = &'a dyn Fn(Extent, Slot) -> bool;

/// A failure of an archive store. After a failed write or sync, the store writes nothing more.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    /// The disk or the operating system failed. With the kind [`io::ErrorKind::InvalidData`], a
    /// snapshot is intact, but the service cannot read it.
    #[error("{}: {}", path.display(), explain(source, self.is_unreadable()))]
    Io {
        /// The file or folder.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// Stored data is missing or was changed.
    #[error("{}: the archive is corrupted: {what}", path.display())]
    Damaged {
        /// The file or folder.
        path: PathBuf,
        /// A description of the damage and its location.
        what: String,
    },
}

/// The storage of the archive, used only by the node's own thread.
pub trait ArchiveStore: std::fmt::Debug + Send {
    /// Appends entries, which become durable only with a later [`SnapshotStore::store`].
    ///
    /// # Errors
    ///
    /// If the disk fails; such an error is final.
    ///
    /// # Panics
    ///
    /// If the slots do not ascend, because commands are applied in slot order.
    fn append(&mut self, entries: &[(Slot, Bytes)]) -> Result<(), ArchiveError>;

    /// Appends entries, given the archive's resulting extent `to`. An implementation can use that
    /// extent instead of hashing all bodies again.
    ///
    /// # Errors
    ///
    /// If the disk fails; such an error is final.
    fn append_up_to(&mut self, entries: &[(Slot, Bytes)], _to: Extent) -> Result<(), ArchiveError> {
        self.append(entries)
    }

    /// The extent of all entries.
    fn extent(&self) -> Extent;

    /// The entries from a slot on, in order: at most `bytes_max` bytes of bodies, but at least one.
    ///
    /// # Errors
    ///
    /// If the entries cannot be read, or differ from the appended ones.
    fn page(&self, from: Slot, bytes_max: usize) -> Result<Vec<(Slot, Bytes)>, ArchiveError>;

    /// Returns the entry of a slot, if it is intact and an index finds it faster than a page would.
    /// `None`, the default, says nothing about the entry: the caller then reads a page.
    #[doc(hidden)]
    fn indexed_entry(&self, _slot: Slot) -> Option<Bytes> {
        None
    }

    /// Truncates the archive to `to`. The removed entries stay recoverable until the next append.
    ///
    /// # Errors
    ///
    /// Fails, without any effect, if the archive does not have `to` as a prefix.
    fn cut(&mut self, to: Extent) -> Result<(), ArchiveError>;

    /// Recovers one batch of the entries that a [`cut`](ArchiveStore::cut) removed, even before a
    /// restart. The recovered entries are intact, contiguous with the archive's end, and durable.
    /// Returns `false` if there are no such entries; damaged ones are not an error.
    ///
    /// # Errors
    ///
    /// If the disk fails; such an error is final.
    fn regain(&mut self) -> Result<bool, ArchiveError>;

    /// Returns a place for an arriving snapshot of this length and hash, with any part of it that
    /// arrived before a restart. The default is in memory.
    ///
    /// # Errors
    ///
    /// If the disk fails; such an error is final.
    #[doc(hidden)]
    fn spool(&self, _length: u64, _hash: u64) -> Result<Spool, ArchiveError> {
        Ok(Spool::default())
    }

    /// Extends the prefix `from` by the following entries, up to the first that fails the test. The
    /// default reads all those entries.
    ///
    /// # Errors
    ///
    /// If the entries cannot be read.
    #[doc(hidden)]
    fn prefix(&self, from: Extent, test: PrefixTest<'_>) -> Result<Extent, ArchiveError> {
        prefix_by_pages(self, from, test)
    }

    /// Removes a batch of the entries below a slot, which retention has cut and no stored snapshot
    /// needs. The extent stays. Called until nothing is left to remove. The default keeps them.
    ///
    /// # Errors
    ///
    /// If the disk fails; such an error is final.
    fn remove_before(&mut self, _slot: Slot) -> Result<(), ArchiveError> {
        Ok(())
    }

    /// Whether [`remove_before`](ArchiveStore::remove_before) would remove another batch. An idle
    /// node then calls it more often.
    #[doc(hidden)]
    fn has_removable(&self, _slot: Slot) -> bool {
        false
    }

    /// Like [`remove_before`](ArchiveStore::remove_before), but removes all batches at once.
    ///
    /// # Errors
    ///
    /// If the disk fails; such an error is final.
    #[doc(hidden)]
    fn remove_all_before(&mut self, slot: Slot) -> Result<(), ArchiveError> {
        self.remove_before(slot)
    }

    /// Durably removes all snapshots, and records that this was intended. Returns false if the
    /// store cannot do that, as by default.
    ///
    /// # Errors
    ///
    /// If the disk fails; such an error is final.
    #[doc(hidden)]
    fn drop_snapshots(&mut self) -> Result<bool, ArchiveError> {
        Ok(false)
    }

    /// Whether [`drop_snapshots`](ArchiveStore::drop_snapshots) has begun since the last snapshot.
    ///
    /// # Errors
    ///
    /// If the disk fails.
    #[doc(hidden)]
    fn has_dropped_snapshots(&self) -> Result<bool, ArchiveError> {
        Ok(false)
    }

    /// Whether the store has a snapshot file, even a damaged one, and none of another store.
    ///
    /// # Errors
    ///
    /// If the disk fails.
    #[doc(hidden)]
    fn has_snapshot_files(&self) -> Result<bool, ArchiveError> {
        Ok(false)
    }

    /// Sets the extent to the later extent `base`, whose entries the cluster has cut. A state
    /// transfer appends the entries after it. The stored entries must stay, for the old snapshots.
    ///
    /// # Errors
    ///
    /// If the disk fails; such an error is final. The default always fails.
    fn skip_to(&mut self, base: Extent) -> Result<(), ArchiveError> {
        let why = format!(
            "cannot skip to slot {}: this `ArchiveStore` does not support truncation",
            base.end
        );
        Err(ArchiveError::unsupported(&why))
    }

    /// Checks that the store reaches back to the end of `base`, without reading entries.
    ///
    /// # Errors
    ///
    /// If the first entries after `base` are missing.
    #[doc(hidden)]
    fn check_base(&self, _base: Extent) -> Result<(), ArchiveError> {
        Ok(())
    }

    /// The last value of [`set_hash_switch`](ArchiveStore::set_hash_switch). `None`, the default,
    /// means that this store hashes only with [`Extent::then`], so its cluster never switches.
    #[doc(hidden)]
    fn hash_switch(&self) -> Option<HashSwitch> {
        None
    }

    /// Sets the slot from which entries are hashed with XXH3, before any such entry is appended or
    /// repaired. The store need not remember the slot across a restart.
    #[doc(hidden)]
    fn set_hash_switch(&mut self, _switch: HashSwitch) {}

    /// Whether this store implements [`spill`](ArchiveStore::spill), which any clone may call.
    #[doc(hidden)]
    fn can_spill(&self) -> bool {
        false
    }

    /// Durably replaces the spilled log from slot `first` on with these decided commands. Drops
    /// some slots below `keep_from`, and returns whether another call would drop more.
    ///
    /// # Errors
    ///
    /// If the disk fails; such an error is final.
    #[doc(hidden)]
    fn spill(
        &mut self,
        _first: Slot,
        _commands: &[Command],
        _keep_from: Slot,
    ) -> Result<bool, ArchiveError> {
        Err(ArchiveError::of_snapshot(io::ErrorKind::Unsupported.into()))
    }

    /// Returns some spilled commands from a slot on; none if that slot is missing or damaged.
    ///
    /// # Errors
    ///
    /// If the disk fails.
    #[doc(hidden)]
    fn read_spilled(&self, _from: Slot) -> Result<Vec<Command>, ArchiveError> {
        Ok(Vec::new())
    }

    /// Returns the means to repair this store. Without them, a failed read stops the node.
    #[doc(hidden)]
    fn repairer(&self) -> Option<Repairer> {
        None
    }

    /// A copy of the archive; for an archive on disk, a second handle to the same files.
    fn clone_box(&self) -> Box<dyn ArchiveStore>;
}

/// Implements [`ArchiveStore::prefix`] by reading all entries.
pub(crate) fn prefix_by_pages(
    store: &(impl ArchiveStore + ?Sized),
    from: Extent,
    test: PrefixTest<'_>,
) -> Result<Extent, ArchiveError> {
    let switch = store.hash_switch().unwrap_or_default();
    let mut found = from;
    loop {
        let page = store.page(found.end, 1 << 20)?;
        found = found.and_while(switch, &page, test);
        // An empty page is the end of the archive. A page that was not taken whole has an entry
        // that fails the test.
        if page.last().is_none_or(|(slot, _)| slot.next() != found.end) {
            return Ok(found);
        }
    }
}

/// Proof, made by [`SnapshotStore::keep`], that a snapshot and the archive up to it are synced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotToken {
    slot: Slot,
}

/// The storage of the two newest snapshots.
pub trait SnapshotStore {
    /// Syncs the archive at least up to `archive`, then durably stores the snapshot of the state
    /// before `slot`. Retains one earlier snapshot. Removes all others, including snapshots of
    /// later slots and snapshots whose archive entries were truncated.
    ///
    /// # Errors
    ///
    /// If the disk fails; such an error is final.
    ///
    /// # Panics
    ///
    /// If the archive is shorter than `archive`: entries are appended before the snapshot.
    fn store(&mut self, slot: Slot, archive: Extent, snapshot: &[u8]) -> Result<(), ArchiveError>;

    /// [Stores](SnapshotStore::store) a snapshot. Returns the token of the older of the two stored
    /// snapshots, if there are two. Only the log below the older snapshot may be trimmed, because
    /// the newer one may be lost.
    ///
    /// # Errors
    ///
    /// If the disk fails; such an error is final.
    fn keep(
        &mut self,
        slot: Slot,
        archive: Extent,
        snapshot: &[u8],
    ) -> Result<Option<SnapshotToken>, ArchiveError> {
        self.store(slot, archive, snapshot)?;
        Ok(SnapshotToken::of_older(&self.stored()?))
    }

    /// Returns the intact snapshots with their slots, newest first, unless their archive was cut.
    ///
    /// # Errors
    ///
    /// If the snapshots cannot be read. Damaged snapshots are left out without an error.
    fn kept(&self) -> Result<Vec<(Slot, Bytes)>, ArchiveError>;

    /// Like [`store`](SnapshotStore::store), for a snapshot of `length` bytes that `write` writes.
    /// The default collects the snapshot in memory.
    ///
    /// # Errors
    ///
    /// If the disk or `write` fails; such an error is final.
    #[doc(hidden)]
    fn store_from(
        &mut self,
        slot: Slot,
        archive: Extent,
        length: u64,
        write: &mut WriteSnapshot<'_>,
    ) -> Result<(), ArchiveError> {
        let mut snapshot = Vec::with_capacity(length as usize);
        write(&mut snapshot).map_err(ArchiveError::of_snapshot)?;
        self.store(slot, archive, &snapshot)
    }

    /// Syncs a batch of archive entries ahead of the next snapshot, if many have piled up, as in a
    /// state transfer. Returns whether there was such a batch.
    ///
    /// # Errors
    ///
    /// If the disk fails; such an error is final.
    #[doc(hidden)]
    fn sync_ahead(&mut self) -> Result<bool, ArchiveError> {
        Ok(false)
    }

    /// Like [`kept`](SnapshotStore::kept), but large snapshots may stay in their files.
    ///
    /// # Errors
    ///
    /// If the snapshots cannot be read. Damaged snapshots are left out without an error.
    #[doc(hidden)]
    fn stored(&self) -> Result<Vec<(Slot, SnapshotBytes)>, ArchiveError> {
        Ok(self.kept()?.into_iter().map(|(slot, bytes)| (slot, bytes.into())).collect())
    }
}

impl ArchiveError {
    pub(crate) fn io(path: &Path, source: io::Error) -> ArchiveError {
        ArchiveError::Io { path: path.to_owned(), source }
    }

    pub(crate) fn damaged(path: &Path, what: impl Into<String>) -> ArchiveError {
        ArchiveError::Damaged { path: path.to_owned(), what: what.into() }
    }

    /// Makes the error for something that a custom store cannot do.
    pub(crate) fn unsupported(why: &str) -> ArchiveError {
        ArchiveError::io(Path::new("archive"), io::Error::new(io::ErrorKind::Unsupported, why))
    }

    /// Makes the error for a snapshot that has no file yet.
    pub(crate) fn of_snapshot(source: io::Error) -> ArchiveError {
        ArchiveError::io(Path::new("snapshots"), source)
    }

    /// Makes the error for an intact snapshot that the service cannot decode.
    pub(crate) fn unreadable(slot: Slot, why: &str) -> ArchiveError {
        let line = format!(
            "the service cannot read the snapshot at slot {slot} ({why}). The checksum is valid, \
             so the snapshot was written by a different version or service. Keep the store, and \
             run the binary that wrote the snapshot, or a newer one"
        );
        ArchiveError::of_snapshot(io::Error::new(io::ErrorKind::InvalidData, line))
    }

    /// Makes the error for an activation in the log that this program cannot follow.
    pub(crate) fn outdated(slot: Slot, why: &str) -> ArchiveError {
        let line =
            format!("cannot apply slot {slot}: {why}. Upgrade the binary; the store is intact");
        ArchiveError::io(Path::new("log"), io::Error::new(io::ErrorKind::InvalidData, line))
    }

    /// Whether this error is about an intact snapshot or log that the service cannot read.
    pub(crate) fn is_unreadable(&self) -> bool {
        matches!(self, Self::Io { source, .. } if source.kind() == io::ErrorKind::InvalidData)
    }
}

/// Returns the message for an IO error, with its remedy.
fn explain(error: &io::Error, has_remedy: bool) -> String {
    // An unreadable snapshot is no fault of the disk, so the usual advice would mislead.
    if has_remedy || error.kind() == io::ErrorKind::Unsupported {
        return error.to_string();
    }
    format!("{error}. Check the disk and its free space, then restart the node")
}

impl Default for Extent {
    /// The extent of an empty archive.
    fn default() -> Extent {
        Extent { end: Slot(0), entries: 0, bytes: 0, hash: Rolling::default().value() }
    }
}

impl Extent {
    /// Returns the extent after one more entry, with the FNV-1a hash that a cluster with a custom
    /// [`ArchiveStore`] uses.
    ///
    /// # Panics
    ///
    /// If `slot` is not above the slots of all earlier entries.
    #[must_use]
    pub fn then(self, slot: Slot, body: &[u8]) -> Extent {
        self.then_using(HashFunction::Fnv, slot, body)
    }

    /// Like [`then`](Extent::then), with this hash function.
    pub(crate) fn then_using(self, function: HashFunction, slot: Slot, body: &[u8]) -> Extent {
        assert!(self.end <= slot, "the archive grows in slot order");
        let length = body.len() as u64;
        let mut hash = Rolling::from_value(self.hash).using(function);
        // With the slot and the length, the same bytes in other entries give another hash.
        hash.mix(&slot.0.to_le_bytes());
        hash.mix(&length.to_le_bytes());
        hash.mix(body);
        Extent {
            end: slot.next(),
            entries: self.entries + 1,
            bytes: self.bytes + length,
            hash: hash.value(),
        }
    }

    /// The size of the entries in a file: their bodies, and 16 bytes each.
    pub(crate) fn size(self) -> u64 {
        self.bytes + 16 * self.entries
    }

    /// Returns the extent after these entries, up to the first that fails the test.
    pub(crate) fn and_while(
        mut self,
        switch: HashSwitch,
        entries: &[(Slot, Bytes)],
        test: PrefixTest<'_>,
    ) -> Extent {
        for (slot, body) in entries {
            if !test(self, *slot) {
                break;
            }
            self = self.then_using(switch.function(*slot), *slot, body);
        }
        self
    }

    /// Returns the extent after these entries.
    #[must_use]
    pub(crate) fn and_all(self, switch: HashSwitch, entries: &[(Slot, Bytes)]) -> Extent {
        self.and_while(switch, entries, &|_, _| true)
    }
}

impl std::fmt::Display for Extent {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Extent { end, entries, bytes, hash } = self;
        write!(f, "{entries} entries before slot {} ({bytes} bytes, hash {hash:016x})", end.0)
    }
}

impl SnapshotToken {
    /// Returns the token of the older one among the result of [`SnapshotStore::stored`].
    pub(crate) fn of_older(stored: &[(Slot, SnapshotBytes)]) -> Option<SnapshotToken> {
        // The newest snapshot may turn out damaged, and the older one then needs the log after it.
        stored.get(1).map(|(slot, _)| SnapshotToken { slot: *slot })
    }

    /// The slot of the snapshot. The log may drop every slot below.
    #[must_use]
    pub fn slot(self) -> Slot {
        self.slot
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if the hash leaves out the slot or the length: different entries could look equal.
    #[test]
    fn an_extent_is_over_slot_length_and_body() {
        let mut hash = Rolling::default();
        for part in [&[5, 0, 0, 0, 0, 0, 0, 0][..], &[2, 0, 0, 0, 0, 0, 0, 0], b"hi"] {
            hash.mix(part);
        }
        let extent = Extent { end: Slot(6), entries: 1, bytes: 2, hash: hash.value() };
        assert_eq!(Extent::default().then(Slot(5), b"hi"), extent);
    }

    /// Fails if the advice does not match the cause.
    #[test]
    fn the_remedy_depends_on_the_kind_of_error() {
        let explained = |kind| explain(&io::Error::new(kind, "cause"), false);
        assert_eq!(explained(io::ErrorKind::Unsupported), "cause");
        assert_eq!(
            explained(io::ErrorKind::StorageFull),
            "cause. Check the disk and its free space, then restart the node"
        );
    }
}
