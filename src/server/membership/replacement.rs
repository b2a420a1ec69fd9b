//! A new store for a member whose own is lost: its number is above those that the others know.

use std::path::Path;
use std::time::Duration;

use futures_util::future::join_all;

use super::joining;
use crate::client::{LinkError, Probe};
use crate::cluster::{Cluster, LOST_MAJORITY, Member};
use crate::paxos::{Incarnation, NodeId};
use crate::storage::wal::{self, ClusterFacts, Identity, Store};
use crate::wire::client::NodeStatus;

const LOG_TARGET: &str = "indelible::server::replacement";

/// Time that another member may take to report which stores it knows.
const PATIENCE: Duration = Duration::from_secs(2);

/// The pause before the others are asked again.
const PAUSE: Duration = Duration::from_millis(200);

/// The new store gets a random number, at most this far above the highest known one. So two stores
/// that are created at the same time get different numbers.
const DRAW: u64 = 1 << 32;

/// Creates and opens the store that replaces a member's lost one. The member runs on it like on any
/// other store, and votes as soon as it can break no promise of the lost one.
///
/// Waits until as many of the other members as are a majority run and vote. So this function never
/// returns in a cluster of one or two members, where no member can be replaced.
///
/// # Errors
///
/// If a store exists already, or the disk has no room for one.
pub async fn format_replacement(
    path: &Path,
    cluster: &Cluster,
    node: NodeId,
    options: wal::Options,
) -> Result<Store, wal::Error> {
    if Store::exists(path) {
        return Err(wal::Error::Exists(path.to_owned()));
    }
    let (newest, facts) = newest(cluster, node).await;
    let identity = Identity::new(&cluster.identity(), node, above(newest));
    Store::format_into(&facts, path, &identity, options)
}

/// Returns a number for a store that replaces this one. It does not depend on the clock, which may
/// be wrong on a new machine.
pub(crate) fn above(known: Incarnation) -> Incarnation {
    Incarnation(known.0 + 1 + fastrand::u64(0..DRAW))
}

/// Returns the newest known store of a member, and the facts for its next store, once as many of
/// the other voting members have answered as are a majority. At least that many members know every
/// store that has replaced another, so one of these does.
async fn newest(listed: &Cluster, node: NodeId) -> (Incarnation, ClusterFacts) {
    let mut reported = None;
    loop {
        // The members may have changed since the cluster file was written.
        let (cluster, facts) = joining::present(listed).await;
        let others = || cluster.nodes.iter().filter(|other| other.id != node);
        let needed = cluster.quorum();
        let ask = async |other| {
            let mut probe = Probe::find(&cluster, other, PATIENCE).await?;
            Ok::<_, LinkError>((probe.status().await?, probe.restored()))
        };
        let answers = join_all(others().map(ask)).await.into_iter().flatten();
        let voters = answers.filter(|(status, _)| status.votes);
        let (voters, restored): (Vec<NodeStatus>, Vec<_>) = voters.unzip();
        if voters.len() >= needed {
            let stores = voters.into_iter().flat_map(|status| status.stores);
            let known = stores.filter(|(of, _)| *of == node).map(|(_, store)| store).max();
            // Members that began differently refuse each other, so all of these report the same.
            let restored = restored.into_iter().flatten().next();
            return (known.unwrap_or(Incarnation::NONE), ClusterFacts { restored, ..facts });
        }
        if reported.replace(voters.len()) != Some(voters.len()) {
            let is_silent = |other: &&Member| voters.iter().all(|it| it.node != other.id);
            let place = |other: &Member| format!("node {} at {}", other.id.0, other.address);
            let silent: Vec<String> = others().filter(is_silent).map(place).collect();
            tracing::warn!(
                target: LOG_TARGET,
                "this member waits until {} more of the others run and vote: {}. {LOST_MAJORITY}",
                needed - voters.len(),
                silent.join(", ")
            );
        }
        tokio::time::sleep(PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if the number is the next one, which two operators would both draw, or if it comes
    /// from a clock.
    #[test]
    fn two_stores_for_the_same_member_have_different_numbers() {
        let known = Incarnation(1_795_260_498_620);
        let (one, other) = (above(known), above(known));
        assert!(one > known && other > known && one != other, "{one:?} and {other:?}");
    }
}
