//! The log on disk, in two parts: sled for older commits, and the tail file for the newest commits.
//!
//! A commit is acknowledged once it is synced in the tail, a ring of areas. A *fill* is one use of
//! an area. Shortly before an area is reused, a thread moves its fill to sled, in one [`Step`].
//! Most values are trimmed by then, and are not moved. Reuse waits until that step is on disk.
//!
//! A *signpost* is a value in sled that points to the oldest fill in the tail. The signpost's key
//! is the number of the tail's first value. All higher keys in sled are ignored. A step writes the
//! next signpost, and then the values in descending order. The last write overwrites the current
//! signpost, which makes the whole step valid. sled preserves the order of writes, so a step can be
//! interrupted anywhere.
//!
//! With `--commit sled`, the journal bypasses the tail. Each commit is then one step, with
//! ascending values and no signpost. The commit is acknowledged when the step is on disk.
//!
//! Release 0.1.0 reports a signpost as a value of a later version, and refuses the store. A clean
//! stop moves all values to sled and removes the signpost, so release 0.1.0 can open the store.

use std::collections::{BTreeMap, VecDeque};
use std::mem;
use std::ops::Range;

use super::checkpointer::Checkpointer;
use super::device::{Device, Sled};
use super::error::Error;
use super::group;
use super::log_codec::EncodedCommit;
use super::sled_log::SEGMENT_BYTES;
use super::tail::{self, Fill, Preallocation, Tail, ValueLocation};

const LOG_TARGET: &str = "indelible::wal::journal";

/// One batch of work for the checkpointer thread: changes to sled, and a preallocation.
#[derive(Debug, Default)]
pub(super) struct Step {
    /// The keys in write order, each with its new value, or `None` to remove the key.
    pub(super) values: Vec<(u64, Option<Vec<u8>>)>,
    /// The values that a trim removes.
    pub(super) trimmed: Range<u64>,
    /// The next area of the tail, if it must be zeroed before its first use.
    pub(super) preallocation: Option<Preallocation>,
}

impl Step {
    /// Returns the changes in a crash-safe order: first `values`, then the trimmed keys.
    pub(super) fn changes(&self) -> impl Iterator<Item = (u64, Option<&[u8]>)> {
        let values = self.values.iter().map(|(number, value)| (*number, value.as_deref()));
        values.chain(self.trimmed.clone().map(|number| (number, None)))
    }
}

/// The content of a log as read at startup, before any write.
pub(super) struct LoadedLog<V> {
    /// All values with their numbers, in ascending order.
    pub(super) values: Vec<(u64, V)>,
    device: Box<dyn Device>,
    fingerprint: u32,
    /// The positions of the values in the tail, by sequence number.
    in_tail: BTreeMap<u64, ValueLocation>,
    fills: VecDeque<(u64, Fill)>,
    /// The last fill, and the number of bytes used in its area.
    last: Option<(Fill, usize)>,
    /// The keys after the signpost in sled, left by an interrupted step.
    ignored: Vec<u64>,
}

/// The log, opened for writing.
#[derive(Debug)]
pub(super) struct Journal {
    device: Box<dyn Device>,
    fingerprint: u32,
    tail: Tail,
    sled: Checkpointer,
    /// Whether commits bypass the tail.
    commits_to_sled: bool,
    /// The positions of the untrimmed values in the tail, by sequence number.
    in_tail: BTreeMap<u64, ValueLocation>,
    /// The fills in the tail, each with its first value's number. Empty if sled has the whole log.
    fills: VecDeque<(u64, Fill)>,
    /// The current signpost in sled: the number of the tail's first value, and its fill.
    signpost: Option<(u64, Fill)>,
    /// The keys that are trimmed from the log, but not yet deleted from sled.
    trimmed: Range<u64>,
}

/// Reads a log: the `values` in sled, and the tail.
pub(super) fn read<V: AsRef<[u8]> + From<Vec<u8>>>(
    device: Box<dyn Device>,
    values: Vec<(u64, V)>,
    fingerprint: u32,
) -> Result<LoadedLog<V>, Error> {
    let mut found = LoadedLog {
        values,
        device,
        fingerprint,
        in_tail: BTreeMap::new(),
        fills: VecDeque::new(),
        last: None,
        ignored: Vec::new(),
    };
    let signpost = found.values.iter().enumerate().find_map(|(at, (number, value))| {
        group::fill_of_signpost(value.as_ref(), *number, fingerprint)
            .map(|fill| (at, *number, fill))
    });
    let Some((at, first, fill)) = signpost else { return Ok(found) };
    found.ignored = found.values.drain(at..).skip(1).map(|(number, _)| number).collect();
    found.fills.push_back((first, fill));
    found.last = Some((fill, 0));
    let mut newest = BTreeMap::new();
    for record in tail::read(found.device.as_ref(), fill)? {
        if found.fills.back().is_none_or(|(_, fill)| *fill != record.fill) {
            found.fills.push_back((record.first, record.fill));
        }
        found.last = Some((record.fill, record.end));
        newest.extend((record.first..).zip(record.values));
    }
    for (number, (place, value)) in newest {
        found.in_tail.insert(number, place);
        found.values.push((number, value.into()));
    }
    Ok(found)
}

impl<V> LoadedLog<V> {
    /// Opens the log for writing. Deletes the `torn` values of an incomplete commit, and the values
    /// that an interrupted trim has `left` behind.
    pub(super) fn open(
        self,
        sled: Box<dyn Sled>,
        torn: Range<u64>,
        left: Range<u64>,
    ) -> Result<Journal, Error> {
        let LoadedLog { device, fingerprint, mut in_tail, fills, last, ignored, .. } = self;
        let path = device.tail_path();
        if !torn.is_empty() && last.is_some() {
            return Err(Error::damaged(path, "a complete record holds an incomplete commit"));
        }
        let mut sled =
            Checkpointer::new(device.start_worker(sled).map_err(|error| Error::io(path, error))?);
        let signpost = fills.front().copied();
        let removed = torn.chain(ignored).rev().map(|number| (number, None));
        let trimmed = left.start..signpost.map_or(left.end, |(number, _)| number.min(left.end));
        sled.begin(Step { values: removed.collect(), trimmed, preallocation: None })?;
        sled.wait()?;
        let mut journal = Journal {
            tail: Tail::open(device.as_ref(), last)?,
            device,
            fingerprint,
            sled,
            commits_to_sled: false,
            in_tail: in_tail.split_off(&left.end),
            fills,
            signpost,
            trimmed: left.end..left.end,
        };
        // A crash may have interrupted the step that frees the next area, so repeat that step.
        journal.free_next_area()?;
        Ok(journal)
    }
}

impl Journal {
    /// Writes a commit and waits until it is on disk. After an error, the journal must not be used.
    pub(super) fn append(&mut self, commit: EncodedCommit) -> Result<(), Error> {
        if self.commits_to_sled {
            self.append_to_sled(commit)?;
        } else {
            self.append_to_tail(commit)?;
        }
        self.check()
    }

    /// Returns the error of the checkpointer, if it has failed. Never blocks. An error is fatal.
    pub(super) fn check(&mut self) -> Result<(), Error> {
        self.sled.check()
    }

    /// Sets whether the following commits bypass the tail. An error is fatal.
    pub(super) fn commit_to_sled(&mut self, is_on: bool) -> Result<(), Error> {
        self.commits_to_sled = is_on;
        if is_on { self.drain_tail(Vec::new()) } else { Ok(()) }
    }

    fn append_to_sled(&mut self, commit: EncodedCommit) -> Result<(), Error> {
        self.trimmed.end = commit.trimmed.end;
        let values = (commit.first..).zip(commit.values.into_iter().map(Some)).collect();
        let step = Step { values, ..self.next_step(None, Vec::new())? };
        self.sled.begin(step)?;
        self.sled.wait()
    }

    fn append_to_tail(&mut self, commit: EncodedCommit) -> Result<(), Error> {
        let EncodedCommit { first, values, trimmed } = commit;
        if self.fills.is_empty() {
            self.next_fill(first)?;
            // The signpost must be on disk before the tail holds anything.
            self.sled.wait()?;
        }
        let mut places = self.tail.append(first, &values)?;
        if places.is_none() {
            self.next_fill(first)?;
            places = self.tail.append(first, &values)?;
        }
        self.trimmed.end = trimmed.end;
        if !trimmed.is_empty() {
            self.in_tail = self.in_tail.split_off(&trimmed.end);
        }
        // A commit that is longer than an area goes directly to sled, with all commits before it.
        let Some(places) = places else { return self.drain_tail((first..).zip(values).collect()) };
        self.in_tail.extend((first..).zip(places));
        Ok(())
    }

    /// Prevents `drop` from moving the tail to sled. Called after an error of the store.
    pub(super) fn abandon(&mut self) {
        self.fills.clear();
    }

    /// Whether the disk has room to move all values to sled. sled writes each up to three times. A
    /// full disk during a write to sled ends the process.
    fn has_room(&self) -> bool {
        let bytes: usize = self.in_tail.values().map(ValueLocation::len).sum();
        self.device.free_bytes() > (3 * bytes + 2 * SEGMENT_BYTES) as u64
    }

    /// Advances the tail to its next area, whose first value will have the number `first`.
    fn next_fill(&mut self, first: u64) -> Result<(), Error> {
        // The pending step frees the next area, so it must finish first.
        self.sled.wait()?;
        let fill = self.tail.next_fill();
        self.fills.push_back((first, fill));
        self.free_next_area()
    }

    /// Starts the checkpointer step that frees the next area of the tail for reuse.
    fn free_next_area(&mut self) -> Result<(), Error> {
        if self.is_ring_too_short() {
            let from = self.tail.grow();
            self.fills.iter_mut().for_each(|(_, fill)| fill.long_from = Some(from));
        }
        let Some((_, newest)) = self.fills.back().copied() else { return Ok(()) };
        // A restart need not read the fills whose values are all trimmed.
        while self.fills.get(1).is_some_and(|(next, _)| *next <= self.trimmed.end) {
            self.fills.pop_front();
        }
        while self.fills.pop_front_if(|(_, older)| newest.next_overwrites(*older)).is_some() {}
        let preallocation = self.tail.next_preallocation();
        let step = self.next_step(self.fills.front().copied(), Vec::new())?;
        self.sled.begin(Step { preallocation, ..step })
    }

    /// Whether to enlarge the tail's ring, instead of moving many untrimmed values to sled.
    fn is_ring_too_short(&self) -> bool {
        let (Some(growth), Some((_, oldest)), Some((end, _)), Some((_, newest))) =
            (self.tail.growth(), self.fills.front(), self.fills.get(1), self.fills.back())
        else {
            return false;
        };
        let moved: usize = self.in_tail.range(..end).map(|(_, place)| place.len()).sum();
        newest.next_overwrites(*oldest)
            && moved > self.device.area_bytes() / 3
            && self.device.free_bytes() > 4 * growth as u64
    }

    /// Moves all values from the tail to sled, followed by the values in `newest`.
    fn drain_tail(&mut self, newest: Vec<(u64, Vec<u8>)>) -> Result<(), Error> {
        self.fills.clear();
        self.sled.wait()?;
        let step = self.next_step(None, newest)?;
        self.sled.begin(step)?;
        self.sled.wait()
    }

    /// Builds the step that writes all tail values before `signpost`, and `newest`, to sled.
    fn next_step(
        &mut self,
        signpost: Option<(u64, Fill)>,
        newest: Vec<(u64, Vec<u8>)>,
    ) -> Result<Step, Error> {
        let (first, before) = (self.trimmed.end, mem::replace(&mut self.signpost, signpost));
        let trimmed = self.trimmed.start..before.map_or(first, |(number, _)| number.min(first));
        self.trimmed = first..first;
        let mut values = BTreeMap::new();
        if before != signpost {
            let rest = signpost.map(|(number, _)| self.in_tail.split_off(&number));
            let moved = mem::replace(&mut self.in_tail, rest.unwrap_or_default());
            values.extend(before.map(|(number, _)| (number, None)));
            for (number, place) in moved {
                values.insert(number, Some(self.tail.value(&place)?));
            }
            values.extend(newest.into_iter().map(|(number, value)| (number, Some(value))));
            values.extend(signpost.map(|(number, fill)| {
                (number, Some(group::signpost(number, self.fingerprint, fill)))
            }));
        }
        Ok(Step { values: values.into_iter().rev().collect(), trimmed, preallocation: None })
    }
}

impl Drop for Journal {
    fn drop(&mut self) {
        if self.fills.is_empty() {
            return;
        }
        let path = self.device.tail_path().display();
        if !self.has_room() {
            tracing::info!(
                target: LOG_TARGET,
                "{path}: the disk is too full for a store that release 0.1.0 can open"
            );
        } else if let Err(error) = self.drain_tail(Vec::new()) {
            tracing::warn!(target: LOG_TARGET, "{error}");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, OpenOptions};
    use std::os::unix::fs::FileExt;
    use std::path::{Path, PathBuf};

    use super::super::device::{BLOCK_BYTES, OsDevice};
    use super::super::sled_log::SledLog;
    use super::super::tests::copy_folder;
    use super::*;
    use crate::test_counts::count;

    const FINGERPRINT: u32 = 7;

    fn read(path: &Path) -> (LoadedLog<sled::IVec>, Box<SledLog>) {
        let sled = SledLog::open(&path.join("log")).expect("opens");
        let values = sled.values().expect("read");
        let found = super::read(Box::new(OsDevice::new(path)), values, FINGERPRINT);
        (found.expect("read"), Box::new(sled))
    }

    /// A log and its expected content.
    struct TestJournal {
        folder: tempfile::TempDir,
        journal: Journal,
        written: Vec<(u64, Vec<u8>)>,
        /// The first value that is not trimmed.
        first: u64,
    }

    impl TestJournal {
        fn new() -> TestJournal {
            let folder = tempfile::tempdir().expect("a folder");
            let path = folder.path().join("store");
            fs::create_dir(&path).expect("made");
            let (found, sled) = read(&path);
            let journal = found.open(sled, 0..0, 0..0).expect("opens");
            TestJournal { folder, journal, written: Vec::new(), first: 0 }
        }

        /// Writes a commit with values of these lengths, which trims all values before `trimmed`.
        fn commit(&mut self, lengths: &[usize], trimmed: u64) {
            let first = self.written.len() as u64;
            let values: Vec<Vec<u8>> =
                (first..).zip(lengths).map(|(n, length)| vec![n as u8 | 128; *length]).collect();
            self.written.extend((first..).zip(values.clone()));
            let trimmed = self.first..trimmed.max(self.first);
            self.first = trimmed.end;
            self.journal.append(EncodedCommit { first, values, trimmed }).expect("written");
        }

        /// Copies the log as a kill would leave it.
        fn killed(&mut self) -> (tempfile::TempDir, PathBuf) {
            self.journal.sled.wait().expect("moved");
            copy(&self.folder.path().join("store"))
        }

        /// Checks the content of a copy, before and after it was opened for writing.
        fn check(&self, path: &Path, case: &str) {
            for _ in 0..2 {
                let (found, sled) = read(path);
                let held = found.values.iter().filter(|(number, _)| *number >= self.first);
                let held: Vec<_> = held.map(|(n, value)| (*n, value.as_ref().to_vec())).collect();
                assert!(held == self.written[self.first as usize..], "{case}: {} held", held.len());
                drop(self.open((found, sled)));
            }
        }

        fn open<V>(&self, (found, sled): (LoadedLog<V>, Box<SledLog>)) -> Journal {
            let lowest = found.values.first().map_or(0, |(number, _)| *number);
            found.open(sled, 0..0, lowest.min(self.first)..self.first).expect("opens")
        }
    }

    fn copy(path: &Path) -> (tempfile::TempDir, PathBuf) {
        let folder = tempfile::tempdir().expect("a folder");
        let copy = folder.path().join("store");
        copy_folder(path, &copy);
        (folder, copy)
    }

    /// This test fails if a step writes in ascending order, if it trims before its values are
    /// valid, or if values after a signpost are used.
    #[test]
    fn a_step_can_be_interrupted_anywhere() {
        let mut case = TestJournal::new();
        for round in 0..3 {
            for count in 0..4 {
                case.commit(&vec![900; 1 + count % 2], 0);
            }
            case.journal.next_fill(case.written.len() as u64).expect("begun");
            case.commit(&[500], case.written.len() as u64 - 5);
            let (_folder, path) = case.killed();
            case.journal.fills.pop_front();
            let signpost = case.journal.fills.front().copied();
            let step = case.journal.next_step(signpost, Vec::new()).expect("read");
            case.commit(&[500, 500], 0);
            let tail = case.folder.path().join("store/tail");
            fs::copy(tail, path.join("tail")).expect("copied");
            let count = step.changes().count();
            assert!(count > 4, "{step:?}");
            for done in 0..=count {
                let (_folder, path) = copy(&path);
                let sled = SledLog::open(&path.join("log")).expect("opens");
                sled.change(step.changes().take(done)).expect("changed");
                drop(sled);
                case.check(&path, &format!("round {round}: {done} of {count} changes"));
            }
            case.journal.sled.begin(step).expect("begun");
        }
    }

    /// This test fails if an area is used again too early, if records of earlier fills are used, or
    /// if a commit that is longer than an area is lost.
    #[test]
    fn all_acknowledged_commits_are_found_after_a_kill() {
        let mut rng = fastrand::Rng::with_seed(1);
        let mut case = TestJournal::new();
        for round in 0..count(9, 30) {
            for _ in 0..rng.usize(1..12) {
                let places = if rng.u8(..) < 8 { 9 } else { rng.usize(1..4) };
                let lengths: Vec<usize> = (0..places).map(|_| rng.usize(1..65_000)).collect();
                let trimmed = rng.u64(..=case.written.len() as u64) * u64::from(rng.u8(..) < 20);
                case.commit(&lengths, trimmed);
            }
            let (folder, path) = case.killed();
            let (_folder, copied) = copy(&path);
            case.check(&copied, &format!("round {round}"));
            if round % 3 == 0 {
                // Reopen the log in the state that the kill has left.
                case.journal = case.open(read(&path));
                case.folder = folder;
            }
        }
        let TestJournal { folder, journal, written, .. } = case;
        drop(journal);
        let sled = SledLog::open(&folder.path().join("store/log")).expect("opens");
        let last = sled.values().expect("read").last().map(|(number, _)| number + 1);
        assert_eq!(last, Some(written.len() as u64), "no signpost is left");
    }

    /// Fails if an interrupted step is not repeated first: its area would be overwritten.
    #[test]
    fn an_interrupted_step_is_repeated() {
        let mut case = TestJournal::new();
        for round in 0..count(20, 50) {
            let (folder, path) = case.killed();
            let newest = case.journal.fills.back().copied();
            case.commit(&[60_000, 60_000], 0);
            if newest.is_some() && case.journal.fills.back().copied() != newest {
                // The kill comes after the first commit of a fill, before sled has changed.
                let tail = case.folder.path().join("store/tail");
                fs::copy(tail, path.join("tail")).expect("copied");
                let (_folder, copied) = copy(&path);
                case.check(&copied, &format!("round {round}"));
                case.journal = case.open(read(&path));
                case.folder = folder;
            }
        }
        let (_folder, path) = case.killed();
        case.check(&path, "the end");
    }

    /// Fails if sparse commits enlarge the ring, or if long commits do not. Also fails if growth
    /// moves a fill to another area, or if values are overwritten before they are in sled.
    #[test]
    fn the_ring_grows_for_long_values() {
        let is_long = |case: &TestJournal| case.journal.fills[0].1.long_from.is_some();
        let mut case = TestJournal::new();
        (0..600).for_each(|_| case.commit(&[100], 0));
        assert!(!is_long(&case));
        // Each commit fills an area.
        for round in 0..56 {
            case.commit(&[60_000; 4], 0);
            if round < 18 && round % count(4, 1) == 0 || round == 55 {
                let (_folder, path) = case.killed();
                case.check(&path, &format!("round {round}"));
            }
        }
        assert!(is_long(&case));
    }

    /// Fails if a value that was corrupted in the tail is copied to sled.
    #[test]
    fn a_changed_tail_is_not_moved() {
        let mut case = TestJournal::new();
        case.commit(&[300], 0);
        let tail = OpenOptions::new().write(true).open(case.folder.path().join("store/tail"));
        tail.expect("opens").write_all_at(&[0], 100).expect("written");
        let error = case.journal.drain_tail(Vec::new()).expect_err("damaged");
        assert!(error.to_string().contains("it has changed since it was written"), "{error}");
    }

    /// Fails if a part of an incomplete record is used, or if that record hides earlier records.
    #[test]
    fn only_the_torn_commit_is_missing() {
        let mut case = TestJournal::new();
        let tail = case.folder.path().join("store/tail");
        let used = || {
            let content = fs::read(&tail).expect("read");
            content.iter().rposition(|byte| *byte != 0).expect("written") + 1
        };
        (0..3).for_each(|_| case.commit(&[300, 300], 0));
        let begin = used().next_multiple_of(BLOCK_BYTES);
        case.commit(&[300, 300], 0);
        let end = used();
        let (_folder, path) = case.killed();
        case.written.truncate(6);
        for from in (begin..end).step_by(60) {
            let (_folder, path) = copy(&path);
            let tail = OpenOptions::new().write(true).open(path.join("tail")).expect("opens");
            tail.write_all_at(&vec![0; end - from], from as u64).expect("written");
            case.check(&path, &format!("torn at {from}"));
        }
    }
}
