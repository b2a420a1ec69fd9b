//! Tests the rule of the last resort: whatever the damage, a backup from stores saves what is left,
//! as long as a usable snapshot or the start of the log survives.
//!
//! `INDELIBLE_BACKUP_SEEDS` sets the number of seeds.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use bytes::Bytes;
use fastrand::Rng;
use memchr::memmem;

use super::tests::{Counter, config, request};
use super::*;
use crate::node::Storage;
use crate::paxos::testing::ballot;
use crate::paxos::{Incarnation, Record, Request, Run, Wal};
use crate::storage::disk::blocks::{BAD_SECTOR, BLOCK_BYTES};
use crate::storage::wal::{CommitMode, Identity, Store};
use crate::test_counts::count;
use crate::tools::backup::{Reader, restore};
use crate::wire::codec;

/// The end of each node's log. A majority has all slots.
const ENDS: [u64; 3] = [60, 60, 47];

/// The slots of the snapshots. A trimmed or restored log begins at the first.
const SNAPSHOTS: [u64; 2] = [20, 40];

const BODY_BYTES: usize = 400;

/// The bytes before the body of an entry in a history file.
const ENTRY_HEADER_BYTES: usize = 16;

const OPTIONS: wal::Options = wal::Options { ballast_bytes: 0 };

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Age {
    Young,
    Trimmed,
    Restored,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Kind {
    age: Age,
    commits_to_sled: bool,
    is_killed: bool,
}

/// The files of a store, by their relative paths.
type Files = BTreeMap<PathBuf, Vec<u8>>;

fn label(slot: u64) -> String {
    format!("command-{slot:03}")
}

fn body(slot: u64) -> Bytes {
    format!("{:BODY_BYTES$}", label(slot)).into()
}

fn command(slot: u64) -> Command {
    let padded = |request| Request { body: body(slot), ..request };
    match request(slot) {
        Command::SwitchHash(members, request) => Command::SwitchHash(members, padded(request)),
        command => Command::Request(padded(command.request().expect("a request").clone())),
    }
}

fn cluster(name: &str) -> Cluster {
    Cluster::from_addresses(name, &["a:1", "b:1", "c:1"].map(str::to_owned)).expect("a cluster")
}

fn read_files(store: &Path) -> Files {
    let folders = ["", "log", "archive", "snapshots"].map(|name| fs::read_dir(store.join(name)));
    let entries = folders.into_iter().flat_map(|folder| folder.expect("a folder"));
    let paths = entries.map(|entry| entry.expect("an entry").path()).filter(|it| it.is_file());
    let read = |path: PathBuf| {
        (path.strip_prefix(store).expect("inside").to_owned(), fs::read(&path).expect("read"))
    };
    paths.map(read).collect()
}

fn write_files(store: &Path, files: &Files) {
    for (name, bytes) in files {
        let path = store.join(name);
        fs::create_dir_all(path.parent().expect("a folder")).expect("created");
        fs::write(path, bytes).expect("written");
    }
}

/// Writes these slots into a store as a node does, and returns the files that it leaves.
fn run_node(path: &Path, node: u16, slots: Range<u64>, kind: Kind) -> Files {
    let Storage { mut wal, mut shelf } = Storage::open(path).expect("opens");
    let mode = if kind.commits_to_sled { CommitMode::Sled } else { CommitMode::Tail };
    wal.set_commit_mode(mode).expect("set");
    let mut state = wal.load().expect("a log");
    let mut config = config(node);
    config.incarnation = wal.identity().incarnation;
    wal.admit_members(&config, &state).expect("the first start");
    let mut executor = Executor::new(Counter::default());
    (0..slots.start).for_each(|slot| drop(executor.apply(Slot(slot), &command(slot))));
    for slot in slots.clone().map(Slot) {
        let commands = vec![command(slot.0)];
        let run = Run { ballot: ballot(1, 0), after: slot, first: slot, commands };
        let mut records = vec![Record::Decided(slot), Record::Accepted(run)];
        if SNAPSHOTS.contains(&slot.0) && kind.age == Age::Trimmed {
            let snapshot = executor.snapshot();
            shelf.store(slot, snapshot.archive, &codec::encode(&snapshot)).expect("written");
            if slot.0 > SNAPSHOTS[0] {
                records.splice(..0, state.trim(Slot(SNAPSHOTS[0])));
            }
        }
        wal.commit(&records).expect("written");
        state = state.then(records);
        executor.apply(slot, &command(slot.0));
        shelf.set_hash_switch(executor.archive().hash_switch());
        shelf.append(&[(slot, body(slot.0))]).expect("written");
    }
    wal.commit(&[Record::Decided(Slot(slots.end))]).expect("written");
    wal.settle().expect("written");
    let killed = read_files(path);
    drop(wal);
    if kind.is_killed { killed } else { read_files(path) }
}

fn intact_stores(kind: Kind) -> [Files; 3] {
    let folder = tempfile::tempdir().expect("a folder");
    let format = |name: &str, node| {
        let (path, identity) =
            (folder.path().join(name), Identity::new("count", NodeId(node), Incarnation(1)));
        Store::format(&path, &identity, OPTIONS).expect("a store");
        path
    };
    let backup = folder.path().join("backup");
    if kind.age == Age::Restored {
        let old = format("old", 0);
        run_node(&old, 0, 0..SNAPSHOTS[0], kind);
        let stores = Stores::read(&[old]).expect("a store");
        stores.back_up(Counter::default, &backup).expect("a backup");
    }
    [0, 1, 2].map(|node| {
        let name = format!("s{node}");
        let end = ENDS[usize::from(node)];
        if kind.age != Age::Restored {
            return run_node(&format(&name, node), node, 0..end, kind);
        }
        let path = folder.path().join(name);
        restore(&backup, &cluster("second"), NodeId(node), &path, OPTIONS, None).expect("restored");
        run_node(&path, node, SNAPSHOTS[0]..end, kind)
    })
}

/// Flips a bit in each copy of a command in the files whose paths begin with one of `prefixes`.
fn corrupt_command(files: &mut Files, prefixes: &[&str], slot: u64) {
    for (_, bytes) in files.iter_mut().filter(|it| prefixes.iter().any(|at| it.0.starts_with(at))) {
        let places = Vec::from_iter(memmem::find_iter(bytes, &label(slot)));
        places.into_iter().for_each(|at| bytes[at] ^= 1);
    }
}

/// Damages any file in any way, and describes what it has done.
fn damage_any_file(files: &mut Files, rng: &mut Rng) -> String {
    let name = rng.choice(files.keys()).expect("a file").clone();
    let bytes = files.get_mut(&name).expect("listed");
    let is_used = |(_, block): &(usize, &[u8])| ![0; BLOCK_BYTES].starts_with(block);
    let used = Vec::from_iter(bytes.chunks(BLOCK_BYTES).enumerate().filter(is_used).map(|it| it.0));
    let start = rng.choice(used).unwrap_or(0) * BLOCK_BYTES;
    let block = start..bytes.len().min(start + BLOCK_BYTES);
    let way = if block.len() < BAD_SECTOR.len() { 0 } else { rng.u8(..5) };
    match way {
        0 => drop(files.remove(&name)),
        1 => bytes[rng.usize(block)] ^= 1 << rng.u8(..8),
        2 => bytes[block].fill(0),
        3 => bytes[start..][..BAD_SECTOR.len()].copy_from_slice(BAD_SECTOR),
        _ => bytes.truncate(rng.usize(block)),
    }
    let way = ["deleted", "flipped", "zeroed", "unreadable", "truncated"][usize::from(way)];
    format!("{}: {way} at block {}", name.display(), start / BLOCK_BYTES)
}

/// Whether the history has the unchanged and readable bytes of a slot's entry.
fn has_entry(intact: &Files, damaged: &Files, slot: u64) -> bool {
    intact.iter().filter(|(name, _)| name.starts_with("archive")).any(|(name, bytes)| {
        let Some((at, now)) = memmem::find(bytes, &body(slot)).zip(damaged.get(name)) else {
            return false;
        };
        let entry = at - ENTRY_HEADER_BYTES..at + BODY_BYTES;
        let mut blocks = (entry.start / BLOCK_BYTES..entry.end.div_ceil(BLOCK_BYTES))
            .map(|block| now.get(block * BLOCK_BYTES..).unwrap_or_default());
        now.get(entry.clone()) == bytes.get(entry) && !blocks.any(|it| it.starts_with(BAD_SECTOR))
    })
}

/// The entries of a backup, which must be the true ones.
fn saved_slots(backup: &Path) -> BTreeSet<u64> {
    let mut reader = Reader::open(backup).expect("a backup");
    let mut slots = BTreeSet::new();
    while let Some(page) = reader.page().expect("intact") {
        for (Slot(slot), entry) in page {
            assert_eq!(entry, body(slot));
            slots.insert(slot);
        }
    }
    slots
}

/// Damages some of the stores, and checks their backup. Returns whether that lacks anything.
fn check_seed(rng: &mut Rng, intact: &[Files; 3]) -> bool {
    let mut nodes = vec![0, 1, 2];
    rng.shuffle(&mut nodes);
    nodes.truncate(rng.usize(1..=3));
    let mut anywhere = |odds: u8| (rng.u8(..odds) == 0).then(|| rng.u64(..ENDS[0]));
    let in_all_logs = anywhere(2);
    let in_all_histories = anywhere(3);
    let has_lost_identities = rng.u8(..6) == 0;
    println!("slot {in_all_logs:?} of all logs, and slot {in_all_histories:?} of all histories");
    let folder = tempfile::tempdir().expect("a folder");
    let mut paths = Vec::new();
    let mut stores = Vec::new();
    for node in nodes {
        let mut files = intact[node].clone();
        in_all_logs.inspect(|slot| corrupt_command(&mut files, &["tail", "log/db"], *slot));
        in_all_histories.inspect(|slot| corrupt_command(&mut files, &["archive"], *slot));
        files.retain(|name, _| !(has_lost_identities && name == "identity"));
        (0..rng.u8(..5)).for_each(|_| println!("s{node}/{}", damage_any_file(&mut files, rng)));
        let path = folder.path().join(format!("s{node}"));
        fs::create_dir_all(path.join("log")).expect("created");
        write_files(&path, &files);
        paths.push(path);
        stores.push((&intact[node], files));
    }

    let read = match Stores::read(&paths) {
        // A flipped version can look like that of the next releases.
        Err(StoresError::Store(wal::Error::Newer { path, found: 7, .. })) => {
            return path.ends_with("identity");
        }
        read => read.expect("no damage keeps a store from being read"),
    };
    let logs = Vec::from_iter(read.contents.iter().map(Contents::state));
    let decided = logs.iter().flat_map(|log| log.votes(Slot(0)).filter(|it| it.0 < log.mark()));
    let decided = BTreeSet::from_iter(decided.map(|(slot, _)| slot.0));
    // The limit under "Lost history" in the manual: a snapshot needs its newest entry.
    let is_usable = |slot: &u64| {
        let name = PathBuf::from(format!("snapshots/{slot:020}.snap"));
        stores.iter().any(|(old, new)| old.contains_key(&name) && old.get(&name) == new.get(&name))
            && stores.iter().any(|(old, new)| has_entry(old, new, slot - 1))
    };
    let snapshot = SNAPSHOTS.into_iter().rfind(is_usable);
    let backup = folder.path().join("backup");
    let recovered = match read.back_up(Counter::default, &backup) {
        Ok(recovered) => recovered,
        Err(error) => {
            assert!(snapshot.is_none() && !decided.contains(&0), "{error}");
            return true;
        }
    };

    let saved = saved_slots(&backup);
    let why = recovered.incomplete.clone().unwrap_or_default();
    let first = saved.first().filter(|_| why.contains("no history before")).copied().unwrap_or(0);
    let lacking = Vec::from_iter(decided.range(first..).filter(|slot| !saved.contains(slot)));
    assert!(lacking.is_empty(), "{lacking:?} are in a log: {why}");
    assert!(snapshot.is_none_or(|slot| recovered.decided.0 >= slot), "an older state: {why}");
    // Only `high-water` shows that a log has lost its end.
    let mark = Path::new("high-water");
    let has_marks = stores.iter().all(|(old, new)| old.get(mark) == new.get(mark));
    let is_complete = saved.len() as u64 == ENDS[0];
    assert!(is_complete || !why.is_empty() || !has_marks, "a silent loss: {saved:?}");

    let restored = folder.path().join("restored");
    restore(&backup, &cluster("third"), NodeId(0), &restored, OPTIONS, None).expect("restored");
    let storage = Storage::read(&restored).expect("a store");
    let files = storage.stored::<()>(Pace::NEVER).expect("readable");
    let replayed = node::replay::<_, ()>(&storage.wal.state(), files, Counter::default());
    let page = replayed.expect("a state").archive().page(Slot(0), usize::MAX);
    assert!(page.iter().map(|(slot, _)| &slot.0).eq(&saved));
    !is_complete
}

/// Fails if a replay without a lost command trusts the history that was written with it, if an
/// unreadable block or a lost `identity` ends the backup, or if an older state wins.
#[test]
fn a_backup_saves_what_random_damage_has_left() {
    let given = std::env::var("INDELIBLE_BACKUP_SEEDS").map(|it| it.parse().expect("a number"));
    let seeds: u64 = given.unwrap_or(count(12, 96));
    let mut clusters = BTreeMap::new();
    let mut with_loss = 0;
    for seed in 0..seeds {
        let age = [Age::Young, Age::Trimmed, Age::Restored][seed as usize % 3];
        // Each kind takes long to create, so the first seeds share three of them.
        let variant = seed / 12 + seed % 3;
        let kind = Kind { age, commits_to_sled: variant & 2 > 0, is_killed: variant & 1 > 0 };
        println!("seed {seed}: {kind:?}");
        let intact = clusters.entry(kind).or_insert_with(|| intact_stores(kind));
        with_loss += u64::from(check_seed(&mut Rng::with_seed(seed), intact));
    }
    println!("{with_loss} of {seeds} backups lack something");
    assert!(with_loss > 0, "the damage has no effect");
}
