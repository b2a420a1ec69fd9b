//! Checks "persist before send" at run time: the sender's disk must hold what a message claims.
//!
//! The types in `durable` already enforce the rule. The simulator checks the rule again at each
//! send, and the audit checks it in a trace.

use serde::{Deserialize, Serialize};

use super::ballot::{Ballot, Incarnation, NodeId, Slot};
use super::durable::{AcceptorState, Chain};
use super::invariants::{Broken, Verdict};
use super::message::{Envelope, Message};

/// The state that the sender's disk must hold before a message may be sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    /// The disk must hold a promise of this ballot or of a higher one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub promised: Option<Ballot>,
    /// The disk must hold this decided mark or a higher one.
    pub mark: Slot,
    /// The disk must hold a vote or a decision for each proposal of this ballot in these slots.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub voted: Option<Chain>,
    /// The disk must hold at least this number of promises and votes.
    pub pledges: u64,
    /// The disk must name this store of a peer, or a newer store of the same peer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub met: Option<(NodeId, Incarnation)>,
}

/// The parts of a node's durable state against which a [`Claim`] is checked.
pub trait Ground {
    /// The highest ballot promised.
    fn promised(&self) -> Option<Ballot>;
    /// The decided mark.
    fn mark(&self) -> Slot;
    /// The contiguous range of slots that this node accepted in the ballot of its latest vote.
    fn chain(&self) -> Option<Chain>;
    /// The number of promises and votes made.
    fn pledges(&self) -> u64;
    /// The newest known store of a peer.
    fn incarnation(&self, node: NodeId) -> Option<Incarnation>;
}

impl Claim {
    /// Returns the state that a message requires on its sender's disk, or `None` if it needs none.
    #[must_use]
    pub fn of(envelope: &Envelope) -> Option<Claim> {
        let nothing = Claim::default();
        match &envelope.message {
            // A candidate that forgot its ballot could use it a second time (L1).
            Message::Prepare(it) => {
                Some(Claim { promised: Some(it.ballot), pledges: it.pledges, ..nothing })
            }
            Message::Promise(it) => {
                // The promise lists no votes below its mark, so the mark must survive a crash too.
                Some(Claim {
                    promised: Some(it.ballot),
                    mark: it.mark,
                    pledges: it.pledges,
                    ..nothing
                })
            }
            Message::Preempted(it) => Some(Claim { promised: Some(it.promised), ..nothing }),
            Message::Accepted(it) => {
                let promised = Some(it.ballot);
                let voted = Some(Chain { ballot: it.ballot, from: it.from, end: it.up_to });
                Some(Claim { promised, voted, pledges: it.pledges, ..nothing })
            }
            Message::Pledged(it) => Some(Claim { pledges: it.pledges, ..nothing }),
            Message::Testimony(it) => {
                // A sender that forgot the new store could vote alongside the lost one again.
                let met = Some((envelope.to, it.to));
                Some(Claim {
                    promised: it.promised,
                    mark: it.mark,
                    pledges: it.pledges,
                    met,
                    ..nothing
                })
            }
            Message::Holds(it) => Some(Claim { mark: it.below, ..nothing }),
            Message::HoldsAmong(it) => Some(Claim { mark: it.holds.below, ..nothing }),
            Message::Accept(_)
            | Message::Resend(_)
            | Message::Decide(_)
            | Message::Heartbeat(_)
            | Message::Echo(_)
            | Message::Canvass(_)
            | Message::CanvassAnswer(_)
            | Message::CatchUpAsk(_)
            | Message::CatchUp(_)
            | Message::Transfer(_)
            | Message::Recall(_)
            | Message::Recollection(_)
            | Message::Rejoin(_)
            | Message::Handover(_)
            | Message::Removed(_)
            | Message::LinkProbe(_)
            | Message::ForkProbe(_)
            | Message::ForkCheck(_) => None,
        }
    }

    /// Whether a disk holds everything that this claim needs.
    #[must_use]
    pub fn rests_on(&self, ground: &impl Ground) -> bool {
        let voted = self.voted.is_none_or(|voted| {
            let held = ground.chain().is_some_and(|chain| {
                let covers = chain.from <= voted.from && voted.end <= chain.end;
                // A vote of a higher ballot may have replaced this one before the message left.
                chain.ballot > voted.ballot || (chain.ballot == voted.ballot && covers)
            });
            // A vote for slots that are known to be decided is not stored.
            held || voted.end <= ground.mark()
        });
        let met = self.met.is_none_or(|(node, store)| ground.incarnation(node) >= Some(store));
        let is_promised = ground.promised() >= self.promised;
        is_promised
            && ground.mark() >= self.mark
            && voted
            && ground.pledges() >= self.pledges
            && met
    }
}

impl Ground for AcceptorState {
    fn promised(&self) -> Option<Ballot> {
        AcceptorState::promised(self)
    }

    fn mark(&self) -> Slot {
        AcceptorState::mark(self)
    }

    fn chain(&self) -> Option<Chain> {
        AcceptorState::chain(self)
    }

    fn pledges(&self) -> u64 {
        AcceptorState::commitments(self)
    }

    fn incarnation(&self, node: NodeId) -> Option<Incarnation> {
        AcceptorState::incarnation(self, node)
    }
}

/// Checks that the sender's disk holds everything that a message claims.
///
/// # Errors
///
/// If the disk does not hold the claim.
pub fn persist_before_send(image: &AcceptorState, envelope: &Envelope) -> Verdict {
    if Claim::of(envelope).is_none_or(|claim| claim.rests_on(image)) {
        return Ok(());
    }
    let detail = format!(
        "a message was sent before the state that it depends on was durable. Message: \
         {envelope:?}. State on disk: {image:?}"
    );
    Err(Broken { invariant: "persist before send", detail })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::durable::Record;
    use crate::paxos::testing::{ballot, command};
    use crate::paxos::{Run, Slot};

    /// Fails if `rests_on` ignores any part of a claim.
    #[test]
    fn each_part_of_a_claim_must_be_held() {
        let (first, commands) = (Slot(3), vec![command(1), command(2)]);
        let (node, incarnation) = (NodeId(2), Incarnation(7));
        let state = AcceptorState::replay([
            Record::Accepted(Run { ballot: ballot(1, 0), after: first, first, commands }),
            Record::Decided(Slot(4)),
            Record::Incarnation { node, incarnation },
        ]);
        let nothing = Claim::default();
        let voted = |round, from, end| {
            let (from, end) = (Slot(from), Slot(end));
            Claim { voted: Some(Chain { ballot: ballot(round, 0), from, end }), ..nothing }
        };
        let promised = |round| Claim { promised: Some(ballot(round, 0)), ..nothing };
        let mark = |mark| Claim { mark: Slot(mark), ..nothing };
        let pledges = |pledges| Claim { pledges, ..nothing };
        let met = |it| Claim { met: Some((node, Incarnation(it))), ..nothing };
        let held = [nothing, promised(1), promised(0), mark(4), pledges(1), met(7), met(6)];
        let votes = [voted(1, 3, 5), voted(1, 4, 5), voted(0, 3, 9), voted(2, 0, 4)];
        for claim in held.into_iter().chain(votes) {
            assert!(claim.rests_on(&state), "{claim:?}");
        }
        let not = [promised(2), mark(5), pledges(2), met(8), voted(1, 3, 6), voted(1, 2, 5)];
        for claim in not.into_iter().chain([voted(2, 3, 5)]) {
            assert!(!claim.rests_on(&state), "{claim:?}");
        }
    }
}
