//! Asynchronous (*late*) commits, in two of five seeds. The node keeps running, as in the server.
//!
//! A late commit has two stages: until the records are on disk, and until the node learns the
//! result. The node may crash in either stage. In some runs, one node's disk stays slow.

use super::World;
use super::disk::{Disk, DiskError};
use super::event::SimEvent;
use super::machine::Running;
use crate::node::{self, Event, Output};
use crate::paxos::{Commit, Committed, Network, NodeId};
use crate::sim::faults::scenario::Scenario;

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
        let node = NodeId((seed / 5 % u64::from(scenario.members)) as u16);
        let slow_disk = (seed % 5 == 4 && scenario.disk.commit_ticks > 0).then_some(node);
        LateCommits { are_on: seed % 5 >= 3, slow_disk }
    }
}

/// The outputs of a node, and the commit that it has begun.
type Driven = (Vec<Output>, Option<Commit<Disk>>);

/// Passes events, or the result of its commit, to a node.
pub(super) fn drive(
    node: &mut Running,
    events: Vec<Event>,
    ended: Option<Committed<Disk>>,
    network: &mut impl Network,
) -> Result<Driven, node::Error<DiskError>> {
    let mut outputs = match ended {
        Some(committed) => node.finish(committed, network)?,
        None => node.begin(events, network)?,
    };
    let commit = node.take_commit();
    if commit.is_some() {
        outputs.extend(node.proceed(network)?);
    }
    Ok((outputs, commit))
}

impl World {
    /// Plans the write of a commit that a node has begun.
    pub(super) fn begin_commit(&mut self, node: NodeId, commit: Commit<Disk>) {
        let mut delay = self.disk(node).draw_delay() + self.rng.u64(0..=1);
        if self.faults && self.late_commits.slow_disk == Some(node) {
            delay += self.rng.u64(0..=self.scenario.election_ticks / 2);
        }
        self.machine(node).commit = Some(InFlight::Begun(self.now + delay, commit));
        self.enter_gap(node, delay);
    }

    /// Takes a node's commit to its next stage, if the time has come.
    pub(crate) fn advance_commit(&mut self, node: NodeId) {
        let now = self.now;
        let machine = self.machine(node);
        match machine.commit.take() {
            Some(InFlight::Begun(due, commit)) if due <= now => {
                let (committed, index) = (commit.run(), usize::from(node.0));
                self.report_commit(node);
                self.checks.committed(&self.disks[index], &self.machines[index].archive);
                // The commit's duration has passed. Reporting its outcome may take as long again.
                let busy = self.disks[index].take_busy();
                let delay = if self.rng.u8(..4) == 0 { busy } else { 0 };
                self.machine(node).commit = Some(InFlight::Written(now + delay, committed));
                self.enter_gap(node, delay);
            }
            Some(InFlight::Written(due, committed)) if due <= now => {
                if let paused @ 1.. = machine.busy_until.saturating_sub(now) {
                    machine.commit = Some(InFlight::Written(due, committed));
                    return self.plan(paused, SimEvent::Commit(node));
                }
                self.take_turn(node, Vec::new(), Some(committed));
                if self.machine(node).has_waiting_events() {
                    self.wake(node);
                }
            }
            pending => machine.commit = pending,
        }
    }

    fn enter_gap(&mut self, node: NodeId, ticks: u64) {
        if self.rng.u8(..CRASH_EVERY) == 0 && !self.is_stale(node) {
            self.sometimes_crash(node);
        }
        self.plan(ticks, SimEvent::Commit(node));
    }
}
