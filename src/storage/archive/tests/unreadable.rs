//! Tests that tell a file with a bad sector from one that this process cannot open.

use std::fs;
use std::os::unix::fs::{FileExt, symlink};
use std::path::Path;

use bytes::Bytes;

use super::{FINGERPRINT, TestArchive};
use crate::paxos::Slot;
use crate::rsm::repair::{Repair, StoredFile};
use crate::rsm::{ArchiveError, ArchiveStore, Extent};
use crate::storage::archive::DiskArchive;
use crate::storage::disk::blocks::{BAD_SECTOR, BLOCK_BYTES};

/// Replaces a file by a link to itself. Unlike a permission, that also stops root.
fn obstruct(path: &Path) {
    fs::remove_file(path).and_then(|()| symlink(path, path)).expect("linked");
}

/// Fails if an unreadable block costs the rest of its file.
#[test]
fn an_unreadable_block_costs_only_its_entries() {
    let case = TestArchive::fresh();
    let mut archive = DiskArchive::open(case.folder.path(), FINGERPRINT).expect("opens");
    let entries = Vec::from_iter((0..12).map(|slot| (Slot(slot), Bytes::from(vec![1; 1000]))));
    archive.append(&entries).expect("appended");
    let file = fs::OpenOptions::new().write(true).open(&case.segments()[0]).expect("opens");
    file.write_all_at(BAD_SECTOR, BLOCK_BYTES as u64).expect("written");
    let damage = archive.inspect(Extent::default(), Slot(0)).expect("damage");
    assert_eq!(damage.left.holes, [Slot(3)..Slot(9)]);
    assert!(damage.what.ends_with("the block at byte 4096 is unreadable"), "{}", damage.what);
}

/// Fails if a file that cannot be opened counts as empty: readers would be told to skip it.
#[test]
fn a_file_that_cannot_be_opened_is_not_damaged() {
    let case = TestArchive::with_snapshot(40);
    let archive = case.open_archive();
    let all = Slot(0)..archive.extent().end;
    obstruct(&case.segments()[1]);
    obstruct(&case.snapshots()[0]);
    let found = archive.find_copies(all.clone(), usize::MAX);
    assert!(!found.entries.is_empty() && found.holes.is_empty(), "{found:?}");
    assert!(found.end < all.end, "the search has passed over the file");
    assert_eq!(archive.inspect(Extent::default(), found.end), None);
    archive.files().into_iter().for_each(|file| archive.scrub(file, &mut || true));
    let mut suspects = std::iter::from_fn(|| archive.take_suspect());
    assert!(!suspects.any(|file| matches!(file, StoredFile::Snapshot(_))));

    fs::remove_file(&case.segments()[1]).expect("removed");
    assert!(archive.inspect(Extent::default(), found.end).is_some(), "a missing file is damage");
}

/// Fails if the directory counts as missing, in which case a node may remove its snapshots.
#[test]
fn a_dangling_link_is_no_missing_directory() {
    let case = TestArchive::fresh();
    fs::remove_dir(case.archive()).and_then(|()| symlink("gone", case.archive())).expect("linked");
    for outcome in [case.open().map(drop), DiskArchive::format(case.folder.path())] {
        let Err(ArchiveError::Io { source, .. }) = outcome else { panic!("{outcome:?}") };
        assert_eq!(source.kind(), std::io::ErrorKind::NotFound);
    }
}
