//! Tolerates damage in the middle of a log, if the intact commits prove that the loss is safe.
//!
//! Each commit contains a [`Summary`] of all earlier commits. The summary has the highest slot and
//! the highest accepted ballot, and counts the commitments (promises and votes) and the
//! irreplaceable records. The summaries before and after a damaged commit therefore bound its
//! content. The loss of a commit is safe under two conditions:
//!
//! - The commit held no irreplaceable record: a peer's incarnation, a recovery response, a trim, a
//!   member list, or the store's status.
//! - The intact part shows that every slot in the lost commit is decided. The node then fetches
//!   these decided values from others (Alagappan et al., *Protocol-Aware Recovery*).
//!
//! The promise is restored from the high-water file, which is synced before any promise is sent.
//! Any other loss may include a vote that counted, so the store refuses to open.
//!
//! A value whose checksum does not match is never used.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::log_codec::{Fault, Group, Mark};
use crate::paxos::{AcceptorState, Ballot, Record, Slot};

/// A summary of all earlier commits. Each commit contains one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Summary {
    /// The slot after the highest slot that the commits mention.
    end: Slot,
    /// The number of irreplaceable records, which no peer can supply again.
    irreplaceable: u32,
    commitments: u64,
    /// The highest ballot in which a run was accepted.
    accepted_in: Option<Ballot>,
}

/// A range of missing or damaged values, followed by intact commits.
#[derive(Clone, Debug)]
pub(super) struct Gap {
    pub(super) values: Range<u64>,
    /// The first fault that was found in the range.
    pub(super) fault: Fault,
    /// The number of intact groups before the gap.
    pub(super) at: usize,
}

impl Summary {
    /// Returns this summary, extended by the records of one more commit.
    pub(super) fn then(mut self, records: &[Record]) -> Summary {
        records.iter().for_each(|record| self.add_record(record));
        self
    }

    /// The slot after the highest slot that the commits mention.
    pub(super) fn end(self) -> Slot {
        self.end
    }

    /// Returns the record that stands for a gap right before the commit with this summary.
    pub(super) fn as_lost(self) -> Record {
        let Summary { end, accepted_in, commitments, irreplaceable: _ } = self;
        Record::Lost { below: end, promised: None, accepted_in, pledges: commitments }
    }

    fn add_record(&mut self, record: &Record) {
        match record {
            Record::Promised(_) => self.commitments += 1,
            Record::Accepted(run) => {
                self.commitments += 1;
                self.end = self.end.max(run.end());
                self.accepted_in = self.accepted_in.max(Some(run.ballot));
            }
            Record::Learned { first, commands } => {
                self.end = self.end.max(first.plus(commands.len() as u64));
            }
            Record::Incarnation { .. } | Record::Members { .. } => self.irreplaceable += 1,
            Record::Trimmed { chain, .. } => {
                self.irreplaceable += 1;
                self.accepted_in = self.accepted_in.max(chain.map(|chain| chain.ballot));
            }
            Record::Standing { pledges, .. } => {
                self.irreplaceable += 1;
                self.commitments = *pledges;
            }
            Record::Testified { .. } => {
                self.irreplaceable += 1;
                self.commitments += 1;
            }
            Record::Imported { chain, accepted, .. } => {
                self.irreplaceable += 1;
                self.commitments += 1;
                let end = accepted.last().map(|pvalue| pvalue.slot.next());
                self.end = self.end.max(end.unwrap_or_default());
                self.accepted_in = self.accepted_in.max(chain.map(|chain| chain.ballot));
            }
            // These records may be lost: a lower decided mark is safe, and peers report again.
            Record::Decided(_)
            | Record::Heard { .. }
            | Record::Moved { .. }
            | Record::Lost { .. } => (),
        }
    }
}

/// Replaces each gap with a `Record::Lost`, and appends the promise from the high-water file.
///
/// # Errors
///
/// Fails if the lost values may include an irreplaceable record or an undecided vote.
pub(super) fn fill_gaps(groups: &mut Vec<Group>, gaps: &[Gap], written: Mark) -> Result<(), Fault> {
    let mut end = Slot(0);
    // The last gap comes first, so that an insertion does not shift the index of another gap.
    for gap in gaps.iter().rev() {
        let after = groups.get(gap.at).expect("whole groups lie behind a gap").before;
        let before = match gap.at.checked_sub(1) {
            Some(at) => groups[at].after(),
            None if gap.values.start == 0 => Summary::default(),
            // The commits before the gap are trimmed, so there is no summary to compare with.
            None => {
                return Err(
                    gap.fatal("cannot repair it because the preceding records were compacted")
                );
            }
        };
        // No peer can supply such a record again.
        if before.irreplaceable != after.irreplaceable {
            return Err(gap.fatal("the lost data cannot be repaired automatically"));
        }
        // The ballot of a lost vote must survive, or a candidate would prefer the values of a lower
        // ballot. If the gap held no promise and no vote, the chain before it is still whole.
        let may_have_voted = before.commitments != after.commitments;
        let accepted_in = if may_have_voted { after.accepted_in } else { None };
        let lost = Record::Lost {
            below: after.end,
            promised: None,
            accepted_in,
            // With a lower count, peers would take this store for one that was rolled back.
            pledges: after.commitments,
        };
        end = end.max(after.end);
        groups.insert(gap.at, Group { number: gap.values.start, before, records: vec![lost] });
    }
    let Some(first) = gaps.first() else { return Ok(()) };
    void_doubtful_votes(groups);
    let Some(last) = groups.last() else { return Ok(()) };
    let number = last.number;
    let before = last.after();
    // A gap may have held the newest promise. The high-water file has each promise that was sent.
    let promised = Record::Lost {
        below: Slot(0),
        promised: written.promised,
        accepted_in: None,
        pledges: before.commitments,
    };
    groups.push(Group { number, before, records: vec![promised] });
    let state = AcceptorState::replay(groups.iter().flat_map(|group| group.records.clone()));
    let mark = state.mark();
    // Peers can supply decided slots. A vote above the decided mark may be part of a majority that
    // nobody knows of yet, and without it another value could be decided.
    if end > mark {
        return Err(
            first.fatal(&format!("the lost data may include votes for slots {mark}..{end}"))
        );
    }
    Ok(())
}

/// Repeats the `Record::Lost` of a gap after each later vote for one of its slots.
///
/// The gap may have raised the decided mark over such a slot. Releases before 0.7.0 recorded a vote
/// below the mark too, and only the mark kept its command from replacing the decided one.
pub(super) fn void_doubtful_votes(groups: &mut [Group]) {
    let mut below = Slot(0);
    for group in groups {
        below = below.max(group.lost_below());
        let mut summary = group.before;
        for record in std::mem::take(&mut group.records) {
            let is_doubtful = record.has_vote_below(below);
            summary.add_record(&record);
            group.records.push(record);
            if is_doubtful {
                let pledges = summary.commitments;
                let lost = Record::Lost { below, promised: None, accepted_in: None, pledges };
                group.records.push(lost);
            }
        }
    }
}

impl Gap {
    fn fatal(&self, why: &str) -> Fault {
        match &self.fault {
            Fault::Damaged(what) => Fault::Damaged(format!("{what}; {why}")),
            Fault::Newer(version) => Fault::Newer(*version),
        }
    }
}
