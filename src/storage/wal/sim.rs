//! A deterministic simulation of the log: the real journal, tail, checkpointer and codec on a
//! simulated [`machine`] that crashes and fails. Each seed restarts one store several times.
//!
//! The simulation checks that:
//!
//! - the log opens after every fault, and needs no repair;
//! - it holds every acknowledged value that is not trimmed, and at most one further commit;
//! - nothing is acknowledged once any thread has reported a failed write or sync;
//! - no operation of the log fails without a fault;
//! - after a clean stop, sled holds exactly the values that are not trimmed.
//!
//! A quarter of the seeds also corrupt copies of the files at each start ([`corruption`]).

mod corruption;
#[cfg(test)]
mod file_ends;
mod machine;
mod sled_bytes;

use std::collections::BTreeMap;

use fastrand::Rng;
use serde::Serialize;

use super::device::BLOCK_BYTES;
use super::error::Error;
use super::journal::{self, Journal};
use super::log_codec::{self, DecodedLog, EncodedCommit, LogEncoder, Mark};
use crate::paxos::{
    AcceptorState, Ballot, ClientId, Command, Incarnation, NodeId, Record, Request, RequestNumber,
    Run, Slot,
};
use machine::{Faults, Machine};
use sled_bytes::SledBytes;

const FINGERPRINT: u32 = 7;

/// The number of process lifetimes with faults. One lifetime without faults follows.
const LIFETIMES: usize = 8;

const BALLOT: Ballot = Ballot { round: 1, node: NodeId(0), incarnation: Incarnation(1) };

/// Event counts, summed over simulation runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Counts {
    pub(crate) runs: u64,
    /// The acknowledged commits.
    pub(crate) commits: u64,
    /// The checkpointer steps that have changed sled.
    pub(crate) steps: u64,
    pub(crate) kills: u64,
    pub(crate) power_cuts: u64,
    /// The blocks that were replaced by garbage.
    pub(crate) torn_blocks: u64,
    /// The failed writes and syncs.
    pub(crate) errors: u64,
    /// The corrupted copies of the files.
    pub(crate) corruptions: u64,
    /// The corrupted copies from which the log was salvaged.
    pub(crate) salvages: u64,
}

impl Counts {
    pub(crate) fn join(&mut self, other: &Counts) {
        self.runs += other.runs;
        self.commits += other.commits;
        self.steps += other.steps;
        self.kills += other.kills;
        self.power_cuts += other.power_cuts;
        self.torn_blocks += other.torn_blocks;
        self.errors += other.errors;
        self.corruptions += other.corruptions;
        self.salvages += other.salvages;
    }
}

/// The description of a failed check.
type Violation = String;

/// Runs one seed, and appends a line to `trace` for each event. A panic counts as a violation.
pub(crate) fn run(seed: u64, trace: Option<&mut Vec<String>>) -> Result<Counts, Violation> {
    let mut rng = Rng::with_seed(seed);
    // Only the longest area has room for a commit of several values.
    let area_bytes = pick(&mut rng, [1, 2, 3, 4, 4, 8, 8, 24]) * BLOCK_BYTES;
    let machine = Machine::new(rng.fork(), area_bytes, trace.is_some());
    let trims = pick(&mut rng, [0.0, 0.02, 0.2]);
    // Only lifetimes with many commits wrap around the enlarged ring of the tail.
    let commits_max = if seed % 4 == 3 { 320 } else { 80 };
    if seed % 4 == 2 {
        machine.state().sled_bytes = Some(SledBytes::new());
    }
    let corruption_rng = Rng::with_seed(!seed);
    let model = Model::default();
    let mut world = World { rng, corruption_rng, machine, trims, commits_max, model };
    let lives = || (0..=LIFETIMES).try_for_each(|life| world.run_lifetime(life == LIFETIMES));
    // Suppress the journal's warnings about simulated faults.
    let quietly = || tracing::dispatcher::with_default(&tracing::Dispatch::none(), lives);
    let ended = std::panic::catch_unwind(std::panic::AssertUnwindSafe(quietly));
    let mut state = world.machine.state();
    if let Some(trace) = trace {
        trace.extend(state.trace.take().into_iter().flatten());
    }
    ended.unwrap_or_else(|_| Err("the write-ahead log panicked".to_owned()))?;
    Ok(Counts { runs: 1, ..state.counts })
}

fn pick<T: Copy, const N: usize>(rng: &mut Rng, choices: [T; N]) -> T {
    choices[rng.usize(..N)]
}

struct World {
    rng: Rng,
    corruption_rng: Rng,
    machine: Machine,
    /// The probability that a commit trims the log.
    trims: f64,
    commits_max: usize,
    model: Model,
}

/// The required content of the log.
#[derive(Default)]
struct Model {
    /// The acknowledged values that are not trimmed.
    values: BTreeMap<u64, Vec<u8>>,
    mark: Mark,
    /// The mark that the last start has written. The high-water file is never behind it.
    mark_at_start: Mark,
    /// The values that a start has removed, until the next commit is acknowledged. Damage that
    /// hides the removal until then has the same effect as a crash just before it.
    removed: Vec<(u64, Vec<u8>)>,
    /// The number of accepted slots; each commit has one.
    slots: u64,
    /// The commit in progress, with the log's mark after that commit.
    open: Option<(EncodedCommit, Mark)>,
}

/// The reason why a process lifetime ends early.
enum End {
    Failed(Error),
    Violated(Violation),
}

/// Describes an error that no fault explains. Omits the advice that applies to real disks.
fn unexpected_failure(error: &Error) -> Violation {
    let cause = if let Error::Io { path, error } | Error::Full { path, error } = error {
        format!("{error} on the simulated file `{}`", path.display())
    } else {
        error.to_string()
    };
    format!("an operation failed although no fault was injected: {cause}")
}

impl From<Error> for End {
    fn from(error: Error) -> End {
        End::Failed(error)
    }
}

impl World {
    /// Runs one lifetime of the process, from the start to a stop, an error or a crash.
    fn run_lifetime(&mut self, is_last: bool) -> Result<(), Violation> {
        let faults = Faults {
            crash: pick(&mut self.rng, [0.0, 0.005, 0.02, 0.1]),
            error: pick(&mut self.rng, [0.0, 0.005, 0.02, 0.1]),
            movers_error: pick(&mut self.rng, [0.0, 0.0, 0.05, 0.5]),
            is_full: self.rng.u8(..8) == 0,
        };
        let faults = if is_last { Faults::default() } else { faults };
        self.machine.state().restart(faults);
        let ended = self.open().and_then(|(mut journal, encoder)| {
            // Like the real store, abandon the journal after an error.
            self.work(&mut journal, encoder).inspect_err(|_| journal.abandon())?;
            if !is_last && self.rng.bool() {
                self.machine.state().crash();
            }
            Ok(())
        });
        let mut state = self.machine.state();
        let is_clean = !state.has_failed && !state.is_down;
        match ended {
            Err(End::Violated(why)) => return Err(why),
            Err(End::Failed(error)) if is_clean => {
                return Err(unexpected_failure(&error));
            }
            Ok(()) if is_clean && !faults.is_full && state.sled != self.model.values => {
                return Err(
                    "after a clean shutdown, the sled database does not match the write-ahead log"
                        .to_owned(),
                );
            }
            Ok(()) | Err(End::Failed(_)) => (),
        }
        if self.rng.u8(..4) == 0 {
            // A power cut after the end of the process takes whatever that has left unsynced.
            state.cut_power();
        }
        Ok(())
    }

    /// Opens the log as the store does, and compares its content with the model.
    fn open(&mut self) -> Result<(Journal, LogEncoder), End> {
        let values = self.machine.state().sled.clone().into_iter().collect();
        let found = journal::read(Box::new(self.machine.clone()), values, FINGERPRINT)?;
        let decoded = log_codec::read(&found.values, FINGERPRINT, self.model.mark);
        let DecodedLog { encoder, torn, left, lost, .. } = decoded.map_err(|fault| {
            let what = match fault {
                log_codec::Fault::Damaged(what) => what,
                log_codec::Fault::Newer(version) => format!("unknown format version {version}"),
            };
            End::Violated(format!("cannot recover acknowledged data from the log: {what}"))
        })?;
        if !lost.is_empty() {
            return Err(End::Violated(format!("acknowledged log records {lost:?} were lost")));
        }
        self.model.compare(&found.values, encoder.mark()).map_err(End::Violated)?;
        found.check_torn(&torn)?;
        corruption::check(&mut self.corruption_rng, &self.machine, &self.model)
            .map_err(End::Violated)?;
        self.model.mark_at_start = self.model.mark;
        let mut state = self.machine.state();
        if let Some(file) = &mut state.sled_bytes {
            file.start();
            let unacknowledged = state.sled.range(self.model.mark.next..);
            self.model.removed.extend(unacknowledged.map(|(at, value)| (*at, value.clone())));
        }
        drop(state);
        Ok((found.open(Box::new(self.machine.clone()), torn, left)?, encoder))
    }

    fn work(&mut self, journal: &mut Journal, mut encoder: LogEncoder) -> Result<(), End> {
        if self.rng.u8(..4) == 0 {
            self.machine
                .state()
                .trace_event(format_args!("switches to writing commits directly to sled"));
            journal.commit_to_sled(true)?;
        }
        for _ in 0..self.rng.usize(..self.commits_max) {
            let records = self.records(&encoder);
            let commit = encoder.write(&records);
            let first = commit.first;
            let count = commit.values.len();
            self.model.open = Some((commit.clone(), encoder.mark()));
            journal.append(commit)?;
            self.check_failure("a commit was acknowledged")?;
            self.model.acknowledge();
            let mut state = self.machine.state();
            state.trace_event(format_args!("acknowledges values {first}+{count}"));
            state.counts.commits += 1;
            drop(state);
            if self.rng.u8(..4) == 0 {
                self.machine.schedule();
                journal.check()?;
                self.check_failure("the write-ahead log's health check unexpectedly passed")?;
            }
        }
        Ok(())
    }

    fn check_failure(&self, what: &str) -> Result<(), End> {
        if self.machine.state().is_failure_reported {
            return Err(End::Violated(format!("{what} after a failed write or fsync")));
        }
        Ok(())
    }

    /// Generates random records for the next commit.
    fn records(&mut self, encoder: &LogEncoder) -> Vec<Record> {
        let bytes = match self.rng.u8(..100) {
            0 => self.rng.usize(60_000..140_000),
            1..15 => self.rng.usize(..3 * BLOCK_BYTES),
            // The record ends near the end of a block.
            15..30 => BLOCK_BYTES - self.rng.usize(100..300),
            _ => self.rng.usize(..300),
        };
        let mut body = vec![0; bytes];
        self.rng.fill(&mut body);
        let slot = Slot(self.model.slots);
        if let Some(file) = &self.machine.state().sled_bytes
            && self.corruption_rng.u8(..4) == 0
        {
            // The message ends in a frame with a different vote for its own slot.
            let other = encoder.clone().write(&vote(slot, Vec::new()));
            body.extend(file.imitate(other.first, &other.values[0]));
        }
        let mut records = vote(slot, body);
        if self.rng.f64() < self.trims {
            let below = Slot(self.rng.u64(..=slot.0));
            records.extend(AcceptorState::replay([Record::Promised(BALLOT)]).trim(below));
        }
        records
    }
}

/// The records of a vote for a message. They decide all earlier slots, so that their loss is safe.
fn vote(slot: Slot, body: Vec<u8>) -> Vec<Record> {
    let client = ClientId(1);
    let number = RequestNumber(1);
    let body = body.into();
    let request = Request { client, number, low_water: number, ttl_ms: 0, time_ms: 0, body };
    let commands = vec![Command::Request(request)];
    let run = Run { ballot: BALLOT, after: slot, first: slot, commands };
    vec![Record::Decided(slot), Record::Accepted(run)]
}

impl Model {
    /// The number of the first value that is not trimmed.
    fn first(&self) -> u64 {
        self.values.keys().next().copied().unwrap_or(0)
    }

    /// Adds the commit in progress to the required content of the log.
    fn acknowledge(&mut self) {
        let Some((EncodedCommit { first, values, trimmed }, mark)) = self.open.take() else {
            return;
        };
        self.values.extend((first..).zip(values));
        self.values = self.values.split_off(&trimmed.end);
        self.mark = mark;
        self.slots += 1;
        self.removed.clear();
    }

    /// Checks the values recovered at a start. A node relies on all recovered values, so a commit
    /// that was recovered once must never disappear.
    fn compare(&mut self, found: &[(u64, Vec<u8>)], mark: Mark) -> Result<(), Violation> {
        // A commit that a fault has interrupted may be absent. If it is there, it counts from now.
        self.open.take_if(|(_, after)| after.next != mark.next);
        self.acknowledge();
        if mark.next != self.mark.next {
            return Err(format!(
                "the recovered log ends at position {} instead of {}",
                mark.next, self.mark.next
            ));
        }
        let found: BTreeMap<_, _> = found.iter().map(|(number, value)| (number, value)).collect();
        match self.values.iter().find(|(number, value)| found.get(number) != Some(value)) {
            Some((number, _)) => {
                Err(format!("acknowledged log record {number} was lost or changed"))
            }
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_counts::count;

    /// Fails if two records share a block, if committer and checkpointer share a file descriptor,
    /// or if a commit ignores an error of the checkpointer.
    #[test]
    fn no_acknowledged_commit_is_lost() {
        let mut total = Counts::default();
        for seed in 0..count(40, 200) {
            total.join(&run(seed, None).unwrap_or_else(|why| panic!("seed {seed}: {why}")));
        }
        let Counts { steps, kills, power_cuts, torn_blocks, errors, salvages, .. } = total;
        let faults = [steps, kills, power_cuts, torn_blocks, errors, salvages];
        assert!(faults.iter().all(|it| *it > count(3, 30)), "{total:?}");
    }

    #[test]
    fn the_same_seed_gives_the_same_run() {
        let traced = |seed| {
            let mut trace = Vec::new();
            (run(seed, Some(&mut trace)), trace)
        };
        assert_eq!(traced(1), traced(1));
        assert_ne!(traced(1).1, traced(2).1);
        assert_eq!(traced(1).0, run(1, None));
    }

    #[test]
    fn an_unexpected_failure_names_the_simulated_file() {
        let error = Error::Io { path: "tail".into(), error: std::io::Error::other("I/O error") };
        assert_eq!(
            unexpected_failure(&error),
            "an operation failed although no fault was injected: I/O error on the simulated file \
             `tail`"
        );
    }

    #[test]
    fn a_trace_describes_the_outcome_of_each_operation() {
        let mut trace = Vec::new();
        for seed in 0..50 {
            run(seed, Some(&mut trace)).expect("no violation");
        }
        for outcome in [": ok", ": I/O error", ": interrupted by a crash"] {
            assert!(trace.iter().any(|line| line.ends_with(outcome)), "{outcome}");
        }
    }
}
