//! Tests of damaged stores: each refuses to open, or holds exactly what was acknowledged.
//!
//! The tests damage the files or the underlying log by hand, so no result depends on the time of a
//! crash. Real crashes are in `tests/system`.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use super::group;
use super::repair::Summary;
use super::sled_log::{SEGMENT_BYTES, SledLog};
use super::{Contents, Error, Identity, Options, Store};
use crate::paxos::{
    AcceptorState, Command, Incarnation, NodeId, Record, Run, Slot, Wal, testing::ballot,
};
use crate::test_counts::count;

mod interrupted;
mod repaired;
mod salvaged;
mod sled_files;
mod sweeps;
mod torn;
mod unreadable;

const NODE: NodeId = NodeId(2);

struct TestStore {
    _folder: tempfile::TempDir,
    path: PathBuf,
}

impl TestStore {
    fn fresh() -> TestStore {
        TestStore::of(&identity(NODE))
    }

    fn of(identity: &Identity) -> TestStore {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("store");
        Store::format(&path, identity, Options { ballast_bytes: 0 }).expect("formatted");
        TestStore { _folder: folder, path }
    }

    /// Creates a store with these acknowledged commits. The high-water file covers all commits.
    fn with(commits: &[Vec<Record>]) -> TestStore {
        let case = TestStore::fresh();
        case.commit(commits);
        case
    }

    fn commit(&self, commits: &[Vec<Record>]) {
        let mut store = self.open().expect("opens");
        for records in commits {
            store.commit(records).expect("committed");
        }
        store.settle().expect("settled");
        drop(store);
        // The tail still has copies of the commits, which would repair what a test damages in sled.
        fs::remove_file(self.file("tail")).expect("removed");
    }

    fn open(&self) -> Result<Store, Error> {
        Store::open(&self.path)
    }

    fn file(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }

    /// Opens the underlying log, to damage it.
    fn log(&self) -> SledLog {
        SledLog::open(&self.file("log")).expect("opens")
    }

    /// Opens the store, which must fail because of damage, and returns the description.
    fn damage(&self) -> String {
        match self.open() {
            Err(Error::Damaged { what, .. }) => what,
            Err(other) => panic!("refused, but as: {other}"),
            Ok(_) => panic!("it opened"),
        }
    }

    fn copy(&self) -> TestStore {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("store");
        copy_folder(&self.path, &path);
        TestStore { _folder: folder, path }
    }
}

pub(super) fn copy_folder(from: &Path, to: &Path) {
    fs::create_dir(to).expect("made");
    for entry in fs::read_dir(from).expect("read") {
        let entry = entry.expect("read");
        let target = to.join(entry.file_name());
        if entry.file_type().expect("known").is_dir() {
            copy_folder(&entry.path(), &target);
        } else {
            fs::copy(entry.path(), target).expect("copied");
        }
    }
}

fn identity(node: NodeId) -> Identity {
    Identity::new("room", node, Incarnation(1))
}

/// Returns the changes that remove these values.
fn gone(values: std::ops::Range<u64>) -> impl Iterator<Item = (u64, Option<&'static [u8]>)> {
    values.map(|number| (number, None))
}

/// Creates the record of one slot with about `bytes` bytes, accepted in ballot `round`.
fn accepted(round: u64, slot: u64, bytes: usize) -> Vec<Record> {
    let commands = vec![Command::Noop; 1 + bytes / 4];
    let (after, first) = (Slot(slot), Slot(slot));
    vec![Record::Accepted(Run { ballot: ballot(round, 2), after, first, commands })]
}

fn slots(slots: std::ops::Range<u64>) -> Vec<Vec<Record>> {
    slots.map(|slot| accepted(1, slot, 200)).collect()
}

fn state(commits: &[Vec<Record>]) -> AcceptorState {
    AcceptorState::replay(commits.iter().flatten().cloned())
}

fn flip(path: &Path, at: u64, bit: u8) {
    let file = fs::OpenOptions::new().read(true).write(true).open(path).expect("opens");
    let mut byte = [0];
    file.read_exact_at(&mut byte, at).expect("read");
    file.write_all_at(&[byte[0] ^ 1 << bit], at).expect("written");
}

/// Fails without `remove_generating`: a store that was killed during its start would never open.
#[test]
fn an_unfinished_snapshot_of_sled_is_removed() {
    let case = TestStore::with(&slots(0..3));
    // sled reads the last snapshot by name, and a new snapshot covers more than the earlier ones.
    let planted = case.file("log").join("snap.0000000000FFFFFF.generating");
    for half in [b"".as_slice(), b"half a snapshot"] {
        fs::write(&planted, half).expect("planted");
        let mut store = case.open().expect("opens all the same");
        assert_eq!(store.load().expect("loads"), state(&slots(0..3)));
        assert!(!planted.exists());
    }
}

/// Fails if a value can exceed a sixteenth of the blob limit: pages would leave sled's log.
#[test]
fn values_at_the_limit_stay_in_the_log() {
    let limit = group::VALUE_BYTES_MAX;
    let commits: Vec<_> = (0..count(12, 60))
        .map(|n| accepted(1, n, [limit - 60, limit - 4, limit, 5 * limit][n as usize % 4]))
        .collect();
    let case = TestStore::with(&commits);
    let blobs = case.file("log").join("blobs");
    assert_eq!(fs::read_dir(&blobs).map_or(0, Iterator::count), 0, "a page left the log");
    assert_eq!(case.open().expect("opens").load().expect("loads"), state(&commits));
}

/// Checks that the blob limit is as `group` expects, and that a page outside the log is refused.
#[test]
fn above_the_blob_limit_sled_writes_beside_its_log_and_that_is_refused() {
    let case = TestStore::fresh();
    let blobs = case.file("log").join("blobs");
    let count = || fs::read_dir(&blobs).map_or(0, Iterator::count);
    let log = case.log();
    log.append(0, &[vec![1; SEGMENT_BYTES / 4 - 4096]]).expect("written");
    assert_eq!(count(), 0, "below a quarter of a segment");
    log.append(1, &[vec![1; SEGMENT_BYTES / 4 + 1]]).expect("written");
    assert!(count() > 0, "above it");
    drop(log);
    let Err(Error::Damaged { path, what }) = case.open() else { panic!("no damage was found") };
    assert!(path.is_file() && path.starts_with(&blobs), "{}: {what}", path.display());
}

#[test]
fn a_missing_beginning_is_refused() {
    let case = TestStore::with(&slots(0..6));
    case.log().change(gone(0..2)).expect("removed");
    assert_eq!(case.damage(), "log records 0..2 are missing");
}

/// Fails without the high-water file: a lost tail would not be detected.
#[test]
fn a_lost_tail_is_refused() {
    let case = TestStore::with(&slots(0..6));
    case.log().change(gone(5..6)).expect("removed");
    assert_eq!(
        case.damage(),
        "acknowledged writes are missing because the log ends at position 5 instead of 6"
    );
    let case = TestStore::with(&slots(0..2));
    case.log().change(gone(0..2)).expect("removed");
    assert_eq!(
        case.damage(),
        "acknowledged writes are missing because the log ends at position 0 instead of 2",
        "nothing is left"
    );
}

/// Checks a log that was rolled back without its high-water file.
#[test]
fn an_older_log_is_refused() {
    let case = TestStore::with(&slots(0..3));
    let older = case.copy();
    case.commit(&slots(3..5));
    fs::remove_dir_all(case.file("log")).expect("removed");
    copy_folder(&older.file("log"), &case.file("log"));
    assert_eq!(
        case.damage(),
        "acknowledged writes are missing because the log ends at position 3 instead of 5"
    );
}

#[test]
fn a_lost_promise_is_refused_however_long_the_log_is() {
    let high = TestStore::with(&[vec![Record::Promised(ballot(9, 1))]]);
    let low = TestStore::with(&slots(0..5));
    fs::copy(high.file("high-water"), low.file("high-water")).expect("copied");
    assert_eq!(low.damage(), "the log is missing a Paxos promise that this node has already sent");
}

/// Fails if a commit with a promise returns before the high-water file covers the promise.
#[test]
fn a_promise_is_covered_by_the_high_water_file_when_its_commit_returns() {
    let case = TestStore::fresh();
    let before = fs::read(case.file("high-water")).expect("read");
    let mut store = case.open().expect("opens");
    store.commit(&[Record::Promised(ballot(1, 2))]).expect("committed");
    let promised = fs::read(case.file("high-water")).expect("read");
    assert_ne!(before, promised);
    drop(store);
    fs::remove_file(case.file("tail")).expect("removed");
    case.log().change(gone(0..1)).expect("removed");
    case.damage();
}

#[test]
fn a_high_water_file_that_is_gone_blank_or_spoilt_is_refused() {
    let case = TestStore::with(&slots(0..2));
    let water = case.file("high-water");
    let spoilt = case.copy();
    for at in [0, 4096] {
        flip(&spoilt.file("high-water"), at, 3);
    }
    assert_eq!(spoilt.damage(), "cannot read the log's end position from this file");
    fs::write(&water, []).expect("emptied");
    assert_eq!(case.damage(), "the file is blank (expected the log's end position)");
    fs::remove_file(&water).expect("removed");
    assert_eq!(case.damage(), "the file `high-water` or `log/db` is missing");
}

#[test]
fn a_log_that_is_gone_is_damage_not_a_fresh_one() {
    let case = TestStore::with(&slots(0..2));
    fs::remove_dir_all(case.file("log")).expect("removed");
    assert_eq!(case.damage(), "the file `high-water` or `log/db` is missing");
    assert!(!case.file("log").exists(), "nothing was made in its place");
}

/// Checks a store that contains the log of another node.
#[test]
fn another_nodes_log_is_refused() {
    let (ours, theirs) = (TestStore::with(&slots(0..3)), TestStore::of(&identity(NodeId(1))));
    theirs.commit(&slots(0..3));
    fs::remove_dir_all(ours.file("log")).expect("removed");
    copy_folder(&theirs.file("log"), &ours.file("log"));
    assert_eq!(ours.damage(), "log record 0 belongs to a different store");
}

#[test]
fn another_nodes_or_clusters_store_is_refused_by_name() {
    let case = TestStore::fresh();
    let message = |opened: Result<Store, Error>| match opened {
        Err(error @ Error::Foreign { .. }) => error.to_string(),
        other => panic!("not refused as foreign: {other:?}"),
    };
    let node = message(Store::open_as(&case.path, "room", NodeId(1)));
    let whose = "belongs to node 2 of cluster \"room\", not to node 1 of cluster \"room\"";
    assert!(node.ends_with(whose), "{node}");
    assert!(message(Store::open_as(&case.path, "hall", NODE)).contains("cluster \"hall\""));
    Store::open_as(&case.path, "room", NODE).expect("its own");
}

#[test]
fn a_newer_format_is_refused_by_number() {
    let newer = |case: &TestStore| match case.open() {
        Err(Error::Newer { found, known, .. }) => (found, known),
        other => panic!("not refused as newer: {other:?}"),
    };
    let case = TestStore::with(&slots(0..2));
    let log = case.log();
    let mut value = log.values().expect("read")[1].1.to_vec();
    value[0] = 7;
    log.append(1, &[value]).expect("written");
    drop(log);
    assert_eq!(newer(&case), (7, 4), "of a value");
    let mut content = fs::read(case.file("identity")).expect("read");
    content[8] = 9;
    fs::write(case.file("identity"), content).expect("written");
    assert_eq!(newer(&case), (9, 5), "of the store");
}

#[test]
fn what_exists_is_never_formatted_and_what_does_not_is_never_opened() {
    let case = TestStore::with(&slots(0..2));
    let again = Store::format(&case.path, &identity(NODE), Options { ballast_bytes: 0 });
    assert!(matches!(again, Err(Error::Exists(_))), "{again:?}");
    assert_eq!(case.open().expect("opens").load().expect("loads"), state(&slots(0..2)));
    fs::remove_file(case.file("identity")).expect("removed");
    let again = Store::format(&case.path, &identity(NODE), Options { ballast_bytes: 0 });
    assert!(matches!(again, Err(Error::Exists(_))), "a log without its identity: {again:?}");
    assert_eq!(case.damage(), "the file `identity` is missing");
    assert!(matches!(Store::open(&case.path.join("nowhere")), Err(Error::Missing(_))));
    let file = Contents::read(&case.path.join("high-water"));
    assert!(matches!(file, Err(Error::Missing(_))), "a file is no store: {file:?}");
}

#[test]
fn a_second_open_fails_and_names_the_process() {
    let case = TestStore::fresh();
    let first = case.open().expect("opens");
    let Err(Error::Locked { pid, .. }) = case.open() else { panic!("it opened twice") };
    assert_eq!(pid, Some(std::process::id()));
    drop(first);
    case.open().expect("free again");
}

/// Fails if incomplete groups are accepted: a node would then vote on half a run.
#[test]
fn a_group_that_is_not_whole_is_cut_and_reported() {
    let case = TestStore::with(&slots(0..4));
    let values = group::encode(
        Summary::default(),
        &accepted(1, 4, 200_000),
        4,
        identity(NODE).fingerprint(),
    );
    assert!(values.len() > 3);
    case.log().append(4, &values[..2]).expect("written");
    let mut store = case.open().expect("opens");
    assert_eq!(store.recovery().cut, 2);
    assert_eq!(store.load().expect("loads"), state(&slots(0..4)));
    store.commit(&accepted(1, 4, 10)).expect("goes on");
    drop(store);
    let mut store = case.open().expect("opens");
    assert_eq!(store.recovery().cut, 0);
    assert_eq!(store.next_value(), 5);
    let commits = [slots(0..4), vec![accepted(1, 4, 10)]].concat();
    assert_eq!(store.load().expect("loads"), state(&commits));
}

/// Checks a crash during the deletes of a trim, which leaves an incomplete group at the start.
#[test]
fn deletes_that_a_crash_interrupted_are_finished() {
    let trim = |first_record| Record::Trimmed {
        below: Slot(60_000),
        mark: Slot(60_000),
        promised: Some(ballot(1, 2)),
        chain: None,
        incarnations: Vec::new(),
        first_record,
    };
    let big = accepted(1, 0, 200_000);
    let values =
        group::encode(Summary::default(), &big, 0, identity(NODE).fingerprint()).len() as u64;
    let whole = TestStore::with(&[big, vec![trim(values)]]);
    assert_eq!(whole.open().expect("opens").recovery().records, 1);
    for count in 1..=values {
        let case = TestStore::with(&[accepted(1, 0, 200_000)]);
        let commit = group::encode(
            Summary::default(),
            &[trim(values)],
            values,
            identity(NODE).fingerprint(),
        );
        let log = case.log();
        log.append(values, &commit).expect("written");
        log.change(gone(0..count)).expect("removed");
        drop(log);
        let mut store = case.open().expect("opens");
        assert_eq!(store.load().expect("loads"), AcceptorState::replay([trim(values)]));
        drop(store);
        let left = case.log().values().expect("read");
        assert_eq!(left.len(), 1, "with {count} of {values} gone before");
    }
}

/// Checks a log whose first group is incomplete, although no trim explains the missing values.
#[test]
fn a_group_without_its_beginning_is_refused() {
    let case = TestStore::with(&[accepted(1, 0, 200_000), accepted(1, 60_000, 10)]);
    case.log().change(gone(0..1)).expect("removed");
    assert!(case.damage().ends_with("are missing"));
}
