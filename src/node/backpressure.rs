//! Slows down the growth of a log that has exceeded its size limit, and cannot be trimmed yet.
//!
//! A follower can fetch slots faster than it writes snapshots. It therefore pauses its catch-up
//! while its log is over the limit and a snapshot is being written. That write needs nothing from a
//! peer, so every pause ends.
//!
//! While a replica is down, a witness trims nothing until it has copied the whole history. Far
//! above its limit, it therefore takes only one proposal window per half election timeout, and
//! ignores further proposals. To the leader they are lost messages, which it sends again. If the
//! majority needs the witness, writers are slowed to that rate, but never stopped.

#[cfg(test)]
mod tests;

use super::{Event, Node};
use crate::paxos::{Command, Config, Envelope, Message, Wal};
use crate::rsm::StateMachine;

/// The proposals that a witness has taken in the current period.
#[derive(Clone, Debug, Default)]
pub(super) struct ProposalBudget {
    period_end: u64,
    spent_bytes: usize,
}

impl ProposalBudget {
    /// Counts a proposal of this size. Returns false if the budget of the period is used up.
    fn spend(&mut self, bytes: usize, config: &Config, now: u64) -> bool {
        if now >= self.period_end {
            self.period_end = now + config.timing.election_ticks / 2;
            self.spent_bytes = 0;
        }
        // The last proposal may exceed the budget, or a large one would never be taken.
        let has_room = self.spent_bytes < config.limits.window_bytes;
        if has_room {
            self.spent_bytes += bytes;
        }
        has_room
    }
}

impl<W: Wal, M: StateMachine> Node<W, M> {
    /// Pauses or resumes the requests for missing slots.
    pub(super) fn pace_catch_up(&mut self) {
        // The whole cluster waits for a leader's catch-up. And a received snapshot replaces the
        // log, so its write is no reason to wait.
        let must_pause = self.compaction.is_writing()
            && self.replica.is_behind()
            && !self.replica.is_leading()
            && !self.transfers.is_installing()
            && self.compaction.is_log_over_limit(&self.replica);
        self.replica.pause_catch_up(must_pause);
    }

    /// Returns whether this node must ignore an event, because it is a proposal beyond the budget.
    pub(super) fn throttles(&mut self, event: &Event) -> bool {
        let Event::Message(Envelope { message: Message::Accept(accept), .. }) = event else {
            return false;
        };
        // Without a transfer, slower writes would gain time for nothing.
        let is_copying = self.transfers.is_receiving() && self.is_witness();
        if !is_copying || !self.compaction.is_log_far_over_limit(&self.replica) {
            return false;
        }
        let bytes = accept.run.commands.iter().map(Command::weight).sum();
        !self.proposal_budget.spend(bytes, self.replica.config(), self.now)
    }
}
