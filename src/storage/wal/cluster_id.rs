//! The file `cluster-id`: the cluster to which a store belongs.
//!
//! Earlier releases ignore the file, and may leave it behind when they create a store again. The
//! file therefore names its store, and counts as absent in any other.
//!
//! If the file is lost, the other members supply the ID again.

use std::path::Path;

use serde::{Deserialize, Serialize};

use super::error::Error;
use super::sealed::SealedFile;
use crate::paxos::{Incarnation, NodeId};
use crate::wire::cluster_id::{Affiliation, ClusterId, IdState};
use crate::wire::introduction::Stores;

pub(super) const FILE_NAME: &str = "cluster-id";

const FILE: SealedFile = SealedFile { magic: b"INDELCID", format: 1, name: "cluster ID" };

/// The content of the file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredId {
    pub(crate) id: IdState,
    /// The stores that the members reported when this store was made for their running cluster.
    /// They identify the cluster as long as it has no id.
    pub(crate) inherited: Stores,
}

impl StoredId {
    /// The file for a new store of the member `node`, from the evidence of the members that have
    /// answered for it. They must all belong to one cluster.
    pub(crate) fn inherited_from(members: &[Affiliation], node: NodeId) -> StoredId {
        let mut stored = StoredId::default();
        for member in members {
            stored.id = stored.id.max(member.id);
            stored.inherited.learn(&member.stores);
        }
        stored.inherited.0.remove(&node);
        stored
    }

    /// Reads the file of the store with this incarnation; the default if it has none.
    pub(crate) fn read(folder: &Path, store: Incarnation) -> Result<StoredId, Error> {
        match FILE.read::<(Incarnation, StoredId)>(&folder.join(FILE_NAME))? {
            Some((owner, stored)) if owner == store => Ok(stored),
            Some(_) | None => Ok(StoredId::default()),
        }
    }

    /// The incarnation of the store that has written the file, if the file is intact.
    pub(super) fn owner(folder: &Path) -> Option<Incarnation> {
        let (owner, _) = FILE.read::<(Incarnation, StoredId)>(&folder.join(FILE_NAME)).ok()??;
        Some(owner)
    }

    /// Returns the settled id of the store, if that differs from `expected`.
    pub(crate) fn other_than(
        expected: ClusterId,
        folder: &Path,
        store: Incarnation,
    ) -> Option<ClusterId> {
        // A store whose id is damaged may still hold the last copy of a write.
        let stored = StoredId::read(folder, store).unwrap_or_default();
        stored.id.settled().filter(|own| *own != expected)
    }

    /// Like [`StoredId::read`], for whichever store is in the folder. The store may be in use.
    #[cfg(feature = "cli")]
    pub(crate) fn of_store(folder: &Path) -> Result<StoredId, Error> {
        let (identity, _) = super::Identity::read(&folder.join("identity"))?;
        StoredId::read(folder, identity.incarnation)
    }

    /// Replaces the file durably.
    pub(crate) fn write(&self, folder: &Path, store: Incarnation) -> Result<(), Error> {
        FILE.write(&folder.join(FILE_NAME), &(store, self))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// Fails if a replacement has nothing in common with a cluster that has no id yet, or if it
    /// takes the lost store for evidence.
    #[test]
    fn a_replacement_inherits_the_stores_of_the_other_members() {
        let stores = |nodes: &[u16]| {
            Stores(nodes.iter().map(|node| (NodeId(*node), Incarnation(5))).collect())
        };
        let member = |nodes| Affiliation { stores: stores(nodes), ..Affiliation::default() };
        let stored = StoredId::inherited_from(&[member(&[0, 1]), member(&[2])], NodeId(0));
        assert_eq!(stored.inherited, stores(&[1, 2]));
    }

    /// Fails if the layout changes under the same version, or if a new store in the same folder
    /// takes over the id of the old one.
    #[test]
    fn version_1_is_written_and_read() {
        let folder = tempfile::tempdir().expect("a folder");
        let folder = folder.path();
        let inherited = Stores([(NodeId(1), Incarnation(5))].into());
        let stored = StoredId { id: IdState::Settled(ClusterId(0x0102_0304)), inherited };
        stored.write(folder, Incarnation(7)).expect("written");
        let fixture = include_bytes!("../../../tests/fixtures/cluster-id.v1");
        assert_eq!(fs::read(folder.join(FILE_NAME)).expect("a file"), fixture);
        assert_eq!(StoredId::read(folder, Incarnation(7)).expect("read"), stored);
        assert_eq!(StoredId::read(folder, Incarnation(8)).expect("read"), StoredId::default());
    }
}
