//! The invariants of *Paxos Made Moderately Complex*, each a pure function with the paper's name.
//!
//! A1-A5 concern acceptors (section 2.1), L1 and L2 concern commanders and leaders (2.2, 2.3), and
//! R1-R5 concern replicas (2, figure 1). The simulator and the golden scripts check the invariants
//! after every event. The protocol itself does not depend on this file.
//!
//! An acceptor stores only the vote of the highest ballot for each slot. Invariants about *all*
//! votes are therefore checked after every event, on the remaining votes. Functions that examine
//! many slots take the first slot as a parameter, so that no slot is compared twice.

use std::collections::{BTreeMap, BTreeSet};

use super::ballot::{Ballot, NodeId, Slot};
use super::command::Command;
use super::durable::{AcceptorState, Vote};
use super::message::{Digest, Run};
use super::replica::Replica;

/// An invariant that is broken.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invariant violated ({invariant}): {detail}")]
pub struct Broken {
    /// The name of the invariant in the paper.
    pub invariant: &'static str,
    /// The place and the values that break the invariant.
    pub detail: String,
}

/// Whether an invariant holds.
pub type Verdict = Result<(), Broken>;

/// All proposals up to now: at most one command for each pair of ballot and slot.
pub type Proposed = BTreeMap<(Ballot, Slot), Command>;

/// A1: "An acceptor can only adopt strictly increasing ballot numbers". The promise on disk only
/// grows, even across crashes.
///
/// # Errors
///
/// If the promise is lower than before.
pub fn a1(before: Option<Ballot>, after: Option<Ballot>) -> Verdict {
    let detail = || {
        let before = describe_ballot(before);
        let after = describe_ballot(after);
        format!("an acceptor's promise decreased from {before} to {after}")
    };
    hold(after >= before, "A1", detail)
}

/// A2: "An acceptor can only accept `<b, s, c>` if b is its ballot number". Promises only grow, so
/// no vote lies above the acceptor's promise.
///
/// # Errors
///
/// If the chain of accepted commands, or a vote from `from` on, lies above the promise.
pub fn a2(state: &AcceptorState, from: Slot) -> Verdict {
    let promised = state.promised();
    let chain = state.chain().map(|chain| chain.ballot);
    hold(chain <= promised, "A2", || {
        let chain = describe_ballot(chain);
        let promised = describe_ballot(promised);
        format!("an acceptor voted in {chain}, which is higher than its promise ({promised})")
    })?;
    for (slot, vote) in state.votes(from) {
        let detail = || {
            let voted = describe_ballot(vote.ballot);
            let promised = describe_ballot(promised);
            format!(
                "an acceptor voted for slot {slot} in {voted}, which is higher than its promise \
                 ({promised})"
            )
        };
        hold(vote.ballot <= promised, "A2", detail)?;
    }
    Ok(())
}

/// A3: "An acceptor cannot remove pvalues". Before a trim, only a vote of a higher ballot or the
/// decided value can replace a vote. The vote of one ballot never changes.
///
/// # Errors
///
/// If a vote is missing, or replaced by an older one.
pub fn a3(before: &AcceptorState, after: &AcceptorState) -> Verdict {
    for (slot, old) in before.votes(after.trimmed()) {
        let new = after.vote(slot);
        let detail = || {
            let old = describe_vote(old);
            let new = new.map_or_else(|| "nothing".to_owned(), describe_vote);
            format!(
                "an acceptor lost or incorrectly overwrote its vote for slot {slot}: the slot held \
                 {old}, and now holds {new}"
            )
        };
        hold(new.is_some_and(|new| succeeds(old, new)), "A3", detail)?;
    }
    Ok(())
}

fn succeeds(old: &Vote, new: &Vote) -> bool {
    match (old.ballot, new.ballot) {
        (Some(old_ballot), Some(new_ballot)) if old_ballot != new_ballot => new_ballot > old_ballot,
        // `None` marks a decided value. It replaces any vote, and no vote replaces it.
        (None, Some(_)) => false,
        (Some(_), None) => true,
        (Some(_), Some(_)) | (None, None) => old.command == new.command,
    }
}

/// A4: "If `<b, s, c>` and `<b, s, c'>` are accepted, then c = c'". All acceptors hold the same
/// command for one ballot and slot.
///
/// # Errors
///
/// If two acceptors hold different commands for one ballot and one slot at or above `from`.
pub fn a4(states: &[&AcceptorState], from: Slot) -> Verdict {
    let mut seen: BTreeMap<(Slot, Ballot), &Command> = BTreeMap::new();
    for (slot, vote) in states.iter().flat_map(|state| state.votes(from)) {
        let Some(ballot) = vote.ballot else { continue };
        let first = *seen.entry((slot, ballot)).or_insert(&vote.command);
        let detail = || {
            format!(
                "two different commands were accepted for slot {slot} in ballot {ballot}: \
                 `{first}` and `{}`",
                vote.command
            )
        };
        hold(*first == vote.command, "A4", detail)?;
    }
    Ok(())
}

/// A5: "If a majority accepted `<b, s, c>` and b' > b and `<b', s, c'>` is accepted, then c = c'".
/// No later ballot changes the decision of an earlier ballot.
///
/// # Errors
///
/// If a later ballot contradicts a command that a quorum accepted, in any slot from `from` on.
pub fn a5(states: &[&AcceptorState], quorum: usize, from: Slot) -> Verdict {
    for (slot, vote) in states.iter().flat_map(|state| state.votes(from)) {
        let Some(ballot) = vote.ballot else { continue };
        not_against_a_quorum("A5", states, quorum, (ballot, slot, &vote.command))?;
    }
    Ok(())
}

/// L1: "For any ballot b and slot s, at most one command is selected". Compares a run of commands
/// with all earlier proposals, then adds the run to them.
///
/// # Errors
///
/// If the ballot of the run has proposed another command for the same slot.
pub fn l1(proposed: &mut Proposed, run: &Run) -> Verdict {
    for (slot, command) in run.iter() {
        let first = proposed.entry((run.ballot, slot)).or_insert_with(|| command.clone());
        let detail = || {
            format!(
                "the leader of ballot {} proposed two different commands for slot {slot}: \
                 `{first}` and `{command}`",
                run.ballot
            )
        };
        hold(first == command, "L1", detail)?;
    }
    Ok(())
}

/// L2: "If a majority accepted `<b, s, c>` and b' > b and a commander is spawned for `<b', s, c'>`,
/// then c = c'". A later leader proposes only the decided command for a decided slot.
///
/// # Errors
///
/// If a quorum holds another command for a slot of the run in an earlier ballot.
pub fn l2(states: &[&AcceptorState], quorum: usize, run: &Run) -> Verdict {
    for (slot, command) in run.iter() {
        not_against_a_quorum("L2", states, quorum, (run.ballot, slot, command))?;
    }
    Ok(())
}

/// Checks a leader's watermark (not in the paper): a quorum accepted everything that `ballot`
/// proposed in `from..watermark`. A vote for the same command in a later ballot also counts, and so
/// does a decided slot. A member may appear with several stores.
///
/// # Errors
///
/// If a slot below the watermark has no quorum, and so was wrongly taken as decided.
pub fn watermark(
    stores: &[(NodeId, &AcceptorState)],
    quorum: usize,
    proposed: &Proposed,
    (ballot, from, watermark): (Ballot, Slot, Slot),
) -> Verdict {
    for ((_, slot), command) in proposed.range((ballot, from)..(ballot, watermark.max(from))) {
        let accepted = |state: &AcceptorState| {
            let vote = state.vote(*slot).filter(|vote| vote.command == *command);
            state.mark() > *slot || vote.is_some_and(|vote| vote.ballot >= Some(ballot))
        };
        // Nodes are counted, not stores: a lost store and its replacement have one vote together.
        let holding = stores.iter().filter(|(_, state)| accepted(state)).map(|(node, _)| *node);
        let count = holding.collect::<BTreeSet<_>>().len();
        let detail = || {
            format!(
                "the leader of ballot {ballot} decided command `{command}` for slot {slot} with \
                 only {count} of the {quorum} required votes"
            )
        };
        hold(count >= quorum, "watermark", detail)?;
    }
    Ok(())
}

/// R1: "No two different commands are decided for the same slot". Compares the slots from `from` on
/// with the decisions of all replicas, then adds this replica's decisions to them.
///
/// # Errors
///
/// If this replica has decided a command that differs from an earlier decision.
pub fn r1(decided: &mut BTreeMap<Slot, Command>, replica: &Replica, from: Slot) -> Verdict {
    let end = replica.decided();
    for (slot, vote) in replica.state().votes(from).take_while(|(slot, _)| *slot < end) {
        let known = decided.entry(slot).or_insert_with(|| vote.command.clone());
        let node = replica.config().node;
        let detail = || {
            format!(
                "node {node} decided command `{}` for slot {slot}, but `{known}` was already \
                 decided for that slot",
                vote.command
            )
        };
        hold(*known == vote.command, "R1", detail)?;
    }
    Ok(())
}

/// R2: "All commands up to slot_out are in the set of decisions". Every decided slot from `from` on
/// holds a command, except trimmed slots.
///
/// # Errors
///
/// If a decided slot is empty. The error names the first empty slot.
pub fn r2(replica: &Replica, from: Slot) -> Verdict {
    let state = replica.state();
    let mut next = from.max(state.trimmed());
    let end = replica.decided();
    for (slot, _) in state.votes(next).take_while(|(slot, _)| *slot < end) {
        if slot > next {
            break;
        }
        next = slot.next();
    }
    hold(next >= end, "R2", || {
        format!("slot {next} has no command, although all slots before slot {end} are decided")
    })
}

/// R3: "A replica's state is the result of applying the commands in the order of their slots".
/// Replicas that have applied the same slots have the same state. Adds the state's hash to
/// `hashes`.
///
/// # Errors
///
/// If another replica had a different hash at the same slot.
pub fn r3(hashes: &mut BTreeMap<Slot, u64>, digest: Digest) -> Verdict {
    let known = *hashes.entry(digest.slot).or_insert(digest.hash);
    let detail = || {
        format!(
            "two replicas have different state hashes ({known:x} and {:x}) at slot {}",
            digest.hash, digest.slot
        )
    };
    hold(known == digest.hash, "R3", detail)
}

/// R4: "slot_out cannot decrease over time". While a replica runs, its decided slots only grow.
///
/// # Errors
///
/// If the number of decided slots is lower than before.
pub fn r4(before: Slot, after: Slot) -> Verdict {
    hold(after >= before, "R4", || {
        format!("the number of decided slots decreased from {before} to {after}")
    })
}

/// R5: "A replica proposes commands only for slots below slot_out + WINDOW". The window may be
/// exceeded by `left_empty` slots that were left empty on purpose.
///
/// # Errors
///
/// If a leader's proposals reach beyond the window.
pub fn r5(replica: &Replica, left_empty: u64) -> Verdict {
    let reach = replica.end().since(replica.decided());
    let window = replica.config().limits.window_slots;
    let holds = !replica.is_leading() || reach <= window.saturating_add(left_empty);
    hold(holds, "R5", || {
        format!(
            "the leader has proposed {reach} slots beyond the decided log, but the limit is \
             {window} slots"
        )
    })
}

/// Checks that no quorum holds another command for the slot in an earlier ballot.
fn not_against_a_quorum(
    invariant: &'static str,
    states: &[&AcceptorState],
    quorum: usize,
    (ballot, slot, command): (Ballot, Slot, &Command),
) -> Verdict {
    let held: Vec<&Vote> = states.iter().filter_map(|state| state.vote(slot)).collect();
    for vote in &held {
        let chosen = vote.ballot.is_some_and(|earlier| earlier < ballot)
            && vote.command != *command
            && held.iter().filter(|other| other == &vote).count() >= quorum;
        let detail = || {
            let decided = &vote.command;
            format!(
                "command `{command}` was proposed for slot {slot} in ballot {ballot}, but a quorum \
                 accepted `{decided}` in an earlier ballot"
            )
        };
        hold(!chosen, invariant, detail)?;
    }
    Ok(())
}

fn describe_ballot(ballot: Option<Ballot>) -> String {
    ballot.map_or_else(|| "none".to_owned(), |ballot| format!("ballot {ballot}"))
}

fn describe_vote(vote: &Vote) -> String {
    match vote.ballot {
        Some(ballot) => format!("`{}` (accepted in ballot {ballot})", vote.command),
        None => format!("`{}` (decided)", vote.command),
    }
}

/// Returns an error that names the invariant and the details if `holds` is false.
pub(crate) fn hold(
    holds: bool,
    invariant: &'static str,
    detail: impl FnOnce() -> String,
) -> Verdict {
    if holds { Ok(()) } else { Err(Broken { invariant, detail: detail() }) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::durable::Record;
    use crate::paxos::testing::{ballot, command};
    use crate::paxos::{Config, Incarnation, NodeId, Timing};

    fn run(round: u64, first: u64, names: &[u64]) -> Run {
        let commands = names.iter().copied().map(command).collect();
        Run { ballot: ballot(round, 0), after: Slot(first), first: Slot(first), commands }
    }

    fn accepted(round: u64, first: u64, names: &[u64]) -> AcceptorState {
        AcceptorState::replay([Record::Accepted(run(round, first, names))])
    }

    fn replica(decided: u64, held: &[u64]) -> Replica {
        let config = Config::new(NodeId(0), Incarnation(1), 3, Timing::from_election(80));
        let state = accepted(1, 0, held).then([Record::Decided(Slot(decided))]);
        Replica::recover(config, state)
    }

    fn broken(verdict: Verdict) -> &'static str {
        verdict.err().map_or("none", |broken| broken.invariant)
    }

    #[test]
    fn promises_that_fall() {
        assert_eq!(a1(None, Some(ballot(0, 0))), Ok(()));
        assert_eq!(broken(a1(Some(ballot(1, 0)), Some(ballot(0, 2)))), "A1");
    }

    #[test]
    fn votes_stay_below_the_promise() {
        // No record can put a vote above the promise, which is what A2 demands.
        let state = accepted(3, 0, &[1, 2]).then([Record::Promised(ballot(1, 0))]);
        assert_eq!((a2(&state, Slot(0)), state.promised()), (Ok(()), Some(ballot(3, 0))));
        assert_eq!(broken(a2(&AcceptorState::with_a_vote_above_its_promise(), Slot(0))), "A2");
    }

    #[test]
    fn votes_that_are_lost_or_fall_back() {
        let before = accepted(2, 0, &[1, 2]);
        assert_eq!(a3(&before, &accepted(3, 0, &[7, 2])), Ok(()));
        assert_eq!(broken(a3(&before, &accepted(2, 0, &[1]))), "A3", "lost");
        assert_eq!(broken(a3(&before, &accepted(1, 0, &[1, 2]))), "A3", "fell back");
        assert_eq!(broken(a3(&before, &accepted(2, 0, &[1, 3]))), "A3", "changed");
    }

    #[test]
    fn two_commands_in_one_ballot() {
        let (one, other) = (accepted(1, 0, &[1, 2]), accepted(1, 0, &[1, 3]));
        assert_eq!(broken(a4(&[&one, &other], Slot(0))), "A4");
        assert_eq!(a4(&[&one, &accepted(2, 0, &[1, 3])], Slot(0)), Ok(()));
        assert_eq!(a4(&[&one, &other], Slot(2)), Ok(()), "compared from the slot asked for");
    }

    #[test]
    fn a_later_ballot_against_a_quorum() {
        let (old, new) = (accepted(1, 0, &[1]), accepted(2, 0, &[9]));
        assert_eq!(broken(a5(&[&old, &old, &new], 2, Slot(0))), "A5");
        assert_eq!(a5(&[&old, &new], 2, Slot(0)), Ok(()), "one vote is no quorum");
        assert_eq!(broken(l2(&[&old, &old], 2, &run(2, 0, &[9]))), "L2");
        assert_eq!(l2(&[&old, &old], 2, &run(0, 0, &[9])), Ok(()), "an earlier ballot loses");
    }

    #[test]
    fn a_watermark_above_what_a_quorum_accepted() {
        let mut proposed = Proposed::new();
        assert_eq!(l1(&mut proposed, &run(2, 0, &[1, 2])), Ok(()));
        let (whole, half, old) =
            (accepted(2, 0, &[1, 2]), accepted(2, 0, &[1]), accepted(1, 0, &[1, 2]));
        let later = accepted(3, 0, &[1, 2]);
        let claim = |states: &[&AcceptorState], to| {
            let stores = (0..).map(NodeId).zip(states.iter().copied());
            let stores: Vec<_> = stores.collect();
            watermark(&stores, 2, &proposed, (ballot(2, 0), Slot(0), Slot(to)))
        };
        assert_eq!(claim(&[&whole, &half, &old], 1), Ok(()));
        assert_eq!(broken(claim(&[&whole, &half, &old], 2)), "watermark", "an earlier vote");
        assert_eq!(claim(&[&whole, &later], 2), Ok(()), "a later ballot repeats it");
        assert_eq!(claim(&[&whole, replica(2, &[1, 2]).state()], 2), Ok(()), "decided there");
    }

    #[test]
    fn two_proposals_for_one_slot() {
        let mut proposed = Proposed::new();
        assert_eq!(l1(&mut proposed, &run(1, 0, &[1, 2])), Ok(()));
        assert_eq!(l1(&mut proposed, &run(1, 1, &[2])), Ok(()), "sent again");
        assert_eq!(broken(l1(&mut proposed, &run(1, 1, &[3]))), "L1");
    }

    #[test]
    fn replicas_that_differ() {
        let mut decided = BTreeMap::new();
        assert_eq!(r1(&mut decided, &replica(2, &[1, 2]), Slot(0)), Ok(()));
        assert_eq!(r1(&mut decided, &replica(1, &[1, 3]), Slot(0)), Ok(()), "3 is not decided");
        assert_eq!(broken(r1(&mut decided, &replica(2, &[1, 3]), Slot(0))), "R1");
    }

    #[test]
    fn a_decided_slot_that_is_empty() {
        assert_eq!(r2(&replica(2, &[1, 2]), Slot(0)), Ok(()));
        let mut short = replica(2, &[1, 2]);
        short.learner.on_installed(Slot(3));
        assert_eq!(broken(r2(&short, Slot(0))), "R2");
    }

    #[test]
    fn states_that_differ_and_progress_that_is_lost() {
        let mut hashes = BTreeMap::new();
        assert_eq!(r3(&mut hashes, Digest { slot: Slot(8), hash: 1 }), Ok(()));
        assert_eq!(broken(r3(&mut hashes, Digest { slot: Slot(8), hash: 2 })), "R3");
        assert_eq!(broken(r4(Slot(3), Slot(2))), "R4");
    }
}
