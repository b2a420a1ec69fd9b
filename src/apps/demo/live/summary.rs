//! The one-sentence summary of the cluster's state, shown above the live view.

use std::collections::BTreeSet;

use crate::apps::web::live::NodeState;
use crate::paxos::NodeId;

/// Returns the summary, and whether the cluster lacks a quorum. The `wiped` nodes do not vote.
pub(super) fn of(
    nodes: &[NodeState],
    wiped: &BTreeSet<NodeId>,
    leader: Option<NodeId>,
) -> (String, bool) {
    let (all, majority) = (nodes.len(), nodes.len() / 2 + 1);
    let runs = |node: &&NodeState| node.is_up && !node.is_paused;
    let running = nodes.iter().filter(runs).count();
    let connected = || (0..).map(NodeId).zip(nodes).filter(|(_, it)| runs(it) && !it.is_cut);
    let is_bad = connected().filter(|(id, _)| !wiped.contains(id)).count() < majority;
    let is_there = |leader: &NodeId| {
        nodes.get(usize::from(leader.0)).is_some_and(|node| !node.is_paused && !node.is_cut)
    };
    let summary = match leader.filter(is_there) {
        _ if all - wiped.len() < majority => format!(
            "{} of {all} disks are wiped, so decided lines may be lost. Nothing can be decided any \
             more: start the demonstration again.",
            wiped.len()
        ),
        _ if running < majority => {
            let run = if running == 1 { "runs" } else { "run" };
            let until = format!("Nothing can be decided until {majority} run.");
            format!("{running} of {all} nodes {run}. {until}")
        }
        _ if is_bad && connected().count() >= majority => format!(
            "{running} of {all} nodes run, but a wiped node cannot vote yet. Nothing can be \
             decided until {majority} nodes with their disks are connected."
        ),
        _ if is_bad => "No majority of the nodes is connected. Nothing can be decided.".to_owned(),
        Some(leader) => format!("Node {} leads. {running} of {all} nodes run.", leader.0),
        None => format!("Nobody leads yet. {running} of {all} nodes run."),
    };
    (summary, is_bad)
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
            ([up; 3], "Node 0 leads. 3 of 3 nodes run.", false),
            ([cut, up, up], "Nobody leads yet. 3 of 3 nodes run.", false),
            ([paused, up, up], "Nobody leads yet. 2 of 3 nodes run.", false),
            (
                [up, cut, cut],
                "No majority of the nodes is connected. Nothing can be decided.",
                true,
            ),
            (
                [up, paused, NodeState::default()],
                "1 of 3 nodes runs. Nothing can be decided until 2 run.",
                true,
            ),
        ];
        for (nodes, summary, is_bad) in cases {
            assert_eq!(of(&nodes, &BTreeSet::new(), leader), (summary.to_owned(), is_bad));
        }
    }

    /// Fails if a wiped node counts for the majority.
    #[test]
    fn wiped_nodes_do_not_decide() {
        let up = NodeState { is_up: true, ..NodeState::default() };
        let cases = [
            ([up; 3], &[2][..], "Node 0 leads.", false),
            ([up, NodeState::default(), up], &[2], "2 of 3 nodes run, but a wiped node", true),
            ([up; 3], &[1, 2], "2 of 3 disks are wiped", true),
        ];
        for (nodes, wiped, summary, is_bad) in cases {
            let found = of(&nodes, &wiped.iter().copied().map(NodeId).collect(), Some(NodeId(0)));
            assert!(found.0.starts_with(summary) && found.1 == is_bad, "{found:?}");
        }
    }
}
