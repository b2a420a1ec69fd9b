//! Keeps the file `identity` of an open store intact, because no node can start without it.
//!
//! The file never changes, so a job that removes old files takes it first.

use std::path::{Path, PathBuf};
use std::time::Instant;

use super::{Identity, IdentityFormat};
use crate::storage::disk::presence::{CHECK_INTERVAL, Presence};
use crate::storage::disk::repairs;
use crate::storage::wal::contents::Corruption;
use crate::storage::wal::error::Error;
use crate::storage::wal::store::Store;

const LOG_TARGET: &str = "indelible::wal::store";

#[derive(Debug)]
pub(in crate::storage::wal) struct IdentityWatch {
    file: PathBuf,
    /// `None` if the file was deleted while the store was being opened.
    lock: Option<Presence>,
    checked_at: Instant,
    /// Whether the log says that the file cannot be written again.
    has_warned: bool,
}

impl Store {
    /// Whether this folder has a store that has lost its file `identity`.
    pub(crate) fn lacks_identity(path: &Path) -> bool {
        path.join("log/db").exists() && path.join("identity").try_exists().is_ok_and(|it| !it)
    }
}

impl IdentityWatch {
    /// Watches the store in this folder, whose lock this process holds.
    pub(in crate::storage::wal) fn new(store: &Path) -> IdentityWatch {
        IdentityWatch {
            file: store.join("identity"),
            lock: Presence::of([store.join("lock")]).ok(),
            checked_at: Instant::now(),
            has_warned: false,
        }
    }

    /// Writes the file again if it is missing or damaged. Checks at most once per second.
    ///
    /// # Errors
    ///
    /// If the file holds a different identity.
    pub(in crate::storage::wal) fn check(
        &mut self,
        identity: &Identity,
        format: IdentityFormat,
        log: &Presence,
    ) -> Result<(), Error> {
        if self.checked_at.elapsed() < CHECK_INTERVAL {
            return Ok(());
        }
        self.checked_at = Instant::now();
        self.check_now(identity, format, log)
    }

    fn check_now(
        &mut self,
        identity: &Identity,
        format: IdentityFormat,
        log: &Presence,
    ) -> Result<(), Error> {
        match Corruption::separate_in_known_store(Identity::read(&self.file)) {
            Ok(Ok((found, _))) if found != *identity => {
                let what = format!(
                    "the file was replaced by that of {} (store ID {}) while the node was running",
                    found.describe(),
                    found.incarnation.0
                );
                return Err(Error::damaged(&self.file, what));
            }
            Ok(Ok((_, found))) if found == format => return Ok(()),
            Ok(_) | Err(Error::Missing(_)) => (),
            // An error such as a lack of descriptors says nothing about the file.
            Err(_) => return Ok(()),
        }
        // Without the log, the folder may be a different store. Without the lock, a different
        // process may be using it.
        let has_lock = self.lock.as_ref().is_some_and(|lock| lock.find_missing().is_none());
        let written = if has_lock && log.find_missing().is_none() {
            identity.write(&self.file, format).map_err(|error| error.to_string())
        } else {
            Err("the file `lock` or the log was deleted or replaced too".to_owned())
        };
        let file = self.file.display();
        match &written {
            Ok(()) => {
                repairs::record(&self.file);
                tracing::warn!(
                    target: LOG_TARGET,
                    "{file}: the file was missing or corrupted, and has been written again. Check \
                     the disk, and make sure that nothing deletes files from the store"
                );
            }
            // The node keeps running, because it could not start again. Each attempt writes a new
            // temporary file, so a later one cannot hide a failed sync.
            Err(why) if !self.has_warned => tracing::warn!(
                target: LOG_TARGET,
                "{file}: the file is missing or corrupted, so this node cannot restart. Cannot \
                 write it again: {why}"
            ),
            Err(_) => (),
        }
        self.has_warned = written.is_err();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::paxos::{Incarnation, NodeId};

    /// Fails if a bad file stays or gets a different format, if the file of a different store is
    /// accepted or overwritten, or if a file is written into a store that is no longer this node's.
    #[test]
    fn a_lost_identity_is_written_again_only_into_the_same_store() {
        let folder = tempfile::tempdir().expect("a folder");
        let [file, lock, db] = ["identity", "lock", "db"].map(|name| folder.path().join(name));
        [&lock, &db].into_iter().for_each(|it| fs::write(it, "").expect("written"));
        let log = Presence::of([db.clone()]).expect("present");
        let mut watch = IdentityWatch::new(folder.path());
        let identity = Identity::new("room", NodeId(1), Incarnation(7));
        let mut check = || watch.check_now(&identity, IdentityFormat::Founding, &log);

        let intact = include_bytes!("../../../../tests/fixtures/identity.v2");
        check().expect("missing");
        assert_eq!(fs::read(&file).expect("written again"), intact);
        // The magic bytes, the version, the checksum and the content.
        for at in [0, 8, 9, intact.len() - 1] {
            let mut flipped = *intact;
            flipped[at] ^= 4;
            fs::write(&file, flipped).expect("written");
            check().expect("corrupted");
            assert_eq!(fs::read(&file).expect("written again"), intact, "byte {at}");
        }

        let other = Identity::new("room", NodeId(1), Incarnation(8));
        other.write(&file, IdentityFormat::Current).expect("written");
        assert!(matches!(check(), Err(Error::Damaged { .. })));
        assert_eq!(Identity::read(&file).expect("unchanged").0, other);

        fs::remove_file(&file).expect("removed");
        for needed in [lock, db] {
            let moved = folder.path().join("moved");
            fs::rename(&needed, &moved).expect("moved");
            check().expect("the node keeps running");
            assert!(!file.exists(), "without {needed:?}");
            fs::rename(&moved, &needed).expect("moved back");
        }
    }
}
