//! The acceptor: makes promises and votes, and never retracts either (PMMC 2.1).
//!
//! An acceptor has no clock, and all its state is durable. Replies are sent after the commit. Only
//! `Resend` is sent earlier, because it does not depend on the disk.
//!
//! Invariants: the promise only grows (A1). The acceptor accepts only ballots at or above its
//! promise (A2). Phase 1 also needs a third invariant: *an acceptor that accepted a slot in a
//! ballot holds all earlier proposals of that ballot, or knows that they are decided.* The
//! [`Chain`] tracks this contiguous range of accepted slots.

use super::validation::SPAN_MAX;
use crate::paxos::ballot::{Ballot, NodeId, Slot};
use crate::paxos::config::Config;
use crate::paxos::durable::{AcceptorState, Chain, Effects, Record};
use crate::paxos::message::{Accepted, Preempted, Promise, Resend, Run, Seal};

#[derive(Clone, Debug)]
pub(crate) struct Acceptor {
    pub(crate) state: AcceptorState,
}

impl Acceptor {
    pub(crate) fn promised(&self) -> Option<Ballot> {
        self.state.promised()
    }

    /// Phase 1b: answers a Prepare. Returns whether the acceptor promised the ballot.
    pub(crate) fn on_prepare(
        &mut self,
        config: &Config,
        from: NodeId,
        ballot: Ballot,
        decided: Slot,
        fx: &mut Effects,
    ) -> bool {
        if self.refuses(from, ballot, fx) {
            return false;
        }
        if self.promised() < Some(ballot) {
            fx.record(&mut self.state, Record::Promised(ballot));
        }
        assert_eq!(self.promised(), Some(ballot), "a Promise reports the recorded promise");
        // A promise lists all votes from the decided mark on, so raising the mark shortens it.
        self.raise_mark(decided, fx);
        let promise = Promise {
            ballot,
            mark: self.state.mark(),
            accepted_in: self.state.present_chain().map(|chain| chain.ballot),
            accepted: self.state.accepted(),
            pledges: self.state.commitments(),
            seal: self.seal(config),
        };
        fx.send(from, promise);
        true
    }

    /// Phase 2b: votes for a run, unless a higher ballot is promised or an earlier run is missing.
    pub(crate) fn on_accept(
        &mut self,
        config: &Config,
        from: NodeId,
        run: Run,
        decided: Slot,
        fx: &mut Effects,
    ) {
        let (ballot, end) = (run.ballot, run.end());
        if self.refuses(from, ballot, fx) || run.commands.is_empty() {
            return;
        }
        let chain = self.state.chain().filter(|chain| chain.ballot == ballot);
        let known = chain.is_some_and(|chain| chain.from <= run.first && run.end() <= chain.end);
        if known {
            self.vote(config, from, ballot, chain, fx);
        } else if run.end() <= decided {
            self.vote_for_decided(config, from, &run, decided, fx);
        } else if follows(chain, &run, decided) {
            // The slots below a new chain must be marked as decided *on disk*, because a promise
            // after a crash lists only the votes at or above the durable decided mark.
            self.raise_mark(decided, fx);
            fx.record(&mut self.state, Record::Accepted(run));
            assert_eq!(self.promised(), Some(ballot), "A2: a vote is in the promised ballot");
            assert_eq!(self.state.chain().map(|it| it.end), Some(end), "a vote ends the chain");
            self.vote(config, from, ballot, self.state.chain(), fx);
        } else {
            fx.send_early(from, Resend { ballot });
        }
    }

    fn vote(
        &self,
        config: &Config,
        to: NodeId,
        ballot: Ballot,
        chain: Option<Chain>,
        fx: &mut Effects,
    ) {
        if let Some(Chain { from, end, .. }) = chain {
            let (pledges, seal) = (self.state.commitments(), self.seal(config));
            fx.send(to, Accepted { ballot, from, up_to: end, pledges, seal });
        }
    }

    /// Votes for a run whose slots this node already knows to be decided. The commands need not be
    /// stored, because every later promise reports a decided mark above them. The leader might not
    /// know of the decision, and would wait forever without the vote.
    fn vote_for_decided(
        &mut self,
        config: &Config,
        to: NodeId,
        run: &Run,
        decided: Slot,
        fx: &mut Effects,
    ) {
        let ballot = run.ballot;
        if self.promised() < Some(ballot) {
            fx.record(&mut self.state, Record::Promised(ballot));
        }
        self.raise_mark(decided, fx);
        let (from, up_to) = (run.first, run.end());
        assert!(up_to <= self.state.mark(), "a vote that is not stored lies below the mark");
        let (pledges, seal) = (self.state.commitments(), self.seal(config));
        fx.send(to, Accepted { ballot, from, up_to, pledges, seal });
    }

    /// Writes `decided` to the log as the new decided mark, if the current mark is lower.
    pub(crate) fn raise_mark(&mut self, decided: Slot, fx: &mut Effects) {
        if self.state.mark() < decided {
            fx.record(&mut self.state, Record::Decided(decided));
        }
    }

    /// Replies `Preempted` and returns true if the ballot is below the promise (A2).
    pub(crate) fn refuses(&self, from: NodeId, ballot: Ballot, fx: &mut Effects) -> bool {
        match self.promised() {
            Some(promised) if promised > ballot => {
                fx.send(from, Preempted { refused: ballot, promised });
                true
            }
            Some(_) | None => false,
        }
    }

    pub(crate) fn seal(&self, config: &Config) -> Seal {
        Seal { incarnation: config.incarnation, known: self.state.incarnations() }
    }
}

/// Whether a run continues the log. All earlier proposals of its ballot must be accepted or decided
/// here, and the run must be close enough to the decided slots for a Promise to list it.
fn follows(chain: Option<Chain>, run: &Run, decided: Slot) -> bool {
    let near = run.end().since(decided) <= SPAN_MAX;
    near && (chain.is_some_and(|chain| chain.end == run.after) || run.after <= decided)
}
