//! Tests of checkpoints and of `check` with frozen views.

use std::sync::atomic::{AtomicU8, Ordering};

use super::*;
use crate::paxos::{Command, Request};
use crate::rsm::{Archive, Context, Executor, Flaw, StateMachine, check};

#[derive(Clone, Copy, Debug, PartialEq)]
enum View {
    None,
    Right,
    /// The view shares its state with the machine.
    Shared,
    /// The view omits the last byte.
    Short,
    /// The view is right, and flushes after its first byte.
    InPieces,
}

/// A machine whose state is one byte, repeated. Every command and wake-up changes it.
struct Repeated(Arc<AtomicU8>, View);

const BYTES: usize = 7000;

fn machine(view: View) -> Repeated {
    Repeated(Arc::default(), view)
}

impl StateMachine for Repeated {
    fn apply(&mut self, context: &mut Context<'_>, _command: &[u8]) -> Vec<u8> {
        self.wake(context);
        Vec::new()
    }

    fn wake(&mut self, _context: &mut Context<'_>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    fn query(&self, _query: &[u8], _archive: &Archive) -> Vec<u8> {
        Vec::new()
    }

    fn snapshot(&self) -> Vec<u8> {
        vec![self.0.load(Ordering::Relaxed); BYTES]
    }

    fn freeze(&self) -> Option<Box<dyn FrozenState>> {
        let state = match self.1 {
            View::None => return None,
            View::Shared => Arc::clone(&self.0),
            View::Right | View::Short | View::InPieces => {
                Arc::new(self.0.load(Ordering::Relaxed).into())
            }
        };
        Some(Box::new(Repeated(state, self.1)))
    }

    fn restore(&mut self, snapshot: &[u8]) {
        self.0.store(snapshot[0], Ordering::Relaxed);
    }
}

impl FrozenState for Repeated {
    fn size(&self) -> u64 {
        BYTES as u64
    }

    fn write_to(&self, out: &mut dyn io::Write) -> io::Result<()> {
        let bytes = self.snapshot();
        let skipped = usize::from(matches!(self.1, View::Short | View::InPieces));
        if self.1 == View::InPieces {
            out.write_all(&bytes[..1])?;
            out.flush()?;
        }
        out.write_all(&bytes[skipped..])
    }
}

/// Applies this number of slots, and returns the checkpoints that are known then.
fn advance(executor: &mut Executor<Repeated>, slots: u64) -> Vec<Digest> {
    (0..slots).for_each(|_| drop(executor.apply(executor.applied(), &Command::Wake(0))));
    executor.take_checkpoints()
}

/// Fails if a view gives another hash than a snapshot, if it is hashed at each checkpoint or by
/// the executor itself, or if a late hash enters a snapshot.
#[test]
fn a_large_view_is_hashed_rarely_and_late() {
    let [mut plain, mut inline, mut late] = [View::None, View::Right, View::Right]
        .map(|view| Executor::new(machine(view)).with_checkpoints(2));
    late.defer_hashes();
    let all = advance(&mut plain, 17);
    assert_eq!(advance(&mut inline, 17), [all[3], all[7]]);
    assert_eq!(advance(&mut late, 17), []);
    late.take_frozen_checkpoint().expect("one is due").run().expect("no fault");
    assert!(late.take_frozen_checkpoint().is_none());
    assert_eq!(late.take_checkpoints(), [all[3]]);
    assert_eq!(late.snapshot(), inline.snapshot());
}

/// Fails if the pieces of a view are hashed one by one, which XXH3 tells from their concatenation.
#[test]
fn a_view_has_the_hash_of_its_snapshot_after_the_hash_switch() {
    let [plain, viewed] = [View::None, View::InPieces].map(|view| {
        let mut executor = Executor::new(machine(view)).with_checkpoints(2);
        executor.apply(Slot(0), &Command::SwitchHash(Vec::new(), Request::sample(1, 1, "x")));
        advance(&mut executor, 7).pop().expect("a checkpoint")
    });
    assert_eq!(plain, viewed);
}

/// Fails if the hash of a replaced state is reported for the restored one.
#[test]
fn a_restore_drops_a_late_hash() {
    let mut executor = Executor::new(machine(View::Right)).with_checkpoints(2);
    executor.defer_hashes();
    advance(&mut executor, 9);
    let checkpoint = executor.take_frozen_checkpoint().expect("one is due");
    executor.restore(&executor.snapshot());
    checkpoint.run().expect("no fault");
    assert_eq!(executor.take_checkpoints(), []);
}

/// Fails if `check` does not compare a view with the snapshot, at once and after a command.
#[test]
fn check_finds_wrong_views() {
    assert_eq!(check(|| machine(View::Right), [&b"x"[..]], 1), Ok(()));
    for (view, words) in [(View::Shared, "changed when"), (View::Short, "differs from")] {
        let error = check(|| machine(view), [&b"x"[..]], 1).expect_err("a flaw");
        assert!(error.flaw == Flaw::Snapshot && error.to_string().contains(words), "{error}");
    }
}
