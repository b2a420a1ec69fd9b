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
        // A1: the owner of a higher ballot may already count on the promise.
        if self.refuses(from, ballot, fx) {
            return false;
        }
        // A repeated Prepare needs no second record. It is answered again, because the first
        // Promise may have been lost.
        if self.promised() < Some(ballot) {
            fx.record(&mut self.state, Record::Promised(ballot));
        }
        assert_eq!(self.promised(), Some(ballot), "a Promise reports the recorded promise");
        // A promise lists all votes from the decided mark on, so raising the mark shortens it.
        self.raise_mark(decided, fx);
        let promise = Promise {
            ballot,
            mark: self.state.mark(),
            // Reported even if all its votes lie below the mark: this ballot still shows the scout
            // that the votes of lower ballots are obsolete.
            accepted_in: self.state.present_chain().map(|chain| chain.ballot),
            accepted: self.state.accepted(),
            pledges: self.state.commitments(),
            seal: self.seal(config),
        };
        // After the commit, or a crash could erase a promise that the candidate has counted.
        fx.send(from, promise);
        true
    }

    /// Phase 2b: votes for a run, unless a higher ballot is promised or an earlier run is missing.
    pub(crate) fn on_accept(
        &mut self,
        config: &Config,
        from: NodeId,
        mut run: Run,
        decided: Slot,
        fx: &mut Effects,
    ) {
        let ballot = run.ballot;
        let end = run.end();
        // A2: the leader of a higher ballot relies on the votes that the promise listed. A later
        // vote could decide a command that this leader does not know.
        if self.refuses(from, ballot, fx) || run.commands.is_empty() {
            return;
        }
        // The learner of a repaired log is behind the mark until it has fetched the lost slots.
        let decided = decided.max(self.state.mark());
        // The chain of an older ballot holds none of this ballot's proposals.
        let chain = self.state.chain().filter(|chain| chain.ballot == ballot);
        let known = chain.is_some_and(|chain| chain.from <= run.first && run.end() <= chain.end);
        if known {
            // A retransmission. The run is stored, but the leader may have missed the vote.
            self.vote(config, from, ballot, chain, fx);
        } else if run.end() <= decided {
            // Catch-up has overtaken the run.
            self.vote_for_decided(config, from, &run, decided, fx);
        } else if follows(chain, &run, decided) {
            // The slots below a new chain must be marked as decided *on disk*, because a promise
            // after a crash lists only the votes at or above the durable decided mark.
            self.raise_mark(decided, fx);
            // A deposed leader's commands for decided slots may differ from the decisions. They
            // stay out of the log, so that no replay takes them if damage has lost the mark.
            run.drop_below(decided);
            fx.record(&mut self.state, Record::Accepted(run));
            assert_eq!(self.promised(), Some(ballot), "A2: a vote is in the promised ballot");
            assert_eq!(self.state.chain().map(|it| it.end), Some(end), "a vote ends the chain");
            self.vote(config, from, ballot, self.state.chain(), fx);
        } else {
            // After a vote above a gap, this node's promises would report the ballot without all
            // that it adopted. The next leader could then drop a decided command.
            fx.send_early(from, Resend { ballot });
        }
    }

    /// Votes for the whole chain, so that each vote makes up for earlier ones that were lost.
    fn vote(
        &self,
        config: &Config,
        to: NodeId,
        ballot: Ballot,
        chain: Option<Chain>,
        fx: &mut Effects,
    ) {
        if let Some(Chain { from, end, .. }) = chain {
            let pledges = self.state.commitments();
            let seal = self.seal(config);
            // After the commit, or a power cut could take back a vote that has decided a slot.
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
        // Every vote implies a promise (A2), and no `Accepted` record will make this one.
        if self.promised() < Some(ballot) {
            fx.record(&mut self.state, Record::Promised(ballot));
        }
        // The mark takes the place of the stored vote, so it must be on disk first.
        self.raise_mark(decided, fx);
        let from = run.first;
        let up_to = run.end();
        assert!(up_to <= self.state.mark(), "a vote that is not stored lies below the mark");
        let pledges = self.state.commitments();
        let seal = self.seal(config);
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
            // Whole ballots are compared, because two candidates can pick the same round.
            Some(promised) if promised > ballot => {
                // The sender then steps down at once, and need not wait for a timeout.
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
    let extends_chain = chain.is_some_and(|chain| chain.end == run.after);
    // Decided slots need no votes, so a node that has caught up can join a ballot in its middle.
    let starts_chain = run.after <= decided;
    near && (extends_chain || starts_chain)
}
