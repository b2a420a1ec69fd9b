//! Tests a store that drops its snapshots and its cut entries, to make room for a transfer.

use std::path::Path;

use super::*;

/// Fails if the file that marks a drop changes its name or content, or outlives the next snapshot.
#[test]
fn dropped_state_marker_lasts_until_the_next_snapshot() {
    let case = TestArchive::with_snapshot(30);
    let mut archive = case.open_archive();
    assert!(!archive.has_dropped_snapshots().expect("read"));
    assert!(archive.drop_snapshots().expect("dropped"));
    archive.remove_all_before(extent(30).end).expect("removed");
    assert_eq!(case.segments().len(), 1);
    let files = |folder: &Path| -> Vec<_> {
        let paths = fs::read_dir(folder).expect("a folder").map(|it| it.expect("an entry"));
        paths.map(|it| (it.file_name(), fs::read(it.path()).expect("read"))).collect()
    };
    let fixture = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/snapshots.dropped");
    assert_eq!(files(&case.folder.path().join("snapshots")), files(&fixture));

    let mut archive = case.open_archive();
    assert!(archive.has_dropped_snapshots().expect("read"));
    archive.skip_to(extent(40)).expect("skipped");
    append_and_snapshot(&mut archive, 40..50);
    assert!(!case.open_archive().has_dropped_snapshots().expect("read"));
}

/// Fails if the entries that an interrupted transfer has left behind a gap still fill the disk when
/// the next snapshot arrives, or if entries go that can be recovered.
#[test]
fn entries_after_a_gap_are_removed_before_a_snapshot_arrives() {
    for has_gap in [true, false] {
        let case = TestArchive::with_snapshot(30);
        let own = case.segments();
        let mut archive = case.open_archive();
        if has_gap {
            archive.skip_to(extent(40)).expect("skipped");
        }
        archive.append(&entries(40..80)).expect("appended");
        case.open_archive().spool(10 * SEGMENT_BYTES, 7).expect("a spool");
        assert_eq!(case.segments() == own, has_gap);
    }
}

/// Fails if a crash during a drop can leave the older snapshot alone, which the log may not reach,
/// or no snapshot and no mark, or a snapshot without its entries.
#[cfg(feature = "sim")]
#[test]
fn crash_while_dropping_the_state_leaves_a_valid_store() {
    for seed in 0..300 {
        let files = crate::storage::archive::sim::SimFiles::default();
        let mut archive = files.open_archive(SEGMENT_BYTES).expect("opens");
        append_and_snapshot(&mut archive, 0..20);
        append_and_snapshot(&mut archive, 20..40);
        files.fail_after(Some(seed % 10));
        // The files fail, which ends the process.
        let _ = archive.drop_snapshots().and_then(|_| archive.remove_all_before(extent(40).end));
        let files = files.after_power_cut(&mut fastrand::Rng::with_seed(seed.into()));
        let archive = files.open_archive(SEGMENT_BYTES).expect("opens");
        match archive.kept().expect("read").first() {
            Some((slot, _)) => {
                assert_eq!(*slot, extent(40).end, "seed {seed}");
                assert_eq!(archive.page(Slot(0), usize::MAX).expect("whole"), entries(0..40));
            }
            None => assert!(archive.has_dropped_snapshots().expect("read"), "seed {seed}"),
        }
    }
}

/// Fails if a full disk costs entries that a snapshot needs, more entries than are asked for, or
/// entries that a damaged or missing snapshot has left as the only trace of their slots.
#[test]
fn full_disk_discards_only_entries_that_can_be_fetched_again() {
    let case = TestArchive::with_snapshot(30);
    let own = case.segments();
    case.open_archive().append(&entries(30..80)).expect("appended");
    let all = case.segments();
    case.open_archive().free_replaceable(1).expect("freed");
    assert_eq!(case.segments(), all[..all.len() - 1]);
    case.open_archive().free_replaceable(u64::MAX).expect("freed");
    assert_eq!(case.segments(), own);

    let snapshot = case.snapshots().remove(0);
    fs::write(&snapshot, "damaged").expect("written");
    case.open_archive().free_replaceable(u64::MAX).expect("freed");
    fs::remove_file(snapshot).expect("removed");
    case.open_archive().free_replaceable(u64::MAX).expect("freed");
    assert_eq!(case.segments(), own);
}
