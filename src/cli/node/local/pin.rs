//! Pins the cluster ID in the cluster file of `indelible local`.
//!
//! Local clusters often have the same name and ports. Without the ID, a client of a stopped cluster
//! would write to whichever cluster is running.

use std::path::Path;

use tokio::time::sleep;

use super::{CLUSTER_FILE, POLL_INTERVAL, store};
use crate::cli::common::logging;
use crate::cluster::{Cluster, Member};
use crate::storage::wal::cluster_id::StoredId;
use crate::tools::cluster_file;

/// Pins the ID as soon as the members have settled it.
pub(super) async fn when_settled(dir: &Path, cluster: &Cluster) {
    while !if_settled(dir, cluster) {
        sleep(POLL_INTERVAL).await;
    }
}

/// Pins the ID, unless the file has one. Returns false if the members have not settled an ID yet.
pub(super) fn if_settled(dir: &Path, cluster: &Cluster) -> bool {
    // The ID comes from the stores, because a different cluster may answer at the addresses.
    let settled = |member: &Member| StoredId::of_store(&store(dir, member.id.0)).ok()?.id.settled();
    let Some(id) = cluster.nodes.iter().find_map(settled) else { return false };
    if let Err(error) = cluster_file::pin(&dir.join(CLUSTER_FILE), id) {
        logging::print_warning(&format!(
            "cannot pin the cluster ID: {error}. Clients may connect to a different cluster that \
             has the same name and ports"
        ));
    }
    true
}
