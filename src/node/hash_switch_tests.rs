//! Tests of the switch of the hash function, on three nodes that exchange messages in memory.

use bytes::Bytes;

use super::testing::{TestCluster, request};
use super::{Event, StoredFiles, witness};
use crate::paxos::{AcceptorState, Command, NodeId, Retain, Slot};
use crate::rsm::machine::Stateless;
use crate::rsm::{
    Archive, ArchiveError, ArchiveStore, Executor, Extent, HashSwitch, MemoryArchive, Rolling,
    SnapshotHasher,
};
use crate::wire::codec;
use crate::wire::protocol::HASH_SWITCH;

const SETTLE_MS: u64 = 1000;

/// A store that implements only the documented methods.
#[derive(Clone, Debug, Default)]
struct Custom(MemoryArchive);

impl ArchiveStore for Custom {
    fn append(&mut self, entries: &[(Slot, Bytes)]) -> Result<(), ArchiveError> {
        self.0.append(entries)
    }

    fn extent(&self) -> Extent {
        self.0.extent()
    }

    fn page(&self, from: Slot, bytes_max: usize) -> Result<Vec<(Slot, Bytes)>, ArchiveError> {
        self.0.page(from, bytes_max)
    }

    fn cut(&mut self, to: Extent) -> Result<(), ArchiveError> {
        self.0.cut(to)
    }

    fn regain(&mut self) -> Result<bool, ArchiveError> {
        self.0.regain()
    }

    fn clone_box(&self) -> Box<dyn ArchiveStore> {
        Box::new(self.clone())
    }
}

impl TestCluster<Stateless> {
    fn on_stores(store: &dyn ArchiveStore) -> Self {
        let mut cluster = Self::new(100);
        for id in 0..3 {
            let files = StoredFiles { archive: store.clone_box(), ..StoredFiles::default() };
            cluster.start_on(id, Stateless, Vec::new(), files);
        }
        cluster.run(SETTLE_MS);
        cluster
    }

    fn report_protocols(&mut self, protocol_of: impl Fn(u16) -> u16) {
        for (id, peer) in [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)] {
            self.handle(id, Event::Speaks(NodeId(peer), protocol_of(peer)));
        }
    }

    fn follower(&mut self) -> u16 {
        (self.node(0).leader().expect("a leader").0 + 1) % 3
    }

    /// Sends a request, and returns the switch of each node afterwards.
    fn switches_after(&mut self, number: u64) -> Vec<HashSwitch> {
        self.call(request(1, number, "x"), SETTLE_MS);
        self.nodes.values().map(|node| node.executor().snapshot().hash_switch()).collect()
    }
}

/// Fails if a majority is enough for the switch, or if the switch takes a slot of its own.
#[test]
fn the_hash_switch_waits_for_the_last_member() {
    let mut cluster = TestCluster::on_stores(&MemoryArchive::default());
    let old = cluster.follower();
    cluster.report_protocols(|id| HASH_SWITCH - u16::from(id == old));
    assert_eq!(cluster.switches_after(1), [HashSwitch::NONE; 3]);
    let next = cluster.node(0).applied();
    cluster.report_protocols(|_| HASH_SWITCH);
    assert_eq!(cluster.switches_after(2), [HashSwitch::at(next); 3]);
    assert_eq!(cluster.node(0).applied(), next.next());
}

/// Fails if the protocol of a member still counts while that member is down.
#[test]
fn a_member_that_is_down_prevents_the_hash_switch() {
    let mut cluster = TestCluster::on_stores(&MemoryArchive::default());
    cluster.report_protocols(|_| HASH_SWITCH);
    let down = cluster.follower();
    cluster.nodes.remove(&down);
    cluster.run(SETTLE_MS);
    assert_eq!(cluster.switches_after(1), [HashSwitch::NONE; 2]);
}

/// Fails if a store that knows only FNV-1a allows the switch, or follows it without an error.
#[test]
fn a_custom_archive_store_prevents_the_hash_switch() {
    let mut cluster = TestCluster::on_stores(&Custom::default());
    assert!(cluster.node(0).protocol() < HASH_SWITCH);
    cluster.report_protocols(|_| HASH_SWITCH);
    assert_eq!(cluster.switches_after(1), [HashSwitch::NONE; 3]);

    let mut executor = Executor::on(Stateless, Archive::on(Box::new(Custom::default())));
    executor.apply(Slot(0), &Command::SwitchHash(Vec::new(), request(1, 1, "x")));
    let why = executor.archive_mut().check().expect_err("unsupported").to_string();
    assert!(why.contains("custom `ArchiveStore`"), "{why}");
}

/// Returns an executor that has applied slots up to `end`, of which 2 and 3 carry the switch.
fn executed(end: u64) -> Executor<Stateless> {
    let mut executor = Executor::new(Stateless).with_checkpoints(4);
    (0..end).for_each(|_| apply_next(&mut executor));
    executor
}

fn apply_next(executor: &mut Executor<Stateless>) {
    let slot = executor.applied();
    let request = request(1, slot.0 + 1, "x");
    let command = match slot.0 {
        2 | 3 => Command::SwitchHash(Vec::new(), request),
        _ => Command::Request(request),
    };
    executor.apply(slot, &command);
    executor.archive_mut().append(slot, Bytes::from_static(b"entry"));
}

/// Fails if a repeated switch counts, or if the layout or any hash of a snapshot changes.
#[test]
fn a_snapshot_after_the_hash_switch_has_a_fixed_layout() {
    let snapshot = executed(5).snapshot();
    assert_eq!(snapshot.hash_switch(), HashSwitch::at(Slot(2)));
    let bytes = include_bytes!("../../tests/fixtures/snapshot.switched");
    assert_eq!(codec::encode(&snapshot), bytes);
    assert_eq!(codec::decode(bytes).ok(), Some(snapshot));
}

/// Fails if a restored executor or its archive goes on with the wrong function.
#[test]
fn a_restore_continues_on_either_side_of_the_hash_switch() {
    for end in 0..6 {
        let earlier = executed(end);
        let mut restored = Executor::new(Stateless).with_checkpoints(4);
        if end > 0 {
            restored.archive_mut().skip_to(earlier.archive().extent()).expect("in memory");
        }
        restored.restore(&earlier.snapshot());
        (end..8).for_each(|_| apply_next(&mut restored));
        assert_eq!(restored.snapshot(), executed(8).snapshot(), "from slot {end}");
    }
}

/// Fails if the base of a cut ignores the switch, among stored or among buffered entries.
#[test]
fn a_cut_spans_the_hash_switch() {
    for is_flushed in [false, true] {
        let mut executor = executed(6);
        if is_flushed {
            executor.archive_mut().flush().expect("in memory");
        }
        executor.apply(Slot(6), &Command::Retain(Retain::Before(Slot(4))));
        assert_eq!(executor.snapshot().base(), executed(4).archive().extent());
    }
}

/// Fails if the function does not follow from the snapshot, with or without a checkpoint in it, or
/// if the sizes of the pieces matter. Release 0.10.0 must compute the same hash before the switch.
#[test]
fn a_snapshot_names_the_function_of_its_own_hash() {
    for end in 0..6 {
        let snapshot = executed(end).snapshot();
        let bytes = codec::encode(&snapshot);
        let function = snapshot.hash_switch().function(snapshot.applied);
        let mut expected = Rolling::default().using(function);
        expected.mix(&bytes);
        for size in [1, 50, 81, 1000] {
            let mut hasher = SnapshotHasher::default();
            bytes.chunks(size).for_each(|piece| hasher.add(piece));
            assert_eq!(hasher.value(), expected.value(), "slot {end}, pieces of {size}");
        }
    }
}

/// Fails if a restarted witness does not know the switch, and so cannot repair its copy.
#[cfg(feature = "sim")]
#[test]
fn a_witness_learns_the_hash_switch_from_its_copy() {
    use crate::storage::archive::sim::SimFiles;

    let executor = executed(5);
    let snapshot = executor.snapshot();
    let mut store = SimFiles::default().open_archive(1000).expect("opens");
    store.set_hash_switch(snapshot.hash_switch());
    store.append(&executor.archive().page(Slot(0), usize::MAX)).expect("appended");
    store.set_hash_switch(HashSwitch::NONE);
    let snapshots = vec![(snapshot.applied, Bytes::from(codec::encode(&snapshot)))];
    let files = StoredFiles::loaded(store.clone_box(), snapshots);
    witness::copied::<()>(&AcceptorState::default(), files).expect("intact");
    assert_eq!(store.hash_switch(), Some(snapshot.hash_switch()));
}
