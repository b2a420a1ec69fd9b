//! Encodes commits as log values, and decodes and checks those values. Does no disk access.
//!
//! The values come from sled ([`Store`](super::Store)) or from the simulator. These rules apply:
//!
//! - The numbers of the values have no gap.
//! - Only the last commit may be incomplete. That commit was never acknowledged, and is removed.
//! - A log that ends below its high-water mark, or has lost a promise, is damaged.
//! - A log with damage in the middle is repaired if possible (`repair`).
//! - Values below the start of the log, as recorded by a trim, may be missing.
//!
//! Any other inconsistency counts as damage, and the node does not vote.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::group::{self, ValueError};
use super::repair::{self, Gap, Summary};
use crate::paxos::{AcceptorState, Ballot, Record, Slot};

/// The high-water mark: a lower bound on a log's content, stored outside it to detect losses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Mark {
    /// The number of the next value.
    pub(crate) next: u64,
    pub(crate) promised: Option<Ballot>,
}

impl Mark {
    /// Whether this mark must be written to the high-water file before any dependent message is
    /// sent. A new promise must be written, since a forgotten promise could lead to two different
    /// votes.
    pub(crate) fn is_due_after(&self, written: Mark) -> bool {
        self.promised > written.promised
    }
}

/// The encoder of commits, with the state that is needed to continue a log.
#[derive(Clone, Debug)]
pub(crate) struct LogEncoder {
    fingerprint: u32,
    /// The number of the first value that the log still holds.
    first: u64,
    mark: Mark,
    /// The summary of all earlier commits, which the next commit will contain.
    before: Summary,
    /// The commits in the log, oldest first.
    commits: VecDeque<HeldCommit>,
}

/// The facts about a commit that decide whether a trim drops it.
#[derive(Clone, Copy, Debug)]
struct HeldCommit {
    /// The number of its first value.
    number: u64,
    /// The slot after its highest slot.
    end: Slot,
}

/// An encoded commit: the values to append to the log, and the values to delete.
#[derive(Clone, Debug)]
pub(crate) struct EncodedCommit {
    pub(crate) first: u64,
    /// The new values, to be written in order.
    pub(crate) values: Vec<Vec<u8>>,
    /// The values that a trim removes: deleted in ascending order once the new values are on disk.
    pub(crate) trimmed: Range<u64>,
}

/// A log that was decoded and checked.
#[derive(Clone, Debug)]
pub(crate) struct DecodedLog {
    /// The records, each with the sequence number of the first value of its commit.
    pub(crate) records: Vec<(u64, Record)>,
    /// The encoder for appending further commits to this log.
    pub(crate) encoder: LogEncoder,
    /// The values of a commit that was never acknowledged, which must be removed.
    pub(crate) torn: Range<u64>,
    /// The values that an interrupted trim should have removed.
    pub(crate) left: Range<u64>,
    /// The damaged or missing values. Losing them is safe, since their slots are decided.
    pub(crate) lost: Vec<Range<u64>>,
}

#[derive(Clone, Debug)]
pub(super) struct Group {
    pub(super) number: u64,
    pub(super) before: Summary,
    pub(super) records: Vec<Record>,
}

impl Group {
    /// The summary of all commits up to and including this group, as stored in the next commit.
    pub(super) fn after(&self) -> Summary {
        self.before.then(&self.records)
    }

    /// The slot after the highest slot that this commit mentions.
    fn end(&self) -> Slot {
        Summary::default().then(&self.records).end()
    }

    /// The end of the lost slots if this group stands for a gap, and otherwise 0.
    pub(super) fn lost_below(&self) -> Slot {
        if let [Record::Lost { below, .. }] = self.records[..] { below } else { Slot(0) }
    }
}

/// The reason why a node must not vote from a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// Acknowledged data is missing or damaged. The text describes the damage.
    Damaged(String),
    /// A value was written by a newer format version; holds that version number.
    Newer(u8),
}

impl LogEncoder {
    pub(crate) fn fresh(fingerprint: u32) -> LogEncoder {
        LogEncoder {
            fingerprint,
            first: 0,
            mark: Mark::default(),
            before: Summary::default(),
            commits: VecDeque::new(),
        }
    }

    /// The mark of the log once all values returned by [`write`](LogEncoder::write) are on disk.
    pub(crate) fn mark(&self) -> Mark {
        self.mark
    }

    pub(crate) fn write(&mut self, records: &[Record]) -> EncodedCommit {
        let first = self.mark.next;
        let held = self.first;
        let end = Summary::default().then(records).end();
        self.commits.push_back(HeldCommit { number: first, end });
        let records = self.trim(records);
        let values = group::encode(self.before, &records, first, self.fingerprint);
        self.before = self.before.then(&records);
        self.mark.next += values.len() as u64;
        let promised = records.iter().filter_map(Record::promised).max();
        self.mark.promised = self.mark.promised.max(promised);
        EncodedCommit { first, values, trimmed: held..self.first }
    }

    /// Drops the oldest commits that mention only trimmed slots, and stores the new start of the
    /// log in the record of the trim. A commit is dropped only together with all earlier commits.
    /// The commit with the trim's record stays.
    fn trim<'r>(&mut self, records: &'r [Record]) -> Cow<'r, [Record]> {
        let Some(trimmed) = records.iter().filter_map(Record::trimmed_below).max() else {
            return Cow::Borrowed(records);
        };
        // Only a prefix goes, because a gap in the numbers counts as damage. The newest commit
        // stays, because the trim's record in it restates the promise of the dropped ones.
        while self.commits.len() > 1 && self.commits[0].end <= trimmed {
            self.commits.pop_front();
        }
        self.first = self.commits.front().map_or(self.mark.next, |commit| commit.number);
        let mut records = records.to_vec();
        for record in &mut records {
            if let Record::Trimmed { first_record, .. } = record {
                // By this number, a restart tells trimmed values from lost ones.
                *first_record = self.first;
            }
        }
        Cow::Owned(records)
    }
}

/// The number of the log's first value according to a trim record; 0 for any other record.
pub(super) fn first_after(record: &Record) -> u64 {
    if let Record::Trimmed { first_record, .. } = record { *first_record } else { 0 }
}

/// Reads and checks a log: its values, ascending by number, and its high-water mark.
pub(crate) fn read<V: AsRef<[u8]>>(
    values: &[(u64, V)],
    fingerprint: u32,
    written: Mark,
) -> Result<DecodedLog, Fault> {
    let lowest = values.first().map_or(0, |(number, _)| *number);
    // A crash may have stopped the deletions of a trim in the middle of a commit.
    let rest = group::skip_partial_group(values, fingerprint);
    let whole_from = rest.first().map_or(lowest, |(number, _)| *number);
    let Scan { mut groups, mut gaps, next } = scan(rest, whole_from, fingerprint)?;
    // The mark is written after the commit that it covers, so no crash leaves the log below it. An
    // end that looks torn is then the loss of acknowledged commits.
    if next < written.next {
        let what = format!(
            "acknowledged writes are missing because the log ends at position {next} instead of {}",
            written.next
        );
        return Err(Fault::Damaged(what));
    }
    // The values after the last complete commit are from a crash before its sync had ended.
    let torn = next..rest.last().map_or(next, |(number, _)| number + 1);
    let first = groups.iter().flat_map(|group| &group.records).map(first_after).max();
    let first = first.unwrap_or(0);
    // A trim deletes values only after its record is on disk. No crash explains any other missing
    // values at the start.
    if whole_from > first {
        return Err(Fault::Damaged(format!("log records {first}..{whole_from} are missing")));
    }
    // A crash after a trim's commit leaves values that the trim has dropped. They are not replayed,
    // and damage in them does not matter.
    let gone = groups.partition_point(|group| group.number < first);
    groups.drain(..gone);
    gaps.retain(|gap| gap.values.end > first);
    for gap in &mut gaps {
        gap.at = gap.at.saturating_sub(gone);
    }
    let before = groups.last().map_or_else(Summary::default, Group::after);
    repair::fill_gaps(&mut groups, &gaps, written)?;
    let held = |(at, group): (usize, &Group)| {
        // A gap stays until its slots are trimmed, or a restart would trust the votes that the
        // repair has voided. The commit before it stays too, because the repair needs its summary.
        let lost = groups[at..].iter().take(2).map(Group::lost_below);
        HeldCommit { number: group.number, end: lost.fold(group.end(), Slot::max) }
    };
    let commits = groups.iter().enumerate().map(held).collect();
    let numbered = |Group { number, records, .. }: Group| {
        records.into_iter().map(move |record| (number, record))
    };
    let records: Vec<(u64, Record)> = groups.into_iter().flat_map(numbered).collect();
    let promised = records.iter().filter_map(|(_, record)| record.promised()).max();
    // A candidate may rely on that promise. Without it, this node could vote in a lower ballot.
    if promised < written.promised {
        return Err(Fault::Damaged(
            "the log is missing a Paxos promise that this node has already sent".to_owned(),
        ));
    }
    let encoder = LogEncoder { fingerprint, first, mark: Mark { next, promised }, before, commits };
    let lost = gaps.into_iter().map(|gap| gap.values).collect();
    Ok(DecodedLog { records, encoder, torn, left: lowest..first, lost })
}

struct Scan {
    groups: Vec<Group>,
    gaps: Vec<Gap>,
    /// The number after the last complete group.
    next: u64,
}

fn scan<V: AsRef<[u8]>>(mut rest: &[(u64, V)], from: u64, fingerprint: u32) -> Result<Scan, Fault> {
    let mut scan = Scan { groups: Vec::new(), gaps: Vec::new(), next: from };
    loop {
        match read_group(rest, scan.next, fingerprint) {
            Ok(Some((group, length))) => {
                scan.groups.push(group);
                scan.next += length;
                rest = &rest[length as usize..];
            }
            Ok(None) => return Ok(scan),
            // A newer format is not damage, and a repair would discard intact commits.
            Err(fault @ Fault::Newer(_)) => return Err(fault),
            Err(fault) => {
                let Some(skipped) = next_whole(rest, scan.next, fingerprint) else {
                    // Only the summary in a later commit can show that the loss is safe.
                    return Err(fault);
                };
                rest = &rest[skipped..];
                let (next, _) = rest[0];
                let at = scan.groups.len();
                scan.gaps.push(Gap { values: scan.next..next, fault, at });
                scan.next = next;
            }
        }
    }
}

/// Finds the next complete group after a damaged one, as an index into `rest`.
fn next_whole<V: AsRef<[u8]>>(rest: &[(u64, V)], from: u64, fingerprint: u32) -> Option<usize> {
    (0..rest.len()).find(|at| {
        let (number, value) = &rest[*at];
        let begins =
            group::verify(value.as_ref(), *number, fingerprint).is_ok_and(|part| part.index == 0);
        let is_whole = || matches!(read_group(&rest[*at..], *number, fingerprint), Ok(Some(_)));
        *number > from && begins && is_whole()
    })
}

/// Decodes the complete groups among these values, each with the number after its last value.
pub(super) fn complete_groups<V: AsRef<[u8]>>(
    mut values: &[(u64, V)],
    fingerprint: u32,
) -> Vec<(Group, u64)> {
    let mut groups = Vec::new();
    while let Some((number, _)) = values.first() {
        let found = read_group(values, *number, fingerprint).ok().flatten();
        let length = found.as_ref().map_or(1, |(_, length)| *length);
        groups.extend(found.map(|(group, _)| (group, number + length)));
        values = &values[length as usize..];
    }
    groups
}

pub(crate) fn replay(records: &[(u64, Record)]) -> AcceptorState {
    AcceptorState::replay(records.iter().map(|(_, record)| record.clone()))
}

/// Reads the group that starts at value `next`, and returns it with its number of values. Returns
/// `None` at the end of the log, and for an incomplete last group that was never acknowledged.
pub(super) fn read_group<V: AsRef<[u8]>>(
    rest: &[(u64, V)],
    next: u64,
    fingerprint: u32,
) -> Result<Option<(Group, u64)>, Fault> {
    let mut encoded = Vec::new();
    let mut count = 1;
    let mut index = 0;
    while index < count {
        // A crash during a commit to sled leaves its first values. None of its records counts.
        let Some((number, value)) = rest.get(index as usize) else { return Ok(None) };
        let expected = next + u64::from(index);
        // A crash leaves a prefix of the values, so a gap before a later value is damage.
        if *number != expected {
            let what = format!("log record {expected} is missing (found record {number} instead)");
            return Err(Fault::Damaged(what));
        }
        match group::verify(value.as_ref(), expected, fingerprint) {
            Ok(part) if part.index == index => {
                count = part.count;
                encoded.extend_from_slice(part.body);
            }
            Ok(part) => {
                let what = format!(
                    "log record {expected} is out of order: expected part {index} of a commit, but \
                     found part {}",
                    part.index
                );
                return Err(Fault::Damaged(what));
            }
            // A power cut can tear only the last value, which then was never acknowledged. If it
            // was, the high-water mark shows the loss. A bad checksum elsewhere is damage.
            Err(ValueError::Checksum) if index as usize + 1 == rest.len() => return Ok(None),
            Err(invalid) => return Err(to_fault(expected, &invalid)),
        }
        index += 1;
    }
    match group::decode(&encoded) {
        Ok((before, records)) => {
            Ok(Some((Group { number: next, before, records }, u64::from(count))))
        }
        // All checksums match, so this is not a torn write, even at the end of the log.
        Err(error) => Err(Fault::Damaged(format!("cannot decode log record {next}: {error}"))),
    }
}

pub(super) fn to_fault(number: u64, invalid: &ValueError) -> Fault {
    let what = match invalid {
        ValueError::Version(found) => return Fault::Newer(*found),
        ValueError::Checksum => "has an invalid checksum".to_owned(),
        ValueError::Foreign => "belongs to a different store".to_owned(),
        ValueError::Misplaced(own) => format!("has the wrong sequence number ({own})"),
    };
    Fault::Damaged(format!("log record {number} {what}"))
}
