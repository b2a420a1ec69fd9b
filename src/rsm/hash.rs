//! The 64-bit hashes of the replicated state, which detect accidents and not attacks.
//!
//! A cluster begins with FNV-1a, and changes to the much faster XXH3 in a slot that the log
//! decides: the [`HashSwitch`]. Neither function ever changes, because the hashes are stored, and
//! members of different releases compare them.
//!
//! Invariant: the function follows from stored or decided data, and never from a node's program.
//!
//! | hash of | function named by |
//! |---|---|
//! | commands, replies and checkpoints | the switch in the executor's state |
//! | archive entries | the same switch; in a file, the header of the segment |
//! | an encoded snapshot | the first bytes of that snapshot |

use std::fmt;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{Xxh3, xxh3_64_with_seed};

use crate::paxos::Slot;

const BASIS: u64 = 0xcbf2_9ce4_8422_2325;
const PRIME: u64 = 0x0000_0100_0000_01b3;

/// A hash function.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HashFunction {
    Fnv,
    Xxh3,
}

/// The first slot that is hashed with XXH3, if a cluster has switched.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HashSwitch(Option<Slot>);

/// A chain of hashes, in which each input is seeded with the hash of all earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rolling {
    function: HashFunction,
    value: u64,
}

/// One input of a [`Rolling`] hash that arrives in pieces. Their sizes do not affect the result.
#[derive(Clone)]
pub(crate) enum Streaming {
    Fnv(Rolling),
    Xxh3(Box<Xxh3>),
}

impl HashSwitch {
    /// No switch: all slots use FNV-1a.
    pub(crate) const NONE: HashSwitch = HashSwitch(None);

    pub(crate) const fn at(slot: Slot) -> HashSwitch {
        HashSwitch(Some(slot))
    }

    pub(crate) fn has_happened(self) -> bool {
        self.0.is_some()
    }

    /// The function for the command and the archive entry of a slot.
    pub(crate) fn function(self, slot: Slot) -> HashFunction {
        match self.0 {
            Some(first) if first <= slot => HashFunction::Xxh3,
            Some(_) | None => HashFunction::Fnv,
        }
    }
}

impl Default for Rolling {
    /// The FNV-1a hash of no bytes.
    fn default() -> Rolling {
        Rolling::from_value(BASIS)
    }
}

impl Rolling {
    /// Continues from a stored hash, with FNV-1a.
    #[must_use]
    pub fn from_value(value: u64) -> Rolling {
        Rolling { function: HashFunction::Fnv, value }
    }

    /// Continues with this function.
    #[must_use]
    pub(crate) fn using(self, function: HashFunction) -> Rolling {
        Rolling { function, ..self }
    }

    /// Adds an input to the hash. With XXH3, two inputs differ from their concatenation, so bytes
    /// that may be split anywhere need a [`stream`](Rolling::stream).
    pub fn mix(&mut self, bytes: &[u8]) {
        match self.function {
            HashFunction::Fnv => {
                for byte in bytes {
                    self.value = (self.value ^ u64::from(*byte)).wrapping_mul(PRIME);
                }
            }
            HashFunction::Xxh3 => self.value = xxh3_64_with_seed(bytes, self.value),
        }
    }

    /// Like [`mix`](Rolling::mix), for an input that arrives in pieces.
    pub(crate) fn stream(self) -> Streaming {
        match self.function {
            HashFunction::Fnv => Streaming::Fnv(self),
            HashFunction::Xxh3 => Streaming::Xxh3(Box::new(Xxh3::with_seed(self.value))),
        }
    }

    /// The hash as a number.
    #[must_use]
    pub fn value(self) -> u64 {
        self.value
    }
}

impl Streaming {
    pub(crate) fn add(&mut self, piece: &[u8]) {
        match self {
            Streaming::Fnv(hash) => hash.mix(piece),
            Streaming::Xxh3(hasher) => hasher.update(piece),
        }
    }

    /// The hash after the pieces so far.
    pub(crate) fn hash(&self) -> Rolling {
        match self {
            Streaming::Fnv(hash) => *hash,
            Streaming::Xxh3(hasher) => {
                Rolling { function: HashFunction::Xxh3, value: hasher.digest() }
            }
        }
    }
}

impl fmt::Debug for Streaming {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Streaming").field(&self.hash()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mixed(mut hash: Rolling, bytes: &[u8]) -> Rolling {
        hash.mix(bytes);
        hash
    }

    /// Checks the hash against the published test vectors of FNV-1a.
    #[test]
    fn it_is_fnv_1a() {
        let hash = |bytes: &[u8]| mixed(Rolling::default(), bytes).value();
        assert_eq!(hash(b""), 0xcbf2_9ce4_8422_2325);
        assert_eq!(hash(b"a"), 0xaf63_dc4c_8601_ec8c);
        assert_eq!(hash(b"foobar"), 0x8594_4171_f739_67e8);
        assert_eq!(mixed(Rolling::from_value(hash(b"foo")), b"bar").value(), hash(b"foobar"));
    }

    /// Fails if the function is not XXH3, or if it forgets the earlier inputs.
    #[test]
    fn xxh3_is_seeded_with_the_earlier_hash() {
        let hash = |seed| mixed(Rolling::from_value(seed).using(HashFunction::Xxh3), b"").value();
        assert_eq!(hash(0), 0x2d06_8005_38d3_94c2);
        assert_ne!(hash(1), hash(0));
    }

    /// Fails if the hash of a stream depends on the sizes of its pieces.
    #[test]
    fn a_stream_equals_one_input() {
        let bytes: Vec<u8> = (0..3000).map(|at: u32| (at % 251) as u8).collect();
        for function in [HashFunction::Fnv, HashFunction::Xxh3] {
            let start = Rolling::from_value(7).using(function);
            for (length, piece) in [(0, 1), (9, 2), (240, 7), (241, 240), (3000, 1), (3000, 999)] {
                let mut stream = start.stream();
                bytes[..length].chunks(piece).for_each(|piece| stream.add(piece));
                assert_eq!(stream.hash(), mixed(start, &bytes[..length]), "{length} by {piece}");
            }
        }
    }
}
