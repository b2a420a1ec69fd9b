//! Collections with an incrementally updated hash, so that hashing the state needs no scan.
//!
//! The hash is the wrapping sum of the hashes of all items. So it depends only on the content, and
//! decoding a snapshot computes the same value again.
//!
//! Version 4 hashes the items of a [`HashedMap`] with XXH3. The other functions here use FNV-1a in
//! every version, because their results are stored to identify names and requests.

use std::borrow::Borrow;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Deref;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::paxos::Slot;
use crate::rsm::{HashFunction, Rolling};
use crate::wire::codec;

/// The encoded size from which an item's hash is kept for its removal. A shorter item is hashed
/// about as fast as its hash is looked up, and a table can have a million of them.
const LARGE_ITEM_BYTES: usize = 1 << 10;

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

/// A `BTreeMap` with an incremental hash of its content. Reads go through `Deref`.
#[derive(Clone, Debug)]
pub(super) struct HashedMap<K, V> {
    map: BTreeMap<K, V>,
    /// The result of the last call of `hash`, kept up to date. It is only a cache, so a map need
    /// not be told of an activation.
    sum: RefCell<Option<Sum<K>>>,
}

/// The sum of the hashes of all items under one function.
#[derive(Clone, Debug)]
struct Sum<K> {
    function: HashFunction,
    total: u64,
    /// The hashes of the large items.
    large: BTreeMap<K, u64>,
    /// The encoding of the item that was hashed last. It saves an allocation for each item.
    encoded: Vec<u8>,
}

/// A form in which a map finds a key of type `K` without a copy, such as `str` for `String`.
pub(super) trait Lookup<K>: Ord + Serialize + ToOwned<Owned = K> {}

impl<K, Q: Ord + Serialize + ToOwned<Owned = K> + ?Sized> Lookup<K> for Q {}

impl<K: Ord> Sum<K> {
    fn add<Q: Lookup<K> + ?Sized>(&mut self, key: &Q, value: &impl Serialize) {
        let hash = self.hash_item(&(key, value));
        self.total = self.total.wrapping_add(hash);
        if self.encoded.len() >= LARGE_ITEM_BYTES {
            self.large.insert(key.to_owned(), hash);
        }
    }

    fn subtract<Q: Lookup<K> + ?Sized>(&mut self, key: &Q, value: &impl Serialize)
    where
        K: Borrow<Q>,
    {
        let kept = self.large.remove(key);
        let hash = kept.unwrap_or_else(|| self.hash_item(&(key, value)));
        self.total = self.total.wrapping_sub(hash);
    }

    fn hash_item(&mut self, item: &impl Serialize) -> u64 {
        self.encoded.clear();
        codec::encode_into(&mut self.encoded, item);
        let encoded = &self.encoded;
        match self.function {
            HashFunction::Fnv => hash_of_encoded(encoded),
            HashFunction::Xxh3 => hash_using(HashFunction::Xxh3, encoded),
        }
    }
}

impl<K: Clone + Ord + Serialize, V: Serialize> HashedMap<K, V> {
    pub(super) fn insert(&mut self, key: K, value: V) {
        self.replace(&key, value);
    }

    /// Stores a value, and returns the previous one. An existing row is overwritten in place.
    pub(super) fn replace<Q: Lookup<K> + ?Sized>(&mut self, key: &Q, value: V) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let row = self.map.get_mut(key);
        if let Some(sum) = self.sum.get_mut() {
            if let Some(previous) = row.as_deref() {
                sum.subtract(key, previous);
            }
            sum.add(key, &value);
        }
        match row {
            Some(row) => Some(std::mem::replace(row, value)),
            None => self.map.insert(key.to_owned(), value),
        }
    }

    pub(super) fn remove(&mut self, key: &K) -> Option<V> {
        let value = self.map.remove(key)?;
        if let Some(sum) = self.sum.get_mut() {
            sum.subtract(key, &value);
        }
        Some(value)
    }

    /// Removes the items that fail a test.
    pub(super) fn retain(&mut self, mut test: impl FnMut(&K, &V) -> bool) {
        for (key, value) in self.map.extract_if(.., |key, value| !test(key, value)) {
            if let Some(sum) = self.sum.get_mut() {
                sum.subtract(&key, &value);
            }
        }
    }

    /// Returns the hash of the content. Only the first call with a new function reads the items.
    pub(super) fn hash(&self, function: HashFunction) -> u64 {
        let mut cached = self.sum.borrow_mut();
        cached.take_if(|sum| sum.function != function);
        let sum = cached.get_or_insert_with(|| {
            let mut sum = Sum { function, total: 0, large: BTreeMap::new(), encoded: Vec::new() };
            self.map.iter().for_each(|(key, value)| sum.add(key, value));
            sum
        });
        sum.total
    }
}

impl<K, V> Default for HashedMap<K, V> {
    fn default() -> Self {
        HashedMap { map: BTreeMap::new(), sum: RefCell::default() }
    }
}

impl<K, V> Deref for HashedMap<K, V> {
    type Target = BTreeMap<K, V>;

    fn deref(&self) -> &BTreeMap<K, V> {
        &self.map
    }
}

impl<K: Serialize, V: Serialize> Serialize for HashedMap<K, V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.map.serialize(serializer)
    }
}

impl<'de, K, V> Deserialize<'de> for HashedMap<K, V>
where
    K: Ord + DeserializeOwned,
    V: DeserializeOwned,
{
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(HashedMap { map: BTreeMap::deserialize(deserializer)?, sum: RefCell::default() })
    }
}

pub(super) type SlotSet = HashedMap<Slot, ()>;

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    /// Fails if the sum keeps the hash of a removed item, or that of the previous function.
    #[test]
    fn the_hash_of_a_map_depends_only_on_content_and_function() {
        let mut rng = fastrand::Rng::with_seed(0);
        let mut map = HashedMap::<u8, Vec<u8>>::default();
        for step in 0..400 {
            let key = rng.u8(..6);
            match rng.u8(..5) {
                0 => drop(map.remove(&key)),
                1 => map.retain(|other, _| *other != key),
                _ => map.insert(key, vec![rng.u8(..); rng.usize(..2 * LARGE_ITEM_BYTES)]),
            }
            let function = if step < 200 { HashFunction::Fnv } else { HashFunction::Xxh3 };
            let fresh = HashedMap { map: map.map.clone(), sum: RefCell::default() };
            assert_eq!(map.hash(function), fresh.hash(function), "step {step}");
        }
    }

    /// A large value that counts how often it is encoded.
    struct Counted<'a>(&'a Cell<u32>);

    impl Serialize for Counted<'_> {
        fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            self.0.set(self.0.get() + 1);
            serializer.serialize_bytes(&[0; LARGE_ITEM_BYTES])
        }
    }

    #[test]
    fn a_large_item_is_not_hashed_again_for_its_removal() {
        let count = Cell::new(0);
        let mut map = HashedMap::default();
        map.insert(1, Counted(&count));
        assert_ne!(map.hash(HashFunction::Xxh3), 0);
        count.set(0);
        map.remove(&1);
        assert_eq!((map.hash(HashFunction::Xxh3), count.get()), (0, 0));
    }
}
