//! Repairs and rewrites sled's files while sled is closed. The caller holds the lock of the store.
//!
//! - A kill during the start can leave `snap.*.generating`, and then sled cannot open the log any
//!   more. Such files are removed.
//! - sled refuses an intact log if `conf` or its index (`snap.*`) is damaged, although it can
//!   rebuild both. It also takes any file named `snap.*` for the index, and panics on a name in
//!   `blobs/` that is not UTF-8. Such files are moved aside.
//! - sled never shrinks a file that has grown too large, so [`shrink`] copies the values to a new
//!   one.
//! - sled cannot read past damage in its file, so [`rewrite`] replaces that with the salvaged
//!   values. The old file and its index stay untouched until the new file is durable.

use std::ffi::OsString;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::error::Error;
use super::sled_file::format::Index;
use super::sled_log::{SEGMENT_BYTES, SledLog};
use crate::storage::disk::space::Space;
use crate::storage::disk::{ballast, blocks, repairs, sync};

const LOG_TARGET: &str = "indelible::wal::sled_log";

/// The file size above which a start rewrites the file.
const SWOLLEN_BYTES: u64 = if cfg!(test) { 64 << 20 } else { 512 << 20 };

/// The folder within the log's folder in which the file is rewritten.
const REWRITTEN: &str = "rewritten";

/// The name of the rewritten file once it is durable. From then on, it holds the log.
const COMPLETE: &str = "rewritten/complete";

/// The bytes after the content of sled's index: the content's length and its checksum.
const INDEX_TRAILER_BYTES: usize = 12;

/// The bytes after the content of `conf`: the content's checksum.
const CONF_TRAILER_BYTES: usize = 4;

/// Opens an intact file, in which `sled_file` has found these `values`.
pub(super) fn open_intact(folder: &Path, values: &[(u64, Bytes)]) -> Result<SledLog, Error> {
    let opened = SledLog::open(folder).and_then(|log| Ok((log.holds(values)?, log)));
    match opened {
        Ok((true, log)) => shrink(log, values),
        // Nothing shows which of the two is right, and a rewrite would destroy the evidence.
        Ok((false, _)) => Err(Error::damaged(
            &folder.join("db"),
            "the storage engine returns different log records than the file contains",
        )),
        // Only sled's own bookkeeping is lost, such as a page above the leaves.
        Err(Error::Damaged { path, what }) => {
            tracing::warn!(target: LOG_TARGET, "{}: {what}; rewriting the file", path.display());
            repairs::record(folder);
            rewrite(folder, values)
        }
        Err(error) => Err(error),
    }
}

/// Replaces a damaged file by a new one with these values, and opens it.
pub(super) fn rewrite(folder: &Path, values: &[(u64, Bytes)]) -> Result<SledLog, Error> {
    rewrite_because("the file is corrupted", folder, values)
}

/// Opens an intact file whose index covers a torn write. sled refuses such an index. But without
/// one, it may miss a segment that it has freed, take the file for empty, and erase it.
pub(super) fn open_torn(folder: &Path, values: &[(u64, Bytes)]) -> Result<SledLog, Error> {
    let cause = "the first write of the previous start was torn";
    tracing::info!(target: LOG_TARGET, "{}: {cause}; rewriting the log", folder.display());
    rewrite_because(cause, folder, values)
}

fn rewrite_because(cause: &str, folder: &Path, values: &[(u64, Bytes)]) -> Result<SledLog, Error> {
    if let Err(error) = write_copy(folder, values) {
        return Err(with_needed_space(error, cause, folder, needed_bytes(values)));
    }
    SledLog::open(folder)
}

/// Adds to the error of a full disk why a repair is needed, and how much space it needs.
fn with_needed_space(failure: Error, cause: &str, folder: &Path, needed_bytes: u64) -> Error {
    let Error::Full { error, .. } = failure else { return failure };
    let free =
        Space::of(folder).map(|space| format!(", but only {} MiB are free", space.free >> 20));
    let why = format!(
        "{cause}, and its repair needs {} MiB of free space{} ({error})",
        needed_bytes.div_ceil(1 << 20),
        free.unwrap_or_default()
    );
    Error::io(&folder.join("db"), io::Error::new(error.kind(), why))
}

/// Copies the values to a new file if the present one is far larger than they need. The cleaner
/// alone would not do: it needs writes, which a cluster with almost full disks rejects.
fn shrink(log: SledLog, values: &[(u64, Bytes)]) -> Result<SledLog, Error> {
    let file_bytes = log.file_bytes()?;
    let needed = needed_bytes(values);
    if file_bytes <= SWOLLEN_BYTES || file_bytes <= 2 * needed {
        return Ok(log);
    }
    let folder = log.folder().to_owned();
    let path = folder.join("db");
    let name = path.display();
    let file_mib = file_bytes >> 20;
    tracing::info!(target: LOG_TARGET, "{name}: shrinking the file from {file_mib} MiB");
    drop(log);
    // The old file is still complete, so the node can run with it.
    if let Err(error) = write_copy(&folder, values) {
        tracing::warn!(
            target: LOG_TARGET,
            "{name}: the file uses {file_mib} MiB, most of which is obsolete, but shrinking it \
             failed: {error}. The next start tries again, and needs {} MiB of free space",
            needed.div_ceil(1 << 20)
        );
    }
    SledLog::open(&folder)
}

/// The maximum size of a new file with these values.
fn needed_bytes(values: &[(u64, Bytes)]) -> u64 {
    let bytes: usize = values.iter().map(|(_, value)| value.len()).sum();
    // sled writes each value about three times, and reuses segments with a delay.
    4 * (bytes + SEGMENT_BYTES) as u64
}

/// Writes the values to the file [`COMPLETE`], which replaces `db` when sled is next opened.
fn write_copy(folder: &Path, values: &[(u64, Bytes)]) -> Result<(), Error> {
    let rewritten = folder.join(REWRITTEN);
    let io = |error| Error::io(&rewritten, error);
    // The values may come from an earlier copy, which must not be deleted before this one is done.
    install_copy(folder)?;
    remove_rewritten(folder)?;
    fs::create_dir(&rewritten).map_err(io)?;
    // A failed write inside sled ends the process, so a full disk or quota must show before that.
    let trial = rewritten.join("space");
    let held = ballast::hold(&trial, needed_bytes(values));
    // A failed allocation may have taken all the space that was left.
    held.and(ballast::free(&trial)).map_err(io)?;

    let changes = values.iter().map(|(number, value)| (*number, Some(value.as_ref())));
    SledLog::open(&rewritten)?.change(changes)?;
    fs::rename(rewritten.join("db"), folder.join(COMPLETE)).map_err(io)
}

/// Replaces `db` by the file [`COMPLETE`], if there is one.
fn install_copy(folder: &Path) -> Result<(), Error> {
    let copy = folder.join(COMPLETE);
    if !copy.is_file() {
        return Ok(());
    }
    let io = |error| Error::io(folder, error);
    // Without its index, a damaged file may yield fewer values. So the copy is durable first.
    sync::folder(&folder.join(REWRITTEN)).and_then(|()| sync::folder(folder)).map_err(io)?;
    // sled can open a new file without an index, but must never find the old one beside it.
    remove_index(folder)?;
    fs::rename(copy, folder.join("db")).and_then(|()| sync::folder(folder)).map_err(io)
}

/// Removes the index durably. sled then rebuilds it from the file.
fn remove_index(folder: &Path) -> Result<(), Error> {
    for index in index_files(folder)?.into_iter().filter(|path| has_index_name(path)) {
        fs::remove_file(&index).map_err(|error| Error::io(&index, error))?;
    }
    sync::folder(folder).map_err(|error| Error::io(folder, error))
}

/// Returns the file that holds the log, and its index, which is empty if there is no intact one.
pub(super) fn current_files(folder: &Path) -> Result<(PathBuf, Index), Error> {
    let copy = folder.join(COMPLETE);
    if copy.is_file() {
        return Ok((copy, Index::default()));
    }
    let mut index = Index::default();
    for path in index_files(folder)?.into_iter().filter(|path| has_index_name(path)) {
        let content = checked_content(&path, INDEX_TRAILER_BYTES)?;
        let found = content.and_then(|content| Index::parse(&content));
        // Like sled, use the newest one.
        if let Some(found) = found.filter(|found| found.end >= index.end) {
            index = found;
        }
    }
    Ok((folder.join("db"), index))
}

/// Whether a file has a name that sled gives to a complete index.
fn has_index_name(path: &Path) -> bool {
    let position = path.file_name().and_then(|name| name.to_str()?.strip_prefix("snap."));
    position.is_some_and(|it| it.len() == 16 && u64::from_str_radix(it, 16).is_ok())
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

/// Finishes a rewrite, and removes the files of a start that was killed.
pub(super) fn remove_leftovers(folder: &Path) -> Result<(), Error> {
    install_copy(folder)?;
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

/// Removes what [`write_copy`] has left, whether it has finished or not.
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
        if !has_index_name(&path) || checked_content(&path, INDEX_TRAILER_BYTES)?.is_none() {
            set_aside(&path, folder)?;
        }
    }
    let conf = folder.join("conf");
    if conf.exists() && checked_content(&conf, CONF_TRAILER_BYTES)?.is_none() {
        set_aside(&conf, folder)?;
    }
    Ok(())
}

/// Returns the content of a file, if it is readable and its trailer ends in its CRC-32.
fn checked_content(path: &Path, trailer_bytes: usize) -> Result<Option<Vec<u8>>, Error> {
    let mut content = match blocks::read_file(path, u64::MAX) {
        Err(error) if blocks::is_unreadable(&error) => return Ok(None),
        read => read.map_err(|error| Error::io(path, error))?,
    };
    let trailer = content.split_off(content.len().saturating_sub(trailer_bytes));
    let checksum = crc32fast::hash(&content).to_le_bytes();
    Ok((!content.is_empty() && trailer.ends_with(&checksum)).then_some(content))
}

/// Moves a file to the log's `folder`, under a name that sled ignores.
fn set_aside(path: &Path, folder: &Path) -> Result<(), Error> {
    let mut name = OsString::from("unusable-");
    name.extend(path.file_name());
    let target = folder.join(name);
    repairs::record(path);
    tracing::warn!(
        target: LOG_TARGET,
        "{}: the file is corrupted or does not belong here; renaming it to {}. It holds no log \
         records",
        path.display(),
        target.display()
    );
    fs::rename(path, target).map_err(|error| Error::io(path, error))
}

/// Refuses a log with a blob.
pub(super) fn refuse_blobs(folder: &Path) -> Result<(), Error> {
    // sled names its blobs by number.
    let is_blob = |path: &PathBuf| {
        path.file_name().and_then(|name| name.to_str()).is_some_and(|it| it.parse::<i64>().is_ok())
    };
    let Some(blob) = files_in_blobs(folder)?.into_iter().find(is_blob) else { return Ok(()) };
    let what = "found an unexpected blob file, so some log records may be incomplete";
    Err(Error::damaged(&blob, what))
}

/// Moves a stray file in `blobs/` aside if sled would panic on its name.
pub(super) fn set_aside_stray_blobs(folder: &Path) -> Result<(), Error> {
    for path in files_in_blobs(folder)? {
        if path.file_name().is_some_and(|name| name.to_str().is_none()) {
            set_aside(&path, folder)?;
        }
    }
    Ok(())
}

fn files_in_blobs(folder: &Path) -> Result<Vec<PathBuf>, Error> {
    let blobs = folder.join("blobs");
    let paths = match fs::read_dir(&blobs) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.and_then(|entries| entries.map(|it| Ok(it?.path())).collect()),
    };
    paths.map_err(|error| Error::io(&blobs, error))
}
