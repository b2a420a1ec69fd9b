//! Asks the other members whether a lost store is replaced now, and words the reasons to wait.
//!
//! [`lost_store`] has the rule.

use futures_util::future::join_all;

use super::loss::Loss;
use crate::cli::common::exit::{Failure, Status};
use crate::cli::node::replace::{ASK_TIMEOUT, check_replaceable};
use crate::cli::node::revive::Own;
use crate::client::{LinkError, Present, Probe, admin, obstacle};
use crate::cluster::{Cluster, LOST_MAJORITY, Member};
use crate::server::membership::lost_store::{self, Answer, Calls, Evidence};
use crate::server::membership::replacement::describe_wait;
use crate::text::invocation::{CLUSTER_FLAGS, PROGRAM};

/// The next step of a member without a usable store.
#[derive(Debug)]
pub(super) enum Step {
    /// The members are ready. The store is replaced once they reach this process.
    Replace {
        /// The member's address, as the others have it.
        address: String,
        calls: Calls,
    },
    /// Nothing shows a loss any more, so the cluster may be new after all.
    RunFoundingStore,
    /// The node asks again later, for this reason.
    Wait(String),
}

/// Asks the members once. Fails if `replace` refuses this member.
pub(super) async fn next_step(own: &Own<'_>, loss: &Loss) -> Result<Step, Failure> {
    let Own { cluster: listed, named, node, .. } = *own;
    let others: Vec<&Member> = listed.nodes.iter().filter(|it| it.id != node).collect();
    let answers = join_all(others.iter().map(|member| ask(listed, member))).await;
    let errors = answers.iter().filter_map(|answer| answer.as_ref().err());
    let refusal = obstacle(errors).map(ToString::to_string);
    let answers: Vec<Answer> = answers.into_iter().flatten().flatten().collect();
    let missing = match lost_store::weigh(&answers, others.len(), node, loss.founding()) {
        Evidence::Confirmed => return step_in_confirmed_cluster(own).await,
        Evidence::NoLoss => return Ok(Step::RunFoundingStore),
        Evidence::Contradictory(one, other) => {
            let (one, other) = (describe(listed, one), describe(listed, other));
            let reason = format!(
                "the configured member addresses belong to several clusters: {one}; {other}"
            );
            return Ok(Step::Wait(reason));
        }
        Evidence::Missing(missing) => missing,
    };
    let votes = |id| answers.iter().any(|it| it.status.node == id && it.status.votes);
    let mut reason = awaiting(missing, others.into_iter().filter(|other| !votes(other.id)));
    // A first start with a leftover id looks like the loss of all volumes. A voter or an old store
    // shows that there is data, which a new cluster would not have.
    let may_be_first_start = !loss.has_store() && answers.iter().all(|it| !it.status.votes);
    if may_be_first_start && named.given_id().is_some() {
        reason = format!(
            "{reason}. The value of {} indicates that the cluster already exists. Remove that \
             setting only to start a new, empty cluster or to restore a backup",
            named.id_source()
        );
    }
    if let Some(refusal) = refusal {
        return Ok(Step::Wait(format!("{refusal}. Still {reason}")));
    }
    Ok(Step::Wait(format!(
        "{reason}. If members have left or moved, restart with an up-to-date cluster file. \
         {LOST_MAJORITY}"
    )))
}

/// Unlike [`Probe::find`], this follows no address that a node reports.
async fn ask(cluster: &Cluster, member: &Member) -> Result<Option<Answer>, LinkError> {
    let mut probe = Probe::dial(&member.address, &cluster.identity(), ASK_TIMEOUT).await?;
    let status = probe.status().await?;
    // Two addresses that lead to one node must not count twice.
    let is_member = status.node == member.id;
    Ok(is_member.then(|| Answer { affiliation: probe.affiliation(), status }))
}

/// Names the address of an answer, and the cluster to which it leads.
fn describe(listed: &Cluster, answer: &Answer) -> String {
    let member = listed.member(answer.status.node).expect("only listed members are asked");
    format!("{} ({})", member.address, answer.affiliation.describe())
}

/// Applies the rules of `replace` to the current members, which the cluster file may not list.
async fn step_in_confirmed_cluster(own: &Own<'_>) -> Result<Step, Failure> {
    let Own { cluster: listed, named, node, .. } = *own;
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
            "node {id} has never been a member of this cluster, so there is no store to replace. \
             To add it, run `{PROGRAM} join {id} {CLUSTER_FLAGS} --store DIR`"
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
            "another process is already running as node {}. Check --id and the configured member \
             addresses, or stop that process",
            node.0
        )));
    }
    if missing == 0 {
        let address = members.member(node).expect("it can be replaced").address.clone();
        return Ok(Step::Replace { address, calls: Calls::of(members.quorum(), &statuses) });
    }
    let reason = awaiting(missing, others.into_iter().filter(|it| it.id != node));
    if let Some(refusal) = refusal {
        let setting = named.id_source();
        return Ok(Step::Wait(format!(
            "{refusal}. Check {setting} and the member addresses. Still {reason}"
        )));
    }
    Ok(Step::Wait(format!("{reason}. {LOST_MAJORITY}")))
}

fn awaiting<'a>(missing: usize, members: impl Iterator<Item = &'a Member>) -> String {
    let places: Vec<_> = members.map(|it| format!("node {} at {}", it.id.0, it.address)).collect();
    describe_wait(missing, &places)
}
