//! The first failed write or sync of a set of files, shared between threads.

use std::io;
use std::panic::RefUnwindSafe;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

/// A latch for the first error. All clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct FirstFailure(Arc<OnceLock<(PathBuf, io::Error)>>);

// The error is written once and only read afterwards, so a panic cannot leave it half changed.
impl RefUnwindSafe for FirstFailure {}

impl FirstFailure {
    /// Records an error of the file at `path`, unless there was an earlier one.
    pub(crate) fn set(&self, path: &Path, error: &io::Error) {
        self.0.get_or_init(|| (path.to_owned(), copy(error)));
    }

    /// Returns the file and the error of the first failure.
    pub(crate) fn get(&self) -> Option<(&Path, io::Error)> {
        self.0.get().map(|(path, error)| (path.as_path(), copy(error)))
    }
}

fn copy(error: &io::Error) -> io::Error {
    match error.raw_os_error() {
        Some(number) => io::Error::from_raw_os_error(number),
        None => io::Error::new(error.kind(), error.to_string()),
    }
}
