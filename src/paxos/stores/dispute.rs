//! Decides who stops when a peer's fork check contradicts this store.
//!
//! The check alone proves nothing, because a stale clone of the peer may have sent it. The receiver
//! opens a *dispute*: the two exchange no decided values, and do not confirm each other's stores.
//! It also sends a [`ForkProbe`] to the peer's address at each heartbeat interval.
//!
//! | answer | result |
//! |---|---|
//! | none, or one that agrees with this store | the dispute ends |
//! | from a store that lacks votes which this node remembers | its rollback check stops it |
//! | any other contradiction | this node stops after a grace period |
//!
//! In the last case, the logs do not show which side is true. The majority must stop, or it would
//! outvote what may be the only copy of acknowledged writes. The grace period gives the other
//! members time to prove the peer outdated. It grows with the number of disputes, so the larger
//! side stops first, and the other side stays up.

use super::voting::VotingState;
use crate::paxos::ballot::{Incarnation, NodeId, Slot};
use crate::paxos::durable::Effects;
use crate::paxos::message::{ForkCheck, ForkProbe, Message};
use crate::paxos::notice::Notice;
use crate::paxos::replica::Replica;

/// The time without a new contradiction after which a dispute ends, in election timeouts.
const DISPUTE_TIMEOUT_ELECTIONS: u64 = 4;

/// A contradiction between this store and a process that claims to be a peer.
#[derive(Clone, Debug, Default)]
pub(crate) struct Dispute {
    /// The time since which the peer's answers have contradicted this store.
    pub(crate) confirmed_at: Option<u64>,
    /// The peer's first undecided slot, below which the two logs can be compared.
    decided: Slot,
    /// The highest number of this store's promises and votes that the peer claims to remember.
    told: u64,
    probe_due: u64,
    expires_at: u64,
}

impl Replica {
    pub(crate) fn on_fork_check(&mut self, from: NodeId, check: &ForkCheck, fx: &mut Effects) {
        let decided = self.learner.decided();
        if self.is_contradicted_by(check) {
            self.open_dispute(from, check.pledges);
        } else if check.requests.first().is_some_and(|(slot, _)| *slot >= decided) {
            // The sender is too far ahead for a comparison, so ask for the slots that both have.
            fx.send_early(from, self.fork_probe(from, decided));
        }
    }

    /// Opens a dispute with a peer that remembers `told` of this node, or restarts its timeout.
    pub(super) fn open_dispute(
        &mut self,
        peer: NodeId,
        told: Option<(Incarnation, u64)>,
    ) -> &mut Dispute {
        let timeout = self.config.timing.election_ticks * DISPUTE_TIMEOUT_ELECTIONS;
        let dispute = self.disputes.entry(peer).or_default();
        dispute.expires_at = self.now + timeout;
        if let Some((store, count)) = told
            && store == self.config.incarnation
        {
            dispute.told = dispute.told.max(count);
        }
        dispute
    }

    /// Whether a disputed peer says that this store has lost votes. The peer may be right, so the
    /// answers of others, who know less, must not end the rollback check.
    pub(super) fn is_rollback_suspected(&self) -> bool {
        self.disputes.values().any(|dispute| dispute.told > self.acceptor.state.commitments())
    }

    /// The peers in whose name a process contradicts this store.
    pub(crate) fn disputed_peers(&self) -> impl Iterator<Item = NodeId> {
        self.disputes.keys().copied()
    }

    /// Whether a dispute with its sender forbids handling this message.
    pub(crate) fn is_disputed(&self, from: NodeId, message: &Message) -> bool {
        use Message::{CatchUp, CatchUpAsk, ForkProbe, Recall, Recollection, Removed};
        let Some(dispute) = self.disputes.get(&from) else { return false };
        if dispute.confirmed_at.is_none() {
            // The true peer may run beside a clone, and its votes may be needed.
            return matches!(message, CatchUp(_) | CatchUpAsk(_));
        }
        !matches!(message, ForkProbe(_) | Recall(_) | Recollection(_) | Removed(_))
    }

    pub(crate) fn tick_disputes(&mut self, fx: &mut Effects) {
        let mut disputes = std::mem::take(&mut self.disputes);
        disputes.retain(|_, dispute| self.now < dispute.expires_at);
        for (peer, dispute) in disputes.iter_mut().filter(|(_, it)| it.probe_due <= self.now) {
            dispute.probe_due = self.now + self.config.timing.heartbeat_ticks;
            fx.send_early(*peer, self.fork_probe(*peer, dispute.decided));
        }
        self.disputes = disputes;
    }

    fn fork_probe(&self, to: NodeId, end: Slot) -> ForkProbe {
        ForkProbe {
            is_answer: false,
            store: self.config.incarnation,
            commitments: self.acceptor.state.commitments(),
            decided: self.learner.decided(),
            check: self.fork_check(to, end),
        }
    }

    pub(crate) fn on_fork_probe(&mut self, from: NodeId, probe: &ForkProbe, fx: &mut Effects) {
        let is_contradicted = self.is_contradicted_by(&probe.check);
        if !probe.is_answer {
            if is_contradicted {
                self.open_dispute(from, probe.check.pledges);
            }
            let answer = ForkProbe { is_answer: true, ..self.fork_probe(from, probe.decided) };
            return fx.send_early(from, answer);
        }
        if !is_contradicted {
            self.disputes.remove(&from);
            return;
        }
        let now = self.now;
        let dispute = self.open_dispute(from, probe.check.pledges);
        dispute.decided = probe.decided;
        let confirmed_at = *dispute.confirmed_at.get_or_insert(now);
        // A starting node outvotes nobody, so it lets a running one stop first.
        let elections = self.disputes.len() as u64 + u64::from(self.is_in_rollback_check());
        let is_due = now >= confirmed_at + elections * self.config.timing.election_ticks;
        if is_due && !self.is_outdated(from, probe.store, probe.commitments) {
            self.voting = VotingState::Stopped;
            // Only a later configuration shows that this store is the old one.
            let is_old = self.config.configuration() < probe.check.configuration;
            let held = if is_old { self.acceptor.state.commitments() } else { 0 };
            fx.notify(Notice::Forgot { by: from, told: 0, held });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::{AcceptorState, CommitmentReport, Config, Envelope, Input, Record, Timing};

    const STORE: Incarnation = Incarnation(1);
    const ME: NodeId = NodeId(0);
    const PEER: NodeId = NodeId(1);

    /// Whether a store of 7 commitments, which remembers 50 of the peer, stops for this message if
    /// it is repeated for many election timeouts.
    fn stops_for(message: Message) -> bool {
        let state = AcceptorState::replay([
            Record::Standing { pledges: 7, votes: true },
            Record::Heard { node: PEER, incarnation: STORE, pledges: 50 },
        ]);
        let config = Config::new(ME, STORE, 3, Timing::from_election(400));
        let mut replica = Replica::recover(config, state);
        replica.voting = VotingState::Full;
        let envelope = Envelope { from: PEER, to: ME, message };
        for _ in 0..50 {
            drop(replica.step(Input::Message(envelope.clone())));
            drop(replica.step(Input::Tick { elapsed: 100 }));
        }
        replica.is_stopped()
    }

    /// Fails if a clone that has passed its rollback check among other clones can stop a member.
    #[test]
    fn only_a_peer_that_has_all_its_votes_stops_this_store() {
        let (since, pledges) = (Slot(0), Some((STORE, 8)));
        let check = ForkCheck { configuration: 0, since, pledges, requests: Vec::new() };
        assert!(!stops_for(check.clone().into()), "no probe was answered");
        for (commitments, stops) in [(49, false), (50, true)] {
            let (decided, check) = (Slot(0), check.clone());
            let answer = ForkProbe { is_answer: true, store: STORE, commitments, decided, check };
            assert_eq!(stops_for(answer.into()), stops, "a probe with {commitments}");
            let others = vec![(ME, STORE, 8)];
            let report = CommitmentReport { incarnation: STORE, pledges: commitments, others };
            assert_eq!(stops_for(report.into()), stops, "a report with {commitments}");
        }
    }
}
