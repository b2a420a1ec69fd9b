//! The one-sentence summary of the cluster's state, shown above the live view.

use std::collections::BTreeSet;

use crate::apps::demo::harness::names;
use crate::apps::web::live::NodeState;
use crate::paxos::NodeId;

/// Returns the summary, and whether the cluster lacks a quorum. The `wiped` nodes do not vote,
/// so they do not count as up.
pub(super) fn of(
    nodes: &[NodeState],
    wiped: &BTreeSet<NodeId>,
    leader: Option<NodeId>,
) -> (String, bool) {
    let (all, majority) = (nodes.len(), nodes.len() / 2 + 1);
    let processes = || (0..).map(NodeId).zip(nodes).filter(|(_, it)| it.is_up && !it.is_paused);
    let (waiting, voters): (Vec<_>, Vec<_>) = processes().partition(|(id, _)| wiped.contains(id));
    let running = voters.len();
    let is_bad = voters.iter().filter(|(_, it)| !it.is_cut).count() < majority;
    let is_there = |leader: &NodeId| {
        nodes.get(usize::from(leader.0)).is_some_and(|node| !node.is_paused && !node.is_cut)
    };
    let mut up = format!("{running} of {all} nodes {} up", are(running));
    if !waiting.is_empty() {
        let waiting: Vec<NodeId> = waiting.iter().map(|(id, _)| *id).collect();
        up += &format!("; wiped {} {} waiting to recover", names(&waiting), are(waiting.len()));
    }
    let summary = match leader.filter(is_there) {
        _ if all - wiped.len() < majority => format!(
            "{} of {all} disks are wiped, so decided messages may be lost. Writes are blocked \
             permanently; restart the demo.",
            wiped.len()
        ),
        _ if running < majority => {
            format!("{up}. Writes are blocked until {majority} nodes are up.")
        }
        _ if is_bad => "Too few nodes can reach each other, so writes are blocked.".to_owned(),
        Some(leader) => format!("Node {} is the leader. {up}.", leader.0),
        None => format!("There is no leader yet. {up}."),
    };
    (summary, is_bad)
}

fn are(count: usize) -> &'static str {
    if count == 1 { "is" } else { "are" }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if a paused or unreachable node counts for the majority, or as the leader.
    #[test]
    fn only_nodes_that_run_and_are_connected_decide() {
        let up = NodeState { is_up: true, ..NodeState::default() };
        let paused = NodeState { is_paused: true, ..up };
        let cut = NodeState { is_cut: true, ..up };
        let leader = Some(NodeId(0));
        let cases = [
            ([up; 3], "Node 0 is the leader. 3 of 3 nodes are up.", false),
            ([cut, up, up], "There is no leader yet. 3 of 3 nodes are up.", false),
            ([paused, up, up], "There is no leader yet. 2 of 3 nodes are up.", false),
            ([up, cut, cut], "Too few nodes can reach each other, so writes are blocked.", true),
            (
                [up, paused, NodeState::default()],
                "1 of 3 nodes is up. Writes are blocked until 2 nodes are up.",
                true,
            ),
        ];
        for (nodes, summary, is_bad) in cases {
            assert_eq!(of(&nodes, &BTreeSet::new(), leader), (summary.to_owned(), is_bad));
        }
    }

    /// Fails if a wiped node counts for the majority, or as up.
    #[test]
    fn wiped_nodes_do_not_decide() {
        let up = NodeState { is_up: true, ..NodeState::default() };
        let cases = [
            ([up; 3], &[2][..], "Node 0 is the leader. 2 of 3 nodes are up; wiped node 2", false),
            ([up, NodeState::default(), up], &[2], "1 of 3 nodes is up; wiped node 2 is", true),
            ([up; 3], &[1, 2], "2 of 3 disks are wiped", true),
        ];
        for (nodes, wiped, summary, is_bad) in cases {
            let found = of(&nodes, &wiped.iter().copied().map(NodeId).collect(), Some(NodeId(0)));
            assert!(found.0.starts_with(summary) && found.1 == is_bad, "{found:?}");
        }
    }
}
