//! Asynchronous (*late*) commits in some seeds. The node keeps running, as in the server.
//!
//! A late commit has two stages: until the records are on disk, and until the node learns the
//! result. The node may crash in either stage. In some runs, one node's disk stays slow.

use super::World;
use super::disk::Disk;
use super::event::SimEvent;
use crate::node::Step;
use crate::paxos::{Commit, Committed, NodeId};
use crate::sim::faults::features::Feature;
use crate::sim::faults::scenario::Scenario;
use crate::sim::report::effects::Effect;

/// Whether the commits of a run are asynchronous, and which disk is slow.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LateCommits {
    pub(crate) are_on: bool,
    slow_disk: Option<NodeId>,
}

/// A commit in flight.
#[derive(Debug)]
pub(crate) enum InFlight {
    /// The records reach the disk at this time.
    Begun(u64, Commit<Disk>),
    /// The node learns the result at this time.
    Written(u64, Committed<Disk>),
}

/// One in this many commit stages may crash, with the probability `crash_after_question`.
const CRASH_EVERY: u8 = 8;

impl LateCommits {
    pub(super) fn of(seed: u64, scenario: &Scenario) -> LateCommits {
        let Some(mut rng) = Feature::LateCommits.draw(seed) else {
            return LateCommits { are_on: false, slow_disk: None };
        };
        let has_slow_disk = rng.bool() && scenario.disk.commit_ticks > 0;
        // Node 0 usually leads first, and only a leader hands over because of its disk.
        let node = if rng.bool() { 0 } else { rng.u16(0..scenario.members) };
        let slow_disk = has_slow_disk.then_some(NodeId(node));
        LateCommits { are_on: true, slow_disk }
    }
}

impl World {
    /// Plans the write of a commit that a node has begun.
    pub(super) fn begin_commit(&mut self, node: NodeId, commit: Commit<Disk>) {
        self.effects.insert(Effect::LateCommit);
        let mut delay = self.rng.u64(0..=1);
        // A commit without records settles the log, for which this disk writes nothing.
        if commit.has_records() {
            delay += self.cluster[node].disk.draw_delay();
            if self.faults && self.late_commits.slow_disk == Some(node) {
                let election = self.scenario.election_ticks;
                let stalls = self.rng.u8(0..8) == 0;
                delay += if stalls { 4 * election } else { self.rng.u64(0..=election / 2) };
            }
        }
        self.cluster[node].commit = Some(InFlight::Begun(self.now + delay, commit));
        self.enter_gap(node, delay);
    }

    /// Takes a node's commit to its next stage, if the time has come.
    pub(crate) fn advance_commit(&mut self, node: NodeId) {
        let now = self.now;
        let machine = &mut self.cluster[node];
        match machine.commit.take() {
            Some(InFlight::Begun(due, commit)) if due <= now => {
                let committed = commit.run();
                self.report_commit(node);
                self.checks.committed(&self.cluster[node].disk, &self.cluster[node].archive);
                // The commit's duration has passed. Reporting its outcome may take as long again.
                let busy = self.cluster[node].disk.take_busy();
                let delay = if self.rng.u8(..4) == 0 { busy } else { 0 };
                self.cluster[node].commit = Some(InFlight::Written(now + delay, committed));
                self.enter_gap(node, delay);
            }
            Some(InFlight::Written(due, committed)) if due <= now => {
                if let paused @ 1.. = machine.busy_until.saturating_sub(now) {
                    machine.commit = Some(InFlight::Written(due, committed));
                    return self.plan(paused, SimEvent::Commit(node));
                }
                self.take_turn(node, Step::Committed(committed));
                if self.cluster[node].has_waiting_inputs() {
                    self.wake(node);
                }
            }
            pending => machine.commit = pending,
        }
    }

    fn enter_gap(&mut self, node: NodeId, ticks: u64) {
        if self.rng.u8(..CRASH_EVERY) == 0 && !self.cluster.is_stale(node) {
            self.sometimes_crash(node);
        }
        self.plan(ticks, SimEvent::Commit(node));
    }
}
