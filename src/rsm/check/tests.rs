//! Tests the check on a state that is too large for a snapshot after each slot. The tests of small
//! states use the public interface, in `tests/system/library`.

use super::*;
use crate::rsm::{Archive, Context};

const STATE_BYTES: usize = 40 << 20;

/// A counter at the end of a long snapshot. A restore loses a count above `restored_max`.
struct Padded<'a> {
    count: u64,
    restored_max: u64,
    snapshots: &'a Cell<u32>,
}

impl StateMachine for Padded<'_> {
    fn apply(&mut self, _: &mut Context<'_>, _: &[u8]) -> Vec<u8> {
        self.count += 1;
        Vec::new()
    }

    fn query(&self, _: &[u8], _: &Archive) -> Vec<u8> {
        Vec::new()
    }

    fn snapshot(&self) -> Vec<u8> {
        self.snapshots.update(|count| count + 1);
        assert!(self.snapshots.get() < 100, "too many snapshots");
        let mut bytes = vec![0; STATE_BYTES];
        bytes[STATE_BYTES - 8..].copy_from_slice(&self.count.to_le_bytes());
        bytes
    }

    fn restore(&mut self, snapshot: &[u8]) {
        let count = u64::from_le_bytes(*snapshot.last_chunk().expect("a count"));
        self.count = count.min(self.restored_max);
    }
}

/// Fails if each slot gets a snapshot, if the last slot gets none or no restore, or if only the
/// beginning of a snapshot is compared.
#[test]
fn a_large_state_is_compared_rarely_and_at_the_end() {
    let checked = |restored_max| {
        let snapshots = Cell::new(0);
        check(|| Padded { count: 0, restored_max, snapshots: &snapshots }, ["a"], 1)
    };
    let commands = 2 + 2 * FUZZED_MIN as u64;
    assert_eq!(checked(commands), Ok(()));
    let error = checked(commands - 1).expect_err("the last count is lost");
    assert!(error.flaw == Flaw::Snapshot && error.to_string().contains(CHECKSUM), "{error}");
}
