//! The identity of a store, written once when the store is created.

use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};

use super::error::Error;
use super::sealed::Kind;
use crate::paxos::{Config, Incarnation, NodeId};
use crate::wire::codec;

/// The identity of a store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// The name of the cluster.
    pub cluster: String,
    /// The id of the node.
    pub node: NodeId,
    /// The incarnation, which distinguishes this store from all other stores of the node.
    pub incarnation: Incarnation,
}

/// The format version is that of the whole store, including the segment size of sled.
const FILE: Kind = Kind { magic: b"INDELSTO", format: 1, name: "identity" };

impl Identity {
    /// Creates the identity of a new store.
    #[must_use]
    pub fn new(cluster: &str, node: NodeId, incarnation: Incarnation) -> Identity {
        Identity { cluster: cluster.to_owned(), node, incarnation }
    }

    /// The identity of a member's first store, made now: the clock gives the incarnation.
    #[must_use]
    pub fn of_first_store(cluster: &str, node: NodeId) -> Identity {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Identity::new(cluster, node, Incarnation(since.as_millis() as u64))
    }

    /// Refuses a node or cluster that the store does not belong to.
    pub(super) fn check_owner(
        &self,
        path: &Path,
        cluster: &str,
        node: NodeId,
    ) -> Result<(), Error> {
        if self.cluster == cluster && self.node == node {
            return Ok(());
        }
        Err(Error::Foreign {
            path: path.to_owned(),
            found: self.describe(),
            expected: Identity::new(cluster, node, self.incarnation).describe(),
        })
    }

    /// Refuses a node that is to run on this store under another id or incarnation: its votes would
    /// count as those of another node.
    pub(super) fn admit(&self, path: &Path, config: &Config) -> Result<(), Error> {
        if (config.node, config.incarnation) == (self.node, self.incarnation) {
            return Ok(());
        }
        Err(Error::Foreign {
            path: path.to_owned(),
            found: format!("{}, incarnation {}", self.describe(), self.incarnation.0),
            expected: format!(
                "node {}, incarnation {}, which the server's options name",
                config.node.0, config.incarnation.0
            ),
        })
    }

    /// A checksum of the identity. Each value of the log has this checksum, which excludes other
    /// nodes' values.
    pub(crate) fn fingerprint(&self) -> u32 {
        crc32fast::hash(&codec::encode(self))
    }

    pub(super) fn write(&self, path: &Path) -> Result<(), Error> {
        FILE.write(path, self)
    }

    pub(super) fn read(path: &Path) -> Result<Identity, Error> {
        let folder = path.parent().unwrap_or(path);
        let missing = || Error::Missing(folder.to_owned());
        if folder.is_file() {
            return Err(missing());
        }
        FILE.read(path)?.ok_or_else(missing)
    }

    pub(super) fn describe(&self) -> String {
        format!("node {} of cluster \"{}\"", self.node.0, self.cluster)
    }
}
