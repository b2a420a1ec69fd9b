//! Detects a slow or hanging disk from the duration of commits.
//!
//! A leader's disk is slow if, in many consecutive commits, the followers decide well before the
//! leader's own vote is durable. The measure is relative, so equally slow disks do not count. A
//! leader with a slow disk transfers its leadership, because it would soon block on the disk. The
//! successor must be in the quorum that decides without the leader, and reach all of that quorum.
//!
//! A node whose commit hangs stops sending, so that peers, clients and monitoring notice. The limit
//! grows if commits are always slow: otherwise such a node could never lead long enough to decide.

use crate::paxos::{Replica, Slot};

/// A commit is late if it ends over an election timeout / `LATE_FRACTION` after its decision.
const LATE_FRACTION: u64 = 16;

/// A late commit must also exceed the decision latency by this factor, and a hanging commit the
/// previous commit's duration. Normal commits vary less: they take one sync or two.
const MARGIN: u64 = 3;

/// The total lateness of consecutive commits, in election timeouts, at which a disk is slow.
const SLOW_ELECTIONS: u64 = 2;

/// The maximum number of times that the lateness limit doubles, once per leadership transfer.
const BACKOFF_MAX: u64 = 4;

/// The minimum and the maximum age at which a commit counts as hanging, in election timeouts.
const HANG_ELECTIONS: u64 = 5;
const HANG_ELECTIONS_MAX: u64 = 20;

/// The delays of a node's commits, in ticks.
#[derive(Clone, Debug)]
pub(super) struct DiskWatch {
    election: u64,
    /// The age of the commit in flight.
    age: u64,
    /// The duration of the last commit with votes.
    previous: u64,
    /// The time during the current commit in which slots were decided without this leader's vote.
    outrun: u64,
    /// The total lateness of the current run of consecutive late commits.
    late: u64,
    /// The number of leadership transfers that a slow disk has caused.
    handovers: u64,
    decisions: DecisionTimer,
}

/// Measures a leader's time from a proposal to its decision, for one proposal at a time.
#[derive(Clone, Debug, Default)]
struct DecisionTimer {
    /// The slot after the last proposal, as of the last tick.
    proposed: Slot,
    sample: Option<Sample>,
    /// The most recently measured decision latency.
    ticks: u64,
}

/// The proposal that is being timed.
#[derive(Clone, Copy, Debug)]
struct Sample {
    /// The slot after the proposal's last one.
    end: Slot,
    age: u64,
}

impl DecisionTimer {
    fn tick(&mut self, elapsed: u64, proposed: Slot, decided: Slot) {
        // Only a new proposal is timed: an older one has waited for an unknown time.
        if self.proposed < proposed && self.sample.is_none() {
            self.sample = Some(Sample { end: proposed, age: 0 });
        }
        self.proposed = proposed;
        let Some(sample) = &mut self.sample else { return };
        if decided < sample.end {
            sample.age += elapsed;
        } else {
            self.ticks = sample.age;
            self.sample = None;
        }
    }
}

impl DiskWatch {
    pub(super) fn new(election: u64) -> DiskWatch {
        let decisions = DecisionTimer::default();
        DiskWatch { election, age: 0, previous: 0, outrun: 0, late: 0, handovers: 0, decisions }
    }

    /// Advances the measurement of a leader's decisions.
    pub(super) fn tick_decisions(&mut self, elapsed: u64, replica: &Replica) {
        if replica.is_leading() {
            self.decisions.tick(elapsed, replica.end(), replica.decided());
        } else {
            // The proposals of an ended leadership may never be decided.
            self.decisions = DecisionTimer::default();
        }
    }

    /// Adds time to the commit in flight. `is_outrun` means that the others decided without it.
    pub(super) fn tick_commit(&mut self, elapsed: u64, is_outrun: bool) {
        self.age += elapsed;
        if is_outrun {
            // Lateness adds up during the commit, so that a long one is noticed before it ends.
            let before = self.lateness();
            self.outrun += elapsed;
            self.late += self.lateness() - before;
        }
    }

    /// The time by which the commit in flight is late.
    fn lateness(&self) -> u64 {
        // If the followers need long too, their disks are no better.
        let tolerance = (self.election / LATE_FRACTION).max(self.decisions.ticks * MARGIN);
        self.outrun.saturating_sub(tolerance)
    }

    pub(super) fn on_commit(&mut self, had_votes: bool) {
        // A commit without votes cannot be outrun, so it says nothing in favour of the disk. It may
        // even write nothing: as `previous`, it would reset the limit for a hang to its minimum,
        // and the next vote on a disk that is always slow could count as hanging.
        if had_votes {
            self.previous = self.age;
            // One commit in time ends the run: a stall now and then is no reason for a transfer.
            if self.lateness() == 0 {
                self.late = 0;
            }
        }
        self.age = 0;
        self.outrun = 0;
    }

    /// Returns whether the disk is slow. If so, the next verdict needs new evidence.
    pub(super) fn take_slow(&mut self) -> bool {
        let is_slow = self.is_slow();
        if is_slow {
            self.late = 0;
        }
        is_slow
    }

    /// Counts a leadership transfer that the slow disk has caused.
    pub(super) fn on_handover(&mut self) {
        self.handovers += 1;
    }

    pub(super) fn handovers(&self) -> u64 {
        self.handovers
    }

    fn is_slow(&self) -> bool {
        // If this node is elected again and again, its transfers must not disrupt the cluster at a
        // constant rate.
        self.late >= (self.election * SLOW_ELECTIONS) << self.handovers.min(BACKOFF_MAX)
    }

    /// Whether the commit in flight takes far longer than the last. The minimum lets a fast disk
    /// stall briefly, and the maximum keeps a disk that gets ever slower from hanging unnoticed.
    pub(super) fn hangs(&self) -> bool {
        let least = self.election * HANG_ELECTIONS;
        let most = self.election * HANG_ELECTIONS_MAX;
        self.age >= (self.previous * MARGIN).clamp(least, most)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of commits until the disk counts as slow. The commits cycle through
    /// `outrun`, the times by which they end after the decision.
    fn commits_until_slow(outrun: &[u64]) -> Option<usize> {
        let mut watch = DiskWatch::new(400);
        outrun.iter().cycle().take(1000).position(|outrun| {
            watch.tick_commit(100, false);
            watch.tick_commit(*outrun, true);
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
        watch.tick_commit(1999, false);
        assert!(!watch.hangs());
        watch.tick_commit(1, false);
        assert!(watch.hangs());
        watch.on_commit(false);
        assert!(!watch.hangs());
    }

    /// Fails if a leader falls silent in each commit of a disk that is always slow, or if such a
    /// disk can hang unnoticed.
    #[test]
    fn the_limit_for_a_commit_follows_the_one_before() {
        let mut watch = DiskWatch::new(400);
        watch.tick_commit(2000, false);
        watch.on_commit(true);
        for limit in [6000, 8000, 8000] {
            watch.tick_commit(limit - 1, false);
            assert!(!watch.hangs());
            watch.tick_commit(1, false);
            assert!(watch.hangs());
            watch.on_commit(true);
        }
    }
}
