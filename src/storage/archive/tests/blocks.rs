//! Reads of single entries, beside damage, repairs and cuts.

use super::*;
use crate::rsm::Archive;
use crate::rsm::repair::{Repair, StoredFile};
use crate::storage::archive::segment::{HEADER_BYTES, entry_bytes};

/// Returns the number of bytes that this thread has read from files.
fn bytes_read() -> usize {
    let counters = fs::read_to_string("/proc/thread-self/io").expect("Linux counts reads");
    let count = counters.lines().find_map(|line| line.strip_prefix("rchar: "));
    count.expect("a counter").parse().expect("a number")
}

/// Fails if each entry costs a read of its whole segment, which has 1 MiB here.
#[test]
fn an_entry_costs_one_block_in_any_order() {
    let case = TestArchive::fresh();
    let store = DiskArchive::open(case.folder.path(), FINGERPRINT).expect("opens");
    let mut archive = Archive::on(Box::new(store));
    let body = |slot: u64| Bytes::from(vec![slot as u8; 3000]);
    let mut slots = Vec::from_iter(0..1000);
    for &slot in &slots {
        archive.append(Slot(slot), body(slot));
    }
    archive.flush().expect("written");
    fastrand::Rng::with_seed(1).shuffle(&mut slots);

    let before = bytes_read();
    for &slot in &slots {
        assert_eq!(archive.entry(Slot(slot)), Some(body(slot)));
    }
    let per_entry = (bytes_read() - before) / slots.len();
    // A block of 16 KiB, and the entry's share of one pass over all segments.
    assert!((3000..20 << 10).contains(&per_entry), "{per_entry} bytes for each entry");
}

/// Fails if an entry is returned without a check, or if its damage is no error or starts no repair.
#[test]
fn a_damaged_entry_is_an_error_and_spares_the_others() {
    let all = entries(0..30);
    let (slot, body) = all[1].clone();
    let start = HEADER_BYTES + entry_bytes(&all[0].1);
    for is_indexed_before in [false, true] {
        for offset in start..start + entry_bytes(&body) {
            let case = TestArchive::with_snapshot(30);
            let store = case.open_archive();
            let archive = Archive::repairable(store.clone_box());
            let read = |slot| archive.attempt_around_damage(|| archive.entry(slot));
            if is_indexed_before {
                assert_eq!(read(slot), Ok(Some(body.clone())));
            }
            let path = case.segments().remove(0);
            let mut bytes = fs::read(&path).expect("read");
            bytes[offset] ^= 0x40;
            fs::write(&path, bytes).expect("written");

            assert_eq!(read(slot), Err(slot), "byte {offset}");
            assert_eq!(store.take_suspect(), Some(StoredFile::Segment(Slot(0))));
            for (slot, body) in &all[2..] {
                assert_eq!(read(*slot), Ok(Some(body.clone())), "byte {offset}");
            }
        }
    }
}

/// Fails if the index of a damaged file outlives its repair.
#[test]
fn a_repair_renews_the_index() {
    let all = entries(0..5);
    let case = TestArchive::with_snapshot(5);
    let store = case.open_archive();
    // The first entry is the only one, and has a slot so high that its block seems to hold all.
    let mut bytes = fs::read(&case.segments()[0]).expect("read");
    bytes.truncate(HEADER_BYTES + entry_bytes(&all[0].1));
    bytes[HEADER_BYTES + entry_bytes(&[]) - 1] = 0xff;
    fs::write(&case.segments()[0], bytes).expect("written");
    assert_eq!(store.indexed_entry(Slot(3)), None);

    let damage = store.inspect(Extent::default(), Slot(3)).expect("damaged");
    assert!(store.rewrite(&damage, &all).expect("written"));
    assert_eq!(store.indexed_entry(Slot(3)), Some(all[1].1.clone()));
}

/// Fails if the index misses entries that were appended after it was built, or outlives a cut.
#[test]
fn the_index_follows_appends_and_cuts() {
    let case = TestArchive::fresh();
    let mut store = case.open_archive();
    for (slot, body) in entries(0..5) {
        store.append(&[(slot, body.clone())]).expect("appended");
        assert_eq!(store.indexed_entry(slot), Some(body));
    }
    store.cut(Extent::default()).expect("cut");
    let other = Bytes::from_static(b"other");
    store.append(&[(Slot(3), other.clone())]).expect("appended");
    assert_eq!(store.indexed_entry(Slot(3)), Some(other));
}

/// Fails if a query gets an entry that retention has cut, because the store still has it.
#[test]
fn truncated_entry_is_not_returned() {
    let case = TestArchive::with_snapshot(5);
    let mut archive = Archive::on(Box::new(case.open_archive()));
    archive.set_first(Slot(6));
    assert_eq!(archive.unless_cut(|| archive.entry(Slot(3))), Err(Slot(6)));
}
