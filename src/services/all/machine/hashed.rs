//! Collections with an incrementally updated hash, so that hashing the state needs no scan.
//!
//! The hash is the wrapping sum of the hashes of all items. So it depends only on the content, and
//! decoding a snapshot computes the same value again.

use std::collections::BTreeMap;
use std::ops::Deref;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::paxos::Slot;
use crate::rsm::Rolling;
use crate::wire::codec;

pub(super) fn hash_bytes(bytes: &[u8]) -> u64 {
    let mut hash = Rolling::default();
    hash.mix(bytes);
    hash.value()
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
    hash: u64,
}

impl<K: Ord + Serialize, V: Serialize> HashedMap<K, V> {
    pub(super) fn insert(&mut self, key: K, value: V) {
        self.remove(&key);
        self.hash = self.hash.wrapping_add(hash_of(&(&key, &value)));
        self.map.insert(key, value);
    }

    pub(super) fn remove(&mut self, key: &K) -> Option<V> {
        let value = self.map.remove(key)?;
        self.hash = self.hash.wrapping_sub(hash_of(&(key, &value)));
        Some(value)
    }

    /// Removes the items that fail a test.
    pub(super) fn retain(&mut self, mut test: impl FnMut(&K, &V) -> bool) {
        for item in self.map.extract_if(.., |key, value| !test(key, value)) {
            self.hash = self.hash.wrapping_sub(hash_of(&item));
        }
    }

    pub(super) fn hash(&self) -> u64 {
        self.hash
    }
}

impl<K, V> Default for HashedMap<K, V> {
    fn default() -> Self {
        HashedMap { map: BTreeMap::new(), hash: 0 }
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
    K: Ord + Serialize + DeserializeOwned,
    V: Serialize + DeserializeOwned,
{
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let map = BTreeMap::<K, V>::deserialize(deserializer)?;
        let hash = map.iter().map(|item| hash_of(&item)).fold(0, u64::wrapping_add);
        Ok(HashedMap { map, hash })
    }
}

pub(super) type SlotSet = HashedMap<Slot, ()>;
