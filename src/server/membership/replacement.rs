//! Creates the replacement for a member's lost store, with an incarnation above all known ones.

use std::path::Path;
use std::time::Duration;

use super::joining;
use crate::client::{ClusterIdentity, Probe, admin, obstacle};
use crate::cluster::{Cluster, LOST_MAJORITY, Member};
use crate::paxos::{Incarnation, NodeId};
use crate::storage::wal::cluster_id::StoredId;
use crate::storage::wal::{self, ClusterFacts, Identity, Store};
use crate::wire::client::NodeStatus;
use crate::wire::cluster_id::Affiliation;

const LOG_TARGET: &str = "indelible::server::replacement";

/// Time that another member may take to report which stores it knows.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// The pause before the others are asked again.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// The range of the random increment above the highest known incarnation. The randomness gives
/// different incarnations to two stores that are created at the same time.
const INCREMENT_RANGE: u64 = 1 << 32;

/// Creates and opens a replacement for a member's lost store. The member starts on the new store as
/// usual, and votes as soon as voting cannot break any promise of the lost store.
///
/// Waits until a majority of the cluster, without this member, is running and voting. The function
/// therefore never returns in a cluster of one or two members.
///
/// # Errors
///
/// If a store exists already, or the disk has no room. Exception: this member's empty store from
/// `node --init` or [`open_or_format`](crate::Storage::open_or_format) is overwritten.
pub async fn format_replacement(
    path: &Path,
    cluster: &Cluster,
    node: NodeId,
    options: wal::Options,
) -> Result<Store, wal::Error> {
    format_checked(path, cluster, node, options, |_| Ok(())).await
}

/// Like [`format_replacement`], but passes each answering replica to `check`, which can abort
/// before anything is written. A witness skips this check.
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
    let Succession { newest, facts, id } = ask_majority(cluster, node, check).await?;
    // Exceed the empty store's incarnation too: peers use the address of the highest incarnation.
    let newest = founding.map_or(newest, |it| it.incarnation.max(newest));
    let identity = Identity::new(&cluster.identity(), node, above(newest));
    Ok(Store::format_in_place_of_lost(&facts, &id, path, &identity, options)?)
}

/// Returns a random incarnation above `known`. A new machine's clock cannot be trusted.
pub(crate) fn above(known: Incarnation) -> Incarnation {
    Incarnation(known.0 + 1 + fastrand::u64(0..INCREMENT_RANGE))
}

/// The information that the next store of a member gets from the others.
struct Succession {
    /// The newest known store of the member.
    newest: Incarnation,
    facts: ClusterFacts,
    id: StoredId,
}

/// Waits for the answers of a majority of other voters. Every earlier replacement is known to a
/// majority, so at least one answer includes it.
async fn ask_majority<E>(
    listed: &Cluster,
    node: NodeId,
    check: impl Fn(&Probe) -> Result<(), E>,
) -> Result<Succession, E> {
    let _first = ClusterIdentity::of(listed);
    let mut logged = String::new();
    loop {
        // The process may have yielded to another cluster since the last round.
        let identity = ClusterIdentity::of(listed);
        // The members may have changed since the cluster file was written.
        let described = joining::describe(listed).await;
        let (cluster, facts) =
            described.unwrap_or_else(|_| (listed.clone(), ClusterFacts::default()));
        identity.add_addresses(&cluster);
        let others: Vec<_> = cluster.nodes.iter().filter(|it| it.id != node).cloned().collect();
        let needed = cluster.quorum();
        let answers = admin::ask_all(&cluster, &others, STATUS_TIMEOUT, admin::status).await;
        let errors = answers.iter().filter_map(|answer| answer.as_ref().err());
        let refusal = obstacle(errors).map(ToString::to_string);
        let objection = identity.objection_to_store();
        let answers: Vec<_> = answers.into_iter().flatten().collect();
        let witnesses = cluster.witnesses();
        if objection.is_none() && !witnesses.contains(&node) {
            let mut replicas = answers.iter().filter(|(_, it)| !witnesses.contains(&it.node));
            replicas.try_for_each(|(probe, _)| check(probe))?;
        }
        let voters = answers.into_iter().filter(|(_, status)| status.votes);
        let (probes, voters): (Vec<Probe>, Vec<NodeStatus>) = voters.unzip();
        if objection.is_none() && voters.len() >= needed {
            let stores = voters.into_iter().flat_map(|status| status.stores);
            let known = stores.filter(|(of, _)| *of == node).map(|(_, store)| store).max();
            // All voters report the same initial state: otherwise they would refuse each other.
            let restored = probes.iter().find_map(Probe::restored);
            let affiliations: Vec<Affiliation> = probes.iter().map(Probe::affiliation).collect();
            return Ok(Succession {
                newest: known.max(facts.first_store(node)).unwrap_or(Incarnation::NONE),
                facts: ClusterFacts { restored, ..facts },
                id: StoredId::inherited_from(&affiliations, node),
            });
        }
        drop(probes);
        let reason = match objection {
            // These members run, so the operator must not be told to start them.
            Some(objection) if voters.len() >= needed => {
                format!("waiting to replace the store: {objection}")
            }
            Some(_) | None => {
                let is_awaited = |other: &&Member| voters.iter().all(|it| it.node != other.id);
                let place = |other: &Member| format!("node {} at {}", other.id.0, other.address);
                let awaited: Vec<String> = others.iter().filter(is_awaited).map(place).collect();
                format!(
                    "{}. {}",
                    describe_wait(needed - voters.len(), &awaited),
                    refusal.as_deref().unwrap_or(LOST_MAJORITY)
                )
            }
        };
        if reason != logged {
            tracing::warn!(target: LOG_TARGET, "{reason}");
            logged = reason;
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Describes the wait for `missing` of the `awaited` members.
pub(crate) fn describe_wait(missing: usize, awaited: &[String]) -> String {
    let noun = if missing == 1 && awaited.len() == 1 { "member" } else { "of these members" };
    format!(
        "waiting for {missing} more {noun} to be running and able to vote: {}",
        awaited.join(", ")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if the incarnation comes from a counter or a clock, so that two stores can share it.
    #[test]
    fn two_stores_for_the_same_member_have_different_numbers() {
        let known = Incarnation(1_795_260_498_620);
        let (one, other) = (above(known), above(known));
        assert!(one > known && other > known && one != other, "{one:?} and {other:?}");
    }

    /// Fails if the message offers a choice from a list of one.
    #[test]
    fn a_single_member_is_named_in_the_singular() {
        let awaited = ["a".to_owned(), "b".to_owned()];
        let goal = "to be running and able to vote";
        assert_eq!(describe_wait(1, &awaited[..1]), format!("waiting for 1 more member {goal}: a"));
        assert_eq!(
            describe_wait(1, &awaited),
            format!("waiting for 1 more of these members {goal}: a, b")
        );
    }
}
