//! The folder of a run, with stores, logs and the cluster file. It is removed when the run ends.
//!
//! A run locks the file `lock` in its folder. If nobody holds that lock, the run was killed, and
//! the next run on the same base removes the folder. A folder with `keep` never has a lock file, so
//! no later run mistakes it for a leftover, however its run ends.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::process::geteuid;

/// A run's folder. Dropping this value removes the folder, unless `keep` is set.
#[derive(Debug)]
pub struct RunFolder {
    path: PathBuf,
    /// Whether this run created the parent folder, too.
    has_made_base: bool,
    /// The lock on a folder that is removed with its run; `None` with `keep`.
    lock: Option<File>,
}

const PREFIX: &str = "run-";

/// The prefix in the system's temporary directory. Runs have no common parent directory there,
/// because the user who created it would lock out all others.
const TEMPORARY_PREFIX: &str = "indelible-run-";

const LOCK: &str = "lock";

/// The minimum age of a leftover without a lock file. A newer folder may belong to a starting run.
const UNLOCKED_AGE: Duration = Duration::from_secs(60);

/// The maximum number of attempts to create a folder. An attempt fails if another run removes the
/// base, or removes the new folder as a leftover before it is locked.
const ATTEMPTS_MAX: usize = 16;

impl RunFolder {
    /// Creates a folder under `base`, and removes the folders of dead runs there.
    ///
    /// # Errors
    ///
    /// If `base` is not writable.
    pub fn create(base: &Path, keep: bool) -> io::Result<RunFolder> {
        let mut attempts = 1;
        loop {
            match RunFolder::try_create(base, keep) {
                // A concurrent run has removed the empty base or the new folder.
                Err(error)
                    if error.kind() == io::ErrorKind::NotFound && attempts < ATTEMPTS_MAX =>
                {
                    attempts += 1;
                }
                created => return created,
            }
        }
    }

    /// Returns the absolute path of the folder.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the name of the folder, which is unique among the runs on this machine.
    #[must_use]
    pub fn name(&self) -> String {
        self.path.file_name().map_or_else(String::new, |name| name.to_string_lossy().into_owned())
    }

    fn try_create(base: &Path, keep: bool) -> io::Result<RunFolder> {
        let prefix = if base == std::env::temp_dir() { TEMPORARY_PREFIX } else { PREFIX };
        let has_made_base = !base.exists();
        match fs::create_dir_all(base) {
            // If the base has just been removed again, the next call reports that.
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => (),
            created => created?,
        }
        let base = base.canonicalize()?;
        remove_leftovers(&base, prefix);
        let prefix = format!("{prefix}{}-", std::process::id());
        // The logs and traces of a run must not be readable in a shared directory.
        let private = fs::Permissions::from_mode(0o700);
        let mut builder = tempfile::Builder::new();
        let folder =
            builder.prefix(&prefix).rand_bytes(4).permissions(private).tempdir_in(&base)?;
        let lock = if keep { None } else { take_lock(folder.path())? };
        if !keep && lock.is_none() {
            let why = "a concurrent run kept removing or locking new directories";
            return Err(io::Error::new(io::ErrorKind::NotFound, why));
        }
        Ok(RunFolder { path: folder.keep(), has_made_base, lock })
    }
}

impl Drop for RunFolder {
    fn drop(&mut self) {
        if self.lock.is_some() {
            // Errors are ignored: the next run removes what is left now.
            let _ = fs::remove_dir_all(&self.path);
        }
        if self.has_made_base
            && let Some(base) = self.path.parent()
        {
            // This call fails, as intended, if the base folder is not empty.
            let _ = fs::remove_dir(base);
        }
    }
}

/// Locks a new folder. Returns `None` if another run mistook the folder for a leftover meanwhile.
fn take_lock(folder: &Path) -> io::Result<Option<File>> {
    let path = folder.join(LOCK);
    let lock = match File::create(&path) {
        Ok(lock) => lock,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    if lock.try_lock().is_err() {
        return Ok(None);
    }
    let is_still_there = fs::metadata(&path)
        .is_ok_and(|found| lock.metadata().is_ok_and(|own| is_same(&found, &own)));
    Ok(is_still_there.then_some(lock))
}

fn is_same(a: &fs::Metadata, b: &fs::Metadata) -> bool {
    (a.dev(), a.ino()) == (b.dev(), b.ino())
}

/// Removes the folders of this user's dead runs. Folders that cannot be removed stay.
fn remove_leftovers(base: &Path, prefix: &str) {
    let Ok(entries) = fs::read_dir(base) else { return };
    for entry in entries.flatten() {
        // Another user's entry could be anything, such as a `lock` that blocks when it is opened.
        let is_own = || entry.metadata().is_ok_and(|it| it.uid() == geteuid().as_raw());
        if entry.file_name().to_string_lossy().starts_with(prefix) && is_own() {
            let _ = remove_if_dead(&entry.path());
        }
    }
}

fn remove_if_dead(folder: &Path) -> io::Result<()> {
    match File::open(folder.join(LOCK)) {
        Ok(lock) if lock.try_lock().is_ok() => fs::remove_dir_all(folder),
        Ok(_) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => remove_if_unfinished(folder),
        Err(error) => Err(error),
    }
}

/// Removes an old, empty folder without a lock file, left by a run that was killed at its start. A
/// folder with content was retained on purpose, and stays.
fn remove_if_unfinished(folder: &Path) -> io::Result<()> {
    let age = fs::metadata(folder)?.modified()?.elapsed().unwrap_or_default();
    if age < UNLOCKED_AGE { Ok(()) } else { fs::remove_dir(folder) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(base: &Path) -> Vec<String> {
        let entries = fs::read_dir(base).expect("the base").flatten();
        entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect()
    }

    #[test]
    fn a_folder_goes_with_its_run() {
        let base = tempfile::tempdir().expect("a base");
        let folder = RunFolder::create(base.path(), false).expect("a folder");
        assert!(folder.path().is_absolute());
        assert_eq!(folder.path().metadata().expect("it exists").mode() & 0o777, 0o700);
        assert_eq!(names(base.path()), [folder.name()]);
        fs::create_dir_all(folder.path().join("node-0/blobs")).expect("content");
        drop(folder);
        assert!(names(base.path()).is_empty());
        drop(RunFolder::create(&base.path().join("data"), false).expect("a folder in a new one"));
        assert!(names(base.path()).is_empty());
    }

    #[test]
    fn what_a_dead_run_left_is_removed_and_what_lives_is_not() {
        let base = tempfile::tempdir().expect("a base");
        let dead = base.path().join("run-1-dead");
        fs::create_dir_all(dead.join("node-0")).expect("a leftover");
        fs::write(dead.join(LOCK), "").expect("its lock, which nobody holds");
        fs::create_dir(base.path().join("other")).expect("a folder that is no run's");
        let living = RunFolder::create(base.path(), false).expect("a folder");
        assert!(!dead.exists());
        let second = RunFolder::create(base.path(), false).expect("a second");
        assert!(living.path().exists() && second.path().exists());
        assert!(base.path().join("other").exists());
    }

    #[test]
    fn a_retained_folder_is_not_removed_as_a_leftover() {
        let base = tempfile::tempdir().expect("a base");
        let folder = RunFolder::create(base.path(), true).expect("a folder");
        let path = folder.path().to_owned();
        fs::write(path.join("node-0.log"), "hello").expect("content");
        drop(folder);
        drop(RunFolder::create(base.path(), false).expect("the next run"));
        assert!(path.join("node-0.log").exists());
    }

    /// Fails if a folder is marked as kept only at the end of its run, which a signal prevents.
    #[test]
    fn the_retained_folder_of_a_killed_run_is_not_removed() {
        let base = tempfile::tempdir().expect("a base");
        for keep in [true, false] {
            let mut folder = RunFolder::create(base.path(), keep).expect("a folder");
            let log = folder.path().join("node-0.log");
            fs::write(&log, "hello").expect("content");
            // A killed process releases its lock, and runs no destructor.
            drop(folder.lock.take());
            std::mem::forget(folder);
            drop(RunFolder::create(base.path(), false).expect("the next run"));
            assert_eq!(log.exists(), keep);
        }
    }

    /// Fails if a different directory replaces the base.
    #[test]
    fn an_unwritable_base_is_an_error() {
        let file = tempfile::NamedTempFile::new().expect("a file where a folder should be");
        assert!(RunFolder::create(file.path(), false).is_err());
    }

    #[test]
    fn a_folder_that_was_taken_away_before_its_lock_is_noticed() {
        let base = tempfile::tempdir().expect("a base");
        assert!(take_lock(&base.path().join("gone")).expect("no error").is_none());
        let held = File::create(base.path().join(LOCK)).expect("a lock file");
        held.try_lock().expect("free");
        assert!(take_lock(base.path()).expect("no error").is_none());
    }
}
