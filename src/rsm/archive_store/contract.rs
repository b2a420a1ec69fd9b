//! A test suite that every archive store must pass.
//!
//! The suite fails, for example, if a page omits an entry that fits, if a cut ignores the hash, or
//! if a third snapshot remains. It also fails if the token names the newer snapshot, or if
//! truncated entries are recovered after a later append.

use bytes::Bytes;

use super::{ArchiveError, ArchiveStore, Extent, SnapshotStore};
use crate::paxos::Slot;

/// Runs the suite on a store. `open` reopens the store, and `tear` damages its last entry.
///
/// # Panics
///
/// If the store breaks the contract.
pub fn run<S: ArchiveStore + SnapshotStore>(mut open: impl FnMut() -> S, mut tear: impl FnMut()) {
    let entries = example();
    begins_empty(&open());
    let mut store = open();
    grows(&mut store, &entries);
    let extents = stores_two_snapshots(&mut store, &entries);
    drop(store);
    outlives(&mut open(), &entries, &extents);
    refuses_what_it_does_not_hold(&mut open(), &extents);
    goes_back(&mut open(), &entries, &extents);
    let base = takes_back(&mut open());
    takes_back_what_an_earlier_life_left(&mut open(), base);
    tear();
    takes_back_what_is_whole(&mut open(), base);
    takes_back_nothing_behind_another(&mut open(), base);
}

fn begins_empty(store: &impl WholeStore) {
    assert_eq!(store.extent(), Extent::default());
    assert_eq!(page(store, 0, 100), []);
    assert_eq!(stored(store), []);
}

/// Appends the first half of the entries in batches of different sizes, and reads each batch back.
fn grows(store: &mut impl WholeStore, entries: &[(Slot, Bytes)]) {
    let mut done = 0;
    for count in 0..8 {
        store.append(&entries[done..done + count]).expect("appended");
        done += count;
        assert_eq!(store.extent(), extent(&entries[..done]), "after {done} entries");
    }
    store.append(&entries[done..entries.len() / 2]).expect("appended");
    pages_are_right(store, &entries[..entries.len() / 2]);
}

/// Appends the second half in three parts, each with a snapshot. Returns the last two extents.
fn stores_two_snapshots(store: &mut impl WholeStore, entries: &[(Slot, Bytes)]) -> [Extent; 2] {
    let half = entries.len() / 2;
    let mut extents = Vec::new();
    let mut tokens = Vec::new();
    for (count, part) in entries[half..].chunks(entries.len().div_ceil(6)).enumerate() {
        store.append(part).expect("appended");
        extents.push(store.extent());
        let token = store.keep(store.extent().end, store.extent(), &snapshot(count));
        tokens.push(token.expect("kept").map(super::SnapshotToken::slot));
    }
    assert_eq!(
        tokens,
        [None, Some(extents[0].end), Some(extents[1].end)],
        "`keep` should return the token of the previous snapshot"
    );
    assert_eq!(stored(store), [(extents[2].end, snapshot(2)), (extents[1].end, snapshot(1))]);
    pages_are_right(store, entries);
    [extents[1], extents[2]]
}

/// Checks after a restart that the stored entries are back, and that a cut removes the others.
fn outlives(store: &mut impl WholeStore, entries: &[(Slot, Bytes)], extents: &[Extent; 2]) {
    assert_eq!(stored(store), [(extents[1].end, snapshot(2)), (extents[0].end, snapshot(1))]);
    store.append(&[(extents[1].end, "above".into())]).expect("appended");
    store.cut(extents[1]).expect("cut");
    assert_eq!(store.extent(), extents[1]);
    pages_are_right(store, entries);
}

fn refuses_what_it_does_not_hold(store: &mut impl WholeStore, extents: &[Extent; 2]) {
    let newest = extents[1];
    let more = newest.then(newest.end, b"never appended");
    let others = [
        more,
        Extent { hash: newest.hash ^ 1, ..newest },
        Extent { bytes: newest.bytes + 1, ..newest },
        Extent { entries: newest.entries - 1, ..newest },
        Extent { end: Slot(newest.end.0 - 1), ..newest },
    ];
    for to in others {
        let refused = store.cut(to);
        assert!(matches!(refused, Err(ArchiveError::Damaged { .. })), "{to}: {refused:?}");
        assert_eq!(store.extent(), newest, "a failed `cut` should change nothing");
    }
}

/// Cuts back to the older snapshot and continues with a different history.
fn goes_back(store: &mut impl WholeStore, entries: &[(Slot, Bytes)], extents: &[Extent; 2]) {
    store.cut(extents[0]).expect("cut");
    assert_eq!(
        stored(store),
        [(extents[0].end, snapshot(1))],
        "`cut` should remove the newer snapshot"
    );
    assert!(store.cut(extents[1]).is_err(), "`cut` beyond the end should fail");
    let mut entries = entries[..extents[0].entries as usize].to_vec();
    pages_are_right(store, &entries);
    let last = (extents[0].end, Bytes::from("another"));
    store.append(std::slice::from_ref(&last)).expect("appended");
    entries.push(last);
    pages_are_right(store, &entries);
    let token = store.keep(extents[0].end.next(), store.extent(), b"on").expect("kept");
    assert_eq!(
        token.map(super::SnapshotToken::slot),
        Some(extents[0].end),
        "a snapshot removed by `cut` should yield no token"
    );
    store.cut(Extent::default()).expect("cut");
    assert_eq!(page(store, 0, 100), [], "a full `cut` should leave no entries");
    assert_eq!(stored(store), [], "a full `cut` should leave no snapshots");
    store.append(&entries).expect("appended");
    assert_eq!(store.extent(), extent(&entries));
    pages_are_right(store, &entries);
    assert_eq!(stored(store), [], "appending should not restore a removed snapshot");
    store.keep(store.extent().end, store.extent(), b"all").expect("kept");
}

/// Checks that entries are recovered after several cuts. Returns the last snapshot's extent.
fn takes_back(store: &mut impl WholeStore) -> Extent {
    let entries = example();
    assert!(!regain(store), "there should be no entries to recover");
    store.cut(Extent::default()).expect("cut");
    store.append(&entries).expect("appended");
    for count in [60, 59, 17, 1, 0] {
        let from = extent(&entries[..count]);
        store.cut(from).expect("cut");
        assert_regains(store, &entries);
        store.cut(from).expect("what was taken back is cut as if it were new");
        assert_eq!(store.extent(), from);
    }
    assert_regains(store, &entries);
    let base = extent(&entries[..20]);
    store.cut(base).expect("cut");
    assert!(regain(store));
    let end = store.extent();
    store.keep(base.end, base, b"base").expect("kept");
    assert_eq!(store.extent(), end, "`keep` should preserve recovered entries");
    assert_regains(store, &entries);
    base
}

/// Checks that entries above the snapshot are recovered after a restart.
fn takes_back_what_an_earlier_life_left(store: &mut impl WholeStore, base: Extent) {
    store.cut(base).expect("cut");
    assert_regains(store, &example());
}

/// Checks that all entries are recovered, except the damaged one and those stored with it.
fn takes_back_what_is_whole(store: &mut impl WholeStore, base: Extent) {
    store.cut(base).expect("cut");
    while regain(store) {}
    let (entries, held) = (example(), store.extent());
    let count = usize::try_from(held.entries).expect("few");
    assert!(base.entries < held.entries && count < entries.len(), "{held}");
    assert_eq!(held, extent(&entries[..count]));
    pages_are_right(store, &entries[..count]);
}

/// Checks that entries that were cut are lost as soon as something is appended.
fn takes_back_nothing_behind_another(store: &mut impl WholeStore, base: Extent) {
    store.cut(base).expect("cut");
    assert!(regain(store), "entries should be recoverable a second time");
    store.append(&[]).expect("nothing to append");
    let mut entries = example();
    entries.truncate(usize::try_from(store.extent().entries).expect("few"));
    entries.push((store.extent().end, "another".into()));
    store.append(&entries[entries.len() - 1..]).expect("appended");
    assert!(!regain(store));
    assert_eq!(store.extent(), extent(&entries));
    pages_are_right(store, &entries);
    store.cut(base).expect("cut");
    assert_regains(store, &entries);
}

/// Checks that the store recovers all of these entries, batch by batch.
fn assert_regains(store: &mut impl WholeStore, entries: &[(Slot, Bytes)]) {
    let mut before = store.extent();
    while regain(store) {
        let held = store.extent();
        assert!(before.entries < held.entries, "each batch should recover at least one entry");
        assert_eq!(held, extent(&entries[..usize::try_from(held.entries).expect("few")]));
        before = held;
    }
    assert_eq!(store.extent(), extent(entries));
    pages_are_right(store, entries);
}

/// Reads pages from every slot with small and large limits, and checks their content.
fn pages_are_right(store: &impl WholeStore, entries: &[(Slot, Bytes)]) {
    let end = entries.last().map_or(0, |(slot, _)| slot.0 + 2);
    for from in 0..end {
        let rest: Vec<_> = entries.iter().filter(|(slot, _)| slot.0 >= from).cloned().collect();
        for bytes_max in [0, 1, 50, usize::MAX] {
            let page = page(store, from, bytes_max);
            assert_eq!(page, rest[..page.len()], "from slot {from}");
            let bytes = |entries: &[(Slot, Bytes)]| entries.iter().map(|it| it.1.len()).sum();
            // A single entry may exceed the limit, or a reader would never get past it.
            assert!(
                page.len() <= 1 || bytes(&page) <= bytes_max,
                "the page exceeds {bytes_max} bytes"
            );
            let is_all = page.len() == rest.len();
            let next: usize = if is_all { 0 } else { bytes(&rest[..=page.len()]) };
            assert!(
                is_all || !page.is_empty() && next > bytes_max,
                "the page from slot {from} omits an entry that would fit"
            );
        }
    }
}

fn page(store: &impl ArchiveStore, from: u64, bytes_max: usize) -> Vec<(Slot, Bytes)> {
    store.page(Slot(from), bytes_max).expect("read")
}

fn regain(store: &mut impl ArchiveStore) -> bool {
    store.regain().expect("no fault")
}

fn stored(store: &impl SnapshotStore) -> Vec<(Slot, Bytes)> {
    store.kept().expect("read")
}

fn extent(entries: &[(Slot, Bytes)]) -> Extent {
    entries.iter().fold(Extent::default(), |extent, (slot, body)| extent.then(*slot, body))
}

fn snapshot(count: usize) -> Bytes {
    vec![count as u8; 1000 * count].into()
}

/// Example entries: slots with gaps, and bodies from empty to longer than a page.
fn example() -> Vec<(Slot, Bytes)> {
    let body = |n: u64| vec![n as u8; [0, 1, 7, 30, 60, 200][n as usize % 6]];
    (0..60).map(|n| (Slot(2 * n + n % 2), body(n).into())).collect()
}

/// A store with both traits.
trait WholeStore: ArchiveStore + SnapshotStore {}

impl<S: ArchiveStore + SnapshotStore> WholeStore for S {}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex, MutexGuard};

    use super::*;
    use crate::rsm::MemoryArchive;

    /// A store in memory that can be reopened.
    #[derive(Clone, Debug, Default)]
    struct Shared(Arc<Mutex<MemoryArchive>>);

    impl Shared {
        fn lock(&self) -> MutexGuard<'_, MemoryArchive> {
            self.0.lock().expect("whole")
        }
    }

    impl ArchiveStore for Shared {
        fn append(&mut self, entries: &[(Slot, Bytes)]) -> Result<(), ArchiveError> {
            self.lock().append(entries)
        }

        fn extent(&self) -> Extent {
            self.lock().extent()
        }

        fn page(&self, from: Slot, bytes_max: usize) -> Result<Vec<(Slot, Bytes)>, ArchiveError> {
            self.lock().page(from, bytes_max)
        }

        fn cut(&mut self, to: Extent) -> Result<(), ArchiveError> {
            self.lock().cut(to)
        }

        fn regain(&mut self) -> Result<bool, ArchiveError> {
            self.lock().regain()
        }

        fn clone_box(&self) -> Box<dyn ArchiveStore> {
            Box::new(self.clone())
        }
    }

    impl SnapshotStore for Shared {
        fn store(&mut self, slot: Slot, at: Extent, snapshot: &[u8]) -> Result<(), ArchiveError> {
            self.lock().store(slot, at, snapshot)
        }

        fn kept(&self) -> Result<Vec<(Slot, Bytes)>, ArchiveError> {
            self.lock().kept()
        }
    }

    #[test]
    fn memory_keeps_the_contract() {
        let shared = Shared::default();
        run(|| shared.clone(), || shared.lock().tear());
    }
}
