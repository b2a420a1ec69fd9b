//! Tests that damage the file of the log at many places: flipped bits and torn ends.
//!
//! A damaged store must either be refused as damaged or hold exactly what was acknowledged. sled
//! itself panics on damage or omits the tail, so these tests fail without the high-water file or
//! without the handling of panics.

use std::fs;
use std::path::Path;

use super::{TestStore, accepted, flip, state};
use crate::paxos::Wal;
use crate::storage::wal::Error;
use crate::test_counts::count;

/// The length of the used part of a file; only zeros follow it.
fn used(path: &Path) -> u64 {
    let content = fs::read(path).expect("read");
    content.iter().rposition(|byte| *byte != 0).map_or(0, |last| last as u64 + 1)
}

/// Flips bits over the whole log. Each flip must be refused or harmless.
#[test]
fn a_flipped_bit_is_refused_or_harmless() {
    let positions: u64 = count(20, 150);
    // The length of a segment's header, in bytes.
    const HEAD: u64 = 40;
    let commits: Vec<_> = (0..40).map(|n| accepted(1, n, 50 + n as usize * 97)).collect();
    let (case, expected) = (TestStore::with(&commits), state(&commits));
    let end = used(&case.file("log").join("db"));
    let (mut refused, mut harmless) = (0, 0);
    let everywhere = (0..positions).map(|position| position * end / positions);
    let mut tried = 0;
    for position in (0..HEAD).step_by(count(5, 1)).chain(everywhere) {
        tried += 1;
        let copy = case.copy();
        flip(&copy.file("log").join("db"), position, (tried % 8) as u8);
        match copy.open() {
            Ok(mut store) => {
                assert_eq!(store.load().expect("loads"), expected, "silent loss at {position}");
                harmless += 1;
            }
            Err(Error::Damaged { .. }) => refused += 1,
            Err(other) => panic!("not named as damage: {other}"),
        }
    }
    println!("{tried} flipped bits in {end} bytes: {refused} refused, {harmless} harmless");
    assert!(refused > tried / 8);
    // A panic in a thread of sled disables its thread pool for the whole process. Later refusals
    // would prove nothing, so the intact store must still open.
    let mut store = case.open().expect("the whole one still opens");
    assert_eq!(store.load().expect("loads"), expected);
}

/// Cuts the end of the log. The store must be refused, or hold all commits below the high-water
/// mark and some prefix of the later commits.
#[test]
fn a_torn_tail_is_cut_or_refused() {
    let lengths: u64 = count(15, 60);
    let commits: Vec<_> = (0..30).map(|n| accepted(1, n, 50 + n as usize * 97)).collect();
    let (covered, late) = commits.split_at(15);
    let case = TestStore::with(covered);
    let db = case.file("log").join("db");
    let from = used(&db) - used(&db) / 4;
    let water = fs::read(case.file("high-water")).expect("read");
    case.commit(late);
    // Simulates a power failure before the high-water file was written again.
    fs::write(case.file("high-water"), water).expect("written");
    let end = used(&db);
    let states: Vec<_> = (15..=30).map(|count| state(&commits[..count])).collect();
    let (mut cut, mut refused) = (0, 0);
    for step in 0..lengths {
        let copy = case.copy();
        let length = from + step * (end - from) / lengths;
        let file = fs::OpenOptions::new().write(true).open(copy.file("log").join("db"));
        let file = file.expect("opens");
        let whole = file.metadata().expect("known").len();
        file.set_len(length).expect("cut");
        if step % 2 == 0 {
            // Simulates a file whose new length had reached the disk, but not its new content.
            file.set_len(whole).expect("grown");
        }
        drop(file);
        match copy.open() {
            Ok(mut store) => {
                let found = store.load().expect("loads");
                assert!(states.contains(&found), "cut at {length}: no state that ever was");
                cut += 1;
            }
            Err(Error::Damaged { .. }) => refused += 1,
            Err(other) => panic!("not named as damage: {other}"),
        }
    }
    println!("{lengths} torn tails from {from} to {end}: {cut} cut, {refused} refused");
    assert!(cut > 0 && refused > 0, "both sides of the high-water mark were tried");
}
