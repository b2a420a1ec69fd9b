//! Tests of snapshots that stay in their files.

use std::io::Read;

use super::*;

/// A state of several blocks, whose length is no multiple of a block.
fn large(seed: u64) -> Bytes {
    let mut bytes = vec![0; 300_001];
    fastrand::Rng::with_seed(seed).fill(&mut bytes);
    bytes.into()
}

fn path(case: &TestArchive, slot: u64) -> PathBuf {
    SNAPSHOT.path(&case.folder.path().join("snapshots"), Slot(slot))
}

/// Fails if the pieces give another file than a single write, which releases could not read.
#[test]
fn a_large_snapshot_has_the_format_of_a_small_one() {
    let case = TestArchive::fresh();
    let (state, extent) = (large(1), Extent::default());
    let mut write =
        |out: &mut dyn std::io::Write| state.chunks(999).try_for_each(|it| out.write_all(it));
    case.open_archive()
        .store_from(Slot(1), extent, state.len() as u64, &mut write)
        .expect("stored");
    let content = crate::wire::codec::encode(&(FINGERPRINT, Slot(1), extent, &state));
    assert!(fs::read(path(&case, 1)).expect("read") == SNAPSHOT.seal(&content));
    assert!(case.open_archive().kept().expect("read") == [(Slot(1), state)]);
}

/// Fails if a transfer loses its snapshot when newer ones replace it, or if a read that crosses a
/// block returns other bytes.
#[test]
fn a_removed_snapshot_stays_readable() {
    let case = TestArchive::fresh();
    let mut archive = case.open_archive();
    archive.store(Slot(1), Extent::default(), &large(1)).expect("stored");
    let (_, bytes) = archive.stored().expect("listed").remove(0);
    for slot in [2, 3] {
        archive.store(Slot(slot), Extent::default(), &large(slot)).expect("stored");
    }
    assert!(!path(&case, 1).exists());
    let mut rest = Vec::new();
    bytes.reader(65_000).read_to_end(&mut rest).expect("read");
    assert!(rest == large(1)[65_000..]);
}

/// Fails if damage goes unnoticed: at the start, or after the file was verified.
#[test]
fn damage_in_a_large_snapshot_is_found() {
    for at in [0, 10, 20, 64, 70_000, 300_065] {
        let case = TestArchive::fresh();
        let mut archive = case.open_archive();
        archive.store(Slot(1), Extent::default(), &large(1)).expect("stored");
        let (_, bytes) = archive.stored().expect("listed").remove(0);
        let mut file = fs::read(path(&case, 1)).expect("read");
        file[at] ^= 1;
        fs::write(path(&case, 1), file).expect("written");
        assert_eq!(bytes.read(0, usize::MAX).is_err(), at >= 65, "byte {at}");
        assert!(case.open_archive().stored().expect("listed").is_empty(), "byte {at}");
    }
}

/// Fails if a stream that ends early replaces a good snapshot.
#[test]
fn a_short_stream_stores_nothing() {
    for length in [10, 1000] {
        let case = TestArchive::fresh();
        let mut write = |out: &mut dyn std::io::Write| out.write_all(b"short");
        let stored = case.open_archive().store_from(Slot(1), Extent::default(), length, &mut write);
        assert!(stored.is_err() && !path(&case, 1).exists());
    }
}
