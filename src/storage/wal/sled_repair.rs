//! Repairs and rewrites sled's files while sled is closed. The caller holds the lock of the store.
//!
//! - A kill during the start can leave `snap.*.generating`, and then sled cannot open the log any
//!   more. Such files are removed.
//! - sled refuses an intact log if `conf` or its index (`snap.*`) is damaged, although it can
//!   rebuild both. It also takes any file named `snap.*` for the index, and panics on a name in
//!   `blobs/` that is not UTF-8. Such files are moved aside.
//! - sled never shrinks a file that has grown too large, so [`shrink`] copies the values to a new
//!   one.

use std::ffi::OsString;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use super::error::Error;
use super::sled_log::{SEGMENT_BYTES, SledLog};
use crate::storage::disk::{ballast, sync};

const LOG_TARGET: &str = "indelible::wal::sled_log";

/// The file size above which a start rewrites the file.
const SWOLLEN_BYTES: u64 = if cfg!(test) { 64 << 20 } else { 512 << 20 };

/// The folder within the log's folder in which the file is rewritten.
const REWRITTEN: &str = "rewritten";

/// The bytes after the content of sled's index: the content's length and its checksum.
const INDEX_TRAILER_BYTES: usize = 12;

/// The bytes after the content of `conf`: the content's checksum.
const CONF_TRAILER_BYTES: usize = 4;

/// Copies the values to a new file if the present one is far larger than they need. The cleaner
/// alone would not do: it needs writes, which a cluster with almost full disks rejects.
pub(super) fn shrink(log: SledLog) -> Result<SledLog, Error> {
    let file_bytes = log.file_bytes()?;
    if file_bytes <= SWOLLEN_BYTES {
        return Ok(log);
    }
    let values = log.values()?;
    let bytes: usize = values.iter().map(|(_, value)| value.len()).sum();
    // sled writes each value about three times, and reuses segments with a delay.
    let needed = 4 * (bytes + SEGMENT_BYTES) as u64;
    if file_bytes <= 2 * needed {
        return Ok(log);
    }
    let folder = log.folder().to_owned();
    let path = folder.join("db");
    let name = path.display();
    let file_mib = file_bytes >> 20;
    tracing::info!(target: LOG_TARGET, "{name}: shrinking the file from {file_mib} MiB");
    drop(log);
    match prepare_copy(&folder, &values, needed) {
        Ok(copy) => {
            let io = |error| Error::io(&path, error);
            fs::rename(copy, &path).map_err(io)?;
            sync::folder(&folder).map_err(io)?;
        }
        // The old file is still complete, so the node can run with it.
        Err(error) => tracing::warn!(
            target: LOG_TARGET,
            "{name}: the file uses {file_mib} MiB, most of which is obsolete, but shrinking it \
             failed: {error}. The next start tries again, and needs {} MiB of free space",
            needed.div_ceil(1 << 20)
        ),
    }
    SledLog::open(&folder)
}

/// Writes the values to a new file of at most `needed` bytes, which can then replace `db`. Returns
/// the path of that file.
fn prepare_copy(
    folder: &Path,
    values: &[(u64, impl AsRef<[u8]>)],
    needed: u64,
) -> Result<PathBuf, Error> {
    let rewritten = folder.join(REWRITTEN);
    remove_rewritten(folder)?;
    fs::create_dir(&rewritten).map_err(|error| Error::io(&rewritten, error))?;
    // A failed write inside sled ends the process, so a full disk or quota must show before that.
    let trial = rewritten.join("space");
    let reserved = ballast::hold(&trial, needed).and_then(|()| ballast::free(&trial));
    reserved.map_err(|error| Error::io(&rewritten, error))?;

    let changes = values.iter().map(|(number, value)| (*number, Some(value.as_ref())));
    SledLog::open(&rewritten)?.change(changes)?;
    // Both files hold the same values, and sled can open either without an index. It must never
    // find the old index beside the new file, so the removal is durable before the rename.
    for index in index_files(folder)? {
        fs::remove_file(&index).map_err(|error| Error::io(&index, error))?;
    }
    sync::folder(folder).map_err(|error| Error::io(folder, error))?;
    Ok(rewritten.join("db"))
}

/// The files that sled takes for its index, which it calls a snapshot.
fn index_files(folder: &Path) -> Result<Vec<PathBuf>, Error> {
    let io = |error| Error::io(folder, error);
    let mut files = Vec::new();
    for entry in fs::read_dir(folder).map_err(io)? {
        let entry = entry.map_err(io)?;
        if entry.file_name().as_encoded_bytes().starts_with(b"snap.") {
            files.push(entry.path());
        }
    }
    Ok(files)
}

/// Removes the files of a start that was killed.
pub(super) fn remove_leftovers(folder: &Path) -> Result<(), Error> {
    // The copy only takes space, because a rewrite removes it again before it begins.
    if let Err(error) = remove_rewritten(folder) {
        tracing::warn!(target: LOG_TARGET, "cannot remove an obsolete copy of the log: {error}");
    }
    for path in index_files(folder)? {
        if path.extension().is_some_and(|it| it == "generating") {
            tracing::warn!(
                target: LOG_TARGET,
                file = %path.display(), "removing an incomplete storage engine snapshot"
            );
            fs::remove_file(&path).map_err(|error| Error::io(&path, error))?;
        }
    }
    Ok(())
}

/// Removes what [`shrink`] has left, whether it has finished or not.
fn remove_rewritten(folder: &Path) -> Result<(), Error> {
    let path = folder.join(REWRITTEN);
    match fs::remove_dir_all(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.map_err(|error| Error::io(&path, error)),
    }
}

/// Moves a damaged `conf`, a damaged index and files that only resemble an index out of sled's way.
/// An intact index stays, because it lets sled notice that the end of `db` is lost.
pub(super) fn set_aside_unusable(folder: &Path) -> Result<(), Error> {
    for path in index_files(folder)? {
        let position = path.file_name().and_then(|name| name.to_str()?.strip_prefix("snap."));
        let is_sleds =
            position.is_some_and(|it| it.len() == 16 && u64::from_str_radix(it, 16).is_ok());
        if !is_sleds || !has_checksum(&path, INDEX_TRAILER_BYTES)? {
            set_aside(&path, folder)?;
        }
    }
    let conf = folder.join("conf");
    if conf.exists() && !has_checksum(&conf, CONF_TRAILER_BYTES)? {
        set_aside(&conf, folder)?;
    }
    Ok(())
}

/// Whether a file has content, followed by a trailer that ends in the CRC-32 of that content.
fn has_checksum(path: &Path, trailer_bytes: usize) -> Result<bool, Error> {
    let bytes = fs::read(path).map_err(|error| Error::io(path, error))?;
    let content = &bytes[..bytes.len().saturating_sub(trailer_bytes)];
    Ok(!content.is_empty() && bytes.ends_with(&crc32fast::hash(content).to_le_bytes()))
}

/// Moves a file to the log's `folder`, under a name that sled ignores.
fn set_aside(path: &Path, folder: &Path) -> Result<(), Error> {
    let mut name = OsString::from("unusable-");
    name.extend(path.file_name());
    let target = folder.join(name);
    tracing::warn!(
        target: LOG_TARGET,
        "{}: the file is corrupted or does not belong here; renaming it to {}. It holds no log \
         records",
        path.display(),
        target.display()
    );
    fs::rename(path, target).map_err(|error| Error::io(path, error))
}

/// Refuses a log with a blob, and moves a stray file aside if sled would panic on its name.
pub(super) fn check_blobs(folder: &Path) -> Result<(), Error> {
    let blobs = folder.join("blobs");
    let entries = match fs::read_dir(&blobs) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries.map_err(|error| Error::io(&blobs, error))?,
    };
    for entry in entries {
        let entry = entry.map_err(|error| Error::io(&blobs, error))?;
        match entry.file_name().to_str() {
            // sled names its blobs by number.
            Some(name) if name.parse::<i64>().is_ok() => {
                let what = "found an unexpected blob file, so some log records may be incomplete";
                return Err(Error::damaged(&entry.path(), what));
            }
            Some(_) => {}
            None => set_aside(&entry.path(), folder)?,
        }
    }
    Ok(())
}
