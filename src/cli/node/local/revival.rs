//! The restart of failed replicas in `indelible local`, for a poll service with a witness.
//!
//! The replicas restart each other (`node --revive`). A restarted replica is not a child of
//! `local`, so at shutdown `local` reads its process id from the store's lock file.

use std::ffi::OsString;
use std::path::Path;

use rustix::process::{Pid, Signal, kill_process};
use tokio::time::sleep;

use super::{LocalArgs, POLL_INTERVAL, members_with_open_store, store};
use crate::cluster::{Cluster, Member};
use crate::paxos::NodeId;
use crate::services::table;
use crate::storage::wal::{self, Store};
use crate::tools::local::process::path_flag;

/// Whether the replicas of this cluster restart each other.
pub(super) fn is_on(cluster: &Cluster) -> bool {
    table::of(cluster).has_supervisor && !cluster.witnesses().is_empty()
}

/// Returns the members that are restarted when they fail.
pub(super) fn replicas(cluster: &Cluster) -> impl Iterator<Item = NodeId> {
    let is_revived = |member: &&Member| is_on(cluster) && !member.witness;
    cluster.nodes.iter().filter(is_revived).map(|member| member.id)
}

/// Returns the flags with which this member restarts the others.
pub(super) fn flags(args: &LocalArgs, cluster: &Cluster, own: NodeId) -> Vec<OsString> {
    if !replicas(cluster).any(|node| node == own) {
        return Vec::new();
    }
    let revive = |NodeId(id)| path_flag(&format!("--revive={id}="), &store(&args.dir, id));
    let delay = args.restart_delay.map(|delay| {
        // Remove the spaces from a long duration, because users may paste the flag into a shell.
        format!("--restart-delay={delay}").replace(' ', "").into()
    });
    replicas(cluster).filter(|node| *node != own).map(revive).chain(delay).collect()
}

/// Sends SIGTERM to the restarted replicas, and waits until they release their stores.
pub(super) async fn stop(dir: &Path, cluster: &Cluster) {
    for node in replicas(cluster) {
        let store = store(dir, node.0);
        let is_used = || members_with_open_store(dir, cluster).contains(&node);
        if is_used()
            && let Err(wal::Error::Locked { pid: Some(pid), .. }) = Store::open(&store)
            && let Some(pid) = i32::try_from(pid).ok().and_then(Pid::from_raw)
            && kill_process(pid, Signal::TERM).is_ok()
        {
            while is_used() {
                sleep(POLL_INTERVAL).await;
            }
        }
    }
}
