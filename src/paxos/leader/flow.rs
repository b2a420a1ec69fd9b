//! Flow control: which peers get a leader's proposals, and when a proposal is sent again.
//!
//! A peer that lags cannot accept new commands. It gets none until it has caught up, because they
//! would take the bandwidth that it needs for that. Large commands are sent again only after an
//! echo has shown that the earlier copy is no longer on its way.

use super::{Lead, Leadership};
use crate::paxos::ballot::{NodeId, Slot};
use crate::paxos::durable::Effects;
use crate::paxos::message::Resend;
use crate::paxos::replica::Replica;

/// The size up to which commands are sent again on a timeout alone, in bytes. With the default
/// timeouts, these copies take at most a sixth of 1 Mbit/s.
const SMALL_BYTES: usize = 2 << 10;

impl Replica {
    /// Notes that a peer was sent the decided commands below `known`. A leader pauses its proposals
    /// to that peer if more is decided, and otherwise continues with those that the peer lacks.
    pub(crate) fn note_served(&mut self, peer: NodeId, known: Slot, fx: &mut Effects) {
        let Leadership::Lead(lead) = &mut self.leadership else { return };
        if !self.config.is_member(peer) {
            return;
        }
        if known < self.learner.decided() {
            lead.lagging.insert(peer);
        } else {
            lead.lagging.remove(&peer);
            lead.send_missing(peer, self.now, fx);
        }
    }

    /// Answers a peer that lacks earlier commands.
    pub(crate) fn on_resend(&mut self, from: NodeId, resend: &Resend, fx: &mut Effects) {
        let Leadership::Lead(lead) = &mut self.leadership else { return };
        // A node asks for earlier commands with each run that it cannot accept. One answer is
        // enough.
        let is_due = lead.resent_at.get(&from).is_none_or(|at| {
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

    /// Handles an echo. If it shows that large commands should have arrived, their vote is due at
    /// the given time. The echo comes first, because a vote waits for the disk.
    pub(super) fn expect_vote(&mut self, peer: NodeId, due: u64) {
        if self.is_overdue(peer) {
            self.vote_due.entry(peer).or_insert(due);
        }
    }

    /// Sends large commands again to each peer whose vote was due.
    pub(super) fn retry_large(&mut self, now: u64, fx: &mut Effects) {
        let due: Vec<_> = self.vote_due.extract_if(.., |_, due| *due <= now).collect();
        for (peer, _) in due {
            if self.is_overdue(peer) {
                self.send_missing(peer, now, fx);
            }
        }
    }

    /// Whether a peer has not voted for large commands of which no copy is on its way.
    fn is_overdue(&self, peer: NodeId) -> bool {
        let resent_at = self.resent_at.get(&peer).copied().unwrap_or(0);
        self.has_arrived(peer, self.proposed_at.max(resent_at)) && !self.is_small(peer)
    }

    /// Whether a peer that can accept commands has received those sent until this time, unless they
    /// were lost.
    fn has_arrived(&self, peer: NodeId, sent_at: u64) -> bool {
        self.pulse.has_echo_after(peer, sent_at) && !self.lagging.contains(&peer)
    }

    /// Whether the commands for which a peer has not voted are small.
    fn is_small(&self, peer: NodeId) -> bool {
        self.commander.missing_bytes(peer) <= SMALL_BYTES
    }

    fn send_missing(&mut self, peer: NodeId, now: u64, fx: &mut Effects) {
        if !self.is_small(peer) {
            self.resent_at.insert(peer, now);
        }
        for accept in self.commander.missing(peer) {
            fx.send_early(peer, accept);
        }
    }
}
