//! The steps by which a starting node prepares its archive store: it makes room on a full disk,
//! and removes snapshots that have lost their entries, if its log can replace them. Otherwise it
//! leaves those entries to a repair.
//!
//! The caller holds the lock of the store.

use std::io;
use std::path::Path;
use std::sync::Arc;

use super::disk_archive::{DamagedEnd, DiskArchive, SEGMENT_BYTES, folders};
use super::file_system::{FileSystem, Os};
use super::snapshots::{Folder, Snapshots};
use crate::paxos::AcceptorState;
use crate::rsm::ArchiveError;
use crate::storage::disk::blocks::is_unreadable;
use crate::storage::disk::repairs;

const LOG_TARGET: &str = "indelible::shelf::disk_shelf";

impl DiskArchive {
    /// Removes unfinished snapshots. While `missing` then names any bytes, also removes the data
    /// of an unfinished transfer.
    pub(crate) fn make_room(
        store: &Path,
        fingerprint: u32,
        missing: impl Fn() -> u64,
    ) -> Result<(), ArchiveError> {
        let folder = snapshot_folder(Arc::new(Os), store, fingerprint);
        let failed = |error: io::Error| ArchiveError::io(&folder.path, error);
        folder.remove_unfinished().map_err(failed)?;
        if missing() > 0 {
            DiskArchive::open(store, fingerprint)?.free_replaceable(missing())?;
        }
        // The received snapshot goes last, because it can only go as a whole.
        if missing() > 0 {
            folder.remove_spool().map_err(failed)?;
        }
        Ok(())
    }

    /// Like [`open`](DiskArchive::open), but opens a store whose snapshots all lack entries. A
    /// replay of its `log` restores those, or else the node must fetch them.
    pub(crate) fn open_beside_log(
        store: &Path,
        fingerprint: u32,
        log: impl FnOnce() -> AcceptorState,
    ) -> Result<DiskArchive, ArchiveError> {
        DiskArchive::open_beside_log_in(Arc::new(Os), store, fingerprint, SEGMENT_BYTES, log)
    }

    /// Like [`open_beside_log`](DiskArchive::open_beside_log), on this file system.
    pub(super) fn open_beside_log_in(
        files: Arc<dyn FileSystem>,
        store: &Path,
        fingerprint: u32,
        segment_bytes: u64,
        log: impl FnOnce() -> AcceptorState,
    ) -> Result<DiskArchive, ArchiveError> {
        let open = || DiskArchive::open_in(Arc::clone(&files), store, fingerprint, segment_bytes);
        let open_for_repair = || {
            let files = Arc::clone(&files);
            DiskArchive::read_in(files, store, fingerprint, segment_bytes, DamagedEnd::Repair)?
                .make_writable()
        };
        match open() {
            Ok(opened) => return Ok(opened),
            Err(ArchiveError::Damaged { .. }) => (),
            // A read error may pass, so it is no reason to remove anything.
            Err(ArchiveError::Io { source, .. }) if is_unreadable(&source) => {
                return open_for_repair();
            }
            Err(error @ ArchiveError::Io { .. }) => return Err(error),
        }
        let log = log();
        let folder = snapshot_folder(Arc::clone(&files), store, fingerprint);
        // With any slot missing from the log, the snapshots may be all that is left of it.
        if log.known() < log.mark() || !folder.has_spilled_all_below(log.trimmed())? {
            return open_for_repair();
        }
        tracing::warn!(
            target: LOG_TARGET,
            "{}: removing the corrupted snapshots and replaying the log from slot 0",
            folder.path.display()
        );
        Snapshots::new(folder).remove_all()?;
        repairs::record(store);
        open()
    }
}

fn snapshot_folder(files: Arc<dyn FileSystem>, store: &Path, fingerprint: u32) -> Folder {
    let [_, snapshots] = folders(store);
    Folder::new(files, &snapshots, fingerprint, SEGMENT_BYTES)
}
