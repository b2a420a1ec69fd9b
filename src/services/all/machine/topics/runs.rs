//! The finished runs of all tracks (see `index`).
//!
//! Each write to one of many registers finishes a run, so the table is often full. The event loop
//! encodes and merges all of it at once, which is several times faster with a list for each track
//! than with one tree.
//!
//! Invariant: the encoding and the FNV-1a hash are those of a `HashedMap<(id, end), start>`.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::ser::SerializeSeq;
use serde::{Deserialize, Serialize, Serializer};

use super::super::hashed::hash_of_encoded;
use crate::paxos::Slot;

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(from = "Vec<Row>")]
pub(super) struct Runs {
    /// The runs of each track that has any, ascending.
    tracks: BTreeMap<Slot, Vec<Range<Slot>>>,
    count: usize,
    hash: u64,
}

/// The id of a track, the slot after a run, and the first slot of that run.
type Row = [u64; 3];

fn row(id: Slot, run: &Range<Slot>) -> Row {
    [id.0, run.end.0, run.start.0]
}

fn hash(id: Slot, run: &Range<Slot>) -> u64 {
    hash_of_encoded(row(id, run).map(u64::to_le_bytes).as_flattened())
}

impl Runs {
    pub(super) fn of(&self, id: Slot) -> &[Range<Slot>] {
        self.tracks.get(&id).map_or(&[], Vec::as_slice)
    }

    pub(super) fn count(&self) -> usize {
        self.count
    }

    pub(super) fn hash(&self) -> u64 {
        self.hash
    }

    /// Adds a run that ends after all others of its track.
    pub(super) fn push(&mut self, id: Slot, run: Range<Slot>) {
        self.count += 1;
        self.hash = self.hash.wrapping_add(hash(id, &run));
        self.tracks.entry(id).or_default().push(run);
    }

    /// Removes the runs of a track that end at or before a slot.
    pub(super) fn remove(&mut self, id: Slot, end: Slot) {
        let Some(runs) = self.tracks.get_mut(&id) else { return };
        for run in runs.drain(..runs.partition_point(|run| run.end <= end)) {
            self.count -= 1;
            self.hash = self.hash.wrapping_sub(hash(id, &run));
        }
        runs.shrink_to(2 * runs.len());
        if runs.is_empty() {
            self.tracks.remove(&id);
        }
    }

    /// Merges runs until at most `total` are left. All tracks get the same limit, and a track above
    /// it loses its narrowest gaps.
    pub(super) fn merge(&mut self, total: usize) {
        let lengths: Vec<usize> = self.tracks.values().map(Vec::len).collect();
        let mut limit = total;
        while limit > 1 && lengths.iter().map(|it| limit.min(*it)).sum::<usize>() > total {
            limit -= limit.div_ceil(8);
        }
        for (&id, runs) in self.tracks.iter_mut().filter(|(_, runs)| runs.len() > limit) {
            let gap = |at: usize| (runs[at].start.since(runs[at - 1].end), at);
            let mut gaps: Vec<_> = (1..runs.len()).map(gap).collect();
            let excess = runs.len() - limit;
            let (_, &mut widest, _) = gaps.select_nth_unstable(excess - 1);
            let mut merged: Vec<Range<Slot>> = Vec::with_capacity(limit);
            for (at, run) in runs.iter().enumerate() {
                match merged.last_mut() {
                    Some(last) if gap(at) <= widest => {
                        let apart = hash(id, last).wrapping_add(hash(id, run));
                        last.end = run.end;
                        self.hash = self.hash.wrapping_sub(apart).wrapping_add(hash(id, last));
                    }
                    _ => merged.push(run.clone()),
                }
            }
            self.count -= excess;
            *runs = merged;
        }
    }
}

impl Serialize for Runs {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut rows = serializer.serialize_seq(Some(self.count))?;
        for (id, runs) in &self.tracks {
            runs.iter().try_for_each(|run| rows.serialize_element(&row(*id, run)))?;
        }
        rows.end()
    }
}

impl From<Vec<Row>> for Runs {
    fn from(rows: Vec<Row>) -> Runs {
        let mut runs = Runs::default();
        for [id, end, start] in rows {
            runs.push(Slot(id), Slot(start)..Slot(end));
        }
        runs
    }
}

#[cfg(test)]
mod tests {
    use super::super::super::hashed::HashedMap;
    use super::*;
    use crate::rsm::HashFunction;
    use crate::wire::codec;

    type Released = HashedMap<(Slot, Slot), Slot>;

    /// The merge of the releases 0.4.0 to 0.6.0.
    fn merge_released(map: &mut Released, total: usize) {
        let mut tracks: BTreeMap<Slot, Vec<Range<Slot>>> = BTreeMap::new();
        for ((id, end), start) in map.iter() {
            tracks.entry(*id).or_default().push(*start..*end);
        }
        let mut limit = total;
        while limit > 1 && tracks.values().map(|it| it.len().min(limit)).sum::<usize>() > total {
            limit -= limit.div_ceil(8);
        }
        for (id, runs) in tracks.into_iter().filter(|(_, runs)| runs.len() > limit) {
            let mut gaps: Vec<usize> = (1..runs.len()).collect();
            gaps.sort_by_key(|at| runs[*at].start.0 - runs[at - 1].end.0);
            gaps.truncate(runs.len() - limit);
            gaps.sort_unstable();
            for at in gaps {
                let start = map.remove(&(id, runs[at - 1].end)).expect("a run");
                map.insert((id, runs[at].end), start);
            }
        }
    }

    /// Fails if a member would diverge from one of an earlier release, such as by merging another
    /// one of two equal gaps.
    #[test]
    fn the_table_equals_that_of_earlier_releases() {
        let mut rng = fastrand::Rng::with_seed(1);
        let mut runs = Runs::default();
        let mut released = Released::default();
        for step in 1..3000 {
            let id = Slot(rng.u64(..5));
            match rng.u8(..60) {
                0 => {
                    let total = rng.usize(1..60);
                    runs.merge(total);
                    merge_released(&mut released, total);
                }
                1 | 2 => {
                    let end = Slot((2 * step + 2_u64).saturating_sub(rng.u64(..60)));
                    runs.remove(id, end);
                    released.retain(|key, _| key.0 != id || key.1 > end);
                }
                3 => runs = codec::decode(&codec::encode(&released)).expect("a table"),
                _ => {
                    let run = Slot(2 * step)..Slot(2 * step + rng.u64(1..=2));
                    released.insert((id, run.end), run.start);
                    runs.push(id, run);
                }
            }
            assert_eq!(codec::encode(&runs), codec::encode(&released), "step {step}");
            assert_eq!(runs.hash(), released.hash(HashFunction::Fnv), "step {step}");
        }
    }
}
