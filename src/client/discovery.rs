//! Discovers the current members of a cluster by querying its nodes.
//!
//! A cluster file may be older than the last reconfiguration, or list the former address of a
//! member that has moved. Discovery needs only one listed member that still answers, because each
//! member knows all others. `identity` decides whether that member is of the right cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use std::{fmt, iter};

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time;

use super::directory::current;
use super::{ClusterIdentity, LinkError, Probe};
use crate::cluster::{Cluster, Member};
use crate::paxos::{self, Ballot, Config, Incarnation, Members, NodeId, Slot};
use crate::wire::client::NoChange;
use crate::wire::introduction::{Configuration, Place};

/// The current members of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Present {
    /// The cluster with its current voting members.
    pub cluster: Cluster,
    /// The non-voting nodes that replicate the log until they are promoted to members.
    pub learners: Vec<Member>,
    /// The configuration in the log, and the first slot in which it applies. `None` if no node has
    /// reported a configuration: `cluster` then has the members of the cluster file.
    pub log: Option<(Slot, Members)>,
}

/// A view number, which identifies a leadership term. Numbering restarts in each configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct View {
    /// The number of the configuration; 0 for the initial members.
    pub configuration: u32,
    /// The number of the view in this configuration.
    pub number: u64,
}

/// One node's answer to a membership query.
pub(crate) struct MemberAnswer {
    pub(crate) probe: Probe,
    /// The node's newest configuration, with the first slot in which it applies. A node of a
    /// release without reconfiguration reports none.
    pub(crate) log: Result<(Slot, Members), NoChange>,
}

impl Present {
    /// Queries the members in a cluster file, and any further members that they report, until a
    /// majority has answered. After `timeout`, returns the newest configuration seen so far.
    pub async fn ask(cluster: &Cluster, timeout: Duration) -> Present {
        let mut present = Present::in_log(&current(cluster), None);
        let identity = ClusterIdentity::of(cluster);
        if identity.identify(timeout).await.is_ok() {
            present.ask_majority(&identity, timeout).await;
        }
        present
    }

    /// Like [`Present::ask`], for a cluster that is identified.
    pub(super) async fn ask_majority(&mut self, identity: &ClusterIdentity, timeout: Duration) {
        let mut answered = BTreeSet::new();
        let asking = self.ask_identified(identity, timeout, |present, answer| {
            answered.extend(answer.ok().filter(|it| it.log.is_ok()).map(|it| it.probe.node()));
            // Only the voters of the newest configuration count: removed members may not know of
            // later changes.
            let Cluster { nodes, .. } = &present.cluster;
            let voters = nodes.iter().filter(|member| answered.contains(&member.id));
            (voters.count() >= present.cluster.quorum()).then_some(())
        });
        // After a timeout, `self` holds the newest configuration seen so far.
        let _ = time::timeout(timeout, asking).await;
    }

    /// Returns the members of the configuration `log`, at the addresses with which they joined.
    pub(crate) fn in_log(cluster: &Cluster, log: Option<(Slot, Members)>) -> Present {
        Present::of(cluster, log, &BTreeMap::new())
    }

    /// Returns the members of the configuration `log`. Prefers their addresses in `found`.
    pub(super) fn of(
        cluster: &Cluster,
        log: Option<(Slot, Members)>,
        found: &BTreeMap<NodeId, String>,
    ) -> Present {
        let (cluster, learners) = match &log {
            Some((_, members)) => with_members(cluster, members.number, &members.seats, found),
            None => (cluster.clone(), Vec::new()),
        };
        Present { cluster, learners, log }
    }

    /// Queries the members, and any further members that they report, until `pick` returns a value.
    /// Updates `self` whenever an answer has a newer configuration.
    pub(crate) async fn ask_until<T>(
        &mut self,
        timeout: Duration,
        mut pick: impl FnMut(&Present, Result<MemberAnswer, LinkError>) -> Option<T>,
    ) -> Option<T> {
        let identity = ClusterIdentity::of(&self.cluster);
        match identity.identify(timeout).await {
            Ok(()) => self.ask_identified(&identity, timeout, pick).await,
            Err(why) => {
                let errors = self.cluster.nodes.iter().map(|member| why.error_of(member));
                // The conflict comes first, because callers report the first error.
                why.conflict
                    .clone()
                    .into_iter()
                    .chain(errors)
                    .find_map(|error| pick(self, Err(error)))
            }
        }
    }

    async fn ask_identified<T>(
        &mut self,
        identity: &ClusterIdentity,
        timeout: Duration,
        mut pick: impl FnMut(&Present, Result<MemberAnswer, LinkError>) -> Option<T>,
    ) -> Option<T> {
        let mut called = BTreeSet::new();
        let mut calls = FuturesUnordered::new();
        // The node that has answered at each address whose call has ended.
        let mut answered_at: BTreeMap<String, Option<NodeId>> = BTreeMap::new();
        let mut reported: Vec<(NodeId, String)> = Vec::new();
        loop {
            // The last answer may have brought new members, who may know a still newer
            // configuration.
            for Member { id, address, .. } in &self.cluster.nodes {
                // The member may have moved. As in `Probe::find`, the listed address comes first,
                // because it may be a proxy without which the member cannot be reached.
                let is_absent = match answered_at.get(address) {
                    None => false,
                    Some(None) => true,
                    // An unlisted node shows that the list is incomplete, which callers report.
                    Some(Some(node)) => node != id && self.cluster.member(*node).is_some(),
                };
                let elsewhere = reported.iter().filter(|(node, _)| is_absent && node == id);
                for address in iter::once(address).chain(elsewhere.map(|(_, address)| address)) {
                    if called.insert(address.clone()) {
                        let address = address.clone();
                        calls.push(async move {
                            let answer = answer(&address, identity, timeout).await;
                            (address, answer)
                        });
                    }
                }
            }
            let (address, answer) = calls.next().await?;
            answered_at.insert(address, answer.as_ref().ok().map(|answer| answer.probe.node()));
            if let Ok(MemberAnswer { probe, log }) = &answer {
                reported.extend(probe.found().iter().cloned());
                if let Ok((since, members)) = log
                    && self.log.as_ref().is_none_or(|(_, known)| known.number < members.number)
                {
                    let found = reported.iter().cloned().collect();
                    *self = Present::of(&self.cluster, Some((*since, members.clone())), &found);
                    identity.add_addresses(&self.cluster);
                }
            }
            if let Some(picked) = pick(self, answer) {
                return Some(picked);
            }
        }
    }

    /// Returns this cluster with the voters of the configuration `members`.
    #[must_use]
    pub fn after(&self, members: &Members) -> Cluster {
        let (cluster, _learners) =
            with_members(&self.cluster, members.number, &members.seats, &BTreeMap::new());
        cluster
    }

    /// Returns the configuration number; 0 if the members have never changed.
    #[must_use]
    pub fn configuration(&self) -> u32 {
        self.log.as_ref().map_or(0, |(_, members)| members.number)
    }

    /// Returns the members and the learners, in ascending order of their ids.
    #[must_use]
    pub fn all(&self) -> Vec<Member> {
        let mut all = [&*self.cluster.nodes, &*self.learners].concat();
        all.sort_by_key(|member| member.id);
        all
    }
}

async fn answer(
    address: &str,
    identity: &ClusterIdentity,
    timeout: Duration,
) -> Result<MemberAnswer, LinkError> {
    let mut probe = Probe::dial_in(identity, address, timeout).await?;
    let log = probe.members().await?;
    Ok(MemberAnswer { probe, log })
}

/// Returns the members that a node has reported in its introduction.
pub(super) fn introduced(configuration: &Configuration) -> Vec<paxos::MemberEntry> {
    let member = |(id, place): (&NodeId, &Place)| paxos::MemberEntry {
        id: *id,
        address: Bytes::copy_from_slice(place.address.as_bytes()),
        is_witness: place.is_witness,
        votes: place.votes,
        store: Incarnation::NONE,
    };
    configuration.seats.iter().map(member).collect()
}

/// Returns the cluster with the voters of a configuration, and separately the learners. Each
/// address is looked up first in `cluster`, then in `found`, and last in the configuration.
pub(super) fn with_members(
    cluster: &Cluster,
    configuration: u32,
    members: &[paxos::MemberEntry],
    found: &BTreeMap<NodeId, String>,
) -> (Cluster, Vec<Member>) {
    if configuration == 0 {
        // The log has no addresses for the first members.
        return (cluster.clone(), Vec::new());
    }
    let mut nodes = Vec::new();
    let mut learners = Vec::new();
    for node in members {
        let listed = cluster.member(node.id).map(|member| &member.address);
        let joined = String::from_utf8_lossy(&node.address).into_owned();
        let address = listed.or_else(|| found.get(&node.id)).cloned().unwrap_or(joined);
        let member = Member { id: node.id, address, witness: node.is_witness };
        if node.votes { nodes.push(member) } else { learners.push(member) }
    }
    (Cluster { nodes, ..cluster.clone() }, learners)
}

impl View {
    /// Returns the view of a ballot in the initial configuration, which has `members` members.
    #[must_use]
    pub fn first(ballot: Ballot, members: u16) -> View {
        View { configuration: 0, number: ballot.view(members) }
    }

    /// Returns the view of a ballot, computed from the members in a node's `config`.
    pub(crate) fn known(ballot: Ballot, config: &Config) -> View {
        let first = View::first(ballot, config.members);
        match ballot.configuration() {
            0 => first,
            configuration => {
                View::of(ballot, &config.present()).unwrap_or(View { configuration, ..first })
            }
        }
    }

    /// Returns the view of a ballot; `None` if the ballot does not belong to this configuration.
    #[must_use]
    pub fn of(ballot: Ballot, members: &Members) -> Option<View> {
        let voters: Vec<NodeId> = members.voters().collect();
        let place = voters.iter().position(|voter| *voter == ballot.node)? as u64;
        let configuration = ballot.configuration();
        // Each round has a view for each member, in ascending order of their ids.
        let rounds = Ballot { node: NodeId(0), ..ballot }.view(voters.len() as u16);
        let number = rounds.saturating_add(place);
        (configuration == members.number).then_some(View { configuration, number })
    }
}

/// Formats as `7` in the initial configuration, and otherwise as `3:4`: configuration 3, view 4.
impl fmt::Display for View {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.configuration > 0 {
            write!(f, "{}:", self.configuration)?;
        }
        write!(f, "{}", self.number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::{AcceptorState, Record, Timing};

    fn members(number: u32, nodes: &[(u16, &str, bool)]) -> Members {
        let member = |(id, address, votes): &(u16, &str, bool)| paxos::MemberEntry {
            id: NodeId(*id),
            address: Bytes::copy_from_slice(address.as_bytes()),
            is_witness: false,
            votes: *votes,
            store: Incarnation::NONE,
        };
        let timing = Timing::from_election(400);
        let first = Members::first(&Config::new(NodeId(0), Incarnation(1), 1, timing));
        Members { number, seats: nodes.iter().map(member).collect(), ..first }
    }

    /// Fails if a learner counts for the majority, if a former member stays, or if a member's
    /// address in the log overrides its address in the cluster file.
    #[test]
    fn a_cluster_has_the_members_of_the_log() {
        let addresses = ["a:1", "b:1", "c:1"].map(str::to_owned);
        let old = Cluster::from_addresses("room", &addresses).expect("a cluster");
        let found = BTreeMap::from([(NodeId(3), "moved:1".to_owned())]);
        let log =
            members(4, &[(1, "", true), (2, "x:1", true), (3, "d:1", true), (5, "f:1", false)]);
        let (cluster, learners) = with_members(&old, log.number, &log.seats, &found);
        let shown = |nodes: &[Member]| {
            let all = nodes.iter().map(|member| format!("{}={}", member.id.0, member.address));
            all.collect::<Vec<_>>().join(" ")
        };
        assert_eq!(shown(&cluster.nodes), "1=b:1 2=c:1 3=moved:1");
        assert_eq!((shown(&learners), cluster.quorum()), ("5=f:1".to_owned(), 2));
        assert_eq!(with_members(&old, 0, &[], &found), (old, Vec::new()));
    }

    /// Fails if node ids are used as indexes, or if an initial view prints a configuration number.
    #[test]
    fn view_numbers_restart_in_each_configuration() {
        let ballot = |lowest: Ballot, rounds, node| Ballot {
            round: lowest.round + rounds,
            node: NodeId(node),
            incarnation: Incarnation(1),
        };
        let first = ballot(Ballot::lowest(0), 2, 1);
        assert_eq!(View::first(first, 3).to_string(), "7");
        let log = members(3, &[(1, "", true), (2, "", false), (3, "", true), (4, "", true)]);
        let view = |rounds, node| View::of(ballot(Ballot::lowest(3), rounds, node), &log);
        let shown = |rounds, node| view(rounds, node).map(|view| view.to_string());
        assert_eq!(shown(0, 1).as_deref(), Some("3:0"));
        assert_eq!(shown(1, 3).as_deref(), Some("3:4"));
        assert_eq!((shown(0, 2), View::of(first, &log)), (None, None));

        let config = Config::new(NodeId(1), Incarnation(1), 3, Timing::from_election(400));
        assert_eq!(View::known(first, &config).to_string(), "7");
        let changed = AcceptorState::replay([Record::Members { at: Slot(9), members: log }]);
        let view = View::known(ballot(Ballot::lowest(3), 1, 3), &config.with_members_of(&changed));
        assert_eq!(view.to_string(), "3:4");
    }
}
