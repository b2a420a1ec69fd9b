//! Recovers the log's values from a damaged file of sled, and from the tail.
//!
//! | damage | outcome |
//! |---|---|
//! | a value of which sled's file or the tail has an intact copy | the copy is used |
//! | a trimmed value, or a signpost | nothing is lost |
//! | commits in the middle, whose slots are all decided | the node fetches the slots |
//! | commits in the middle, with an undecided vote | the store refuses to open |
//! | a record that no peer can supply, such as a trim | the store refuses to open |
//! | the last flush, above the high-water mark | it is removed as a torn write |
//! | the last flush, below that mark or unreadable | the store refuses to open |
//! | two different values with one number | both count as lost |
//! | a value of a different store or of a newer release | the store refuses to open |
//!
//! Each value has its own checksum, number and fingerprint, so an intact one is easy to recognize.
//! But the file also holds values that are no longer part of the log. A wrong vote is far worse
//! than a refusal, so a value counts only if it is *confirmed*, and is otherwise *doubtful*. A
//! doubtful value is left out. In the middle of the log, `repair` then decides whether its loss is
//! safe. At the end, a missing value would pass for a torn write, so the store refuses to open.
//!
//! **Excerpts.** The file is a history of changes, which damage divides into unbroken stretches.
//! Replaying one stretch yields an [`Excerpt`]: some of the values that sled held at the moment at
//! which the stretch ends. Nothing in an excerpt had been removed or replaced by then.
//!
//! **Numbers that were used twice.** The log drops a commit, and uses its numbers again, in three
//! cases:
//!
//! 1. A crash interrupted a commit of several values, so that only its first values are in sled.
//! 2. A crash interrupted the step that writes a commit which is too long for the tail.
//! 3. sled found a hole before the commit, and overwrote the rest of the file while it opened.
//!
//! The third case leaves no value behind. In the other two, the next start removes the values
//! before it writes anything else. So in any excerpt, only the highest commit can be one that was
//! dropped later, and every value below it is confirmed. The highest commit is confirmed if it is
//! complete and fits in the tail, or if the excerpt is current and no value is known beyond it.
//! This holds even if the value that replaced a dropped one is no longer visible, and for the
//! commit just before a gap. It holds for each value separately, so no long commit is spliced from
//! two attempts.
//!
//! Two checks guard against a history that this argument does not cover. Two different values with
//! one number are both doubtful. If a commit's summary does not follow from its predecessor, both
//! commits are doubtful. Matching summaries confirm nothing, because two attempts at a commit can
//! have the same.
//!
//! **Imitations.** A user's message can contain a value with the right fingerprint. Only values in
//! sled's own frames count, and a frame that may lie inside a damaged or half-overwritten value is
//! doubtful (`sled_file::scan`). A record of the tail has a random id, which no user knows.
//!
//! **Trimmed values** are confirmed like any other, and are then left out by the newest trim's
//! record. If that record is lost, `repair` refuses the log.
//!
//! **Signposts and old fills.** An intact record of the tail was synced before anything followed
//! it, so it is never dropped. The tail is therefore one more current excerpt, which includes its
//! old fills. A signpost only names a run of the tail, as the tail's first record does. So a lost
//! or outdated signpost, or a second one from an interrupted step, changes nothing.
//!
//! **An unreadable block** is retried, and then counts as damage, never as a torn end. In the last
//! flush, or where the tail's next record could be, it may hide a whole commit, so the store
//! refuses to open.
//!
//! **The end of the log.** A hole may hide whole commits, and no later summary reveals those at the
//! end. So the log must end in a current excerpt, beyond each doubtful value and signpost. As
//! always, it must also reach its high-water mark.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use bytes::Bytes;

use super::device::Device;
use super::error::Error;
use super::group::{self, ValueError};
use super::log_codec::{self, Fault};
use super::tail::{self, Fill};
use crate::storage::disk::blocks::Blocks;

/// Some of the values that sled or the tail held at one moment, with their numbers.
#[derive(Debug)]
pub(super) struct Excerpt {
    pub(super) age: Age,
    pub(super) values: Vec<(u64, Bytes)>,
    /// Values that may be imitations, or may have been obsolete at that moment.
    pub(super) doubtful: Vec<(u64, Bytes)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Age {
    /// Nothing has changed since.
    Current,
    Earlier,
}

/// The result of a salvage.
#[derive(Debug)]
pub(super) struct Salvaged {
    /// The confirmed values that are not trimmed, in ascending order.
    pub(super) values: Vec<(u64, Bytes)>,
    /// The position that the log may have reached, judging by the signposts and doubtful values.
    doubtful_end: u64,
    /// The number after the highest value in a current excerpt, or 0.
    current_end: u64,
    /// A reason to refuse the log that does not depend on the values.
    pub(super) fault: Option<Fault>,
}

impl Salvaged {
    /// Checks that no damage can hide a commit after `next`, where the confirmed commits end.
    pub(super) fn check_end(&self, next: u64) -> Result<(), Fault> {
        // An empty log ends in no excerpt, so nothing shows that it is complete.
        if next > 0 && self.doubtful_end <= next && next <= self.current_end {
            return Ok(());
        }
        Err(Fault::Damaged(format!(
            "the end of the log is corrupted, so votes from position {next} on may be lost"
        )))
    }
}

/// The evidence that the excerpts have given so far.
#[derive(Default)]
struct Evidence {
    /// The first value seen with each number.
    seen: BTreeMap<u64, Bytes>,
    confirmed: BTreeSet<u64>,
    /// The highest commit of a current excerpt, if a start could have dropped it.
    confirmed_if_last: Vec<u64>,
    /// The numbers of values that are doubtful even if an excerpt confirms them.
    disputed: BTreeSet<u64>,
    /// The runs of the tail that signposts name.
    runs: BTreeSet<u64>,
    /// The number and the run of each signpost that may be an imitation, whose run is not read.
    doubtful_signposts: Vec<(u64, u64)>,
    /// The highest number of a signpost, which the log had reached when that was written.
    signpost_end: u64,
    current_end: u64,
    fault: Option<Fault>,
    fingerprint: u32,
    area_bytes: usize,
}

/// Combines the excerpts of sled's file with the tail.
pub(super) fn salvage(
    excerpts: Vec<Excerpt>,
    device: &dyn Device,
    fingerprint: u32,
) -> Result<Salvaged, Error> {
    let area_bytes = device.area_bytes();
    let mut evidence = Evidence { fingerprint, area_bytes, ..Evidence::default() };
    excerpts.into_iter().for_each(|excerpt| evidence.add(excerpt));
    let content = match device.read_tail() {
        Ok(content) => content,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            // The file is durable before any signpost is written, so no crash explains this.
            if !evidence.runs.is_empty() {
                evidence.fault.get_or_insert(Fault::Damaged("the file `tail` is missing".into()));
            }
            Blocks::default()
        }
        Err(error) => return Err(Error::io(device.tail_path(), error)),
    };
    evidence.runs.extend(tail::newest_run(&content.bytes));
    // An unreadable block may also hide the newest run itself.
    let mut may_hide_record = tail::may_hide_record(&content, area_bytes, &[]);
    for run in evidence.runs.clone() {
        let records = tail::records(&content.bytes, area_bytes, Fill::first_of(run));
        may_hide_record |= tail::may_hide_record(&content, area_bytes, &records);
        let numbered = records.into_iter().flat_map(|record| (record.first..).zip(record.values));
        let values = numbered.map(|(number, (_, value))| (number, value.into())).collect();
        evidence.add(Excerpt { age: Age::Current, values, doubtful: Vec::new() });
    }
    if may_hide_record {
        evidence.fault.get_or_insert(Fault::Damaged(tail::UNREADABLE_END.into()));
    }
    Ok(evidence.conclude())
}

impl Evidence {
    fn add(&mut self, excerpt: Excerpt) {
        let fingerprint = self.fingerprint;
        for (number, value) in excerpt.doubtful {
            if let Some(fill) = group::fill_of_signpost(&value, number, fingerprint) {
                self.doubtful_signposts.push((number, fill.run));
            } else if group::verify(&value, number, fingerprint).is_ok() {
                self.see(number, value);
            }
        }
        let mut values = BTreeMap::new();
        let mut has_signpost = false;
        // The number at which the highest commit begins. A signpost begins one, too.
        let mut highest = 0;
        for (number, value) in excerpt.values {
            let part = match group::verify(&value, number, fingerprint) {
                Ok(part) => part,
                Err(ValueError::Checksum | ValueError::Misplaced(_)) => continue,
                // A rewrite would destroy the data of a newer release, or of a different store.
                Err(invalid @ (ValueError::Version(_) | ValueError::Foreign)) => {
                    self.fault.get_or_insert_with(|| log_codec::to_fault(number, &invalid));
                    continue;
                }
            };
            highest = highest.max(number.saturating_sub(part.index.into()));
            if let Some(fill) = group::fill_of_signpost(&value, number, fingerprint) {
                self.runs.insert(fill.run);
                self.signpost_end = self.signpost_end.max(number);
                has_signpost = true;
            } else {
                values.insert(number, value);
            }
        }
        let mut highest_commit = Vec::from_iter(values.split_off(&highest));
        let is_current = excerpt.age == Age::Current;
        if is_current && has_signpost {
            // The step was interrupted. The tail has this commit, unless it was never acknowledged.
            highest_commit.clear();
        }
        self.confirmed.extend(values.keys());
        let numbers = highest_commit.iter().map(|(number, _)| *number);
        if self.is_never_dropped(&highest_commit) {
            self.confirmed.extend(numbers);
        } else if is_current {
            self.confirmed_if_last.extend(numbers);
        }
        if is_current {
            let end = highest_commit.last().map_or(highest, |(number, _)| number + 1);
            self.current_end = self.current_end.max(end);
        }
        for (number, value) in values.into_iter().chain(highest_commit) {
            self.see(number, value);
        }
    }

    /// Whether these values are a complete commit that fits in the tail.
    fn is_never_dropped(&self, commit: &[(u64, Bytes)]) -> bool {
        let Some((first, _)) = commit.first() else { return false };
        let is_complete =
            matches!(log_codec::read_group(commit, *first, self.fingerprint), Ok(Some(_)));
        is_complete && tail::fits(commit.iter().map(|(_, value)| value.len()), self.area_bytes)
    }

    fn see(&mut self, number: u64, value: Bytes) {
        if *self.seen.entry(number).or_insert_with(|| value.clone()) != value {
            self.disputed.insert(number);
        }
    }

    fn conclude(mut self) -> Salvaged {
        // If the log went further, the file has lost its end, which may have removed this commit.
        if self.confirmed_if_last.last() == self.seen.keys().next_back() {
            self.confirmed.extend(&self.confirmed_if_last);
        }
        let is_confirmed =
            |number: &u64| self.confirmed.contains(number) && !self.disputed.contains(number);
        let (mut values, doubtful): (Vec<_>, Vec<_>) =
            self.seen.into_iter().partition(|(number, _)| is_confirmed(number));
        let mut doubtful = BTreeSet::from_iter(doubtful.into_iter().map(|(number, _)| number));
        let commits = log_codec::complete_groups(&values, self.fingerprint);
        for [(earlier, earlier_end), (later, later_end)] in commits.array_windows() {
            if *earlier_end == later.number && earlier.after() != later.before {
                doubtful.extend(earlier.number..*later_end);
            }
        }
        let groups = commits.iter().map(|(group, _)| group);
        let trusted = groups.filter(|group| !doubtful.contains(&group.number));
        let records = trusted.flat_map(|group| &group.records);
        let first = records.map(log_codec::first_after).max().unwrap_or(0);
        values.retain(|(number, _)| *number >= first && !doubtful.contains(number));
        let doubtful_end = doubtful.last().map_or(0, |number| number.saturating_add(1));
        // A run that was not read may hold the value with its signpost's number.
        let signposts = self.doubtful_signposts.iter().map(|(number, run)| {
            if self.runs.contains(run) { *number } else { number.saturating_add(1) }
        });
        Salvaged {
            values,
            doubtful_end: signposts.fold(doubtful_end.max(self.signpost_end), u64::max),
            current_end: self.current_end,
            fault: self.fault,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::testing::{ballot, command};
    use crate::paxos::{Record, Run, Slot};
    use crate::storage::wal::log_codec::LogEncoder;

    const FINGERPRINT: u32 = 7;

    /// Encodes a log with one commit for each list of commands, all of which vote from slot 0 on.
    fn log(commits: &[&[u64]]) -> Vec<(u64, Bytes)> {
        let mut encoder = LogEncoder::fresh(FINGERPRINT);
        let encode = |commands: &&[u64]| {
            let commands = commands.iter().map(|it| command(*it)).collect();
            let run = Run { ballot: ballot(1, 2), after: Slot(0), first: Slot(0), commands };
            let mut commit = encoder.write(&[Record::Accepted(run)]);
            (commit.first, commit.values.remove(0).into())
        };
        commits.iter().map(encode).collect()
    }

    /// Returns the numbers of the values that an earlier and a current excerpt confirm.
    fn confirmed(earlier: &[(u64, Bytes)], current: &[(u64, Bytes)]) -> Vec<u64> {
        let mut evidence =
            Evidence { fingerprint: FINGERPRINT, area_bytes: 4096, ..Evidence::default() };
        for (age, values) in [(Age::Earlier, earlier), (Age::Current, current)] {
            evidence.add(Excerpt { age, values: values.to_vec(), doubtful: Vec::new() });
        }
        evidence.conclude().values.iter().map(|(number, _)| *number).collect()
    }

    #[test]
    fn two_values_with_one_number_are_both_doubtful() {
        let current = log(&[&[1], &[2], &[3]]);
        assert_eq!(confirmed(&current[..2], &current[1..]), [0, 1, 2]);
        assert_eq!(confirmed(&log(&[&[1], &[9]]), &current[1..]), [0, 2]);
    }

    /// The first attempt was torn after one value, and damage hides its successor's first value.
    #[test]
    fn a_torn_commit_does_not_complete_its_successor() {
        let attempt = |first: u64| {
            let commands = (first..first + 2000).map(command).collect();
            let run = Run { ballot: ballot(1, 2), after: Slot(0), first: Slot(0), commands };
            let commit = LogEncoder::fresh(FINGERPRINT).write(&[Record::Accepted(run)]);
            Vec::from_iter((0..).zip(commit.values.into_iter().map(Bytes::from)))
        };
        let (torn, successor) = (attempt(0), attempt(1));
        let later = Vec::from_iter(1..successor.len() as u64);
        assert!(!later.is_empty(), "the commit has several values");
        assert_eq!(confirmed(&torn[..1], &successor[1..]), later);
    }

    /// Damage has zeroed the end of sled's file, including the removal of a torn commit.
    #[test]
    fn a_current_excerpt_confirms_no_torn_commit_that_others_follow() {
        let commands = (0..2000).map(command).collect();
        let run = Run { ballot: ballot(1, 2), after: Slot(0), first: Slot(0), commands };
        let mut torn = LogEncoder::fresh(FINGERPRINT).write(&[Record::Accepted(run)]);
        let torn = [(0, torn.values.remove(0).into())];
        assert_eq!(confirmed(&[], &torn), [0]);
        assert_eq!(confirmed(&log(&[&[1], &[2], &[3]])[2..], &torn), [2]);
    }

    #[test]
    fn commits_whose_summaries_disagree_are_both_doubtful() {
        let current = log(&[&[1], &[2], &[3], &[4]]);
        assert_eq!(confirmed(&log(&[&[1], &[8, 9]]), &current[2..]), [0, 3]);
    }
}
