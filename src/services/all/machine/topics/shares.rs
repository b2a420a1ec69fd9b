//! The share that each name has of a table, so that one token cannot lock the others out.
//!
//! Anybody may fill a table up to its limit. A reserve above the limit is open only to the names
//! that stay within their share.

use std::borrow::Borrow;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::super::hashed::{HashedMap, Lookup, hash_bytes, hash_of};
use crate::rsm::HashFunction;
use crate::services::all::Name;

/// A name's share is a tenth of the limit.
const SHARE_DIVISOR: usize = 10;

/// The reserve is a fifth of the limit.
const RESERVE_DIVISOR: usize = 5;

/// The names that have added the rows of a table. Rows from version 2 count for no name.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(bound = "K: Ord + Serialize + DeserializeOwned")]
pub(super) struct Shares<K> {
    rows: HashedMap<K, Row>,
    /// The size of each name's rows, by the hash of the name. No size is 0.
    sizes: HashedMap<u64, usize>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Row {
    /// The hash of the folded name.
    name: u64,
    size: usize,
}

/// A request for more room in a table.
#[derive(Clone, Copy, Debug)]
pub(super) struct Growth {
    pub(super) used: usize,
    pub(super) added: usize,
    pub(super) limit: usize,
}

impl Growth {
    pub(super) fn is_within_limit(self) -> bool {
        self.used + self.added <= self.limit
    }
}

impl<K: Clone + Ord + Serialize> Shares<K> {
    pub(super) fn has_room(&self, name: &Name, growth: Growth) -> bool {
        if growth.is_within_limit() {
            return true;
        }
        let Growth { used, added, limit } = growth;
        let own = self.size_of(hash_bytes(&name.folded));
        own + added <= limit / SHARE_DIVISOR && used + added <= limit + limit / RESERVE_DIVISOR
    }

    /// Counts a row for a name, in place of any row with this key.
    pub(super) fn insert<Q: Lookup<K> + ?Sized>(&mut self, key: &Q, name: &Name, size: usize)
    where
        K: Borrow<Q>,
    {
        let row = Row { name: hash_bytes(&name.folded), size };
        // A name often overwrites its own value with one of the same size.
        if self.rows.get(key) == Some(&row) {
            return;
        }
        self.sizes.insert(row.name, self.size_of(row.name) + size);
        if let Some(replaced) = self.rows.replace(key, row) {
            self.release(replaced);
        }
    }

    pub(super) fn remove(&mut self, key: &K) {
        if let Some(row) = self.rows.remove(key) {
            self.release(row);
        }
    }

    fn release(&mut self, Row { name, size }: Row) {
        match self.size_of(name) - size {
            0 => _ = self.sizes.remove(&name),
            rest => self.sizes.insert(name, rest),
        }
    }

    pub(super) fn hash(&self, function: HashFunction) -> u64 {
        hash_of(&[self.rows.hash(function), self.sizes.hash(function)])
    }

    fn size_of(&self, name: u64) -> usize {
        self.sizes.get(&name).copied().unwrap_or(0)
    }
}

impl<K> Default for Shares<K> {
    fn default() -> Self {
        Shares { rows: HashedMap::default(), sizes: HashedMap::default() }
    }
}
