//! The set of visited states, as 128-bit fingerprints in a flat table.
//!
//! Hundreds of millions of fingerprints must fit in memory, so the table holds nothing else: 16
//! bytes each, open addressing, at most 7/8 full. The probability that any two of n states share a
//! fingerprint is below n²/2^129: one in 10^22 for a hundred million. The hashed values are small
//! dense numbers that no attacker chooses, so two multiply-and-fold lanes (as in wyhash) are
//! enough.
//!
//! The set offers no iteration, because its order has no meaning.

#[derive(Debug)]
pub(super) struct VisitedSet {
    /// The buckets. Their number is a power of two, and 0 marks an empty bucket.
    table: Vec<u128>,
    len: usize,
}

const INITIAL_BUCKETS: usize = 1 << 10;

impl VisitedSet {
    pub(super) fn new() -> VisitedSet {
        VisitedSet { table: vec![0; INITIAL_BUCKETS], len: 0 }
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Adds a fingerprint, and returns whether it was new.
    pub(super) fn insert(&mut self, fingerprint: u128) -> bool {
        let fingerprint = fingerprint.max(1);
        if (self.len + 1) * 8 > self.table.len() * 7 {
            self.grow();
        }
        let bucket = self.bucket(fingerprint);
        let is_new = self.table[bucket] == 0;
        self.table[bucket] = fingerprint;
        self.len += usize::from(is_new);
        is_new
    }

    /// Returns the bucket that holds a fingerprint, or the empty bucket where it belongs.
    fn bucket(&self, fingerprint: u128) -> usize {
        let mask = self.table.len() - 1;
        let mut bucket = fingerprint as usize & mask;
        while self.table[bucket] != 0 && self.table[bucket] != fingerprint {
            bucket = (bucket + 1) & mask;
        }
        bucket
    }

    fn grow(&mut self) {
        let larger = vec![0; self.table.len() * 2];
        for fingerprint in std::mem::replace(&mut self.table, larger) {
            if fingerprint != 0 {
                let bucket = self.bucket(fingerprint);
                self.table[bucket] = fingerprint;
            }
        }
    }
}

pub(super) fn fingerprint(words: impl IntoIterator<Item = u64>) -> u128 {
    let (mut one, mut other) = (0x2D35_8DCC_AA6C_78A5, 0x8BB8_4B93_962E_ACC9);
    let mut length = 0;
    for word in words {
        one = fold(one ^ word, 0x4B33_A62E_D433_D4A3);
        other = fold(other ^ word, 0x4D5A_2DA5_1DE1_AA47);
        length += 1;
    }
    let ends =
        (fold(one ^ length, 0x9E37_79B9_7F4A_7C15), fold(other ^ length, 0xD1B5_4A32_D192_ED03));
    u128::from(ends.0) << 64 | u128::from(ends.1)
}

fn fold(word: u64, by: u64) -> u64 {
    let product = u128::from(word) * u128::from(by);
    (product >> 64) as u64 ^ product as u64 ^ word.rotate_left(32)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_counts_once_also_when_the_table_grows() {
        let mut seen = VisitedSet::new();
        let words = |n: u64| [n % 7, n / 7];
        assert!((0..5000).all(|n| seen.insert(fingerprint(words(n)))), "all differ");
        assert!((0..5000).all(|n| !seen.insert(fingerprint(words(n)))), "and are remembered");
        assert_eq!(seen.len(), 5000);
    }

    #[test]
    fn order_and_length_count() {
        assert_ne!(fingerprint([1, 2]), fingerprint([2, 1]));
        assert_ne!(fingerprint([0]), fingerprint([0, 0]));
    }
}
