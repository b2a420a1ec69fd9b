//! Counts the instructions of the codec, the protocol and the write-ahead log, each by itself.
//!
//! Valgrind counts only what the main thread does within [`repeat`]. The cost of opening a store
//! varies between runs by more than that of all its commits.

use std::hint::black_box;

use indelible::internals::paxos::Envelope;
use indelible::internals::wire::frame;
use indelible::paxos::Wal;

use crate::cluster::{COMMAND_BYTES, Cluster};
use crate::support::{self, Outcome};
use crate::{Count, callgrind, records};

/// The argument that makes this program do one kind of work.
pub(crate) const ROLE: &str = "--do";

const TOLERANCE: f64 = 0.05;

/// The number of commands in each batch, frame and commit.
const COMMANDS: u64 = 16;

/// A kind of work: its name, the function that repeats it, and the number of repetitions.
type Work = (&'static str, fn(u64), u64);

const WORK: [Work; 3] = [("codec", code, 500), ("protocol", decide, 200), ("commit", commit, 200)];

/// Counts the kinds of work whose names contain `part`.
pub(crate) fn count(part: &str) -> Outcome<Vec<Count>> {
    let count = |(name, _, times): Work| {
        let instructions = instructions(name)? / times;
        Ok(Count { name: name.to_owned(), instructions, tolerance: TOLERANCE, slack: 0 })
    };
    WORK.into_iter().filter(|(name, ..)| name.contains(part)).map(count).collect()
}

/// Does all repetitions of this work.
pub(crate) fn run(name: &str) -> Outcome<()> {
    let (_, work, times) = WORK.iter().find(|it| it.0 == name).ok_or("an unknown kind of work")?;
    work(*times);
    Ok(())
}

/// Counts the instructions of all repetitions of this work.
fn instructions(name: &str) -> Outcome<u64> {
    let mut valgrind = callgrind::command("/dev/null".as_ref());
    valgrind.arg("--toggle-collect=instructions::components::repeat");
    match callgrind::collect(valgrind.arg(std::env::current_exe()?).args([ROLE, name]))? {
        0 => Err(format!("{name} has not reached `repeat`").into()),
        count => Ok(count),
    }
}

/// Calls `work` with the number of each repetition. Valgrind finds this function by its name.
#[inline(never)]
fn repeat(times: u64, work: &mut dyn FnMut(u64)) {
    (0..times).for_each(work);
}

/// Encodes and decodes the messages of one batch.
fn code(times: u64) {
    let mut cluster = Cluster::elected();
    let messages = cluster.propose(COMMANDS);
    repeat(times, &mut |_| {
        for message in messages {
            let frame = frame::seal(black_box(message));
            black_box(frame::open::<Envelope>(&frame)).expect("the same message");
        }
    });
}

/// Decides batches on three replicas in memory.
fn decide(times: u64) {
    let mut cluster = Cluster::elected();
    repeat(times, &mut |_| cluster.decide(COMMANDS));
    black_box(&cluster);
}

/// Commits accepted commands to a store on disk.
fn commit(times: u64) {
    let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a folder");
    let mut store = support::new_store(&folder.path().join("store")).expect("opens");
    repeat(times, &mut |number| {
        let first = number * COMMANDS;
        let record = records::accepted(first..first + COMMANDS, COMMAND_BYTES);
        store.commit(&[record]).expect("committed");
    });
    drop(folder);
    // A clean stop would move the commits to sled.
    std::process::exit(0);
}
