//! Counts the repairs that the storage code makes by itself, for alerts and metrics.
//!
//! Most of them happen while a store is opened, before there is a node to report to. A repair is
//! attributed to its store by the file's path, because one process may run several nodes.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

static COUNTS: Mutex<BTreeMap<PathBuf, u64>> = Mutex::new(BTreeMap::new());

fn counts() -> MutexGuard<'static, BTreeMap<PathBuf, u64>> {
    COUNTS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Starts counting from 0 for a store whose lock this process has just taken.
pub(crate) fn begin(store: &Path) {
    counts().insert(store.to_owned(), 0);
}

/// Counts a repair of this file or folder. Has no effect for a store that is only being read.
pub(crate) fn record(path: &Path) {
    let mut counts = counts();
    let store = path.ancestors().find(|store| counts.contains_key(*store));
    if let Some(count) = store.and_then(|store| counts.get_mut(store)) {
        *count += 1;
    }
}

/// The number of repairs since the store was opened.
pub(crate) fn count(store: &Path) -> u64 {
    counts().get(store).copied().unwrap_or(0)
}
