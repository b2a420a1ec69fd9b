//! Membership changes from the command line: asks the leader, and adds advice to a refusal.

use std::time::Duration;

use crate::cli::common::exit::{Failure, Status};
use crate::cli::common::unanswered;
use crate::cli::node::member;
use crate::client::{LIST_ALL, Present};
use crate::cluster::Cluster;
use crate::paxos::members::Impossible;
use crate::paxos::{Change, Members, NodeId, Slot};
use crate::server::{self, ChangeError, JoinError};
use crate::text::invocation::{CLUSTER_FLAGS, PROGRAM};
use crate::wire::reason::Reason;

/// Maximum wait for a membership change to be decided, including any leader changes.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the advice for a reconfiguration that is refused for this reason.
fn remedy(reason: Reason) -> Option<String> {
    let remedy: &str = match reason {
        Reason::AlreadyMember => &format!(
            "If that member has lost its disk, recover it with `{PROGRAM} replace ID \
             {CLUSTER_FLAGS} --store DIR`"
        ),
        Reason::OtherId => "Node IDs are never reused",
        Reason::LastReplica => "Add another replica first",
        Reason::TooManyWitnesses => {
            "Add a replica (a member that is not a witness) first, or remove a witness"
        }
        Reason::Busy => "Try again in a moment",
        Reason::Rejoining => {
            "Its store is new, so it cannot vote until it has contacted a majority of all members"
        }
        Reason::FetchingSnapshot => {
            &format!("Run `{PROGRAM} status {CLUSTER_FLAGS}` to see the node's progress")
        }
        Reason::Holes => &format!(
            "Run `{PROGRAM} handover {CLUSTER_FLAGS}` to elect a new leader, which fills gaps in \
             the log"
        ),
        Reason::LearnerSilent | Reason::MemberSilent => {
            "Start that node first, or check its network connection"
        }
        Reason::MembersSilent => "Start those nodes first, or check their network connections",
        _ => return None,
    };
    Some(remedy.to_owned())
}

/// Returns the usage error for a change that is invalid for the current members.
pub(crate) fn impossible(why: &Impossible) -> Failure {
    let reason = match why {
        Impossible::Member(_) => Some(Reason::AlreadyMember),
        Impossible::OtherId { .. } => Some(Reason::OtherId),
        Impossible::Last(_) => Some(Reason::LastReplica),
        Impossible::Witnesses { .. } => Some(Reason::TooManyWitnesses),
        Impossible::OtherKind(..) | Impossible::NoMember(..) => None,
    };
    Failure::new(Status::Usage, with_remedy(reason, &why.to_string()))
}

/// Returns the failure for the case that no node reported the current members.
pub(crate) fn no_answer(cluster: &Cluster) -> Failure {
    let all = cluster.nodes.iter().map(|member| member.address.as_str());
    let all = all.collect::<Vec<_>>().join(", ");
    unanswered::no_quorum(&format!("cannot get the member list from any of {all}"))
}

fn with_remedy(reason: Option<Reason>, sentence: &str) -> String {
    match reason.and_then(remedy) {
        Some(remedy) => format!("{sentence}. {remedy}"),
        None => sentence.to_owned(),
    }
}

/// Asks the leader for a membership change. Returns the new configuration and its first slot.
pub(crate) async fn make(cluster: &Cluster, change: &Change) -> Result<(Slot, Members), Failure> {
    Ok(server::change_members(cluster, change, TIMEOUT).await?)
}

impl From<ChangeError> for Failure {
    fn from(error: ChangeError) -> Failure {
        match &error {
            ChangeError::Refused(why) => {
                let reason = Reason::parse(why);
                unanswered::with_reason(reason, &with_remedy(reason, why))
            }
            ChangeError::NoAnswer(cause) => {
                // The cause may be that a member refuses the connection.
                let failure = unanswered::with_reason(Reason::parse(cause), &error.to_string());
                if failure.is(Status::Unavailable) {
                    unanswered::no_quorum(&failure.to_string())
                } else {
                    failure
                }
            }
        }
    }
}

impl From<JoinError> for Failure {
    fn from(error: JoinError) -> Failure {
        match error {
            JoinError::Change(error) => Failure::from(error),
            JoinError::Store(error) => Failure::from(error),
        }
    }
}

/// Refuses addresses that leave out some of the members that the cluster has reported.
pub(crate) fn check_all_listed(present: &Present) -> Result<(), Failure> {
    match &present.log {
        Some((_, all)) if all.voters().count() > present.cluster.nodes.len() => {
            let missing = all.voters().filter(|id| present.cluster.member(*id).is_none());
            let missing: Vec<String> = missing.map(|id| format!("node {}", id.0)).collect();
            let line = format!(
                "the cluster file or --replicas has no address for {}; {LIST_ALL}",
                missing.join(" or ")
            );
            Err(Failure::new(Status::Usage, line))
        }
        Some(_) | None => Ok(()),
    }
}

/// Checks that `id` is a voting member, as `replace` requires, and returns its node id.
pub(crate) fn check_voter(present: &Present, id: u16) -> Result<NodeId, Failure> {
    let usage = |line| Err(Failure::new(Status::Usage, line));
    match &present.log {
        Some((_, members)) if members.has_removed(NodeId(id)) => {
            let next = members.next_id.0;
            usage(format!(
                "node {id} was removed, and node IDs are never reused; add a new member with \
                 `{PROGRAM} join {next} {CLUSTER_FLAGS} --store DIR`"
            ))
        }
        Some(_) if present.learners.iter().any(|learner| learner.id == NodeId(id)) => {
            usage(format!(
                "node {id} is not a voting member yet, so it cannot be replaced; create a new \
                 store for it with `{PROGRAM} join {id} {CLUSTER_FLAGS} --store DIR`"
            ))
        }
        Some(_) | None => member(&present.cluster, id),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::{Obstacle, Unchanged};

    /// Fails if a reworded refusal gets no advice, or the wrong advice.
    #[test]
    fn each_rejection_gets_matching_advice() {
        let [one, two] = [NodeId(1), NodeId(2)];
        let witnesses = |witnesses| Impossible::Witnesses { witnesses, members: 2 * witnesses };
        let cases = [
            (Impossible::Member(one).into(), Reason::AlreadyMember),
            (Impossible::OtherId { next: two, given: one }.into(), Reason::OtherId),
            (Impossible::Last(one).into(), Reason::LastReplica),
            (witnesses(1).into(), Reason::TooManyWitnesses),
            (witnesses(2).into(), Reason::TooManyWitnesses),
            (Unchanged::Busy, Reason::Busy),
            (Unchanged::Rejoins(one), Reason::Rejoining),
            (Unchanged::Behind(one), Reason::FetchingSnapshot),
            (Unchanged::Holes(Slot(5), Slot(7)), Reason::Holes),
            (Unchanged::NotReady(one, Obstacle::Silent), Reason::LearnerSilent),
            (Unchanged::NoMajority(vec![one, two], vec![two]), Reason::MemberSilent),
            (Unchanged::NoMajority(vec![one, two], vec![one, two]), Reason::MembersSilent),
        ];
        for (why, reason) in cases {
            assert_eq!(Reason::parse(&why.to_string()), Some(reason), "{why}");
            let failure = Failure::from(ChangeError::Refused(why.to_string()));
            let advice = remedy(reason).expect("advice");
            assert_eq!(failure.to_string(), format!("{why}. {advice}"));
            assert!(failure.is(Status::Unavailable), "{failure:?}");
        }
        // The text of this refusal already includes the advice.
        let why = Impossible::OtherKind(one, true).to_string();
        assert_eq!(with_remedy(Reason::parse(&why), &why), why);
    }

    /// Fails if a change that the command itself rejects gets other advice than the leader's
    /// refusal of the same change.
    #[test]
    fn an_impossible_change_gets_the_advice_of_its_refusal() {
        let [one, two] = [NodeId(1), NodeId(2)];
        for why in [
            Impossible::Member(one),
            Impossible::OtherId { next: two, given: one },
            Impossible::Last(one),
            Impossible::Witnesses { witnesses: 1, members: 2 },
            Impossible::OtherKind(one, true),
            Impossible::NoMember(one, vec![two]),
        ] {
            let refusal = Failure::from(ChangeError::Refused(why.to_string()));
            assert_eq!(impossible(&why).to_string(), refusal.to_string());
        }
    }

    /// Fails if a refused connection is blamed on a lost majority, or if a timeout is not.
    #[test]
    fn a_missing_answer_has_the_status_of_its_cause() {
        let failure = |cause: &str| Failure::from(ChangeError::NoAnswer(cause.to_owned()));
        let denied = failure("a:1 rejected the request: access denied for \"ann\"");
        assert_eq!(
            denied.to_string(),
            "cannot reach the leader: a:1 rejected the request: access denied for \"ann\""
        );
        assert!(denied.is(Status::NotOwner));
        let silent = failure("a:1 is unavailable: timed out");
        assert!(silent.is(Status::Unavailable) && silent.quorum_symptom().is_some());
    }
}
