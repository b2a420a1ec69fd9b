//! Random histories: applies the same steps to an archive on disk and one in memory.
//!
//! Fails if the two differ. Possible causes are a wrong entry at a segment border, a wrong cut, an
//! extra snapshot, a stored entry that is missing after a restart, or a recovery after later
//! appends.

use std::sync::Arc;

use bytes::Bytes;
use proptest::prelude::*;

use super::{FINGERPRINT, TestArchive};
use crate::paxos::Slot;
use crate::rsm::{ArchiveStore, Extent, MemoryArchive, SnapshotStore};
use crate::storage::archive::file_system::Os;
use crate::storage::archive::{DiskArchive, ReadOnlyArchive};

#[derive(Clone, Debug)]
enum Step {
    /// Appends entries, given as the number of slots to skip and the length of the body.
    Append(Vec<(u64, usize)>),
    Page(u64, usize),
    Store,
    /// Cuts the archive to the extent of the older of two snapshots.
    CutToOlder,
    /// Recovers all entries after the end of the archive.
    Regain,
    Restart,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let append = prop::collection::vec((0..3u64, 0..60usize), 0..12).prop_map(Step::Append);
    let page = (0..100u64, 0..200usize).prop_map(|(from, max)| Step::Page(from, max));
    let step = prop_oneof![
        4 => append,
        3 => page,
        2 => Just(Step::Store),
        1 => Just(Step::CutToOlder),
        1 => Just(Step::Regain),
        1 => Just(Step::Restart),
    ];
    prop::collection::vec(step, 1..24)
}

/// The two archives, and the extents in their snapshots, oldest first.
struct Pair {
    case: TestArchive,
    segment_bytes: u64,
    disk: DiskArchive,
    memory: MemoryArchive,
    durable: Vec<Extent>,
    /// The expected content of the files. A cut changes no file until the next append.
    files: (MemoryArchive, Vec<Extent>),
    count: usize,
}

impl Pair {
    fn fresh(segment_bytes: u64) -> Pair {
        let case = TestArchive::fresh();
        let disk = open(&case, segment_bytes);
        let (memory, durable) = (MemoryArchive::default(), Vec::new());
        let files = (memory.clone(), durable.clone());
        Pair { case, segment_bytes, disk, memory, durable, files, count: 0 }
    }

    fn take(&mut self, step: Step) {
        match step {
            Step::Append(entries) => self.append(&entries),
            Step::Page(from, max) => {
                let page =
                    |archive: &dyn ArchiveStore| archive.page(Slot(from), max).expect("read");
                assert_eq!(page(&self.disk), page(&self.memory));
                let entry = page(&self.memory).into_iter().find(|(slot, _)| slot.0 == from);
                assert_eq!(self.disk.indexed_entry(Slot(from)), entry.map(|(_, body)| body));
            }
            Step::Store => self.store_snapshot(),
            Step::CutToOlder => {
                let older = self.durable.first().copied().unwrap_or_default();
                self.disk.cut(older).expect("cut");
                self.memory.cut(older).expect("cut");
                self.durable.truncate(1);
            }
            Step::Regain => {
                while self.disk.regain().expect("no fault") {}
                while self.memory.regain().expect("no fault") {}
            }
            Step::Restart => self.restart(),
        }
        assert_eq!(self.disk.extent(), self.memory.extent());
        assert_eq!(self.disk.kept().expect("read"), self.memory.kept().expect("read"));
    }

    fn append(&mut self, entries: &[(u64, usize)]) {
        let mut end = self.memory.extent().end;
        let mut entry = |(gap, length): &(u64, usize)| {
            self.count += 1;
            let slot = end.plus(*gap);
            end = slot.next();
            (slot, Bytes::from(vec![self.count as u8; *length]))
        };
        let entries: Vec<_> = entries.iter().map(&mut entry).collect();
        self.disk.append(&entries).expect("appended");
        self.memory.append(&entries).expect("appended");
        if !entries.is_empty() {
            self.files = (self.memory.clone(), self.durable.clone());
        }
    }

    fn store_snapshot(&mut self) {
        let extent = self.memory.extent();
        let state = self.count.to_le_bytes();
        let token = self.disk.keep(extent.end, extent, &state).expect("kept");
        assert_eq!(token, self.memory.keep(extent.end, extent, &state).expect("kept"));
        self.durable.retain(|older| older.end < extent.end);
        self.durable.drain(..self.durable.len().saturating_sub(1));
        self.durable.push(extent);
        self.files = (self.memory.clone(), self.durable.clone());
    }

    fn restart(&mut self) {
        self.disk = open(&self.case, self.segment_bytes);
        (self.memory, self.durable) = self.files.clone();
        self.memory.cut(self.durable.last().copied().unwrap_or_default()).expect("cut");
    }
}

/// Asserts that a read-only view of these files has, and accepts, the same entries.
fn assert_reads_the_same(pair: &Pair) {
    let mut memory = pair.memory.clone();
    let below = open(&pair.case, pair.segment_bytes);
    memory.cut(below.extent()).expect("cut");
    let mut reader = ReadOnlyArchive::over(pair.case.folder.path(), Some(below));
    let before = pair.case.contents();
    for length in [3, 0, 40] {
        let entry = (memory.extent().end.next(), Bytes::from(vec![1; length]));
        let cut_back = reader.extent();
        for archive in [&mut reader as &mut dyn ArchiveStore, &mut memory] {
            archive.append(&[entry.clone(), (entry.0.next(), entry.1.clone())]).expect("appended");
        }
        assert_eq!(reader.extent(), memory.extent());
        for (from, max) in [(0, 0), (0, 50), (0, 1 << 20), (entry.0.0, 1), (entry.0.0 + 1, 1)] {
            let page = |archive: &dyn ArchiveStore| archive.page(Slot(from), max).expect("read");
            assert_eq!(page(&reader), page(&memory), "{max} bytes from slot {from}");
        }
        if length == 0 {
            reader.cut(cut_back).expect("cut");
            memory.cut(cut_back).expect("cut");
            assert_eq!(reader.extent(), memory.extent());
        }
    }
    assert_eq!(pair.case.contents(), before, "no file has changed");
}

fn open(case: &TestArchive, segment_bytes: u64) -> DiskArchive {
    DiskArchive::open_in(Arc::new(Os), case.folder.path(), FINGERPRINT, segment_bytes)
        .expect("opens")
}

/// Runs a quarter of the usual number of cases, because each step may wait for the disk.
fn a_quarter_of_the_cases() -> ProptestConfig {
    let all = ProptestConfig::default();
    ProptestConfig { cases: all.cases / 4, ..all }
}

proptest! {
    #![proptest_config(a_quarter_of_the_cases())]

    #[test]
    fn disk_and_memory_agree(steps in steps(), segment_bytes in 1..500u64) {
        let mut pair = Pair::fresh(segment_bytes);
        for step in steps {
            pair.take(step);
        }
        pair.restart();
        assert_reads_the_same(&pair);
    }
}

/// Fails if a restart brings back the snapshot that a cut has invalidated.
#[test]
fn what_was_cut_stays_cut_after_a_restart() {
    let one = || Step::Append(vec![(0, 0)]);
    let mut pair = Pair::fresh(1);
    for step in
        [Step::Store, one(), Step::Store, Step::CutToOlder, Step::Regain, one(), Step::Restart]
    {
        pair.take(step);
    }
}
