//! Tests of the archive store on disk: the common contract, and the cases that only a disk has.
//!
//! Segments hold only a few entries here, so the tests reach every segment border.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;

use super::DiskArchive;
use super::file::{SEGMENT, SNAPSHOT};
use super::file_system::Os;
use crate::paxos::Slot;
use crate::rsm::archive_store::contract;
use crate::rsm::{ArchiveError, ArchiveStore, Extent, SnapshotStore};

mod blocks;
mod damage;
mod deleted;
mod dropping;
mod hash_switch;
mod large;
mod leftovers;
#[cfg(feature = "sim")]
mod power_cuts;
mod random;
#[cfg(feature = "sim")]
mod repairs;
#[cfg(feature = "sim")]
mod room;
mod unreadable;

const FINGERPRINT: u32 = 0x1234_5678;

/// The maximum size of a segment: its header and about ten entries of [`entries`].
const SEGMENT_BYTES: u64 = 300;

struct TestArchive {
    folder: tempfile::TempDir,
}

impl TestArchive {
    fn fresh() -> TestArchive {
        let folder = tempfile::tempdir().expect("a folder");
        DiskArchive::format(folder.path()).expect("formatted");
        TestArchive { folder }
    }

    /// Creates an archive with `count` entries and a snapshot at its end.
    fn with_snapshot(count: u64) -> TestArchive {
        let case = TestArchive::fresh();
        append_and_snapshot(&mut case.open_archive(), 0..count);
        case
    }

    fn open(&self) -> Result<DiskArchive, ArchiveError> {
        self.open_as(FINGERPRINT)
    }

    fn open_as(&self, fingerprint: u32) -> Result<DiskArchive, ArchiveError> {
        DiskArchive::open_in(Arc::new(Os), self.folder.path(), fingerprint, SEGMENT_BYTES)
    }

    fn open_archive(&self) -> DiskArchive {
        self.open().expect("opens")
    }

    fn archive(&self) -> PathBuf {
        self.folder.path().join("archive")
    }

    fn segments(&self) -> Vec<PathBuf> {
        let slots = SEGMENT.list(&Os, &self.archive()).expect("read");
        slots.into_iter().map(|slot| SEGMENT.path(&self.archive(), slot)).collect()
    }

    fn snapshots(&self) -> Vec<PathBuf> {
        let folder = self.folder.path().join("snapshots");
        let slots = SNAPSHOT.list(&Os, &folder).expect("read");
        slots.into_iter().map(|slot| SNAPSHOT.path(&folder, slot)).collect()
    }

    fn contents(&self) -> Vec<(PathBuf, Vec<u8>)> {
        let files = self.segments().into_iter().chain(self.snapshots());
        files.map(|path| (path.clone(), fs::read(path).expect("read"))).collect()
    }

    /// Opens the archive, which must fail, and returns the error message.
    fn refusal(&self) -> String {
        damage(self.open())
    }
}

/// Returns the message of an error that reports damage.
#[track_caller]
fn damage<T>(result: Result<T, ArchiveError>) -> String {
    match result {
        Err(error @ ArchiveError::Damaged { .. }) => error.to_string(),
        Err(other) => panic!("refused, but as: {other}"),
        Ok(_) => panic!("it was taken"),
    }
}

fn entries(numbers: std::ops::Range<u64>) -> Vec<(Slot, Bytes)> {
    let body = |n: u64| Bytes::from(n.to_string().repeat(1 + n as usize % 4));
    numbers.map(|n| (Slot(3 * n), body(n))).collect()
}

/// Appends entries, and stores a snapshot at the new end of the archive.
fn append_and_snapshot(archive: &mut DiskArchive, numbers: std::ops::Range<u64>) {
    archive.append(&entries(numbers)).expect("appended");
    let extent = archive.extent();
    archive.keep(extent.end, extent, &state(extent)).expect("kept");
}

fn state(extent: Extent) -> Bytes {
    extent.to_string().into()
}

fn extent(count: u64) -> Extent {
    let entries = entries(0..count);
    entries.iter().fold(Extent::default(), |extent, (slot, body)| extent.then(*slot, body))
}

/// Asserts that the archive holds exactly the first `count` entries.
#[track_caller]
fn assert_holds(archive: &DiskArchive, count: u64) {
    assert_eq!(archive.extent(), extent(count));
    assert_eq!(archive.page(Slot(0), usize::MAX).expect("read"), entries(0..count));
}

/// Fails if a long body is written before the entries that precede it, or does not count towards
/// the size of its segment.
#[test]
fn long_and_short_bodies_keep_their_order() {
    let case = TestArchive::fresh();
    let open = || DiskArchive::open_in(Arc::new(Os), case.folder.path(), FINGERPRINT, 100_000);
    let lengths = [3, 40_000, 0, 40_000, 5, 40_000, 150_000, 7];
    let entry = |(at, length): (u8, usize)| (Slot(at.into()), vec![at; length].into());
    let entries: Vec<(Slot, Bytes)> = (0..).zip(lengths).map(entry).collect();
    let mut archive = open().expect("opens");
    archive.append(&entries).expect("appended");
    let extent = archive.extent();
    archive.keep(extent.end, extent, &state(extent)).expect("kept");
    drop(archive);
    assert!(open().expect("opens").page(Slot(0), usize::MAX).expect("read") == entries);
    assert_eq!(case.segments().len(), 4);
}

/// Fails if the disk violates the common contract, if a page is wrong at a segment border, or if
/// stored entries are missing after a restart.
#[test]
fn the_disk_archive_meets_the_contract() {
    for segment_bytes in [1, SEGMENT_BYTES, 1 << 20] {
        let case = TestArchive::fresh();
        let open =
            || DiskArchive::open_in(Arc::new(Os), case.folder.path(), FINGERPRINT, segment_bytes);
        let tear = || {
            let last = case.segments().pop().expect("a segment");
            let file = fs::OpenOptions::new().write(true).open(last).expect("opens");
            file.set_len(file.metadata().expect("there").len() - 1).expect("cut");
        };
        contract::run(|| open().expect("opens"), tear);
    }
}

/// Fails if the file format changes without a new version: a node could not read its history.
#[test]
fn the_files_are_as_they_were() {
    let case = TestArchive::fresh();
    let mut archive = case.open_archive();
    archive.append(&entries(0..1)).expect("appended");
    archive.keep(Slot(9), archive.extent(), b"state").expect("kept");
    let hex = |path: PathBuf| -> String {
        let bytes = fs::read(path).expect("read");
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    };
    let segment = "494e44454c415243 01 30b1e238 78563412 0000000000000000 0000000000000000 \
                   0000000000000000 25232284e49cf2cb e596627c 01000000 0000000000000000 30";
    assert_eq!(hex(case.segments().remove(0)), segment.replace(' ', ""));
    let snapshot = "494e44454c534e50 01 a043c163 78563412 0900000000000000 0100000000000000 \
                    0100000000000000 0100000000000000 1cf35c3da22790ba \
                    0500000000000000 7374617465";
    assert_eq!(hex(case.snapshots().remove(0)), snapshot.replace(' ', ""));
}

/// Fails if `append` never starts a new segment, or ignores the header when it computes the size.
#[test]
fn segments_stay_within_their_size_limit() {
    let case = TestArchive::with_snapshot(100);
    let sizes = case.segments().into_iter().map(|path| fs::metadata(path).expect("there").len());
    let sizes: Vec<u64> = sizes.collect();
    assert!(sizes.len() > 5, "{sizes:?}");
    assert!(sizes.iter().all(|size| *size <= SEGMENT_BYTES), "{sizes:?}");
    assert!(sizes[..sizes.len() - 1].iter().all(|size| *size > SEGMENT_BYTES / 2), "{sizes:?}");
}

/// Fails if opening or a page read touches other segments than it needs. A query about yesterday
/// would then read years of history.
#[test]
fn unneeded_segments_are_not_read() {
    let case = TestArchive::with_snapshot(100);
    let segments = case.segments();
    let last = segments.len() - 1;
    for other in &segments[..last] {
        fs::write(other, "").expect("emptied");
    }
    let archive = case.open_archive();
    assert_eq!(archive.extent(), extent(100));
    assert_eq!(archive.page(entries(99..100)[0].0, 1000).expect("read"), entries(99..100));
    damage(archive.page(Slot(0), 1000));
}

/// Fails if clones do not share their state: the snapshot writer would then sync nothing.
#[test]
fn clones_are_the_same_archive() {
    let case = TestArchive::fresh();
    let (mut archive, mut writer) = (case.open_archive(), case.open_archive());
    let mut boxed = archive.clone_box();
    boxed.append(&entries(0..9)).expect("appended");
    assert_holds(&archive, 9);
    assert_eq!(writer.extent(), extent(0), "another archive");
    writer = archive.clone();
    writer.keep(Slot(30), extent(9), b"nine").expect("kept");
    archive.append(&entries(9..11)).expect("appended");
    assert_holds(&writer, 11);
    drop((archive, boxed, writer));
    assert_holds(&case.open_archive(), 9);
}

/// Fails if the archive accepts writes after an error. The failed write would count as complete.
#[test]
fn an_error_of_the_disk_is_final() {
    let case = TestArchive::fresh();
    let mut archive = case.open_archive();
    fs::remove_dir(case.archive()).expect("removed");
    let failed = archive.append(&entries(0..3)).expect_err("there is no folder");
    assert!(matches!(failed, ArchiveError::Io { .. }), "{failed}");
    fs::create_dir(case.archive()).expect("made");
    let after = archive.append(&entries(3..4)).expect_err("writes are disabled");
    assert!(after.to_string().contains("writes are disabled"), "{after}");
    let extent = archive.extent();
    assert!(archive.clone().keep(Slot(9), extent, b"").is_err(), "nothing is kept, either");
    assert_eq!(case.open_archive().kept().expect("read"), []);
}

/// Fails if a snapshot can name archive entries that do not exist yet.
#[test]
#[should_panic(expected = "what a snapshot names is appended before")]
fn a_snapshot_is_not_ahead_of_its_archive() {
    let _ = TestArchive::with_snapshot(5).open_archive().store(Slot(100), extent(6), b"");
}
