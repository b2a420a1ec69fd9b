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
            self.now >= at + self.config.timing.heartbeat_ticks && lead.may_repeat(from, *at)
        });
        if lead.ballot == resend.ballot && is_due {
            lead.resent_at.insert(from, self.now);
            lead.send_missing(from, self.now, fx);
        }
    }
}

impl Lead {
    /// Sends a peer the commands for which its vote is overdue.
    pub(super) fn retry(&mut self, peer: NodeId, now: u64, fx: &mut Effects) {
        let resent_at = self.resent_at.get(&peer).copied().unwrap_or(0);
        if self.may_repeat(peer, self.proposed_at.max(resent_at)) {
            self.send_missing(peer, now, fx);
        }
    }

    /// Whether a peer may get another copy of the commands that were last sent at this time.
    fn may_repeat(&self, peer: NodeId, sent_at: u64) -> bool {
        self.commander.missing_bytes(peer) <= SMALL_BYTES
            || (self.pulse.has_echo_after(peer, sent_at) && !self.lagging.contains(&peer))
    }

    fn send_missing(&mut self, peer: NodeId, now: u64, fx: &mut Effects) {
        if self.commander.missing_bytes(peer) > SMALL_BYTES {
            self.resent_at.insert(peer, now);
        }
        for accept in self.commander.missing(peer) {
            fx.send_early(peer, accept);
        }
    }
}
