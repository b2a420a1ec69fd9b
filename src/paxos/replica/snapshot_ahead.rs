//! The rules for a replica that starts with a snapshot ahead of its log's decided mark.
//!
//! Only the log records the membership. If the snapshot could advance the log, the replica would
//! skip any reconfiguration between the two, and would pass the old membership on with the
//! snapshot. So the log stays where it is, and the replica catches up like any other that lags. The
//! `Node` keeps the snapshot's state, skips the slots that it includes, and does not offer the
//! snapshot to peers until the log has reached it. Nothing is deleted.
//!
//! There are three causes, which the store alone cannot tell apart:
//!
//! | cause | how the log reaches the snapshot |
//! |---|---|
//! | a crash before a received snapshot is installed | catch-up, or a peer's offer of members |
//! | a crash of an earlier release, whose mark may trail its snapshot | catch-up, or an election |
//! | the log was replaced by an old copy | only from a peer that has the slots |
//!
//! In the last case, a quorum may have lost the slots, and would decide other commands in them. A
//! replica whose log ends before its snapshot therefore supports no other candidate. It may
//! campaign itself, because phase 1 finds every decided slot unless a log was rolled back. If phase
//! 1 ends before the snapshot, the replica does not lead, and waits for a peer.

use super::Replica;
use crate::paxos::ballot::Slot;
use crate::paxos::election::scout::Adopted;

/// The snapshot with which a replica has started.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct StartupSnapshot {
    /// The first slot that the snapshot does not include.
    end: Slot,
    /// Whether phase 1 has shown that a quorum lacks slots which the snapshot includes.
    is_beyond_quorum: bool,
}

impl Replica {
    /// Records that this node starts with a snapshot of all slots below `end`.
    pub(crate) fn start_with_snapshot(&mut self, end: Slot) {
        self.startup_snapshot = StartupSnapshot { end, is_beyond_quorum: false };
    }

    /// The first slot that the snapshot from this node's start does not include.
    pub(crate) fn startup_snapshot_end(&self) -> Slot {
        self.startup_snapshot.end
    }

    /// Whether the log has yet to reach the snapshot, so that the members at its slot are unknown.
    pub(crate) fn is_behind_snapshot(&self) -> bool {
        self.learner.decided() < self.startup_snapshot.end
    }

    /// Whether the log lacks even the votes for some slots of the snapshot.
    pub(crate) fn ends_before_snapshot(&self) -> bool {
        self.acceptor.state.end() < self.startup_snapshot.end
    }

    /// Whether this node may grant another node's pre-vote or promise its ballot.
    pub(crate) fn may_support_candidates(&self) -> bool {
        // A witness cannot campaign, so its refusal could block a cluster after an ordinary crash.
        !self.ends_before_snapshot() || self.config.is_witness()
    }

    /// Checks the result of phase 1 against the snapshot. Returns whether this node may lead.
    pub(crate) fn check_adopted_against_snapshot(&mut self, adopted: &Adopted) -> bool {
        // After an adopted reconfiguration, the new members run phase 1 for the remaining slots.
        let is_complete = adopted.end() >= self.startup_snapshot.end || adopted.closes();
        self.startup_snapshot.is_beyond_quorum = !is_complete;
        is_complete
    }

    /// Whether only a peer can supply the slots of the snapshot, so that a campaign is useless.
    pub(crate) fn awaits_slots_of_snapshot(&self) -> bool {
        self.startup_snapshot.is_beyond_quorum && self.is_behind_snapshot()
    }
}
