//! Notices a disk that is slow or hangs, from the time that passes during commits.
//!
//! A leader's disk is slow if the others decide well before its own vote is durable, commit after
//! commit. The leader then hands over: it would slow the cluster down once a follower fails. The
//! measure is relative, so nobody hands over if all disks are slow, or stall together.
//!
//! A node whose commit hangs falls silent, so that its peers, clients and monitoring notice.

use super::Node;
use crate::paxos::{Input, Wal};
use crate::rsm::StateMachine;

/// A commit is late if it ends this fraction of an election timeout after the decision.
const LATE_FRACTION: u64 = 16;

/// The number of election timeouts for which a leader's commits may be late in a row.
const SLOW_ELECTIONS: u64 = 2;

/// The number of handovers that each double that time. A successor may be unable to lead.
const BACKOFF_MAX: u64 = 4;

/// The number of election timeouts after which a commit counts as hanging.
const HANG_ELECTIONS: u64 = 5;

/// The delays of a node's commits, in ticks.
#[derive(Clone, Debug)]
pub(super) struct DiskWatch {
    election: u64,
    /// The age of the commit in flight.
    age: u64,
    /// The part of that time in which slots were decided without this leader's vote.
    outrun: u64,
    /// The time by which the latest commits were late, since the last one that was not.
    late: u64,
    /// The number of handovers that a slow disk has caused.
    handovers: u64,
}

impl DiskWatch {
    pub(super) fn new(election: u64) -> DiskWatch {
        DiskWatch { election, age: 0, outrun: 0, late: 0, handovers: 0 }
    }

    /// Notes time in which a commit was in flight.
    fn pass(&mut self, elapsed: u64, is_outrun: bool) {
        self.age += elapsed;
        if is_outrun {
            let before = self.lateness();
            self.outrun += elapsed;
            self.late += self.lateness() - before;
        }
    }

    /// The time by which the commit in flight is late.
    fn lateness(&self) -> u64 {
        self.outrun.saturating_sub(self.election / LATE_FRACTION)
    }

    /// Notes the end of a commit.
    pub(super) fn on_commit(&mut self, had_votes: bool) {
        if had_votes && self.lateness() == 0 {
            self.late = 0;
        }
        (self.age, self.outrun) = (0, 0);
    }

    fn is_slow(&self) -> bool {
        self.late >= (self.election * SLOW_ELECTIONS) << self.handovers.min(BACKOFF_MAX)
    }

    pub(super) fn hangs(&self) -> bool {
        self.age >= self.election * HANG_ELECTIONS
    }
}

impl<W: Wal, M: StateMachine> Node<W, M> {
    /// Advances the time. Returns the order to hand over if this node leads with a slow disk.
    pub(super) fn tick_disk(&mut self, elapsed: u64) -> Option<Input> {
        if !self.is_committing() {
            return None;
        }
        let is_decided = |slot| slot < self.replica.decided();
        let is_outrun = self.replica.is_leading()
            && self.persister.first_pending_vote().is_some_and(is_decided);
        self.disk_watch.pass(elapsed, is_outrun);
        if !self.disk_watch.is_slow() || self.replica.is_handing_over() {
            return None;
        }
        let heir = self.heir(None).ok()?;
        self.disk_watch.late = 0;
        self.disk_watch.handovers += 1;
        Some(Input::Handover(heir))
    }

    /// The number of handovers that this node has begun because its disk was slow.
    pub(crate) fn slow_disk_handovers(&self) -> u64 {
        self.disk_watch.handovers
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The number of commits after which the disk counts as slow. Each is outrun for one of these
    /// times, in turn.
    fn commits_until_slow(outrun: &[u64]) -> Option<usize> {
        let mut watch = DiskWatch::new(400);
        outrun.iter().cycle().take(1000).position(|outrun| {
            watch.pass(100, false);
            watch.pass(*outrun, true);
            let is_slow = watch.is_slow();
            watch.on_commit(true);
            is_slow
        })
    }

    /// Fails if a leader hands over for disks that are all slow, or for stalls now and then.
    #[test]
    fn only_a_disk_that_stays_behind_the_others_is_slow() {
        assert_eq!(commits_until_slow(&[0]), None);
        assert_eq!(commits_until_slow(&[25]), None);
        assert_eq!(commits_until_slow(&[800, 0]), None);
        assert_eq!(commits_until_slow(&[80]), Some(14));
        assert_eq!(commits_until_slow(&[825]), Some(0));
    }

    /// Fails if a leader that is elected again and again disrupts the cluster at a constant rate.
    #[test]
    fn handovers_back_off() {
        let is_slow =
            |handovers, late| DiskWatch { handovers, late, ..DiskWatch::new(400) }.is_slow();
        assert!(!is_slow(1, 1599) && is_slow(1, 1600));
        assert!(!is_slow(99, 12_799) && is_slow(99, 12_800));
    }

    /// Fails if the age of a commit counts towards the next one.
    #[test]
    fn a_commit_hangs_after_five_election_timeouts() {
        let mut watch = DiskWatch::new(400);
        watch.pass(1999, false);
        assert!(!watch.hangs());
        watch.pass(1, false);
        assert!(watch.hangs());
        watch.on_commit(false);
        assert!(!watch.hangs());
    }
}
