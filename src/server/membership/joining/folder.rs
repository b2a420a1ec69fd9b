//! Checks that a store can be created in a folder, and leaves the disk as it is.
//!
//! A new store records a configuration that includes its node, so it is created only after the
//! reconfiguration. Disk errors must be detected before the members change.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

use tempfile::NamedTempFile;

use crate::storage::disk::ballast;
use crate::storage::disk::space::{self, STORE_BYTES};
use crate::storage::wal::{Error, Options, Store};

/// Checks that `path` holds no part of a store, that it can be written, and that there is space.
pub(super) fn check(path: &Path, options: Options) -> Result<(), Error> {
    if !Store::is_vacant(path) {
        return Err(Error::Exists(path.to_owned()));
    }
    // The ballast of an unfinished store is freed first.
    let held = fs::metadata(path.join(ballast::FILE_NAME)).map_or(0, |ballast| ballast.len());
    reserve(path, options.ballast_bytes.saturating_sub(held)).map_err(|error| {
        let error = io::Error::other(format!("cannot create a store here: {error}"));
        Error::Io { path: path.to_owned(), error }
    })
}

/// Allocates a temporary file as large as a new store, in the nearest existing folder of `path`.
fn reserve(path: &Path, ballast_bytes: u64) -> io::Result<()> {
    let path = std::path::absolute(path)?;
    let is_missing = |folder: &&Path| {
        fs::symlink_metadata(folder).is_err_and(|error| error.kind() == ErrorKind::NotFound)
    };
    let folder = path.ancestors().find(|folder| !is_missing(folder)).unwrap_or(&path);
    if !fs::metadata(folder)?.is_dir() {
        return Err(io::Error::other("not a directory"));
    }
    space::check_for_store(folder, ballast_bytes)?;
    let file = NamedTempFile::new_in(folder).map_err(|error| io::Error::from(error.kind()))?;
    ballast::hold(file.path(), ballast_bytes.saturating_add(STORE_BYTES))
}
