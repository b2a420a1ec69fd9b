//! Snapshot files, each written under a temporary name and renamed. The two newest are retained.
//!
//! Each file has a checksummed header, the node's fingerprint, the slot, the extent and the state.
//! A small file is read whole, each time. A large one is left to `large_snapshot`.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::file::SNAPSHOT;
use super::file_system::FileSystem;
use super::large_snapshot::{self, STATE_OFFSET};
use super::spool;
use crate::paxos::Slot;
use crate::rsm::{ArchiveError, Extent, SnapshotBytes, WriteSnapshot};
use crate::storage::disk::blocks::is_unreadable;
use crate::wire::codec;

const LOG_TARGET: &str = "indelible::shelf::snapshots";

/// The fields of a snapshot file that precede the state.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Header {
    fingerprint: u32,
    slot: Slot,
    archive: Extent,
    /// The length of the state.
    length: u64,
}

/// The content of a snapshot file.
#[derive(Clone, Debug)]
pub(super) struct Snapshot {
    /// The first slot that the state does not include.
    pub(super) slot: Slot,
    /// The extent of the archive at the time of the snapshot.
    pub(super) archive: Extent,
    /// The state, as encoded by the node.
    pub(super) state: SnapshotBytes,
}

/// The folder of the snapshots. Writing a new file there needs no lock.
#[derive(Clone, Debug)]
pub(super) struct Folder {
    pub(super) files: Arc<dyn FileSystem>,
    pub(super) path: PathBuf,
    pub(super) fingerprint: u32,
    /// The maximum length of a state that is held in memory.
    pub(super) small_bytes: u64,
}

/// A snapshot that is ready to get its name.
#[derive(Debug)]
pub(super) enum Prepared {
    /// The bytes of the whole file.
    Small(Vec<u8>),
    /// A synced temporary file, and its state.
    Large(PathBuf, SnapshotBytes),
}

#[derive(Debug)]
pub(super) struct Snapshots {
    folder: Folder,
    /// The content or the damage of each large file that was verified, and of condemned files.
    large: BTreeMap<Slot, Result<Snapshot, String>>,
    /// The maximum number of archive entries for a valid snapshot. A snapshot with more entries
    /// belongs to a discarded history.
    entries: u64,
    /// The snapshots that this process has read or stored, and has not removed or replaced.
    expected: BTreeSet<Slot>,
}

/// The number of retained snapshots. If the newer snapshot is damaged, the older one is used.
const SNAPSHOTS_MAX: usize = 2;

/// The name of the empty file that says that the snapshots were dropped, and are not lost.
pub(super) const DROPPED: &str = "dropped";

/// The reason why an intact snapshot of another store is not used.
const FOREIGN: &str = "the file belongs to a different node";

impl Folder {
    pub(super) fn new(
        files: Arc<dyn FileSystem>,
        path: &Path,
        fingerprint: u32,
        small_bytes: u64,
    ) -> Folder {
        Folder { files, path: path.to_owned(), fingerprint, small_bytes }
    }

    /// Collects the `length` bytes of a new snapshot.
    pub(super) fn prepare(
        &self,
        slot: Slot,
        archive: Extent,
        length: u64,
        state: &mut WriteSnapshot<'_>,
    ) -> Result<Prepared, ArchiveError> {
        let path = SNAPSHOT.path(&self.path, slot);
        let failed = |error| ArchiveError::io(&path, error);
        let mut content =
            codec::encode(&Header { fingerprint: self.fingerprint, slot, archive, length });
        if length > self.small_bytes {
            let written = large_snapshot::write(&*self.files, &path, &content, length, state);
            return written
                .map(|(temporary, state)| Prepared::Large(temporary, state))
                .map_err(failed);
        }
        let header_bytes = content.len();
        state(&mut content).map_err(failed)?;
        large_snapshot::check_length((content.len() - header_bytes) as u64, length)
            .map_err(failed)?;
        Ok(Prepared::Small(SNAPSHOT.seal(&content)))
    }

    /// Stores a large snapshot whose temporary file was deleted while it was being written. `state`
    /// still has that file open.
    fn copy_deleted(
        &self,
        path: &Path,
        slot: Slot,
        archive: Extent,
        state: &SnapshotBytes,
    ) -> io::Result<SnapshotBytes> {
        let length = state.length();
        let header =
            codec::encode(&Header { fingerprint: self.fingerprint, slot, archive, length });
        let (temporary, copy) =
            large_snapshot::write(&*self.files, path, &header, length, &mut |out| {
                state.pieces().try_for_each(|it| out.write_all(&it.map_err(io::Error::other)?))
            })?;
        self.files.rename(&temporary, path).map(|()| copy)
    }

    /// The slots of all snapshot files, intact or not, ascending.
    pub(super) fn snapshot_slots(&self) -> Result<Vec<Slot>, ArchiveError> {
        SNAPSHOT.list(&*self.files, &self.path).map_err(|error| ArchiveError::io(&self.path, error))
    }

    /// Checks the header of a file whose checksum is right.
    fn check(&self, slot: Slot, header: &[u8], state: SnapshotBytes) -> Result<Snapshot, String> {
        let header: Header = codec::decode_prefix(header).map_err(|error| error.to_string())?;
        if header.length != state.length() {
            return Err(format!(
                "the snapshot data is {} bytes long, but the header specifies {} bytes",
                state.length(),
                header.length
            ));
        }
        // A copied or renamed file has a valid checksum, but is not this node's state at this slot.
        if header.fingerprint != self.fingerprint {
            return Err(FOREIGN.to_owned());
        }
        if header.slot != slot {
            return Err(format!(
                "the slot in the header ({}) does not match the file name",
                header.slot.0
            ));
        }
        Ok(Snapshot { slot, archive: header.archive, state })
    }

    /// Removes the files with these names. Another thread may remove the same files.
    pub(super) fn remove_where(&self, is_unused: impl Fn(&str) -> bool) -> io::Result<()> {
        let names = self.files.names(&self.path)?;
        for name in names.iter().filter(|name| is_unused(&name.to_string_lossy())) {
            match self.files.remove(&self.path.join(name)) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => (),
                removed => removed?,
            }
        }
        Ok(())
    }
}

impl Snapshots {
    pub(super) fn new(folder: Folder) -> Snapshots {
        Snapshots { folder, large: BTreeMap::new(), entries: u64::MAX, expected: BTreeSet::new() }
    }

    /// The snapshots whose files exist, unless somebody else has deleted them.
    pub(super) fn expected(&self) -> &BTreeSet<Slot> {
        &self.expected
    }

    /// Syncs the snapshot folder. An earlier process may have crashed between the rename of a
    /// snapshot and the sync, and this process will rely on that snapshot to trim the log.
    pub(super) fn sync_inherited(&self) -> Result<(), ArchiveError> {
        self.folder.files.sync_folder(&self.folder.path).map_err(|error| self.error(error))
    }

    /// Invalidates the snapshots above `to`, after the archive was truncated to that extent.
    pub(super) fn cut(&mut self, to: Extent) {
        self.entries = self.entries.min(to.entries);
    }

    /// Treats a snapshot as damaged from now on, whatever an earlier or a later read shows.
    pub(super) fn condemn(&mut self, slot: Slot) {
        self.large.insert(slot, Err("a previous attempt to read this file failed".to_owned()));
    }

    /// Deletes the snapshots that a cut has invalidated, before new entries are appended. If the
    /// new entries were equal to the old ones, the next start would take such a snapshot as proof
    /// that the entries are synced.
    pub(super) fn remove_invalidated(&mut self) -> Result<(), ArchiveError> {
        let whole = self.intact()?.into_iter();
        let cut = whole.filter(|it| it.archive.entries > self.entries).map(|it| it.slot);
        self.remove(&cut.collect::<Vec<_>>()).map_err(|error| self.error(error))
    }

    /// Stores a snapshot durably. Retains the newest valid older snapshot, and removes all others.
    pub(super) fn store(
        &mut self,
        slot: Slot,
        archive: Extent,
        prepared: Prepared,
    ) -> Result<(), ArchiveError> {
        // The log is trimmed only below this snapshot, so a start can fall back to it.
        let older = self.valid()?.into_iter().map(|older| older.slot).find(|older| *older < slot);
        let files = &self.folder.files;
        let path = SNAPSHOT.path(&self.folder.path, slot);
        let failed = |error| ArchiveError::io(&path, error);
        match prepared {
            Prepared::Small(sealed) => {
                files.replace(&path, &sealed).map_err(failed)?;
                self.large.remove(&slot);
            }
            Prepared::Large(temporary, state) => {
                // The file is synced, so a power cut leaves it whole or without this name.
                let state = match files.rename(&temporary, &path) {
                    Err(error) if error.kind() == io::ErrorKind::NotFound => {
                        self.folder.copy_deleted(&path, slot, archive, &state)
                    }
                    renamed => renamed.map(|()| state),
                };
                let state = state.map_err(failed)?;
                // A removal and a trim of the log follow, so a power cut must not undo the rename.
                files.sync_folder(&self.folder.path).map_err(failed)?;
                self.large.insert(slot, Ok(Snapshot { slot, archive, state }));
            }
        }
        self.entries = archive.entries;
        self.expected = older.into_iter().chain([slot]).collect();
        // The others go only now that the new one is durable, so no crash leaves fewer than before.
        self.remove_all_but([Some(slot), older]).map_err(|error| self.error(error))
    }

    fn remove_all_but(&mut self, retained: [Option<Slot>; SNAPSHOTS_MAX]) -> io::Result<()> {
        let mut others = SNAPSHOT.list(&*self.folder.files, &self.folder.path)?;
        others.retain(|slot| !retained.contains(&Some(*slot)));
        self.folder.remove_where(|name| name.starts_with(spool::PREFIX) || name == DROPPED)?;
        self.remove(&others)
    }

    /// Removes all snapshots durably. After a crash at any point, the store has the snapshot that
    /// the node runs on, or none and the file [`DROPPED`]. That file is empty, so it fits on a full
    /// disk.
    pub(super) fn drop_all(&mut self) -> Result<(), ArchiveError> {
        let newest = self.valid()?.first().map(|snapshot| snapshot.slot);
        self.remove_in_order(newest).map_err(|error| self.error(error))
    }

    fn remove_in_order(&mut self, newest: Option<Slot>) -> io::Result<()> {
        let Folder { files, path, .. } = &self.folder;
        // The marker is durable first. Without it, a start takes the missing snapshots for damage.
        files.open_or_create(&path.join(DROPPED))?;
        files.sync_folder(path)?;
        // The older snapshot must not be left alone: the log may begin above it. A power cut keeps
        // unsynced removals in any order, so each of the two steps has its own sync.
        let mut others = SNAPSHOT.list(&**files, path)?;
        others.retain(|slot| Some(*slot) != newest);
        self.remove(&others)?;
        self.remove(newest.as_slice())
    }

    /// Removes all snapshots durably, because the log can do without them.
    pub(super) fn remove_all(&mut self) -> Result<(), ArchiveError> {
        let slots = self.folder.snapshot_slots()?;
        self.remove(&slots).map_err(|error| self.error(error))
    }

    /// Whether the newest file is a valid snapshot, or there is no file because all were dropped.
    pub(super) fn is_newest_usable(&mut self) -> Result<bool, ArchiveError> {
        match self.folder.snapshot_slots()?.last() {
            Some(newest) => Ok(self.valid()?.first().is_some_and(|it| it.slot == *newest)),
            None => self.are_dropped(),
        }
    }

    /// Whether there are snapshot files, and none of them is an intact one of another store.
    /// Before the first snapshot, the spilled log from slot 0 on takes its place.
    pub(super) fn has_only_own_files(&mut self) -> Result<bool, ArchiveError> {
        let slots = self.folder.snapshot_slots()?;
        for slot in &slots {
            let path = SNAPSHOT.path(&self.folder.path, *slot);
            if self.read(*slot, &path)?.is_err_and(|what| what == FOREIGN) {
                return Ok(false);
            }
        }
        Ok(!slots.is_empty() || self.folder.is_first_spill_damaged())
    }

    /// Whether [`drop_all`](Snapshots::drop_all) has begun since the last snapshot was stored.
    pub(super) fn are_dropped(&self) -> Result<bool, ArchiveError> {
        let names =
            self.folder.files.names(&self.folder.path).map_err(|error| self.error(error))?;
        Ok(names.iter().any(|name| name == DROPPED))
    }

    /// Removes these snapshots and syncs the folder, so that a snapshot of a discarded history
    /// cannot reappear after a crash.
    fn remove(&mut self, slots: &[Slot]) -> io::Result<()> {
        for slot in slots {
            self.folder.files.remove(&SNAPSHOT.path(&self.folder.path, *slot))?;
        }
        if !slots.is_empty() {
            self.folder.files.sync_folder(&self.folder.path)?;
        }
        // Dropping the last handle truncates a file, so its removal must be durable by then.
        self.large.retain(|slot, _| !slots.contains(slot));
        self.expected.retain(|slot| !slots.contains(slot));
        Ok(())
    }

    /// The two newest valid snapshots of the current history, newest first.
    pub(super) fn valid(&mut self) -> Result<Vec<Snapshot>, ArchiveError> {
        let mut held = self.intact()?;
        held.retain(|snapshot| snapshot.archive.entries <= self.entries);
        held.truncate(SNAPSHOTS_MAX);
        Ok(held)
    }

    /// All undamaged snapshots, newest first. Logs a warning for each damaged snapshot.
    pub(super) fn intact(&mut self) -> Result<Vec<Snapshot>, ArchiveError> {
        let slots = self.folder.snapshot_slots()?;
        let mut whole = Vec::new();
        for slot in slots.into_iter().rev() {
            let path = SNAPSHOT.path(&self.folder.path, slot);
            match self.read(slot, &path)? {
                Ok(snapshot) => whole.push(snapshot),
                // A snapshot is never torn, so this is damage. The other snapshot may still serve.
                Err(what) => tracing::warn!(
                    target: LOG_TARGET,
                    "{}: ignoring a corrupted snapshot: {what}",
                    path.display()
                ),
            }
        }
        self.expected.extend(whole.iter().map(|snapshot| snapshot.slot));
        Ok(whole)
    }

    /// Returns the content of a file, or a description of its damage.
    fn read(&mut self, slot: Slot, path: &Path) -> Result<Result<Snapshot, String>, ArchiveError> {
        match self.verify(slot, path) {
            Err(error) if is_unreadable(&error) => Ok(Err(error.to_string())),
            result => result.map_err(|error| ArchiveError::io(path, error)),
        }
    }

    fn verify(&mut self, slot: Slot, path: &Path) -> io::Result<Result<Snapshot, String>> {
        // Each new snapshot lists the old ones, and must not read through a large file again.
        if let Some(verified) = self.large.get(&slot) {
            return Ok(verified.clone());
        }
        let folder = &self.folder;
        let file_bytes = folder.files.length(path)?;
        if file_bytes > STATE_OFFSET + folder.small_bytes {
            let verified = large_snapshot::verify(&*folder.files, path, file_bytes)?
                .and_then(|(header, state)| folder.check(slot, &header, state));
            return Ok(self.large.entry(slot).or_insert(verified).clone());
        }
        let sealed = Bytes::from(folder.files.read(path)?);
        let state = sealed.slice(sealed.len().min(STATE_OFFSET as usize)..);
        Ok(SNAPSHOT.unseal(&sealed).and_then(|header| folder.check(slot, header, state.into())))
    }

    fn error(&self, error: io::Error) -> ArchiveError {
        ArchiveError::io(&self.folder.path, error)
    }
}
