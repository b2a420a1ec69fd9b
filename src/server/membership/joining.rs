//! Requests reconfigurations as a client, and adds a new node to a running cluster.
//!
//! A new node is added as a learner before its store is created. A complete store therefore always
//! knows the members, and the node can start on it at any time. A learner's server keeps requesting
//! promotion to voter, which the leader refuses until the learner has caught up.
//!
//! All functions ask the members in the cluster file first, and then any further members that the
//! answers name. `client::identity` makes sure that all answers are of the cluster that is meant.

#[cfg(feature = "cli")]
pub(crate) mod callback;
mod folder;
#[cfg(feature = "cli")]
pub(crate) mod preflight;

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::reconfiguration::current_members;
use super::replacement::above;
use crate::client::{ClusterIdentity, MemberAnswer, Present, Probe};
use crate::cluster::Cluster;
use crate::node::open_log;
use crate::paxos::{Change, Incarnation, MemberEntry, Members, NodeId, Slot};
use crate::server::Shared;
use crate::storage::wal::cluster_id::StoredId;
use crate::storage::wal::{self, ClusterFacts, Identity, Store};
use crate::text::invocation::{CLUSTER_FLAGS, PROGRAM};
use crate::wire::reason::Reason;

const LOG_TARGET: &str = "indelible::server::joining";

/// The time limit for one member to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// The time limit for each of the two steps of a join: finding the cluster, and adding the learner.
const JOIN_TIMEOUT: Duration = Duration::from_secs(20);

/// The initial and the maximum delay before a request is retried.
const RETRY_DELAY: (Duration, Duration) = (Duration::from_millis(20), Duration::from_secs(1));

/// The reason why a reconfiguration has failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// No leader answered in time. The change may still take effect.
    #[error("cannot reach the leader: {0}")]
    NoAnswer(String),
    /// The leader refuses the change.
    #[error("{0}")]
    Refused(String),
}

/// The reason why a node has not joined.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// The cluster did not add the node as a learner.
    #[error(transparent)]
    Change(#[from] ChangeError),
    /// The store cannot be made or opened.
    #[error(transparent)]
    Store(#[from] wal::Error),
}

/// A node that joins a running cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Newcomer {
    /// The id of the node: the lowest id that the cluster has never used.
    pub node: NodeId,
    /// The host and the port at which the others reach the node.
    pub address: String,
    /// Whether the node joins as a witness, which votes but never leads.
    pub is_witness: bool,
}

/// The answer of one member.
struct Answer {
    probe: Probe,
    since: Slot,
    members: Members,
}

/// Asks the leader for a reconfiguration, and retries if the leader changes. A change that is
/// already in effect counts as success. Returns the new members, and the first slot of their
/// configuration.
///
/// # Errors
///
/// If the leader refuses, or if none answers within `timeout`. A refusal because members do not
/// answer is final after one election timeout.
pub async fn change_members(
    cluster: &Cluster,
    change: &Change,
    timeout: Duration,
) -> Result<(Slot, Members), ChangeError> {
    // All attempts must go to the cluster that the first has met.
    let _identity = ClusterIdentity::of(cluster);
    let until = Instant::now() + timeout;
    let mut pause = RETRY_DELAY.0;
    let mut silent_since = None;
    loop {
        let error = match query_members(cluster).await {
            Ok(answer) if is_in_effect(&answer.members, change) => {
                return Ok((answer.since, answer.members));
            }
            Ok(mut answer) if answer.probe.led() => {
                match answer.probe.change(answer.members.number, change.clone()).await {
                    Ok(Ok(made)) => return Ok(made),
                    // After an election or a member's start, that member counts as silent until it
                    // has echoed a heartbeat.
                    Ok(Err(no)) if names_silent_members(&no.why) => {
                        let since = silent_since.get_or_insert_with(Instant::now);
                        if since.elapsed() >= cluster.election {
                            return Err(ChangeError::Refused(no.why));
                        }
                        ChangeError::Refused(no.why)
                    }
                    Ok(Err(no)) if !no.passes => return Err(ChangeError::Refused(no.why)),
                    Ok(Err(no)) => ChangeError::Refused(no.why),
                    Err(error) => ChangeError::NoAnswer(error.to_string()),
                }
            }
            Ok(_) => ChangeError::NoAnswer("timed out waiting for an election".to_owned()),
            Err(error) => error,
        };
        if Instant::now() >= until {
            return Err(error);
        }
        sleep(pause).await;
        pause = (pause * 2).min(RETRY_DELAY.1);
    }
}

fn names_silent_members(refusal: &str) -> bool {
    matches!(Reason::parse(refusal), Some(Reason::MemberSilent | Reason::MembersSilent))
}

/// Whether `change` is already in effect in these members.
fn is_in_effect(members: &Members, change: &Change) -> bool {
    match change {
        Change::Learn(new) => {
            members.member(new.id).is_some_and(|member| member.store == new.store)
        }
        Change::Vote(node) => members.member(*node).is_some_and(|member| member.votes),
        Change::Remove(node) => members.has_removed(*node),
    }
}

/// Adds a new node to the cluster as a learner, and creates its store. The node's server later
/// requests promotion to voter by itself. If an earlier call has created the store, only opens it.
/// Returns the open store, and the first slot of the newest configuration that the store knows.
///
/// # Errors
///
/// If the address is a wildcard, if the cluster refuses the node, or if the store cannot be made.
/// The folder is checked before the members change. If the disk fails after that, the node stays a
/// learner, and the call can be repeated.
pub async fn join(
    path: &Path,
    cluster: &Cluster,
    newcomer: &Newcomer,
    options: wal::Options,
) -> Result<(Store, Slot), JoinError> {
    let (name, id) = (cluster.identity(), newcomer.node);
    match open_log(path, Some((&name, id))) {
        Ok(store) => {
            let known = store.newest_members();
            let (since, _) = known.ok_or_else(|| wal::Error::Exists(path.to_owned()))?;
            return Ok((store, since));
        }
        Err(
            wal::Error::Missing(_)
            | wal::Error::Unfinished(_)
            | wal::Error::UnfinishedReplacement(_),
        ) => (),
        Err(error) => return Err(error.into()),
    }
    check_address(&newcomer.address).map_err(ChangeError::Refused)?;
    folder::check(path, options)?;
    // The store is made for the cluster that answers now, so only that one may admit the learner.
    let _identity = ClusterIdentity::of(cluster);
    let answer = first_answer(cluster, JOIN_TIMEOUT).await?;
    let mut facts = answer.facts();
    let cluster_id = StoredId::inherited_from(&[answer.probe.affiliation()], id);
    drop(answer);
    let earlier = facts.present.as_ref().and_then(|(_, members)| members.member(id));
    let first = Identity::of_first_store(&name, id).incarnation;
    let incarnation = first.max(above(earlier.map_or(Incarnation::NONE, |member| member.store)));
    let member = MemberEntry {
        id,
        address: newcomer.address.clone().into(),
        is_witness: newcomer.is_witness,
        votes: false,
        store: incarnation,
    };
    let (since, members) = change_members(cluster, &Change::Learn(member), JOIN_TIMEOUT).await?;
    facts.present = Some((since, members));
    let identity = Identity::new(&name, id, incarnation);
    let store = Store::format_joining(&facts, &cluster_id, path, &identity, options);
    let store = store.inspect_err(|_| {
        tracing::error!(
            target: LOG_TARGET,
            "node {0} was added as a learner, but its store could not be created. Run the command \
             again, or remove the learner with `{PROGRAM} remove {0} {CLUSTER_FLAGS}`",
            id.0
        );
    })?;
    Ok((store, since))
}

/// Refuses a wildcard such as 0.0.0.0 as a node's advertised address. A wildcard works between the
/// processes of one machine, so a test connection may not reveal the mistake.
pub(crate) fn check_address(address: &str) -> Result<(), String> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
    // The resolver takes `0` for 0.0.0.0.
    if host == "0" || host.parse::<IpAddr>().is_ok_and(|ip| ip.to_canonical().is_unspecified()) {
        return Err(format!(
            "{address} is a wildcard address, which other machines cannot use to reach this node; \
             pass it as --listen, and pass this machine's address as --address"
        ));
    }
    Ok(())
}

/// Asks for the members until a member answers, of a cluster for which a store may be made.
async fn first_answer(cluster: &Cluster, timeout: Duration) -> Result<Answer, ChangeError> {
    let until = Instant::now() + timeout;
    loop {
        let identity = ClusterIdentity::of(cluster);
        let answer = query_members(cluster).await;
        match identity.objection_to_store().map_or(answer, |why| Err(ChangeError::NoAnswer(why))) {
            Ok(answer) => return Ok(answer),
            Err(error) if Instant::now() >= until => return Err(error),
            Err(_) => sleep(RETRY_DELAY.1).await,
        }
    }
}

/// Returns the cluster with its current members, and the facts for a new store.
pub(super) async fn describe(cluster: &Cluster) -> Result<(Cluster, ClusterFacts), ChangeError> {
    let facts = query_members(cluster).await?.facts();
    Ok((Present::in_log(cluster, facts.present.clone()).cluster, facts))
}

impl Answer {
    fn facts(&self) -> ClusterFacts {
        let has_changed = self.members.number > 0;
        ClusterFacts {
            first_members: self.probe.first_members(),
            restored: self.probe.restored(),
            present: has_changed.then(|| (self.since, self.members.clone())),
        }
    }
}

/// Asks all members that can be found, until the leader answers. If none leads, returns the answer
/// with the newest members.
async fn query_members(cluster: &Cluster) -> Result<Answer, ChangeError> {
    let (mut newest, mut error): (Option<Answer>, _) = (None, None);
    let mut present = Present::in_log(cluster, None);
    let leader = present.ask_until(ANSWER_TIMEOUT, |_, answer| {
        match answer.map(|MemberAnswer { probe, log }| (probe, log)) {
            Ok((probe, Ok((since, members)))) => {
                let answer = Answer { probe, since, members };
                if answer.probe.led() {
                    return Some(answer);
                }
                if newest.as_ref().is_none_or(|it| it.members.number < answer.members.number) {
                    newest = Some(answer);
                }
            }
            // A refusal is a more useful error than a timeout, so it takes precedence.
            Ok((_, Err(no))) => error = Some(ChangeError::Refused(no.why)),
            Err(silent) => {
                error.get_or_insert_with(|| ChangeError::NoAnswer(silent.to_string()));
            }
        }
        None
    });
    let leader = leader.await;
    let error = error.unwrap_or_else(|| ChangeError::NoAnswer("no members".to_owned()));
    leader.or(newest).ok_or(error)
}

/// Requests the promotion of this learner to voter, and retries until it is promoted or removed.
pub(in crate::server) async fn ask_for_vote(shared: Shared, cluster: Cluster) {
    let me = shared.identity.node;
    // A twin may have a learner with the same node id, which must not be promoted.
    let own = ClusterIdentity::of_store(&cluster, &shared.book.introduction().evidence());
    let (mut pause, mut logged) = (RETRY_DELAY.0, None);
    while let Some((since, members)) = shared.jobs.call_now(|node| current_members(node)).await {
        if members.member(me).is_none_or(|member| member.votes) {
            return;
        }
        let cluster = Present::in_log(&cluster, Some((since, members))).cluster;
        own.add_addresses(&cluster);
        match change_members(&cluster, &Change::Vote(me), Duration::ZERO).await {
            Ok(_) => return,
            Err(error) => {
                if logged.as_ref() != Some(&error) {
                    let (ChangeError::NoAnswer(why) | ChangeError::Refused(why)) = &error;
                    tracing::info!(
                        target: LOG_TARGET,
                        "waiting for promotion to voting member: {why}"
                    );
                }
                logged = Some(error);
            }
        }
        sleep(pause).await;
        pause = (pause * 3 / 2).min(RETRY_DELAY.1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::{Config, Timing};

    /// Fails if a repeated change is refused, or if two stores of one learner are confused.
    #[test]
    fn repeated_membership_change_is_recognized() {
        let member = |id, votes, store| MemberEntry {
            id: NodeId(id),
            address: "a:1".into(),
            is_witness: false,
            votes,
            store: Incarnation(store),
        };
        let timing = Timing::from_election(400);
        let first = Members::first(&Config::new(NodeId(0), Incarnation(1), 3, timing));
        let changes = [Change::Learn(member(3, false, 7)), Change::Remove(NodeId(0))];
        let members = changes.iter().try_fold(first, |members, change| members.after(change));
        let members = members.expect("one after the other");
        let is_done = |change| is_in_effect(&members, &change);
        assert!(
            is_done(Change::Learn(member(3, false, 7)))
                && !is_done(Change::Learn(member(3, false, 8)))
        );
        assert!(is_done(Change::Vote(NodeId(1))) && !is_done(Change::Vote(NodeId(3))));
        assert!(is_done(Change::Remove(NodeId(0))) && !is_done(Change::Remove(NodeId(4))));
    }
}
