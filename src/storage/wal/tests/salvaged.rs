//! Tests that damage sled's real file: the store recovers what is intact, or refuses and keeps it.

use std::fs;
use std::os::unix::fs::FileExt;

use super::{NODE, TestStore, accepted, ballot, copy_folder, flip, identity, state};
use crate::paxos::{
    AcceptorState, ClientId, Command, Record, Request, RequestNumber, Run, Slot, Wal,
};
use crate::storage::wal::device::BLOCK_BYTES;
use crate::storage::wal::repair::Summary;
use crate::storage::wal::sled_log::SEGMENT_BYTES;
use crate::storage::wal::{CommitMode, Contents, Error, group, load};
use crate::test_counts::count;

fn message(body: Vec<u8>) -> Command {
    let number = RequestNumber(1);
    let (client, body) = (ClientId(1), body.into());
    Command::Request(Request { client, number, low_water: number, ttl_ms: 0, time_ms: 0, body })
}

/// A commit that decides all earlier slots, and votes for this message.
pub(super) fn vote(slot: u64, body: Vec<u8>) -> Vec<Record> {
    let first = Slot(slot);
    let run = Run { ballot: ballot(1, 2), after: first, first, commands: vec![message(body)] };
    vec![Record::Decided(first), Record::Accepted(run)]
}

pub(super) fn text(slot: u64) -> String {
    format!("message-{slot:05}")
}

pub(super) fn votes(slots: std::ops::Range<u64>, bytes: usize) -> Vec<Vec<Record>> {
    slots.map(|slot| vote(slot, (text(slot) + &" ".repeat(bytes)).into())).collect()
}

impl TestStore {
    /// Starts a node, commits, and returns the files as a kill would leave them.
    pub(super) fn killed_after(&self, mode: CommitMode, commits: &[Vec<Record>]) -> TestStore {
        let mut store = self.open().expect("opens");
        store.set_commit_mode(mode).expect("set");
        commits.iter().for_each(|records| store.commit(records).expect("committed"));
        store.settle().expect("settled");
        self.copy()
    }

    fn db(&self) -> Vec<u8> {
        fs::read(self.file("log/db")).expect("read")
    }

    fn zero(&self, at: usize, bytes: usize) {
        let file = fs::OpenOptions::new().write(true).open(self.file("log/db")).expect("opens");
        file.write_all_at(&vec![0; bytes], at as u64).expect("written");
    }

    /// Flips a bit in each copy of a message in sled's file.
    fn corrupt(&self, slot: u64) {
        let places = Vec::from_iter(memchr::memmem::find_iter(&self.db(), &text(slot)));
        assert!(!places.is_empty(), "sled does not have slot {slot}");
        places.into_iter().for_each(|at| flip(&self.file("log/db"), at as u64, 0));
    }
}

/// The offsets of the blocks that hold more than zeros.
fn used_blocks(db: &[u8]) -> Vec<usize> {
    let is_used =
        |at: &usize| ![0; BLOCK_BYTES].starts_with(&db[*at..db.len().min(at + BLOCK_BYTES)]);
    (0..db.len()).step_by(BLOCK_BYTES).filter(is_used).collect()
}

/// Checks that a recovered state has every promise and undecided vote, and nothing of its own.
#[track_caller]
pub(super) fn assert_safe(found: &AcceptorState, whole: &AcceptorState, place: &str) {
    assert!(found.is_repair_of(whole), "{place}");
    assert_eq!(found.promised(), whole.promised(), "{place}");
    assert!(found.votes(whole.mark()).eq(whole.votes(whole.mark())), "{place}");
    for (slot, vote) in found.votes(Slot(0)) {
        assert_eq!(whole.vote(slot), Some(vote), "{place}");
    }
}

/// Flips a bit or zeroes a block at each of `places` places. Returns how many stores recovered.
fn sweep(case: &TestStore, places: usize) -> usize {
    let whole = Contents::read(&case.path).expect("intact");
    assert!(!whole.recovery().is_salvaged, "the intact file counts as damaged");
    let whole = whole.state();
    let db = case.db();
    let blocks = used_blocks(&db);
    let file = fs::OpenOptions::new().write(true).open(case.file("log/db")).expect("opens");
    let mut rng = fastrand::Rng::with_seed(1);
    let mut recovered = 0;
    for place in 0..places {
        let start = blocks[place * (blocks.len() - 1) / (places - 1)];
        let block = &db[start..db.len().min(start + BLOCK_BYTES)];
        if place % 2 == 0 {
            case.zero(start, block.len());
        } else {
            flip(&case.file("log/db"), (start + rng.usize(..block.len())) as u64, rng.u8(..8));
        }
        let place = format!("place {place}, in the block at {start}");
        match Contents::read(&case.path) {
            Ok(contents) => {
                assert_safe(&contents.state(), &whole, &place);
                recovered += 1;
            }
            Err(error) => assert!(matches!(error, Error::Damaged { .. }), "{place}: {error}"),
        }
        file.write_all_at(block, start as u64).expect("written");
    }
    println!("{recovered} of {places} damaged stores recovered");
    recovered
}

/// Fails if damage anywhere yields a wrong vote, or if most of it is fatal.
#[test]
fn damage_anywhere_in_a_small_store_is_repaired_or_refused() {
    let places = count(12, 120);
    for mode in [CommitMode::Sled, CommitMode::Tail] {
        let stopped = TestStore::fresh();
        stopped.killed_after(mode, &votes(0..120, 600));
        let killed = stopped.killed_after(mode, &votes(120..200, 600));
        for case in [killed, stopped] {
            assert!(sweep(&case, places) > places * 2 / 3, "{mode:?}");
        }
    }
}

/// Fails if stale frames in a reused segment count as damage, or if their values return.
#[test]
#[ignore = "full tier"]
fn damage_anywhere_in_reused_segments_is_repaired_or_refused() {
    let case = TestStore::fresh();
    let mut store = case.open().expect("opens");
    store.set_commit_mode(CommitMode::Sled).expect("set");
    let mut state = AcceptorState::default();
    for (slot, mut records) in (0_u64..).zip(votes(0..700, 70_000)) {
        if slot % 50 == 49 {
            records.extend(state.trim(Slot(slot - 40)));
        }
        store.commit(&records).expect("committed");
        state = state.then(records);
    }
    store.settle().expect("settled");
    let killed = case.copy();
    // A header has the inverted position of its segment, which exceeds the offset after a reuse.
    let is_reused = |(segment, at): (&[u8], i64)| {
        i64::from_le_bytes(segment[4..12].try_into().expect("8 bytes")) ^ i64::MAX > at
    };
    let db = killed.db();
    assert!(db.chunks(SEGMENT_BYTES).zip((0..).step_by(SEGMENT_BYTES)).any(is_reused));
    let places = count(8, 40);
    assert!(sweep(&killed, places) > places * 2 / 3);
    drop(store);
    assert_eq!(case.open().expect("opens").load().expect("loads"), state);
    assert!(sweep(&case, places) > places * 2 / 3);
}

/// Fails if the repaired file lacks an intact value, keeps a trimmed one, or leaves a copy behind.
#[test]
fn a_start_rewrites_a_damaged_file() {
    let mut commits = votes(0..60, 100);
    commits.insert(50, state(&commits[..50]).trim(Slot(10)));
    let case = TestStore::fresh().killed_after(CommitMode::Sled, &commits);
    case.corrupt(30);
    for is_first_start in [true, false] {
        let mut store = case.open().expect("repaired");
        assert_eq!((store.recovery().is_salvaged, store.recovery().lost), (is_first_start, 1));
        assert_safe(&store.load().expect("loads"), &state(&commits), "slot 30");
        let db = case.db();
        let is_held = |slot: &u64| memchr::memmem::find(&db, text(*slot).as_bytes()).is_some();
        let expected = (10..60).filter(|slot| *slot != 30);
        assert_eq!(Vec::from_iter((0..60).filter(is_held)), Vec::from_iter(expected));
        assert!(!case.file("log/rewritten").exists());
    }
}

/// Fails if sled opens a damaged file: it would overwrite everything after the damage.
#[test]
fn a_refused_start_changes_nothing() {
    let case = TestStore::fresh().killed_after(CommitMode::Sled, &votes(0..40, 100));
    case.corrupt(3);
    case.corrupt(39);
    let before = case.db();
    assert!(case.damage().contains("the log ends at position 39 instead of 40"));
    assert!(case.db() == before);
}

/// Fails if a repair that cannot write its copy, or that is interrupted, loses a value.
#[test]
fn an_interrupted_repair_is_finished() {
    let commits = votes(0..40, 100);
    let damaged = TestStore::fresh().killed_after(CommitMode::Sled, &commits);
    damaged.corrupt(20);
    let repaired = damaged.copy();
    let expected = repaired.open().expect("repaired").load().expect("loads");

    let blocked = damaged.copy();
    fs::write(blocked.file("log/rewritten"), "in the way of the directory").expect("written");
    assert!(matches!(blocked.open(), Err(Error::Io { .. })));
    assert!(blocked.db() == damaged.db());

    let unfinished = damaged.copy();
    copy_folder(&TestStore::with(&commits[..5]).file("log"), &unfinished.file("log/rewritten"));
    let finished = damaged.copy();
    fs::create_dir(finished.file("log/rewritten")).expect("created");
    fs::copy(repaired.file("log/db"), finished.file("log/rewritten/complete")).expect("copied");
    // The old file must not be needed any more.
    finished.zero(0, 40 * BLOCK_BYTES);
    for case in [unfinished, finished] {
        assert_eq!(Contents::read(&case.path).expect("read").state(), expected);
        assert_eq!(case.open().expect("repaired").load().expect("loads"), expected);
        assert!(!case.file("log/rewritten").exists());
    }
}

/// Fails if a file that makes the node refuse also hides the intact values from a backup.
#[test]
fn a_blob_hides_no_value_from_the_tools() {
    let case = TestStore::with(&votes(0..3, 100));
    fs::write(case.file("log/blobs/7"), "a page").expect("written");
    assert!(case.damage().contains("blob"));
    let values = load::readable_values(&case.path, identity(NODE).fingerprint());
    assert_eq!(values.expect("read").len(), 3);
}

/// Fails if the tail is read only from a signpost.
#[test]
fn the_tail_is_found_without_its_signpost() {
    let commits = votes(0..10, 100);
    let case = TestStore::fresh().killed_after(CommitMode::Tail, &commits);
    let last = *used_blocks(&case.db()).last().expect("a block");
    case.zero(last - BLOCK_BYTES, 2 * BLOCK_BYTES);
    let mut store = case.open().expect("repaired");
    assert!(store.recovery().is_salvaged);
    assert_eq!(store.load().expect("loads"), state(&commits));
}

/// Fails if damage that several flushes follow passes for a torn end, when the mark is behind.
#[test]
fn damage_after_the_high_water_mark_is_no_torn_end() {
    let commits = votes(0..20, 100);
    let case = TestStore::fresh();
    let water = fs::read(case.file("high-water")).expect("read");
    let case = case.killed_after(CommitMode::Sled, &commits);
    fs::write(case.file("high-water"), water).expect("written");
    case.corrupt(17);
    let found = case.open().expect("repaired").load().expect("loads");
    assert_safe(&found, &state(&commits), "slot 17");
}

/// Fails if the tags are random, or begin again at a start: the block then costs the next 64 KiB.
#[test]
fn a_lost_header_costs_only_its_neighbors() {
    let first_run = TestStore::fresh().killed_after(CommitMode::Sled, &votes(0..1, 100));
    let restart = first_run.db().iter().rposition(|byte| *byte != 0).expect("written");
    let original = first_run.killed_after(CommitMode::Sled, &votes(1..8, 100));
    for block in (1..5).map(|blocks| (restart / BLOCK_BYTES + blocks) * BLOCK_BYTES) {
        let case = original.copy();
        case.zero(block, BLOCK_BYTES);
        assert!(case.open().expect("repaired").recovery().lost <= 2, "the block at {block}");
    }
}

/// Returns a store whose ten commits are both in its tail and in the last flush with any values.
fn stopped_cleanly() -> TestStore {
    let case = TestStore::fresh();
    case.killed_after(CommitMode::Tail, &votes(0..10, 100));
    case
}

/// Fails if a clean stop ends with the flush that holds the log.
#[test]
fn damage_after_a_clean_stop_is_reported() {
    let case = stopped_cleanly();
    case.corrupt(7);
    let recovery = case.open().expect("repaired").recovery();
    assert_eq!((recovery.is_salvaged, recovery.lost), (true, 0));
}

/// Fails if sled erases a torn end that has the last copy of a commit.
#[test]
fn a_torn_end_fills_a_gap_in_the_tail() {
    let case = stopped_cleanly();
    // Without the last padding, the stop is that of an earlier release, or was interrupted.
    let last_padding = case.db().iter().rposition(|byte| *byte != 0).expect("written") - 40;
    case.zero(last_padding, 100);
    case.corrupt(7);
    let tail = fs::read(case.file("tail")).expect("read");
    let at = memchr::memmem::find(&tail, text(3).as_bytes()).expect("written");
    flip(&case.file("tail"), at as u64, 0);
    assert_eq!(case.open().expect("repaired").load().expect("loads"), state(&votes(0..10, 100)));
}

/// A crash tears a long commit, and its numbers are used again. Damage then hides that. Fails if
/// the first value of the torn commit is joined with the last value of its successor.
#[test]
fn a_long_commit_is_not_spliced_from_two_attempts() {
    let long = |byte| vote(0, vec![byte; 70_000]);
    let case = TestStore::fresh();
    let torn = group::encode(Summary::default(), &long(b'a'), 0, identity(NODE).fingerprint());
    case.log().append(0, &torn[..1]).expect("written");
    let commits = [vec![long(b'b')], votes(1..4, 40_000)].concat();
    let case = case.killed_after(CommitMode::Sled, &commits);
    let db = case.db();
    let from = memchr::memmem::rfind(&db, &[b'a'; 64]).expect("written") + 200;
    let to = memchr::memmem::find(&db, &[b'b'; 64]).expect("written");
    case.zero(from, to - from);
    match Contents::read(&case.path) {
        Ok(contents) => assert_safe(&contents.state(), &state(&commits), "the first value"),
        Err(error) => assert!(matches!(error, Error::Damaged { .. }), "{error}"),
    }
}

/// Fails if the scan misreads the keys of split leaves, or returns the values of merged ones.
#[test]
fn sled_and_the_scan_agree_after_splits_and_merges() {
    let case = TestStore::fresh();
    let mut commits: Vec<_> = (0..300).map(|slot| accepted(1, slot, 0)).collect();
    case.commit(&commits);
    commits.push(state(&commits).trim(Slot(270)));
    case.commit(&commits[300..]);
    let contents = Contents::read(&case.path).expect("read");
    assert!(!contents.recovery().is_salvaged);
    assert_eq!(contents.records().len(), commits[270..].concat().len());
    let expected = contents.state();
    drop(contents);
    assert_eq!(case.open().expect("opens").load().expect("loads"), expected);
}
