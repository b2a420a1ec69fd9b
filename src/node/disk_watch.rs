//! Notices a disk that is slow or hangs, from the time that passes during commits.
//!
//! A leader's disk is slow if the others decide well before its own vote is durable, commit after
//! commit. The measure is relative, so no disk counts as slow if all are, or stall together.
//! The leader then hands over, because it would soon have to wait for its disk. But it keeps the
//! leadership unless one of the members that decide without it reaches all the others of them.
//!
//! A node whose commit hangs falls silent, so that its peers, clients and monitoring notice. A disk
//! that is always this slow does not hang: its node would never keep a leadership until a decision.

use super::Node;
use crate::paxos::{Input, Slot, Wal};
use crate::rsm::StateMachine;

/// A commit is late if it ends this fraction of an election timeout after the decision.
const LATE_FRACTION: u64 = 16;

/// The factor by which a late commit also exceeds the time of a decision, and a hanging commit the
/// time of the commit before. Commits on one disk differ by less: they take one sync or two.
const MARGIN: u64 = 3;

/// The number of election timeouts for which a leader's commits may be late in a row.
const SLOW_ELECTIONS: u64 = 2;

/// The number of handovers that each double that time. This node may be elected again.
const BACKOFF_MAX: u64 = 4;

/// The number of election timeouts after which a commit counts as hanging: at least, and at most.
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
    /// The part of the age in which slots were decided without this leader's vote.
    outrun: u64,
    /// The time by which the latest commits were late, since the last one that was not.
    late: u64,
    /// The number of handovers that a slow disk has caused.
    handovers: u64,
    decisions: DecisionTimer,
}

/// Measures a leader's time from a proposal to its decision, for one proposal at a time.
#[derive(Clone, Debug, Default)]
struct DecisionTimer {
    /// The end of the proposals at the last tick.
    proposed: Slot,
    /// The end of the proposal that is timed, and its age.
    sample: Option<(Slot, u64)>,
    /// The latest result.
    ticks: u64,
}

impl DecisionTimer {
    fn tick(&mut self, elapsed: u64, proposed: Slot, decided: Slot) {
        if std::mem::replace(&mut self.proposed, proposed) < proposed {
            self.sample.get_or_insert((proposed, 0));
        }
        match &mut self.sample {
            Some((end, age)) if decided < *end => *age += elapsed,
            Some((_, age)) => (self.ticks, self.sample) = (*age, None),
            None => (),
        }
    }
}

impl DiskWatch {
    pub(super) fn new(election: u64) -> DiskWatch {
        let decisions = DecisionTimer::default();
        DiskWatch { election, age: 0, previous: 0, outrun: 0, late: 0, handovers: 0, decisions }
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
        let tolerance = (self.election / LATE_FRACTION).max(self.decisions.ticks * MARGIN);
        self.outrun.saturating_sub(tolerance)
    }

    /// Notes the end of a commit.
    pub(super) fn on_commit(&mut self, had_votes: bool) {
        if had_votes && self.lateness() == 0 {
            self.late = 0;
        }
        if had_votes {
            self.previous = self.age;
        }
        (self.age, self.outrun) = (0, 0);
    }

    fn is_slow(&self) -> bool {
        self.late >= (self.election * SLOW_ELECTIONS) << self.handovers.min(BACKOFF_MAX)
    }

    pub(super) fn hangs(&self) -> bool {
        let (least, most) = (self.election * HANG_ELECTIONS, self.election * HANG_ELECTIONS_MAX);
        self.age >= (self.previous * MARGIN).clamp(least, most)
    }
}

impl<W: Wal, M: StateMachine> Node<W, M> {
    /// Advances the time. Returns the order to hand over if this node leads with a slow disk.
    pub(super) fn tick_disk(&mut self, elapsed: u64) -> Option<Input> {
        let (is_leading, decided) = (self.replica.is_leading(), self.replica.decided());
        match is_leading {
            true => self.disk_watch.decisions.tick(elapsed, self.replica.end(), decided),
            false => self.disk_watch.decisions = DecisionTimer::default(),
        }
        if self.is_committing() {
            let vote = self.persister.first_pending_vote();
            self.disk_watch.pass(elapsed, is_leading && vote.is_some_and(|slot| slot < decided));
        }
        if self.replica.is_handing_over() {
            return None;
        }
        if self.disk_watch.is_slow() {
            self.disk_watch.late = 0;
            self.check_successor();
        }
        let successor = self.replica.take_checked_successor()?;
        self.disk_watch.handovers += 1;
        Some(Input::Handover(successor))
    }

    /// Chooses a successor from a quorum that decides without this node, and checks its links.
    /// Earlier releases do not forward the probes, so this node keeps leading among them.
    fn check_successor(&mut self) {
        let voters = self.replica.fastest_voters();
        if voters.len() >= self.replica.config().quorum()
            && let Ok(successor) = self.next_in_ring(voters.clone())
        {
            self.replica.check_links(successor, &voters);
        }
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

    /// Fails if a leader falls silent in each commit of a disk that is always slow, or if such a
    /// disk can hang unnoticed.
    #[test]
    fn the_limit_for_a_commit_follows_the_one_before() {
        let mut watch = DiskWatch::new(400);
        watch.pass(2000, false);
        watch.on_commit(true);
        for limit in [6000, 8000, 8000] {
            watch.pass(limit - 1, false);
            assert!(!watch.hangs());
            watch.pass(1, false);
            assert!(watch.hangs());
            watch.on_commit(true);
        }
    }
}
