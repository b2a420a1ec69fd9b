//! Random histories on simulated files, with kills and power cuts between any two file operations.

use bytes::Bytes;
use fastrand::Rng;

use crate::paxos::Slot;
use crate::rsm::{ArchiveError, ArchiveStore, Extent, HashSwitch, SnapshotStore};
use crate::storage::archive::sim::SimFiles;
use crate::test_counts::count;

const SEGMENT_BYTES: u64 = 110;

/// Runs one process until its file system fails. `durable` is the slot of the newest snapshot that
/// any process has stored or found; the log may be trimmed up to that slot.
fn run_process(files: &SimFiles, durable: &mut Slot, rng: &mut Rng) -> Result<(), ArchiveError> {
    let mut archive = files.open_archive(SEGMENT_BYTES)?;
    let mut stored = archive.extent();
    assert!(stored.end >= *durable, "the snapshot of slot {durable} is lost");
    *durable = stored.end;
    assert_eq!(
        Extent::default().and_all(HashSwitch::NONE, &archive.page(Slot(0), usize::MAX)?),
        stored
    );
    while rng.u8(0..4) > 0 && archive.regain()? {}
    loop {
        // A snapshot is stored while later entries are appended already.
        let (before, count) = (archive.extent(), rng.usize(1..4));
        for _ in 0..count {
            let slot = archive.extent().end.plus(rng.u64(0..2));
            archive.append(&[(slot, Bytes::from(vec![rng.u8(..); 4]))])?;
        }
        match rng.u8(0..4) {
            0 => archive.cut(stored)?,
            1 => {
                archive.store(before.end, before, b"state")?;
                (stored, *durable) = (before, before.end);
            }
            _ => (),
        }
    }
}

/// Fails if a snapshot lacks a sync of its segments or their folder, if removed segments or
/// entries can return between new ones, or if opening does not sync what a killed process has left.
#[test]
fn snapshots_and_their_entries_survive_kills_and_power_failures() {
    for seed in 0..count(400, 1000) {
        let rng = &mut Rng::with_seed(seed);
        let (mut files, mut durable) = (SimFiles::default(), Slot(0));
        for _ in 0..30 {
            files.fail_after(Some(rng.u32(0..24)));
            let error = run_process(&files, &mut durable, rng).expect_err("the files fail");
            assert!(matches!(error, ArchiveError::Io { .. }), "seed {seed}: {error}");
            if rng.u8(0..3) == 0 {
                files = files.after_power_cut(rng);
            }
        }
    }
}

/// Fails if the read-only view syncs, which a disk that has gone read-only refuses.
#[test]
fn a_reader_recovers_entries_without_a_sync() {
    let files = SimFiles::default();
    let mut archive = files.open_archive(SEGMENT_BYTES).expect("opens");
    archive.append(&super::entries(0..9)).expect("appended");
    let mut reader = files.read_archive().expect("opens");
    while reader.regain().expect("nothing is synced") {}
    assert_eq!(reader.extent(), archive.extent());
}
