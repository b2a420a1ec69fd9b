//! A read-only view of the store of a stopped node.
//!
//! sled writes to its files while opening them. This module therefore opens a temporary copy of the
//! log, and removes the copy once the records are in memory. The ballast, the archive and the
//! snapshots are not copied.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use super::error::Error;
use super::format::read_identity;
use super::identity::Identity;
use super::log_codec;
use super::store::{Recovery, Store, refused};
use crate::paxos::{AcceptorState, NodeId, Record};
use crate::storage::disk::lock::Lock;
use crate::storage::disk::verdict::Verdict;

/// The content of a store. No node can start on the store until this value is dropped.
#[derive(Debug)]
pub struct Contents {
    identity: Identity,
    service: Option<String>,
    records: Vec<(u64, Record)>,
    recovery: Recovery,
    _lock: Option<Lock>,
}

impl Contents {
    /// Reads a store, whichever node it belongs to. The disk may be read-only.
    ///
    /// # Errors
    ///
    /// Fails like [`Store::open`], and if the temporary folder has no room for a copy of the log.
    pub fn read(path: &Path) -> Result<Contents, Error> {
        read_identity(path)?;
        // The lock keeps a node from starting, which would change the files during the copy.
        let lock = Lock::share(&path.join("lock")).map_err(|refusal| refused(path, refusal))?;
        let service = super::service::read(path)?;
        let copy = copy_log(path)?;
        let store = Store::open_copy(copy.path(), path);
        let (identity, recovery, records) =
            store.map_err(|error| error.of_original(copy.path(), path))?.into_parts();
        Ok(Contents { identity, service, records, recovery, _lock: lock })
    }

    /// Reads the cluster's initial members; `None` if the file `members` is missing or damaged.
    pub(crate) fn first_members(path: &Path) -> Option<Vec<NodeId>> {
        Some(super::members::read(path).ok()??.0.into_keys().collect())
    }

    /// Reads the first slot of the cluster's log. That is 0 unless the cluster was restored from a
    /// backup, and also if the file `restored` is damaged.
    #[cfg(feature = "cli")]
    pub(crate) fn first_slot(path: &Path) -> crate::paxos::Slot {
        super::restored::read(path).ok().flatten().map(|state| state.slot).unwrap_or_default()
    }

    /// The identity of the store.
    #[must_use]
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// The name of the service that the store records, if any.
    pub(crate) fn service(&self) -> Option<&str> {
        self.service.as_deref()
    }

    /// The recovery report: the size of the log, and how many values were torn or damaged.
    #[must_use]
    pub fn recovery(&self) -> Recovery {
        self.recovery
    }

    /// The records, each with the sequence number at which its commit begins.
    #[must_use]
    pub fn records(&self) -> &[(u64, Record)] {
        &self.records
    }

    /// The acceptor state that results from the records.
    #[must_use]
    pub fn state(&self) -> AcceptorState {
        log_codec::replay(&self.records)
    }
}

/// Copies a log and the files that are needed to open it.
pub(super) fn copy_log(store: &Path) -> Result<TempDir, Error> {
    let temporary = std::env::temp_dir();
    // The temporary folder may be on the same read-only disk as the store.
    let no_folder = |error| {
        let why = format!(
            "cannot create a temporary directory: {error}. Set TMPDIR to a writable directory"
        );
        Error::Io { path: temporary.clone(), error: io::Error::other(why) }
    };
    // Only the owner can access a folder that `tempfile` creates.
    let copy = tempfile::Builder::new().prefix("indelible-").tempdir().map_err(no_folder)?;
    for file in ["identity", "high-water", "tail"] {
        copy_file(&store.join(file), &copy.path().join(file))?;
    }
    copy_folder(&store.join("log"), &copy.path().join("log"))?;
    Ok(copy)
}

fn copy_folder(from: &Path, to: &Path) -> Result<(), Error> {
    fs::create_dir(to).map_err(|error| Error::io(to, error))?;
    let entries = match fs::read_dir(from) {
        // A missing folder is also missing in the copy, and opening the copy reports it.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries.map_err(|error| Error::io(from, error))?,
    };
    for entry in entries {
        let entry = entry.map_err(|error| Error::io(from, error))?;
        let from = entry.path();
        let to = to.join(entry.file_name());
        if from.is_dir() { copy_folder(&from, &to)? } else { copy_file(&from, &to)? }
    }
    Ok(())
}

fn copy_file(from: &Path, to: &Path) -> Result<(), Error> {
    let mut source = match File::open(from) {
        // Opening the copy decides whether the missing file is damage.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        source => source.map_err(|error| Error::io(from, error))?,
    };
    let mut copy = File::create(to).map_err(|error| Error::io(to, error))?;
    match io::copy(&mut source, &mut copy) {
        Ok(_) => Ok(()),
        Err(error) if Verdict::of(&error) == Verdict::Full => Err(no_room(from)),
        Err(error) => Err(Error::io(from, error)),
    }
}

/// The error for a full temporary folder. The usual message about a full disk would give the wrong
/// advice, since the disk of the store may have room.
fn no_room(original: &Path) -> Error {
    let temporary = std::env::temp_dir();
    let bytes = fs::metadata(original).map_or(0, |metadata| metadata.len());
    let why = format!(
        "not enough free space in {} for a temporary copy of a store file ({} MB); set TMPDIR to a \
         directory with more space",
        temporary.display(),
        bytes.div_ceil(1_000_000)
    );
    Error::Io { path: original.to_owned(), error: io::Error::other(why) }
}

impl Error {
    /// Rewrites the paths in an error, from the temporary copy to the original store.
    fn of_original(self, copy: &Path, original: &Path) -> Error {
        let place = |path: PathBuf| match path.strip_prefix(copy) {
            Ok(rest) if rest.as_os_str().is_empty() => original.to_owned(),
            Ok(rest) => original.join(rest),
            Err(_) => path,
        };
        match self {
            Error::Missing(path) => Error::Missing(place(path)),
            Error::Unfinished(path) => Error::Unfinished(place(path)),
            Error::UnfinishedReplacement(path) => Error::UnfinishedReplacement(place(path)),
            Error::Exists(path) => Error::Exists(place(path)),
            Error::Locked { path, pid } => Error::Locked { path: place(path), pid },
            Error::Foreign { path, found, expected } => {
                Error::Foreign { path: place(path), found, expected }
            }
            Error::OtherMembers { path, listed, evidence } => {
                Error::OtherMembers { path: place(path), listed, evidence }
            }
            Error::Newer { path, found, known } => Error::Newer { path: place(path), found, known },
            Error::Damaged { path, what } => Error::Damaged { path: place(path), what },
            Error::Full { path, .. } => no_room(&place(path)),
            Error::Io { path, error } => Error::Io { path: place(path), error },
        }
    }
}
