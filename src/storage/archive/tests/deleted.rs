//! Tests of folders that are deleted while the archive is open.

use std::fs;

use super::{SEGMENT_BYTES, TestArchive, append_and_snapshot, entries};
use crate::paxos::{Command, Slot};
use crate::rsm::{ArchiveStore, SnapshotStore};
use crate::storage::archive::DiskArchive;
use crate::storage::archive::disk_archive::folders;

const LARGE_STATE: [u8; 2 * SEGMENT_BYTES as usize] = [7; _];

fn in_store() -> TestArchive {
    let case = TestArchive::with_snapshot(5);
    fs::write(case.folder.path().join("identity"), "").expect("written");
    case
}

fn delete_folders(case: &TestArchive) {
    for folder in folders(case.folder.path()) {
        fs::remove_dir_all(folder).expect("removed");
    }
}

/// Fails if any kind of write stops the node because its folder is missing.
#[test]
fn each_write_recreates_its_folder() {
    let writes: [fn(&mut DiskArchive) -> bool; 5] = [
        |it| it.append(&entries(10..40)).is_ok(),
        |it| it.store(Slot(99), it.extent(), b"small").is_ok(),
        |it| it.store(Slot(99), it.extent(), &LARGE_STATE).is_ok(),
        |it| it.spill(Slot(99), &[Command::Noop], Slot(0)).is_ok(),
        |it| it.spool(1000, 1).is_ok(),
    ];
    for (number, write) in writes.iter().enumerate() {
        let case = in_store();
        let mut archive = case.open_archive();
        append_and_snapshot(&mut archive, 5..10);
        delete_folders(&case);
        assert!(write(&mut archive), "write {number}: {:?}", archive.failure().get());
    }
}

/// Fails if a snapshot is lost with its temporary file, or if its copy is not a valid snapshot.
#[test]
fn a_snapshot_survives_a_deletion_while_it_is_written() {
    let case = in_store();
    let mut archive = case.open_archive();
    let stored = archive.store_from(Slot(99), archive.extent(), 2 * SEGMENT_BYTES, &mut |out| {
        fs::remove_dir_all(case.folder.path().join("snapshots"))?;
        out.write_all(&LARGE_STATE)
    });
    stored.expect("stored");
    for archive in [archive, case.open_archive()] {
        assert_eq!(archive.kept().expect("read"), [(Slot(99), LARGE_STATE.to_vec().into())]);
    }
}

/// Fails if a node writes into the folder of a store that was deleted or unmounted.
#[test]
fn a_deleted_store_is_not_recreated() {
    let case = in_store();
    let mut archive = case.open_archive();
    delete_folders(&case);
    fs::remove_file(case.folder.path().join("identity")).expect("removed");
    archive.store(Slot(99), archive.extent(), b"small").expect_err("the store is gone");
    assert_eq!(fs::read_dir(case.folder.path()).expect("read").count(), 0);
}
