//! Replays sled's frames, to find out where the current value of each key is stored.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::format::{Content, Key, Leaf};

/// The page of the leftmost leaf of the log's tree. sled creates it first, and never frees it.
pub(in crate::storage::wal) const FIRST_LEAF: u64 = 2;

/// The byte range of a value in the file. The values are read later, because most are obsolete.
pub(super) type Location = Range<u64>;

/// The pages that a sequence of frames has written, by their ids.
#[derive(Debug, Default)]
pub(super) struct Pages(BTreeMap<u64, Page>);

#[derive(Clone, Debug, Default)]
struct Page {
    base: Base,
    /// The values of the base and the later changes, oldest first. `None` removes a key.
    changes: Vec<(Key, Option<Location>)>,
    /// Whether sled has changed a key in this page, which it does only to a page in a tree.
    was_changed: bool,
    is_merging: bool,
}

/// The latest replacement of a page.
#[derive(Clone, Copy, Debug, Default)]
enum Base {
    /// The replacement precedes these frames.
    #[default]
    Unknown,
    Leaf(Leaf),
    Other,
}

/// The leaves to which a left neighbor has pointed, each with its lowest key. The key tells apart
/// the leaves that have used the same page id.
#[derive(Debug, Default)]
pub(super) struct Neighbors(BTreeSet<(u64, Key)>);

impl Pages {
    /// Applies a frame that begins at `offset` in the file.
    pub(super) fn apply(&mut self, id: u64, content: Content, offset: u64) {
        let locate = |value: Range<usize>| offset + value.start as u64..offset + value.end as u64;
        let change = match content {
            Content::Leaf(leaf, values) => {
                let page = self.0.entry(id).or_default();
                page.base = Base::Leaf(leaf);
                page.is_merging = leaf.is_merging;
                page.changes.clear();
                page.changes.extend(values.into_iter().map(|(key, at)| (key, Some(locate(at)))));
                return;
            }
            Content::OtherPage => {
                self.0.insert(id, Page { base: Base::Other, ..Page::default() });
                return;
            }
            Content::Merge => {
                self.0.entry(id).or_default().is_merging = true;
                return;
            }
            Content::Cap | Content::Nothing => return,
            Content::Set(key, value) => (key, Some(locate(value))),
            Content::Remove(key) => (key, None),
        };
        let page = self.0.entry(id).or_default();
        page.changes.push(change);
        page.was_changed = true;
    }

    /// Applies the effect of frames that follow these.
    pub(super) fn extend(&mut self, later: &Pages) {
        for (id, later) in &later.0 {
            let page = self.0.entry(*id).or_default();
            match later.base {
                Base::Unknown => {
                    page.changes.extend_from_slice(&later.changes);
                    page.is_merging |= later.is_merging;
                }
                Base::Leaf(_) | Base::Other => page.clone_from(later),
            }
        }
    }

    /// Lists the log's values by walking its leaves, as sled does; `None` if a page is missing.
    pub(super) fn walk(&self) -> Option<Vec<(u64, Location)>> {
        let is_complete = |(id, page): (&u64, &Page), expected| {
            *id == expected && !matches!(page.base, Base::Unknown)
        };
        if !self.0.iter().zip(0..).all(|(page, expected)| is_complete(page, expected)) {
            return None;
        }
        let mut values = Vec::new();
        let mut id = FIRST_LEAF;
        for _ in 0..self.0.len() {
            let page = self.0.get(&id)?;
            let Base::Leaf(leaf) = page.base else { return None };
            // Up to release 0.10.0, the padding is in this tree, with a shorter key.
            values.extend(page.values().filter_map(|(key, at)| Some((leaf.number(key)?, at))));
            let Some(next) = leaf.next else { return Some(values) };
            id = next;
        }
        None
    }

    /// Lists the values of all pages, each with whether its page is known to be in a tree. A crash
    /// during a split or a merge leaves a page outside the tree, with values that become obsolete.
    pub(super) fn values(
        &self,
        neighbors: &Neighbors,
    ) -> impl Iterator<Item = (Key, Location, bool)> {
        self.0.iter().flat_map(move |(id, page)| {
            let has_neighbor =
                matches!(page.base, Base::Leaf(leaf) if neighbors.0.contains(&(*id, leaf.low)));
            let is_in_tree =
                (*id == FIRST_LEAF || page.was_changed || has_neighbor) && !page.is_merging;
            page.values().map(move |(key, at)| (key, at, is_in_tree))
        })
    }
}

impl Page {
    /// The current values, in the order of their keys.
    fn values(&self) -> impl Iterator<Item = (Key, Location)> {
        let mut latest = BTreeMap::new();
        latest.extend(self.changes.iter().cloned());
        latest.into_iter().filter_map(|(key, value)| Some((key, value?)))
    }
}

impl Neighbors {
    pub(super) fn add(&mut self, pages: &Pages) {
        for page in pages.0.values() {
            if let Base::Leaf(Leaf { next: Some(next), high, .. }) = page.base {
                self.0.insert((next, high));
            }
        }
    }
}
