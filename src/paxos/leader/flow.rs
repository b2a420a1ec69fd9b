//! Flow control: which peers get a leader's proposals, and when a proposal is sent again.
//!
//! A lagging peer cannot accept new commands, which would only take bandwidth from its catch-up.
//! The peer therefore gets no proposals until it has caught up. Large commands are retransmitted
//! only after an echo has shown that the earlier copy is no longer in transit.

use super::{Lead, Leadership};
use crate::paxos::ballot::{NodeId, Slot};
use crate::paxos::durable::Effects;
use crate::paxos::message::Resend;
use crate::paxos::replica::Replica;

/// Maximum command bytes that are retransmitted on a timeout alone. With the default timeouts,
/// these retransmissions use at most a sixth of a 1 Mbit/s link.
const SMALL_BYTES_MAX: usize = 2 << 10;

impl Replica {
    /// Updates flow control after a peer was sent the decisions below `known`. Pauses proposals to
    /// the peer if it still lags, and otherwise sends it the undecided commands.
    pub(crate) fn on_catch_up_served(&mut self, peer: NodeId, known: Slot, fx: &mut Effects) {
        let Leadership::Lead(lead) = &mut self.leadership else { return };
        // Learners and removed nodes get no proposals in any case.
        if !self.config.is_member(peer) {
            return;
        }
        // In a scripted cluster, timing must not decide which Accepts a time bomb counts.
        if known < self.learner.decided() && !self.config.is_scripted {
            lead.lagging.insert(peer);
        } else {
            lead.lagging.remove(&peer);
            // The peer has missed the runs in flight, and can accept no later run without them.
            lead.send_missing(peer, self.now, fx);
        }
    }

    /// Retransmits the undecided commands to a peer that reported a gap.
    pub(crate) fn on_resend(&mut self, from: NodeId, resend: &Resend, fx: &mut Effects) {
        let Leadership::Lead(lead) = &mut self.leadership else { return };
        // A peer sends Resend for every run that it cannot accept, so limit the rate of answers.
        let is_due = lead.resent_at.get(&from).is_none_or(|at| {
            // The last copy of large commands may still be in transit on a slow link.
            let may_repeat = lead.is_small(from) || lead.has_arrived(from, *at);
            self.now >= at + self.config.timing.heartbeat_ticks && may_repeat
        });
        if lead.ballot == resend.ballot && is_due {
            lead.resent_at.insert(from, self.now);
            lead.send_missing(from, self.now, fx);
        }
    }
}

impl Lead {
    /// Sends a peer the commands for which its vote is overdue, if they are small.
    pub(super) fn retry(&mut self, peer: NodeId, now: u64, fx: &mut Effects) {
        if self.is_small(peer) {
            self.send_missing(peer, now, fx);
        }
    }

    /// Schedules a retransmission at `due`, if the peer's echo shows that large commands should
    /// have arrived. The delay allows for the peer's disk sync, which precedes its vote.
    pub(super) fn expect_vote(&mut self, peer: NodeId, due: u64) {
        if self.is_overdue(peer) {
            // Later echoes must not postpone the retransmission.
            self.vote_due.entry(peer).or_insert(due);
        }
    }

    /// Sends large commands again to each peer whose vote was due.
    pub(super) fn retry_large(&mut self, now: u64, fx: &mut Effects) {
        let due: Vec<_> = self.vote_due.extract_if(.., |_, due| *due <= now).collect();
        for (peer, _) in due {
            // The vote may have arrived meanwhile, or another copy may have been sent.
            if self.is_overdue(peer) {
                self.send_missing(peer, now, fx);
            }
        }
    }

    /// Whether a peer's vote for large commands is missing, and no copy of them is in transit.
    fn is_overdue(&self, peer: NodeId) -> bool {
        let resent_at = self.resent_at.get(&peer).copied().unwrap_or(0);
        self.has_arrived(peer, self.proposed_at.max(resent_at)) && !self.is_small(peer)
    }

    /// Whether the commands sent to a non-lagging peer up to `sent_at` have arrived or been lost.
    fn has_arrived(&self, peer: NodeId, sent_at: u64) -> bool {
        self.heartbeats.has_echo_after(peer, sent_at) && !self.lagging.contains(&peer)
    }

    /// Whether the commands that still need this peer's vote are small.
    fn is_small(&self, peer: NodeId) -> bool {
        self.commander.missing_bytes(peer) <= SMALL_BYTES_MAX
    }

    fn send_missing(&mut self, peer: NodeId, now: u64, fx: &mut Effects) {
        // From now on, only the echo of a later heartbeat shows that this copy has left the link.
        if !self.is_small(peer) {
            self.resent_at.insert(peer, now);
        }
        for accept in self.commander.missing(peer) {
            fx.send_early(peer, accept);
        }
    }
}
