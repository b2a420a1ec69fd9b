//! Finds the new primary from the replicas' status, and checks its timing against the ring order.
//!
//! The replica d places after the dead primary waits d-1 timer steps before it asks for votes, so
//! the nearest live replica asks first. A stalled replica may miss its turn. The check therefore
//! requires only that no replica leads *before* its wait is over.

use std::time::Duration;

use crate::paxos::{NodeId, Timing};
use crate::wire::client::NodeStatus;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct View {
    pub(super) number: u64,
    pub(super) primary: NodeId,
}

/// Returns the view that all queried replicas are in. Returns `None` if their views differ, or if a
/// replica does not follow the view's primary.
pub(super) fn agreed(answers: &[Option<NodeStatus>]) -> Option<View> {
    let mut views = answers.iter().map(|answer| {
        let answer = answer.as_ref()?;
        let ballot = answer.ballot.filter(|ballot| answer.leader == Some(ballot.node))?;
        Some(View { number: ballot.view(answer.members), primary: ballot.node })
    });
    let first = views.next()??;
    views.all(|view| view == Some(first)).then_some(first)
}

/// Returns the minimum time from the death of `primary` until `next` may lead.
pub(super) fn turn(primary: NodeId, next: NodeId, members: u16, election: Duration) -> Duration {
    let places = u64::from((next.0 + members - primary.0 - 1) % members);
    Duration::from_millis(Timing::from_election(election.as_millis() as u64).step_ticks * places)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::{Ballot, Incarnation, Slot};

    fn status(node: u16, round: u64, primary: u16, leader: Option<u16>) -> Option<NodeStatus> {
        let ballot = Ballot { round, node: NodeId(primary), incarnation: Incarnation(1) };
        Some(NodeStatus { ballot: Some(ballot), ..NodeStatus::idle(node, 5, leader, Slot(0)) })
    }

    #[test]
    fn a_view_is_agreed_when_all_follow_its_primary() {
        let [first, second] = [status(1, 1, 2, Some(2)), status(2, 1, 2, Some(2))];
        let view = View { number: 7, primary: NodeId(2) };
        assert_eq!(agreed(&[first.clone(), second.clone()]), Some(view));
        for odd in [None, status(3, 1, 2, None), status(3, 2, 2, Some(2)), status(3, 0, 1, Some(1))]
        {
            assert_eq!(agreed(&[first.clone(), odd.clone(), second.clone()]), None, "{odd:?}");
        }
        assert_eq!(agreed(&[]), None);
    }

    #[test]
    fn turns_follow_the_ring() {
        let turns = |primary| -> Vec<u64> {
            let turn = |next| turn(NodeId(primary), NodeId(next), 5, Duration::from_secs(4));
            (0..5).map(|next| turn(next).as_secs()).collect()
        };
        assert_eq!(turns(0), [4, 0, 1, 2, 3]);
        assert_eq!(turns(3), [1, 2, 3, 4, 0]);
    }
}
