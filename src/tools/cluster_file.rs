//! Updates a cluster file after a reconfiguration, and keeps its comments, line ends and owner.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};

use crate::client::Present;
use crate::cluster::{self, Cluster};
use crate::storage::disk;
use crate::text;
use crate::wire::cluster_id::ClusterId;

/// The reason why a cluster file was not updated.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// The file cannot be read or written, or describes no cluster.
    #[error(transparent)]
    File(#[from] cluster::Error),
    #[error(
        "{} describes cluster {found:?}, not {wanted:?}; choose a different file",
        path.display()
    )]
    OtherCluster { path: PathBuf, found: String, wanted: String },
    /// The members in the text cannot be replaced.
    #[error("{}: {reason}", path.display())]
    Unrevisable { path: PathBuf, reason: String },
}

/// Writes the current members into the file at `path`. A new file begins as a copy of `source`.
/// Also writes `id`, if it is given. Returns `false` if the file was up to date.
pub(crate) fn update(
    path: &Path,
    source: Option<&Path>,
    present: &Present,
    id: Option<ClusterId>,
) -> Result<bool, Error> {
    let bytes = match if path.exists() { Some(path) } else { source } {
        Some(old) => {
            let (listed, _) = Cluster::read_with_id(old)?;
            let (found, wanted) = (listed.identity(), present.cluster.identity());
            if found != wanted {
                return Err(Error::OtherCluster { path: old.to_owned(), found, wanted });
            }
            fs::read(old).map_err(|error| io_error(path, error))?
        }
        None => present.cluster.to_toml().into(),
    };
    rewrite(path, &bytes, |text| {
        let text = cluster::revise(text, &present.cluster, present.configuration())?;
        match id {
            Some(id) => cluster::with_id(&text, &id.to_string()),
            None => Ok(text),
        }
    })
}

/// Writes `id` into the file at `path`, unless the file has an ID.
pub(crate) fn pin(path: &Path, id: ClusterId) -> Result<(), Error> {
    let (_, None) = Cluster::read_with_id(path)? else { return Ok(()) };
    let bytes = fs::read(path).map_err(|error| io_error(path, error))?;
    rewrite(path, &bytes, |text| cluster::with_id(text, &id.to_string())).map(drop)
}

/// Writes the edited text of `bytes` to `path`. Returns `false` if the file was up to date.
fn rewrite(
    path: &Path,
    bytes: &[u8],
    edit: impl FnOnce(&str) -> Result<String, String>,
) -> Result<bool, Error> {
    let unrevisable = |reason| Error::Unrevisable { path: path.to_owned(), reason };
    let before = text::decode(bytes).map_err(|error| unrevisable(error.to_string()))?;
    let mut after = edit(&before).map_err(unrevisable)?;
    if path.exists() && before == after {
        return Ok(false);
    }
    if bytes.windows(2).any(|pair| pair == b"\r\n") {
        after = after.replace('\n', "\r\n");
    }
    replace(path, &after).map_err(|error| io_error(path, error))?;
    Ok(true)
}

fn io_error(path: &Path, error: io::Error) -> cluster::Error {
    cluster::Error::Io { path: path.to_owned(), error }
}

/// Replaces the content of a file, preserving its owner and permissions. Follows symbolic links.
fn replace(path: &Path, content: &str) -> io::Result<()> {
    let Ok(old) = fs::metadata(path) else {
        disk::sync::replace(path, content.as_bytes())?;
        return fs::set_permissions(path, Permissions::from_mode(0o644));
    };
    let path = fs::canonicalize(path)?;
    if old.permissions().readonly() {
        return Err(io::ErrorKind::PermissionDenied.into());
    }
    disk::sync::replace(&path, content.as_bytes())?;
    let new = fs::metadata(&path)?;
    if (new.uid(), new.gid()) != (old.uid(), old.gid()) {
        chown(&path, Some(old.uid()), Some(old.gid()))?;
    }
    fs::set_permissions(&path, old.permissions())
}
