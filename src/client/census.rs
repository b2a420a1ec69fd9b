//! Chooses the cluster for a process that has met none yet, by asking all listed addresses.
//!
//! The first answer may come from a twin, through one stale address. A command that asks several
//! members therefore goes with the cluster that a majority of the listed addresses shows. It waits
//! for a silent member only while there is no such majority.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use super::cluster_identity::ClusterIdentity;
use super::known_cluster::by_id;
use super::link::{Dialing, Link, LinkError, MAJORITY};
use crate::cluster::{Cluster, Member};
use crate::paxos::NodeId;
use crate::wire::cluster_id::{Affiliation, IdState, Relation};
use crate::wire::protocol::NEWEST;

/// Whether a minority of the addresses may choose the cluster, if no other address contradicts it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Minority {
    /// For a task that waits for a majority anyway.
    Refused,
    /// For a command that soon gives up. A cluster without a quorum executes nothing, and the
    /// command then explains which members are missing.
    AcceptedWithoutQuorum,
    /// For a command that only shows what it finds.
    Accepted,
}

/// The reason why no cluster was chosen.
#[derive(Clone, Debug)]
pub(crate) struct Unidentified {
    /// For each listed address: why it has not answered, or why its answer is not used.
    errors: BTreeMap<String, LinkError>,
    /// The error to report if nodes have answered, but may be of another cluster.
    pub(crate) doubt: Option<LinkError>,
}

/// The answers at the listed addresses so far.
#[derive(Debug, Default)]
struct Census {
    listed: BTreeSet<NodeId>,
    answers: Vec<Answer>,
    errors: BTreeMap<String, LinkError>,
}

#[derive(Debug)]
struct Answer {
    address: String,
    evidence: Affiliation,
    /// The node's members and learners, if they have ever changed.
    members: Option<BTreeSet<NodeId>>,
    /// The listed members that the node knows at other addresses.
    moved: BTreeSet<NodeId>,
    /// Whether the node has a leader, and connections to a majority.
    has_quorum: bool,
}

#[derive(Debug)]
enum Verdict<'a> {
    Chosen(&'a Answer),
    Silent,
    /// Several clusters answer, and none at a majority of the addresses.
    Contested,
    /// One cluster answers, at too few addresses.
    Unconfirmed(&'a Answer),
}

/// Makes sure that the process knows its cluster. Asks nobody if it does already.
pub(crate) async fn identify(
    identity: &ClusterIdentity,
    cluster: &Cluster,
    timeout: Duration,
    minority: Minority,
) -> Result<(), Unidentified> {
    if identity.directory().known().is_identified() {
        return Ok(());
    }
    let census = Census::take(cluster, timeout, |census| census.majority().is_some()).await;
    let doubt = |answer: &Answer, why: &str| {
        identity.refusal(&answer.address, &format!("{}, {why}", by_id(&answer.evidence)))
    };
    let doubts: Vec<LinkError> = match census.verdict(minority) {
        Verdict::Chosen(answer) => {
            // If a session has met another cluster meanwhile, the process keeps to that one.
            let _ = identity.directory().admit(&answer.evidence);
            return Ok(());
        }
        Verdict::Silent => Vec::new(),
        Verdict::Contested => {
            let why = "but the addresses lead to several clusters, and no majority of them to \
                       one: correct them, or give --cluster-id";
            census.answers.iter().map(|answer| doubt(answer, why)).collect()
        }
        // This is no refusal: it ends when the other members answer.
        Verdict::Unconfirmed(answer) => {
            let why = format!(
                "{} alone shows the cluster {}, which may be another of the same name. Start the \
                 other members, correct their addresses, or give --cluster-id",
                answer.address,
                by_id(&answer.evidence)
            );
            let error = LinkError::Unreachable(MAJORITY.to_owned(), why);
            vec![error; census.answers.len()]
        }
    };
    let doubt = doubts.first().cloned();
    let Census { answers, mut errors, .. } = census;
    errors.extend(answers.into_iter().map(|answer| answer.address).zip(doubts));
    Err(Unidentified { errors, doubt })
}

/// Returns the clusters to which the listed addresses lead, each with its addresses.
#[cfg(feature = "cli")]
pub(crate) async fn clusters(
    cluster: &Cluster,
    timeout: Duration,
) -> Vec<(Affiliation, Vec<String>)> {
    let census = Census::take(cluster, timeout, |_| false).await;
    let mut answers = census.informative();
    answers.sort_by_key(|answer| &answer.address);
    let mut clusters: Vec<(Affiliation, Vec<String>)> = Vec::new();
    for answer in answers {
        match clusters.iter_mut().find(|(first, _)| census.may_be_one(first, &answer.evidence)) {
            Some((_, addresses)) => addresses.push(answer.address.clone()),
            None => clusters.push((answer.evidence.clone(), vec![answer.address.clone()])),
        }
    }
    clusters
}

impl Unidentified {
    /// Returns the error for one member.
    pub(super) fn error_of(&self, member: &Member) -> LinkError {
        let error = self.errors.get(&member.address).or(self.doubt.as_ref()).cloned();
        error.unwrap_or_else(|| {
            LinkError::Unreachable(member.address.clone(), "no listed member answers".to_owned())
        })
    }

    /// Returns the error that waiting does not end, if there is one.
    pub(super) fn lasting(self) -> Option<LinkError> {
        self.doubt.or_else(|| self.errors.into_values().find(LinkError::is_lasting))
    }
}

impl Census {
    /// Dials all listed addresses at once, and collects the results until `is_enough`.
    async fn take(
        cluster: &Cluster,
        timeout: Duration,
        is_enough: impl Fn(&Census) -> bool,
    ) -> Census {
        let name = cluster.identity();
        let mut dials = FuturesUnordered::new();
        for member in &cluster.nodes {
            let dialing = Dialing { cluster: &name, expected: None, session: None, timeout };
            let address = &member.address;
            dials.push(async move { (address, Link::dial_with(NEWEST, address, dialing).await) });
        }
        let listed = cluster.nodes.iter().map(|member| member.id).collect();
        let mut census = Census { listed, ..Census::default() };
        while !is_enough(&census)
            && let Some((address, dialed)) = dials.next().await
        {
            match dialed {
                Ok(link) => census.answers.push(Answer::of(&link, cluster)),
                Err(error) => {
                    census.errors.insert(address.clone(), error);
                }
            }
        }
        census
    }

    fn may_be_one(&self, one: &Affiliation, other: &Affiliation) -> bool {
        one.relation(other, self.listed.len() as u16) != Relation::OtherCluster
    }

    /// Returns the answers that tell of a cluster. Emptied stores must not outvote the real one.
    fn informative(&self) -> Vec<&Answer> {
        self.answers.iter().filter(|answer| !answer.is_empty_store()).collect()
    }

    /// Returns the answer with which most others agree, and their number with itself.
    fn most_supported(&self) -> Option<(&Answer, usize)> {
        let answers = self.informative();
        let support = |answer: &Answer| {
            answers.iter().filter(|it| self.may_be_one(&it.evidence, &answer.evidence)).count()
        };
        let counted = answers.iter().map(|answer| (*answer, support(answer)));
        counted.max_by_key(|(it, support)| (*support, it.evidence.id, it.evidence.stores.0.len()))
    }

    fn majority(&self) -> Option<&Answer> {
        let (answer, support) = self.most_supported()?;
        (support > self.listed.len() / 2).then_some(answer)
    }

    fn verdict(&self, minority: Minority) -> Verdict<'_> {
        if let Some(answer) = self.majority() {
            return Verdict::Chosen(answer);
        }
        let Some((answer, support)) = self.most_supported() else {
            // Only empty stores answer, as in a new cluster. They commit the process to nothing.
            return self.answers.first().map_or(Verdict::Silent, Verdict::Chosen);
        };
        if support < self.informative().len() {
            return Verdict::Contested;
        }
        // An old cluster file lists members that have left, and nobody expects their answers.
        let members = answer.members.as_ref().unwrap_or(&self.listed);
        let awaited = self.listed.intersection(members).count();
        // A few members may have moved since. A twin knows most of them at other addresses.
        let moved = answer.moved.intersection(members).count();
        let explained = if 2 * moved < awaited { support + moved } else { support };
        let is_half = 2 * explained >= awaited;
        // Without an id, the operator would have no means to confirm the cluster.
        let has_id = answer.evidence.id.settled().is_some();
        let is_tolerated = match minority {
            Minority::Refused => false,
            Minority::AcceptedWithoutQuorum => !answer.has_quorum,
            Minority::Accepted => true,
        };
        if is_half || !has_id || is_tolerated {
            Verdict::Chosen(answer)
        } else {
            Verdict::Unconfirmed(answer)
        }
    }
}

impl Answer {
    fn of(link: &Link, listed: &Cluster) -> Answer {
        let node = &link.introduction;
        let members = node.configuration.as_ref().map(|it| &it.seats);
        let voters = match members {
            Some(members) => members.values().filter(|member| member.votes).count(),
            None => node.members.as_ref().map_or(0, |members| members.0.len()),
        };
        // A node names its leader for some time after the other members have died.
        let peers = node.connections.map_or(0, |it| it.links.0 as usize);
        let has_moved = |(node, address): &&(NodeId, String)| {
            *node != link.node && listed.member(*node).is_some_and(|it| it.address != *address)
        };
        Answer {
            moved: link.found.iter().filter(has_moved).map(|(node, _)| *node).collect(),
            address: link.address().to_owned(),
            evidence: node.evidence(),
            members: members.map(|members| members.keys().copied().collect()),
            has_quorum: link.leader.is_some() && peers + 1 > voters / 2,
        }
    }

    /// Whether the node knows nothing but its own store, and does not vote.
    fn is_empty_store(&self) -> bool {
        let Affiliation { id, stores, inherited, is_incomplete } = &self.evidence;
        *id == IdState::Missing && stores.0.len() <= 1 && inherited.0.is_empty() && !is_incomplete
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::known_cluster::tests::node;
    use crate::wire::cluster_id::ClusterId;

    /// Returns the verdict on three listed addresses. Each letter is an answer: of `a` or `b`,
    /// which have a quorum; of `i`, which has none; of `m`, whose only listed member is node 2; of
    /// `1` or `2`, which knows that many members at other addresses; or of an `e`mptied store.
    fn verdict(answers: &str, minority: Minority) -> String {
        let answer = |(at, letter): (u64, char)| Answer {
            address: letter.to_string(),
            evidence: match letter {
                'e' => node(IdState::Missing, &[at]),
                _ => node(IdState::Settled(ClusterId(letter.into())), &[letter.into(); 3]),
            },
            members: (letter == 'm').then(|| [2, 3, 4].map(NodeId).into()),
            moved: (0..letter.to_digit(10).unwrap_or(0) as u16).map(NodeId).collect(),
            has_quorum: letter != 'i',
        };
        let answers = (1..).zip(answers.chars()).map(answer).collect();
        let census = Census { listed: [0, 1, 2].map(NodeId).into(), answers, ..Census::default() };
        match census.verdict(minority) {
            Verdict::Chosen(answer) => answer.address.clone(),
            Verdict::Silent => "silent".to_owned(),
            Verdict::Contested => "contested".to_owned(),
            Verdict::Unconfirmed(_) => "unconfirmed".to_owned(),
        }
    }

    /// Each row fails if one branch of `verdict` is dropped.
    #[test]
    fn one_stale_address_chooses_no_cluster() {
        use Minority::{Accepted, AcceptedWithoutQuorum, Refused};
        let cases = [
            ("baa", Refused, "a"),
            ("ba", Accepted, "contested"),
            ("b", AcceptedWithoutQuorum, "unconfirmed"),
            ("b", Accepted, "b"),
            ("i", AcceptedWithoutQuorum, "i"),
            ("i", Refused, "unconfirmed"),
            ("m", Refused, "m"),
            ("1", Refused, "1"),
            ("2", Refused, "unconfirmed"),
            ("eei", Accepted, "i"),
            ("eeb", Refused, "unconfirmed"),
            ("ee", Refused, "e"),
            ("", Accepted, "silent"),
        ];
        for (answers, minority, expected) in cases {
            assert_eq!(verdict(answers, minority), expected, "{answers} {minority:?}");
        }
    }
}
