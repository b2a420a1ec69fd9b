//! Finds out why a request timed out, by asking each member for its status.
//!
//! A timeout alone does not show the cause. The remedy differs by case: no node answers, too few
//! nodes answer, or a majority runs but the request is stuck.

use super::admin;
use crate::cluster::{Cluster, LOST_MAJORITY};
use crate::paxos::{NodeId, Slot};
use crate::wire::client::Role;

/// The state of the voting members.
#[derive(Debug)]
pub(crate) struct Diagnosis {
    members: usize,
    quorum: usize,
    silent: Vec<NodeId>,
    /// The number of members that answer, and whose votes count.
    voters: usize,
    leader: Option<Leader>,
    /// The error for a member in whose place another cluster answers.
    stranger: Option<String>,
}

/// The member that reports itself as leader.
#[derive(Clone, Copy, Debug)]
struct Leader {
    node: NodeId,
    /// The first hole in its log.
    hole: Option<Slot>,
}

impl Diagnosis {
    /// Asks all members for their status.
    pub(crate) async fn of(cluster: &Cluster) -> Diagnosis {
        let (cluster, mut reports) = admin::reports(cluster, admin::TIMEOUT).await;
        // Learners report too, but do not count towards a quorum.
        reports.retain(|report| cluster.member(report.member.id).is_some());
        let silent = reports.iter().filter(|it| it.status.is_err()).map(|it| it.member.id);
        let answers = reports.iter().filter_map(|report| report.status.as_ref().ok());
        let voters = answers.clone().filter(|it| it.votes).count();
        // A deposed leader may not have noticed its successor yet.
        let leader = answers.filter(|it| it.role == Role::Leader).max_by_key(|it| it.ballot);
        let mut errors = reports.iter().filter_map(|report| report.status.as_ref().err());
        Diagnosis {
            stranger: errors.find(|error| error.is_other_cluster()).map(ToString::to_string),
            members: reports.len(),
            quorum: cluster.quorum(),
            silent: silent.collect(),
            voters,
            leader: leader
                .map(|it| Leader { node: it.node, hole: it.holes.first().map(|(from, _)| *from) }),
        }
    }

    pub(crate) fn has_majority(&self) -> bool {
        self.members - self.silent.len() >= self.quorum
    }

    /// Returns sentences with the cause and the remedy.
    pub(crate) fn advice(&self) -> String {
        let Diagnosis { members, quorum, .. } = *self;
        let answering = members - self.silent.len();
        // The advice for a lost majority would make an operator restore a healthy cluster.
        if let Some(stranger) = &self.stranger
            && !self.has_majority()
        {
            return format!("{answering} of {members} nodes answer, and {stranger}");
        }
        if answering == 0 {
            let start = "No node answers: start the nodes, or check their addresses";
            return format!("{start}. {LOST_MAJORITY}");
        }
        if !self.has_majority() {
            let silent: Vec<String> = self.silent.iter().map(|node| node.0.to_string()).collect();
            return format!(
                "A majority is {quorum} of {members} nodes, and these do not answer: {}. Start \
                 them first. {LOST_MAJORITY}",
                silent.join(", ")
            );
        }
        let cause = match self.leader {
            Some(Leader { node: NodeId(node), hole: Some(slot) }) => format!(
                "node {node} has left slot {slot} empty. Later slots wait until the next view \
                 fills it"
            ),
            Some(Leader { node: NodeId(node), hole: None }) => {
                format!("their leader, node {node}, is slow or has only just taken over")
            }
            None if self.voters < quorum => format!(
                "only {} of them vote. A new store votes once all other members have answered, and \
                 a replaced store once it has caught up: each node logs what it waits for",
                self.voters
            ),
            None => "nobody leads. An election is under way, or the nodes cannot reach each other"
                .to_owned(),
        };
        format!("{answering} of {members} nodes answer, but {cause}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if disaster recovery is advised where a majority runs, or before a start of the nodes.
    #[test]
    fn each_cause_has_its_advice() {
        let advice = |silent: &[u16], leader| {
            let silent = silent.iter().copied().map(NodeId).collect();
            Diagnosis { members: 3, quorum: 2, silent, voters: 2, leader, stranger: None }.advice()
        };
        assert!(advice(&[0, 1, 2], None).starts_with("No node answers: start"));
        let few = advice(&[0, 2], None);
        assert!(
            few.ends_with(&format!("answer: 0, 2. Start them first. {LOST_MAJORITY}")),
            "{few}"
        );
        assert!(advice(&[0], None).starts_with("2 of 3 nodes answer, but nobody leads"));
        let hole = advice(&[], Some(Leader { node: NodeId(1), hole: Some(Slot(4)) }));
        assert!(
            hole.starts_with("3 of 3 nodes answer, but node 1 has left slot 4 empty"),
            "{hole}"
        );
    }
}
