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
//! A clean stop moves all values to sled and removes the signpost.

use std::collections::{BTreeMap, VecDeque};
use std::mem;
use std::ops::Range;
use std::sync::Arc;

use super::checkpointer::Checkpointer;
use super::device::{Device, Sled};
use super::error::Error;
use super::group;
use super::log_codec::EncodedCommit;
use super::sled_log::SEGMENT_BYTES;
use super::tail::{self, Fill, Position, Preallocation, Tail, ValueLocation};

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

/// A fill, and the number of its first value. A signpost stores this for the oldest fill.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct FillStart {
    first: u64,
    fill: Fill,
}

/// The content of a log as read at startup, before any write.
pub(super) struct LoadedLog<V> {
    /// All values with their numbers, in ascending order.
    pub(super) values: Vec<(u64, V)>,
    device: Box<dyn Device>,
    fingerprint: u32,
    /// The positions of the values in the tail, by sequence number.
    in_tail: BTreeMap<u64, ValueLocation>,
    fills: VecDeque<FillStart>,
    /// The end of the tail; `None` if sled has no signpost.
    last: Option<Position>,
    /// The keys after the signpost in sled, left by an interrupted step.
    ignored: Vec<u64>,
    /// Whether the tail ends in an incomplete record.
    pub(super) has_torn_record: bool,
    /// The offsets of the tail's unreadable blocks; `None` if the tail was not read.
    unreadable: Option<Vec<usize>>,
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
    /// The fills in the tail, oldest first. Empty if sled has the whole log.
    fills: VecDeque<FillStart>,
    /// The signpost that sled has once the current step is on disk.
    signpost: Option<FillStart>,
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
        has_torn_record: false,
        unreadable: None,
    };
    // A crash within a step may leave two signposts. The lower one is valid until the step ends.
    let signpost = found.values.iter().enumerate().find_map(|(at, (number, value))| {
        let fill = group::fill_of_signpost(value.as_ref(), *number, fingerprint)?;
        Some((at, FillStart { first: *number, fill }))
    });
    let Some((at, signpost)) = signpost else {
        // sled holds the whole log, so any records in the tail file are obsolete.
        return Ok(found);
    };
    // The keys above it are a part of that step, with gaps. The tail still has their values.
    found.ignored = found.values.drain(at..).skip(1).map(|(number, _)| number).collect();
    found.fills.push_back(signpost);
    let tail = tail::read(found.device.as_ref(), signpost.fill)?;
    // Writing continues after the last complete record, and overwrites a torn one.
    found.last = Some(tail.end);
    found.has_torn_record = tail.has_torn_record;
    found.unreadable = Some(tail.unreadable);
    let mut newest = BTreeMap::new();
    for record in tail.records {
        if found.fills.back().is_none_or(|start| start.fill != record.fill) {
            found.fills.push_back(FillStart { first: record.first, fill: record.fill });
        }
        newest.extend((record.first..).zip(record.values));
    }
    for (number, (place, value)) in newest {
        found.in_tail.insert(number, place);
        found.values.push((number, value.into()));
    }
    Ok(found)
}

impl<V: AsRef<[u8]>> LoadedLog<V> {
    /// Whether the files still hold the damaged values of this gap, and do not merely lack them.
    pub(super) fn has_bad_bytes_in(&self, gap: &Range<u64>) -> bool {
        // A damaged record stays in the tail until its fill is moved to sled.
        let is_in_tail = self.fills.front().is_some_and(|oldest| oldest.first < gap.end);
        let mut values = self.values.iter().filter(|(number, _)| gap.contains(number));
        is_in_tail
            || values
                .any(|(number, it)| group::verify(it.as_ref(), *number, self.fingerprint).is_err())
    }
}

impl<V> LoadedLog<V> {
    /// Checks that a crash explains the `torn` values of an incomplete commit.
    pub(super) fn check_torn(&self, torn: &Range<u64>) -> Result<(), Error> {
        // Only a crash with `--commit sled` tears a commit, and then there is no signpost. A record
        // of the tail holds a whole commit under one checksum.
        if !torn.is_empty() && self.last.is_some() {
            let what = "found an incomplete commit in the write-ahead log";
            return Err(Error::damaged(self.device.tail_path(), what));
        }
        Ok(())
    }

    /// Opens the log for writing. Deletes the `torn` values of an incomplete commit, and the values
    /// that an interrupted trim has `left` behind.
    pub(super) fn open(
        self,
        sled: Box<dyn Sled>,
        torn: Range<u64>,
        left: Range<u64>,
    ) -> Result<Journal, Error> {
        let LoadedLog {
            device, fingerprint, mut in_tail, fills, last, ignored, unreadable, ..
        } = self;
        let path = device.tail_path();
        let sled = Arc::<dyn Sled>::from(sled);
        let worker = device.start_worker(Arc::clone(&sled));
        let mut sled = Checkpointer::new(sled, worker.map_err(|error| Error::io(path, error))?);
        let signpost = fills.front().copied();
        // The ignored keys would become valid when the signpost moves. The highest key goes first:
        // another crash then leaves a shorter torn commit, and no gap, which counts as damage.
        let removed = torn.chain(ignored).rev().map(|number| (number, None));
        // The signpost stays even if its number is trimmed: without it the whole tail is lost.
        let trimmed = left.start..signpost.map_or(left.end, |it| it.first.min(left.end));
        sled.begin(Step { values: removed.collect(), trimmed, preallocation: None })?;
        sled.wait()?;
        let tail = Tail::open(device.as_ref(), last)?;
        // A tail with commits is not searched again: a block that fails only now may hold one.
        let unreadable = unreadable.map_or_else(|| device.find_unreadable_blocks(), Ok);
        tail.erase(&unreadable.map_err(|error| Error::io(path, error))?)?;
        let mut journal = Journal {
            tail,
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
        // Nothing is acknowledged after a failed write or sync, even one of the other thread.
        self.check()
    }

    /// Returns the error of the checkpointer, if it has failed. Never blocks. An error is fatal.
    pub(super) fn check(&mut self) -> Result<(), Error> {
        self.sled.check()
    }

    /// Sets whether the following commits bypass the tail. An error is fatal.
    pub(super) fn commit_to_sled(&mut self, is_on: bool) -> Result<(), Error> {
        self.commits_to_sled = is_on;
        // The signpost must go first, because a restart ignores all keys above it.
        if is_on { self.drain_tail(Vec::new()) } else { Ok(()) }
    }

    fn append_to_sled(&mut self, commit: EncodedCommit) -> Result<(), Error> {
        self.trimmed.end = commit.trimmed.end;
        // The values ascend, so that a crash leaves an incomplete last commit, and never a gap.
        let values = (commit.first..).zip(commit.values.into_iter().map(Some)).collect();
        let step = Step { values, ..self.next_step(None, Vec::new())? };
        self.sled.run_here(&step)
    }

    fn append_to_tail(&mut self, commit: EncodedCommit) -> Result<(), Error> {
        let EncodedCommit { first, values, trimmed } = commit;
        if self.fills.is_empty() {
            self.next_fill(first)?;
            // A restart reads the tail only if sled has a signpost, so that must be on disk first.
            self.sled.wait()?;
        }
        let mut places = self.tail.append(first, &values)?;
        if places.is_none() {
            self.next_fill(first)?;
            places = self.tail.append(first, &values)?;
        }
        // The trim counts only from here on. A step of `next_fill` would otherwise delete values
        // before the trim's record is on disk, and after a crash they would be missing.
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
        // The pending step frees the next area. Until it is on disk, that area may hold the only
        // copy of acknowledged values.
        self.sled.wait()?;
        let fill = self.tail.next_fill();
        self.fills.push_back(FillStart { first, fill });
        self.free_next_area()
    }

    /// Starts the checkpointer step that frees the next area of the tail for reuse.
    fn free_next_area(&mut self) -> Result<(), Error> {
        if self.is_ring_too_short() {
            let from = self.tail.grow();
            // This changes the signpost, so the step below records the growth. A restart would
            // otherwise not read the new areas.
            for start in &mut self.fills {
                start.fill.long_from = Some(from);
            }
        }
        let Some(newest) = self.fills.back().map(|start| start.fill) else { return Ok(()) };
        // A restart need not read the fills whose values are all trimmed.
        while self.fills.get(1).is_some_and(|next| next.first <= self.trimmed.end) {
            self.fills.pop_front();
        }
        // The signpost passes the fill that is overwritten next, which moves its values to sled.
        while self.fills.front().is_some_and(|oldest| newest.next_overwrites(oldest.fill)) {
            self.fills.pop_front();
        }
        let preallocation = self.tail.next_preallocation();
        let step = self.next_step(self.fills.front().copied(), Vec::new())?;
        self.sled.begin(Step { preallocation, ..step })
    }

    /// Whether to enlarge the tail's ring, instead of moving many untrimmed values to sled.
    fn is_ring_too_short(&self) -> bool {
        let Some(growth) = self.tail.growth() else { return false };
        let Some(second) = self.fills.get(1) else { return false };
        let oldest = self.fills[0].fill;
        let newest = self.fills[self.fills.len() - 1].fill;
        let moved: usize = self.in_tail.range(..second.first).map(|(_, place)| place.len()).sum();
        // Growth only saves writes, so it must not take the last free space of the disk.
        newest.next_overwrites(oldest)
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

    /// Moves all values to sled for a clean stop.
    fn close(&mut self) -> Result<(), Error> {
        self.drain_tail(Vec::new())?;
        // That flush may hold the whole log. As the last one, its damage would pass for a torn end.
        self.sled.flush()
    }

    /// Builds the step that writes all tail values before `signpost`, and `newest`, to sled.
    fn next_step(
        &mut self,
        signpost: Option<FillStart>,
        newest: Vec<(u64, Vec<u8>)>,
    ) -> Result<Step, Error> {
        let first = self.trimmed.end;
        let before = mem::replace(&mut self.signpost, signpost);
        // sled has no values from the old signpost on, and a trim must not delete a signpost.
        let trimmed = self.trimmed.start..before.map_or(first, |it| it.first.min(first));
        self.trimmed = first..first;
        let mut values = BTreeMap::new();
        if before != signpost {
            let rest = signpost.map(|it| self.in_tail.split_off(&it.first));
            let moved = mem::replace(&mut self.in_tail, rest.unwrap_or_default());
            if let Some(before) = before {
                // The old signpost must go even if the value that would overwrite it is trimmed.
                values.insert(before.first, None);
            }
            for (number, place) in moved {
                values.insert(number, Some(self.tail.value(&place)?));
            }
            values.extend(newest.into_iter().map(|(number, value)| (number, Some(value))));
            if let Some(FillStart { first, fill }) = signpost {
                values.insert(first, Some(group::signpost(first, self.fingerprint, fill)));
            }
        }
        // In descending order, the old signpost is replaced last. After a crash before that write,
        // a restart ignores the whole step and reads the same values from the tail.
        Ok(Step { values: values.into_iter().rev().collect(), trimmed, preallocation: None })
    }
}

impl Drop for Journal {
    fn drop(&mut self) {
        // Either sled has the whole log, or the journal has failed and must write nothing more.
        if self.fills.is_empty() {
            return;
        }
        let path = self.device.tail_path().display();
        // Durability does not need the move: if it is skipped or fails, the tail keeps the values.
        if !self.has_room() {
            tracing::info!(
                target: LOG_TARGET,
                "{path}: skipping the shutdown checkpoint: not enough free space. No data is lost"
            );
        } else if let Err(error) = self.close() {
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
        let is_long = |case: &TestJournal| case.journal.fills[0].fill.long_from.is_some();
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
    fn corrupted_tail_value_is_not_copied_to_sled() {
        let mut case = TestJournal::new();
        case.commit(&[300], 0);
        let tail = OpenOptions::new().write(true).open(case.folder.path().join("store/tail"));
        tail.expect("opens").write_all_at(&[0], 100).expect("written");
        let error = case.journal.drain_tail(Vec::new()).expect_err("damaged");
        assert!(error.to_string().contains("checksum mismatch"), "{error}");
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
