//! Tests of [`Compaction`] without a node.

use super::*;
use crate::paxos::{Incarnation, Record, Timing};
use crate::rsm::Executor;
use crate::rsm::machine::Stateless;

const PACE: Pace = Pace { snapshot_slots: 10, margin_slots: 3, ..Pace::NEVER };

/// The parts of a node that compaction works with, on a log of 100 decided no-ops.
struct Parts {
    compaction: Compaction,
    replica: Replica,
    executor: Executor<Stateless>,
}

impl Parts {
    fn new() -> Parts {
        let config = Config::new(NodeId(0), Incarnation(1), 3, Timing::from_election(400));
        let learned = Record::Learned { first: Slot(0), commands: vec![Command::Noop; 100] };
        let log = AcceptorState::replay([learned, Record::Decided(Slot(100))]);
        Parts {
            compaction: Compaction::new(PACE, SMALL_SNAPSHOT_BYTES, None),
            replica: Replica::recover(config, log),
            executor: Executor::new(Stateless),
        }
    }

    /// Applies the slots below `end`, and returns the slots of the snapshots that were begun.
    fn apply_until(&mut self, end: u64) -> Vec<u64> {
        let mut begun = Vec::new();
        for slot in (self.executor.applied().0..end).map(Slot) {
            self.executor.apply(slot, &Command::Noop);
            let config = self.replica.config();
            if self.compaction.count(slot, &Command::Noop)
                && self.compaction.on_due(&Command::Noop, config, Extent::default(), || 0)
            {
                let job = SnapshotJob::own(self.executor.freeze());
                job.run(&mut crate::rsm::MemoryArchive::default(), || false).expect("in memory");
                begun.push(job.slot().0);
                self.compaction.begin_write(job);
            }
        }
        begun
    }

    fn trim(&mut self, needed: Option<u64>) -> Option<Input> {
        self.compaction.begin_trim(needed.map(Slot), self.replica.state(), 0)
    }
}

/// Fails if snapshots pile up behind a slow disk, if a skipped one moves the later ones to other
/// slots, or if a snapshot is offered before it is durable.
#[test]
fn one_snapshot_is_written_at_a_time() {
    let mut parts = Parts::new();
    assert_eq!(parts.apply_until(25), [10]);
    assert!(parts.compaction.newest().is_none());
    parts.compaction.on_durable(Slot(10), None, 0);
    assert_eq!(parts.compaction.snapshot_slot(), Slot(10));
    assert_eq!(parts.apply_until(35), [30]);
}

/// Fails if a trim ignores the margin or a receiver, or outlives the snapshots that allowed it.
#[test]
fn a_trim_spares_the_margin_and_the_slots_of_receivers() {
    let mut parts = Parts::new();
    assert_eq!(parts.trim(None), Some(Input::Trim(Slot(0))));
    parts.compaction.allow_trim(Slot(50), parts.replica.state());
    assert_eq!(parts.trim(None), Some(Input::Trim(Slot(47))));
    assert_eq!(parts.trim(Some(20)), Some(Input::Trim(Slot(20))));
    assert_eq!(parts.trim(Some(60)), Some(Input::Trim(Slot(47))));
    parts.compaction.on_snapshots_dropped();
    assert_eq!(parts.trim(None), Some(Input::Trim(Slot(0))));
}

/// Fails if a receiver can make the log grow without a limit, or is dropped although it holds no
/// trim back.
#[test]
fn a_receiver_gets_three_quarters_of_the_log() {
    let mut parts = Parts::new();
    parts.compaction.limit_log(80 * Command::Noop.weight() as u64);
    assert!(parts.compaction.can_retain(Slot(0), &parts.replica));
    parts.compaction.allow_trim(Slot(90), parts.replica.state());
    assert!(parts.compaction.can_retain(Slot(40), &parts.replica));
    assert!(!parts.compaction.can_retain(Slot(39), &parts.replica));
}

/// Fails if the commands before a restart do not count towards the next snapshot.
#[test]
fn a_restart_keeps_the_slots_of_snapshots() {
    let log_bytes = 4 * 7 * Command::Noop.weight() as u64;
    let mut parts = Parts::new();
    parts.apply_until(5);
    parts.compaction.limit_log(log_bytes);
    parts.compaction.count_log(parts.replica.state(), parts.executor.archive(), Slot(5));
    assert_eq!(parts.apply_until(9), [7]);
}
