//! Every vote that was ever cast, by nodes that run or have crashed.
//!
//! The invariants A4, A5 and L2 of *Paxos Made Moderately Complex* concern *all* votes, but a disk
//! holds only the latest vote for each slot. This module therefore records every vote. A command is
//! decided once a quorum has accepted it in one ballot, even if no node ever learns that. All later
//! states of the disks are checked against these decisions.
//!
//! A member may vote from several successive stores. The vote of a replaced store never forms a
//! quorum with a voter that already knew the replacement: see `paxos::stores`.

use std::collections::BTreeMap;

use super::membership::Membership;
use crate::paxos::invariants::{Verdict, hold};
use crate::paxos::{Ballot, Command, Incarnation, NodeId, Run, Slot};

/// A store of a member.
pub(crate) type Store = (NodeId, Incarnation);

/// The newest store of each other member that a store knows.
type KnownStores = BTreeMap<NodeId, Incarnation>;

/// All votes, and the decisions that follow from them.
#[derive(Debug)]
pub(crate) struct Votes {
    tables: BTreeMap<Store, KnownStores>,
    cast: BTreeMap<(Slot, Ballot), BallotVotes>,
    /// For each decided slot: the lowest ballot that decided it, and the command.
    decided: BTreeMap<Slot, (Ballot, Command)>,
}

/// The votes of one ballot for one slot.
#[derive(Debug)]
struct BallotVotes {
    command: Command,
    /// The stores that voted, each with the stores of other members that it knew at the time.
    votes: Vec<(Store, KnownStores)>,
}

impl Votes {
    pub(crate) fn new() -> Votes {
        Votes { tables: BTreeMap::new(), cast: BTreeMap::new(), decided: BTreeMap::new() }
    }

    /// Records that `store` has learnt of a store of another member.
    pub(crate) fn met(&mut self, store: Store, node: NodeId, incarnation: Incarnation) {
        let known = self.tables.entry(store).or_default().entry(node).or_insert(incarnation);
        *known = incarnation.max(*known);
    }

    /// Records that a store has this run on its disk.
    ///
    /// # Errors
    ///
    /// Fails in these cases:
    /// - A4: the ballot already has another command for one of the slots.
    /// - A5: a decided command differs from the command of a later ballot.
    /// - The voter, or a slot that the vote decides, is outside the ballot's configuration.
    pub(crate) fn accepted(&mut self, membership: &Membership, store: Store, run: &Run) -> Verdict {
        let ballot = run.ballot;
        let is_voter = membership.voters(ballot.configuration()).contains(&store.0);
        hold(is_voter, "members", || {
            format!("{} voted in ballot {ballot} but is not a voting member", store.0)
        })?;
        let quorum = membership.quorum(ballot.configuration());
        for (slot, command) in run.iter() {
            self.check_consistent("A5", ballot, slot, command)?;
            let cast = self.cast.entry((slot, ballot));
            let cast =
                cast.or_insert_with(|| BallotVotes { command: command.clone(), votes: Vec::new() });
            let first = &cast.command;
            let detail = || {
                format!(
                    "ballot {ballot} proposed two commands, `{first}` and `{command}`, in slot \
                     {slot}"
                )
            };
            hold(first == command, "A4", detail)?;
            if cast.votes.iter().any(|(voter, _)| *voter == store) {
                continue;
            }
            let table = self.tables.get(&store).cloned().unwrap_or_default();
            cast.votes.push((store, table));
            if is_quorum(&cast.votes, quorum) {
                self.decide(ballot, slot, command)?;
                self.check_configuration(membership, slot)?;
            }
        }
        Ok(())
    }

    /// Checks L2: a leader proposes nothing that contradicts a decision of an earlier ballot.
    pub(crate) fn proposed(&self, run: &Run) -> Verdict {
        run.iter()
            .try_for_each(|(slot, command)| self.check_consistent("L2", run.ballot, slot, command))
    }

    /// Checks R1: a quorum accepted each command in one ballot before any replica decides it.
    pub(crate) fn rests_on_a_quorum(&self, slot: Slot, command: &Command) -> Verdict {
        let decided = self.decided.get(&slot).map(|(_, decided)| decided);
        let detail = || {
            let instead =
                decided.map_or(String::new(), |it| format!(" (a quorum accepted `{it}`)"));
            format!(
                "command `{command}` is treated as decided in slot {slot}, but no quorum accepted \
                 it{instead}"
            )
        };
        hold(decided == Some(command), "R1", detail)
    }

    /// Checks that each decided slot from `since` on was decided by its own configuration.
    pub(crate) fn enter(&self, membership: &Membership, since: Slot) -> Verdict {
        self.decided
            .range(since..)
            .try_for_each(|(slot, _)| self.check_configuration(membership, *slot))
    }

    /// Checks that a slot was decided by the configuration that is responsible for it.
    fn check_configuration(&self, membership: &Membership, slot: Slot) -> Verdict {
        let Some((ballot, command)) = self.decided.get(&slot) else { return Ok(()) };
        let due = membership.configuration_of(slot);
        let detail = || {
            format!(
                "ballot {ballot} decided command `{command}` in slot {slot}, but only ballots of \
                 membership configuration {due} may decide that slot"
            )
        };
        hold(ballot.configuration() == due, "members", detail)
    }

    fn decide(&mut self, ballot: Ballot, slot: Slot, command: &Command) -> Verdict {
        let later = self.cast.range((slot, ballot)..).take_while(|((at, _), _)| *at == slot);
        for ((_, later), cast) in later {
            let other = &cast.command;
            let detail = || {
                format!(
                    "ballot {ballot} decided command `{command}` in slot {slot}, but the later \
                     ballot {later} proposed `{other}`"
                )
            };
            hold(other == command, "A5", detail)?;
        }
        let lowest = self.decided.entry(slot).or_insert_with(|| (ballot, command.clone()));
        if ballot < lowest.0 {
            *lowest = (ballot, command.clone());
        }
        Ok(())
    }

    fn check_consistent(
        &self,
        invariant: &'static str,
        ballot: Ballot,
        slot: Slot,
        command: &Command,
    ) -> Verdict {
        let Some((earlier, decided)) = self.decided.get(&slot) else { return Ok(()) };
        let detail = || {
            format!(
                "ballot {ballot} proposed command `{command}` in slot {slot}, but ballot {earlier} \
                 had already decided `{decided}`"
            )
        };
        hold(*earlier >= ballot || decided == command, invariant, detail)
    }
}

/// Whether a quorum of members voted, and no voter knew a newer store of another voter.
fn is_quorum(votes: &[(Store, KnownStores)], quorum: usize) -> bool {
    let clash = |((node, store), _): &(Store, KnownStores), (_, table): &(Store, KnownStores)| {
        table.get(node).is_some_and(|newest| newest > store)
    };
    let fits = |one: &(Store, KnownStores), other: &(Store, KnownStores)| {
        one.0.0 != other.0.0 && !clash(one, other) && !clash(other, one)
    };
    // Sets of votes that can count together, as indices.
    let mut sets: Vec<Vec<usize>> = vec![Vec::new()];
    for (at, vote) in votes.iter().enumerate() {
        // A vote that conflicts with no other belongs to every set.
        if votes.iter().enumerate().all(|(other, it)| other == at || fits(vote, it)) {
            sets.iter_mut().for_each(|set| set.push(at));
            continue;
        }
        for set in 0..sets.len() {
            if sets[set].iter().all(|other| fits(vote, &votes[*other])) {
                let more = sets[set].iter().copied().chain([at]).collect();
                sets.push(more);
            }
        }
    }
    sets.iter().any(|set| set.len() >= quorum)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::testing::{ballot, command};

    fn membership(members: u16) -> Membership {
        Membership::new(&crate::sim::faults::scenario::Scenario::calm(members, 64))
    }

    fn run(round: u64, number: u64) -> Run {
        let commands = vec![command(number)];
        Run { ballot: ballot(round, 0), after: Slot(0), first: Slot(0), commands }
    }

    fn store(node: u16) -> Store {
        (NodeId(node), Incarnation(1))
    }

    fn broken(verdict: Verdict) -> &'static str {
        verdict.expect_err("it is broken").invariant
    }

    #[test]
    fn what_a_quorum_accepted_binds_all_later_ballots_for_ever() {
        let (mut votes, membership) = (Votes::new(), membership(3));
        let (mine, other) = (command(1), command(2));
        assert_eq!(votes.accepted(&membership, store(0), &run(1, 1)), Ok(()));
        assert_eq!(votes.accepted(&membership, store(0), &run(1, 1)), Ok(()), "twice is no quorum");
        assert_eq!(broken(votes.rests_on_a_quorum(Slot(0), &mine)), "R1");
        assert_eq!(votes.proposed(&run(2, 2)), Ok(()), "nothing is decided");
        assert_eq!(votes.accepted(&membership, store(1), &run(1, 1)), Ok(()));
        assert_eq!(votes.rests_on_a_quorum(Slot(0), &mine), Ok(()));
        assert_eq!(broken(votes.rests_on_a_quorum(Slot(0), &other)), "R1");
        assert_eq!(broken(votes.proposed(&run(2, 2))), "L2");
        assert_eq!(broken(votes.accepted(&membership, store(2), &run(2, 2))), "A5");
        assert_eq!(
            votes.accepted(&membership, store(2), &run(0, 2)),
            Ok(()),
            "a minority below may differ"
        );
    }

    #[test]
    fn one_ballot_has_one_command() {
        let (mut votes, membership) = (Votes::new(), membership(5));
        assert_eq!(votes.accepted(&membership, store(0), &run(1, 1)), Ok(()));
        assert_eq!(broken(votes.accepted(&membership, store(1), &run(1, 2))), "A4");
    }

    #[test]
    fn a_late_quorum_below_another_vote_is_noticed() {
        let (mut votes, membership) = (Votes::new(), membership(3));
        assert_eq!(votes.accepted(&membership, store(0), &run(1, 1)), Ok(()));
        assert_eq!(votes.accepted(&membership, store(2), &run(2, 2)), Ok(()));
        assert_eq!(broken(votes.accepted(&membership, store(1), &run(1, 1))), "A5");
    }

    /// Fails if vote counting ignores the stores that a voter knew, or includes stores that the
    /// voter learnt of after its vote.
    #[test]
    fn a_lost_stores_vote_counts_only_beside_those_that_knew_no_newer_one() {
        let (newer, membership) = (Incarnation(2), membership(3));
        let mut votes = Votes::new();
        assert_eq!(votes.accepted(&membership, store(0), &run(1, 1)), Ok(()));
        votes.met(store(1), NodeId(0), newer);
        assert_eq!(votes.accepted(&membership, store(1), &run(1, 1)), Ok(()));
        assert_eq!(votes.proposed(&run(2, 2)), Ok(()), "nothing is decided");
        assert_eq!(votes.accepted(&membership, (NodeId(0), newer), &run(1, 1)), Ok(()));
        assert_eq!(broken(votes.proposed(&run(2, 2))), "L2", "the newer store counts");
        let mut votes = Votes::new();
        assert_eq!(votes.accepted(&membership, store(1), &run(1, 1)), Ok(()));
        votes.met(store(1), NodeId(0), newer);
        assert_eq!(votes.accepted(&membership, store(0), &run(1, 1)), Ok(()));
        assert_eq!(broken(votes.proposed(&run(2, 2))), "L2", "it voted before it knew");
    }
}
