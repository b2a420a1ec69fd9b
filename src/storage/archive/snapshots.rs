//! Snapshot files, each written under a temporary name and renamed. The two newest are retained.
//!
//! Each file has a checksummed header, the node's fingerprint, the slot, the extent and the state.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::file::SNAPSHOT;
use super::file_system::FileSystem;
use crate::paxos::Slot;
use crate::rsm::{ArchiveError, Extent};
use crate::wire::codec;

const LOG_TARGET: &str = "indelible::shelf::snapshots";

/// The content of a snapshot file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Snapshot {
    fingerprint: u32,
    /// The first slot that the state does not include.
    pub(super) slot: Slot,
    /// The extent of the archive at the time of the snapshot.
    pub(super) archive: Extent,
    /// The state, as encoded by the state machine.
    pub(super) state: Bytes,
}

#[derive(Debug)]
pub(super) struct Snapshots {
    files: Arc<dyn FileSystem>,
    folder: PathBuf,
    fingerprint: u32,
    /// The maximum number of archive entries for a valid snapshot. A snapshot with more entries
    /// belongs to a discarded history.
    entries: u64,
}

/// The number of retained snapshots. If the newer snapshot is damaged, the older one is used.
const SNAPSHOTS_MAX: usize = 2;

impl Snapshots {
    pub(super) fn new(files: Arc<dyn FileSystem>, folder: &Path, fingerprint: u32) -> Snapshots {
        Snapshots { files, folder: folder.to_owned(), fingerprint, entries: u64::MAX }
    }

    /// Syncs the snapshot folder. An earlier process may have crashed between the rename of a
    /// snapshot and the sync, and this process will rely on that snapshot to trim the log.
    pub(super) fn sync_inherited(&self) -> Result<(), ArchiveError> {
        self.files.sync_folder(&self.folder).map_err(|error| self.error(error))
    }

    /// Invalidates the snapshots above `to`, after the archive was truncated to that extent.
    pub(super) fn cut(&mut self, to: Extent) {
        self.entries = self.entries.min(to.entries);
    }

    /// Deletes the snapshots that a cut has invalidated, before new entries are appended. If the
    /// new entries were equal to the old ones, the next start would take such a snapshot as proof
    /// that the entries are synced.
    pub(super) fn remove_invalidated(&mut self) -> Result<(), ArchiveError> {
        let whole = self.intact()?.into_iter();
        let cut = whole.filter(|it| it.archive.entries > self.entries).map(|it| it.slot);
        self.remove(&cut.collect::<Vec<_>>()).map_err(|error| self.error(error))
    }

    /// Stores a snapshot durably. Retains the newest valid older snapshot, and removes all other
    /// snapshots and leftover temporary files.
    pub(super) fn store(
        &mut self,
        slot: Slot,
        archive: Extent,
        state: &[u8],
    ) -> Result<(), ArchiveError> {
        let older = self.valid()?.into_iter().map(|older| older.slot).find(|older| *older < slot);
        self.remove_temporaries().map_err(|error| self.error(error))?;
        let fingerprint = self.fingerprint;
        let state = Bytes::copy_from_slice(state);
        let content = codec::encode(&Snapshot { fingerprint, slot, archive, state });
        let path = SNAPSHOT.path(&self.folder, slot);
        self.files
            .replace(&path, &SNAPSHOT.seal(&content))
            .map_err(|error| ArchiveError::io(&path, error))?;
        self.entries = archive.entries;
        self.remove_all_but([Some(slot), older]).map_err(|error| self.error(error))
    }

    fn remove_all_but(&self, retained: [Option<Slot>; SNAPSHOTS_MAX]) -> io::Result<()> {
        let mut others = SNAPSHOT.list(&*self.files, &self.folder)?;
        others.retain(|slot| !retained.contains(&Some(*slot)));
        self.remove(&others)
    }

    /// Removes these snapshots and syncs the folder, so that a snapshot of a discarded history
    /// cannot reappear after a crash.
    fn remove(&self, slots: &[Slot]) -> io::Result<()> {
        for slot in slots {
            self.files.remove(&SNAPSHOT.path(&self.folder, *slot))?;
        }
        if slots.is_empty() { Ok(()) } else { self.files.sync_folder(&self.folder) }
    }

    /// The two newest valid snapshots of the current history, newest first.
    pub(super) fn valid(&self) -> Result<Vec<Snapshot>, ArchiveError> {
        let mut held = self.intact()?;
        held.retain(|snapshot| snapshot.archive.entries <= self.entries);
        held.truncate(SNAPSHOTS_MAX);
        Ok(held)
    }

    /// All undamaged snapshots, newest first. Logs a warning for each damaged snapshot.
    pub(super) fn intact(&self) -> Result<Vec<Snapshot>, ArchiveError> {
        let slots = SNAPSHOT.list(&*self.files, &self.folder).map_err(|error| self.error(error))?;
        let mut whole = Vec::new();
        for slot in slots.into_iter().rev() {
            let path = SNAPSHOT.path(&self.folder, slot);
            let sealed = self.files.read(&path).map_err(|error| ArchiveError::io(&path, error))?;
            match self.read(slot, &sealed) {
                Ok(snapshot) => whole.push(snapshot),
                Err(what) => tracing::warn!(
                    target: LOG_TARGET,
                    "{}: this node ignores the damaged snapshot: {what}",
                    path.display()
                ),
            }
        }
        Ok(whole)
    }

    fn read(&self, slot: Slot, sealed: &[u8]) -> Result<Snapshot, String> {
        let content = SNAPSHOT.unseal(sealed)?;
        let snapshot: Snapshot = codec::decode(content).map_err(|error| error.to_string())?;
        if snapshot.fingerprint != self.fingerprint {
            return Err("it is another node's".to_owned());
        }
        if snapshot.slot != slot {
            return Err(format!("it is of slot {}, which its name does not say", snapshot.slot.0));
        }
        Ok(snapshot)
    }

    fn error(&self, error: io::Error) -> ArchiveError {
        ArchiveError::io(&self.folder, error)
    }

    /// Removes leftover temporary files, recognised by the name prefix that `tempfile` uses.
    fn remove_temporaries(&self) -> io::Result<()> {
        for name in self.files.names(&self.folder)? {
            if name.to_string_lossy().starts_with(".tmp") {
                self.files.remove(&self.folder.join(name))?;
            }
        }
        Ok(())
    }
}
