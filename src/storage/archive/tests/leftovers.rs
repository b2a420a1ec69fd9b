//! Tests of files that a crash leaves above the newest snapshot: they are harmless, not damage.

use std::fs;
use std::io::Write;
use std::os::unix::fs::FileExt;

use super::{FINGERPRINT, TestArchive, append_and_snapshot, assert_holds, entries, extent, state};
use crate::paxos::Slot;
use crate::rsm::{ArchiveStore, Extent, HashFunction, SnapshotStore};
use crate::storage::archive::file::{SEGMENT, SNAPSHOT};
use crate::storage::archive::file_system::Os;
use crate::storage::archive::{DiskArchive, ReadOnlyArchive, segment};

/// Creates an archive with 12 entries below a snapshot, and later ones up to `count`.
fn grown(count: u64) -> TestArchive {
    let case = TestArchive::with_snapshot(12);
    case.open_archive().append(&entries(12..count)).expect("appended");
    case
}

/// Asserts that the archive continues from its snapshot, and that new entries survive a restart.
#[track_caller]
fn assert_goes_on(case: &TestArchive) {
    let mut archive = case.open_archive();
    assert_holds(&archive, 12);
    archive.append(&entries(12..30)).expect("appended");
    assert_holds(&archive, 30);
    append_and_snapshot(&mut archive, 30..31);
    assert_holds(&case.open_archive(), 31);
}

/// Fails if a torn end above the snapshot counts as damage, or if new entries are written after it.
#[test]
fn a_torn_tail_is_cut_at_every_length() {
    let whole = grown(14);
    let last = whole.segments().pop().expect("a segment");
    let entry = segment::entry_bytes(&entries(13..14)[0].1) as u64;
    let length = fs::metadata(last).expect("there").len();
    for torn in length - entry..=length {
        let case = grown(14);
        let last = case.segments().pop().expect("a segment");
        let file = fs::OpenOptions::new().write(true).open(last).expect("opens");
        file.set_len(torn).expect("cut");
        assert_goes_on(&case);
    }
}

/// Fails if an append continues a synced segment, before or after a restart. A torn write would
/// then destroy entries below the snapshot.
#[test]
fn no_append_touches_a_synced_segment() {
    let case = TestArchive::fresh();
    let mut archive = case.open_archive();
    append_and_snapshot(&mut archive, 0..2);
    for count in 2..6 {
        let synced: Vec<_> = case.segments().iter().map(|it| fs::read(it).expect("read")).collect();
        if count % 2 == 1 {
            archive = case.open_archive();
        }
        append_and_snapshot(&mut archive, count..count + 1);
        for (path, synced) in case.segments().iter().zip(synced) {
            assert_eq!(fs::read(path).expect("read"), synced, "entry {count}");
        }
    }
    assert_holds(&case.open_archive(), 6);
}

/// Fails if `remove_cut_data` does not shorten the file: new entries may be shorter than old data.
#[test]
fn data_after_the_end_is_truncated() {
    let case = TestArchive::with_snapshot(12);
    let last = case.segments().pop().expect("a segment");
    let file = fs::OpenOptions::new().append(true).open(last).expect("opens");
    (&file).write_all(&[7; 1000]).expect("planted");
    assert_goes_on(&case);
}

/// Fails if an incomplete new segment prevents the creation of its successor.
#[test]
fn an_incomplete_segment_does_not_block_appends() {
    for length in 0..=segment::HEADER_BYTES {
        let case = TestArchive::with_snapshot(12);
        let header = segment::header(FINGERPRINT, extent(12), HashFunction::Fnv);
        let path = SEGMENT.path(&case.archive(), extent(12).end);
        fs::write(path, &header[..length]).expect("planted");
        assert_goes_on(&case);
    }
}

/// After a power failure, any of the unsynced files may be missing or full of zeros. Fails if
/// `remove_cut_data` leaves one of them, or stops at a gap.
#[test]
fn segments_above_are_removed_whatever_is_in_them() {
    let expected = grown(13).segments().len();
    let count = grown(80).segments().len();
    assert!(count > expected + 2);
    for lost in expected + 1..count {
        let case = grown(80);
        let segments = case.segments();
        fs::remove_file(&segments[lost]).expect("lost");
        let file = fs::OpenOptions::new().write(true).open(&segments[lost - 1]).expect("opens");
        let length = file.metadata().expect("there").len() as usize;
        file.write_all_at(&vec![0; length - 20], 20).expect("zeroed");
        case.open_archive().append(&entries(12..13)).expect("appended");
        assert_eq!(case.segments(), segments[..expected], "nothing is left above");
        assert_goes_on(&case);
    }
}

/// Fails if opening removes entries: inspecting a store with damaged snapshots would destroy data.
#[test]
fn opening_removes_nothing() {
    let case = grown(40);
    for snapshot in case.snapshots() {
        fs::write(snapshot, "damaged").expect("written");
    }
    let (segments, snapshots) = (case.segments(), case.snapshots());
    let mut archive = case.open_archive();
    assert_eq!(archive.extent(), Extent::default());
    archive.cut(Extent::default()).expect("cut");
    archive.append(&[]).expect("nothing to append");
    assert_eq!((case.segments(), case.snapshots()), (segments, snapshots));
    archive.append(&entries(0..2)).expect("appended");
    assert_holds(&archive, 2);
    assert_eq!(case.segments().len(), 1);
}

/// Fails if a cut keeps later segments, or the rest of the segment in which it ends.
#[test]
fn a_cut_into_an_earlier_segment_removes_the_later() {
    let case = TestArchive::with_snapshot(100);
    let before = case.segments();
    let mut archive = case.open_archive();
    for count in [71, 33, 5] {
        archive.cut(extent(count)).expect("cut");
        assert_holds(&archive, count);
    }
    archive.append(&entries(5..6)).expect("appended");
    assert_eq!(case.segments(), [before[0].clone(), SEGMENT.path(&case.archive(), extent(5).end)]);
    append_and_snapshot(&mut archive, 6..9);
    assert_holds(&case.open_archive(), 9);
    let found = case.open_archive().kept().expect("read");
    assert_eq!(
        found,
        [(extent(9).end, state(extent(9)))],
        "that of the history that was cut is gone"
    );
}

/// A start returns to the older snapshot, writes the same entries again, and dies before their
/// sync. Fails if the next start takes the newer snapshot as proof that the entries are synced.
#[test]
fn rewritten_entries_do_not_count_as_synced() {
    let case = TestArchive::with_snapshot(5);
    append_and_snapshot(&mut case.open_archive(), 5..25);
    fs::write(case.segments().pop().expect("a segment"), "damaged").expect("written");
    let mut archive = case.open_archive();
    archive.append(&entries(5..25)).expect("appended");
    drop(archive);
    assert_holds(&case.open_archive(), 5);
}

/// Fails if a temporary file is not removed: each crash would leave another one.
#[test]
fn a_half_written_snapshot_is_removed() {
    let case = TestArchive::with_snapshot(12);
    let planted = case.folder.path().join("snapshots").join(".tmpAbC123");
    fs::write(&planted, "half").expect("planted");
    ReadOnlyArchive::open(case.folder.path(), FINGERPRINT).expect("opens");
    assert!(planted.exists(), "whoever only looks removes nothing");
    assert_eq!(case.open_archive().kept().expect("read").len(), 1);
    assert!(!planted.exists());
}

/// Fails if a third snapshot is returned. A crash can leave a third snapshot undeleted.
#[test]
fn a_third_snapshot_is_left_out() {
    let case = TestArchive::with_snapshot(3);
    let oldest = case.snapshots().remove(0);
    let content = fs::read(&oldest).expect("read");
    append_and_snapshot(&mut case.open_archive(), 3..6);
    append_and_snapshot(&mut case.open_archive(), 6..9);
    assert!(!oldest.exists(), "two are kept");
    fs::write(&oldest, content).expect("planted");
    let found = case.open_archive().kept().expect("read");
    assert_eq!(found.iter().map(|it| it.0).collect::<Vec<_>>(), [extent(9).end, extent(6).end]);
    append_and_snapshot(&mut case.open_archive(), 9..12);
    assert_eq!(SNAPSHOT.list(&Os, oldest.parent().expect("a folder")).expect("read").len(), 2);
}

/// Fails if a restart accepts entries that an earlier run appended without a snapshot or a sync, or
/// if entries are lost or repeated.
#[test]
fn restarts_without_a_snapshot_give_the_same_archive() {
    let case = TestArchive::fresh();
    for count in [50, 3, 80, 1] {
        let mut archive = case.open_archive();
        assert_holds(&archive, 0);
        for n in 0..count {
            archive.append(&entries(n..n + 1)).expect("appended");
        }
        assert_holds(&archive, count);
    }
    assert_eq!(case.open_archive().page(Slot(0), 100).expect("read"), []);
}

/// Recovers all entries after the end of the archive, checks them, and returns the total number.
#[track_caller]
fn regain(archive: &mut DiskArchive) -> u64 {
    while archive.regain().expect("no fault") {}
    let count = archive.extent().entries;
    assert_holds(archive, count);
    count
}

/// Fails if `entries_after` counts a truncated entry or omits a complete one, or if later entries
/// are written after the torn one.
#[test]
fn a_torn_segment_is_recovered_up_to_the_tear() {
    let whole = grown(40);
    let start = SEGMENT.list(&Os, &whole.archive()).expect("read").pop().expect("a segment");
    let before = entries(0..40).iter().filter(|(slot, _)| *slot < start).count() as u64;
    let last = whole.segments().pop().expect("a segment");
    let length = fs::metadata(last).expect("there").len();
    let mut ends = vec![segment::HEADER_BYTES as u64];
    for (_, body) in &entries(before..40) {
        ends.push(ends[ends.len() - 1] + segment::entry_bytes(body) as u64);
    }
    for torn in 0..=length {
        let case = grown(40);
        let last = case.segments().pop().expect("a segment");
        fs::OpenOptions::new().write(true).open(last).expect("opens").set_len(torn).expect("cut");
        let mut archive = case.open_archive();
        let whole = ends.iter().filter(|end| **end <= torn).count().saturating_sub(1) as u64;
        assert_eq!(regain(&mut archive), before + whole, "{torn} bytes of the last segment");
        archive.append(&entries(before + whole..50)).expect("appended");
        append_and_snapshot(&mut archive, 50..51);
        assert_holds(&case.open_archive(), 51);
    }
}

/// Fails if recovery does not check the checksum of an entry or of the header.
#[test]
fn recovered_entries_are_verified() {
    let case = grown(40);
    let above = case.segments().pop().expect("a segment");
    let whole = fs::read(&above).expect("read");
    for at in 0..whole.len() {
        let mut flipped = whole.clone();
        flipped[at] ^= 1;
        fs::write(&above, &flipped).expect("written");
        assert!(regain(&mut case.open_archive()) < 40, "byte {at}");
    }
    fs::write(&above, &whole).expect("written");
    assert_eq!(regain(&mut case.open_archive()), 40, "nothing was changed by looking");
}

/// Fails if recovery accepts a segment only because of its start slot or its position. The header
/// must match the extent of the archive before it.
#[test]
fn recovered_entries_must_continue_the_archive() {
    let (case, other) = (grown(40), TestArchive::fresh());
    let segments = case.segments();
    let count = segments.len();
    // The other archive has the same slots, but another first entry.
    let mut archive = other.open_archive();
    archive.append(&[(Slot(0), "another".into())]).expect("appended");
    archive.append(&entries(1..40)).expect("appended");
    let mut swapped = 0;
    for (ours, theirs) in segments.iter().zip(other.segments()).skip(2) {
        let held = fs::read(ours).expect("read");
        fs::write(ours, fs::read(theirs).expect("read")).expect("swapped");
        swapped += u64::from(regain(&mut case.open_archive()) < 40);
        fs::write(ours, held).expect("put back");
    }
    assert_eq!(swapped, count as u64 - 2);
    fs::remove_file(&segments[count - 2]).expect("lost");
    let regained = regain(&mut case.open_archive());
    assert!(12 < regained && regained < 40, "up to the gap: {regained}");
}

/// A power failure can undo a cut: the segment has its old length again, but the next segment
/// continues from the cut. Fails if recovery accepts the next segment, since every later read would
/// report the longer segment as damaged.
#[test]
fn nothing_is_recovered_after_an_undone_cut() {
    let case = TestArchive::with_snapshot(12);
    let path = SEGMENT.path(&case.archive(), extent(12).end);
    let mut next = segment::header(FINGERPRINT, extent(12), HashFunction::Fnv);
    for (slot, body) in entries(12..14) {
        segment::encode(FINGERPRINT, slot, &body, &mut next);
    }
    fs::write(path, next).expect("planted");
    assert_eq!(regain(&mut case.open_archive()), 14);
    let segments = case.segments();
    let cut_into = &segments[segments.len() - 2];
    let file = fs::OpenOptions::new().append(true).open(cut_into).expect("opens");
    (&file).write_all(&[7]).expect("planted");
    assert_eq!(regain(&mut case.open_archive()), 12);
}

/// Fails if recovered entries need another sync, or if later entries are not synced.
#[test]
fn recovered_entries_need_no_further_sync() {
    let case = grown(40);
    let mut archive = case.open_archive();
    assert_eq!(regain(&mut archive), 40);
    archive.keep(extent(40).end, extent(40), &state(extent(40))).expect("kept");
    assert_holds(&case.open_archive(), 40);
    append_and_snapshot(&mut archive, 40..44);
    assert_holds(&case.open_archive(), 44);
}
