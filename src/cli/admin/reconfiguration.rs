//! Changes of members by command: asks the leader, and adds to a refusal what helps.

use std::time::Duration;

use crate::cli::common::exit::{Failure, Status};
use crate::cli::common::unanswered;
use crate::cli::node::member;
use crate::client::Present;
use crate::cluster::Cluster;
use crate::paxos::members::Impossible;
use crate::paxos::{Change, Members, NodeId, Slot};
use crate::server::{self, ChangeError, JoinError};

/// The time in which a change must be decided, also if the leader changes meanwhile.
const PATIENCE: Duration = Duration::from_secs(10);

/// The remedies for refusals. Each stands beside a part of the reason that it helps against.
const REMEDIES: [(&str, &str); 10] = [
    (
        "is a member already",
        "If its disk is lost, `indelible replace ID -f FILE --store DIR` brings it back",
    ),
    ("the next id is", "Ids are never used again"),
    ("is the only member that can lead", "Let another one join first"),
    ("a majority needs a replica", "Let a replica join first, or remove a witness"),
    ("another change is under way", "Wait a moment, and try again"),
    ("rejoins: wait for it", "Its new store votes once a majority of all members has answered it"),
    ("fetches a snapshot", "`indelible status -f FILE` shows how far it is"),
    ("are left empty", "`indelible handover -f FILE` lets a new leader fill them"),
    (
        "does not answer",
        "Start it first, or bring it back with `indelible replace ID -f FILE --store DIR`",
    ),
    (
        "do not answer",
        "Start them first, or bring them back with `indelible replace ID -f FILE --store DIR`",
    ),
];

/// Returns the failure of a change that makes no sense for the present members.
pub(crate) fn impossible(why: &Impossible) -> Failure {
    Failure::new(Status::Usage, with_remedy(&why.to_string()))
}

/// Returns the failure of a command to which no node has reported the members.
pub(crate) fn no_answer(cluster: &Cluster) -> Failure {
    let all = cluster.nodes.iter().map(|member| member.address.as_str());
    let all = all.collect::<Vec<_>>().join(", ");
    let line =
        format!("nobody reports the members: none of {all} answers, or all run release 0.1.0");
    unanswered::no_quorum(&line)
}

fn with_remedy(reason: &str) -> String {
    match REMEDIES.iter().find(|(part, _)| reason.contains(part)) {
        Some((_, remedy)) => format!("{reason}. {remedy}"),
        None => reason.to_owned(),
    }
}

/// Asks the leader for a change. Returns the first slot of the new members, and them.
pub(crate) async fn make(cluster: &Cluster, change: &Change) -> Result<(Slot, Members), Failure> {
    Ok(server::change_members(cluster, change, PATIENCE).await?)
}

impl From<ChangeError> for Failure {
    fn from(error: ChangeError) -> Failure {
        match error {
            ChangeError::Refused(reason) => unanswered::by_reason(&with_remedy(&reason)),
            ChangeError::NoAnswer(_) => unanswered::by_silence(&error.to_string()),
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

/// Returns the member with this id, whose lost store is to be replaced.
pub(crate) fn voter(present: &Present, id: u16) -> Result<NodeId, Failure> {
    let usage = |line| Err(Failure::new(Status::Usage, line));
    match &present.log {
        Some((_, members)) if members.has_removed(NodeId(id)) => {
            let next = members.next_id.0;
            usage(format!(
                "node {id} was removed, and ids are never used again: add a member with \
                 `indelible join {next} -f FILE --store DIR`"
            ))
        }
        Some(_) if present.learners.iter().any(|learner| learner.id == NodeId(id)) => {
            usage(format!(
                "node {id} has no vote yet: give it a new store with `indelible join {id} -f FILE \
                 --store DIR`"
            ))
        }
        Some(_) | None => member(&present.cluster, id),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::Unchanged;

    /// Fails if the text of a refusal changes, so that nobody reads any more what to do.
    #[test]
    fn a_refusal_says_what_helps() {
        let [one, two] = [NodeId(1), NodeId(2)];
        let impossible = [
            Impossible::Member(one),
            Impossible::OtherId { next: two, given: one },
            Impossible::Last(one),
            Impossible::Witnesses { witnesses: 1, members: 2 },
        ];
        let refused = [
            Unchanged::Busy,
            Unchanged::Rejoins(one),
            Unchanged::Behind(one),
            Unchanged::Holes(Slot(5), Slot(7)),
            Unchanged::NoMajority(vec![one, two], vec![two]),
            Unchanged::NoMajority(vec![one, two], vec![one, two]),
        ];
        let all = impossible.into_iter().map(Unchanged::from).chain(refused);
        let remedies: Vec<String> = all
            .map(|why| {
                let (reason, whole) = (why.to_string(), with_remedy(&why.to_string()));
                whole.strip_prefix(&reason).expect("the reason").to_owned()
            })
            .collect();
        let expected: Vec<String> =
            REMEDIES.iter().map(|(_, remedy)| format!(". {remedy}")).collect();
        assert_eq!(remedies, expected);
        // These name it themselves.
        let other_kind = Impossible::OtherKind(one, true).into();
        for why in [Unchanged::EarlierRelease(one), Unchanged::Unheard(one, two), other_kind] {
            assert_eq!(with_remedy(&why.to_string()), why.to_string());
        }
    }
}
