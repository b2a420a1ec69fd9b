//! Finds the cluster file and the stores that a user means by a path.
//!
//! `indelible local` keeps a cluster in one folder: `cluster.toml`, a store `node-N` for each
//! member, and files such as `node-N.log` beside each store. That folder stands for its cluster
//! file, or for its stores.
//!
//! A mistyped path must never get the advice to create or replace a store: the real store would be
//! given up for nothing.

use std::fs;
use std::path::{Path, PathBuf};

use super::exit::{Failure, Status};
use crate::node::{self, Storage};
use crate::storage::archive::ReadOnlyArchive;
use crate::storage::wal::{self, Contents, StoreCondition};
use crate::text::invocation::{CLUSTER_FLAGS, PROGRAM};

/// The name of the cluster file in a cluster's folder.
pub(crate) const CLUSTER_FILE: &str = "cluster.toml";

const STORE_PREFIX: &str = "node-";

/// Files that only a store has. One of them is enough, because a damaged store may lack the others.
const STORE_FILES: [&str; 3] = ["identity", "high-water", "log/db"];

/// Stores are sought in a mistyped path, beside it, and beside the store that it may lie in.
const NEARBY_LEVELS: usize = 3;

/// Returns the cluster file in a folder, and any other path as it is.
pub(crate) fn cluster_file(path: PathBuf) -> PathBuf {
    if path.is_dir() { path.join(CLUSTER_FILE) } else { path }
}

/// Returns the path of a member's store in a cluster's folder.
pub(crate) fn store(folder: &Path, id: u16) -> PathBuf {
    folder.join(format!("{STORE_PREFIX}{id}"))
}

pub(crate) fn is_store(path: &Path) -> bool {
    STORE_FILES.iter().any(|file| path.join(file).exists())
}

/// Returns the stores in a cluster's folder, by their ids. Returns none for any other path.
pub(crate) fn stores_in(folder: &Path) -> Vec<PathBuf> {
    // The parent of a relative name is the empty path.
    let entries = fs::read_dir(Path::new(".").join(folder)).into_iter().flatten().flatten();
    let id = |entry: fs::DirEntry| {
        entry.file_name().to_str()?.strip_prefix(STORE_PREFIX)?.parse::<u16>().ok()
    };
    let mut ids: Vec<u16> = entries.filter_map(id).collect();
    ids.sort_unstable();
    ids.into_iter().map(|id| store(folder, id)).filter(|path| is_store(path)).collect()
}

/// Replaces a cluster's folder by its stores. Leaves out the files that `team/node-*` or `team/*`
/// match beside the stores. Any other file stays, and is reported when it is read.
pub(crate) fn expand_stores(paths: &[PathBuf]) -> Vec<PathBuf> {
    let belongs_to = |file: &Path, store: &PathBuf| {
        file.with_extension("") == *store || file == store.with_file_name(CLUSTER_FILE)
    };
    let mut stores = Vec::new();
    for path in paths {
        if path.is_file() && paths.iter().any(|it| it.is_dir() && belongs_to(path, it)) {
            continue;
        }
        let inside = stores_in(path);
        if inside.is_empty() || is_store(path) {
            stores.push(path.clone());
        } else {
            stores.extend(inside);
        }
    }
    stores
}

/// Opens a store for a command that only reads it.
pub(crate) fn read_store(path: &Path) -> Result<Storage<Contents, ReadOnlyArchive>, Failure> {
    let storage = Storage::read(path).map_err(|error| unreadable_store(path, error))?;
    check_is_store(path).map(|()| storage)
}

/// Like [`read_store`], but needs neither the archive nor the snapshots.
pub(crate) fn read_log(path: &Path) -> Result<Contents, Failure> {
    let log =
        Contents::read_any(path).map_err(|it| unreadable_store(path, node::Error::Log(it)))?;
    check_is_store(path).map(|()| log)
}

/// Fails if a store has corruption that is not repaired yet.
pub(crate) fn check_condition(store: &Contents) -> Result<(), Failure> {
    if *store.condition() == StoreCondition::Repairable {
        let line = format!(
            "{}: the write-ahead log is corrupted, but any lost slots are already decided. When \
             the node starts, it fetches these slots from its peers",
            store.path().display()
        );
        return Err(Failure::new(Status::Disk, line));
    }
    store.condition().refusal().map_or(Ok(()), |refusal| Err(refusal.into()))
}

/// Any folder with an entry named `log` can be read like a store that has lost its files.
fn check_is_store(path: &Path) -> Result<(), Failure> {
    if is_store(path) { Ok(()) } else { Err(no_store(path, &nearby_stores(path))) }
}

/// Returns the failure of a command that cannot read the store at `path`.
fn unreadable_store(path: &Path, error: node::Error<wal::Error>) -> Failure {
    match error {
        node::Error::Log(wal::Error::Missing(_) | wal::Error::Damaged { .. })
            if !is_store(path) =>
        {
            no_store(path, &nearby_stores(path))
        }
        node::Error::Log(locked @ wal::Error::Locked { .. }) => {
            let line = format!(
                "{locked}. Stop the member first, or query it with `{PROGRAM} status \
                 {CLUSTER_FLAGS}`"
            );
            Failure::new(Status::Busy, line)
        }
        error => error.into(),
    }
}

/// Refuses a path that is evidently not meant as the store of member `id`: a file, or a path near
/// that store. Any other path passes, because the store may really be lost.
pub(crate) fn check_own_store(
    path: &Path,
    id: u16,
    cluster_file: Option<&Path>,
) -> Result<(), Failure> {
    if is_store(path) {
        return Ok(());
    }
    let folders = path.ancestors().take(NEARBY_LEVELS).chain(cluster_file.and_then(Path::parent));
    let own = folders.map(|folder| store(folder, id)).find(|it| is_store(it));
    if own.is_none() && !path.is_file() { Ok(()) } else { Err(no_store(path, own.as_slice())) }
}

fn nearby_stores(path: &Path) -> Vec<PathBuf> {
    let mut folders = path.ancestors().take(NEARBY_LEVELS).map(stores_in);
    folders.find(|stores| !stores.is_empty()).unwrap_or_default()
}

fn no_store(path: &Path, nearby: &[PathBuf]) -> Failure {
    let names: Vec<String> = nearby.iter().map(|store| store.display().to_string()).collect();
    let advice = match &names[..] {
        [] if path.is_file() => "The path is a file, but a store is a directory".to_owned(),
        [] => "Check that the path is correct and its volume is mounted".to_owned(),
        [name] => format!("Did you mean {name}?"),
        names => format!("Did you mean one of {}?", names.join(", ")),
    };
    Failure::new(Status::Missing, format!("{}: no store found. {advice}", path.display()))
}
