//! Collections with an incrementally updated hash, so that hashing the state needs no scan.
//!
//! The hash is the wrapping sum of the hashes of all items. So it depends only on the content, and
//! decoding a snapshot computes the same value again.
//!
//! Version 4 hashes the items of a [`HashedMap`] with XXH3. The other functions here use FNV-1a in
//! every version, because their results are stored to identify names and requests.

use std::borrow::Borrow;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::RangeBounds;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::paxos::Slot;
use crate::rsm::{HashFunction, Rolling};
use crate::wire::codec;

pub(super) fn hash_using(function: HashFunction, bytes: &[u8]) -> u64 {
    let mut hash = Rolling::default().using(function);
    hash.mix(bytes);
    hash.value()
}

pub(super) fn hash_bytes(bytes: &[u8]) -> u64 {
    hash_using(HashFunction::Fnv, bytes)
}

pub(super) fn hash_of(value: &impl Serialize) -> u64 {
    hash_of_encoded(&codec::encode(value))
}

pub(super) fn hash_of_encoded(encoded: &[u8]) -> u64 {
    // Mix the bits, since differences between plain FNV hashes cancel too easily in a sum.
    let hash = hash_bytes(encoded);
    (hash ^ (hash >> 32)).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

/// A `BTreeMap` with an incremental hash of its content, and with the same encoding.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(transparent, bound(serialize = "K: Serialize, V: Serialize"))]
#[serde(bound(deserialize = "K: Ord + DeserializeOwned, V: DeserializeOwned, H: Default"))]
pub(super) struct HashedMap<K, V, H = Cell<u64>> {
    map: BTreeMap<K, Row<V, H>>,
    /// The result of the last call of `hash`, kept up to date. It is only a cache, so a map need
    /// not be told of an activation.
    #[serde(skip)]
    sum: RefCell<Option<Sum>>,
}

/// A [`HashedMap`] that hashes an item again when it is removed. It suits millions of tiny items,
/// whose hashes would take a large share of the memory.
pub(super) type CompactMap<K, V> = HashedMap<K, V, ()>;

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(transparent)]
struct Row<V, H> {
    value: V,
    /// This item's part of the map's [`Sum`], if the map has one. Keeping it saves hashing the item
    /// again when it is replaced or removed.
    #[serde(skip)]
    hash: H,
}

/// The place in which a row keeps its hash, if it has one.
pub(super) trait HashCache: Default {
    fn store(&self, hash: u64);
    fn load(&self) -> Option<u64>;
}

impl HashCache for Cell<u64> {
    fn store(&self, hash: u64) {
        self.set(hash);
    }

    fn load(&self) -> Option<u64> {
        Some(self.get())
    }
}

impl HashCache for () {
    fn store(&self, _hash: u64) {}

    fn load(&self) -> Option<u64> {
        None
    }
}

/// The sum of the hashes of all items under one function.
#[derive(Clone, Debug)]
struct Sum {
    function: HashFunction,
    total: u64,
    /// The encoding of the item that was hashed last. It saves an allocation for each item.
    encoded: Vec<u8>,
}

/// A form in which a map finds a key of type `K` without a copy, such as `str` for `String`.
pub(super) trait Lookup<K>: Ord + Serialize + ToOwned<Owned = K> {}

impl<K, Q: Ord + Serialize + ToOwned<Owned = K> + ?Sized> Lookup<K> for Q {}

impl Sum {
    fn add(&mut self, key: &(impl Serialize + ?Sized), row: &Row<impl Serialize, impl HashCache>) {
        let hash = self.hash_item(key, &row.value);
        row.hash.store(hash);
        self.total = self.total.wrapping_add(hash);
    }

    fn subtract(
        &mut self,
        key: &(impl Serialize + ?Sized),
        row: &Row<impl Serialize, impl HashCache>,
    ) {
        let hash = row.hash.load().unwrap_or_else(|| self.hash_item(key, &row.value));
        self.total = self.total.wrapping_sub(hash);
    }

    fn hash_item(&mut self, key: &(impl Serialize + ?Sized), value: &impl Serialize) -> u64 {
        self.encoded.clear();
        codec::encode_into(&mut self.encoded, &(key, value));
        match self.function {
            HashFunction::Fnv => hash_of_encoded(&self.encoded),
            HashFunction::Xxh3 => hash_using(HashFunction::Xxh3, &self.encoded),
        }
    }
}

impl<K: Clone + Ord + Serialize, V: Serialize, H: HashCache> HashedMap<K, V, H> {
    pub(super) fn insert(&mut self, key: K, value: V) {
        self.replace(&key, value);
    }

    /// Stores a value, and returns the previous one.
    pub(super) fn replace<Q: Lookup<K> + ?Sized>(&mut self, key: &Q, value: V) -> Option<V>
    where
        K: Borrow<Q>,
    {
        self.replace_with(key, |_| value)
    }

    /// Stores a value that depends on the previous one, and returns that one. An existing row is
    /// found once, and overwritten in place.
    pub(super) fn replace_with<Q: Lookup<K> + ?Sized>(
        &mut self,
        key: &Q,
        value: impl FnOnce(Option<&V>) -> V,
    ) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let stored = self.map.get_mut(key);
        let row = Row { value: value(stored.as_ref().map(|row| &row.value)), hash: H::default() };
        if let Some(sum) = self.sum.get_mut() {
            if let Some(previous) = &stored {
                sum.subtract(key, previous);
            }
            sum.add(key, &row);
        }
        let previous = match stored {
            Some(stored) => Some(std::mem::replace(stored, row)),
            None => self.map.insert(key.to_owned(), row),
        };
        previous.map(|row| row.value)
    }

    pub(super) fn remove(&mut self, key: &K) -> Option<V> {
        let row = self.map.remove(key)?;
        if let Some(sum) = self.sum.get_mut() {
            sum.subtract(key, &row);
        }
        Some(row.value)
    }

    /// Removes the items that fail a test.
    pub(super) fn retain(&mut self, mut test: impl FnMut(&K, &V) -> bool) {
        for (key, row) in self.map.extract_if(.., |key, row| !test(key, &row.value)) {
            if let Some(sum) = self.sum.get_mut() {
                sum.subtract(&key, &row);
            }
        }
    }

    /// Returns the hash of the content. Only the first call with a new function reads the items.
    pub(super) fn hash(&self, function: HashFunction) -> u64 {
        let mut cached = self.sum.borrow_mut();
        cached.take_if(|sum| sum.function != function);
        let sum = cached.get_or_insert_with(|| {
            let mut sum = Sum { function, total: 0, encoded: Vec::new() };
            self.map.iter().for_each(|(key, row)| sum.add(key, row));
            sum
        });
        sum.total
    }
}

/// The reads of a `BTreeMap`.
impl<K: Ord, V, H> HashedMap<K, V, H> {
    pub(super) fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        self.map.get(key).map(|row| &row.value)
    }

    pub(super) fn first_key_value(&self) -> Option<(&K, &V)> {
        self.map.first_key_value().map(|(key, row)| (key, &row.value))
    }

    pub(super) fn contains_key(&self, key: &K) -> bool {
        self.map.contains_key(key)
    }

    pub(super) fn range<Q: Ord + ?Sized, R: RangeBounds<Q>>(
        &self,
        range: R,
    ) -> impl DoubleEndedIterator<Item = (&K, &V)> + use<'_, K, V, H, Q, R>
    where
        K: Borrow<Q>,
    {
        self.map.range(range).map(|(key, row)| (key, &row.value))
    }

    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = (&K, &V)> {
        self.map.iter().map(|(key, row)| (key, &row.value))
    }

    pub(super) fn keys(&self) -> impl DoubleEndedIterator<Item = &K> {
        self.map.keys()
    }

    pub(super) fn values(&self) -> impl DoubleEndedIterator<Item = &V> {
        self.map.values().map(|row| &row.value)
    }

    pub(super) fn len(&self) -> usize {
        self.map.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.map.is_empty()
    }
}

impl<K, V, H> Default for HashedMap<K, V, H> {
    fn default() -> Self {
        HashedMap { map: BTreeMap::new(), sum: RefCell::default() }
    }
}

pub(super) type SlotSet = CompactMap<Slot, ()>;

#[cfg(test)]
mod tests {
    use serde::Serializer;

    use super::*;

    /// Fails if the sum keeps the hash of a removed item, or that of the previous function.
    #[test]
    fn the_hash_of_a_map_depends_only_on_content_and_function() {
        check_random_changes::<Cell<u64>>();
        check_random_changes::<()>();
    }

    fn check_random_changes<H: HashCache>() {
        let mut rng = fastrand::Rng::with_seed(0);
        let mut map = HashedMap::<u8, Vec<u8>, H>::default();
        for step in 0..400 {
            let key = rng.u8(..6);
            match rng.u8(..5) {
                0 => drop(map.remove(&key)),
                1 => map.retain(|other, _| *other != key),
                _ => map.insert(key, vec![rng.u8(..); rng.usize(..2000)]),
            }
            let function = if step < 200 { HashFunction::Fnv } else { HashFunction::Xxh3 };
            let plain: BTreeMap<_, _> = map.iter().collect();
            assert_eq!(codec::encode(&map), codec::encode(&plain), "step {step}");
            let fresh: HashedMap<u8, Vec<u8>> = codec::decode(&codec::encode(&map)).expect("a map");
            assert_eq!(map.hash(function), fresh.hash(function), "step {step}");
        }
    }

    /// A value that counts how often it is encoded.
    struct Counted<'a>(&'a Cell<u32>);

    impl Serialize for Counted<'_> {
        fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            self.0.set(self.0.get() + 1);
            serializer.serialize_u8(0)
        }
    }

    #[test]
    fn an_item_is_not_hashed_again_for_its_removal() {
        let count = Cell::new(0);
        let mut map: HashedMap<_, _> = HashedMap::default();
        map.insert(1, Counted(&count));
        assert_ne!(map.hash(HashFunction::Xxh3), 0);
        count.set(0);
        map.remove(&1);
        assert_eq!((map.hash(HashFunction::Xxh3), count.get()), (0, 0));
    }
}
