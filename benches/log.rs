//! Measures commits per second of the log on disk, and of a plain file with `fdatasync`.
//!
//! Runs with several numbers of records in a commit, 256 bytes each. Disks differ, and other
//! programs may use them. So only the ratio of the store to the plain file within one run is
//! meaningful. `INDELIBLE_BENCH_DIR` selects the folder, and so the disk. A file system in memory
//! would measure nothing.

#![allow(missing_docs, reason = "criterion's macros make an undocumented function")]
#![allow(clippy::print_stderr, reason = "figures are read by people")]

use std::fs::{File, OpenOptions};
use std::hint::black_box;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use criterion::{BenchmarkId, Criterion, Throughput, criterion_group, criterion_main};
use indelible::paxos::{
    AcceptorState, Ballot, ClientId, Command, Incarnation, NodeId, Record, Request, RequestNumber,
    Run, Slot, Wal,
};
use indelible::storage::wal::{Identity, Options, Store};

/// The numbers of records in one commit.
const BATCHES: [u64; 4] = [1, 16, 64, 256];

const COMMAND_BYTES: usize = 256;

/// The number of recent slots that the store keeps. Older slots are trimmed, as a node does.
const HELD_SLOTS: u64 = 50_000;

struct Log {
    store: Store,
    next: u64,
    trimmed: u64,
    /// The slots below which the log may be trimmed.
    marks: Vec<u64>,
}

impl Log {
    fn fresh(path: &Path) -> Log {
        let identity = Identity::new("bench", NodeId(0), Incarnation(1));
        Store::format(path, &identity, Options { ballast_bytes: 0 }).expect("formatted");
        let store = Store::open(path).expect("opens");
        Log { store, next: 0, trimmed: 0, marks: Vec::new() }
    }

    /// Commits this number of records, and returns the time of the commit alone.
    fn commit(&mut self, records: u64) -> Duration {
        let mut batch: Vec<Record> = (self.next..self.next + records).map(accepted).collect();
        if self.next - self.trimmed > 2 * HELD_SLOTS {
            batch.extend(self.trim().into_iter().flatten());
        }
        if self.next / HELD_SLOTS != (self.next + records) / HELD_SLOTS {
            self.marks.push(self.next);
        }
        self.next += records;
        let began = Instant::now();
        self.store.commit(&batch).expect("committed");
        began.elapsed()
    }

    fn trim(&mut self) -> Option<Vec<Record>> {
        if self.marks.is_empty() {
            return None;
        }
        self.trimmed = self.marks.remove(0);
        let state = AcceptorState::replay([Record::Promised(ballot())]);
        Some(state.trim(Slot(self.trimmed)))
    }
}

fn ballot() -> Ballot {
    Ballot { round: 1, node: NodeId(0), incarnation: Incarnation(1) }
}

fn accepted(slot: u64) -> Record {
    let one = RequestNumber(1);
    let request = Request {
        client: ClientId(1),
        number: one,
        low_water: one,
        ttl_ms: 0,
        time_ms: slot,
        body: vec![slot as u8; COMMAND_BYTES].into(),
    };
    let (after, first) = (Slot(slot), Slot(slot));
    let commands = vec![Command::Request(request)];
    Record::Accepted(Run { ballot: ballot(), after, first, commands })
}

/// Appends the same bytes to a plain file, which is the least that a commit can cost.
fn append(file: &mut File, bytes: &[u8]) -> Duration {
    let began = Instant::now();
    file.write_all(black_box(bytes)).expect("written");
    file.sync_data().expect("synced");
    began.elapsed()
}

fn folder() -> tempfile::TempDir {
    let target = || PathBuf::from(env!("CARGO_TARGET_TMPDIR"));
    let parent = std::env::var_os("INDELIBLE_BENCH_DIR").map_or_else(target, PathBuf::from);
    tempfile::Builder::new().prefix("bench-log-").tempdir_in(parent).expect("a folder")
}

/// The number of measured pairs: a block of the log's commits, and a block of plain appends.
const PAIRS: usize = 41;

/// The number of commits in a block.
const BLOCK: u64 = 40;

/// Lets the store and the plain file do the same work in turn, so that other load on the machine
/// affects both. Returns the median seconds of a commit in the log, and the median ratio of a plain
/// append to it.
fn in_pairs(mut ours: impl FnMut() -> Duration, mut raw: impl FnMut() -> Duration) -> (f64, f64) {
    let mut took = Vec::new();
    let mut ratios = Vec::new();
    for _ in 0..PAIRS {
        let our_block: Duration = (0..BLOCK).map(|_| ours()).sum();
        let raw_block: Duration = (0..BLOCK).map(|_| raw()).sum();
        took.push(our_block.as_secs_f64() / BLOCK as f64);
        ratios.push(raw_block.as_secs_f64() / our_block.as_secs_f64());
    }
    (median(took), median(ratios))
}

fn median(mut samples: Vec<f64>) -> f64 {
    samples.sort_by(f64::total_cmp);
    samples[samples.len() / 2]
}

fn commits(criterion: &mut Criterion) {
    let folder = folder();
    let mut log = Log::fresh(&folder.path().join("store"));
    let plain = folder.path().join("plain");
    let mut file = OpenOptions::new().create(true).append(true).open(plain).expect("a file");
    let mut group = criterion.benchmark_group("log");
    for records in BATCHES {
        group.throughput(Throughput::Elements(records));
        group.bench_function(BenchmarkId::new("store", records), |bencher| {
            bencher.iter_custom(|count| (0..count).map(|_| log.commit(records)).sum());
        });
        let bytes = vec![records as u8; COMMAND_BYTES * records as usize];
        group.bench_function(BenchmarkId::new("append+fdatasync", records), |bencher| {
            bencher.iter_custom(|count| (0..count).map(|_| append(&mut file, &bytes)).sum());
        });
        let (took, share) = in_pairs(|| log.commit(records), || append(&mut file, &bytes));
        eprintln!(
            "log: {records} records a commit: {:.0} commits/s, {:.0} records/s, {share:.2} of the \
             raw append",
            1.0 / took,
            records as f64 / took,
        );
    }
    group.finish();
}

criterion_group! {
    name = benches;
    config = Criterion::default()
        .sample_size(20)
        .warm_up_time(Duration::from_millis(500))
        .measurement_time(Duration::from_secs(2));
    targets = commits
}
criterion_main!(benches);
