//! Moves an unusable store into a folder inside its own, to make room for its replacement.
//!
//! The folder of a store may be a mount point, so its files move one by one: into `UNFINISHED`,
//! which gets its final name after the last one. A start that finds `UNFINISHED` continues the
//! move. Nothing is deleted or overwritten, and files that are no part of a store stay.

use std::path::{Path, PathBuf};
use std::{fs, io};

use super::SET_ASIDE;
use super::error::Error;
use super::format::all_files;
use super::store::{Options, Store, take_lock};
use crate::storage::disk::space::{STORE_BYTES, Space};
use crate::storage::disk::{ballast, sync};

const UNFINISHED: &str = "unfinished-set-aside";

impl Store {
    /// Whether the move of this store was interrupted.
    pub(crate) fn is_partly_set_aside(path: &Path) -> bool {
        path.join(UNFINISHED).exists()
    }

    /// Checks that a store can be set aside, and that its replacement fits beside it.
    ///
    /// # Errors
    ///
    /// Returns the obstacle as a clause.
    pub(crate) fn check_set_aside(path: &Path, options: Options) -> Result<(), String> {
        let earlier = path.join(SET_ASIDE);
        if earlier.symlink_metadata().is_ok() {
            return Err(format!("{} already contains an earlier store", earlier.display()));
        }
        // The replacement will grow to the size of this store.
        let files = all_files().filter(|name| *name != ballast::FILE_NAME);
        let held: u64 = files.map(|name| bytes_in(&path.join(name))).sum();
        let needed = (held + STORE_BYTES).saturating_add(options.ballast_bytes);
        match Space::of(path) {
            Some(Space { free, .. }) if free < needed => Err(format!(
                "the replacement store needs {} MiB, but the disk has only {} MiB free",
                needed.div_ceil(1 << 20),
                free >> 20
            )),
            Some(_) | None => Ok(()),
        }
    }

    /// Moves the store, or the rest of it. Returns its new folder.
    pub(crate) fn set_aside(path: &Path) -> Result<PathBuf, Error> {
        let _lock = take_lock(path)?;
        let (unfinished, finished) = (path.join(UNFINISHED), path.join(SET_ASIDE));
        let move_files = || -> io::Result<()> {
            fs::create_dir_all(&unfinished)?;
            // A power cut must not leave a part of the store without this marker.
            sync::folder(path)?;
            for name in all_files().filter(|name| path.join(name).symlink_metadata().is_ok()) {
                // A start without `--replace-lost` may have made a new store after an interruption.
                if unfinished.join(name).symlink_metadata().is_ok() {
                    return Err(io::Error::other(format!(
                        "cannot move the store aside: the directory `{UNFINISHED}` already \
                         contains a different store, left by an interrupted --replace-lost run"
                    )));
                }
                fs::rename(path.join(name), unfinished.join(name))?;
            }
            sync::folder(&unfinished)?;
            sync::folder(path)?;
            fs::rename(&unfinished, &finished)?;
            sync::folder(path)
        };
        move_files().map_err(|error| Error::io(path, error))?;
        Ok(finished)
    }
}

/// Returns the size of a file, or of all files in a folder. What cannot be read counts as empty.
fn bytes_in(path: &Path) -> u64 {
    match path.symlink_metadata() {
        Ok(found) if found.is_dir() => {
            let entries = fs::read_dir(path).into_iter().flatten().flatten();
            entries.map(|entry| bytes_in(&entry.path())).sum()
        }
        Ok(found) => found.len(),
        Err(_) => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::{Incarnation, NodeId};
    use crate::storage::wal::Identity;

    const NO_BALLAST: Options = Options { ballast_bytes: 0 };

    /// Fails if a file of the store stays or is lost after an interruption at any point, if a
    /// user's file moves, or if a second store could overwrite the first.
    #[test]
    fn an_interrupted_move_is_continued() {
        let identity = Identity::new("room", NodeId(1), Incarnation(7));
        for moved in 0..=all_files().count() {
            let folder = tempfile::tempdir().expect("a folder");
            let path = folder.path();
            Store::format(path, &identity, NO_BALLAST).expect("formatted");
            drop(Store::open(path).expect("opens"));
            fs::write(path.join("executed.log"), "").expect("written");
            assert_eq!(Store::check_set_aside(path, NO_BALLAST), Ok(()));
            fs::create_dir(path.join(UNFINISHED)).expect("created");
            for name in all_files().take(moved).filter(|name| path.join(name).exists()) {
                fs::rename(path.join(name), path.join(UNFINISHED).join(name)).expect("moved");
            }
            assert!(Store::is_partly_set_aside(path));

            let kept = Store::set_aside(path).expect("moved");
            let left = fs::read_dir(path).expect("a folder").flatten();
            let mut left = Vec::from_iter(left.map(|entry| entry.file_name()));
            left.sort();
            assert_eq!(left, ["executed.log", "lock", SET_ASIDE]);
            assert_eq!(Store::open(&kept).expect("it is whole").identity(), &identity);
            let refused = Store::check_set_aside(path, NO_BALLAST).expect_err("one is there");
            assert!(refused.ends_with("contains an earlier store"), "{refused}");
        }
    }

    /// Fails if a store that was made after an interruption overwrites the one that has moved.
    #[test]
    fn a_newer_store_overwrites_nothing() {
        let folder = tempfile::tempdir().expect("a folder");
        let (path, moved) = (folder.path(), folder.path().join(UNFINISHED));
        fs::create_dir(&moved).expect("created");
        fs::write(moved.join("identity"), "old").expect("written");
        fs::write(path.join("identity"), "new").expect("written");
        let refused = Store::set_aside(path).expect_err("two stores").to_string();
        assert!(refused.contains("contains a different store"), "{refused}");
        assert_eq!(fs::read(moved.join("identity")).expect("it stays"), b"old");
    }

    /// Fails if a replacement begins although it cannot fit.
    #[test]
    fn replacement_needs_enough_free_space() {
        let folder = tempfile::tempdir().expect("a folder");
        let sparse = fs::File::create(folder.path().join("tail")).expect("a file");
        let free = Space::of(folder.path()).expect("a disk with a size").free;
        sparse.set_len(2 * free).expect("a sparse file");
        let refused = Store::check_set_aside(folder.path(), NO_BALLAST).expect_err("no room");
        assert!(refused.starts_with("the replacement store needs"), "{refused}");
    }
}
