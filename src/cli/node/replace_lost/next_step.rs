//! Asks the other members, and decides whether a lost store is replaced now.
//!
//! An empty store does not know its cluster, and no operator watches. The addresses of the cluster
//! file are its only evidence, so most of them must lead to voters of one cluster, and none to a
//! voter of another. Only then does the node believe what they say of members and addresses: one
//! stale address would otherwise lead it to all members of a twin.

use futures_util::future::join_all;

use crate::cli::common::exit::{Failure, Status};
use crate::cli::node::replace::{ASK_TIMEOUT, check_replaceable};
use crate::client::{LinkError, Present, Probe, admin, obstacle};
use crate::cluster::{Cluster, LOST_MAJORITY, Member};
use crate::paxos::{Incarnation, NodeId};
use crate::server::membership::callers::Stores;
use crate::wire::client::NodeStatus;
use crate::wire::cluster_id::{Affiliation, Relation};

/// The next step of a member without a usable store.
#[derive(Debug)]
pub(super) enum Step {
    /// The members are ready. The store is replaced once they reach this process.
    Replace(Reach),
    /// Nothing shows a loss any more, so the cluster may be new after all.
    RunFoundingStore,
    /// The node asks again later, for this reason.
    Wait(String),
}

/// The calls that show that this process is at the member's address.
#[derive(Debug)]
pub(super) struct Reach {
    /// The member's address, as the others have it.
    pub(super) address: String,
    /// The number of members that must call.
    pub(super) callers: usize,
    /// The stores that the members have on record.
    pub(super) stores: Stores,
}

/// The answer of a node at its address in the cluster file.
struct Answer<'a> {
    member: &'a Member,
    affiliation: Affiliation,
    status: NodeStatus,
}

/// Asks the members once. `founding` is the store that a node has refused, if any. Fails if
/// `replace` refuses this member.
pub(super) async fn next_step(
    listed: &Cluster,
    node: NodeId,
    founding: Option<Incarnation>,
) -> Result<Step, Failure> {
    let others: Vec<&Member> = listed.nodes.iter().filter(|it| it.id != node).collect();
    let answers = join_all(others.iter().map(|member| ask(listed, member))).await;
    let errors = answers.iter().filter_map(|answer| answer.as_ref().err());
    let refusal = obstacle(errors).map(ToString::to_string);
    let answers: Vec<Answer<'_>> = answers.into_iter().flatten().flatten().collect();
    // Only voters count: the empty store of another member knows no more than this one.
    let voters: Vec<&Answer<'_>> = answers.iter().filter(|it| it.status.votes).collect();
    if let Some(reason) = contradiction(&voters, listed.members()) {
        return Ok(Step::Wait(reason));
    }
    // A cluster of one has nobody to wait for, and gets the refusal of `replace`.
    let needed = if others.is_empty() { 0 } else { others.len() / 2 + 1 };
    if voters.len() >= needed {
        return step_in_confirmed_cluster(listed, node).await;
    }
    // The refusal may have come through a stale address, and a new cluster would wait for this
    // member for ever. Going back is safe: a founding store votes only after all members agree.
    if founding.is_some_and(|founding| !knows_other_store(&answers, node, founding)) {
        return Ok(Step::RunFoundingStore);
    }
    let is_awaited = |other: &&Member| voters.iter().all(|it| it.member.id != other.id);
    let reason = awaiting(needed - voters.len(), others.into_iter().filter(is_awaited));
    if let Some(refusal) = refusal {
        return Ok(Step::Wait(format!("{reason}. {refusal}")));
    }
    Ok(Step::Wait(format!(
        "{reason}. If members have left or moved, restart with a current cluster file. \
         {LOST_MAJORITY}"
    )))
}

/// Unlike [`Probe::find`], this follows no address that a node reports.
async fn ask<'a>(cluster: &Cluster, member: &'a Member) -> Result<Option<Answer<'a>>, LinkError> {
    let mut probe = Probe::dial(&member.address, &cluster.identity(), ASK_TIMEOUT).await?;
    let status = probe.status().await?;
    // Two addresses that lead to one node must not count twice.
    let is_member = status.node == member.id;
    Ok(is_member.then(|| Answer { member, affiliation: probe.affiliation(), status }))
}

/// Names two voters that belong to different clusters.
fn contradiction(voters: &[&Answer<'_>], members: u16) -> Option<String> {
    let mut pairs = voters.iter().flat_map(|one| voters.iter().map(move |other| (one, other)));
    let (one, other) = pairs.find(|(one, other)| {
        one.affiliation.relation(&other.affiliation, members) == Relation::OtherCluster
    })?;
    Some(format!(
        "the addresses lead to several clusters: {} to {}, and {} to {}",
        one.member.address,
        one.affiliation.describe(),
        other.member.address,
        other.affiliation.describe()
    ))
}

fn knows_other_store(answers: &[Answer<'_>], node: NodeId, founding: Incarnation) -> bool {
    let mut stores = answers.iter().flat_map(|answer| &answer.status.stores);
    stores.any(|(of, store)| *of == node && *store != Incarnation::NONE && *store != founding)
}

/// Applies the rules of `replace` to the current members, which the cluster file may not list.
async fn step_in_confirmed_cluster(listed: &Cluster, node: NodeId) -> Result<Step, Failure> {
    let present = Present::ask(listed, ASK_TIMEOUT).await;
    let members = &present.cluster;
    let answers = admin::ask_all(members, &members.nodes, ASK_TIMEOUT, admin::status).await;
    // A member that is refused for its cluster id runs, so starting it is no remedy.
    let mut errors = answers.iter().filter_map(|answer| answer.as_ref().err());
    let refusal = errors.find(|error| error.is_other_cluster()).map(ToString::to_string);
    let statuses: Vec<_> = answers.into_iter().flatten().map(|(_, status)| status).collect();
    let votes = |id| id != node && statuses.iter().any(|it| it.node == id && it.votes);
    let (voters, others): (Vec<&Member>, _) = members.nodes.iter().partition(|it| votes(it.id));
    let missing = members.quorum().saturating_sub(voters.len());
    if missing == 0 && present.log.as_ref().is_some_and(|(_, log)| node >= log.next_id) {
        let id = node.0;
        let line = format!(
            "the cluster has never had a member {id}, so no store is lost. `indelible join {id} -f \
             FILE --store DIR` adds a member"
        );
        return Err(Failure::new(Status::Usage, line));
    }
    // A minority may not know yet that this member has joined.
    if missing == 0 || members.member(node).is_some() {
        check_replaceable(&present, node)?;
    }
    // `replace` asks the operator here. This process does not listen, so another one has this id.
    if statuses.iter().any(|status| status.node == node) {
        return Ok(Step::Wait(format!(
            "another process answers as node {}. Check --id and the addresses, or stop it",
            node.0
        )));
    }
    if missing == 0 {
        let address = members.member(node).expect("it can be replaced").address.clone();
        let stores = statuses.into_iter().flat_map(|status| status.stores).collect();
        return Ok(Step::Replace(Reach { address, callers: members.quorum(), stores }));
    }
    let reason = awaiting(missing, others.into_iter().filter(|it| it.id != node));
    if let Some(refusal) = refusal {
        return Ok(Step::Wait(format!(
            "{reason}. Check --cluster-id and the addresses: {refusal}"
        )));
    }
    Ok(Step::Wait(format!("{reason}. {LOST_MAJORITY}")))
}

fn awaiting<'a>(missing: usize, members: impl Iterator<Item = &'a Member>) -> String {
    let places: Vec<_> = members.map(|it| format!("node {} at {}", it.id.0, it.address)).collect();
    format!("it waits until {missing} more of the others run and vote: {}", places.join(", "))
}
