//! The present members of a cluster, as the cluster reports them.
//!
//! Members come and go, and a cluster file may be older than the last change. One member in it that
//! still answers is enough, because each member knows all others.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::timeout;

use super::directory::current;
use super::{LinkError, Probe};
use crate::cluster::{Cluster, Member};
use crate::paxos::{Ballot, Config, Incarnation, Members, NodeId, Seat, Slot};
use crate::wire::client::NoChange;
use crate::wire::introduction::{Configuration, Place};

/// The present members of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Present {
    /// The cluster with its present members, who vote.
    pub cluster: Cluster,
    /// The nodes that follow the log until they become members.
    pub learners: Vec<Member>,
    /// The members in the log, and the first slot that they decide. `None` if no node has reported
    /// them: then the cluster has the members of the file.
    pub log: Option<(Slot, Members)>,
}

/// The number of a view. It counts anew after each change of members.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct View {
    /// The number of the configuration; 0 for the first members.
    pub configuration: u32,
    /// The number of the view in this configuration.
    pub number: u64,
}

/// The answer of one node.
pub(crate) struct MemberAnswer {
    pub(crate) probe: Probe,
    /// The members that the node knows, with the first slot that they decide. A node of an earlier
    /// release reports none, because they have never changed.
    pub(crate) log: Result<(Slot, Members), NoChange>,
}

impl Present {
    /// Asks the members in a cluster file, and those that they name, until a majority has answered.
    /// If too few answer within `patience`, returns the newest members that any has reported.
    pub async fn ask(cluster: &Cluster, patience: Duration) -> Present {
        let (mut present, mut answered) =
            (Present::in_log(&current(cluster), None), BTreeSet::new());
        let asking = present.ask_until(patience, |present, answer| {
            // Release 0.1.0 knows no members. Another node may know that they have changed.
            answered.extend(answer.ok().filter(|it| it.log.is_ok()).map(|it| it.probe.node()));
            let Cluster { nodes, .. } = &present.cluster;
            let voters = nodes.iter().filter(|member| answered.contains(&member.id));
            (voters.count() >= present.cluster.quorum()).then_some(())
        });
        // What is known by then counts.
        let _ = timeout(patience, asking).await;
        present
    }

    /// Returns the cluster with the members in this log, at the addresses with which they joined.
    pub(crate) fn in_log(cluster: &Cluster, log: Option<(Slot, Members)>) -> Present {
        Present::of(cluster, log, &BTreeMap::new())
    }

    /// Returns the cluster with the members in this log, at the addresses where they were found.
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

    /// Asks the members of this cluster, and those that they name, until `pick` accepts an answer.
    /// Takes over the newest members on the way.
    pub(crate) async fn ask_until<T>(
        &mut self,
        patience: Duration,
        mut pick: impl FnMut(&Present, Result<MemberAnswer, LinkError>) -> Option<T>,
    ) -> Option<T> {
        let name = self.cluster.identity();
        let (mut called, mut calls) = (BTreeSet::new(), FuturesUnordered::new());
        let mut found = BTreeMap::new();
        loop {
            for Member { address, .. } in &self.cluster.nodes {
                if called.insert(address.clone()) {
                    calls.push(answer(address.clone(), &name, patience));
                }
            }
            let answer = calls.next().await?;
            if let Ok(MemberAnswer { probe, log }) = &answer {
                found.extend(probe.found().iter().cloned());
                if let Ok((since, members)) = log
                    && self.log.as_ref().is_none_or(|(_, known)| known.number < members.number)
                {
                    *self = Present::of(&self.cluster, Some((*since, members.clone())), &found);
                }
            }
            if let Some(picked) = pick(self, answer) {
                return Some(picked);
            }
        }
    }

    /// Returns the cluster with the members after a change.
    #[must_use]
    pub fn after(&self, members: &Members) -> Cluster {
        with_members(&self.cluster, members.number, &members.seats, &BTreeMap::new()).0
    }

    /// Returns the number of the last change of members; 0 if there was none.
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
    address: String,
    cluster: &str,
    patience: Duration,
) -> Result<MemberAnswer, LinkError> {
    let mut probe = Probe::dial(&address, cluster, patience).await?;
    let log = probe.members().await?;
    Ok(MemberAnswer { probe, log })
}

/// Returns the members that a node has reported in its introduction.
pub(super) fn introduced(configuration: &Configuration) -> Vec<Seat> {
    let seat = |(id, place): (&NodeId, &Place)| Seat {
        id: *id,
        address: Bytes::copy_from_slice(place.address.as_bytes()),
        is_witness: place.is_witness,
        votes: place.votes,
        store: Incarnation::NONE,
    };
    configuration.seats.iter().map(seat).collect()
}

/// Returns the cluster with the members in this configuration, and the learners. Those that the
/// cluster lists already keep their addresses. Others have the address where they were found, or
/// else the one with which they have joined.
pub(super) fn with_members(
    cluster: &Cluster,
    configuration: u32,
    seats: &[Seat],
    found: &BTreeMap<NodeId, String>,
) -> (Cluster, Vec<Member>) {
    if configuration == 0 {
        return (cluster.clone(), Vec::new());
    }
    let (mut nodes, mut learners) = (Vec::new(), Vec::new());
    for seat in seats {
        let listed = cluster.member(seat.id).map(|member| &member.address);
        let joined = String::from_utf8_lossy(&seat.address).into_owned();
        let address = listed.or_else(|| found.get(&seat.id)).cloned().unwrap_or(joined);
        let member = Member { id: seat.id, address, witness: seat.is_witness };
        if seat.votes { nodes.push(member) } else { learners.push(member) }
    }
    (Cluster { nodes, ..cluster.clone() }, learners)
}

impl View {
    /// Returns the view of a ballot in the first configuration, with this number of members.
    #[must_use]
    pub fn first(ballot: Ballot, members: u16) -> View {
        View { configuration: 0, number: ballot.view(members) }
    }

    /// Returns the view of a ballot, as a node with this configuration knows it.
    pub(crate) fn known(ballot: Ballot, config: &Config) -> View {
        let first = View::first(ballot, config.members);
        match ballot.configuration() {
            0 => first,
            configuration => {
                View::of(ballot, &config.present()).unwrap_or(View { configuration, ..first })
            }
        }
    }

    /// Returns the view of a ballot; `None` if its owner is none of these members.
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

/// The first members show `7`, and later ones `3:4`: view 4 of configuration 3.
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

    fn members(number: u32, seats: &[(u16, &str, bool)]) -> Members {
        let seat = |(id, address, votes): &(u16, &str, bool)| Seat {
            id: NodeId(*id),
            address: Bytes::copy_from_slice(address.as_bytes()),
            is_witness: false,
            votes: *votes,
            store: Incarnation::NONE,
        };
        let timing = Timing::from_election(400);
        let first = Members::first(&Config::new(NodeId(0), Incarnation(1), 1, timing));
        Members { number, seats: seats.iter().map(seat).collect(), ..first }
    }

    /// Fails if a learner counts for the majority, if a former member stays, or if the address of a
    /// member that the file lists is replaced by the one with which it joined.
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

    /// Fails if ids are taken for places, or if the first members show a configuration.
    #[test]
    fn views_count_anew_in_each_configuration() {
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
