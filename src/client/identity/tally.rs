//! Counts the answers at the listed addresses, and finds the cluster that they show.

use std::collections::BTreeSet;

use crate::paxos::NodeId;
use crate::wire::cluster_id::{Affiliation, IdState, Relation};

/// The result of the handshake at one address.
#[derive(Clone, Debug, Default)]
pub(crate) struct Answer {
    pub(crate) address: String,
    pub(crate) evidence: Affiliation,
    /// The node's members and learners, if they have ever changed.
    pub(crate) members: Option<BTreeSet<NodeId>>,
    /// The listed members that the node knows at other addresses.
    pub(crate) moved: BTreeSet<NodeId>,
    /// Whether the node has a leader, and connections to a majority.
    pub(crate) has_quorum: bool,
}

/// The answers of one round of handshakes, at most one for each listed member.
#[derive(Clone, Debug)]
pub(crate) struct Tally {
    pub(crate) listed: BTreeSet<NodeId>,
    pub(crate) answers: Vec<Answer>,
}

#[derive(Debug)]
pub(super) enum Verdict<'a> {
    /// A majority of the addresses shows the cluster of this answer.
    Majority(&'a Answer),
    /// Fewer addresses show it, and none shows another.
    Minority(&'a Answer),
    /// Several clusters answer, and none at a majority of the addresses.
    Contested,
    /// Nobody answers, or only empty stores, as in a new cluster.
    Silent,
}

/// Whether a node knows nothing but its own store. It does not vote, and belongs to no cluster yet.
pub(super) fn is_empty_store(node: &Affiliation) -> bool {
    let Affiliation { id, stores, inherited, is_incomplete } = node;
    *id == IdState::Missing && stores.0.len() <= 1 && inherited.0.is_empty() && !is_incomplete
}

impl Tally {
    /// Whether further answers cannot change the verdict.
    pub(crate) fn has_majority(&self) -> bool {
        matches!(self.verdict(), Verdict::Majority(_))
    }

    pub(super) fn verdict(&self) -> Verdict<'_> {
        // Among equals, the answer with the most evidence stands for the cluster.
        let rank = |it: &&Answer| (self.support(it), it.evidence.id, it.evidence.stores.0.len());
        let Some(best) = self.informative().max_by_key(rank) else { return Verdict::Silent };
        let support = self.support(best);
        if support > self.listed.len() / 2 {
            Verdict::Majority(best)
        } else if support == self.informative().count() {
            Verdict::Minority(best)
        } else {
            Verdict::Contested
        }
    }

    /// Whether most members of this answer's cluster are silent at their listed addresses, and the
    /// node does not know why.
    pub(super) fn is_mostly_silent(&self, answer: &Answer) -> bool {
        // An old cluster file lists members that have left, and nobody expects their answers.
        let members = answer.members.as_ref().unwrap_or(&self.listed);
        let awaited = self.listed.intersection(members).count();
        // A few members may have moved since. A twin knows most of them at other addresses.
        let moved = answer.moved.intersection(members).count();
        let excused = if 2 * moved < awaited { moved } else { 0 };
        2 * (self.support(answer) + excused) < awaited
    }

    /// Returns the clusters to which the addresses lead, each with its addresses.
    #[cfg(feature = "cli")]
    pub(super) fn clusters(&self) -> Vec<(Affiliation, Vec<String>)> {
        let mut answers: Vec<&Answer> = self.informative().collect();
        answers.sort_by_key(|answer| &answer.address);
        let mut clusters: Vec<(Affiliation, Vec<String>)> = Vec::new();
        for answer in answers {
            match clusters.iter_mut().find(|(first, _)| self.may_be_one(first, &answer.evidence)) {
                Some((_, addresses)) => addresses.push(answer.address.clone()),
                None => clusters.push((answer.evidence.clone(), vec![answer.address.clone()])),
            }
        }
        clusters
    }

    /// Returns the answers that tell of a cluster. Emptied stores must not outvote the real one.
    fn informative(&self) -> impl Iterator<Item = &Answer> {
        self.answers.iter().filter(|answer| !is_empty_store(&answer.evidence))
    }

    /// Returns the number of answers that agree with this one, including itself.
    fn support(&self, answer: &Answer) -> usize {
        self.informative().filter(|it| self.may_be_one(&it.evidence, &answer.evidence)).count()
    }

    fn may_be_one(&self, one: &Affiliation, other: &Affiliation) -> bool {
        one.relation(other, self.listed.len() as u16) != Relation::OtherCluster
    }
}
