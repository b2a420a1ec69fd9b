//! Tests of stores whose creation was interrupted.

use std::fs;

use super::{NODE, TestStore, identity, slots, state};
use crate::paxos::Wal;
use crate::storage::wal::{Error, Options, Store};

/// The parts of a store, in the order of their creation.
const PARTS: [&str; 4] = ["ballast", "high-water", "log", "identity"];

fn interrupted(marker: &str, missing: &[&str]) -> TestStore {
    let case = TestStore::with(&slots(0..3));
    fs::write(case.file(marker), "").expect("planted");
    fs::write(case.file("ballast"), "some").expect("planted");
    for part in missing.iter().map(|part| case.file(part)) {
        fs::remove_dir_all(&part).or_else(|_| fs::remove_file(&part)).expect("removed");
    }
    case
}

/// Fails if `format` or `open` ignores the file `unfinished`.
#[test]
fn what_an_interrupted_format_left_is_made_anew() {
    for done in 0..=PARTS.len() {
        let case = interrupted("unfinished", &PARTS[done..]);
        assert!(matches!(case.open(), Err(Error::Unfinished(_))), "{done} parts");
        let format = || Store::format(&case.path, &identity(NODE), Options { ballast_bytes: 0 });
        format().expect("made anew");
        let mut store = case.open().expect("opens");
        assert_eq!(store.load().expect("loads"), state(&[]));
        assert!(matches!(format(), Err(Error::Exists(_) | Error::Locked { .. })));
    }
}

/// Fails if a replacement's first commit is missing, or is written after the marker is removed.
/// Also fails if `format` turns an unfinished replacement into a store that votes.
#[test]
fn a_replacement_does_not_vote_whenever_its_making_was_interrupted() {
    let options = Options { ballast_bytes: 0 };
    for done in 0..=PARTS.len() {
        let case = interrupted("unfinished-replacement", &PARTS[done..]);
        let format = || Store::format(&case.path, &identity(NODE), options);
        let replace = || Store::format_replacement(&case.path, &identity(NODE), options);
        assert!(matches!(case.open(), Err(Error::UnfinishedReplacement(_))), "{done} parts");
        assert!(matches!(format(), Err(Error::UnfinishedReplacement(_))), "{done} parts");
        assert!(!Store::exists(&case.path), "whoever goes on must make it anew: {done} parts");
        replace().expect("made anew");
        assert!(Store::exists(&case.path));
        let mut store = case.open().expect("opens");
        let state = store.load().expect("loads");
        assert!(!state.is_fit() && state.commitments() == 0, "{state:?}");
        assert!(matches!(replace(), Err(Error::Exists(_) | Error::Locked { .. })));
    }
}

/// Fails if a replacement of an unfinished first store keeps the marker of that store.
#[test]
fn a_replacement_takes_the_place_of_an_unfinished_first_store() {
    let case = TestStore::with(&slots(0..3));
    fs::write(case.file("unfinished"), "").expect("planted");
    let options = Options { ballast_bytes: 0 };
    Store::format_replacement(&case.path, &identity(NODE), options).expect("made");
    let state = case.open().expect("opens").load().expect("loads");
    assert!(!state.is_fit());
}
