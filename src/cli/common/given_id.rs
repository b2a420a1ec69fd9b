//! The id that a cluster must have, which `--cluster-id` or the cluster file gives.

use std::path::Path;

use super::exit::{Failure, Status};
use crate::cluster::Cluster;
use crate::paxos::Incarnation;
use crate::storage::wal::cluster_id::StoredId;
use crate::wire::cluster_id::ClusterId;

/// The two settings that give an id, as messages name them.
pub(crate) const FLAG: &str = "--cluster-id (or INDELIBLE_CLUSTER_ID)";
pub(crate) const KEY: &str = "`cluster_id` in the cluster file";

/// Reads a cluster file and its id.
pub(crate) fn read_file(file: &Path) -> Result<(Cluster, Option<ClusterId>), Failure> {
    let (cluster, id) = Cluster::read_with_id(file)?;
    let id = id.map(|id| id.parse().expect("a file with an invalid ID is rejected"));
    Ok((cluster, id))
}

/// Returns the id that the flag or the file gives. Fails if they contradict each other.
pub(crate) fn agreed(
    in_flag: Option<ClusterId>,
    in_file: Option<ClusterId>,
) -> Result<Option<ClusterId>, Failure> {
    if let Some((given, listed)) = in_flag.zip(in_file)
        && given != listed
    {
        let line = format!("{FLAG} is {given}, but the ID in the cluster file is {listed}");
        return Err(Failure::new(Status::Config, line));
    }
    Ok(in_flag.or(in_file))
}

/// Refuses a store that has another id than the setting `source` expects.
pub(crate) fn check_store(
    folder: &Path,
    store: Incarnation,
    expected: Option<ClusterId>,
    source: &str,
) -> Result<(), Failure> {
    if let Some(expected) = expected
        && let Some(own) = StoredId::other_than(expected, folder, store)
    {
        let folder = folder.display();
        let line =
            format!("{folder} belongs to the cluster with ID {own}, but {source} is {expected}");
        return Err(Failure::new(Status::Config, line));
    }
    Ok(())
}
