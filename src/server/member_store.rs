//! Opens or creates the store of a member that an application runs.

use std::path::Path;

use crate::client;
use crate::cluster::{Cluster, describe_identity};
use crate::node::{Error as NodeError, Storage};
use crate::paxos::NodeId;
use crate::storage::archive::DiskArchive;
use crate::storage::wal::cluster_id::StoredId;
use crate::storage::wal::{self, Identity, Store};

impl Storage<Store, DiskArchive> {
    /// Opens a member's store, and creates it first if it is missing, like `indelible node --init`.
    ///
    /// An empty folder may also be a lost or unmounted volume. A newly created store therefore
    /// votes only after **all** other members have answered, and the node logs which are missing.
    /// If any member knows an earlier store of this node, [`server`](crate::server) fails with
    /// [`NodeError::Unadmitted`]. The loss of all stores of a cluster cannot be detected.
    ///
    /// If the cluster file has a `cluster_id`, or after [`expect_id`](crate::client::expect_id),
    /// the cluster is known to exist. A missing store is then an error.
    ///
    /// A store that [`join`](crate::server::join) has made opens even if `cluster` lacks its node.
    ///
    /// # Errors
    ///
    /// Fails if there is no store and `cluster` has no such member, if the store belongs to
    /// a different node or cluster, and like [`open`](Storage::open).
    pub fn open_or_format(
        path: &Path,
        cluster: &Cluster,
        node: NodeId,
    ) -> Result<Self, NodeError<wal::Error>> {
        let name = cluster.identity();
        let expected_id = client::expected_id(cluster);
        // For a cluster that exists, a missing store is a lost one, which `open_as` reports.
        if Store::is_vacant(path) && expected_id.is_none() {
            // Such a store could never be admitted, and would be in the way of `join`.
            if cluster.member(node).is_none() {
                let name = describe_identity(&name);
                let members = cluster.members();
                return Err(NodeError::Log(wal::Error::Foreign {
                    path: path.to_owned(),
                    found: format!("node {}", node.0),
                    expected: format!(
                        "a member of cluster {name} (expected a node ID below {members}). Use \
                         `server::join` to create the store of a new member"
                    ),
                }));
            }
            let identity = Identity::of_first_store(&name, node);
            Store::format_founding(path, &identity, wal::Options::default())
                .map_err(NodeError::Log)?;
        }
        let storage = Storage::open_as(path, &name, node)?;
        if let Some(expected) = expected_id
            && let Some(found) =
                StoredId::other_than(expected, path, storage.wal.identity().incarnation)
        {
            return Err(NodeError::Log(wal::Error::Foreign {
                path: path.to_owned(),
                found: format!("the cluster with ID {found}"),
                expected: format!("the cluster with ID {expected}"),
            }));
        }
        Ok(storage)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::Wal;

    /// Fails if each start creates the store anew, if a new store may vote at once, or if one of
    /// the calls skips the check of the owner.
    #[test]
    fn a_store_is_made_once_and_opened_again() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("store");
        let addresses = ["a:1", "b:1"].map(str::to_owned);
        let cluster = Cluster::from_addresses("room", &addresses).expect("a cluster");
        let open = |cluster: &Cluster, node| Storage::open_or_format(&path, cluster, NodeId(node));
        let refusal =
            |cluster: &Cluster, node| open(cluster, node).expect_err("refused").to_string();

        assert!(refusal(&cluster, 2).contains("node 2, not to a member of cluster \"room\""));
        assert!(!path.exists(), "nothing is made for a stranger");
        let made = open(&cluster, 1).expect("made").wal.identity().clone();
        assert_eq!((made.cluster.as_str(), made.node), ("room", NodeId(1)));
        assert_eq!(*open(&cluster, 1).expect("opened again").wal.identity(), made);
        assert!(open(&cluster, 1).expect("opened once more").wal.is_founding());
        assert!(refusal(&cluster, 0).contains("belongs to node 1 of cluster \"room\", not to"));
        let other = Cluster::from_addresses("hall", &addresses).expect("another cluster");
        assert!(refusal(&other, 1).contains("not to node 1 of cluster \"hall\""));
    }

    /// Fails if a lost volume of a cluster with a known ID becomes a new store, or if the ID keeps
    /// an existing store from opening.
    #[test]
    fn a_cluster_file_with_an_id_creates_no_store() {
        let folder = tempfile::tempdir().expect("a folder");
        let file = folder.path().join("cluster.toml");
        let open = |cluster: &Cluster, node| {
            let path = folder.path().join(format!("node-{node}"));
            Storage::open_or_format(&path, cluster, NodeId(node)).map(drop)
        };
        let addresses = ["a:1", "b:1"].map(str::to_owned);
        let cluster = Cluster::from_addresses("pinned", &addresses).expect("a cluster");
        cluster.write(&file).expect("written");
        open(&Cluster::read(&file).expect("a cluster"), 0).expect("created");

        let pinned = format!("cluster_id = \"{:032x}\"\n{}", 7, cluster.to_toml());
        std::fs::write(&file, pinned).expect("written");
        let cluster = Cluster::read(&file).expect("a cluster");
        open(&cluster, 0).expect("opens");
        assert!(matches!(open(&cluster, 1), Err(NodeError::Log(wal::Error::Missing(_)))));
        assert!(!folder.path().join("node-1").exists());
    }
}
