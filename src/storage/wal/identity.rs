//! The identity of a store, which never changes.
//!
//! Version 2 of the file marks a store that must not vote yet (`paxos::stores::founding`). Every
//! other store has version 5. Versions 1, 3 and 4 are raised when the store is opened. An older
//! binary would otherwise take newer data for corruption.

mod watch;

use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};

use super::error::Error;
use super::sealed::SealedFile;
use crate::cluster::{ALL, Service, describe_identity, split_identity};
use crate::paxos::{Config, Incarnation, NodeId};
use crate::wire::codec;

pub(super) use watch::IdentityWatch;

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

/// The file `identity`. Its format version covers the whole store, including sled's segment size.
const FILE: SealedFile = SealedFile { magic: b"INDELSTO", format: 1, name: "identity" };

/// The formats of the file `identity`, which all hold the same value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum IdentityFormat {
    Plain = 1,
    Founding = 2,
    Versioned = 3,
    WithoutHashSwitch = 4,
    Current = 5,
}

impl IdentityFormat {
    fn file(self) -> SealedFile {
        SealedFile { format: self as u8, ..FILE }
    }
}

impl Identity {
    /// Creates the identity of a new store.
    #[must_use]
    pub fn new(cluster: &str, node: NodeId, incarnation: Incarnation) -> Identity {
        Identity { cluster: cluster.to_owned(), node, incarnation }
    }

    /// Creates the identity of a member's first store, with the current time as its incarnation.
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
        let mut found = self.describe();
        let mut expected = Identity::new(cluster, node, self.incarnation).describe();
        let (name, own) = split_identity(&self.cluster);
        let (given, other) = split_identity(cluster);
        if name == given && own != other {
            if self.node == node {
                found = format!("the `{own}` service");
                expected = format!("the `{other}` service");
            }
            expected += &format!(
                ". A store's service cannot be changed; to start this node, set \
                 service = \"{own}\" in the cluster file"
            );
            if own == Service::Chat.name() && other == ALL {
                expected += ". For migration instructions, see docs/chat.md";
            }
        }
        Err(Error::Foreign { path: path.to_owned(), found, expected })
    }

    /// Refuses a configuration whose node id or incarnation differs from the store's. The store's
    /// votes would otherwise count for another node.
    pub(super) fn admit(&self, path: &Path, config: &Config) -> Result<(), Error> {
        if (config.node, config.incarnation) == (self.node, self.incarnation) {
            return Ok(());
        }
        Err(Error::Foreign {
            path: path.to_owned(),
            found: format!("{} (store ID {})", self.describe(), self.incarnation.0),
            expected: format!(
                "the configured node {} (store ID {})",
                config.node.0, config.incarnation.0
            ),
        })
    }

    /// A checksum of the identity, stored in each log value to detect values from another store.
    pub(crate) fn fingerprint(&self) -> u32 {
        crc32fast::hash(&codec::encode(self))
    }

    pub(super) fn write(&self, path: &Path, format: IdentityFormat) -> Result<(), Error> {
        format.file().write(path, self)
    }

    /// Reads the identity and its format.
    pub(super) fn read(path: &Path) -> Result<(Identity, IdentityFormat), Error> {
        let folder = path.parent().unwrap_or(path);
        let missing = || Error::Missing(folder.to_owned());
        if folder.is_file() {
            return Err(missing());
        }
        let format = match FILE.read(path) {
            Err(Error::Newer { found: 2, .. }) => IdentityFormat::Founding,
            Err(Error::Newer { found: 3, .. }) => IdentityFormat::Versioned,
            Err(Error::Newer { found: 4, .. }) => IdentityFormat::WithoutHashSwitch,
            // For a format above this one, the second read fails, and names the newest known one.
            Err(Error::Newer { .. }) => IdentityFormat::Current,
            read => return Ok((read?.ok_or_else(missing)?, IdentityFormat::Plain)),
        };
        Ok((format.file().read(path)?.ok_or_else(missing)?, format))
    }

    pub(super) fn describe(&self) -> String {
        format!("node {} of cluster {}", self.node.0, describe_identity(&self.cluster))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::paxos::Wal;
    use crate::storage::wal::{Options, Store};

    /// Fails if the founding flag changes its encoding, if opening the store clears the flag, or if
    /// `end_founding` does not.
    #[test]
    fn the_mark_of_a_founding_store_lasts_until_it_is_removed() {
        let folder = tempfile::tempdir().expect("a folder");
        let (path, file) = (folder.path(), folder.path().join("identity"));
        let identity = Identity::new("room", NodeId(1), Incarnation(7));
        Store::format_founding(path, &identity, Options { ballast_bytes: 0 }).expect("created");
        let fixture = include_bytes!("../../../tests/fixtures/identity.v2");
        assert_eq!(fs::read(&file).expect("written"), fixture);
        assert!(matches!(FILE.read::<Identity>(&file), Err(Error::Newer { found: 2, .. })));
        assert!(Store::open(path).expect("opens").is_founding());
        Store::open(path).expect("opens again").end_founding().expect("written");
        assert!(!Store::open(path).expect("still opens").is_founding());
    }

    /// Fails if a format changes its encoding, or if an older one stays after the store is opened.
    #[test]
    fn opening_a_store_raises_an_older_format() {
        let folder = tempfile::tempdir().expect("a folder");
        let (path, file) = (folder.path(), folder.path().join("identity"));
        let identity = Identity::new("room", NodeId(1), Incarnation(7));
        Store::format(path, &identity, Options { ballast_bytes: 0 }).expect("created");
        let current = include_bytes!("../../../tests/fixtures/identity.v5");
        assert_eq!(fs::read(&file).expect("written"), current);
        identity.write(&file, IdentityFormat::Plain).expect("writable");
        let v1 = fs::read(&file).expect("written");
        let v3 = include_bytes!("../../../tests/fixtures/identity.v3");
        let v4 = include_bytes!("../../../tests/fixtures/identity.v4");
        for older in [&v1[..], v3, v4] {
            fs::write(&file, older).expect("writable");
            assert_eq!(Store::open(path).expect("opens").identity(), &identity);
            assert_eq!(fs::read(&file).expect("written"), current);
        }
    }

    #[test]
    fn a_service_mismatch_names_both_services() {
        let identity = Identity::new("room", NodeId(1), Incarnation(7));
        let checked = identity.check_owner(Path::new("s"), "room/lock", NodeId(1));
        assert_eq!(
            checked.expect_err("a different service").to_string(),
            "s: the store belongs to the `chat` service, not to the `lock` service. A store's \
             service cannot be changed; to start this node, set service = \"chat\" in the cluster \
             file"
        );
    }
}
