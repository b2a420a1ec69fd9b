//! Measures commits of the log in both modes, and of a plain file with `fdatasync`.

use std::fs::File;
use std::io::Write;

use criterion::{BatchSize, BenchmarkId, Criterion, Throughput};
use indelible::internals::storage::CommitMode;
use indelible::paxos::{AcceptorState, Record, Slot, Wal};

use crate::cluster::COMMAND_BYTES;
use crate::records::{accepted, ballot};
use crate::support::{self, Outcome};

/// The number of recent slots that the store keeps. Older slots are trimmed, as a node does.
const HELD_SLOTS: u64 = 50_000;

pub(crate) fn commits(criterion: &mut Criterion) -> Outcome<()> {
    let mut group = criterion.benchmark_group("log");
    for records in [1, 16, 256] {
        let folder = tempfile::tempdir_in(support::data())?;
        group.throughput(Throughput::Elements(records));
        for (name, mode) in [("tail", CommitMode::Tail), ("sled", CommitMode::Sled)] {
            let mut store = support::new_store(&folder.path().join(name))?;
            store.set_commit_mode(mode)?;
            let mut batches = (0..).map(|number| batch(number * records, records));
            group.bench_function(BenchmarkId::new(name, records), |bencher| {
                bencher.iter_batched_ref(
                    || batches.next().expect("endless"),
                    |batch| store.commit(batch).expect("committed"),
                    BatchSize::PerIteration,
                );
            });
        }
        let mut file = File::create(folder.path().join("plain"))?;
        let bytes = vec![7; COMMAND_BYTES * records as usize];
        group.bench_function(BenchmarkId::new("plain file", records), |bencher| {
            bencher
                .iter(|| file.write_all(&bytes).and_then(|()| file.sync_data()).expect("synced"));
        });
    }
    Ok(())
}

/// Returns the records of one commit, with a trim once in [`HELD_SLOTS`].
fn batch(first: u64, records: u64) -> Vec<Record> {
    let slots = first..first + records;
    let mut batch = Vec::from_iter(slots.map(|slot| accepted(slot..slot + 1, COMMAND_BYTES)));
    if first >= 2 * HELD_SLOTS && first % HELD_SLOTS < records {
        let state = AcceptorState::replay([Record::Promised(ballot())]);
        batch.extend(state.trim(Slot(first - HELD_SLOTS)));
    }
    batch
}
