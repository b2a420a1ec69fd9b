//! Repairs of random damage on simulated files, with power cuts between any two file operations.

use std::collections::BTreeSet;

use bytes::Bytes;
use fastrand::Rng;

use crate::paxos::{AcceptorState, Command, Slot};
use crate::rsm::repair::{Repair, StoredFile};
use crate::rsm::{ArchiveError, ArchiveStore, Extent, HashSwitch, SnapshotStore};
use crate::storage::archive::DiskArchive;
use crate::storage::archive::sim::SimFiles;
use crate::test_counts::count;

const SEGMENT_BYTES: u64 = 200;

/// Opens the files beside a trimmed log, which can replace no entry.
fn open(files: &SimFiles) -> Result<DiskArchive, ArchiveError> {
    let log = AcceptorState::default();
    files.open_beside_log(SEGMENT_BYTES, || log.clone().then(log.trim(Slot(1))))
}

/// Scrubs the store, and repairs each suspect with copies of the slots that it reports as missing.
fn repair(archive: &DiskArchive, base: Extent, all: &[(Slot, Bytes)]) -> Result<(), ArchiveError> {
    archive.files().into_iter().for_each(|file| archive.scrub(file, &mut || true));
    while let Some(StoredFile::Segment(slot)) = archive.take_suspect() {
        let Some(damage) = archive.inspect(base, slot) else { continue };
        let is_wanted = |slot| damage.left.holes.iter().any(|hole| hole.contains(slot));
        let copies = all.iter().filter(|(slot, _)| is_wanted(slot)).cloned();
        let entries = damage.complete(copies).expect("the holes name all missing entries");
        assert!(archive.rewrite(&damage, &entries)?);
    }
    Ok(())
}

/// Fails if a scrub misses a kind of damage, if a repair needs cut entries, or if a power cut
/// during a repair takes an intact entry.
#[test]
fn a_repair_loses_no_intact_entry_and_restores_all_others() {
    for seed in 0..count(300, 3000) {
        let rng = &mut Rng::with_seed(seed);
        let entry = |slot: u64| (Slot(slot * 2), Bytes::from(vec![slot as u8; slot as usize % 30]));
        let all = Vec::from_iter((0..30).map(entry));
        let mut files = SimFiles::default();
        let mut archive = open(&files).expect("opens");
        archive.append(&all).expect("appended");
        archive.store(Slot(60), archive.extent(), b"state").expect("stored");
        let (cut, kept) = all.split_at(if rng.bool() { 0 } else { rng.usize(0..29) });
        let base = Extent::default().and_all(HashSwitch::NONE, cut);
        for _ in 0..rng.u8(1..5) {
            let path = rng.choice(files.paths(".seg")).expect("a segment");
            files.damage(&path, rng);
        }
        let intact = |files: &SimFiles| {
            let found = kept.iter().filter(|(slot, body)| files.find_entry(*slot, body).is_some());
            BTreeSet::from_iter(found.map(|(slot, _)| *slot))
        };
        for operations in 0.. {
            let before = intact(&files);
            files.fail_after(Some(operations));
            let repaired = open(&files).and_then(|archive| repair(&archive, base, kept));
            files = files.after_power_cut(rng);
            assert!(intact(&files).is_superset(&before), "seed {seed}");
            match repaired {
                Ok(()) => break,
                Err(error) => assert!(operations < 100, "seed {seed}: {error}"),
            }
        }
        // This is how earlier releases open and read the store.
        let archive = files.open_archive(SEGMENT_BYTES).expect("opens");
        assert_eq!(archive.page(base.end, usize::MAX).expect("intact"), kept, "seed {seed}");
    }
}

/// Fails if a scrub overlooks a deleted snapshot or spilled file, or suspects a snapshot that the
/// store itself has removed.
#[test]
fn a_scrub_notices_deleted_files() {
    let folder = tempfile::tempdir().expect("a folder");
    DiskArchive::format(folder.path()).expect("formatted");
    let mut archive = DiskArchive::open(folder.path(), 7).expect("opens");
    archive.append(&[(Slot(0), Bytes::new())]).expect("appended");
    for slot in (1..=3).map(Slot) {
        archive.store(slot, archive.extent(), b"state").expect("stored");
    }
    for slot in (2..6).map(Slot) {
        archive.spill(slot, &[Command::Noop], Slot(0)).expect("spilled");
    }
    let suspects = || {
        let files = archive.files().into_iter().chain([StoredFile::Snapshot(Slot(1))]);
        files.for_each(|file| archive.scrub(file, &mut || true));
        BTreeSet::from_iter(std::iter::from_fn(|| archive.take_suspect()))
    };
    // The node dismisses these, because its snapshot and its log cover them.
    let mut expected = BTreeSet::from([1, 6].map(Slot).map(StoredFile::Spilled));
    assert_eq!(suspects(), expected);
    for (slot, ending, file) in
        [(3, "snap", StoredFile::Snapshot(Slot(3))), (4, "log", StoredFile::Spilled(Slot(4)))]
    {
        let path = folder.path().join(format!("snapshots/{slot:020}.{ending}"));
        std::fs::remove_file(path).expect("removed");
        expected.insert(file);
        assert_eq!(suspects(), expected);
    }
}
