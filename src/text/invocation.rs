//! The parts of a suggested command line that depend on how this process was started.
//!
//! A message uses them as format arguments: ``run `{PROGRAM} status {CLUSTER_FLAGS}` ``. The
//! command then works when the user pastes it, and any other text in the message stays as it is.
//!
//! The values are local paths, which mean nothing on a different machine. A message that may be
//! sent to a peer, to a client or in an HTTP response must therefore not use them.

use std::fmt;
use std::sync::{PoisonError, RwLock};

/// The shell word that runs this binary.
pub(crate) static PROGRAM: Part = Part::new("indelible");

/// The path of the cluster file, for a command that only reads the file.
pub(crate) static FILE: Part = Part::new("FILE");

/// The flags with which a command connects to the same cluster as this process.
pub(crate) static CLUSTER_FLAGS: Part = Part::new(UNKNOWN_CLUSTER_FLAGS);

/// The placeholder for the flags of a cluster.
pub(crate) const UNKNOWN_CLUSTER_FLAGS: &str = "-f FILE";

/// A part of a command line. Only the CLI sets a value, so a library user gets the default.
pub(crate) struct Part {
    default: &'static str,
    value: RwLock<Option<String>>,
}

impl Part {
    const fn new(default: &'static str) -> Part {
        Part { default, value: RwLock::new(None) }
    }

    /// Sets the value, which must already be quoted for a shell.
    #[cfg(feature = "cli")]
    pub(crate) fn set(&self, value: String) {
        *self.value.write().unwrap_or_else(PoisonError::into_inner) = Some(value);
    }
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let value = self.value.read().unwrap_or_else(PoisonError::into_inner);
        f.write_str(value.as_deref().unwrap_or(self.default))
    }
}
