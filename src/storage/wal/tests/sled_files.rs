//! Tests of the files in `log/`, which sled manages.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

use super::{SEGMENT_BYTES, TestStore, copy_folder, flip, gone, slots, state};
use crate::paxos::Wal;

/// Lists the files in `log/` whose names begin with `prefix`.
fn files(case: &TestStore, prefix: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(case.file("log")).expect("read").map(|it| it.expect("read"));
    let entries = entries.filter(|it| it.file_name().to_string_lossy().starts_with(prefix));
    entries.map(|it| it.path()).collect()
}

/// Creates a store with six slots, of which sled's index covers the first three.
fn indexed() -> TestStore {
    let case = TestStore::with(&slots(0..3));
    case.commit(&slots(3..6));
    case
}

#[track_caller]
fn assert_intact(case: &TestStore) {
    assert_eq!(case.open().expect("opens").load().expect("loads"), state(&slots(0..6)));
}

/// Fails if a file that sled can rebuild condemns the store, or if an intact one is moved aside.
#[test]
fn a_corrupted_index_or_configuration_is_rebuilt() {
    let original = indexed();
    for prefix in ["snap.", "conf"] {
        for is_emptied in [true, false] {
            let case = original.copy();
            let file = files(&case, prefix).pop().expect("sled has written it");
            if is_emptied {
                fs::write(&file, "").expect("emptied");
            } else {
                flip(&file, 3, 0);
            }
            assert_intact(&case);
            assert_intact(&case);
            assert_eq!(files(&case, "unusable-").len(), 1, "{}", file.display());
        }
    }
}

/// Fails if a rebuilt index hides the loss of acknowledged records.
#[test]
fn a_loss_is_detected_without_the_index() {
    let original = indexed();
    let damage_of = |lose: &dyn Fn(&TestStore)| {
        let case = original.copy();
        lose(&case);
        fs::write(&files(&case, "snap.")[0], "").expect("emptied");
        case.damage()
    };
    let end = damage_of(&|case| case.log().change(gone(5..6)).expect("removed"));
    assert!(end.contains("the log ends at position 5 instead of 6"), "{end}");
    let all = damage_of(&|case| fs::write(case.file("log/db"), "").expect("emptied"));
    assert!(all.contains("the log ends at position 0 instead of 6"), "{all}");
}

/// Fails if a file that sled cannot have written condemns the store, or is deleted.
#[test]
fn stray_files_are_harmless() {
    let case = indexed();
    let index = files(&case, "snap.").pop().expect("sled has written it");
    fs::copy(index, case.file("log/snap.old")).expect("copied");
    for name in ["blobs/.keep", ".keep", "snap.txt"] {
        fs::write(case.file("log").join(name), "stray").expect("written");
    }
    assert_intact(&case);
    for name in ["blobs/.keep", ".keep", "unusable-snap.txt", "unusable-snap.old"] {
        assert!(case.file("log").join(name).exists(), "{name}");
    }
}

/// Fails if a name that is not UTF-8 counts as a blob, or stays where sled would panic on it.
#[test]
fn a_stray_blob_with_an_invalid_name_is_moved_aside() {
    let case = indexed();
    fs::write(case.file("log/blobs").join(OsStr::from_bytes(b"caf\xe9")), "stray")
        .expect("written");
    assert_intact(&case);
    let moved = case.file("log").join(OsStr::from_bytes(b"unusable-caf\xe9"));
    assert_eq!(fs::read(moved).expect("moved"), b"stray");
}

fn file_mib(case: &TestStore) -> u64 {
    fs::metadata(case.file("log/db")).expect("there").len() >> 20
}

/// Fails if nothing drives sled's cleaner: the file then grows by two bytes per byte written.
#[test]
fn large_commits_after_small_ones_keep_the_file_bounded() {
    const SMALL: u64 = 30_000;
    let case = TestStore::fresh();
    let log = case.log();
    log.append(0, &vec![vec![1; 150]; SMALL as usize]).expect("written");
    log.change(gone(0..SMALL)).expect("trimmed");
    let values = vec![vec![1; 64_000]; 128];
    for first in (SMALL..).step_by(values.len()).take(50) {
        log.append(first, &values).expect("written");
        log.change(gone(first - 128..first)).expect("trimmed");
        assert!(file_mib(&case) < 512, "at value {first}");
    }
}

/// Creates a store with six slots in a large file. A foreign tree keeps sled from shrinking it.
fn swollen() -> TestStore {
    let case = indexed();
    let config = sled::Config::new().path(case.file("log")).segment_size(SEGMENT_BYTES);
    let db = config.flush_every_ms(None).open().expect("opens");
    let tree = db.open_tree("obsolete").expect("a tree");
    for key in 0..1100_u32 {
        tree.insert(key.to_be_bytes(), vec![1; 64_000]).expect("written");
    }
    db.flush().expect("flushed");
    case
}

/// Fails if a start leaves a swollen file as it is, if the new file lacks a value or later commits,
/// or if a crash during an earlier attempt leaves anything that is used.
#[test]
fn a_swollen_file_shrinks_at_the_start() {
    let case = swollen();
    copy_folder(&TestStore::with(&slots(0..9)).file("log"), &case.file("log/rewritten"));
    case.commit(&slots(6..7));
    assert!(file_mib(&case) <= 8, "{} MiB", file_mib(&case));
    assert!(!case.file("log/rewritten").exists());
    assert_eq!(case.open().expect("opens").load().expect("loads"), state(&slots(0..7)));
}

/// Fails if a failed rewrite keeps an intact store from opening, or is not tried again.
#[test]
fn a_store_opens_although_its_file_cannot_shrink() {
    let case = swollen();
    fs::write(case.file("log/rewritten"), "in the way of the directory").expect("written");
    assert_intact(&case);
    assert!(file_mib(&case) > 64);
    fs::remove_file(case.file("log/rewritten")).expect("removed");
    assert_intact(&case);
    assert!(file_mib(&case) <= 8, "{} MiB", file_mib(&case));
}

/// Fails if the evidence in a corrupted log is destroyed by a rewrite.
#[test]
fn a_swollen_file_with_a_loss_is_refused_and_kept() {
    let case = swollen();
    case.log().change(gone(5..6)).expect("removed");
    assert!(case.damage().contains("acknowledged writes are missing"));
    assert!(file_mib(&case) > 64);
}
