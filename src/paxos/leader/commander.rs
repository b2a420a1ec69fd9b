//! The commander: phase 2 of one ballot (PMMC 2.2). Proposes runs of commands and counts votes.
//!
//! One commander serves all slots of its ballot, because votes are cumulative: `Accepted(from,
//! up_to)` covers everything that the ballot proposed in between. The commander uses no clock.
//!
//! Invariant: the watermark depends only on votes for this ballot, and on the decided slots before
//! the ballot's first proposal. **A watermark claims nothing else.**

use std::collections::{BTreeMap, VecDeque};

use crate::paxos::ballot::{Ballot, Incarnation, NodeId, Slot};
use crate::paxos::command::Command;
use crate::paxos::config::Limits;
use crate::paxos::message::{Accept, Accepted, Run};

/// Phase 2 of one ballot.
#[derive(Clone, Debug)]
pub(crate) struct Commander {
    ballot: Ballot,
    quorum: usize,
    /// The end of the last run of commands, which the next run must name.
    after: Slot,
    /// The next slot to propose.
    next: Slot,
    watermark: Slot,
    in_flight: VecDeque<InFlight>,
    in_flight_bytes: usize,
    /// Decided runs above a hole that fault injection left. Catch-up stops at the hole, so only the
    /// leader can retransmit these runs. A follower needs them before it can vote for later runs.
    above_holes: Vec<InFlight>,
    /// Slots left empty on purpose: separate ranges `from..to` in ascending order.
    holes: Vec<(Slot, Slot)>,
    /// The voters that decided the latest run.
    deciders: BTreeMap<NodeId, Incarnation>,
}

/// A proposed run of commands, with the stores that have voted for it.
#[derive(Clone, Debug)]
struct InFlight {
    run: Run,
    voters: BTreeMap<NodeId, Incarnation>,
}

impl Commander {
    /// Starts phase 2 at slot `first`. Every slot below `first` is already decided.
    pub(crate) fn new(ballot: Ballot, quorum: usize, first: Slot) -> Commander {
        Commander {
            ballot,
            quorum,
            after: first,
            next: first,
            watermark: first,
            in_flight: VecDeque::new(),
            in_flight_bytes: 0,
            above_holes: Vec::new(),
            holes: Vec::new(),
            deciders: BTreeMap::new(),
        }
    }

    /// The slot below which everything that this ballot proposed is decided.
    pub(crate) fn watermark(&self) -> Slot {
        self.watermark
    }

    pub(crate) fn next(&self) -> Slot {
        self.next
    }

    /// Whether everything that was proposed is decided.
    pub(crate) fn is_idle(&self) -> bool {
        self.in_flight.is_empty()
    }

    pub(crate) fn holes(&self) -> &[(Slot, Slot)] {
        &self.holes
    }

    /// The command bytes that still fit in the proposal window. `decided` is the first open slot.
    pub(crate) fn room(&self, limits: &Limits, decided: Slot) -> usize {
        let slots = self.next.since(decided);
        // R5: the window bounds what a Promise must list, and what a retransmission costs.
        if slots >= limits.window_slots || self.in_flight.len() >= limits.window_runs {
            return 0;
        }
        limits.window_bytes.saturating_sub(self.in_flight_bytes)
    }

    /// Proposes the given commands, at least one, as the next run.
    pub(crate) fn propose(&mut self, commands: Vec<Command>) -> Accept {
        assert!(!commands.is_empty(), "a run has a command");
        assert!(self.after <= self.next, "L1: a slot is proposed once");
        let run = Run { ballot: self.ballot, after: self.after, first: self.next, commands };
        self.next = run.end();
        self.after = run.end();
        self.in_flight_bytes += weight(&run);
        self.in_flight.push_back(InFlight { run: run.clone(), voters: BTreeMap::new() });
        // The watermark may lie below `run.first`: earlier runs can still lack their quorum.
        Accept { run, watermark: self.watermark }
    }

    /// Leaves the next slots empty, as if their proposals had been lost.
    pub(crate) fn skip(&mut self, count: u64) {
        let from = self.next;
        self.next = from.plus(count);
        match self.holes.last_mut() {
            // Adjacent holes merge, so that a proposal separates any two of them.
            Some((_, to)) if *to == from => *to = self.next,
            Some(_) | None if count > 0 => self.holes.push((from, self.next)),
            Some(_) | None => (),
        }
    }

    /// Counts a vote. Returns whether the watermark rose.
    pub(crate) fn on_accepted(&mut self, from: NodeId, accepted: &Accepted) -> bool {
        // Even a vote for this leader's earlier ballot may be for another command in the same slot.
        if accepted.ballot != self.ballot {
            return false;
        }
        for InFlight { run, voters } in self.above_holes.iter_mut().chain(&mut self.in_flight) {
            // An acceptor that joined the ballot after catch-up has not voted for its earlier runs.
            if accepted.from <= run.first && run.end() <= accepted.up_to {
                voters.insert(from, accepted.seal.incarnation);
            }
        }
        let before = self.watermark;
        // Only from the front: the watermark claims every run below it, so a later run with a
        // quorum waits for the earlier ones.
        while let Some(sent) = self.in_flight.pop_front_if(|sent| sent.voters.len() >= self.quorum)
        {
            self.watermark = sent.run.end();
            // Decided commands above a hole still count against the window: a Promise lists them.
            if self.holes.is_empty() {
                self.in_flight_bytes -= weight(&sent.run);
                self.deciders = sent.voters;
            } else {
                self.above_holes.push(sent);
            }
        }
        assert!((before..=self.after).contains(&self.watermark), "the watermark follows proposals");
        let is_drained = self.is_idle() && self.holes.is_empty();
        assert!(!is_drained || self.in_flight_bytes == 0, "decided runs free the window");
        self.watermark > before
    }

    /// Drops the votes of a node's older stores, because a newer store is known.
    pub(crate) fn drop_replaced(&mut self, node: NodeId, older_than: Incarnation) {
        for InFlight { voters, .. } in self.above_holes.iter_mut().chain(&mut self.in_flight) {
            // The new store may have recovered without this vote, so no later phase 1 need find it.
            voters.retain(|from, incarnation| *from != node || *incarnation >= older_than);
        }
    }

    /// The runs that a node has not voted for and cannot get by catch-up.
    pub(crate) fn missing(&self, node: NodeId) -> impl Iterator<Item = Accept> {
        let sent = self.above_holes.iter().chain(&self.in_flight);
        let missing = sent.filter(move |sent| !sent.voters.contains_key(&node));
        missing.map(|sent| Accept { run: sent.run.clone(), watermark: self.watermark })
    }

    /// The size of the commands in [`Commander::missing`], in bytes.
    pub(crate) fn missing_bytes(&self, node: NodeId) -> usize {
        let sent = self.above_holes.iter().chain(&self.in_flight);
        sent.filter(|sent| !sent.voters.contains_key(&node)).map(|sent| weight(&sent.run)).sum()
    }

    /// Whether this node's vote was among those that decided the latest run.
    pub(crate) fn has_decided_last(&self, node: NodeId) -> bool {
        self.deciders.contains_key(&node)
    }

    /// The commander's part of the model checker's fingerprint.
    #[cfg(feature = "sim")]
    pub(crate) fn search_key(&self) -> String {
        format!("{:?}", Commander { deciders: BTreeMap::new(), ..self.clone() })
    }

    /// Whether a slot above an intentionally empty slot is decided.
    pub(crate) fn has_decided_above_a_hole(&self) -> bool {
        self.holes.first().is_some_and(|(_, to)| self.watermark > *to)
    }
}

fn weight(run: &Run) -> usize {
    run.commands.iter().map(Command::weight).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::message::Seal;

    fn accepted(round: u64, from: u64, up_to: u64) -> Accepted {
        Accepted {
            ballot: Ballot { round, node: NodeId(0), incarnation: Incarnation(1) },
            from: Slot(from),
            up_to: Slot(up_to),
            pledges: 1,
            seal: Seal { incarnation: Incarnation(1), known: vec![] },
        }
    }

    fn commander() -> Commander {
        let ballot = Ballot { round: 3, node: NodeId(0), incarnation: Incarnation(1) };
        Commander::new(ballot, 2, Slot(5))
    }

    #[test]
    fn a_quorum_of_votes_for_this_ballot_decides() {
        let mut commander = commander();
        let accept = commander.propose(vec![Command::Noop; 2]);
        assert_eq!((accept.run.after, accept.run.first), (Slot(5), Slot(5)));
        assert!(!commander.on_accepted(NodeId(0), &accepted(3, 5, 7)));
        assert!(!commander.on_accepted(NodeId(0), &accepted(3, 5, 7)), "one node, one vote");
        assert!(!commander.on_accepted(NodeId(1), &accepted(2, 5, 7)), "an earlier ballot");
        assert_eq!(commander.watermark(), Slot(5));
        assert!(commander.on_accepted(NodeId(2), &accepted(3, 5, 7)));
        assert_eq!(commander.watermark(), Slot(7));
    }

    #[test]
    fn a_chain_that_began_later_does_not_vote_for_what_lies_before() {
        let mut commander = commander();
        commander.propose(vec![Command::Noop]);
        let second = commander.propose(vec![Command::Noop]);
        assert_eq!(second.run.after, Slot(6));
        commander.on_accepted(NodeId(0), &accepted(3, 5, 7));
        assert!(!commander.on_accepted(NodeId(1), &accepted(3, 6, 7)));
        assert_eq!(commander.missing(NodeId(1)).count(), 1);
        assert!(commander.on_accepted(NodeId(2), &accepted(3, 5, 6)));
        assert_eq!(commander.watermark(), Slot(7), "and then the second has its quorum, too");
    }

    #[test]
    fn skipped_slots_stay_out_of_the_runs() {
        let mut commander = commander();
        commander.propose(vec![Command::Noop]);
        commander.skip(3);
        let after = commander.propose(vec![Command::Noop]);
        assert_eq!((after.run.after, after.run.first), (Slot(6), Slot(9)));
        assert_eq!(commander.holes(), [(Slot(6), Slot(9))]);
        commander.on_accepted(NodeId(0), &accepted(3, 5, 6));
        commander.on_accepted(NodeId(1), &accepted(3, 5, 6));
        assert!(!commander.has_decided_above_a_hole());
        commander.on_accepted(NodeId(0), &accepted(3, 5, 10));
        commander.on_accepted(NodeId(1), &accepted(3, 5, 10));
        assert!(commander.has_decided_above_a_hole());
    }

    #[test]
    fn holes_side_by_side_are_one() {
        let mut commander = commander();
        commander.skip(0);
        commander.skip(1);
        commander.skip(2);
        commander.propose(vec![Command::Noop]);
        commander.skip(1);
        assert_eq!(commander.holes(), [(Slot(5), Slot(8)), (Slot(9), Slot(10))]);
    }

    /// Fails if the commander drops commands above an empty slot as soon as a quorum has them.
    #[test]
    fn runs_decided_above_a_hole_are_retransmitted() {
        let mut commander = commander();
        commander.propose(vec![Command::Noop]);
        for node in [0, 1] {
            commander.on_accepted(NodeId(node), &accepted(3, 5, 6));
        }
        assert_eq!(commander.missing(NodeId(2)).count(), 0, "learner sync gives it");
        commander.skip(1);
        let above = commander.propose(vec![Command::Noop]);
        for node in [0, 1] {
            commander.on_accepted(NodeId(node), &accepted(3, 5, 8));
        }
        assert_eq!(commander.watermark(), Slot(8));
        let missing: Vec<Accept> = commander.missing(NodeId(2)).collect();
        assert_eq!(missing, [Accept { watermark: Slot(8), ..above }]);
        commander.on_accepted(NodeId(2), &accepted(3, 6, 8));
        assert_eq!(commander.missing(NodeId(2)).count(), 0);
    }

    #[test]
    fn votes_of_a_replaced_store_are_dropped() {
        let mut commander = commander();
        commander.propose(vec![Command::Noop]);
        commander.on_accepted(NodeId(1), &accepted(3, 5, 6));
        commander.drop_replaced(NodeId(1), Incarnation(2));
        assert!(!commander.on_accepted(NodeId(0), &accepted(3, 5, 6)));
    }
}
