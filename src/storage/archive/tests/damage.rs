//! Tests of damage to synced files: it is detected, reported with its file, and never a panic.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::Path;

use super::{FINGERPRINT, TestArchive, append_and_snapshot, damage, entries, extent, state};
use crate::paxos::{AcceptorState, Command, Slot};
use crate::rsm::{Archive, ArchiveStore, Extent, HashFunction, SnapshotStore};
use crate::storage::archive::{DiskArchive, segment};

/// Calls a function for each flipped bit of a file, and restores the file afterwards.
fn each_flip(path: &Path, mut check: impl FnMut(&str)) {
    let file = fs::OpenOptions::new().write(true).open(path).expect("opens");
    for (at, byte) in fs::read(path).expect("read").into_iter().enumerate() {
        for bit in 0..8 {
            file.write_all_at(&[byte ^ 1 << bit], at as u64).expect("written");
            check(&format!("bit {bit} of byte {at}"));
        }
        file.write_all_at(&[byte], at as u64).expect("written");
    }
}

/// Calls a function after cutting a file to each shorter length, the longest first.
fn each_length(path: &Path, mut check: impl FnMut(u64)) {
    let file = fs::OpenOptions::new().write(true).open(path).expect("opens");
    for length in (0..file.metadata().expect("there").len()).rev() {
        file.set_len(length).expect("cut");
        check(length);
    }
}

fn names(message: &str, path: &Path) -> bool {
    message.starts_with(&path.display().to_string())
}

/// Fails if `offset_of` ignores the hash, or if the checksum of an entry omits its length or slot.
#[test]
fn a_flipped_bit_in_the_last_segment_is_refused() {
    let case = TestArchive::with_snapshot(25);
    let last = case.segments().pop().expect("a segment");
    each_flip(&last, |flip| {
        let message = case.refusal();
        assert!(names(&message, &last), "{flip}: {message}");
    });
    super::assert_holds(&case.open_archive(), 25);
}

/// Fails if a page returns entries without checking them.
#[test]
fn a_flipped_bit_in_an_earlier_segment_is_noticed_when_it_is_read() {
    let case = TestArchive::with_snapshot(25);
    let first = case.segments().remove(0);
    let archive = case.open_archive();
    each_flip(&first, |flip| {
        let message = damage(archive.page(Slot(0), usize::MAX));
        assert!(names(&message, &first), "{flip}: {message}");
    });
    let message = {
        fs::write(&first, &fs::read(&first).expect("read")[..60]).expect("cut");
        damage(archive.page(Slot(0), usize::MAX))
    };
    let place = format!("invalid entry at byte {} (unexpected end of file)", segment::HEADER_BYTES);
    assert!(message.contains(&place), "the place is said: {message}");
}

/// Fails if `unseal` accepts damaged content, or if one damaged snapshot prevents a start.
#[test]
fn a_damaged_snapshot_gives_way_to_the_older() {
    let case = TestArchive::with_snapshot(5);
    append_and_snapshot(&mut case.open_archive(), 5..25);
    let [older, newer] = [extent(5), extent(25)].map(|extent| (extent.end, state(extent)));
    assert_eq!(case.open_archive().kept().expect("read"), [newer, older.clone()]);
    let newest = case.snapshots().pop().expect("a snapshot");
    let check = |damage: &str| {
        let archive = case.open_archive();
        assert_eq!(archive.kept().expect("read"), std::slice::from_ref(&older), "{damage}");
        assert_eq!(archive.extent(), extent(5), "{damage}");
    };
    each_flip(&newest, check);
    each_length(&newest, |length| check(&format!("cut to {length} bytes")));
    let mut archive = case.open_archive();
    append_and_snapshot(&mut archive, 5..25);
    super::assert_holds(&archive, 25);
}

/// Fails if only the newest snapshot is tried. Lost archive entries can be rebuilt, because the log
/// still reaches back to the older snapshot.
#[test]
fn an_archive_damaged_above_the_older_snapshot_goes_back_to_it() {
    let case = TestArchive::with_snapshot(5);
    append_and_snapshot(&mut case.open_archive(), 5..25);
    fs::remove_file(case.segments().pop().expect("a segment")).expect("removed");
    let mut archive = case.open_archive();
    assert_eq!(archive.extent(), extent(5));
    assert_eq!(archive.kept().expect("read"), [(extent(5).end, state(extent(5)))]);
    damage(archive.cut(extent(25)));
    archive.append(&entries(5..8)).expect("appended");
    super::assert_holds(&archive, 8);
    let token = archive.keep(extent(8).end, extent(8), b"on").expect("kept");
    assert_eq!(token.map(|it| it.slot()), Some(extent(5).end), "not the one that was lost");
}

/// Fails if a snapshot without its entries is kept although the log reaches back to slot 0, or is
/// removed although the log does not.
#[test]
fn a_whole_log_replaces_a_snapshot_without_its_entries() {
    for (trimmed, spilled, replays) in
        [(0, 0, true), (40, 40, true), (40, 39, false), (1, 0, false)]
    {
        let case = TestArchive::with_snapshot(5);
        case.open_archive()
            .spill(Slot(0), &vec![Command::Noop; spilled], Slot(0))
            .expect("spilled");
        fs::write(case.segments().remove(0), "").expect("emptied");
        let log = || AcceptorState::replay(AcceptorState::default().trim(Slot(trimmed)));
        let opened = DiskArchive::open_beside_log(case.folder.path(), FINGERPRINT, log);
        assert_eq!(opened.expect("opens").extent(), extent(if replays { 0 } else { 5 }));
        assert_eq!(case.snapshots().is_empty(), replays);
    }
}

/// Fails if a segment may end before the next segment or the end of the archive.
#[test]
fn a_missing_end_is_noticed() {
    let case = TestArchive::with_snapshot(25);
    let segments = case.segments();
    let archive = case.open_archive();
    each_length(&segments[0], |length| {
        let message = damage(archive.page(Slot(0), usize::MAX));
        assert!(names(&message, &segments[0]), "at {length}: {message}");
    });
    let last = segments.last().expect("a segment");
    each_length(last, |length| {
        assert!(names(&case.refusal(), last), "at {length}");
        damage(archive.page(extent(24).end, usize::MAX));
    });
}

/// Fails if a missing segment is not detected.
#[test]
fn a_missing_segment_is_noticed() {
    let count = TestArchive::with_snapshot(40).segments().len();
    for gone in 0..count {
        let case = TestArchive::with_snapshot(40);
        let archive = case.open_archive();
        let path = case.segments().remove(gone);
        fs::remove_file(&path).expect("removed");
        let message = damage(archive.page(Slot(0), usize::MAX));
        assert!(message.contains("the file is missing") && names(&message, &path), "{message}");
        let message = match gone {
            0 => damage(case.open_archive().check_base(Extent::default())),
            _ if gone + 1 == count => case.refusal(),
            _ => damage(case.open_archive().page(Slot(0), usize::MAX)),
        };
        let place = if gone == 0 { "first segment file is missing" } else { "" };
        assert!(message.contains(place), "{gone}: {message}");
    }
}

/// Fails if the header, the entry checksums or the snapshots do not include the fingerprint.
#[test]
fn the_files_of_another_node_are_refused() {
    let (ours, theirs) = (TestArchive::with_snapshot(25), TestArchive::fresh());
    let mut archive = theirs.open_as(FINGERPRINT + 1).expect("opens");
    append_and_snapshot(&mut archive, 0..25);
    let swap = |ours: &[std::path::PathBuf], theirs: &[std::path::PathBuf]| {
        for (ours, theirs) in ours.iter().zip(theirs) {
            assert_eq!(ours.file_name(), theirs.file_name());
            fs::copy(theirs, ours).expect("swapped");
        }
    };
    // The other node's entries follow our header, so only the entry checksums can reveal them.
    let (last, other) = (ours.segments().pop(), theirs.segments().pop());
    let (last, other) = (last.expect("a segment"), other.expect("a segment"));
    let mut mixed = fs::read(&last).expect("read")[..segment::HEADER_BYTES].to_vec();
    mixed.extend_from_slice(&fs::read(other).expect("read")[segment::HEADER_BYTES..]);
    fs::write(last, mixed).expect("written");
    assert!(ours.refusal().contains("checksum mismatch"));

    swap(&ours.segments(), &theirs.segments());
    assert!(ours.refusal().contains("belongs to a different node"));
    swap(&ours.snapshots(), &theirs.snapshots());
    assert_eq!(ours.open_archive().kept().expect("read"), []);
    assert_eq!(ours.open_archive().extent(), Extent::default());
}

/// Fails if a renamed file is accepted.
#[test]
fn a_renamed_file_is_refused() {
    let case = TestArchive::with_snapshot(40);
    let segments = case.segments();
    fs::copy(&segments[0], &segments[1]).expect("copied");
    let message = damage(case.open_archive().page(Slot(0), usize::MAX));
    assert!(message.contains("does not match the file name"), "{message}");
    let snapshot = case.snapshots().remove(0);
    fs::rename(&snapshot, snapshot.with_file_name(format!("{:020}.snap", 7))).expect("renamed");
    assert_eq!(case.open_archive().kept().expect("read"), []);
}

/// Fails if intact entries are accepted out of order. A delayed old write could leave such entries.
#[test]
fn entries_out_of_order_are_refused() {
    let case = TestArchive::with_snapshot(25);
    let path = case.segments().remove(0);
    let mut bytes = segment::header(FINGERPRINT, Extent::default(), HashFunction::Fnv);
    for (slot, body) in [entries(0..1), entries(2..3), entries(1..2)].concat() {
        segment::encode(FINGERPRINT, slot, &body, &mut bytes);
    }
    fs::write(path, bytes).expect("written");
    let message = damage(case.open_archive().page(Slot(0), usize::MAX));
    assert!(message.contains("slot number out of order"), "{message}");
}

/// Fails if an error of the disk passes for entries of another history, or the other way round.
#[test]
fn a_cut_distinguishes_another_history_from_a_read_error() {
    let case = TestArchive::with_snapshot(5);
    let mut archive = Archive::on(Box::new(case.open_archive()));
    assert!(!archive.cut_if_prefix(Extent { hash: 1, ..extent(3) }));
    assert!(archive.check().is_ok());
    fs::remove_dir_all(case.archive()).expect("removed");
    assert!(!archive.cut_if_prefix(extent(3)));
    assert!(archive.check().is_err());
}

/// Fails if a missing folder counts as an empty one.
#[test]
fn a_missing_folder_is_damage() {
    for name in ["archive", "snapshots"] {
        let case = TestArchive::with_snapshot(3);
        fs::remove_dir_all(case.folder.path().join(name)).expect("removed");
        assert!(case.refusal().contains("the directory is missing"), "{name}");
    }
}

/// Fails if the snapshots of another store count as damaged ones, which a repair would delete.
#[test]
fn another_stores_snapshots_are_not_repaired() {
    let case = TestArchive::with_snapshot(25);
    let has_files = |fingerprint| {
        let archive = DiskArchive::open(case.folder.path(), fingerprint).expect("opens");
        archive.has_snapshot_files().expect("no error")
    };
    assert_eq!([FINGERPRINT, FINGERPRINT + 1].map(has_files), [true, false]);
}
