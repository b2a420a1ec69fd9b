//! Turns the members' answers into the reason why a command cannot go on.
//!
//! A timeout alone does not show the cause, and the remedies differ. Advice for a lost majority
//! makes an operator restore a cluster, so it is given only if a majority neither answers nor
//! refuses. An address is blamed only if another cluster answers there, and a majority is missing.

use super::admin::{self, MemberReport};
use super::link::{LinkError, SLOW_LOOKUP};
use crate::cluster::{Cluster, LOST_MAJORITY};
use crate::net::dns;
use crate::paxos::{NodeId, Slot};
use crate::text::invocation::{CLUSTER_FLAGS, PROGRAM};
use crate::wire::client::Role;

/// The remedy for addresses that leave members out, or have them under other ids.
pub(crate) const LIST_ALL: &str =
    "list the addresses of all members, each under the correct node ID";

/// The end of a message whose cause is not known yet, for a reader on any machine.
pub(crate) const STATUS_HINT: &str = " (see `indelible status -f FILE`)";

/// Like [`STATUS_HINT`], for a message that this process prints itself.
pub(crate) fn local_status_hint() -> String {
    format!(" (see `{PROGRAM} status {CLUSTER_FLAGS}`)")
}

/// The symptom of a command that has found no leader.
pub(crate) const NO_LEADER: &str = "timed out waiting for the leader";

/// The state of the voting members.
#[derive(Debug)]
pub(crate) struct Diagnosis {
    members: usize,
    quorum: usize,
    /// The members that have reported no status.
    failed: Vec<(NodeId, LinkError)>,
    /// The number of members that answer, and whose votes count.
    voters: usize,
    leader: Option<Leader>,
    /// Whether the cluster has more members than this client has addresses.
    lacks_addresses: bool,
    /// The address of a member whose name has resolved late.
    slow_name: Option<String>,
    /// A member's report of decided slots that no answering member has.
    lost_slots: Option<String>,
}

/// The member that reports itself as leader.
#[derive(Clone, Copy, Debug)]
struct Leader {
    node: NodeId,
    /// The first hole in its log.
    hole: Option<Slot>,
}

/// Returns the error that explains why too few members have answered, or `None` if they are down
/// or have lost their stores. A member that refuses has answered, so its store is not lost. One
/// whose name has not resolved was never asked.
pub(crate) fn obstacle<'e>(
    errors: impl IntoIterator<Item = &'e LinkError>,
) -> Option<&'e LinkError> {
    let obstacles = errors.into_iter().filter(|it| !it.is_silence() && !it.is_empty_store());
    // A refusal by a member holds at any address, so it comes before the faults of one address.
    obstacles.min_by_key(|error| (error.is_unresolved(), error.is_other_cluster()))
}

impl Diagnosis {
    /// Asks all members for their status.
    pub(crate) async fn of(cluster: &Cluster) -> Diagnosis {
        let (cluster, reports) = admin::reports(cluster, admin::TIMEOUT).await;
        Diagnosis::of_reports(&cluster, &reports)
    }

    pub(crate) fn of_reports(cluster: &Cluster, reports: &[MemberReport]) -> Diagnosis {
        let mut failed = Vec::new();
        let mut answers = Vec::new();
        // Learners report too, but do not count towards a quorum.
        for report in reports.iter().filter(|it| cluster.member(it.member.id).is_some()) {
            match &report.status {
                Ok(status) => answers.push(status),
                Err(error) => failed.push((report.member.id, error.clone())),
            }
        }
        // A deposed leader may not have noticed its successor yet.
        let leader = answers.iter().filter(|it| it.role == Role::Leader).max_by_key(|it| it.ballot);
        // After a reconfiguration, the members tell the client the addresses that it lacks.
        let introductions = reports.iter().filter_map(|it| it.introduction.as_ref());
        let newest = introductions.max_by_key(|it| it.configuration.is_some());
        let founders =
            newest.filter(|it| it.configuration.is_none()).and_then(|it| it.members.as_ref());
        let slow = reports.iter().find(|it| it.status.is_ok() && dns::is_slow(&it.member.address));
        Diagnosis {
            members: answers.len() + failed.len(),
            quorum: cluster.quorum(),
            failed,
            voters: answers.iter().filter(|it| it.votes).count(),
            leader: leader
                .map(|it| Leader { node: it.node, hole: it.holes.first().map(|(from, _)| *from) }),
            lacks_addresses: founders.is_some_and(|all| all.0.len() > cluster.nodes.len()),
            slow_name: slow.map(|it| it.member.address.clone()),
            lost_slots: admin::blocking_loss(reports).map(|(_, alert)| alert.message.clone()),
        }
    }

    pub(crate) fn has_majority(&self) -> bool {
        self.members - self.failed.len() >= self.quorum
    }

    /// Returns the refusal that keeps this client from a majority, if any.
    pub(crate) fn obstacle(&self) -> Option<&LinkError> {
        if self.has_majority() {
            return None;
        }
        obstacle(self.failed.iter().map(|(_, error)| error))
    }

    /// Returns sentences with the cause and the remedy.
    pub(crate) fn advice(&self) -> String {
        let Diagnosis { members, quorum, .. } = *self;
        let answering = members - self.failed.len();
        // A part of the members shows neither that a majority is missing, nor that nobody leads.
        if self.lacks_addresses && (self.leader.is_none() || !self.has_majority()) {
            return format!(
                "The cluster has more members than the {members} that you specified; {LIST_ALL}"
            );
        }
        if !self.has_majority() {
            return self.advice_without_majority();
        }
        let cause = match self.leader {
            // Members keep winning elections meanwhile, so a leader says nothing about the cause.
            _ if let Some(lost_slots) = &self.lost_slots => lost_slots.clone(),
            Some(Leader { node: NodeId(node), hole: Some(slot) }) => format!(
                "node {node} left slot {slot} empty. This gap in the log blocks later entries \
                 until the next election"
            ),
            Some(Leader { node: NodeId(node), hole: None }) => match &self.slow_name {
                Some(address) => {
                    format!("connecting to {address} was delayed because {SLOW_LOOKUP}")
                }
                None => format!("the leader (node {node}) is slow or was just elected"),
            },
            None if self.voters < quorum => format!(
                "only {} of them can vote. New nodes must first reach all other members, and \
                 nodes that lost their data must first catch up. Each node logs what it is \
                 waiting for",
                self.voters
            ),
            None => match obstacle(self.failed.iter().map(|(_, error)| error)) {
                // The leader may be the member that this client cannot ask.
                Some(error) if !error.is_other_cluster() => {
                    format!("none of them is the leader. {error}")
                }
                _ => "none of them is the leader. Either an election is in progress, or the \
                      nodes cannot reach each other"
                    .to_owned(),
            },
        };
        format!("{answering} of {members} nodes are reachable, but {cause}")
    }

    fn advice_without_majority(&self) -> String {
        let silent = self.nodes_with(LinkError::is_silence);
        let emptied = self.nodes_with(LinkError::is_empty_store);
        if silent.len() == self.members {
            let start = "No node is responding; start the nodes, or check their addresses";
            return format!("{start}. {LOST_MAJORITY}");
        }
        let mut sentences = Vec::new();
        sentences.extend(describe_nodes(&emptied, "has an empty store", "have empty stores"));
        sentences.extend(describe_nodes(
            &silent,
            "is not responding; start it",
            "are not responding; start them",
        ));
        sentences.push(self.obstacle().map_or(LOST_MAJORITY.to_owned(), ToString::to_string));
        sentences.join(". ")
    }

    fn nodes_with(&self, has_error: fn(&LinkError) -> bool) -> Vec<NodeId> {
        let failed = self.failed.iter().filter(|(_, error)| has_error(error));
        failed.map(|(node, _)| *node).collect()
    }
}

/// Returns a sentence such as `Nodes 1 and 2 have empty stores`, or `None` if there are no nodes.
fn describe_nodes(nodes: &[NodeId], singular: &str, plural: &str) -> Option<String> {
    match nodes {
        [] => None,
        [NodeId(node)] => Some(format!("Node {node} {singular}")),
        _ => Some(format!("Nodes {} {plural}", NodeId::list(nodes))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::link::EMPTY_STORE;
    use crate::wire::reason::Reason;

    /// Each letter is a member: it is `d`own, has an `e`mpty store, `r`efuses the client, has a
    /// `t`win at its address, or answers.
    fn advice(members: &str, leader: Option<Leader>) -> String {
        let address = || "a:1".to_owned();
        let error = |letter| match letter {
            'd' => Some(LinkError::Unreachable(address(), "no route".to_owned())),
            'e' => Some(LinkError::Unreachable(address(), EMPTY_STORE.to_owned())),
            'r' => Some(LinkError::Refused(address(), Reason::TlsRequired.format(&[]))),
            't' => Some(LinkError::Refused(address(), Reason::OtherCluster.format(&[&"twin"]))),
            _ => None,
        };
        let failed = (0..).zip(members.chars());
        let failed = failed.filter_map(|(id, letter)| Some((NodeId(id), error(letter)?))).collect();
        Diagnosis {
            members: 3,
            quorum: 2,
            failed,
            voters: 2,
            leader,
            lacks_addresses: false,
            slow_name: None,
            lost_slots: None,
        }
        .advice()
    }

    /// Fails if disaster recovery is advised where a majority runs, or before a start of the nodes,
    /// or if an address is blamed for an outage that has another cause.
    #[test]
    fn each_cause_has_its_advice() {
        // The members, the cause, and whether the advice names a lost majority, and the twin.
        let cases = [
            ("ddd", "No node is responding; start", true, false),
            ("d.d", "Nodes 0 and 2 are not responding; start them.", true, false),
            ("ed.", "Node 0 has an empty store. Node 1 is not responding;", true, false),
            ("ee.", "Nodes 0 and 1 have empty stores. If", true, false),
            ("rdr", "requires TLS", false, false),
            ("trr", "requires TLS", false, false),
            ("td.", "Node 1 is not responding; start it.", false, true),
            (
                "t..",
                "2 of 3 nodes are reachable, but none of them is the leader. Either",
                false,
                false,
            ),
        ];
        for (members, cause, names_loss, names_twin) in cases {
            let advice = advice(members, None);
            assert!(advice.contains(cause), "{members}: {advice}");
            assert_eq!(advice.ends_with(LOST_MAJORITY), names_loss, "{members}: {advice}");
            assert_eq!(advice.contains("twin"), names_twin, "{members}: {advice}");
        }
        let hole = advice("...", Some(Leader { node: NodeId(1), hole: Some(Slot(4)) }));
        assert!(
            hole.starts_with("3 of 3 nodes are reachable, but node 1 left slot 4 empty"),
            "{hole}"
        );
    }
}
