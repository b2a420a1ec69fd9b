//! Changes of members from outside, and the way of a new node into a running cluster.
//!
//! A new node gets its place as a learner before its store is made. So a finished store knows the
//! members, and the node can start on it at any time. The server of a learner asks for its vote
//! until it has one. The leader refuses until the learner has caught up, however long that takes.
//!
//! All functions ask the members in the cluster file first, and then those whom these name. One
//! member that still answers is enough.

#[cfg(feature = "cli")]
pub(crate) mod callback;
mod folder;
#[cfg(feature = "cli")]
pub(crate) mod preflight;

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::replacement::above;
use crate::client::{MemberAnswer, Present, Probe};
use crate::cluster::Cluster;
use crate::paxos::{Change, Incarnation, Members, NodeId, Seat, Slot};
use crate::server::Shared;
use crate::server::event_loop::jobs::Job;
use crate::storage::wal::{self, ClusterFacts, Identity, Store};

const LOG_TARGET: &str = "indelible::server::joining";

/// The time for one member to answer.
const ANSWER: Duration = Duration::from_secs(2);

/// The time for a cluster to give a new node its place.
const PATIENCE: Duration = Duration::from_secs(20);

/// The first and the longest pause before the same question is asked again.
const PAUSE: (Duration, Duration) = (Duration::from_millis(20), Duration::from_secs(1));

/// The reason why the members stay as they are.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// No leader has answered in time. An earlier order may be carried out nevertheless.
    #[error("no leader answers: {0}")]
    NoAnswer(String),
    /// The leader refuses the change.
    #[error("{0}")]
    Refused(String),
}

/// The reason why a node has not joined.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// The cluster gives it no place.
    #[error(transparent)]
    Change(#[from] ChangeError),
    /// The store cannot be made or opened.
    #[error(transparent)]
    Store(#[from] wal::Error),
}

/// A node that joins a running cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Newcomer {
    /// The id of the node: the lowest that no node ever had.
    pub node: NodeId,
    /// The host and the port at which the others reach the node.
    pub address: String,
    /// Whether the node is to vote without ever leading.
    pub is_witness: bool,
}

/// The answer of one member.
struct Answer {
    probe: Probe,
    since: Slot,
    members: Members,
}

/// Asks the leader for a change of members, and the next leader if the first one falls. A change
/// that was made before counts as success. Returns the new members, with the first slot that they
/// decide.
///
/// # Errors
///
/// If the leader refuses, or if none answers within `patience`.
pub async fn change_members(
    cluster: &Cluster,
    change: &Change,
    patience: Duration,
) -> Result<(Slot, Members), ChangeError> {
    let until = Instant::now() + patience;
    let mut pause = PAUSE.0;
    loop {
        let error = match ask_around(cluster).await {
            Ok(answer) if is_made(&answer.members, change) => {
                return Ok((answer.since, answer.members));
            }
            Ok(mut answer) if answer.probe.led() => {
                match answer.probe.change(answer.members.number, change.clone()).await {
                    Ok(Ok(made)) => return Ok(made),
                    Ok(Err(no)) if !no.passes => return Err(ChangeError::Refused(no.why)),
                    Ok(Err(no)) => ChangeError::Refused(no.why),
                    Err(error) => ChangeError::NoAnswer(error.to_string()),
                }
            }
            Ok(answer) => {
                let members = answer.members;
                ChangeError::NoAnswer(format!("the members are {members}, and none of them leads"))
            }
            Err(error) => error,
        };
        if Instant::now() >= until {
            return Err(error);
        }
        sleep(pause).await;
        pause = (pause * 2).min(PAUSE.1);
    }
}

/// Whether these members are the result of a change.
fn is_made(members: &Members, change: &Change) -> bool {
    match change {
        Change::Learn(new) => members.seat(new.id).is_some_and(|seat| seat.store == new.store),
        Change::Vote(node) => members.seat(*node).is_some_and(|seat| seat.votes),
        Change::Remove(node) => members.has_removed(*node),
    }
}

/// Gives a new node its place as a learner, and makes its store. After that the node runs on its
/// store like any other, and its server asks for its vote. If the store exists already, because an
/// earlier call has made it, nothing else happens. Returns the open store, and the first slot of
/// the newest members that it knows.
///
/// # Errors
///
/// If the address is a wildcard, if the cluster refuses the node, or if the store cannot be made.
/// The folder is checked before the members change. If the disk fails after that, the node keeps
/// its place, and can join again.
pub async fn join(
    path: &Path,
    cluster: &Cluster,
    newcomer: &Newcomer,
    options: wal::Options,
) -> Result<(Store, Slot), JoinError> {
    let (name, id) = (cluster.identity(), newcomer.node);
    match Store::open_as(path, &name, id) {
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
    let mut facts = facts(cluster, PATIENCE).await?;
    let earlier = facts.present.as_ref().and_then(|(_, members)| members.seat(id));
    let first = Identity::of_first_store(&name, id).incarnation;
    let incarnation = first.max(above(earlier.map_or(Incarnation::NONE, |seat| seat.store)));
    let seat = Seat {
        id,
        address: newcomer.address.clone().into(),
        is_witness: newcomer.is_witness,
        votes: false,
        store: incarnation,
    };
    let (since, members) = change_members(cluster, &Change::Learn(seat), PATIENCE).await?;
    facts.present = Some((since, members));
    let store = Store::format_into(&facts, path, &Identity::new(&name, id, incarnation), options);
    let store = store.inspect_err(|_| {
        tracing::error!(
            target: LOG_TARGET,
            "node {0} is a learner now, but has no store. Repeat the command, or undo it with \
             `indelible remove {0} -f FILE`",
            id.0
        );
    })?;
    Ok((store, since))
}

/// Refuses a wildcard as the address at which others shall reach a node. It works only among the
/// processes of one machine, so a test connection may not reveal the mistake.
pub(crate) fn check_address(address: &str) -> Result<(), String> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
    // The resolver takes `0` for 0.0.0.0.
    if host == "0" || host.parse::<IpAddr>().is_ok_and(|ip| ip.to_canonical().is_unspecified()) {
        return Err(format!(
            "{address} is a wildcard address, at which other machines cannot reach this node: give \
             it as --listen, and the address of this machine as --address"
        ));
    }
    Ok(())
}

/// Returns everything that a new store must know about a running cluster.
async fn facts(cluster: &Cluster, patience: Duration) -> Result<ClusterFacts, ChangeError> {
    let until = Instant::now() + patience;
    loop {
        match ask_around(cluster).await {
            Ok(answer) => return Ok(answer.facts()),
            Err(error) if Instant::now() >= until => return Err(error),
            Err(_) => sleep(PAUSE.1).await,
        }
    }
}

/// Returns the cluster with its present members in place of those of the cluster file, and the
/// facts for a new store. Without an answer, the file counts.
pub(crate) async fn present(cluster: &Cluster) -> (Cluster, ClusterFacts) {
    let facts = match ask_around(cluster).await {
        Ok(answer) => answer.facts(),
        Err(_) => ClusterFacts::default(),
    };
    (Present::in_log(cluster, facts.present.clone()).cluster, facts)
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
async fn ask_around(cluster: &Cluster) -> Result<Answer, ChangeError> {
    let (mut newest, mut error): (Option<Answer>, _) = (None, None);
    let mut present = Present::in_log(cluster, None);
    let leader = present.ask_until(ANSWER, |_, answer| {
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
            // A refusal says more than silence.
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

/// Asks for the vote of this node, which is a learner, until it is a member.
pub(in crate::server) async fn ask_for_vote(shared: Shared, cluster: Cluster) {
    let me = shared.identity.node;
    let (mut pause, mut told) = (PAUSE.0, None);
    while let Some((since, members)) = shared.members().await {
        if members.seat(me).is_none_or(|seat| seat.votes) {
            return;
        }
        let cluster = Present::in_log(&cluster, Some((since, members))).cluster;
        match change_members(&cluster, &Change::Vote(me), Duration::ZERO).await {
            Ok(_) => return,
            Err(error) => {
                if told.as_ref() != Some(&error) {
                    tracing::info!(target: LOG_TARGET, "this learner has no vote yet: {error}");
                }
                told = Some(error);
            }
        }
        sleep(pause).await;
        pause = (pause * 3 / 2).min(PAUSE.1);
    }
}

impl Shared {
    /// Returns the members that this node knows, with the first slot that they decide. `None` if it
    /// has stopped.
    async fn members(&self) -> Option<(Slot, Members)> {
        let (answer, members) = oneshot::channel();
        self.jobs.push_now(Job::Members(answer))?;
        members.await.ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::{Config, Timing};

    /// Fails if a repeated order is refused, or if the place of a lost store counts as one's own.
    #[test]
    fn a_change_that_was_made_is_known_again() {
        let seat = |id, votes, store| Seat {
            id: NodeId(id),
            address: "a:1".into(),
            is_witness: false,
            votes,
            store: Incarnation(store),
        };
        let timing = Timing::from_election(400);
        let first = Members::first(&Config::new(NodeId(0), Incarnation(1), 3, timing));
        let changes = [Change::Learn(seat(3, false, 7)), Change::Remove(NodeId(0))];
        let members = changes.iter().try_fold(first, |members, change| members.after(change));
        let members = members.expect("one after the other");
        let is_made = |change| is_made(&members, &change);
        assert!(
            is_made(Change::Learn(seat(3, false, 7))) && !is_made(Change::Learn(seat(3, false, 8)))
        );
        assert!(is_made(Change::Vote(NodeId(1))) && !is_made(Change::Vote(NodeId(3))));
        assert!(is_made(Change::Remove(NodeId(0))) && !is_made(Change::Remove(NodeId(4))));
    }
}
