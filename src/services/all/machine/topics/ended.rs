//! The table of topics that were deleted, or whose events retention has all cut.
//!
//! The table never refuses a row. Past [`ROWS_MAX`], it replaces [`MERGED_ROWS`] rows with similar
//! names by one for their common prefix, such as `order.1*`. Readers of such names then scan more
//! of the archive, and may be told of a loss that another topic has had. Other readers are not
//! affected, so a token that ends many topics harms only its own prefix.
//!
//! Invariant: each loss of an ended topic, and its last deletion, is covered by a row.

use std::ops::{Bound, Range};

use serde::{Deserialize, Serialize};

use super::super::hashed::HashedMap;
use crate::paxos::Slot;
use crate::rsm::HashFunction;
use crate::services::all::topics::{TOPICS_MAX, matches};

const ROWS_MAX: usize = 2 * TOPICS_MAX;

const MERGED_ROWS: usize = 1000;

/// The rows, by the name of a topic, or by a prefix with a final `*`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct EndedTopics(HashedMap<String, Ended>);

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Ended {
    /// The slot after the last event that retention has cut since the last deletion; 0 for none.
    pub(super) lost: Slot,
    /// The slots that hold the last deletion of each topic of the row.
    pub(super) deletions: Option<Range<Slot>>,
}

impl EndedTopics {
    /// Records that retention has cut all events of a topic. They lay below `end`.
    pub(super) fn record_cut(&mut self, topic: String, end: Slot) {
        let deletions = self.0.get(&topic).and_then(|row| row.deletions.clone());
        self.insert(topic, Ended { lost: end, deletions });
    }

    /// Records a deletion. It tells readers that all earlier events are gone, so it replaces the
    /// topic's earlier losses and deletions.
    pub(super) fn record_deletion(&mut self, topic: String, slot: Slot) {
        self.insert(topic, Ended { lost: Slot(0), deletions: Some(slot..slot.next()) });
    }

    /// Returns the rows that may concern a name, which may end in `*`.
    pub(super) fn select<'a>(&'a self, pattern: &str) -> Vec<&'a Ended> {
        let stem = pattern.trim_end_matches('*');
        let later = self.0.range::<str, _>((Bound::Included(stem), Bound::Unbounded));
        let within = later.take_while(|(name, _)| matches(pattern, name)).map(|(_, row)| row);
        let prefixes = (0..=stem.len()).filter_map(|length| stem.get(..length));
        let around = prefixes.filter_map(|prefix| self.0.get(&format!("{prefix}*")));
        within.chain(around).collect()
    }

    /// Returns the slot after the last cut event that an ended topic of this name may have had.
    pub(super) fn lost(&self, topic: &str) -> Slot {
        // The topic's own row is newer than all that was merged of this name.
        if let Some(row) = self.0.get(topic) {
            return row.lost;
        }
        self.select(topic).iter().map(|row| row.lost).max().unwrap_or_default()
    }

    /// Returns the slot after the last event or deletion of all rows that lies below `first`.
    pub(super) fn end_of_cut_changes(&self, first: Slot) -> Slot {
        let end_of = |row: &Ended| match &row.deletions {
            Some(slots) if slots.start < first => row.lost.max(slots.end.min(first)),
            _ => row.lost,
        };
        self.0.values().map(end_of).max().unwrap_or_default()
    }

    pub(super) fn hash(&self, function: HashFunction) -> u64 {
        self.0.hash(function)
    }

    fn insert(&mut self, topic: String, row: Ended) {
        self.0.insert(topic, row);
        if self.0.len() > ROWS_MAX {
            self.merge_rows();
        }
    }

    /// Merges the adjacent rows that have the longest common prefix.
    fn merge_rows(&mut self) {
        let names: Vec<&String> = self.0.keys().collect();
        let prefix_length = |names: &[&String]| {
            let pairs = names[0].bytes().zip(names[MERGED_ROWS - 1].bytes());
            pairs.take_while(|(first, last)| first == last).count()
        };
        let best = names.windows(MERGED_ROWS).max_by_key(|names| prefix_length(names));
        let best = best.expect("the table has more rows than are merged");
        let pattern = format!("{}*", &best[0][..prefix_length(best)]);
        let merged_names: Vec<String> = best.iter().copied().cloned().collect();
        // The prefix may have a row from an earlier merge.
        let rows = merged_names.iter().chain([&pattern]).filter_map(|name| self.0.remove(name));
        let merged = rows.fold(Ended::default(), Ended::union);
        self.0.insert(pattern, merged);
    }
}

impl Ended {
    fn union(self, other: Ended) -> Ended {
        let ranges = self.deletions.into_iter().chain(other.deletions);
        let deletions = ranges.reduce(|a, b| a.start.min(b.start)..a.end.max(b.end));
        Ended { lost: self.lost.max(other.lost), deletions }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if the table has no bound, if merging forgets a loss or a deletion, or if it makes
    /// the readers of other names pay.
    #[test]
    fn merged_rows_cover_their_topics_and_no_other_prefix() {
        let mut ended = EndedTopics::default();
        ended.record_cut("config.service.a".to_owned(), Slot(1));
        ended.record_cut("config.service.b".to_owned(), Slot(2));
        let slots = 10..10 + 2 * ROWS_MAX as u64;
        for slot in slots.clone() {
            match slot % 2 {
                0 => ended.record_cut(format!("log.{slot}"), Slot(slot)),
                _ => ended.record_deletion(format!("log.{slot}"), Slot(slot)),
            }
        }
        assert!(ended.0.len() <= ROWS_MAX);
        for slot in slots.step_by(7) {
            let covers = |row: &&Ended| match slot % 2 {
                0 => row.lost >= Slot(slot),
                _ => row.deletions.as_ref().is_some_and(|it| it.contains(&Slot(slot))),
            };
            assert!(ended.select(&format!("log.{slot}")).iter().any(covers), "{slot}");
        }
        let lost = ["config.service.a", "config.service.c", "config.*"].map(|it| ended.lost(it));
        assert_eq!(lost, [Slot(1), Slot(0), Slot(2)]);
    }

    /// Fails if a deleted topic keeps the loss of a merged row, so that each repeat is archived.
    #[test]
    fn a_deletion_overrides_a_merged_loss() {
        let mut ended = EndedTopics::default();
        ended.record_cut("log.*".to_owned(), Slot(5));
        ended.record_deletion("log.a".to_owned(), Slot(9));
        assert_eq!((ended.lost("log.a"), ended.lost("log.b")), (Slot(0), Slot(5)));
    }
}
