//! Detects whether open files were deleted or moved.
//!
//! A process can continue to write to a deleted file. Every sync succeeds, but the data is lost.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// A set of files, each with its original inode.
#[derive(Debug)]
pub struct Presence {
    files: Vec<(PathBuf, Inode)>,
    checked_at: Instant,
}

/// The device and inode number, which together identify a file.
type Inode = (u64, u64);

/// The minimum time between two checks.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl Presence {
    /// Records the inodes of the given files, which must exist.
    ///
    /// # Errors
    ///
    /// If a file cannot be found.
    pub fn of(files: impl IntoIterator<Item = PathBuf>) -> io::Result<Presence> {
        let known = |path: PathBuf| inode(&path).map(|inode| (path, inode));
        let files = files.into_iter().map(known).collect::<io::Result<_>>()?;
        Ok(Presence { files, checked_at: Instant::now() })
    }

    /// Returns the first file that was deleted, moved or replaced. Checks at most once per second.
    pub fn missing(&mut self) -> Option<&Path> {
        if self.checked_at.elapsed() < CHECK_INTERVAL {
            return None;
        }
        self.checked_at = Instant::now();
        self.find_missing()
    }

    /// Like [`missing`](Presence::missing), but always checks.
    pub(crate) fn find_missing(&self) -> Option<&Path> {
        let is_missing = |(path, then): &&(PathBuf, Inode)| match inode(path) {
            Ok(now) => now != *then,
            // Other errors do not prove that the file is missing.
            Err(error) => {
                matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
            }
        };
        self.files.iter().find(is_missing).map(|(path, _)| path.as_path())
    }
}

fn inode(path: &Path) -> io::Result<Inode> {
    fs::metadata(path).map(|metadata| (metadata.dev(), metadata.ino()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if another file under the same name is taken for the original.
    #[test]
    fn deleted_moved_or_replaced_file_is_detected() {
        let folder = tempfile::tempdir().expect("a folder");
        let (path, other) = (folder.path().join("file"), folder.path().join("other"));
        fs::write(&path, "first").expect("written");
        let presence = Presence::of([path.clone()]).expect("it is there");
        fs::write(&path, "changed").expect("written");
        assert_eq!(presence.find_missing(), None);
        fs::rename(&path, &other).expect("moved");
        assert_eq!(presence.find_missing(), Some(path.as_path()));
        fs::write(&path, "first").expect("written");
        assert_eq!(presence.find_missing(), Some(path.as_path()), "another file");
        fs::rename(&other, &path).expect("moved back");
        assert_eq!(presence.find_missing(), None);
    }
}
