//! Functions that sync files and folders, and replace small files atomically.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use rustix::fs::Advice;
use rustix::io::Errno;
use tempfile::NamedTempFile;

use super::mode;

/// Syncs a file's data and metadata.
///
/// # Errors
///
/// If the disk fails. The sync must not be retried.
pub fn file(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Syncs the data and the length of a file that was written through this descriptor.
///
/// # Errors
///
/// If the disk fails. The sync must not be retried.
pub fn data(file: &File) -> io::Result<()> {
    file.sync_data()
}

/// Syncs a folder, so that created, renamed and removed files in it are durable.
///
/// # Errors
///
/// If the disk fails. The sync must not be retried.
pub fn folder(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all().map_err(|error| match Errno::from_io_error(&error) {
        // Ignoring this error would let a power failure remove files that a node relies on.
        Some(Errno::INVAL | Errno::OPNOTSUPP) => io::Error::new(
            io::ErrorKind::Unsupported,
            format!(
                "this file system cannot fsync a directory: {error}. Directories that a virtual \
                 machine shares with its host often have this limitation; use a local disk"
            ),
        ),
        _ => error,
    })
}

/// Syncs a file and drops it from the page cache, which may hold wrong data after a failed sync.
///
/// # Errors
///
/// If the file cannot be opened or synced.
pub fn drop_cache(path: &Path) -> io::Result<()> {
    let file = File::open(path)?;
    // The kernel drops only clean pages, so the writes of a killed process must be synced first.
    file.sync_all()?;
    Ok(rustix::fs::fadvise(&file, 0, None, Advice::DontNeed)?)
}

/// Syncs a temporary file and renames it to `path`, which must not exist.
///
/// # Errors
///
/// If `path` exists, or if the disk fails. The temporary file is then removed.
pub fn name(file: NamedTempFile, path: &Path) -> io::Result<()> {
    // Without this sync, a power cut could leave the name with a part of the content.
    file.as_file().sync_all()?;
    file.persist_noclobber(path).map_err(|error| error.error)?;
    // Without this one, it could take the name.
    folder(parent(path))
}

/// Returns the folder of a file, or `.` for a bare file name.
pub(crate) fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Replaces the content of a small file. A crash leaves either the old or the new content.
///
/// # Errors
///
/// If the disk fails. The write must not be retried.
pub fn replace(path: &Path, content: &[u8]) -> io::Result<()> {
    let beside = temporary_in(parent(path))?;
    beside.as_file().write_all(content)?;
    // Without this sync, a power cut could keep the rename and lose both contents.
    beside.as_file().sync_all()?;
    beside.persist(path).map_err(|error| error.error)?;
    // Without this one, it could bring the old content back after the caller has relied on the new.
    folder(parent(path))
}

/// Creates a [temporary](is_temporary) file. `NamedTempFile::new_in` would hide the error's number,
/// without which a shortage of descriptors looks like a failed disk.
pub(crate) fn temporary_in(folder: &Path) -> io::Result<NamedTempFile> {
    let create = |path: &Path| mode::options().read(true).write(true).create_new(true).open(path);
    tempfile::Builder::new().make_in(folder, create)
}

/// Removes the temporary files that a killed process has left in a folder. The caller must hold
/// the lock of that folder.
pub(crate) fn remove_temporaries(folder: &Path) -> io::Result<()> {
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        if entry.file_name().to_str().is_some_and(is_temporary) && entry.file_type()?.is_file() {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

/// Whether this is a name that `tempfile` gives: `.tmp`, and six letters or digits.
pub(crate) fn is_temporary(name: &str) -> bool {
    let random = name.strip_prefix(".tmp");
    random.is_some_and(|it| it.len() == 6 && it.bytes().all(|byte| byte.is_ascii_alphanumeric()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails with `NamedTempFile::new_in`, whose errors have no number.
    #[test]
    fn a_failed_replacement_keeps_the_error_number() {
        let folder = tempfile::tempdir().expect("a folder");
        let error = replace(&folder.path().join("missing/file"), b"").expect_err("no folder");
        assert_eq!(Errno::from_io_error(&error), Some(Errno::NOENT));
    }
}
