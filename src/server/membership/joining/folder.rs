//! Checks that a store can be created in a folder, and leaves the disk as it is.
//!
//! A new store records a configuration that includes its node, so it is created only after the
//! reconfiguration. Disk errors must be detected before the members change.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

use tempfile::NamedTempFile;

use crate::storage::disk::ballast;
use crate::storage::wal::{Error, Options, Store};

/// The space for a new store without its ballast, and for its first commits.
const STORE_BYTES: u64 = 16 << 20;

/// Checks that `path` holds no part of a store, that it can be written, and that there is space.
pub(super) fn check(path: &Path, options: Options) -> Result<(), Error> {
    if !Store::is_vacant(path) {
        return Err(Error::Exists(path.to_owned()));
    }
    // The ballast of an unfinished store is freed first.
    let held = fs::metadata(path.join("ballast")).map_or(0, |ballast| ballast.len());
    let bytes = options.ballast_bytes.saturating_sub(held).saturating_add(STORE_BYTES);
    reserve(path, bytes).map_err(|error| {
        let error = io::Error::other(format!("no store can be created here: {error}"));
        Error::Io { path: path.to_owned(), error }
    })
}

/// Allocates a temporary file of this size in the nearest folder of `path` that exists.
fn reserve(path: &Path, bytes: u64) -> io::Result<()> {
    let path = std::path::absolute(path)?;
    let is_missing = |folder: &&Path| {
        fs::symlink_metadata(folder).is_err_and(|error| error.kind() == ErrorKind::NotFound)
    };
    let folder = path.ancestors().find(|folder| !is_missing(folder)).unwrap_or(&path);
    if !fs::metadata(folder)?.is_dir() {
        return Err(io::Error::other("it is a file, not a folder"));
    }
    // An allocation that fails would first fill the disk for all its users.
    let disk = rustix::fs::statvfs(folder)?;
    let free = disk.f_bfree.saturating_mul(disk.f_frsize);
    // Some file systems report no size at all.
    if disk.f_blocks > 0 && free < bytes {
        return Err(io::Error::other(format!(
            "it needs {bytes} bytes, and the disk has {free} free. Free some space, or give a \
             smaller --ballast"
        )));
    }
    let file = NamedTempFile::new_in(folder).map_err(|error| io::Error::from(error.kind()))?;
    ballast::hold(file.path(), bytes)
}
