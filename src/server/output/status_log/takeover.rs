//! The log lines of a new leader: the ballot that it won, and what phase 1 found.

use super::LOG_TARGET;
use crate::client::View;
use crate::paxos::{Config, Slot, Takeover};

/// The maximum number of slot ranges in one line.
const RANGES_MAX: usize = 10;

pub(super) fn log(takeover: &Takeover, config: &Config) {
    let ballot = takeover.ballot;
    let name = View::known(ballot, config);
    tracing::info!(
        target: LOG_TARGET,
        view = name.number,
        %ballot,
        first = takeover.first.0,
        adopted = takeover.end.since(takeover.first),
        filled = takeover.noops.len(),
        "this node became the leader in view {name}: it won ballot {ballot} with {}",
        promises(takeover)
    );
    for line in findings(takeover) {
        tracing::info!(target: LOG_TARGET, "{line}");
    }
}

fn promises(takeover: &Takeover) -> String {
    let nodes: Vec<String> = takeover.promised_by.iter().map(|node| node.0.to_string()).collect();
    match &nodes[..] {
        [_] => "a quorum of one (this node)".to_owned(),
        _ => format!("promises from nodes {}", nodes.join(", ")),
    }
}

fn findings(takeover: &Takeover) -> Vec<String> {
    let kept = takeover.kept();
    let mut lines = Vec::new();
    if !kept.is_empty() {
        lines.push(format!(
            "the new leader took over {}: re-proposing the commands accepted before the election",
            slots(&kept)
        ));
    }
    if !takeover.noops.is_empty() {
        lines.push(format!(
            "the new leader filled {} with a no-op: the quorum reported no command to recover",
            slots(&takeover.noops)
        ));
    }
    if lines.is_empty() {
        lines.push(format!(
            "the new leader found no undecided slots to take over; the first free slot is {}",
            takeover.end
        ));
    }
    lines
}

/// Returns `slot 1` or `slots 1, 3 to 5`, for slots in ascending order.
fn slots(slots: &[Slot]) -> String {
    let range = |range: &[Slot]| match range {
        [first, .., last] => format!("{first} to {last}"),
        _ => range[0].to_string(),
    };
    let mut ranges: Vec<String> = slots.chunk_by(|a, b| a.next() == *b).map(range).collect();
    if ranges.len() > RANGES_MAX {
        ranges.truncate(RANGES_MAX);
        ranges.push(format!("and more ({} in total)", slots.len()));
    }
    format!("slot{} {}", if slots.len() == 1 { "" } else { "s" }, ranges.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::NodeId;
    use crate::paxos::testing::ballot;

    /// Fails if a no-op counts as taken over, or if a line grows with the number of slots.
    #[test]
    fn a_new_leader_names_its_promises_and_slots() {
        let takeover = |end: u64, noops: Vec<u64>| Takeover {
            ballot: ballot(0, 1),
            promised_by: vec![NodeId(1), NodeId(2)],
            first: Slot(1),
            end: Slot(end),
            noops: noops.into_iter().map(Slot).collect(),
        };
        let mixed = takeover(6, vec![2]);
        assert_eq!(promises(&mixed), "promises from nodes 1, 2");
        let lines = findings(&mixed);
        assert!(lines[0].contains("took over slots 1, 3 to 5: "), "{lines:?}");
        assert!(lines[1].contains("filled slot 2 with a no-op"), "{lines:?}");
        assert!(findings(&takeover(1, Vec::new()))[0].ends_with("first free slot is 1"));
        let lines = findings(&takeover(4001, (1..4001).step_by(2).collect()));
        assert!(lines[1].contains("17, 19, and more (2000 in total) with"), "{lines:?}");
    }
}
