//! Decides whether a process without a usable store replaces that of its member, with no operator.
//!
//! The process has two things to find out, and does no IO here:
//!
//! 1. **Its cluster.** The addresses of the cluster file are its only evidence. Most of them must
//!    lead to voters of one cluster, and none to a voter of another. Only then does it believe what
//!    they say of members and addresses: one stale address would otherwise lead it to a twin.
//! 2. **That it is the member.** A majority must call this process at the member's address, or a
//!    stray process could void the store of a member that only restarts.

use std::collections::BTreeSet;

use crate::paxos::{Incarnation, NodeId};
use crate::wire::client::NodeStatus;
use crate::wire::cluster_id::{Affiliation, Relation};

/// Members, each with one of its stores.
pub(crate) type Stores = BTreeSet<(NodeId, Incarnation)>;

/// The answer of another member at its address in the cluster file.
pub(crate) struct Answer {
    pub(crate) affiliation: Affiliation,
    pub(crate) status: NodeStatus,
}

/// The meaning of the answers at the listed addresses.
pub(crate) enum Evidence<'a> {
    /// The cluster is known, and its present members may be asked.
    Confirmed,
    /// These two voters belong to different clusters.
    Contradictory(&'a Answer, &'a Answer),
    /// Nothing shows a loss any more, so the cluster may be new after all.
    NoLoss,
    /// This many more of the listed members must answer as voters.
    Missing(usize),
}

/// The calls that show that a process is at the member's address.
#[derive(Debug)]
pub(crate) struct Calls {
    /// The number of members that must call.
    needed: usize,
    /// The stores that the members have on record.
    known: Stores,
}

/// Weighs the answers of the `others` members that the cluster file lists beside `node`.
/// `founding` is the empty store that a node has refused, if any.
pub(crate) fn weigh(
    answers: &[Answer],
    others: usize,
    node: NodeId,
    founding: Option<Incarnation>,
) -> Evidence<'_> {
    // Only voters count: the empty store of another member knows no more than this one.
    let voters: Vec<&Answer> = answers.iter().filter(|it| it.status.votes).collect();
    let mut pairs = voters.iter().flat_map(|one| voters.iter().map(move |other| (*one, *other)));
    let members = others as u16 + 1;
    let differ = |(one, other): &(&Answer, &Answer)| {
        one.affiliation.relation(&other.affiliation, members) == Relation::OtherCluster
    };
    if let Some((one, other)) = pairs.find(differ) {
        return Evidence::Contradictory(one, other);
    }
    // A cluster of one has nobody to wait for, and gets the refusal of `replace`.
    let needed = if others == 0 { 0 } else { others / 2 + 1 };
    // Half of the members identify the cluster, but cannot replace a store. The others may be
    // founding stores that wait for this one.
    let may_be_awaited = voters.len() < answers.len() && 2 * voters.len() == usize::from(members);
    // The refusal may have come through a stale address, and a new cluster would wait for this
    // member for ever. Going back is safe: a founding store votes only after all members agree.
    let may_be_new = founding.is_some_and(|founding| !knows_other_store(answers, node, founding));
    if may_be_new && (voters.len() < needed || may_be_awaited) {
        Evidence::NoLoss
    } else if voters.len() < needed {
        Evidence::Missing(needed - voters.len())
    } else {
        Evidence::Confirmed
    }
}

fn knows_other_store(answers: &[Answer], node: NodeId, founding: Incarnation) -> bool {
    let mut stores = answers.iter().flat_map(|answer| &answer.status.stores);
    stores.any(|(of, store)| *of == node && *store != Incarnation::NONE && *store != founding)
}

impl Calls {
    /// The calls of a `quorum` of the cluster whose present members have reported `statuses`.
    pub(crate) fn of(quorum: usize, statuses: &[NodeStatus]) -> Calls {
        let known = statuses.iter().flat_map(|status| &status.stores).copied().collect();
        Calls { needed: quorum, known }
    }

    /// Whether these callers are enough. Only known stores count: the members of another cluster
    /// with a stale address call, too.
    pub(crate) fn are_among(&self, callers: &Stores) -> bool {
        let members = callers.intersection(&self.known).map(|(member, _)| member);
        members.collect::<BTreeSet<_>>().len() >= self.needed
    }
}
