//! Tests of checkpoints, and of their way through a snapshot.

use std::sync::Mutex;

use super::*;
use crate::rsm::{Context, Snapshot};

/// A state machine whose replies reveal nothing about its state.
#[derive(Default)]
struct Silent {
    held: u8,
    archives: bool,
    hashes: bool,
}

impl StateMachine for Silent {
    fn apply(&mut self, context: &mut Context<'_>, command: &[u8]) -> Vec<u8> {
        if self.archives {
            context.archive.append(context.at, Bytes::from(vec![self.held]));
        }
        self.held = self.held.wrapping_add(command.len() as u8);
        Vec::new()
    }

    fn query(&self, _query: &[u8], _archive: &Archive) -> Vec<u8> {
        Vec::new()
    }

    fn snapshot(&self) -> Vec<u8> {
        if self.archives { Vec::new() } else { vec![self.held] }
    }

    fn state_hash(&self) -> Option<u64> {
        self.hashes.then_some(self.held.into())
    }

    fn restore(&mut self, snapshot: &[u8]) {
        self.held = snapshot.first().copied().unwrap_or(0);
    }
}

fn executor(held: u8, archives: bool) -> Executor<Silent> {
    Executor::new(Silent { held, archives, hashes: false }).with_checkpoints(3)
}

fn apply(executor: &mut Executor<Silent>, slots: std::ops::Range<u64>) {
    for slot in slots {
        let request = Request::sample(1, slot + 1, "x");
        executor.apply(Slot(slot), &Command::Request(request));
    }
}

/// Fails if a checkpoint does not include the state machine or the archive.
#[test]
fn checkpoint_covers_the_state_machine_and_the_archive() {
    for archives in [false, true] {
        let (mut one, mut other) = (executor(0, archives), executor(1, archives));
        apply(&mut one, 0..7);
        apply(&mut other, 0..7);
        assert_eq!(one.digest(), other.digest(), "replies and commands are the same");
        let (one, other) = (one.take_checkpoints(), other.take_checkpoints());
        let slots: Vec<u64> = one.iter().map(|digest| digest.slot.0).collect();
        assert_eq!(slots, [3, 6]);
        assert!(one.iter().zip(&other).all(|(one, other)| one.hash != other.hash));
    }
}

/// A timer that records the size of each snapshot.
#[derive(Debug, Default)]
struct Sizes(Mutex<Vec<usize>>);

impl SnapshotTimer for Sizes {
    fn start(&self) {
        self.0.lock().expect("no panic").push(0);
    }

    fn stop(&self, bytes: usize) {
        *self.0.lock().expect("no panic").last_mut().expect("started") = bytes;
    }
}

/// Fails if a checkpoint ignores the service's own hash or takes a snapshot beside it, or if
/// the timer misses the snapshots of checkpoints or the others.
#[test]
fn a_state_hash_replaces_the_snapshots_of_checkpoints() {
    let run = |held, hashes| {
        let machine = Silent { held, archives: false, hashes };
        let (mut executor, sizes) = (Executor::new(machine).with_checkpoints(3), Arc::default());
        executor.time_snapshots(Arc::<Sizes>::clone(&sizes));
        apply(&mut executor, 0..6);
        let snapshot = executor.snapshot();
        let timed = sizes.0.lock().expect("no panic").clone();
        executor.restore(&snapshot);
        assert_eq!(executor.checkpoint(), snapshot.checkpoint);
        (timed, snapshot.checkpoint)
    };
    assert_eq!((run(0, false).0, run(0, true).0), (vec![1, 1, 1], vec![1]));
    assert_ne!(run(0, true).1, run(1, true).1);
}

/// Fails if a restored executor drops the snapshot's checkpoint, or trusts it although the
/// restored state has another hash.
#[test]
fn a_snapshot_brings_its_checkpoint() {
    for (end, last) in [(5, 3), (6, 6)] {
        let mut own = executor(0, false);
        apply(&mut own, 0..end);
        let checkpoint = own.checkpoint().expect("one was passed");
        assert_eq!(checkpoint.slot, Slot(last));
        let mut restored = executor(9, false);
        restored.restore(&own.snapshot());
        assert_eq!(restored.take_checkpoints(), [checkpoint]);
        apply(&mut own, end..9);
        apply(&mut restored, end..9);
        assert_eq!(restored.checkpoint(), own.checkpoint());
    }
    let mut own = executor(0, false);
    apply(&mut own, 0..6);
    let snapshot = Snapshot { machine: Bytes::from_static(&[77]), ..own.snapshot() };
    let mut restored = executor(0, false);
    restored.restore(&snapshot);
    assert_ne!(restored.checkpoint(), own.checkpoint());
}
