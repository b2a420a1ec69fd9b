//! The scout: collects the promises of phase 1 and determines what to propose (PMMC 2.2).
//!
//! A scout uses no clock. A scout adopts only the pvalues of the *highest* ballot in which any
//! member of its quorum has voted.
//!
//! Proof that this ballot is enough: let a command be decided in slot s, at or above the highest
//! decided mark of the quorum. A member of the quorum accepted the command (A5). Every higher
//! ballot adopted the command in its first run (P2c, by induction). An acceptor that voted in a
//! higher ballot holds that ballot's first run, or has a decided mark above the run (see
//! `acceptor`). A command that appears only in an older ballot was therefore never decided. The
//! scout drops such a command, because its client has sent the request again, and no request may be
//! decided twice.

use std::collections::BTreeMap;

use crate::paxos::ballot::{Ballot, Incarnation, NodeId, Slot};
use crate::paxos::command::Command;
use crate::paxos::message::{PValue, Promise};

/// A running phase 1 of one ballot.
#[derive(Clone, Debug)]
pub(crate) struct Scout {
    pub(crate) ballot: Ballot,
    quorum: usize,
    /// The slot up to which empty slots are filled, even if nothing is accepted above them.
    fill_to: Slot,
    promises: BTreeMap<NodeId, Promise>,
}

/// The result of phase 1.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Adopted {
    /// The highest decided mark of the quorum: every slot below is decided.
    pub(crate) mark: Slot,
    /// The commands to propose from `mark` on, with no-ops in empty slots. May be empty.
    pub(crate) commands: Vec<Command>,
}

impl Adopted {
    /// Drops the commands after a reconfiguration, because the new members decide those slots.
    pub(crate) fn up_to_change(mut self) -> Adopted {
        let closing = self.commands.iter().position(|command| command.members().is_some());
        self.commands.truncate(closing.map_or(self.commands.len(), |closing| closing + 1));
        self
    }

    /// The slot after the last command.
    pub(crate) fn end(&self) -> Slot {
        self.mark.plus(self.commands.len() as u64)
    }

    /// The slots that get a no-op.
    pub(crate) fn noops(&self) -> Vec<Slot> {
        let slots = (self.mark.0..).zip(&self.commands);
        slots.filter(|(_, command)| **command == Command::Noop).map(|(at, _)| Slot(at)).collect()
    }

    /// Whether the last command is a reconfiguration, which ends the proposals of this ballot.
    pub(crate) fn closes(&self) -> bool {
        self.commands.last().is_some_and(|command| command.members().is_some())
    }
}

impl Scout {
    pub(crate) fn new(ballot: Ballot, quorum: usize, fill_to: Slot) -> Scout {
        Scout { ballot, quorum, fill_to, promises: BTreeMap::new() }
    }

    /// Counts a promise for this ballot, and returns whether a quorum has promised. The quorum must
    /// include the candidate, so that a re-elected leader finds its own earlier proposals.
    pub(crate) fn on_promise(&mut self, from: NodeId, promise: Promise) -> bool {
        // A promise to an earlier campaign omits the votes that its sender has cast since.
        if promise.ballot != self.ballot {
            return false;
        }
        // A repeated promise counts once. Any quorum shares a member with each quorum that decided.
        self.promises.entry(from).or_insert(promise);
        self.promises.len() >= self.quorum && self.promises.contains_key(&self.ballot.node)
    }

    /// The members that have promised, each with its store.
    pub(crate) fn voters(&self) -> Vec<(NodeId, Incarnation)> {
        self.promises.iter().map(|(node, promise)| (*node, promise.seal.incarnation)).collect()
    }

    pub(crate) fn has_promise_of(&self, node: NodeId) -> bool {
        self.promises.contains_key(&node)
    }

    /// Drops the promises of a node's older stores, because a newer store is known.
    pub(crate) fn drop_replaced(&mut self, node: NodeId, older_than: Incarnation) {
        self.promises
            .retain(|from, promise| *from != node || promise.seal.incarnation >= older_than);
    }

    /// The member of the quorum with the highest decided mark, together with this mark.
    pub(crate) fn highest_mark(&self) -> (NodeId, Slot) {
        let marks = self.promises.iter().map(|(node, promise)| (*node, promise.mark));
        marks.max_by_key(|(_, mark)| *mark).expect("asked once a quorum has promised")
    }

    /// Whether no other node can have decided anything since the candidate last led. Another
    /// leader's decision would appear as a vote in that leader's ballot.
    pub(crate) fn saw_no_other_leader(&self) -> bool {
        self.highest_accepted_in().is_none_or(|ballot| ballot.node == self.ballot.node)
    }

    fn highest_accepted_in(&self) -> Option<Ballot> {
        self.promises.values().filter_map(|promise| promise.accepted_in).max()
    }

    /// Returns the commands that the new leader must propose again, given the quorum's promises.
    pub(crate) fn adopt(self) -> Adopted {
        // The highest mark, because its owner lists no votes below it. A decided slot there could
        // look empty, and would get a no-op.
        let (_, mark) = self.highest_mark();
        // This ballot holds every command that may be decided: see the proof above.
        let highest = self.highest_accepted_in();
        let listed = self.promises.into_values().flat_map(|promise| promise.accepted);
        let wanted = |pvalue: &PValue| Some(pvalue.ballot) == highest && pvalue.slot >= mark;
        let mut adopted: BTreeMap<Slot, Command> =
            listed.filter(wanted).map(|pvalue| (pvalue.slot, pvalue.command)).collect();
        let top = adopted.last_key_value().map_or(mark, |(slot, _)| slot.next());
        // Holes that the candidate left in its last ballot may lie above every listed vote.
        let end = top.max(self.fill_to);
        // An empty slot gets a no-op: a client's command there would overtake an earlier one.
        let fill = |slot| adopted.remove(&Slot(slot)).unwrap_or(Command::Noop);
        Adopted { mark, commands: (mark.0..end.0).map(fill).collect() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::command::Request;
    use crate::paxos::message::Seal;

    fn ballot(round: u64) -> Ballot {
        Ballot { round, node: NodeId(0), incarnation: Incarnation(1) }
    }

    fn command(name: &'static str) -> Command {
        Command::Request(Request::sample(0, 1, name))
    }

    type Listed = &'static [(u64, u64, &'static str)];

    /// Returns the result of a scout for promises given as (mark, [(ballot, slot, command)]).
    fn adopt(fill_to: u64, promises: &[(u64, Listed)]) -> (u64, Vec<Command>) {
        let mut scout = Scout::new(ballot(9), promises.len(), Slot(fill_to));
        for (node, (mark, listed)) in promises.iter().enumerate() {
            let pvalue = |(round, slot, name): &(u64, u64, &'static str)| PValue {
                ballot: ballot(*round),
                slot: Slot(*slot),
                command: command(name),
            };
            let promise = Promise {
                ballot: ballot(9),
                mark: Slot(*mark),
                accepted_in: listed.iter().map(|(round, _, _)| ballot(*round)).max(),
                accepted: listed.iter().map(pvalue).collect(),
                pledges: 1,
                seal: Seal { incarnation: Incarnation(1), known: vec![] },
            };
            let complete = scout.on_promise(NodeId(node as u16), promise);
            assert_eq!(complete, node + 1 == promises.len());
        }
        let adopted = scout.adopt();
        (adopted.mark.0, adopted.commands)
    }

    #[test]
    fn nothing_accepted_nothing_adopted() {
        assert_eq!(adopt(0, &[(3, &[]), (5, &[])]), (5, vec![]));
    }

    #[test]
    fn the_highest_ballot_of_a_slot_wins() {
        let found = adopt(0, &[(0, &[(1, 0, "old")]), (0, &[(2, 0, "new")])]);
        assert_eq!(found, (0, vec![command("new")]));
    }

    #[test]
    fn below_the_highest_mark_nothing_is_proposed() {
        let found = adopt(0, &[(0, &[(1, 0, "a"), (1, 1, "b")]), (1, &[(1, 1, "b")])]);
        assert_eq!(found, (1, vec![command("b")]));
    }

    #[test]
    fn a_hole_is_filled_with_a_noop() {
        let found = adopt(0, &[(0, &[(1, 0, "a"), (1, 2, "c")]), (0, &[])]);
        assert_eq!(found, (0, vec![command("a"), Command::Noop, command("c")]));
        assert_eq!(adopt(2, &[(0, &[]), (0, &[])]), (0, vec![Command::Noop, Command::Noop]));
    }

    #[test]
    fn from_the_first_slot_of_the_highest_ballot_on_older_ones_are_ignored() {
        let found = adopt(0, &[(0, &[(1, 0, "a"), (1, 1, "b")]), (0, &[(2, 0, "b")])]);
        assert_eq!(found, (0, vec![command("b")]), "b must not be decided twice");
    }

    #[test]
    fn a_decided_command_is_not_adopted_again_from_an_older_ballot() {
        let found = adopt(0, &[(0, &[(1, 0, "a"), (1, 1, "b")]), (1, &[(2, 0, "b")])]);
        assert_eq!(found, (1, vec![]), "b stands in slot 0, and not again in slot 1");
    }

    #[test]
    fn a_promise_for_another_ballot_does_not_count() {
        let mut scout = Scout::new(ballot(9), 1, Slot(0));
        let seal = Seal { incarnation: Incarnation(1), known: vec![] };
        let promise = Promise {
            ballot: ballot(8),
            mark: Slot(0),
            accepted_in: None,
            accepted: vec![],
            pledges: 1,
            seal,
        };
        assert!(!scout.on_promise(NodeId(0), promise));
    }
}
