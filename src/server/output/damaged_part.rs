//! Keeps a copy of the damaged part of a file, as `FILE.damaged-1`, `FILE.damaged-2` and so on.
//!
//! The copies are limited in number and size, and none is ever overwritten or removed.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use crate::storage::disk::sync;

/// The maximum number of copies for one file.
pub(super) const COPIES_MAX: u32 = 9;

/// The maximum size of a copy in bytes.
pub(super) const COPY_BYTES_MAX: u64 = 64 << 20;

/// Copies `file` from byte `from` on into a new file beside `path`. Returns the copy's path and
/// size once the copy is durable.
///
/// # Errors
///
/// If all names are taken, or the copy cannot be written. Then there is no new file.
pub(super) fn save_copy(mut file: &File, path: &Path, from: u64) -> io::Result<(PathBuf, u64)> {
    let mut names = (1..=COPIES_MAX).map(|it| path.with_added_extension(format!("damaged-{it}")));
    let name = names.find(|name| name.symlink_metadata().is_err());
    let name = name.ok_or_else(|| {
        io::Error::other(format!("the limit of {COPIES_MAX} backup copies has been reached"))
    })?;
    let mut copy = sync::temporary_in(sync::parent(path))?;
    file.seek(SeekFrom::Start(from))?;
    let bytes = io::copy(&mut file.take(COPY_BYTES_MAX), copy.as_file_mut())?;
    sync::name(copy, &name)?;
    Ok((name, bytes))
}
