//! The temporary file of a backup that is being written.
//!
//! A killed process leaves this file behind. A live writer holds a lock on the file, so the next
//! backup in the same folder can recognise abandoned files and remove them.

use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use tempfile::{Builder, NamedTempFile};

use crate::storage::disk::sync;

/// The prefix of the temporary file's name.
const PREFIX: &str = ".indelible-backup-";

/// The temporary file that this process has created last.
static LATEST: Mutex<Option<PathBuf>> = Mutex::new(None);

/// Removes the file of an interrupted `backup` command, which runs no destructors. While the result
/// lives, no new file is created.
#[cfg(feature = "cli")]
pub(crate) fn remove_unfinished() -> impl Sized {
    let latest = LATEST.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(path) = &*latest {
        // A finished backup has its final name by now.
        let _ = fs::remove_file(path);
    }
    latest
}

/// Creates and locks a temporary file beside `target`. The file is removed on drop.
pub(super) fn create(target: &Path) -> io::Result<NamedTempFile> {
    let folder = sync::parent(target);
    // Check the folder first: an error from `tempfile` would name a random temporary file.
    folder.metadata()?;
    remove_leftovers(folder);
    let mut latest = LATEST.lock().unwrap_or_else(PoisonError::into_inner);
    loop {
        let file = Builder::new().prefix(PREFIX).tempfile_in(folder)?;
        *latest = Some(file.path().to_owned());
        let is_held = matches!(file.as_file().try_lock(), Err(TryLockError::WouldBlock));
        // Another backup may have removed the file as a leftover before it was locked.
        if !is_held && file.as_file().metadata()?.nlink() > 0 {
            return Ok(file);
        }
    }
}

/// Removes the files of dead processes. Files that cannot be locked or removed stay.
fn remove_leftovers(folder: &Path) {
    let Ok(entries) = fs::read_dir(folder) else { return };
    for entry in entries.flatten() {
        if entry.file_name().to_string_lossy().starts_with(PREFIX)
            && let Ok(file) = File::open(entry.path())
            && file.try_lock().is_ok()
        {
            let _ = fs::remove_file(entry.path());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if the file of a killed backup stays for ever, or if that of a running one is removed.
    #[test]
    fn only_the_files_of_dead_processes_are_removed() {
        let folder = tempfile::tempdir().expect("a folder");
        let target = folder.path().join("backup");
        let running = create(&target).expect("created");
        let (killed, left) = create(&target).expect("created").keep().expect("kept");
        drop(create(&target).expect("created"));
        assert!(left.exists(), "its process lives");
        drop(killed);
        let next = create(&target).expect("created");
        assert!(!left.exists() && running.path().exists() && next.path().exists());
    }
}
