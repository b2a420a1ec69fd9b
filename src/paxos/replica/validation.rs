//! Validates messages from peers. The replica ignores messages that no correct node would send.
//!
//! A well-formed message can still be dangerous: it may hold the highest possible ballot or
//! overflow the slot number. A distant slot could also exhaust memory with its gap. The limits here
//! are far above the needs of any cluster, and low enough to prevent overflows and unlimited
//! growth. Byzantine faults are out of scope: peers may have bugs, but are trusted not to lie.

use crate::paxos::ballot::{Ballot, Slot};
use crate::paxos::message::{Message, PValue, Promise, RecoveryResponse, Run};

/// The highest valid round: a hundred thousand years of one campaign per microsecond.
const ROUND_MAX: u64 = 1 << 62;

/// The highest valid slot.
const SLOT_MAX: Slot = Slot(1 << 62);

/// The maximum distance of an accepted slot from the decided slots.
pub(crate) const SPAN_MAX: u64 = 1 << 16;

/// The maximum number of slots that can be left empty at once.
pub(crate) const SKIP_MAX: u64 = 1 << 15;

impl Message {
    /// Whether a node that follows the protocol could send this message.
    pub(crate) fn is_valid(&self) -> bool {
        match self {
            Message::Prepare(m) => is_valid_ballot(m.ballot),
            Message::Promise(m) => is_valid_promise(m),
            Message::Preempted(m) => is_valid_ballot(m.refused) && is_valid_ballot(m.promised),
            Message::Accept(m) => is_valid_run(&m.run) && m.watermark <= SLOT_MAX,
            Message::Accepted(m) => {
                is_valid_ballot(m.ballot) && m.from <= m.up_to && m.up_to <= SLOT_MAX
            }
            Message::Resend(m) => is_valid_ballot(m.ballot),
            Message::Decide(m) => is_valid_ballot(m.ballot) && m.watermark <= SLOT_MAX,
            Message::Heartbeat(m) => {
                is_valid_ballot(m.ballot) && m.watermark <= SLOT_MAX && m.decided <= SLOT_MAX
            }
            Message::Echo(m) => is_valid_ballot(m.ballot) && m.decided <= SLOT_MAX,
            Message::Canvass(m) => m.decided <= SLOT_MAX,
            Message::CanvassAnswer(m) => {
                m.promised.is_none_or(is_valid_ballot) && m.decided <= SLOT_MAX
            }
            Message::CatchUpAsk(m) => m.from <= SLOT_MAX,
            Message::CatchUp(m) => {
                // Only decided slots are ever trimmed.
                m.first <= SLOT_MAX && m.decided <= SLOT_MAX && m.trimmed <= m.decided
            }
            // The core does no arithmetic on any ballot or slot of these messages.
            Message::Transfer(_)
            | Message::Pledged(_)
            | Message::ForkProbe(_)
            | Message::ForkCheck(_)
            | Message::Recall(_)
            | Message::Recollection(_)
            | Message::Rejoin(_) => true,
            Message::Testimony(m) => is_valid_recovery_response(m),
            Message::Holds(m) => m.below <= SLOT_MAX,
            Message::Handover(m) => is_valid_ballot(m.ballot),
            Message::HoldsAmong(m) => m.holds.below <= SLOT_MAX,
            Message::Removed(m) => m.since <= SLOT_MAX,
            // A node that appears twice in the route would forward the probe forever.
            Message::LinkProbe(m) => {
                m.leader != m.successor && m.successor != m.voter && m.voter != m.leader
            }
        }
    }
}

fn is_valid_ballot(ballot: Ballot) -> bool {
    // A promise of the highest possible round could never be outbid.
    ballot.round <= ROUND_MAX
}

/// Whether a run of commands is not empty, follows an earlier slot, and leaves no oversized gap.
fn is_valid_run(run: &Run) -> bool {
    let ordered = run.after <= run.first && run.first <= SLOT_MAX;
    // The next leader must fill the gap with no-ops, all in one run.
    let near = run.end().since(run.after) <= SPAN_MAX;
    is_valid_ballot(run.ballot) && ordered && near && !run.commands.is_empty()
}

fn is_valid_promise(promise: &Promise) -> bool {
    let highest = promise.accepted_in.is_none_or(is_valid_ballot);
    is_valid_ballot(promise.ballot) && highest && is_valid_listing(&promise.accepted, promise.mark)
}

/// Whether no vote lies above the promise, and the chain of accepted commands has a valid range.
fn is_valid_recovery_response(response: &RecoveryResponse) -> bool {
    let chain = response.chain.is_none_or(|chain| chain.from <= chain.end && chain.end <= SLOT_MAX);
    // The receiver imports these votes and this promise as its own, so they must satisfy A2.
    let accepted_in = response.chain.map(|chain| chain.ballot);
    let promised =
        response.promised.is_none_or(is_valid_ballot) && accepted_in <= response.promised;
    let below = response.accepted.iter().all(|p| Some(p.ballot) <= accepted_in);
    chain && promised && below && is_valid_listing(&response.accepted, response.mark)
}

/// Whether the listed slots ascend from the decided mark and stay close to it.
fn is_valid_listing(listed: &[PValue], mark: Slot) -> bool {
    let ascends = listed.windows(2).all(|pair| pair[0].slot < pair[1].slot);
    // The scout builds a command for every slot up to the highest listed one.
    let near = listed.iter().all(|p| mark <= p.slot && p.slot.since(mark) < SPAN_MAX);
    let ballots = listed.iter().all(|p| is_valid_ballot(p.ballot));
    mark <= SLOT_MAX && ascends && near && ballots
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::testing::ballot;
    use crate::paxos::{Accept, Command, Incarnation, NodeId, PValue, Prepare, Seal};

    fn accept(after: u64, first: u64, length: usize) -> bool {
        let commands = vec![Command::Noop; length];
        let run = Run { ballot: ballot(1, 0), after: Slot(after), first: Slot(first), commands };
        Message::from(Accept { run, watermark: Slot(0) }).is_valid()
    }

    fn promise(mark: u64, slots: &[u64]) -> bool {
        let pvalue =
            |slot: &u64| PValue { ballot: ballot(0, 0), slot: Slot(*slot), command: Command::Noop };
        Message::from(Promise {
            ballot: ballot(1, 0),
            mark: Slot(mark),
            accepted_in: None,
            accepted: slots.iter().map(pvalue).collect(),
            pledges: 1,
            seal: Seal { incarnation: Incarnation(1), known: Vec::new() },
        })
        .is_valid()
    }

    #[test]
    fn runs() {
        assert!(accept(3, 3, 1) && accept(3, 5, 2));
        assert!(!accept(3, 3, 0), "empty");
        assert!(!accept(4, 3, 1), "follows what comes later");
        assert!(!accept(0, SPAN_MAX, 1), "a gap that nobody could fill");
        assert!(!accept(u64::MAX - 1, u64::MAX - 1, 5), "ends beyond the last number");
    }

    #[test]
    fn promises_and_ballots() {
        assert!(promise(2, &[2, 3, 7]));
        assert!(!promise(2, &[1, 3]), "below its mark");
        assert!(!promise(2, &[3, 3]), "one slot twice");
        assert!(!promise(0, &[SPAN_MAX]), "far off");
        let last = Ballot { round: u64::MAX, node: NodeId(0), incarnation: Incarnation(1) };
        assert!(!Message::from(Prepare { ballot: last, pledges: 1 }).is_valid(), "none lies above");
    }
}
