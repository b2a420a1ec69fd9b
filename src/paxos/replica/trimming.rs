//! Trimming: which slots a log may drop, and what a replica does if its peers dropped too many.
//!
//! A log may drop a slot once the slot is decided here and a snapshot at or above it is durable.
//! The node around this replica owns the snapshots and reports them with [`Input::Trim`]. Around a
//! witness, the node waits until enough other members have reported theirs (see
//! `snapshot_coverage`). Nothing else is ever dropped: the record of the trim repeats the promise,
//! the decided mark, the chain of accepted commands and the incarnations. The record of the trim is
//! on disk before the first old record is removed.
//!
//! A replica is *stranded* if its peers have trimmed its next slot. Only a snapshot can help a
//! stranded replica. Until the snapshot arrives, the replica votes for nothing new and leaves the
//! leadership to others.
//!
//! [`Input::Trim`]: crate::paxos::Input::Trim

use super::Replica;
use crate::paxos::ballot::Slot;
use crate::paxos::durable::Effects;

/// The number of election timeouts for which a node that needs a snapshot does not try to lead.
/// After that time, the peer's report of its trim point may be outdated.
const STRANDED_TIMEOUT_ELECTIONS: u64 = 4;

impl Replica {
    /// Whether this node needs a snapshot, because a peer has trimmed the slots that it lacks.
    #[must_use]
    pub fn is_stranded(&self) -> bool {
        self.learner.is_stranded(self.now, self.config.timing.election_ticks * STRANDED_TIMEOUT_ELECTIONS)
    }

    /// Drops the slots below `below` from the log, but never above the durable decided mark.
    pub(crate) fn on_trim(&mut self, below: Slot, fx: &mut Effects) {
        let state = &mut self.acceptor.state;
        let below = below.min(state.mark()).min(self.learner.decided());
        if state.trimmed() < below {
            state.trim(below).into_iter().for_each(|record| fx.record(state, record));
        }
    }

    /// Replaces the log below `below` with a peer's snapshot, which is held here or by a quorum.
    pub(crate) fn on_install(&mut self, below: Slot, fx: &mut Effects) {
        if self.learner.decided() >= below {
            return;
        }
        // A leader must decide its own proposals by votes, so it cannot skip ahead to a snapshot.
        self.step_down(fx);
        let state = &mut self.acceptor.state;
        state.trim(below).into_iter().for_each(|record| fx.record(state, record));
        self.learner.on_installed(below);
        self.learner.advance_over_held(state, self.applied, fx);
    }
}
