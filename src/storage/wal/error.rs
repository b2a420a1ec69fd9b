//! The errors of a store, classified by the operator's remedy.

use std::io;
use std::path::{Path, PathBuf};

use crate::storage::disk::verdict::{self, Verdict};
use crate::text::advised::Advised;
use crate::text::invocation::{CLUSTER_FLAGS, FILE, PROGRAM};

/// The reason why a store cannot be used. Each message names the file, the problem and the remedy.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// There is no store in this folder.
    #[error(
        "{}: no store found. Check that the path is correct and its volume is mounted. To create a \
         store for a new cluster, run `{PROGRAM} format -f {FILE} --id ID --store DIR`. To replace \
         a lost store, run `{PROGRAM} replace ID {CLUSTER_FLAGS} --store DIR`",
        .0.display()
    )]
    Missing(PathBuf),
    /// The creation of the store is not finished.
    #[error(
        "{}: the store is incomplete. If `{PROGRAM} format -f {FILE} --id ID --store DIR` or a \
         restore was interrupted, run it again; no data has been lost",
        .0.display()
    )]
    Unfinished(PathBuf),
    /// The creation of a store that replaces a lost one is not finished.
    #[error(
        "{}: the store is incomplete. If `{PROGRAM} replace ID {CLUSTER_FLAGS} --store DIR` or \
         `{PROGRAM} join ID {CLUSTER_FLAGS} --store DIR` was interrupted, run it again; no data \
         has been lost. Do not use `format`, because this member may already have voted",
        .0.display()
    )]
    UnfinishedReplacement(PathBuf),
    /// There is already a store in this folder.
    #[error(
        "{}: a store already exists here and will not be overwritten; choose a different directory",
        .0.display()
    )]
    Exists(PathBuf),
    /// Another process uses the store.
    #[error("{}: the store is in use by {}", path.display(), holder(*pid))]
    Locked {
        /// The path of the store.
        path: PathBuf,
        /// The id of the process that uses the store, if known.
        pid: Option<u32>,
    },
    /// The store belongs to another node or another cluster.
    #[error("{}: the store belongs to {found}, not to {expected}", path.display())]
    Foreign {
        /// The path of the store.
        path: PathBuf,
        /// The node and the cluster that the store belongs to.
        found: String,
        /// The node and the cluster that were expected.
        expected: String,
    },
    /// The store belongs to a cluster with other members.
    #[error(
        "{}: the configuration lists members {listed}, but this store {evidence}. To avoid \
         split-brain, start the node with its original member list. To change the membership, use \
         the `join` and `remove` commands",
        path.display()
    )]
    OtherMembers {
        /// The path of the store.
        path: PathBuf,
        /// The members in the node's configuration.
        listed: String,
        /// A description of the stored data that contradicts the listed members.
        evidence: String,
    },
    /// The store was written in a newer format.
    #[error(
        "{}: the store has format version {found}, but this binary supports only versions up to \
         {known}; use a newer release",
        path.display()
    )]
    Newer {
        /// The path of the store.
        path: PathBuf,
        /// The format version of the store.
        found: u8,
        /// The newest format version that this program can read.
        known: u8,
    },
    /// Acknowledged data is missing or damaged.
    #[error("{}", Error::describe_damage(path, what))]
    Damaged {
        /// The path of the store.
        path: PathBuf,
        /// A description of the damage and its position.
        what: String,
    },
    /// The disk is full.
    #[error("{}", verdict::line(path, error))]
    Full {
        /// The path of the store.
        path: PathBuf,
        /// The error of the operating system.
        error: io::Error,
    },
    /// The disk, or the operating system, failed.
    #[error("{}", verdict::line(path, error))]
    Io {
        /// The path of the file or folder.
        path: PathBuf,
        /// The error of the operating system.
        error: io::Error,
    },
}

fn holder(pid: Option<u32>) -> String {
    pid.map_or_else(|| "another process".to_owned(), |pid| format!("process {pid}"))
}

impl Error {
    pub(super) fn io(path: &Path, error: io::Error) -> Error {
        let path = path.to_owned();
        match Verdict::of(&error) {
            Verdict::Full => Error::Full { path, error },
            Verdict::Failed | Verdict::Other => Error::Io { path, error },
        }
    }

    /// Returns the message of [`Error::Damaged`].
    pub(crate) fn describe_damage(path: &Path, what: &str) -> Advised {
        let symptom = format!("{}: the store is corrupted: {what}", path.display());
        let advice = format!(
            "To recover, move the store directory aside (do not delete it) and run `{PROGRAM} \
             replace ID {CLUSTER_FLAGS} --store DIR`. If a majority of the members cannot start, \
             save their data with `{PROGRAM} backup --from-store DIR --accept-loss --to FILE` \
             instead, and restore it as a new cluster"
        );
        Advised { symptom, advice }
    }

    pub(super) fn damaged(path: &Path, what: impl Into<String>) -> Error {
        Error::Damaged { path: path.to_owned(), what: what.into() }
    }
}
