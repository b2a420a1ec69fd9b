//! A new store for a member whose own is lost: its number is above those that the others know.

use std::path::Path;
use std::time::Duration;

use super::joining;
use crate::client::{Probe, admin};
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
/// If a store exists already, or the disk has no room for one. An empty store that `node --init` or
/// [`open_or_format`](crate::Storage::open_or_format) has made for this member is overwritten.
pub async fn format_replacement(
    path: &Path,
    cluster: &Cluster,
    node: NodeId,
    options: wal::Options,
) -> Result<Store, wal::Error> {
    format_checked(path, cluster, node, options, |_| Ok(())).await
}

/// Like [`format_replacement`]. If the member is no witness, `check` sees each replica that
/// answers, and may refuse it before anything is written.
pub(crate) async fn format_checked<E: From<wal::Error>>(
    path: &Path,
    cluster: &Cluster,
    node: NodeId,
    options: wal::Options,
    check: impl Fn(&Probe) -> Result<(), E>,
) -> Result<Store, E> {
    let founding = Store::founding_identity(path);
    if Store::exists(path) && founding.is_none() {
        return Err(wal::Error::Exists(path.to_owned()).into());
    }
    let (newest, facts) = newest(cluster, node, check).await?;
    // The others take a member's address from the newest store that has called them.
    let newest = founding.map_or(newest, |it| it.incarnation.max(newest));
    let identity = Identity::new(&cluster.identity(), node, above(newest));
    Ok(Store::format_in_place_of_lost(&facts, path, &identity, options)?)
}

/// Returns a number for a store that replaces this one. It does not depend on the clock, which may
/// be wrong on a new machine.
pub(crate) fn above(known: Incarnation) -> Incarnation {
    Incarnation(known.0 + 1 + fastrand::u64(0..DRAW))
}

/// Returns the newest known store of a member, and the facts for its next store, once as many of
/// the other voting members have answered as are a majority. At least that many members know every
/// store that has replaced another, so one of these does.
async fn newest<E>(
    listed: &Cluster,
    node: NodeId,
    check: impl Fn(&Probe) -> Result<(), E>,
) -> Result<(Incarnation, ClusterFacts), E> {
    let mut reported = None;
    loop {
        // The members may have changed since the cluster file was written.
        let (cluster, facts) = joining::present(listed).await;
        let others: Vec<_> = cluster.nodes.iter().filter(|it| it.id != node).cloned().collect();
        let needed = cluster.quorum();
        let answers = admin::ask_all(&cluster, &others, PATIENCE, admin::status).await;
        let answers: Vec<_> = answers.into_iter().flatten().collect();
        let witnesses = cluster.witnesses();
        if !witnesses.contains(&node) {
            let mut replicas = answers.iter().filter(|(_, it)| !witnesses.contains(&it.node));
            replicas.try_for_each(|(probe, _)| check(probe))?;
        }
        let voters = answers.into_iter().filter(|(_, status)| status.votes);
        let voters = voters.map(|(probe, status)| (status, probe.restored()));
        let (voters, restored): (Vec<NodeStatus>, Vec<_>) = voters.unzip();
        if voters.len() >= needed {
            let stores = voters.into_iter().flat_map(|status| status.stores);
            let known = stores.filter(|(of, _)| *of == node).map(|(_, store)| store).max();
            // Members that began differently refuse each other, so all of these report the same.
            let restored = restored.into_iter().flatten().next();
            return Ok((known.unwrap_or(Incarnation::NONE), ClusterFacts { restored, ..facts }));
        }
        if reported.replace(voters.len()) != Some(voters.len()) {
            let is_silent = |other: &&Member| voters.iter().all(|it| it.node != other.id);
            let place = |other: &Member| format!("node {} at {}", other.id.0, other.address);
            let silent: Vec<String> = others.iter().filter(is_silent).map(place).collect();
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
