//! Tests of backups from stores on disk, whose records and snapshots are written by hand.

use std::fs;

use bytes::Bytes;

use super::*;
use crate::node::Storage;
use crate::paxos::testing::{ballot, command};
use crate::paxos::{Change, Config, Incarnation, Record, Request, Run, Timing, Wal};
use crate::rsm::{Archive, ArchiveStore, Context, Executor, Snapshot};
use crate::services::chat::Chat;
use crate::storage::wal::{Identity, Store};
use crate::tools::backup::Reader;
use crate::wire::codec;

/// An application's own service, which counts and archives its commands.
#[derive(Default)]
pub(super) struct Counter(u8);

impl StateMachine for Counter {
    fn apply(&mut self, context: &mut Context<'_>, command: &[u8]) -> Vec<u8> {
        self.0 += 1;
        context.archive.append(context.at, Bytes::copy_from_slice(command));
        Vec::new()
    }

    fn query(&self, _query: &[u8], _archive: &Archive) -> Vec<u8> {
        Vec::new()
    }

    fn snapshot(&self) -> Vec<u8> {
        vec![self.0]
    }

    fn restore(&mut self, snapshot: &[u8]) {
        self.0 = snapshot[0];
    }
}

/// The slot whose command switches the hash function.
const SWITCH_SLOT: u64 = 12;

/// The command of a slot. Its time is 1000 ms after the slot's number.
pub(super) fn request(slot: u64) -> Command {
    let Command::Request(request) = command(slot + 1) else { unreachable!("a request") };
    let body = Bytes::from(format!("command {slot}"));
    let request = Request { time_ms: 1000 + slot, body, ..request };
    if slot == SWITCH_SLOT {
        Command::SwitchHash(Vec::new(), request)
    } else {
        Command::Request(request)
    }
}

/// The executor of a node that has applied everything below a slot.
fn executed(below: u64) -> Executor<Counter> {
    let mut executor = Executor::new(Counter::default());
    (0..below).for_each(|slot| drop(executor.apply(Slot(slot), &request(slot))));
    executor
}

pub(super) fn config(node: u16) -> Config {
    Config::new(NodeId(node), Incarnation(1), 3, Timing::from_election(400))
}

/// The content of a store of one of three members.
#[derive(Default)]
struct Content {
    node: u16,
    /// The slots of the log that are decided.
    decided: Range<u64>,
    /// The commands after them.
    accepted: Vec<Command>,
    snapshot: Option<u64>,
}

impl Content {
    fn write(self, folder: &Path) -> PathBuf {
        let Content { node, decided, accepted, snapshot } = self;
        let path = folder.join(format!("s{node}"));
        let identity = Identity::new("count", NodeId(node), Incarnation(1));
        Store::format(&path, &identity, wal::Options { ballast_bytes: 0 }).expect("a store");
        let Storage { mut wal, mut shelf } = Storage::open(&path).expect("opens");
        let state = wal.load().expect("an empty log");
        wal.admit_members(&config(node), &state).expect("the first start");
        let (first, end) = (Slot(decided.start), Slot(decided.end));
        let commands = decided.map(request).chain(accepted).collect();
        let run = Run { ballot: ballot(1, 0), after: first, first, commands };
        wal.commit(&state.trim(first)).expect("written");
        wal.commit(&[Record::Accepted(run), Record::Decided(end)]).expect("written");
        if let Some(executor) = snapshot.map(executed) {
            let snapshot = executor.snapshot();
            shelf.set_hash_switch(snapshot.hash_switch());
            shelf.append(&executor.archive().page(Slot(0), usize::MAX)).expect("written");
            let state = codec::encode(&snapshot);
            shelf.store(snapshot.applied, snapshot.archive, &state).expect("written");
        }
        path
    }
}

/// Makes a backup, and reads all of it.
fn back_up(stores: &[&PathBuf]) -> Result<(Recovered, Header), StoresError> {
    let folder = tempfile::tempdir().expect("a folder");
    let target = folder.path().join("backup");
    let recovered = Stores::read(stores)?.back_up(Counter::default, &target).inspect_err(|_| {
        assert_eq!(fs::read_dir(folder.path()).expect("reads").count(), 0, "no file is left");
    })?;
    let mut reader = Reader::open(&target)?;
    while reader.page()?.is_some() {}
    Ok((recovered, reader.header().clone()))
}

fn state_at(below: u64) -> Snapshot {
    executed(below).snapshot()
}

/// Fails if the state comes from one store only, if accepted commands are left out, or if the
/// backup has the date of its creation: fencing tokens would then return after a restore.
#[test]
fn a_snapshot_and_the_log_of_another_store_make_one_state() {
    let folder = tempfile::tempdir().expect("a folder");
    let replica = Content { decided: 2..5, snapshot: Some(4), ..Content::default() };
    let witness = Content { node: 1, decided: 5..8, accepted: vec![request(8)], snapshot: None };
    let [replica, witness] = [replica, witness].map(|content| content.write(folder.path()));
    let (recovered, header) = back_up(&[&witness, &replica]).expect("a backup");
    assert_eq!((recovered.decided, recovered.accepted, recovered.entries), (Slot(8), 1, 9));
    assert_eq!(recovered.incomplete, None);
    let (cluster, service) = ("count".to_owned(), String::new());
    assert_eq!(header, Header { cluster, service, made_ms: 1008, snapshot: state_at(9) });

    let (recovered, header) = back_up(&[&replica, &replica]).expect("a backup");
    assert!(recovered.incomplete.is_some_and(|why| why.contains("1 of 3")));
    assert_eq!(header.snapshot, state_at(5));
    let gap = back_up(&[&witness]);
    assert!(matches!(gap, Err(StoresError::Gap { slots, .. }) if slots == (Slot(0)..Slot(5))));
}

/// Fails if a majority of the old members is enough, although the new ones may have gone on.
#[test]
fn an_accepted_change_needs_a_majority_of_the_new_members_too() {
    let folder = tempfile::tempdir().expect("a folder");
    let change = Members::first(&config(0)).after(&Change::Remove(NodeId(0))).expect("possible");
    let stores = [0, 1, 2].map(|node| {
        let accepted = vec![Command::Members(change.clone())];
        Content { node, decided: 0..2, accepted, snapshot: None }.write(folder.path())
    });
    let incomplete = |one: usize, other: usize| {
        back_up(&[&stores[one], &stores[other]]).expect("a backup").0.incomplete
    };
    assert!(incomplete(0, 1).is_some_and(|why| why.contains("1 of 2")));
    assert_eq!(incomplete(1, 2), None);
}

/// Flips a bit in the archive entry of a slot.
fn damage(store: &Path, slot: u64) {
    let start = if slot < SWITCH_SLOT { 0 } else { SWITCH_SLOT };
    let segment = store.join(format!("archive/{start:020}.seg"));
    let mut bytes = fs::read(&segment).expect("reads");
    let command = format!("command {slot}");
    let at =
        bytes.windows(command.len()).position(|it| it == command.as_bytes()).expect("an entry");
    bytes[at] ^= 1;
    fs::write(&segment, bytes).expect("writes");
}

/// Fails if a backup needs one store with an intact archive, or lacks an entry in silence.
#[test]
fn damaged_archives_complete_each_other() {
    let folder = tempfile::tempdir().expect("a folder");
    let content = |node| Content { node, decided: 5..7, snapshot: Some(5), ..Content::default() };
    let [one, other] = [0, 1].map(|node| content(node).write(folder.path()));
    [0, 2, 4].into_iter().for_each(|slot| damage(&one, slot));
    [1, 3].into_iter().for_each(|slot| damage(&other, slot));
    let (recovered, header) = back_up(&[&one, &other]).expect("a backup");
    assert_eq!((recovered.entries, header.snapshot), (7, state_at(7)));
    damage(&other, 2);
    let (recovered, header) = back_up(&[&one, &other]).expect("a backup");
    assert_eq!((recovered.entries, header.snapshot.machine), (2, state_at(7).machine));
    assert!(recovered.incomplete.is_some_and(|why| why.contains("no history before slot 5")));
}

/// Fails if the replay, the repair, the search for lost entries or the copy of the archive uses one
/// hash function for all entries.
#[test]
fn damaged_archives_complete_each_other_across_the_hash_switch() {
    let folder = tempfile::tempdir().expect("a folder");
    let content =
        |node| Content { node, decided: 15..17, snapshot: Some(15), ..Content::default() };
    let [one, other] = [0, 1].map(|node| content(node).write(folder.path()));
    [11, 13].into_iter().for_each(|slot| damage(&one, slot));
    damage(&other, 14);
    let (recovered, header) = back_up(&[&one, &other]).expect("a backup");
    assert_eq!((recovered.entries, header.snapshot), (17, state_at(17)));
    damage(&other, 11);
    assert_eq!(back_up(&[&one, &other]).expect("a backup").0.entries, 17 - SWITCH_SLOT);
}

/// Fails if a backup is made without the newest entry: no store could be restored from it.
#[test]
fn backup_fails_without_the_newest_entry() {
    let folder = tempfile::tempdir().expect("a folder");
    let store = Content { decided: 3..5, snapshot: Some(5), ..Content::default() };
    let store = store.write(folder.path());
    damage(&store, 4);
    assert!(matches!(back_up(&[&store]), Err(StoresError::Gap { .. })));
}

/// Fails if the newest entry is lost together with a different entry of its file.
#[test]
fn the_newest_entry_is_saved_from_a_corrupted_file() {
    let folder = tempfile::tempdir().expect("a folder");
    let store = Content { decided: 3..5, snapshot: Some(5), ..Content::default() };
    let store = store.write(folder.path());
    damage(&store, 1);
    let (recovered, header) = back_up(&[&store]).expect("a backup");
    assert_eq!((recovered.entries, header.snapshot.machine), (1, state_at(5).machine));
    assert!(recovered.incomplete.is_some_and(|why| why.contains("no history before slot 4")));
}

/// The history continues after the snapshot, with the entry of a command that no log has. Fails if
/// the replay takes that history for its own, or if the warning hides that the entry exists.
#[test]
fn an_omitted_slot_after_a_snapshot_is_found_in_the_history() {
    let folder = tempfile::tempdir().expect("a folder");
    let behind = Content { decided: 3..6, snapshot: Some(5), ..Content::default() };
    let ahead = Content { node: 1, decided: 7..10, ..Content::default() };
    let [behind, ahead] = [behind, ahead].map(|content| content.write(folder.path()));
    let mut shelf = Storage::open(&behind).expect("opens").shelf;
    shelf.append(&executed(11).archive().page(Slot(5), usize::MAX)).expect("written");
    let (recovered, _) = back_up(&[&behind, &ahead]).expect("a backup");
    assert_eq!((recovered.decided, recovered.entries), (Slot(10), 9));
    let why = recovered.incomplete.expect("a slot is missing");
    assert!(why.contains("s0/archive still has the entries of slots 6, 10,"), "{why}");
}

/// Fails if a log that was spilled before the first snapshot counts as lost.
#[test]
fn a_spilled_log_replaces_the_first_snapshot() {
    let folder = tempfile::tempdir().expect("a folder");
    let store = Content { decided: 3..6, ..Content::default() }.write(folder.path());
    let mut shelf = Storage::open(&store).expect("opens").shelf;
    shelf.spill(Slot(0), &[0, 1, 2].map(request), Slot(0)).expect("written");
    assert_eq!(back_up(&[&store]).expect("a backup").1.snapshot, state_at(6));
}

/// Fails if damage in the newest snapshot's archive ends the backup although a log has the same
/// commands, or if the backup then omits them.
#[test]
fn a_log_takes_the_place_of_a_damaged_archive() {
    let folder = tempfile::tempdir().expect("a folder");
    let trimmed = Content { decided: 3..6, snapshot: Some(5), ..Content::default() };
    let whole = Content { node: 1, decided: 0..3, ..Content::default() };
    let [trimmed, whole] = [trimmed, whole].map(|content| content.write(folder.path()));
    damage(&trimmed, 1);
    assert_eq!(back_up(&[&trimmed]).expect("a backup").0.entries, 1);
    assert_eq!(back_up(&[&trimmed, &whole]).expect("a backup").1.snapshot, state_at(6));
}

/// Fails if slots count as trimmed or damaged although their file only could not be read.
#[test]
fn a_read_error_is_not_reported_as_damage() {
    let folder = tempfile::tempdir().expect("a folder");
    let store = Content { decided: 3..6, snapshot: Some(5), ..Content::default() };
    let store = store.write(folder.path());
    let segment = store.join("archive/00000000000000000000.seg");
    fs::remove_file(&segment).expect("removed");
    fs::create_dir(&segment).expect("a folder, which cannot be read like a file");
    let why = back_up(&[&store]).expect_err("no backup").to_string();
    assert!(why.contains("0.seg") && !why.contains("corrupted"), "{why}");
}

/// Fails if the chat service replays the log of another service: the backup would be empty.
#[test]
fn the_stores_of_another_service_do_not_pass_for_chat() {
    let folder = tempfile::tempdir().expect("a folder");
    let store = Content { decided: 0..3, snapshot: Some(2), ..Content::default() };
    let stores = Stores::read(&[store.write(folder.path())]).expect("a store");
    assert!(stores.suggest_another_service());
    let refused = stores.back_up(|| Chat, &folder.path().join("backup"));
    let why = refused.expect_err("chat has no state").to_string();
    assert!(why.contains("s0/snapshots: the service cannot read the snapshot at slot 2"), "{why}");
}

/// Fails if a backup calls a recorded service chat, or if another service may replay the stores.
#[test]
fn a_recorded_service_names_the_backup_and_excludes_others() {
    let folder = tempfile::tempdir().expect("a folder");
    let store = |node| Content { node, decided: 0..3, ..Content::default() }.write(folder.path());
    let (old, new) = (store(0), store(1));
    Store::record_service(&new, "count", "counter").expect("recorded");
    assert_eq!(back_up(&[&old]).expect("a backup").1.service, "");
    assert_eq!(back_up(&[&old, &new]).expect("a backup").1.service, "counter");
    let (stores, target) = (Stores::read(&[old, new]).expect("read"), folder.path().join("file"));
    let why = stores.back_up(|| Chat, &target).expect_err("another service").to_string();
    assert!(why.contains("the service \"counter\", not to \"chat\"") && !target.exists(), "{why}");
}

/// The vote of a slot in a round of node 0.
fn vote(round: u64, slot: u64, command: Command) -> Record {
    let first = Slot(slot);
    Record::Accepted(Run { ballot: ballot(round, 0), after: first, first, commands: vec![command] })
}

/// Writes a store with these commits, and flips a bit in each copy of the command of slot `lost`.
fn corrupted(folder: &Path, node: u16, commits: &[Vec<Record>], lost: u64) -> PathBuf {
    let path = folder.join(format!("s{node}"));
    let identity = Identity::new("count", NodeId(node), Incarnation(1));
    Store::format(&path, &identity, wal::Options { ballast_bytes: 0 }).expect("a store");
    let mut wal = Store::open(&path).expect("opens");
    let state = wal.load().expect("an empty log");
    wal.admit_members(&config(node), &state).expect("the first start");
    commits.iter().for_each(|commit| wal.commit(commit).expect("written"));
    drop(wal);
    let text = format!("command {lost}");
    for file in ["tail", "log/db"].map(|name| path.join(name)) {
        let mut bytes = fs::read(&file).expect("reads");
        let places = Vec::from_iter(memchr::memmem::find_iter(&bytes, &text));
        places.into_iter().for_each(|at| bytes[at] ^= 1);
        fs::write(&file, bytes).expect("writes");
    }
    path
}

/// The commits of a log whose vote in slot 1 is replaced by a commit that also holds a record which
/// no repair can replace. Slots 0 to 3 are decided in the end.
fn with_a_replaced_vote() -> Vec<Vec<Record>> {
    let stale = Command::Request(Request::sample(9, 1, "stale"));
    let met = Record::Incarnation { node: NodeId(2), incarnation: Incarnation(1) };
    vec![
        vec![vote(1, 0, request(0)), Record::Decided(Slot(1))],
        vec![vote(1, 1, stale)],
        vec![Record::Promised(ballot(2, 0))],
        vec![vote(2, 1, request(1)), met],
        vec![vote(2, 2, request(2)), Record::Decided(Slot(2))],
        vec![vote(2, 3, request(3)), Record::Decided(Slot(4))],
    ]
}

/// Fails if the mark after a gap makes a replaced vote decided, in this store or in another. Also
/// fails if the session of the omitted request loses its later requests.
#[test]
fn a_vote_that_a_gap_may_have_replaced_is_omitted() {
    let folder = tempfile::tempdir().expect("a folder");
    let commits = with_a_replaced_vote();
    let store = corrupted(folder.path(), 0, &commits, 1);
    let behind = corrupted(folder.path(), 1, &commits[..2], 1);
    for stores in [&[&store][..], &[&store, &behind]] {
        let (recovered, _) = back_up(stores).expect("a backup");
        assert_eq!((recovered.decided, recovered.entries), (Slot(4), 3));
        let why = recovered.incomplete.expect("a slot is missing");
        assert!(why.contains("the decided slot 1, which") && why.ends_with("from 4 on"), "{why}");
    }
}

/// Fails if a corrupted store contradicts an intact one by its replaced vote, or adds nothing.
#[test]
fn an_intact_log_fills_the_gap_of_a_corrupted_one() {
    let folder = tempfile::tempdir().expect("a folder");
    let store = corrupted(folder.path(), 0, &with_a_replaced_vote(), 1);
    let intact = Content { node: 1, decided: 0..2, ..Content::default() }.write(folder.path());
    let (recovered, header) = back_up(&[&store, &intact]).expect("a backup");
    assert_eq!(header.snapshot, state_at(4));
    assert!(recovered.incomplete.is_some_and(|why| why.starts_with("the backup has data from")));
}

/// Fails if a corrupted store that is ahead makes the backup of an intact majority lose a slot.
#[test]
fn the_votes_of_an_intact_majority_fill_a_gap() {
    let folder = tempfile::tempdir().expect("a folder");
    let commits = with_a_replaced_vote();
    let ahead = corrupted(folder.path(), 0, &commits, 1);
    // These logs have no command of slot 9, so they stay intact.
    let voted = corrupted(folder.path(), 1, &commits[..4], 9);
    let outvoted = corrupted(folder.path(), 2, &commits[..2], 9);
    let (recovered, header) = back_up(&[&ahead, &outvoted, &voted]).expect("a backup");
    assert_eq!((recovered.incomplete, header.snapshot), (None, state_at(4)));
}
