//! Determines how long a replica can go without a tick.

use super::Replica;
use crate::paxos::leader::{Lead, Leadership};
use crate::paxos::stores::voting::VotingState;

impl Replica {
    /// The number of ticks until this replica sends a heartbeat or stops trusting its leader.
    /// Returns 0 if it has other work, whose timers need frequent ticks.
    pub(crate) fn idle_ticks(&self) -> u64 {
        let is_settled = matches!(self.voting, VotingState::Full)
            && self.disputes.is_empty()
            && self.receiving.is_empty()
            && self.has_complete_log()
            && !self.has_delayed_records()
            && !self.is_behind();
        // A script's orders take effect at the next tick.
        if !is_settled || self.config.is_scripted {
            return 0;
        }
        let until = match &self.leadership {
            // No pre-vote begins while the leader counts as recent.
            Leadership::None => self.election.leader_recent_until(&self.config),
            Leadership::Campaign(_) => None,
            Leadership::Lead(lead) => lead.idle_until(self.config.timing.quorum_ticks),
        };
        until.map_or(0, |until| until.saturating_sub(self.now))
    }
}

impl Lead {
    /// The time of the next heartbeat, if nothing else can become due before it.
    fn idle_until(&self, quorum_ticks: u64) -> Option<u64> {
        let heartbeat_at = self.heartbeats.next_periodic_at();
        let is_idle = self.commander.is_idle()
            && self.adopted.is_none()
            && !self.intake.has_command()
            && !self.heartbeats.has_waiting_reads()
            && self.vote_due.is_empty()
            && self.handover.is_none()
            && self.link_check.is_none()
            && self.closing.is_none()
            // A leader that is about to lose its quorum must step down on time.
            && self.heartbeats.has_recent_quorum(heartbeat_at, quorum_ticks);
        is_idle.then_some(heartbeat_at)
    }
}
