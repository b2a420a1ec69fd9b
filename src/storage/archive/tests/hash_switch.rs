//! An archive with entries on both sides of the switch of the hash function.

use std::fs;

use super::{FINGERPRINT, TestArchive, entries};
use crate::paxos::Slot;
use crate::rsm::repair::{Repair, StoredFile};
use crate::rsm::{ArchiveStore, Extent, HashSwitch, SnapshotStore};
use crate::storage::archive::{DiskArchive, ReadOnlyArchive};

/// The switch lies between the entries 14 and 15, within the range of one segment.
const SWITCH: HashSwitch = HashSwitch::at(Slot(44));
const COUNT: u64 = 40;

fn extent(count: u64) -> Extent {
    Extent::default().and_all(SWITCH, &entries(0..count))
}

fn written() -> TestArchive {
    let case = TestArchive::fresh();
    let mut archive = case.open_archive();
    archive.set_hash_switch(SWITCH);
    archive.append(&entries(0..COUNT)).expect("appended");
    archive.store(extent(COUNT).end, extent(COUNT), b"state").expect("stored");
    case
}

/// Checks that a store verifies all its entries without being told of the switch.
#[track_caller]
fn assert_intact(mut archive: DiskArchive) {
    assert_eq!(archive.extent(), extent(COUNT));
    for file in archive.files() {
        if matches!(file, StoredFile::Segment(_)) {
            archive.scrub(file, &mut || true);
        }
    }
    assert_eq!(archive.take_suspect(), None);
    for count in (0..COUNT).rev() {
        let prefix = archive.prefix(Extent::default(), &|before, _| before.entries < count);
        assert_eq!(prefix.expect("read"), extent(count));
        archive.cut(extent(count)).expect("a prefix");
    }
    while archive.regain().expect("read") {}
    assert_eq!(archive.extent(), extent(COUNT));
}

/// Fails if a segment has entries of both functions, or if its header is ignored by a start, a
/// scrub, a cut of the history, or a transfer that resumes.
#[test]
fn segments_name_their_hash_function() {
    assert_ne!(extent(COUNT), super::extent(COUNT));
    assert_eq!(extent(15), super::extent(15));
    assert_intact(written().open_archive());
}

/// Fails if a repair hashes both sides of the switch alike, or writes them to one segment.
#[test]
fn missing_segments_are_repaired_across_the_hash_switch() {
    let case = written();
    let mut archive = case.open_archive();
    archive.set_hash_switch(SWITCH);
    assert_eq!(archive.inspect(Extent::default(), Slot(45)), None);
    let mut segments = case.segments();
    segments.pop();
    segments.iter().try_for_each(fs::remove_file).expect("removed");
    // After this restart, no file name shows where the switch is.
    let mut archive = case.open_archive();
    archive.set_hash_switch(SWITCH);
    let damage = archive.inspect(Extent::default(), Slot(0)).expect("damaged");
    let whole = damage.complete(entries(0..COUNT)).expect("the copies match the hash");
    assert!(archive.rewrite(&damage, &whole).expect("written"));
    assert_intact(case.open_archive());
}

/// Fails if the entries that a tool replays in memory are hashed with the wrong function.
#[test]
fn a_read_only_view_follows_the_hash_switch() {
    let case = TestArchive::fresh();
    let mut view = ReadOnlyArchive::open(case.folder.path(), FINGERPRINT).expect("opens");
    view.set_hash_switch(SWITCH);
    view.append(&entries(0..COUNT)).expect("appended");
    assert_eq!(view.extent(), extent(COUNT));
    let prefix = view.prefix(Extent::default(), &|before, _| before.entries < 30);
    assert_eq!(prefix.expect("read"), extent(30));
    view.cut(extent(20)).expect("a prefix");
}
