//! Tests of stores with a bad sector, or with a link to a volume that is not mounted.

use std::fs;
use std::os::unix::fs::{FileExt, symlink};

use super::salvaged::{assert_safe, text, vote, votes};
use super::{NODE, TestStore, flip, identity, state};
use crate::paxos::Wal;
use crate::storage::disk::blocks::{self, BAD_SECTOR, BLOCK_BYTES};
use crate::storage::wal::device::AREA_BYTES;
use crate::storage::wal::{CommitMode, Error, Options, Store, load};

impl TestStore {
    /// Makes the block with the byte `at` unreadable, until it is overwritten.
    fn spoil(&self, name: &str, at: usize) {
        let file = fs::OpenOptions::new().write(true).open(self.file(name)).expect("opens");
        file.write_all_at(BAD_SECTOR, (at / BLOCK_BYTES * BLOCK_BYTES) as u64).expect("written");
    }

    fn is_readable(&self, name: &str) -> bool {
        blocks::read_file(&self.file(name), u64::MAX).is_ok()
    }

    /// The offset of the last copy of a slot's message in a file.
    fn offset_of(&self, name: &str, slot: u64) -> usize {
        let content = fs::read(self.file(name)).expect("read");
        memchr::memmem::rfind(&content, text(slot).as_bytes()).expect("the file has the message")
    }
}

/// Returns a killed store with ten commits of two blocks each, and a mark that covers none of them.
fn killed_with_lagging_mark() -> TestStore {
    let case = TestStore::fresh();
    let mark = fs::read(case.file("high-water")).expect("read");
    let case = case.killed_after(CommitMode::Tail, &votes(0..10, 5000));
    fs::write(case.file("high-water"), mark).expect("written");
    case
}

/// Fails if an unreadable block counts as zeros, with or without a salvage of sled's file.
#[test]
fn an_unreadable_block_where_the_last_commit_could_be_is_refused() {
    let original = killed_with_lagging_mark();
    let last = original.offset_of("tail", 9);
    let places = [last, last + BLOCK_BYTES, last + 2 * BLOCK_BYTES, AREA_BYTES];
    for (at, readable) in places.into_iter().zip([9, 9, 10, 10]) {
        let case = original.copy();
        case.spoil("tail", at);
        assert!(case.damage().contains("may hold the last commit"), "byte {at}");
        assert!(!case.is_readable("tail"), "the refused start has changed byte {at}");
        let values = load::readable_values(&case.path, identity(NODE).fingerprint());
        assert_eq!(values.expect("read").len(), readable, "byte {at}");
    }
}

/// Fails if any unreadable block stops the node, or if the block is left for the ring to reach.
#[test]
fn any_other_unreadable_block_of_the_tail_is_overwritten() {
    let killed = killed_with_lagging_mark();
    let stopped = killed.copy();
    drop(stopped.open().expect("opens"));
    let middle = killed.offset_of("tail", 4);
    let unused = AREA_BYTES - 1;
    for (original, at, lost) in [(&killed, middle, 1), (&killed, unused, 0), (&stopped, 0, 0)] {
        let case = original.copy();
        case.spoil("tail", at);
        let mut store = case.open().expect("opens");
        assert_eq!(store.recovery().lost, lost, "byte {at}");
        assert_safe(&store.load().expect("loads"), &state(&votes(0..10, 5000)), "the tail");
        assert!(case.is_readable("tail"), "byte {at}");
    }
}

/// Fails if an unreadable slot stops an intact store, or if the file is not replaced.
#[test]
fn an_unreadable_mark_beside_a_complete_log_is_replaced() {
    let commits = votes(0..10, 100);
    for (mode, at) in [(CommitMode::Tail, 0), (CommitMode::Sled, BLOCK_BYTES)] {
        let case = TestStore::fresh().killed_after(mode, &commits);
        case.spoil("high-water", at);
        let mut store = case.open().expect("opens");
        assert_eq!(store.load().expect("loads"), state(&commits));
        assert!(case.is_readable("high-water"));
        store.commit(&vote(10, Vec::new())).and_then(|()| store.settle()).expect("committed");
        store.check().expect("the new file is the one that the store watches");
    }
}

/// Fails if the older mark decides that a gap held no promise, or that an end is only torn.
#[test]
fn an_unreadable_mark_beside_an_incomplete_log_is_refused() {
    for (mode, file) in [(CommitMode::Tail, "tail"), (CommitMode::Sled, "log/db")] {
        let fresh = TestStore::fresh();
        let mark = fs::read(fresh.file("high-water")).expect("read");
        let original = fresh.killed_after(mode, &votes(0..5, 100));
        fs::write(original.file("high-water"), mark).expect("written");
        for slot in [2, 4] {
            let case = original.copy();
            flip(&case.file(file), case.offset_of(file, slot) as u64, 0);
            case.copy().open().expect("the damage alone is tolerated");
            case.spoil("high-water", 0);
            assert!(case.damage().contains("`high-water` has an unreadable"), "{file}, {slot}");
        }
    }
}

/// Fails if a file that sled can rebuild stops the node.
#[test]
fn an_unreadable_index_or_configuration_is_rebuilt() {
    let commits = votes(0..3, 100);
    let case = TestStore::with(&commits);
    for entry in fs::read_dir(case.file("log")).expect("read") {
        let name = entry.expect("read").file_name().into_string().expect("UTF-8");
        if name == "conf" || name.starts_with("snap.") {
            case.spoil(&format!("log/{name}"), 0);
        }
    }
    assert_eq!(case.open().expect("opens").load().expect("loads"), state(&commits));
    assert!(case.is_readable("log/conf"));
}

/// Fails if the error blames the disk as a whole, for which the tools read nothing of the store.
#[test]
fn an_unreadable_identity_is_corruption() {
    let case = TestStore::fresh();
    case.spoil("identity", 0);
    assert!(case.damage().starts_with("the identity file is unreadable"));
}

/// Fails if such a store counts as missing or corrupted, for which the remedy is to replace it.
#[test]
fn a_dangling_link_is_explained() {
    let case = TestStore::fresh();
    fs::remove_dir_all(case.file("log")).expect("removed");
    symlink("unmounted", case.file("log")).expect("linked");
    let link = case.file("log/");
    let formatted = Store::format(&link, &identity(NODE), Options { ballast_bytes: 0 });
    for outcome in [case.open().map(drop), Store::open(&link).map(drop), formatted] {
        let Err(error @ Error::Io { .. }) = outcome else { panic!("{outcome:?}") };
        let line = error.to_string();
        assert!(
            line.ends_with("link to unmounted, which is missing. Is its volume mounted?"),
            "{line}"
        );
    }
}
