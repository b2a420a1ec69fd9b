//! Counts a partly received message as a sign of life of its sender.
//!
//! A large message can take longer on a slow link than any timeout, and heartbeats and answers wait
//! behind it. So the transport reports that bytes arrive, and each timeout that waits for the same
//! peer restarts. This serves liveness only: nothing here is a promise or a vote.

use super::Replica;
use crate::paxos::ballot::NodeId;
use crate::paxos::durable::Effects;
use crate::paxos::leader::Leadership;
use crate::paxos::stores::voting::VotingState;

/// The round of an echo that answers no heartbeat. Real rounds begin at 1, so no read is confirmed.
const NO_ROUND: u64 = 0;

impl Replica {
    /// Records that part of a message from this peer has arrived. The next tick resets its
    /// timeouts.
    pub(crate) fn note_receiving(&mut self, from: NodeId) {
        self.receiving.insert(from);
    }

    /// Restarts the timeouts that wait for the peers from which bytes have arrived.
    ///
    /// On a slow link, a large message can delay heartbeats and replies beyond any timeout. Partial
    /// messages therefore count as contact. Only liveness depends on this rule.
    pub(super) fn tick_receiving(&mut self, fx: &mut Effects) {
        let (now, timing) = (self.now, self.config.timing);
        while let Some(from) = self.receiving.pop_first() {
            self.learner.on_contact(from, now);
            self.removal_poll_due = self.removal_poll_due.max(now + timing.reach_ticks);
            if let VotingState::Rejoining(rejoining) = &mut self.voting
                && !rejoining.responses.contains_key(&from)
            {
                rejoining.due = now + timing.reach_ticks;
            }
            match &mut self.leadership {
                Leadership::None => self.on_leader_bytes(from, fx),
                Leadership::Campaign(campaign) if !campaign.scout.has_promise_of(from) => {
                    campaign.retry_at = now + timing.heartbeat_ticks * 2;
                    campaign.until = campaign.until.max(now + timing.reach_ticks);
                }
                Leadership::Campaign(_) => (),
                Leadership::Lead(lead) => lead.heartbeats.on_contact(from, now),
            }
        }
    }

    /// Treats bytes from the leader like a heartbeat, so that neither side times out.
    fn on_leader_bytes(&mut self, from: NodeId, fx: &mut Effects) {
        let leads = self.election.recent_leader(&self.config, self.now) == Some(from);
        let Some(ballot) = self.view().filter(|view| leads && view.node == from) else { return };
        self.election.on_leader_contact(&self.config, ballot, self.now);
        if self.may_vote() || self.config.is_learner(self.config.node) {
            self.send_echo(ballot, NO_ROUND, fx);
        }
    }
}
