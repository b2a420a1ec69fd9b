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

/// The round of an echo that answers no heartbeat. Rounds begin at 1, so it confirms no read.
const NO_ROUND: u64 = 0;

impl Replica {
    /// Notes that a part of a message from this peer has arrived. The next tick acts on it.
    pub(crate) fn note_receiving(&mut self, from: NodeId) {
        self.receiving.insert(from);
    }

    /// Restarts the timeouts that wait for the peers from which bytes have arrived.
    pub(super) fn tick_receiving(&mut self, fx: &mut Effects) {
        let (now, timing) = (self.now, self.config.timing);
        while let Some(from) = self.receiving.pop_first() {
            self.learner.hear(from, now);
            self.leaving_due = self.leaving_due.max(now + timing.reach_ticks);
            if let VotingState::Rejoining(rejoining) = &mut self.voting
                && !rejoining.testimonies.contains_key(&from)
            {
                rejoining.due = now + timing.reach_ticks;
            }
            match &mut self.leadership {
                Leadership::None => self.keep_following(from, fx),
                Leadership::Campaign(campaign) if !campaign.scout.has_promise_of(from) => {
                    campaign.retry_at = now + timing.heartbeat_ticks * 2;
                    campaign.until = campaign.until.max(now + timing.reach_ticks);
                }
                Leadership::Campaign(_) => (),
                Leadership::Lead(lead) => lead.pulse.hear(from, now),
            }
        }
    }

    /// Acts as on a heartbeat if this peer leads, so that neither side gives up on the other.
    fn keep_following(&mut self, from: NodeId, fx: &mut Effects) {
        let leads = self.election.heard(&self.config, self.now) == Some(from);
        let Some(ballot) = self.view().filter(|view| leads && view.node == from) else { return };
        self.election.hear(&self.config, ballot, self.now);
        if self.may_vote() || self.config.is_learner(self.config.node) {
            self.echo(ballot, NO_ROUND, fx);
        }
    }
}
