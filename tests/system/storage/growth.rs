//! Tests of two sizes that must stay constant under load: the log's file, and a node's memory.
//!
//! The tests fail if a trim records the new beginning of the log but removes nothing, or if
//! snapshots depend only on the number of slots, however long their commands are.

use std::fs;
use std::os::unix::fs::MetadataExt;

use indelible::internals::storage::Identity;
use indelible::paxos::{AcceptorState, Incarnation, NodeId, Record, Slot, Wal};
use indelible::storage::wal::{Options, Store};
use libtest_mimic::{Failed, Trial};

use crate::support::need::Need;
use crate::support::processes::peak_memory;
use crate::support::records::{accepted, ballot};
use crate::support::{Run as _, TestCluster, data, scale, test, test_if};

const COMMAND_BYTES: usize = 16 << 10;

/// The number of commands in a commit.
const BATCH: u64 = 16;

/// The minimum number of bytes written between two trims.
const HELD_BYTES: u64 = 16 << 20;

/// The number of times that the size of the file is measured.
const SAMPLES: u64 = 8;

const MEBIBYTE: u64 = 1 << 20;

pub(crate) fn tests() -> Vec<Trial> {
    vec![
        Trial::test("storage::growth::a_trimmed_log_stays_flat", flat),
        test("storage::growth::memory_does_not_grow_with_long_messages", memory),
        test_if(
            "storage::growth::an_empty_node_takes_little_memory",
            &[Need::OptimizedBuild],
            empty_node,
        ),
    ]
}

/// The maximum memory of a node with default settings, as documented in its help and in
/// `docs/limits.md`.
const MEMORY_MEBIBYTES: u64 = 250;

async fn memory() -> Result<(), Failed> {
    let cluster = TestCluster::running(1, &[]).await?;
    cluster.command("chat --batch=1600 --size=190000 --clients=4").run()?.success()?;
    let node = cluster.process_id(NodeId(0)).ok_or("it was started")?;
    let peak = peak_memory(node)? >> 20;
    eprintln!("growth: a node took {peak} MiB at most while 304 MB were said in long messages");
    assert!(peak < MEMORY_MEBIBYTES, "it took {peak} MiB");
    Ok(())
}

/// Fails if the 26 MB of zeros that sled asks for are written. An unoptimized binary uses more
/// memory than the limit in any case.
async fn empty_node() -> Result<(), Failed> {
    let cluster = TestCluster::running(1, &[]).await?;
    let node = cluster.process_id(NodeId(0)).ok_or("it was started")?;
    let status = fs::read_to_string(format!("/proc/{node}/status"))?;
    let private = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).ok_or("no size")?;
    let kibibytes: u64 = private.trim().trim_end_matches(" kB").parse()?;
    assert!(kibibytes < 24 << 10, "it has {kibibytes} KiB of private memory");
    Ok(())
}

fn flat() -> Result<(), Failed> {
    let data = data()?;
    let path = data.path().join("store");
    let identity = Identity::new("growth", NodeId(0), Incarnation(1));
    Store::format(&path, &identity, Options { ballast_bytes: 0 })?;
    let mut store = Store::open(&path)?;
    let batch_bytes = BATCH * COMMAND_BYTES as u64;
    let batches = scale::growth_bytes() / batch_bytes;
    let (mut sizes, mut trim) = (Vec::new(), None);
    for batch in 0..batches {
        let mut records = vec![accepted(batch * BATCH..(batch + 1) * BATCH, COMMAND_BYTES)];
        if batch % (HELD_BYTES / batch_bytes) == 0 {
            records.extend(trim.replace(batch * BATCH).map(trimmed).into_iter().flatten());
        }
        store.commit(&records)?;
        if (batch + 1) % (batches / SAMPLES) == 0 {
            // Blocks are counted, because the file may have holes.
            sizes.push(fs::metadata(path.join("log/db"))?.blocks() * 512 / MEBIBYTE);
        }
    }
    drop(store);
    let written = scale::growth_bytes() / MEBIBYTE;
    eprintln!("growth: {written} MiB written and trimmed; the file, each eighth: {sizes:?} MiB");
    // The file reaches its normal size within two eighths of the run. After that the file may at
    // most double its size.
    let (early, late) = (sizes[1], sizes.iter().max().copied().unwrap_or_default());
    assert!(late <= 2 * early, "the file grew from {early} to {late} MiB");
    let state = Store::open(&path)?.load()?;
    assert_eq!(state.end(), Slot(batches * BATCH), "and it holds what it should");
    Ok(())
}

fn trimmed(below: u64) -> Vec<Record> {
    AcceptorState::replay([Record::Promised(ballot())]).trim(Slot(below))
}
