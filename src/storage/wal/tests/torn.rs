//! Tests of a torn block in the file of sled, which no simulation covers.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::Path;

use super::salvaged::{vote, votes};
use super::{TestStore, accepted, state};
use crate::paxos::{AcceptorState, Slot, Wal};
use crate::storage::wal::device::BLOCK_BYTES;
use crate::storage::wal::sled_log::SEGMENT_BYTES;
use crate::storage::wal::{CommitMode, Error};

/// Overwrites one block of `earlier` with garbage: the first block that differs from `later`.
fn tear(earlier: &Path, later: &Path) {
    let (old, new) = (fs::read(earlier).expect("read"), fs::read(later).expect("read"));
    let same = old.iter().zip(&new).take_while(|(old, new)| old == new).count();
    let file = OpenOptions::new().write(true).open(earlier).expect("opens");
    let at = same / BLOCK_BYTES * BLOCK_BYTES;
    file.write_all_at(&[0xa5; BLOCK_BYTES], at as u64).expect("written");
}

/// Tears the first block of each commit. Fails without the padding after each flush, and if
/// [`CommitMode::Sled`] writes to the tail.
#[test]
fn torn_sled_commit_preserves_earlier_commits() {
    let commits: Vec<_> = (0..24).map(|n| accepted(1, n, 50 + n as usize * 211)).collect();
    let case = TestStore::fresh();
    let mut store = case.open().expect("opens");
    store.set_commit_mode(CommitMode::Sled).expect("set");
    for (count, records) in commits.iter().enumerate() {
        let before = case.copy();
        store.commit(records).expect("committed");
        tear(&before.file("log/db"), &case.file("log/db"));
        fs::remove_file(before.file("tail")).expect("removed");
        let found = before.open().expect("opens").load().expect("loads");
        assert_eq!(found, state(&commits[..count]), "commit {count} is torn");
    }
}

/// After a start, sled's first write extends a block that sled's new snapshot refers to. Fails if
/// the store opens with less than it has acknowledged.
#[test]
fn a_torn_first_write_after_a_start_is_refused_or_harmless() {
    let commits: Vec<_> = (0..3).map(|n| accepted(1, n, 100)).collect();
    let case = TestStore::fresh();
    let mut store = case.open().expect("opens");
    store.set_commit_mode(CommitMode::Sled).expect("set");
    let water = fs::read(case.file("high-water")).expect("read");
    commits.iter().for_each(|records| store.commit(records).expect("committed"));
    drop(store);
    fs::write(case.file("high-water"), water).expect("written");
    let before = case.copy();
    drop(case.log());
    tear(&before.file("log/db"), &case.file("log/db"));
    fs::copy(before.file("log/db"), case.file("log/db")).expect("copied");
    match case.open() {
        Ok(mut store) => assert_eq!(store.load().expect("loads"), state(&commits)),
        Err(error) => assert!(matches!(error, Error::Damaged { .. }), "{error}"),
    }
}

/// Whether sled has freed and erased all segments but the newest one.
fn has_one_segment_left(db: &Path) -> bool {
    let db = fs::read(db).expect("read");
    let used = db.chunks(SEGMENT_BYTES).filter(|segment| !segment.starts_with(&[0; 20]));
    db.len() > SEGMENT_BYTES && used.count() == 1
}

/// Returns a store whose file has only one segment left, and the state that it holds.
fn with_freed_segment() -> (TestStore, AcceptorState) {
    let case = TestStore::fresh();
    let db = case.file("log/db");
    let mut state = AcceptorState::default();
    for round in 0.. {
        let mut store = case.open().expect("opens");
        if has_one_segment_left(&db) {
            break;
        }
        assert!(round < 100, "sled never frees its older segments");
        store.set_commit_mode(CommitMode::Sled).expect("set");
        for slot in round * 30..(round + 1) * 30 {
            let mut records = vote(slot, vec![b'x'; 30_000]);
            if slot % 10 == 9 {
                records.extend(state.trim(Slot(slot - 2)));
            }
            store.commit(&records).expect("committed");
            state = state.then(records);
        }
    }
    (case, state)
}

/// A start reads the log before sled opens the file, so only the next start shows what sled kept.
fn assert_keeps(case: &TestStore, state: &AcceptorState) {
    for start in 0..2 {
        assert_eq!(case.open().expect("opens").load().expect("loads"), *state, "start {start}");
    }
}

/// Fails if sled opens such a file without its index, because it then erases the whole log.
#[test]
fn a_torn_start_after_a_freed_segment_loses_nothing() {
    let (case, state) = with_freed_segment();
    let before = case.copy();
    drop(case.log());
    tear(&before.file("log/db"), &case.file("log/db"));
    fs::copy(before.file("log/db"), case.file("log/db")).expect("copied");
    assert_keeps(&case, &state);
}

/// Fails if the scan takes such a file for intact, because sled then opens it without its index.
#[test]
fn a_lost_index_after_a_freed_segment_loses_nothing() {
    let (case, state) = with_freed_segment();
    let entries = fs::read_dir(case.file("log")).expect("listed");
    let names = entries.map(|entry| entry.expect("listed").file_name().into_string());
    let index = names.flatten().find(|name| name.starts_with("snap.")).expect("an index");
    let deleted = case.copy();
    let corrupted = case;
    fs::remove_file(deleted.file("log").join(&index)).expect("removed");
    fs::write(corrupted.file("log").join(&index), [0xa5; BLOCK_BYTES]).expect("written");
    assert_keeps(&deleted, &state);
    assert_keeps(&corrupted, &state);
}

/// A power cut takes the padding of a long commit. sled then continues in the last block of that
/// commit, and a second power cut tears that block. Fails if the store is refused although the
/// start was interrupted, or accepted although the start was completed and has adopted the commit.
#[test]
fn a_torn_start_after_a_torn_flush_loses_only_that_flush() {
    let acknowledged = votes(0..3, 100);
    let case = TestStore::fresh();
    let mut store = case.open().expect("opens");
    store.set_commit_mode(CommitMode::Sled).expect("set");
    acknowledged.iter().for_each(|records| store.commit(records).expect("committed"));
    store.settle().expect("settled");
    let mark = fs::read(case.file("high-water")).expect("read");
    let message = [vec![b'x'; 10 * BLOCK_BYTES], b"the end".to_vec()].concat();
    store.commit(&vote(3, message)).expect("committed");
    let case = case.copy();
    fs::write(case.file("high-water"), &mark).expect("written");

    let db = case.file("log/db");
    let zero_from = |at: usize| {
        let mut bytes = fs::read(&db).expect("read");
        bytes[at..].fill(0);
        fs::write(&db, bytes).expect("written");
    };
    let end = memchr::memmem::find(&fs::read(&db).expect("read"), b"the end").expect("in sled");
    // The message ends the commit, and the padding follows.
    zero_from(end + b"the end".len());
    assert_eq!(case.open().expect("opens").load().expect("loads").end().0, 4);
    zero_from(end / BLOCK_BYTES * BLOCK_BYTES);
    case.damage();

    fs::write(case.file("high-water"), mark).expect("written");
    assert_eq!(case.open().expect("opens").load().expect("loads"), state(&acknowledged));
}
